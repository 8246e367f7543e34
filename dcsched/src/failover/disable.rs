//! Turns fail-over off: one member takes the rest of the log and ends it, so that no other member can lead.

use super::log_follower::{DATABASE_LOCKED_MESSAGE, LogFollower, LogPollOutcome};
use super::standby_state::StandbyState;
use crate::daemon::replication::log::{EtcdLogError, HeadSwapOutcome};
use crate::daemon::replication::member::FailoverMember;
use crate::daemon::{DaemonError, DaemonSettings, clock};
use dcsched_core::failover::{LeaderTerm, LocalJournalState, LogHead, LogPoint};
use dcsched_store::{EPOCH_RECORD_TYPE, epoch_payload};
use std::time::Duration;

/// How often an etcd request is tried; each try goes to the next etcd member.
const ETCD_REQUEST_TRIES: usize = 6;

/// Retries a failing etcd request.
pub fn retry_etcd_request<T>(mut request: impl FnMut() -> Result<T, EtcdLogError>) -> Result<T, String> {
    for _ in 1..ETCD_REQUEST_TRIES {
        if let Ok(answer) = request() {
            return Ok(answer);
        }
    }
    request().map_err(|error| error.message_with_remedy())
}

fn ended_log_head(member: &FailoverMember, own: LocalJournalState) -> LogHead {
    LogHead {
        cluster: own.cluster,
        member: member.name.clone(),
        run_id: 0,
        commits: 0,
        end: LogPoint { position: own.position, ..LogPoint::default() },
        term: LeaderTerm::Ended,
        takeover_ns: 0,
        isolated_members: Vec::new(),
    }
}

/// Disables fail-over without losing journal records. Idempotent. Returns the number of the last journal record.
pub fn turn_off_failover(mut member: FailoverMember, settings: &DaemonSettings) -> Result<u64, DaemonError> {
    let no_quorum = |why| {
        DaemonError::Startup(format!("{why}; if etcd is lost for good, add --force on the last leader"))
    };
    let copy = StandbyState::open(settings)?;
    let head = retry_etcd_request(|| member.log.read_overview()).map_err(no_quorum)?.head;
    // If etcd stays full, the write below says so.
    let _ = member.log.disarm_alarm_if_space_is_free();
    let is_ended_here = head.as_ref() == Some(&ended_log_head(&member, copy.local_journal_state()));
    let has_live_log = matches!(head, Some(head) if head.term != LeaderTerm::Ended);
    let is_off = is_ended_here || (!copy.local_journal_state().is_member && !has_live_log);
    let mut follower = LogFollower::new(member, copy)?;
    if !is_off {
        let old = wait_until_no_leader(&mut follower)?;
        let new = ended_log_head(&follower.member, follower.copy.local_journal_state());
        if retry_etcd_request(|| follower.member.log.clear(old.as_ref(), &new)).map_err(no_quorum)?
            != HeadSwapOutcome::Done
        {
            return Err(DaemonError::Startup(
                "another member has taken over: stop all dcscheds first".to_owned(),
            ));
        }
    }
    let mut replica = follower.copy.replica;
    replica.set_membership(None)?;
    let (_, record) = replica.last_position();
    replica.close()?;
    Ok(record)
}

/// Follows the log until no member leads.
fn wait_until_no_leader(follower: &mut LogFollower) -> Result<Option<LogHead>, DaemonError> {
    let timing = follower.member.timing;
    let mut caught_up = clock::ns_since_boot();
    let mut has_caught_up = false;
    loop {
        let last_error = match follower.poll()? {
            LogPollOutcome::Claimable(head) => return Ok(head),
            LogPollOutcome::Behind if !has_caught_up => {
                caught_up = clock::ns_since_boot();
                continue;
            }
            LogPollOutcome::NoAnswer(error) => error.message_with_remedy(),
            LogPollOutcome::DatabaseLocked => DATABASE_LOCKED_MESSAGE.to_owned(),
            LogPollOutcome::Behind | LogPollOutcome::UpToDate => {
                has_caught_up = true;
                let leader = match follower.standby.head() {
                    Some(head) => &head.member,
                    None => "a member",
                };
                format!("{leader} leads: stop all dcscheds first")
            }
        };
        let takeover_ns = match follower.standby.head() {
            Some(head) => head.takeover_ns.max(timing.takeover_ns),
            None => timing.takeover_ns,
        };
        if clock::ns_since_boot() - caught_up > 2 * takeover_ns {
            return Err(DaemonError::Startup(last_error));
        }
        std::thread::sleep(Duration::from_nanos(timing.poll_ns()));
    }
}

/// Disables fail-over by force: accepts this host's state as it is, in an epoch that no other member will reach, and
/// ends the log in etcd if etcd answers. Returns the number of the last journal record, and the reason if the log could
/// not be ended.
pub fn force_failover_off(
    mut member: FailoverMember,
    settings: &DaemonSettings,
) -> Result<(u64, Option<String>), DaemonError> {
    let mut copy = StandbyState::open(settings)?;
    let own = copy.local_journal_state();
    let record = copy.local_journal_state().position.record;
    let found = retry_etcd_request(|| member.log.read_overview());
    let old = found.as_ref().ok().and_then(|it| it.head.as_ref());
    if let Some(head) = old
        && head.cluster != own.cluster
        && head.term != LeaderTerm::Ended
    {
        return Err(DaemonError::Startup(
            "etcd has the log of another cluster with this name: change cluster.name".to_owned(),
        ));
    }
    let epoch = copy.replica.next_epoch()?.max(clock::epoch_from_wall_clock());
    copy.replica.append(epoch, [(EPOCH_RECORD_TYPE, &epoch_payload(epoch)[..])])?;
    let new = ended_log_head(&member, copy.local_journal_state());
    let cleared = found
        .as_ref()
        .map_err(String::clone)
        .and_then(|_| retry_etcd_request(|| member.log.clear(old, &new)));
    if matches!(cleared, Ok(HeadSwapOutcome::Conflict(_))) {
        return Err(DaemonError::Startup("another member leads: stop all dcscheds first".to_owned()));
    }
    copy.replica.set_membership(None)?;
    copy.replica.close()?;
    Ok((record, cleared.err()))
}
