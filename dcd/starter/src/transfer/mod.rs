//! Access to another user's job directory: dcd cannot read it, so it asks the job's starter, which runs as
//! that user. They talk over the starter's socket in the protocol used between nodes.
//!
//! The job's user can impersonate the starter, so it is trusted no more than a remote peer: lengths and times
//! are bounded, and the receiver of a checkpoint verifies it.

pub mod answers;
pub mod changes;
pub mod job_files;
pub mod location;

use crate::client::JobDir;
use changes::Changes;
use dc_model::cluster::Kind;
use dc_model::cluster::data::{FROM_DATA, FromData, TO_DATA, ToData};
use dc_model::cluster::peer::{FROM_PEER, TO_PEER};
use dc_model::codec::DecodeError;
use dc_model::wire::{Opening, ToStarter};
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_net::{Conn, Credentials, Session, Socket};
use dc_node_client::line::{Line, LineError};
use dc_node_client::{DIALLED, DIALLERS, clock, settings};
use dc_sys::files::{Dir, FileError, ReadFile};
use job_files::{JOB_FILE_MODE, job_files};
use location::Location;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use std::convert::Infallible;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Timeout for the starter to answer a new connection, in ns.
pub const UP_NS: u64 = 5_000_000_000;
/// Timeout for the next request, in ns.
const REQUEST_NS: u64 = 600_000_000_000;
/// Timeout for the next piece of a file, in ns.
const PIECE_NS: u64 = 60_000_000_000;

fn away(why: impl ToString) -> LineError {
    LineError::Ended(why.to_string())
}

/// Wraps the starter's side of a data connection.
pub(super) fn accepted(socket: UnixStream) -> Result<Conn, LineError> {
    over(socket, DIALLERS, [FROM_PEER, FROM_DATA])
}

pub(super) fn dialled(socket: UnixStream) -> Result<Conn, LineError> {
    over(socket, DIALLED, [TO_PEER, TO_DATA])
}

fn over(socket: UnixStream, from: dc_net::Parties, kinds: [&[Kind]; 2]) -> Result<Conn, LineError> {
    let who = getsockopt(&socket, PeerCredentials).map_err(away)?;
    let who = Credentials { uid: who.uid(), gid: who.gid(), pid: who.pid() };
    socket.set_nonblocking(true).map_err(away)?;
    let settings = settings(from, &kinds.concat()).map_err(away)?;
    Ok(Conn::new(Socket::Unix(socket), Session::local(who, settings, clock::boottime_ns())))
}

/// Connects to the starter of another user's job.
pub fn dial(job_dir: &JobDir) -> Result<Conn, LineError> {
    open(job_dir, Opening::Data)
}

pub fn open(job_dir: &JobDir, opening: Opening) -> Result<Conn, LineError> {
    let mut socket = UnixStream::from(job_dir.connect().map_err(away)?);
    let mut first = Vec::new();
    ToStarter::Open(opening).encode(&mut first);
    socket.write_all(&first).map_err(away)?;
    // Wait until the starter has sent something, so that it does not read link data as messages of its other
    // connections.
    let mut fds = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
    let timeout = PollTimeout::try_from(UP_NS / 1_000_000).unwrap_or(PollTimeout::MAX);
    if poll(&mut fds, timeout) != Ok(1) {
        return Err(LineError::Late(UP_NS / 1_000_000_000));
    }
    dialled(socket)
}

/// Serves a data connection in a new thread of the starter, until the connection ends.
pub fn serve(socket: UnixStream, dir: &Path) {
    let dir = dir.to_owned();
    // If no thread can be started the connection closes, and the client retries.
    let _ = std::thread::Builder::new().name("data".to_owned()).spawn(move || try_serve(socket, &dir));
}

fn try_serve(socket: UnixStream, dir: &Path) -> Result<(), LineError> {
    let mut conn = accepted(socket)?;
    let mut line = Line::accepting(&mut conn, UP_NS)?;
    loop {
        let message = line.hear(REQUEST_NS)?;
        if let Err(error) = answer(&mut line, dir, message) {
            if let LineError::Refused(why) = &error {
                line.say(&ToData::No(why.clone()))?;
                line.close();
            }
            return Err(error);
        }
    }
}

