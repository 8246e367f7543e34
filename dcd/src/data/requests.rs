//! A connection for data transfers: handles one request after another until it is closed.

use super::access::{is_node, may_have, may_have_files_of, owner_of_file};
use super::copies::{ResultOwner, Store, StoredCopy};
use super::serve::{Over, Serving};
use super::{broadcast, results, visit};
use dc_model::cluster::data::{FROM_DATA, FromData, ToData};
use dc_model::codec::DecodeError;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_net::{Conn, Identity};
use dc_node_client::line::{Line, LineError};
use dc_spool::layout;
use dc_starter::client::JobDir;
use dc_starter::transfer::answers;
use dc_starter::transfer::location::Location;
use tracing::warn;

/// Timeout for the next request, in ns: long, as a command fetches repeatedly while a job runs.
const REQUEST_NS: u64 = 600_000_000_000;

/// How many checkpoints of a subtask are kept as copies, besides the held ones.
const KEPT: usize = 2;

/// Whether this message kind belongs to data transfers.
pub(super) fn is_data(kind: u8) -> bool {
    FROM_DATA.iter().any(|row| row.0 == kind)
}

pub(super) fn serve(
    conn: &mut Conn,
    who: &Identity,
    first: (u8, Vec<u8>),
    serving: &Serving,
) -> Result<(), Over> {
    let mut line = Line::accepted(conn, first);
    loop {
        let message = line.hear(REQUEST_NS).map_err(over)?;
        answer(&mut line, who, message, serving).map_err(over)?;
    }
}

fn answer(
    line: &mut Line<'_>,
    who: &Identity,
    message: FromData,
    serving: &Serving,
) -> Result<(), LineError> {
    match message {
        FromData::FetchResults { job, wanted } => {
            let dir = serving.jobs.join(job.to_string());
            let job_dir = JobDir::of(job, dir, serving.exec.as_ref()).ok();
            if job_dir.as_ref().is_some_and(|job_dir| !may_have(who, job_dir.dir(), serving.exec.is_some())) {
                return line.say(&ToData::No(format!("job {job} belongs to another user")));
            }
            let shared =
                serving.shared.as_ref().map(|shared| JobDir::new(job, shared.join(job.to_string()), None));
            let copies = serving.copies.results_of(job).filter(|(copies, owner)| match owner {
                ResultOwner::User(uid) => may_have_files_of(who, *uid, true),
                ResultOwner::OnlyUser => may_have(who, copies.dir(), serving.exec.is_some()),
            });
            let job_dirs: Vec<JobDir> =
                job_dir.into_iter().chain(shared).chain(copies.map(|it| it.0)).collect();
            if job_dirs.is_empty() {
                return line.say(&ToData::No("the job is not on this node".to_owned()));
            }
            results::serve(line, &job_dirs, job, &wanted)
        }
        FromData::PutCopy { .. }
        | FromData::PutResult { .. }
        | FromData::ListCopies { .. }
        | FromData::GetCopy { .. }
        | FromData::Forget { .. }
            if !is_node(who) =>
        {
            Err(LineError::Refused("only nodes may exchange checkpoint copies".to_owned()))
        }
        FromData::PutCopy { job, subtask, restart, bytes, from, held, is_passed_on } => {
            if !held.is_empty()
                && let Err(error) = serving.copies.hold(job, subtask, held, is_passed_on)
            {
                return line.say(&ToData::No(error.to_string()));
            }
            serving.copies.pair(job, StoredCopy::Checkpoints(subtask), &from);
            keep(line, &serving.copies, job, subtask, restart, bytes)
        }
        FromData::PutResult { job, subtask, attempt, uid, bytes, from } => {
            serving.copies.pair(job, StoredCopy::Result(subtask, attempt), &from);
            let owner = uid.map_or(ResultOwner::OnlyUser, ResultOwner::User);
            keep_result(line, &serving.copies, (job, owner), subtask, attempt, bytes)
        }
        FromData::ListCopies { job, below } => {
            serving.copies.touch(job);
            let mut conn = None;
            answers::list(line, &mut places(serving, job, &mut conn), &below)
        }
        FromData::GetCopy { job, subtask, restart } => {
            let mut conn = None;
            answers::send(line, &mut places(serving, job, &mut conn), subtask, restart)
        }
        FromData::Forget { job } => {
            serving.copies.forget(job);
            line.say(&ToData::Done)
        }
        FromData::PushFile { hash, bytes, uid, below } => {
            let uid = whose(who, uid, serving)?;
            broadcast::take(line, &serving.blobs.of(uid), &serving.known_nodes, hash, bytes, &below)
        }
        FromData::GetFile { hash, uid } => {
            broadcast::send(line, &serving.blobs.of(whose(who, uid, serving)?), &hash)
        }
        FromData::PutFile { .. } | FromData::WatchCopies { .. } => {
            Err(LineError::Refused("only a starter accepts this request".to_owned()))
        }
        FromData::Stacks { job } | FromData::Run { job, .. } | FromData::Items { job, .. } => {
            visit::serve(line, who, job, &message, serving)
        }
        FromData::Piece(_) | FromData::Signal(_) | FromData::Written => {
            Err(DecodeError::Impossible("data chunk outside a transfer").into())
        }
    }
}

