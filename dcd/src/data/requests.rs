//! A connection for data transfers: handles one request after another until it is closed.

use super::access::{is_node, may_access_files_of, may_access_job, owner_of_file};
use super::copies::{CopyStore, ResultOwner, StoredCopy};
use super::serve::{PeerConnectionEnd, PeerPortContext};
use super::{broadcast, caller, exec_session, log, results};
use dc_model::cluster::data::{DATA_REQUEST_KINDS, DataReply, DataRequest};
use dc_model::codec::DecodeError;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_net::{LinkConn, PeerIdentity};
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_spool::layout;
use dc_starter::client::NodeJobDir;
use dc_starter::transfer::handlers;
use dc_starter::transfer::location::CheckpointLocation;
use tracing::warn;

/// How long a data connection may wait for its next request, in ns: long, as a client fetches repeatedly while a job
/// runs.
const REQUEST_TIMEOUT_NS: u64 = 600_000_000_000;

/// How many checkpoints of a subtask are kept as copies for another node, besides those that a gang protects from
/// pruning.
const CHECKPOINT_COPIES_RETAINED: usize = 2;

/// Whether this message kind belongs to data transfers.
pub(super) fn is_data_request(kind: u8) -> bool {
    DATA_REQUEST_KINDS.iter().any(|row| row.0 == kind)
}

pub(super) fn serve_data_requests(
    conn: &mut LinkConn,
    who: &PeerIdentity,
    first: (u8, Vec<u8>),
    serving: &PeerPortContext,
) -> Result<(), PeerConnectionEnd> {
    let mut channel = BlockingConn::accepted(conn, first);
    loop {
        let message = channel.receive(REQUEST_TIMEOUT_NS).map_err(to_connection_end)?;
        handle_request(&mut channel, who, message, serving).map_err(to_connection_end)?;
    }
}

fn handle_request(
    channel: &mut BlockingConn<'_>,
    who: &PeerIdentity,
    message: DataRequest,
    serving: &PeerPortContext,
) -> Result<(), BlockingConnError> {
    match message {
        DataRequest::FetchResults { job, results } => {
            let dir = serving.jobs.join(job.to_string());
            let job_dir = NodeJobDir::from_existing(job, dir, serving.exec.as_ref()).ok();
            if job_dir
                .as_ref()
                .is_some_and(|job_dir| !may_access_job(who, job_dir.dir(), serving.exec.is_some()))
            {
                return channel.send(&DataReply::Refused(format!("job {job} belongs to another user")));
            }
            let shared = serving
                .shared
                .as_ref()
                .map(|shared| NodeJobDir::new(job, shared.join(job.to_string()), None));
            let copies = serving.copies.results_of(job).filter(|(copies, owner)| match owner {
                ResultOwner::User(uid) => may_access_files_of(who, *uid, true),
                ResultOwner::OnlyUser => may_access_job(who, copies.dir(), serving.exec.is_some()),
            });
            let job_dirs: Vec<NodeJobDir> =
                job_dir.into_iter().chain(shared).chain(copies.map(|it| it.0)).collect();
            if job_dirs.is_empty() {
                return channel.send(&DataReply::Refused("the job is not on this node".to_owned()));
            }
            results::send_results(channel, &job_dirs, job, &results)
        }
        DataRequest::PutCopy { .. }
        | DataRequest::PutResult { .. }
        | DataRequest::ListCopies { .. }
        | DataRequest::GetCopy { .. }
        | DataRequest::DropCopies { .. }
            if !is_node(who) =>
        {
            Err(BlockingConnError::Refused("only nodes may exchange checkpoint copies".to_owned()))
        }
        DataRequest::PutCopy { .. } | DataRequest::PutResult { .. } if serving.copies.is_leaving() => {
            channel.send(&DataReply::Refused("it is about to reboot".to_owned()))
        }
        DataRequest::PutCopy { job, subtask, restart, bytes, from, retained, is_forwarded } => {
            if !retained.is_empty()
                && let Err(error) = serving.copies.hold_checkpoints(job, subtask, retained, is_forwarded)
            {
                return channel.send(&DataReply::Refused(error.to_string()));
            }
            serving.copies.record_other_holder(job, StoredCopy::Checkpoints(subtask), &from);
            store_checkpoint_copy(channel, &serving.copies, job, subtask, restart, bytes)
        }
        DataRequest::PutResult { job, subtask, attempt, uid, bytes, from } => {
            serving.copies.record_other_holder(job, StoredCopy::Result(subtask, attempt), &from);
            let owner = uid.map_or(ResultOwner::OnlyUser, ResultOwner::User);
            store_result_copy(channel, &serving.copies, (job, owner), subtask, attempt, bytes)
        }
        DataRequest::ListCopies { job, below } => {
            serving.copies.touch(job);
            let mut conn = None;
            handlers::list_checkpoints(channel, &mut checkpoint_locations(serving, job, &mut conn), &below)
        }
        DataRequest::GetCopy { job, subtask, restart } => {
            let mut conn = None;
            handlers::send_checkpoint(
                channel,
                &mut checkpoint_locations(serving, job, &mut conn),
                subtask,
                restart,
            )
        }
        DataRequest::DropCopies { job } => {
            serving.copies.remove_job(job);
            channel.send(&DataReply::Done)
        }
        DataRequest::PushFile { hash, bytes, uid, below } => {
            let uid = file_owner(who, uid, serving)?;
            broadcast::receive_and_forward(
                channel,
                &serving.blobs.for_user(uid),
                &serving.known_nodes,
                hash,
                bytes,
                &below,
            )
        }
        DataRequest::GetFile { hash, uid } => broadcast::send_broadcast_file(
            channel,
            &serving.blobs.for_user(file_owner(who, uid, serving)?),
            &hash,
        ),
        DataRequest::PutFile { .. } | DataRequest::WatchCopies { .. } => {
            Err(BlockingConnError::Refused("only a starter accepts this request".to_owned()))
        }
        DataRequest::Stacks { job }
        | DataRequest::Run { job, .. }
        | DataRequest::Items { job, .. }
        | DataRequest::X11 { job } => exec_session::serve_exec_session(channel, who, job, &message, serving),
        DataRequest::ReadFile { uid, path, offset, limit } => {
            let piece = log::read_file(who, uid, &path, (offset, limit), serving);
            channel.send(&piece.map_or_else(DataReply::Refused, DataReply::FilePiece))
        }
        DataRequest::ChangeTime { uid, path } => match log::change_time(who, uid, &path, serving) {
            Ok(unix_ms) => channel.send(&DataReply::ChangeTime(unix_ms)),
            Err(why) => channel.send(&DataReply::Refused(why)),
        },
        DataRequest::JobOfConnection { uid, port } if is_node(who) => channel
            .send(&DataReply::JobOfConnection(caller::job_of_connection(serving.exec.as_ref(), uid, port))),
        DataRequest::JobOfConnection { .. } => {
            Err(BlockingConnError::Refused("only nodes may ask for the job of a connection".to_owned()))
        }
        DataRequest::ReadOutput { job, after } => {
            let output = log::read_held_output(who, job, after, serving);
            channel.send(&output.map_or_else(DataReply::Refused, DataReply::HeldOutput))
        }
        DataRequest::Chunk(_) | DataRequest::Signal(_) | DataRequest::Written => {
            Err(DecodeError::Invalid("data chunk outside a transfer").into())
        }
    }
}

