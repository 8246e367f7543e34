//! Checks the merge targets before anything runs, so that hours of computing end neither with a missing
//! directory, nor with the loss of a file that the job itself needs.

use crate::own_descriptor;
use crate::prepare::JobSetupError;
use crate::prepare::kernel::program;
use crate::request::{NewJobRequest, RunOptions, SubtaskSource};
use dc_model::job::{JobRecord, MergeTarget, OutputTarget, StdinOption, StreamOptions};
use dc_sys::files::AtomicFile;
use nix::unistd::{AccessFlags, access};
use std::ffi::OsStr;
use std::fs::FileType;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// A file that the job uses for something else, with a description of its role.
type UsedFile = (&'static str, PathBuf);

/// Checks the merge targets and returns them as stored in the job record.
///
/// # Errors
/// If a file cannot be written, or the job itself uses it.
pub(crate) fn resolve_and_check_targets(
    merges: &[MergeTarget],
    fill: Option<&String>,
    cwd: &Path,
    used: &[UsedFile],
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
    check_resolved_targets(&targets, used)?;
    Ok(targets)
}

/// Checks that the resolved targets are writable and replace none of the job's files.
pub(crate) fn check_resolved_targets(
    targets: &[MergeTarget],
    used: &[UsedFile],
) -> Result<(), JobSetupError> {
    let mut used = used.to_vec();
    for target in targets.iter().filter(|target| !target.kind.is_command()) {
        let refused = |why: String| JobSetupError::Target { target: target.path.clone(), why };
        if check_target(target).map_err(refused)? {
            continue;
        }
        if let Some((what, _)) = used.iter().find(|(_, path)| is_same_file(path, &target.path)) {
            return Err(refused(format!("this is {what}, and would be replaced; give another file")));
        }
        used.push(("the target of another --merge", target.path.clone()));
    }
    Ok(())
}

/// Checks that one merge target can be written. Returns whether it is a stream, which replaces no file.
fn check_target(target: &MergeTarget) -> Result<bool, String> {
    let path = &target.path;
    let kind = std::fs::metadata(path).ok().map(|meta| meta.file_type());
    if kind.is_some_and(|kind| kind.is_dir()) {
        return Err("this is a directory; give a file in it".to_owned());
    }
    let is_own = own_descriptor::resolve_descriptor(path).is_some();
    if !is_own && kind.is_none_or(|kind| kind.is_file()) {
        return check_parent_writable(path).map(|()| false);
    }
    if target.kind.is_grid() {
        return Err("a grid can only be written to a regular file".to_owned());
    }
    if target.kind.is_reduction() {
        return Err("an array can only be written to a regular file".to_owned());
    }
    match kind {
        None => Err("there is no such open file; give a file's name".to_owned()),
        // An own descriptor is written as it is open.
        Some(_) if is_own => Ok(true),
        Some(kind) if is_stream(kind) => access(path, AccessFlags::W_OK)
            .map(|()| true)
            .map_err(|errno| format!("it cannot be written: {}", errno.desc())),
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
        .map_err(|errno| format!("the directory cannot be written: {}", errno.desc()))
}

/// Whether two paths name the same file, or would once it exists.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let id = |path: &Path| std::fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()));
    match (id(one), id(other)) {
        (None, None) => {
            let real = |path: &Path| AtomicFile::resolve_symlinks(path).ok();
            real(one).is_some_and(|real_one| real(other) == Some(real_one))
        }
        (one, other) => one == other,
    }
}

/// Lists the files that a new job uses, which no merge target may replace.
pub(crate) fn files_of_new_job(
    job: &NewJobRequest,
    run_options: &RunOptions,
    kernel: Option<&Path>,
    at: &Path,
    ranks_at: &Path,
) -> Vec<UsedFile> {
    let mut used: Vec<UsedFile> =
        kernel.map(|path| ("the job's kernel", path.to_owned())).into_iter().collect();
    match &job.work {
        SubtaskSource::Domain { file, .. } => used.push(("the job's domain", at.join(file))),
        SubtaskSource::List { file, .. }
        | SubtaskSource::Commands { file }
        | SubtaskSource::Weights { file }
            if file.as_os_str() == "-" =>
        {
            used.push(("the job's list", "/dev/stdin".into()));
        }
        SubtaskSource::List { file, .. }
        | SubtaskSource::Commands { file }
        | SubtaskSource::Weights { file } => used.push(("the job's list", at.join(file))),
        SubtaskSource::Pieces(map) => {
            used.extend(map.files.iter().map(|file| ("the job's input", at.join(file))))
        }
        SubtaskSource::Plain => {}
    }
    used.extend(program::other_programs(job, ranks_at).map(|path| ("the program that the job runs", path)));
    used.extend(run_options.json.iter().flatten().map(|file| ("the file of --json", at.join(file))));
    used.extend(files_of_streams(&job.options.streams, ranks_at));
    used
}

/// Lists the files that a resumed job uses, which no merge target may replace.
pub(crate) fn files_of_resumed_job(record: &JobRecord, run_options: &RunOptions, at: &Path) -> Vec<UsedFile> {
    let mut used = vec![("the job's kernel", record.kernel.path.clone())];
    used.extend(record.programs.iter().map(|file| ("the program that the job runs", file.path.clone())));
    used.extend(record.domain.iter().map(|domain| ("the job's domain", domain.file.path.clone())));
    used.extend(run_options.json.iter().flatten().map(|file| ("the file of --json", at.join(file))));
    used.extend(files_of_streams(&record.options.streams, &record.cwd));
    used
}

/// Lists the files of the ranks' stdin, stdout and stderr whose names have no `%` placeholders.
fn files_of_streams(streams: &StreamOptions, cwd: &Path) -> Vec<UsedFile> {
    let file =
        |name: &[u8]| if name.contains(&b'%') { None } else { Some(cwd.join(OsStr::from_bytes(name))) };
    let output = |to: &Option<OutputTarget>| match to {
        Some(OutputTarget::File(name)) => file(name),
        _ => None,
    };
    let input = match &streams.stdin {
        StdinOption::File(name) => file(name),
        StdinOption::Nowhere => None,
        _ => Some(PathBuf::from("/dev/stdin")),
    };
    let input = input.map(|path| ("the ranks' standard input", path));
    let outputs = [output(&streams.stdout), output(&streams.stderr)].into_iter().flatten();
    input.into_iter().chain(outputs.map(|path| ("the ranks' output", path))).collect()
}
