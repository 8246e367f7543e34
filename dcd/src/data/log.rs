//! Serves dclog: pieces of a user's output files, and output that is meant for a dcrun. Errors are texts for the user.

use super::access::may_read_output_of;
use super::serve::PeerPortContext;
use super::tails::TailWriter;
use dc_model::JobUuid;
use dc_model::cluster::data::{FilePiece, HeldOutput};
use dc_model::wire::OutputPosition;
use dc_net::PeerIdentity;
use dc_node_client::output_file::{change_time_ms, open_regular, read_piece};
use dc_starter::client::dc_exec_client::{DcExecClient, DcExecClientError};
use dc_starter::client::{NodeJobDirs, StarterOutputEvent, StarterOutputReader};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

const OTHER_USER_REFUSAL: &str = "the job belongs to another user";
/// A starter that has been silent for this long, in ms, has sent all the output that it holds.
const STARTER_SILENCE_MS: u8 = 50;
/// The longest time that is spent on copying a starter's output for one request.
const COPY_TIME_MAX: Duration = Duration::from_secs(2);

/// Reads a piece of a file of the user `uid`; `None` if the file does not exist.
pub(super) fn read_file(
    who: &PeerIdentity,
    uid: u32,
    path: &[u8],
    (offset, limit): (u64, u32),
    serving: &PeerPortContext,
) -> Result<Option<FilePiece>, String> {
    inspect_file(who, uid, path, serving, |file| read_piece(file, offset, limit))
}

/// When a file of the user `uid` was last written; `None` if the file does not exist.
pub(super) fn change_time(
    who: &PeerIdentity,
    uid: u32,
    path: &[u8],
    serving: &PeerPortContext,
) -> Result<Option<u64>, String> {
    inspect_file(who, uid, path, serving, change_time_ms)
}

fn inspect_file<T>(
    who: &PeerIdentity,
    uid: u32,
    path: &[u8],
    serving: &PeerPortContext,
    inspect: impl FnOnce(&File) -> io::Result<T>,
) -> Result<Option<T>, String> {
    // Without dc-exec all jobs run as dcd's own user, whatever number the user has on the command's host.
    let owner = if serving.exec.is_some() { uid } else { nix::unistd::geteuid().as_raw() };
    if !may_read_output_of(who, owner, serving.exec.is_some()) {
        return Err(OTHER_USER_REFUSAL.to_owned());
    }
    let file = open_file_of(owner, &serving.jobs.join(OsStr::from_bytes(path)), serving.exec.as_ref());
    match file.and_then(|file| inspect(&file)) {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

fn open_file_of(owner: u32, path: &Path, exec: Option<&DcExecClient>) -> io::Result<File> {
    if !path.is_absolute() {
        return Err(io::Error::other("its path is not absolute"));
    }
    let Some(exec) = exec else {
        let file = open_regular(path)?;
        let is_own = file.metadata()?.uid() == owner;
        return if is_own { Ok(file) } else { Err(io::Error::other("it belongs to another user")) };
    };
    let path = path.to_str().ok_or_else(|| io::Error::other("its path is not UTF-8"))?;
    exec.read(owner, path).map_err(|error| match error {
        DcExecClientError::Refused { errno, .. } if errno == Errno::ENOENT as i32 => Errno::ENOENT.into(),
        error => io::Error::other(error.to_string()),
    })
}

/// Reads the output that this node has of a job. Output that waits in the starter for a dcrun is copied first.
pub(super) fn read_held_output(
    who: &PeerIdentity,
    job: JobUuid,
    after: Option<OutputPosition>,
    serving: &PeerPortContext,
) -> Result<HeldOutput, String> {
    let dir = NodeJobDirs::new(&serving.jobs, serving.exec.as_ref()).open(job).ok();
    let dir_owner = dir.as_ref().and_then(|dir| dir.dir().symlink_metadata().ok()).map(|it| it.uid());
    let Some(owner) = dir_owner.or_else(|| Some(serving.tails.owner_and_use(job)?.0)) else {
        return Ok(HeldOutput::default());
    };
    if !may_read_output_of(who, owner, serving.exec.is_some()) {
        return Err(OTHER_USER_REFUSAL.to_owned());
    }
    let held = serving.tails.read(job, owner, after);
    if !held.frames.is_empty() {
        return Ok(held);
    }
    // A starter has one output connection, so a second one would interrupt the command's.
    let is_free = || !serving.tails.owner_and_use(job).is_some_and(|(_, is_fetched)| is_fetched);
    if is_free()
        && let Some(socket) = dir.and_then(|dir| dir.connect().ok()).filter(|_| is_free())
    {
        copy_unacknowledged_output(socket, &serving.tails.writer(job, owner, false));
    }
    Ok(serving.tails.read(job, owner, after))
}

/// Copies the output that a starter holds. Nothing is acknowledged, so the starter keeps all of it for a dcrun.
fn copy_unacknowledged_output(socket: OwnedFd, tail: &TailWriter) {
    let mut output = StarterOutputReader::from_socket(socket, None);
    output.on_writable();
    let (began, mut has_answered) = (Instant::now(), false);
    while began.elapsed() < COPY_TIME_MAX {
        match output.next_event() {
            Ok(Some(StarterOutputEvent::StartOffset(at))) => {
                tail.start_at(at);
                has_answered = true;
            }
            Ok(Some(StarterOutputEvent::Frame { frame, end })) => tail.push(&frame, end),
            Ok(None) => match poll(&mut [PollFd::new(output.as_fd(), PollFlags::POLLIN)], STARTER_SILENCE_MS)
            {
                Ok(0) if has_answered => return,
                _ => output.on_readable(),
            },
            Err(_) => return,
        }
    }
}
