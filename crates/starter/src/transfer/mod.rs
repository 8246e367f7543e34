//! Access to another user's job directory: dcd cannot read it, so it asks the job's starter, which runs as
//! that user. They talk over the starter's socket in the protocol used between nodes.
//!
//! The job's user can impersonate the starter, so it is trusted no more than a remote peer: lengths and times
//! are bounded, and the receiver of a checkpoint verifies it.

pub mod changes;
pub mod handlers;
pub mod job_files;
pub mod location;

use crate::client::NodeJobDir;
use changes::CheckpointWatcher;
use dc_model::cluster::MessageKindSpec;
use dc_model::cluster::data::{DATA_REPLY_KINDS, DATA_REQUEST_KINDS, DataReply, DataRequest};
use dc_model::cluster::peer::{FROM_PEER_KINDS, TO_PEER_KINDS};
use dc_model::codec::DecodeError;
use dc_model::wire::{StarterConnectionKind, ToStarter};
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_net::{LinkConn, LinkSession, StreamSocket, UnixPeerCredentials};
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_node_client::{PEER_PORT_CLIENTS, PEER_PORT_SERVERS, clock, peer_port_settings};
use dc_sys::files::{FileError, OpenDir, ReadOnlyFile};
use job_files::{JOB_FILE_MODE, open_job_files_dir};
use location::CheckpointLocation;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use std::convert::Infallible;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Timeout for the starter to answer a new connection, in ns.
pub const CONNECT_TIMEOUT_NS: u64 = 5_000_000_000;
/// How long a starter waits for the next request on a data connection, in ns.
const REQUEST_TIMEOUT_NS: u64 = 600_000_000_000;
/// Timeout for the next piece of a file, in ns.
const PIECE_TIMEOUT_NS: u64 = 60_000_000_000;

fn connection_error(why: impl ToString) -> BlockingConnError {
    BlockingConnError::Ended(why.to_string())
}

/// Wraps the starter's side of a data connection.
pub(super) fn server_connection(socket: UnixStream) -> Result<LinkConn, BlockingConnError> {
    local_connection(socket, PEER_PORT_CLIENTS, [FROM_PEER_KINDS, DATA_REQUEST_KINDS])
}

pub(super) fn client_connection(socket: UnixStream) -> Result<LinkConn, BlockingConnError> {
    local_connection(socket, PEER_PORT_SERVERS, [TO_PEER_KINDS, DATA_REPLY_KINDS])
}

fn local_connection(
    socket: UnixStream,
    from: dc_net::FrameSenderSet,
    kinds: [&[MessageKindSpec]; 2],
) -> Result<LinkConn, BlockingConnError> {
    let who = getsockopt(&socket, PeerCredentials).map_err(connection_error)?;
    let who = UnixPeerCredentials { uid: who.uid(), gid: who.gid(), pid: who.pid() };
    socket.set_nonblocking(true).map_err(connection_error)?;
    let settings = peer_port_settings(from, &kinds.concat()).map_err(connection_error)?;
    Ok(LinkConn::new(StreamSocket::Unix(socket), LinkSession::local(who, settings, clock::boottime_ns())))
}

/// Connects to the starter of another user's job.
pub fn open_data_connection(job_dir: &NodeJobDir) -> Result<LinkConn, BlockingConnError> {
    open_starter_connection(job_dir, StarterConnectionKind::Data)
}

pub fn open_starter_connection(
    job_dir: &NodeJobDir,
    opening: StarterConnectionKind,
) -> Result<LinkConn, BlockingConnError> {
    let mut socket = UnixStream::from(job_dir.connect().map_err(connection_error)?);
    let mut first = Vec::new();
    ToStarter::Open(opening).encode(&mut first);
    socket.write_all(&first).map_err(connection_error)?;
    // Wait until the starter has sent something, so that it does not read link data as messages of its other
    // connections.
    let mut fds = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
    let timeout = PollTimeout::try_from(CONNECT_TIMEOUT_NS / 1_000_000).unwrap_or(PollTimeout::MAX);
    if poll(&mut fds, timeout) != Ok(1) {
        return Err(BlockingConnError::Timeout(CONNECT_TIMEOUT_NS / 1_000_000_000));
    }
    client_connection(socket)
}

/// Serves a data connection in a new thread of the starter, until the connection ends.
pub fn serve_data_connection(socket: UnixStream, dir: &Path) {
    let dir = dir.to_owned();
    // If no thread can be started the connection closes, and the client retries.
    let _ = std::thread::Builder::new().name("data".to_owned()).spawn(move || try_serve(socket, &dir));
}

fn try_serve(socket: UnixStream, dir: &Path) -> Result<(), BlockingConnError> {
    let mut conn = server_connection(socket)?;
    let mut line = BlockingConn::accepting(&mut conn, CONNECT_TIMEOUT_NS)?;
    loop {
        let message = line.receive(REQUEST_TIMEOUT_NS)?;
        if let Err(error) = handle_request(&mut line, dir, message) {
            if let BlockingConnError::Refused(why) = &error {
                line.send(&DataReply::Refused(why.clone()))?;
                line.close();
            }
            return Err(error);
        }
    }
}

