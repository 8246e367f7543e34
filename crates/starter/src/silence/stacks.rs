//! Fetches the stacks of this node's stalled ranks from a helper, and saves those of the whole job. Both may block.

use crate::transfer::{CONNECT_TIMEOUT_NS, client_connection};
use dc_model::JobUuid;
use dc_model::cluster::data::ThreadBacktrace;
use dc_model::cluster::{DataReply, DataRequest};
use dc_model::wire::{NodeStacks, SharedStack, StackProcess};
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_sys::files::escaped;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The restart does not wait longer for the stacks of one node.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The frames of a node must fit into one report.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// `are_world_ranks` says whether the job's ranks are those of one parallel program.
pub(super) fn fetch(helper: UnixStream, job: JobUuid, are_world_ranks: bool) -> NodeStacks {
    let mut stacks = Vec::new();
    let error = match try_fetch(helper, job, are_world_ranks, &mut stacks) {
        Ok(()) => String::new(),
        Err(BlockingConnError::Refused(why)) => why,
        Err(error) => format!("some stacks are missing: {error}"),
    };
    NodeStacks { stacks, error }
}

fn try_fetch(
    helper: UnixStream,
    job: JobUuid,
    are_world_ranks: bool,
    stacks: &mut Vec<SharedStack>,
) -> Result<(), BlockingConnError> {
    let deadline = Instant::now() + FETCH_TIMEOUT;
    let mut conn = client_connection(helper)?;
    let mut line = BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS)?;
    line.send(&DataRequest::Stacks { job })?;
    let mut frame_bytes = 0;
    while frame_bytes < FRAME_BYTES_MAX {
        let left = deadline.saturating_duration_since(Instant::now());
        match line.receive(left.as_nanos() as u64)? {
            DataReply::Backtrace(backtrace) => {
                frame_bytes += add_backtrace(stacks, backtrace, are_world_ranks)
            }
            DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
            _ => return Ok(()),
        }
    }
    Err(BlockingConnError::Refused("there are too many different stacks to save all".to_owned()))
}

/// Returns the bytes of the frames, if no other process has them.
fn add_backtrace(stacks: &mut Vec<SharedStack>, backtrace: ThreadBacktrace, are_world_ranks: bool) -> usize {
    let ThreadBacktrace { rank, subtask, pid, program, is_main, frames, error } = backtrace;
    let own_rank = if are_world_ranks { Some(rank.0) } else { None };
    let process = StackProcess { rank, subtask, pid, world_rank: launchers_rank(pid).or(own_rank) };
    let is_same = |known: &&mut SharedStack| {
        known.is_main == is_main && known.program == program && known.frames == frames && known.error == error
    };
    if let Some(known) = stacks.iter_mut().find(is_same) {
        known.processes.push(process);
        return 0;
    }
    let bytes = frames.iter().map(String::len).sum();
    stacks.push(SharedStack { program, is_main, frames, error, processes: vec![process] });
    bytes
}

/// The rank that torchrun, an MPI's launcher or dc has given to a process.
fn launchers_rank(pid: u32) -> Option<u32> {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let environment = String::from_utf8_lossy(&environment);
    let value = |name: &str| environment.split('\0').find_map(|entry| entry.strip_prefix(name));
    let of_torch = value("TORCHELASTIC_RUN_ID=").and(value("RANK="));
    of_torch.or(value("OMPI_COMM_WORLD_RANK=")).or(value("PMI_RANK="))?.parse().ok()
}

/// Saves the stacks in the job's working directory, or else in the temporary one. Returns a part of a line for the user.
pub(super) fn save(directory: &Path, job: &str, stacks: &str) -> String {
    let saved = write_new_file(directory, job, stacks)
        .or_else(|_| write_new_file(&std::env::temp_dir(), job, stacks));
    match saved {
        Ok(path) => format!("the stacks are in {}", escaped(&path)),
        Err(error) => format!("the stacks cannot be saved in {}: {error}", escaped(directory)),
    }
}

fn write_new_file(directory: &Path, job: &str, stacks: &str) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let path = directory.join(format!("dc-{job}-{number}.stacks"));
        match File::create_new(&path) {
            Ok(mut file) => return file.write_all(stacks.as_bytes()).map(|()| path),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(error) => return Err(error),
        }
    }
}
