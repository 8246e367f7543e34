//! Checks before anything runs that the merge targets can be written, so that hours of computing do not end with a missing
//! directory.

use crate::own_descriptor;
use crate::prepare::JobSetupError;
use dc_model::job::MergeTarget;
use dc_sys::files::{AtomicFile, shared};
use nix::unistd::{AccessFlags, access};
use std::fs::FileType;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

/// Checks the merge targets and returns them as stored in the job record.
///
/// # Errors
/// If a file cannot be written.
pub(crate) fn resolve_and_check_targets(
    merges: &[MergeTarget],
    fill: Option<&String>,
    cwd: &Path,
) -> Result<Vec<MergeTarget>, JobSetupError> {
    let target = |merge: &MergeTarget| match merge.kind {
        kind if kind.is_command() => merge.clone(),
        kind => MergeTarget {
            path: cwd.join(&merge.path),
            fill: fill.filter(|_| kind.is_grid()).cloned(),
            ..merge.clone()
        },
    };
    let targets: Vec<MergeTarget> = merges.iter().map(target).collect();
    check_resolved_targets(&targets)?;
    Ok(targets)
}

/// Checks that the resolved targets are writable.
pub(crate) fn check_resolved_targets(targets: &[MergeTarget]) -> Result<(), JobSetupError> {
    for target in targets.iter().filter(|target| !target.kind.is_command()) {
        check_target(target).map_err(|why| JobSetupError::Target { target: target.path.clone(), why })?;
    }
    Ok(())
}

/// Checks that the file of `--json` can be written. It is opened only when the job is ready to run.
pub(crate) fn check_event_file(path: &Path) -> Result<(), JobSetupError> {
    let checked = match path.is_file() && own_descriptor::resolve_descriptor(path).is_none() {
        true => access(path, AccessFlags::W_OK).map_err(|errno| errno.desc().to_owned()),
        false => check_target(&MergeTarget::concat(path)),
    };
    checked.map_err(|why| JobSetupError::Events { path: path.to_owned(), source: std::io::Error::other(why) })
}

fn check_target(target: &MergeTarget) -> Result<(), String> {
    let path = &target.path;
    let kind = std::fs::metadata(path).ok().map(|meta| meta.file_type());
    if kind.is_some_and(|kind| kind.is_dir()) {
        return Err("this is a directory; give a file in it".to_owned());
    }
    let is_own = own_descriptor::resolve_descriptor(path).is_some();
    if !is_own && kind.is_none_or(|kind| kind.is_file()) {
        return check_parent_writable(path);
    }
    shared::follow_trusted(path).map_err(|error| error.to_string())?;
    if target.kind.is_grid() {
        return Err("a grid can only be written to a regular file".to_owned());
    }
    if target.kind.is_reduction() {
        return Err("an array can only be written to a regular file".to_owned());
    }
    match kind {
        None => Err("there is no such open file; give a file's name".to_owned()),
        // An own descriptor is written as it is open.
        Some(_) if is_own => Ok(()),
        Some(kind) if is_stream(kind) => {
            access(path, AccessFlags::W_OK).map_err(|errno| format!("it cannot be written: {}", errno.desc()))
        }
        Some(_) => Err("this is not a file, pipe or terminal; give a file's name".to_owned()),
    }
}

fn is_stream(kind: FileType) -> bool {
    kind.is_fifo() || kind.is_char_device()
}

fn check_parent_writable(path: &Path) -> Result<(), String> {
    let real = AtomicFile::resolve_symlinks(path).map_err(|error| error.to_string())?;
    let directory = real.parent().unwrap_or(Path::new("/"));
    if !directory.is_dir() {
        return Err(match real == path {
            true => "there is no such directory; make it first".to_owned(),
            false => format!("it leads to {}, and there is no such directory", dc_sys::files::escaped(&real)),
        });
    }
    access(directory, AccessFlags::W_OK | AccessFlags::X_OK)
        .map_err(|errno| format!("the directory cannot be written: {}", errno.desc()))?;
    AtomicFile::check_target(&real).map_err(|error| error.to_string())
}