fn answer(line: &mut Line<'_>, dir: &Path, message: FromData) -> Result<(), LineError> {
    match message {
        FromData::ListCopies { job, below } => answers::list(line, &mut [Location::here(dir, job)?], &below),
        FromData::GetCopy { job, subtask, restart } => {
            answers::send(line, &mut [Location::here(dir, job)?], subtask, restart)
        }
        FromData::PutCopy { job, subtask, restart, bytes, .. } => {
            let Location::Local(own) = Location::here(dir, job)? else { return Ok(()) };
            match own.take(subtask, restart, bytes) {
                Ok(incoming) => answers::take(line, incoming, bytes),
                Err(error) => line.say(&ToData::No(error.to_string())),
            }
        }
        FromData::PutFile { name, bytes } => take_file(line, dir, &name, bytes),
        FromData::WatchCopies { job } => tell_changes(line, dir, job),
        _ => Err(LineError::Refused("a starter does not accept this request".to_owned())),
    }
}

/// Receives a file for the job's file directory.
fn take_file(line: &mut Line<'_>, dir: &Path, name: &str, bytes: u64) -> Result<(), LineError> {
    let refused = |error: FileError| LineError::Refused(error.to_string());
    let files = Dir::open(dir).and_then(|job| job_files(&job)).map_err(refused)?;
    let mut file = files.new_file(JOB_FILE_MODE).map_err(refused)?;
    file.allocate(bytes).map_err(refused)?;
    line.say(&ToData::Length(Some(bytes)))?;
    line.hear_pieces::<FromData>(bytes, PIECE_NS, |piece| file.append(&piece).map_err(refused))?;
    file.commit_hint(name).map_err(refused)?;
    line.say(&ToData::Done)
}

/// Sends files to the starter of another user's job, which stores them in the job's directory.
///
/// # Errors
/// When a file is missing or the starter refuses it.
pub fn put_files<'a>(
    job_dir: &JobDir,
    files: impl Iterator<Item = (&'a str, Option<ReadFile>)>,
) -> Result<(), LineError> {
    let mut conn = dial(job_dir)?;
    let mut line = Line::dialled(&mut conn, UP_NS)?;
    for (name, file) in files {
        // The file was evicted from the store in the meantime.
        let file = file.ok_or_else(|| LineError::Refused(format!("{name} is not on this node any more")))?;
        line.say(&FromData::PutFile { name: name.to_owned(), bytes: file.len_bytes() })?;
        match line.hear(PIECE_NS)? {
            ToData::Length(Some(_)) => {}
            ToData::No(why) => return Err(LineError::Refused(why)),
            _ => return Err(DecodeError::Impossible("answer").into()),
        }
        answers::pieces(&file, &mut |piece| line.say(&FromData::Piece(piece)))?;
        match line.hear(PIECE_NS)? {
            ToData::Done => {}
            ToData::No(why) => return Err(LineError::Refused(why)),
            _ => return Err(DecodeError::Impossible("answer").into()),
        }
    }
    line.close();
    Ok(())
}

/// Reports each subtask's newest checkpoint until the connection ends.
fn tell_changes(line: &mut Line<'_>, dir: &Path, job: JobUuid) -> Result<(), LineError> {
    let mut changes = Changes::default();
    changes.open(job, dir.to_owned());
    loop {
        let below: Vec<(SubtaskId, Attempt)> =
            changes.take().into_iter().map(|(_, subtask)| (subtask, Attempt(u32::MAX))).collect();
        for below in below.chunks(dc_model::cluster::data::COPIES_MAX / location::LISTED) {
            answers::list(line, &mut [Location::here(dir, job)?], below)?;
        }
        line.wait(changes.as_fd(), changes.look_again_ns())?;
    }
}

/// Receives reports of new checkpoints from the starter of another user's job until the connection ends;
/// returns the reason.
pub fn hear_changes(job_dir: &JobDir, on_news: impl FnMut(SubtaskId, Restart)) -> LineError {
    match try_hear_changes(job_dir, on_news) {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

fn try_hear_changes(
    job_dir: &JobDir,
    mut on_news: impl FnMut(SubtaskId, Restart),
) -> Result<Infallible, LineError> {
    let mut conn = dial(job_dir)?;
    let mut line = Line::dialled(&mut conn, UP_NS)?;
    line.say(&FromData::WatchCopies { job: job_dir.job() })?;
    loop {
        match line.hear(u64::MAX)? {
            ToData::Copies(list) => list.into_iter().for_each(|(subtask, restart)| on_news(subtask, restart)),
            ToData::No(why) => return Err(LineError::Refused(why)),
            _ => return Err(DecodeError::Impossible("answer").into()),
        }
    }
}
