//! The files of `--bcast`: the job's record names them by their content, and a job with a directory of its own keeps
//! copies there. Ranks on this machine read those, and a later run sends them to its nodes.

use crate::prepare::JobSetupError;
use dc_model::Subtask;
use dc_model::args::{SubtaskArgEntry, encode_program_entry};
use dc_model::cluster::files::{JOB_FILES_MAX, JobFile, PIPED_DOMAIN_FILE_NAME, is_valid_file_name};
use dc_model::job::JobRecord;
use dc_spool::layout;
use dc_sys::files::{FileError, FileOp, OpenDir, escaped};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// File mode of the copies of `--bcast` files: their owner may read and execute them.
const BROADCAST_COPY_MODE: u32 = 0o500;
const COPY_BUFFER_BYTES: usize = 1 << 20;

fn broadcast_error(error: impl ToString) -> JobSetupError {
    JobSetupError::Broadcast(error.to_string())
}

/// Adds the `--bcast` files to the job record, by content hash. Returns their paths, in the same order.
pub(crate) fn add_files_to_record(
    given: &[PathBuf],
    cwd: &Path,
    record: &mut JobRecord,
) -> Result<Vec<PathBuf>, JobSetupError> {
    if given.len() > JOB_FILES_MAX {
        return Err(broadcast_error(format!(
            "{} files are too many: the limit is {JOB_FILES_MAX}",
            given.len()
        )));
    }
    let paths: Vec<PathBuf> = given.iter().map(|path| cwd.join(path)).collect();
    let list = &mut record.options.node.broadcast;
    for path in &paths {
        let name = path
            .file_name()
            .and_then(OsStr::to_str)
            .filter(|name| is_valid_file_name(name) && *name != PIPED_DOMAIN_FILE_NAME);
        let name = name.ok_or_else(|| {
            broadcast_error(format!("{} is not a valid name for a file on nodes", escaped(path)))
        })?;
        if list.iter().any(|file| file.name == name) {
            return Err(broadcast_error(format!(
                "two files are called {}, and would have the same name on the nodes: rename one",
                escaped(Path::new(name))
            )));
        }
        let hash = dc_client::broadcast::hash(path).map_err(broadcast_error)?;
        list.push(JobFile {
            hash,
            is_kernel: is_same_file(path, &record.kernel.path),
            name: name.to_owned(),
        });
    }
    Ok(paths)
}

/// Adds a domain that came from a pipe to the job's broadcast files. `path` is the local file in which it is stored.
pub(crate) fn add_piped_domain(path: &Path, record: &mut JobRecord) -> Result<(), JobSetupError> {
    let list = &mut record.options.node.broadcast;
    if list.len() >= JOB_FILES_MAX {
        return Err(broadcast_error(format!(
            "a domain from a pipe counts as a file, and the limit is {JOB_FILES_MAX}"
        )));
    }
    let hash = dc_client::broadcast::hash(path).map_err(broadcast_error)?;
    list.push(JobFile { hash, is_kernel: false, name: PIPED_DOMAIN_FILE_NAME.to_owned() });
    Ok(())
}

/// Copies files into a job's directory.
pub(crate) fn copy_into_job_dir(job: &OpenDir, paths: &[PathBuf]) -> Result<(), JobSetupError> {
    paths.iter().try_for_each(|path| copy_file_into_job_dir(job, path)).map_err(broadcast_error)
}

fn copy_file_into_job_dir(job: &OpenDir, path: &Path) -> Result<(), FileError> {
    let file = std::fs::File::open(path).map_err(|error| FileError::io(FileOp::Open, path, error))?;
    let mut from = BufReader::with_capacity(COPY_BUFFER_BYTES, file);
    let mut copy =
        job.open_or_create_subdir(layout::BCAST_DIR, layout::DIR_MODE)?.new_file(BROADCAST_COPY_MODE)?;
    loop {
        let piece = from.fill_buf().map_err(|error| FileError::io(FileOp::Read, path, error))?;
        let bytes = piece.len();
        if bytes == 0 {
            return copy.commit(path.file_name().unwrap_or_default());
        }
        copy.append(piece)?;
        from.consume(bytes);
    }
}

/// Returns the paths of the copies of the `--bcast` files in a job's directory, in record order. A missing copy, as in
/// a directory of an earlier release, is made from the file in `given` with the same content.
pub(crate) fn ensure_broadcast_copies(
    job: &OpenDir,
    record: &JobRecord,
    given: &[PathBuf],
) -> Result<Vec<PathBuf>, JobSetupError> {
    let one = |file: &JobFile| {
        let path = job.path_of(layout::BCAST_DIR).join(&file.name);
        if !path.exists() {
            let is_it = |path: &&PathBuf| {
                path.file_name().is_some_and(|name| *name == *file.name)
                    && dc_client::broadcast::hash(path).is_ok_and(|hash| hash == file.hash)
            };
            let gone = || {
                let name = escaped(&file.name);
                broadcast_error(format!(
                    "{} is missing: give the job's {name} again, with --continue and --bcast",
                    escaped(&path)
                ))
            };
            copy_file_into_job_dir(job, given.iter().find(is_it).ok_or_else(gone)?)
                .map_err(broadcast_error)?;
        }
        Ok(path)
    };
    record.options.node.broadcast.iter().map(one).collect()
}

/// The directory in which ranks on this machine find the `--bcast` files, if the job has any.
pub(crate) fn broadcast_dir(job: &OpenDir, record: &JobRecord) -> Option<Vec<u8>> {
    if record.options.node.broadcast.is_empty() {
        return None;
    }
    Some(job.path_of(layout::BCAST_DIR).as_os_str().as_bytes().to_vec())
}

/// Points MPMD programs that are also broadcast at their copies. A bare file name refers to the directory of the
/// copies.
pub(crate) fn use_copied_programs(record: &mut JobRecord, paths: &[PathBuf]) {
    for path in
        paths.iter().filter(|path| record.programs.iter().any(|program| is_same_file(&program.path, path)))
    {
        let copied = |entry: &[u8]| match entry.into() {
            SubtaskArgEntry::Program { number, path: own }
                if is_same_file(Path::new(OsStr::from_bytes(own)), path) =>
            {
                encode_program_entry(number, path.file_name().unwrap_or_default().as_bytes())
            }
            _ => entry.to_vec(),
        };
        let subtasks = std::mem::take(&mut record.subtasks);
        record.subtasks =
            subtasks.map(|subtask| Subtask { args: subtask.args.iter().map(copied).collect(), ..subtask });
    }
}

fn is_same_file(a: &Path, b: &Path) -> bool {
    matches!((std::fs::canonicalize(a), std::fs::canonicalize(b)), (Ok(a), Ok(b)) if a == b)
}
