//! Which of a job's programs are the image's, and which of this host's files its container needs.

use super::{KernelLookupError, find_executable};
use crate::process_env::ProcessEnv;
use crate::request::{NewJobRequest, SubtaskSource};
use dc_model::job::{JobRecord, is_system_directory};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Whether a program of the job is looked for in its container, on each node. Those in the user's own directories are
/// this host's files.
pub(crate) fn is_in_image(job: &NewJobRequest, name: &OsStr, at: &ProcessEnv) -> bool {
    let Some(container) = &job.options.node.container else { return false };
    let path = Path::new(name);
    let is_own = || {
        let mut own = [Some(&*at.cwd), at.var("HOME").map(Path::new)].into_iter().flatten();
        own.any(|dir| path.starts_with(dir) && !is_system_directory(dir))
            || job.nodes.bcast.iter().any(|file| at.cwd.join(file) == path)
    };
    match path.is_absolute() {
        true => !(is_own() && path.exists()),
        false => !name.as_bytes().contains(&b'/') || container.workdir.is_some(),
    }
}

/// Returns the file of a program of the job, or its name if it is in the image.
pub(crate) fn find_program(
    job: &NewJobRequest,
    name: &OsStr,
    at: &ProcessEnv,
) -> Result<PathBuf, KernelLookupError> {
    match is_in_image(job, name, at) {
        true => Ok(name.into()),
        false => find_executable(name, at.var("PATH"), &at.cwd),
    }
}

/// Whether the kernel of a stored job is in its image, so that the record has only its name.
pub(crate) fn has_kernel_in_image(record: &JobRecord) -> bool {
    record.options.has_container && record.kernel.len_bytes == 0
}

/// Has the container mount the job's programs and inputs, which need not be below its working directory.
pub(crate) fn mount_job_files(record: &mut JobRecord, job: &NewJobRequest, at: &ProcessEnv) {
    let Some(container) = &mut record.options.node.container else { return };
    let programs = [&record.kernel].into_iter().chain(&record.programs).filter(|file| file.len_bytes > 0);
    let programs =
        programs.filter(|file| !is_in_image(job, file.path.as_os_str(), at) || !is_of_system(&file.path));
    let mut paths: Vec<&Path> = programs.filter_map(|file| file.path.parent()).chain([&*at.cwd]).collect();
    let inputs = match &job.work {
        SubtaskSource::Pieces(map) => map.files.iter().map(|input| at.cwd.join(input)).collect(),
        _ => Vec::new(),
    };
    paths.extend(inputs.iter().filter_map(|input| input.parent()));
    for path in paths.into_iter().filter_map(|path| path.canonicalize().ok().and(path.to_str())) {
        if container.job_paths.iter().all(|known| known != path) {
            container.job_paths.push(path.to_owned());
        }
    }
}

/// Whether the image is likely to have a file of its own at this path.
fn is_of_system(path: &Path) -> bool {
    ["/bin", "/lib", "/opt", "/sbin", "/usr"].iter().any(|system| path.starts_with(system))
}