fn handle_request(
    line: &mut BlockingConn<'_>,
    dir: &Path,
    message: DataRequest,
) -> Result<(), BlockingConnError> {
    match message {
        DataRequest::ListCopies { job, below } => {
            handlers::list_checkpoints(line, &mut [CheckpointLocation::from_local_dir(dir, job)?], &below)
        }
        DataRequest::GetCopy { job, subtask, restart } => handlers::send_checkpoint(
            line,
            &mut [CheckpointLocation::from_local_dir(dir, job)?],
            subtask,
            restart,
        ),
        DataRequest::PutCopy { job, subtask, restart, bytes, .. } => {
            let CheckpointLocation::Local(own) = CheckpointLocation::from_local_dir(dir, job)? else {
                return Ok(());
            };
            match own.receive(subtask, restart, bytes) {
                Ok(incoming) => handlers::receive_checkpoint(line, incoming, bytes),
                Err(error) => line.send(&DataReply::Refused(error.to_string())),
            }
        }
        DataRequest::PutFile { name, bytes } => receive_file(line, dir, &name, bytes),
        DataRequest::WatchCopies { job } => stream_checkpoint_changes(line, dir, job),
        _ => Err(BlockingConnError::Refused("a starter does not accept this request".to_owned())),
    }
}

/// Receives a broadcast file, and stores it in the job's directory.
fn receive_file(
    line: &mut BlockingConn<'_>,
    dir: &Path,
    name: &str,
    bytes: u64,
) -> Result<(), BlockingConnError> {
    let refused = |error: FileError| BlockingConnError::Refused(error.to_string());
    let files = OpenDir::open(dir).and_then(|job| open_job_files_dir(&job)).map_err(refused)?;
    let mut file = files.new_file(JOB_FILE_MODE).map_err(refused)?;
    file.allocate(bytes).map_err(refused)?;
    line.send(&DataReply::Length(Some(bytes)))?;
    line.receive_pieces::<DataRequest>(bytes, PIECE_TIMEOUT_NS, |piece| {
        file.append(&piece).map_err(refused)
    })?;
    file.commit_unsynced(name).map_err(refused)?;
    line.send(&DataReply::Done)
}

/// Sends files to the starter of another user's job, which stores them in the job's directory.
///
/// # Errors
/// When a file is missing or the starter refuses it.
pub fn send_files_to_starter<'a>(
    job_dir: &NodeJobDir,
    files: impl Iterator<Item = (&'a str, Option<ReadOnlyFile>)>,
) -> Result<(), BlockingConnError> {
    let mut conn = open_data_connection(job_dir)?;
    let mut line = BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS)?;
    for (name, file) in files {
        // The file was evicted from the store in the meantime.
        let file =
            file.ok_or_else(|| BlockingConnError::Refused(format!("{name} is not on this node any more")))?;
        line.send(&DataRequest::PutFile { name: name.to_owned(), bytes: file.len_bytes() })?;
        match line.receive(PIECE_TIMEOUT_NS)? {
            DataReply::Length(Some(_)) => {}
            DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
            _ => return Err(DecodeError::Invalid("answer").into()),
        }
        handlers::read_in_pieces(&file, &mut |piece| line.send(&DataRequest::Chunk(piece)))?;
        match line.receive(PIECE_TIMEOUT_NS)? {
            DataReply::Done => {}
            DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
            _ => return Err(DecodeError::Invalid("answer").into()),
        }
    }
    line.close();
    Ok(())
}

/// Reports each subtask's newest checkpoint until the connection ends.
fn stream_checkpoint_changes(
    line: &mut BlockingConn<'_>,
    dir: &Path,
    job: JobUuid,
) -> Result<(), BlockingConnError> {
    let mut changes = CheckpointWatcher::default();
    changes.open(job, dir.to_owned());
    loop {
        let below: Vec<(SubtaskId, Attempt)> =
            changes.take_changed().into_iter().map(|(_, subtask)| (subtask, Attempt(u32::MAX))).collect();
        for below in
            below.chunks(dc_model::cluster::data::CHECKPOINT_COPIES_MAX / location::LISTED_PER_SUBTASK_MAX)
        {
            handlers::list_checkpoints(line, &mut [CheckpointLocation::from_local_dir(dir, job)?], below)?;
        }
        line.wait(changes.as_fd(), changes.next_scan_ns())?;
    }
}

/// Receives reports of new checkpoints from the starter of another user's job until the connection ends;
/// returns the reason.
pub fn receive_checkpoint_changes(
    job_dir: &NodeJobDir,
    on_checkpoint: impl FnMut(SubtaskId, Restart),
) -> BlockingConnError {
    match try_receive_changes(job_dir, on_checkpoint) {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

fn try_receive_changes(
    job_dir: &NodeJobDir,
    mut on_checkpoint: impl FnMut(SubtaskId, Restart),
) -> Result<Infallible, BlockingConnError> {
    let mut conn = open_data_connection(job_dir)?;
    let mut line = BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS)?;
    line.send(&DataRequest::WatchCopies { job: job_dir.job() })?;
    loop {
        match line.receive(u64::MAX)? {
            DataReply::Copies(list) => {
                list.into_iter().for_each(|(subtask, restart)| on_checkpoint(subtask, restart))
            }
            DataReply::Refused(why) => return Err(BlockingConnError::Refused(why)),
            _ => return Err(DecodeError::Invalid("answer").into()),
        }
    }
}
