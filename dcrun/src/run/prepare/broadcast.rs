//! The files of `--bcast`: the job's record names them by their content, and a job with a directory of its own keeps
//! copies there. Ranks on this machine read those, and a later run sends them to its nodes.

use super::SetupError;
use dc_model::Subtask;
use dc_model::args::{Entry, program_entry};
use dc_model::cluster::files::{DOMAIN_NAME, FILES_MAX, JobFile, is_name};
use dc_model::job::JobRecord;
use dc_spool::layout;
use dc_sys::files::{Dir, FileError, Op, shown};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A copy may be read and executed.
const COPY_MODE: u32 = 0o500;
const PIECE_BYTES: usize = 1 << 20;

fn refused(error: impl ToString) -> SetupError {
    SetupError::Broadcast(error.to_string())
}

/// Adds the files to the job record, by content hash. Returns their paths, in the same order.
pub(super) fn name(
    given: &[PathBuf],
    cwd: &Path,
    record: &mut JobRecord,
) -> Result<Vec<PathBuf>, SetupError> {
    if given.len() > FILES_MAX {
        return Err(refused(format!("{} files are too many: the limit is {FILES_MAX}", given.len())));
    }
    let paths: Vec<PathBuf> = given.iter().map(|path| cwd.join(path)).collect();
    let list = &mut record.options.node.broadcast;
    for path in &paths {
        let name =
            path.file_name().and_then(OsStr::to_str).filter(|name| is_name(name) && *name != DOMAIN_NAME);
        let name =
            name.ok_or_else(|| refused(format!("{} is not a valid name for a file on nodes", shown(path))))?;
        if list.iter().any(|file| file.name == name) {
            return Err(refused(format!("two files are called {}", shown(Path::new(name)))));
        }
        let hash = dc_client::broadcast::hash(path).map_err(refused)?;
        list.push(JobFile { hash, is_kernel: is_same(path, &record.kernel.path), name: name.to_owned() });
    }
    Ok(paths)
}

/// Adds a domain that came from a pipe, and is stored in this file of this host.
pub(super) fn name_domain(path: &Path, record: &mut JobRecord) -> Result<(), SetupError> {
    let list = &mut record.options.node.broadcast;
    if list.len() >= FILES_MAX {
        return Err(refused(format!("a domain from a pipe counts as a file, and the limit is {FILES_MAX}")));
    }
    let hash = dc_client::broadcast::hash(path).map_err(refused)?;
    list.push(JobFile { hash, is_kernel: false, name: DOMAIN_NAME.to_owned() });
    Ok(())
}

/// Copies files into a job's directory.
pub(super) fn keep(job: &Dir, paths: &[PathBuf]) -> Result<(), SetupError> {
    paths.iter().try_for_each(|path| copy(job, path)).map_err(refused)
}

fn copy(job: &Dir, path: &Path) -> Result<(), FileError> {
    let file = std::fs::File::open(path).map_err(|error| FileError::io(Op::Open, path, error))?;
    let mut from = BufReader::with_capacity(PIECE_BYTES, file);
    let mut copy = job.subdir_or_make(layout::BCAST, layout::DIR_MODE)?.new_file(COPY_MODE)?;
    loop {
        let piece = from.fill_buf().map_err(|error| FileError::io(Op::Read, path, error))?;
        let bytes = piece.len();
        if bytes == 0 {
            return copy.commit(path.file_name().unwrap_or_default());
        }
        copy.append(piece)?;
        from.consume(bytes);
    }
}

/// Returns the copies in a job's directory, in record order. A missing one, as in a directory of an earlier release, is
/// copied from the file in `given` with the same content.
pub(super) fn copies(job: &Dir, record: &JobRecord, given: &[PathBuf]) -> Result<Vec<PathBuf>, SetupError> {
    let one = |file: &JobFile| {
        let path = job.path_of(layout::BCAST).join(&file.name);
        if !path.exists() {
            let is_it = |path: &&PathBuf| {
                path.file_name().is_some_and(|name| *name == *file.name)
                    && dc_client::broadcast::hash(path).is_ok_and(|hash| hash == file.hash)
            };
            let gone = || {
                let name = shown(&file.name);
                refused(format!(
                    "{} is missing: give the job's {name} again, with --continue and --bcast",
                    shown(&path)
                ))
            };
            copy(job, given.iter().find(is_it).ok_or_else(gone)?).map_err(refused)?;
        }
        Ok(path)
    };
    record.options.node.broadcast.iter().map(one).collect()
}

/// Where ranks on this machine find the files, if the job has any.
pub(super) fn directory(job: &Dir, record: &JobRecord) -> Option<Vec<u8>> {
    let has_files = !record.options.node.broadcast.is_empty();
    has_files.then(|| job.path_of(layout::BCAST).as_os_str().as_bytes().to_vec())
}

/// Points MPMD programs that are also broadcast at their copies. A bare file name refers to the directory of the
/// copies.
pub(super) fn run_copies(record: &mut JobRecord, paths: &[PathBuf]) {
    for path in paths.iter().filter(|path| record.programs.iter().any(|program| is_same(&program.path, path)))
    {
        let copied = |entry: &[u8]| match entry.into() {
            Entry::Program { number, path: own } if is_same(Path::new(OsStr::from_bytes(own)), path) => {
                program_entry(number, path.file_name().unwrap_or_default().as_bytes())
            }
            _ => entry.to_vec(),
        };
        let subtasks = std::mem::take(&mut record.subtasks);
        record.subtasks =
            subtasks.map(|subtask| Subtask { args: subtask.args.iter().map(copied).collect(), ..subtask });
    }
}

fn is_same(a: &Path, b: &Path) -> bool {
    matches!((std::fs::canonicalize(a), std::fs::canonicalize(b)), (Ok(a), Ok(b)) if a == b)
}
