//! The dcrun executable, which also acts as the queue commands, Slurm's commands and the starter. This file only
//! dispatches on the program name and the first argument.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The files that a link to the program leads through. A user's link to a queue command may have any name.
fn link_targets(program: &Path) -> impl Iterator<Item = PathBuf> {
    const LINKS_MAX: usize = 40;
    let in_path = || {
        std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(program)).find(|it| it.is_file())
    };
    let first = match program.parent() {
        _ if program.ends_with("dcrun") => None,
        Some(dir) if dir.as_os_str().is_empty() => in_path(),
        _ => Some(program.to_owned()),
    };
    std::iter::successors(first, |link| Some(link.parent()?.join(link.read_link().ok()?))).take(LINKS_MAX)
}

fn main() -> ExitCode {
    dcrun_run::rerun::RerunOrder::restore_umask();
    let mut args = std::env::args_os();
    let path = PathBuf::from(args.next().unwrap_or_default());
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    if let Some(status) =
        dcrun_commands::run_command_by_name(name).or_else(|| dcrun_slurm::run_slurm_command_by_name(name))
    {
        return status;
    }
    match args.next() {
        Some(word) if word == dc_starter::STARTER_ROLE_ARG => return dc_starter::main(),
        Some(word) if word == dcrun_run::map::shuffle::SHUFFLE_ROLE_ARG => {
            return dcrun_run::map::shuffle::main(args);
        }
        Some(word) if word == dcrun_run::map::stream::STREAM_ROLE_ARG => {
            return dcrun_run::map::stream::main(args);
        }
        Some(word) if word == dcrun_run::recipe::frames::FRAMES_ROLE_ARG => {
            return dcrun_run::recipe::frames::main(args);
        }
        _ => {}
    }
    if let Some(status) =
        link_targets(&path).find_map(|it| dcrun_commands::run_command_by_name(it.file_name()?.to_str()?))
    {
        return status;
    }
    let args: Vec<_> = std::env::args_os().collect();
    let definition = || dcrun_run::command_definition(&args);
    if let Some(status) =
        dc_cli::completion::answer(&args, definition, |it| dcrun_commands::candidates::look_up("dcrun", it))
    {
        return status.into();
    }
    dcrun_run::main(dcrun_commands::exec_session::overlap)
}