/// All places on this node that may hold checkpoints of a job.
fn checkpoint_locations<'a>(
    serving: &PeerPortContext,
    job: JobUuid,
    conn: &'a mut Option<LinkConn>,
) -> Vec<CheckpointLocation<'a>> {
    let job_dir = NodeJobDir::from_existing(job, serving.jobs.join(job.to_string()), serving.exec.as_ref());
    job_dir.iter().filter(|job_dir| job_dir.belongs_to_other_user()).for_each(await_starter);
    let own = job_dir.ok().and_then(|job_dir| CheckpointLocation::from_job_dir(&job_dir, conn).ok());
    own.into_iter().chain(serving.copies.checkpoints_of(job).map(CheckpointLocation::Local)).collect()
}

/// Waits briefly for a job's starter: the starters of a resumed job start on all its nodes at the same time.
fn await_starter(job_dir: &NodeJobDir) {
    const POLLS_MAX: u32 = 30;
    const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);
    for _ in (0..POLLS_MAX).take_while(|_| job_dir.connect().is_err()) {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The uid that owns a broadcast file being sent or requested; a refusal if it cannot be determined.
fn file_owner(
    who: &PeerIdentity,
    claimed_uid: u32,
    serving: &PeerPortContext,
) -> Result<u32, BlockingConnError> {
    owner_of_file(who, claimed_uid, serving.exec.is_some())
        .ok_or_else(|| BlockingConnError::Refused("this node does not know whose these files are".to_owned()))
}

fn to_connection_end(error: BlockingConnError) -> PeerConnectionEnd {
    match error {
        BlockingConnError::Link(error) => PeerConnectionEnd::Link(error),
        BlockingConnError::TransferMessage(error) => PeerConnectionEnd::Message(error),
        BlockingConnError::Ended(_) => PeerConnectionEnd::Ended,
        other => PeerConnectionEnd::Refused(other.to_string()),
    }
}

/// Stores a checkpoint copy for another node.
fn store_checkpoint_copy(
    channel: &mut BlockingConn<'_>,
    store: &CopyStore,
    job: JobUuid,
    subtask: SubtaskId,
    restart: Restart,
    bytes: u64,
) -> Result<(), BlockingConnError> {
    if store.has_checkpoint(job, subtask, restart) {
        store.touch(job);
        return channel.send(&DataReply::Length(None));
    }
    match store.receive_checkpoint(job, subtask, restart, bytes) {
        Ok((copies, incoming)) => {
            handlers::receive_checkpoint(channel, incoming, bytes)?;
            // Damaged checkpoints are not counted, so at least this many valid ones stay.
            let _ = copies.prune(subtask, CHECKPOINT_COPIES_RETAINED, false);
            Ok(())
        }
        Err(error) => {
            warn!(job = %crate::data::job_label(job), "cannot store a checkpoint copy: {error}");
            channel.send(&DataReply::Refused(error.to_string()))
        }
    }
}

/// Stores a result's copy for another node. It is not synced, as that would slow down the syncs of this node's ranks:
/// the result is durable on its own node, and whoever fetches the copy verifies it.
fn store_result_copy(
    channel: &mut BlockingConn<'_>,
    store: &CopyStore,
    (job, owner): (JobUuid, ResultOwner),
    subtask: SubtaskId,
    attempt: Attempt,
    bytes: u64,
) -> Result<(), BlockingConnError> {
    let mut file = match store.receive_result(job, owner, bytes) {
        Ok(file) => file,
        Err(error) => return channel.send(&DataReply::Refused(error.to_string())),
    };
    channel.send(&DataReply::Length(Some(bytes)))?;
    let mut appended = Ok(());
    channel.receive_pieces::<DataRequest>(bytes, handlers::PIECE_TIMEOUT_NS, |chunk| {
        if appended.is_ok() {
            appended = file.append(&chunk);
        }
        Ok(())
    })?;
    match appended.and_then(|()| file.commit_unsynced(layout::result(subtask, attempt))) {
        Ok(()) => channel.send(&DataReply::Done),
        Err(error) => channel.send(&DataReply::Refused(error.to_string())),
    }
}