/// All places on this node that may hold checkpoints of a job.
fn places<'a>(serving: &Serving, job: JobUuid, conn: &'a mut Option<Conn>) -> Vec<Location<'a>> {
    let job_dir = JobDir::of(job, serving.jobs.join(job.to_string()), serving.exec.as_ref());
    job_dir.iter().filter(|job_dir| job_dir.is_other_users()).for_each(await_starter);
    let own = job_dir.ok().and_then(|job_dir| Location::of(&job_dir, conn).ok());
    own.into_iter().chain(serving.copies.of(job).map(Location::Local)).collect()
}

/// Waits briefly for a job's starter: the starters of a resumed job start on all its nodes at the same time.
fn await_starter(job_dir: &JobDir) {
    const LOOKS_MAX: u32 = 30;
    const LOOK: std::time::Duration = std::time::Duration::from_millis(100);
    for _ in (0..LOOKS_MAX).take_while(|_| job_dir.connect().is_err()) {
        std::thread::sleep(LOOK);
    }
}

/// The owner of a file that is sent or requested.
fn whose(who: &Identity, said: u32, serving: &Serving) -> Result<u32, LineError> {
    owner_of_file(who, said, serving.exec.is_some())
        .ok_or_else(|| LineError::Refused("this node does not know whose these files are".to_owned()))
}

fn over(error: LineError) -> Over {
    match error {
        LineError::Link(error) => Over::Link(error),
        LineError::Message(error) => Over::Message(error),
        LineError::Ended(_) => Over::Ended,
        other => Over::Refused(other.to_string()),
    }
}

/// Stores a checkpoint copy for another node.
fn keep(
    line: &mut Line<'_>,
    store: &Store,
    job: JobUuid,
    subtask: SubtaskId,
    restart: Restart,
    bytes: u64,
) -> Result<(), LineError> {
    if store.has(job, subtask, restart) {
        store.touch(job);
        return line.say(&ToData::Length(None));
    }
    match store.take(job, subtask, restart, bytes) {
        Ok((copies, incoming)) => {
            answers::take(line, incoming, bytes)?;
            // Damaged checkpoints are not counted, so at least this many valid ones stay.
            let _ = copies.prune(subtask, KEPT, false);
            Ok(())
        }
        Err(error) => {
            warn!(%job, "cannot store a checkpoint copy: {error}");
            line.say(&ToData::No(error.to_string()))
        }
    }
}

/// Stores a result's copy for another node. It is not synced, as that would slow down the syncs of this node's ranks:
/// the result is durable on its own node, and whoever fetches the copy verifies it.
fn keep_result(
    line: &mut Line<'_>,
    store: &Store,
    (job, owner): (JobUuid, ResultOwner),
    subtask: SubtaskId,
    attempt: Attempt,
    bytes: u64,
) -> Result<(), LineError> {
    let mut file = match store.take_result(job, owner, bytes) {
        Ok(file) => file,
        Err(error) => return line.say(&ToData::No(error.to_string())),
    };
    line.say(&ToData::Length(Some(bytes)))?;
    let mut appended = Ok(());
    line.hear_pieces::<FromData>(bytes, answers::PIECE_NS, |piece| {
        if appended.is_ok() {
            appended = file.append(&piece);
        }
        Ok(())
    })?;
    match appended.and_then(|()| file.commit_hint(layout::result(subtask, attempt))) {
        Ok(()) => line.say(&ToData::Done),
        Err(error) => line.say(&ToData::No(error.to_string())),
    }
}
