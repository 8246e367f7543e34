//! Puts `--recipe` and the options for restart files into a new job.

use crate::cli::restart_files::check_files_are_apart;
use crate::messages;
use crate::process_env::ProcessEnv;
use crate::recipe::load::{apply_recipe, load_recipe};
use crate::request::NewJobRequest;
use dc_model::job::RestartFileOptions;
use dc_sys::files::escaped;
use std::path::{Path, PathBuf};

/// `cwd` is the ranks' directory. The error is a one-line message.
pub(crate) fn apply(
    job: &mut NewJobRequest,
    subtask_count: u32,
    cwd: &Path,
    at: &ProcessEnv,
) -> Result<(), String> {
    let mut defaults = RestartFileOptions::default();
    if let Some(name) = &job.recipe {
        let say = |text: &str| format!("--recipe {}: {text}", escaped(name));
        let recipe = load_recipe(name, at).map_err(|why| say(&why.to_string()))?;
        let outcome = apply_recipe(&recipe, job, cwd, at)
            .map_err(|why| say(&format!("{why}; without --recipe the job runs, but has no checkpoints")))?;
        if !outcome.doubts.is_empty() && !job.insists_on_restarts {
            let doubts = outcome.doubts.join("; ");
            return Err(say(&format!("{doubts}; give --restarts N to run it all the same")));
        }
        for text in outcome.doubts.iter().chain(&outcome.warnings) {
            messages::print_message(&say(text));
        }
        job.files_of_recipe = outcome.read_names.iter().map(PathBuf::from).collect();
        defaults = outcome.options;
    }
    let Some(mut files) = job.restart_files.resolve(defaults).map_err(|error| error.to_string())? else {
        return Ok(());
    };
    if subtask_count > 1 && job.options.mpi.is_none() {
        check_files_are_apart(&files, "%T")
            .map_err(|why| format!("{why}, or make them one job with --mpi=native"))?;
    }
    files.may_begin_again = job.may_begin_again;
    (job.options.failure.has_restart_files, job.options.node.restart_files) = (true, Some(files));
    Ok(())
}
