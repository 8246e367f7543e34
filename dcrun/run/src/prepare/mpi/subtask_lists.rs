//! Refuses an MPI job whose program would not do all its subtasks. The ranks of such a job run once, together, so only a
//! program that takes its subtasks through dc sees more than one for each rank.

use super::MpiSetupError;
use super::recognise::needs_library_named;
use super::wrapped::{self, ProgramSearchPaths};
use crate::kernel::program::find_wrapped_program;
use crate::process_env::ProcessEnv;
use crate::request::{MpiLaunchMode, NewJobRequest, SubtaskSource};
use dc_model::job::JobRecord;
use std::path::{Path, PathBuf};

/// A program that takes its subtasks from dc's library, or reads their list itself, has one of these texts in its file.
const SIGNS_OF_DC: [&str; 4] = ["dc_select", "dc_next", "import dcspool", "DC_SUBTASK_FILE"];

pub(crate) fn check_subtasks_are_run(
    job: &NewJobRequest,
    record: &JobRecord,
    at: &ProcessEnv,
) -> Result<(), MpiSetupError> {
    // The subtasks of a plain job only count its ranks, and a program in an image cannot be examined here.
    let has_work = !matches!(job.work, SubtaskSource::Plain | SubtaskSource::Weights { .. });
    if record.options.mpi.is_none() || !has_work || record.options.has_container {
        return Ok(());
    }
    let subtasks = record.subtasks.iter().filter(|subtask| subtask.cells > 0).count();
    let ranks = record.options.ranks_min.unwrap_or(record.options.ranks);
    let is_sweep = matches!(job.work, SubtaskSource::List { .. })
        && job.mpi == MpiLaunchMode::Auto
        && subtasks > 1
        && record.subtasks.iter().any(|subtask| !subtask.args.is_empty());
    if !is_sweep && subtasks <= ranks as usize || uses_dc(job, record, at) {
        return Ok(());
    }
    match job.work {
        SubtaskSource::Domain { .. } => Err(MpiSetupError::UnreadBlocks { blocks: subtasks, ranks }),
        _ => Err(MpiSetupError::Sweep { rows: subtasks }),
    }
}

fn uses_dc(job: &NewJobRequest, record: &JobRecord, at: &ProcessEnv) -> bool {
    let library_path = at.var("LD_LIBRARY_PATH").unwrap_or_default().to_string_lossy();
    let paths = ProgramSearchPaths {
        path: at.var("PATH"),
        library_path: &library_path,
        cwd: &record.cwd,
        vars: &at.vars,
    };
    let behind = find_wrapped_program(&job.kernel, &record.cwd);
    let scripts: Vec<&Path> = [Some(&*record.kernel.path), behind.as_deref()].into_iter().flatten().collect();
    let mut files: Vec<PathBuf> = scripts.iter().map(|script| script.to_path_buf()).collect();
    for word in wrapped::candidate_program_words(&job.kernel, &scripts, paths).unwrap_or_default() {
        let beside = || Some(record.cwd.join(&word)).filter(|file| word.ends_with(".py") && file.is_file());
        files.extend(wrapped::resolve_program_word(&word, &scripts, paths).or_else(beside));
    }
    // The command dcspool has the whole library in it, but gives a script only its first subtask.
    files.retain(|file| !file.ends_with("dcspool"));
    // The library does all blocks of a kernel that names its arrays.
    let has_blocks = record.domain.is_some();
    let has_sign =
        |bytes: &[u8]| SIGNS_OF_DC.iter().any(|sign| memchr::memmem::find(bytes, sign.as_bytes()).is_some());
    let shows_dc = |file: &PathBuf| {
        has_blocks && needs_library_named(file, "libdcspool.so", &library_path)
            || wrapped::imports_module(file, "dcspool")
            || std::fs::read(file).is_ok_and(|bytes| has_sign(&bytes))
    };
    job.kernel.iter().any(|word| has_sign(word.as_encoded_bytes())) || files.iter().any(shows_dc)
}
