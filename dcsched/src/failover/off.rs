//! Turns fail-over off: one member takes the rest of the log and ends it, so that no other member can lead.

use super::copy::StateCopy;
use super::follower::{Follower, Polled};
use super::log::{LogError, Swapped};
use super::member::Member;
use crate::daemon::{Failed, Settings, clock};
use dcsched_core::failover::{Head, Own, Point, Term};
use dcsched_store::{TYPE_EPOCH, epoch_payload};
use std::time::Duration;

/// Attempts for one request; each goes to the next etcd member.
const TRIES: usize = 6;

/// Retries a failing etcd request.
pub fn persist<T>(mut request: impl FnMut() -> Result<T, LogError>) -> Result<T, String> {
    let answer = (1..TRIES).find_map(|_| request().ok()).map_or_else(request, Ok);
    answer.map_err(|error| error.explained())
}

fn ended(member: &Member, own: Own) -> Head {
    Head {
        cluster: own.cluster,
        member: member.name.clone(),
        run: 0,
        commits: 0,
        end: Point { at: own.at, ..Point::default() },
        term: Term::Ended,
        takeover_ns: 0,
        deaf: Vec::new(),
    }
}

/// Disables fail-over without losing records. Idempotent. Returns the last sequence number.
pub fn turn_off(mut member: Member, settings: &Settings) -> Result<u64, Failed> {
    let no_quorum =
        |why| Failed::Begin(format!("{why}; if etcd is lost for good, add --force on the last leader"));
    let copy = StateCopy::open(settings)?;
    let head = persist(|| member.log.overview()).map_err(no_quorum)?.head;
    // If etcd stays full, the write below says so.
    let _ = member.log.disarm_if_room();
    let is_ended_here = head.as_ref() == Some(&ended(&member, copy.own()));
    let is_off = is_ended_here || (!copy.own().is_member && head.is_none_or(|head| head.term == Term::Ended));
    let mut follower = Follower::new(member, copy)?;
    if !is_off {
        let old = wait_for_head(&mut follower)?;
        let new = ended(&follower.member, follower.copy.own());
        if persist(|| follower.member.log.clear(old.as_ref(), &new)).map_err(no_quorum)? != Swapped::Done {
            return Err(Failed::Begin("another member has taken over: stop all dcscheds first".to_owned()));
        }
    }
    let mut replica = follower.copy.replica;
    replica.set_membership(None)?;
    let (_, record) = replica.end();
    replica.close()?;
    Ok(record)
}

/// Follows the log until no member leads.
fn wait_for_head(follower: &mut Follower) -> Result<Option<Head>, Failed> {
    let timing = follower.member.timing;
    let mut caught_up = clock::since_boot();
    let mut has_caught_up = false;
    loop {
        let trouble = match follower.poll()? {
            Polled::Free(head) => return Ok(head),
            Polled::Behind if !has_caught_up => {
                caught_up = clock::since_boot();
                continue;
            }
            Polled::NoAnswer(error) => error.explained(),
            Polled::Behind | Polled::Waits => {
                has_caught_up = true;
                let leader = follower.standby.head().map_or("a member", |head| &head.member);
                format!("{leader} leads: stop all dcscheds first")
            }
        };
        let takeover_ns = follower.standby.head().map_or(0, |head| head.takeover_ns).max(timing.takeover_ns);
        if clock::since_boot() - caught_up > 2 * takeover_ns {
            return Err(Failed::Begin(trouble));
        }
        std::thread::sleep(Duration::from_nanos(timing.poll_ns()));
    }
}

/// Accepts the local state as it is, in an epoch that no other member will reach, and ends the log if etcd answers.
/// Returns the last sequence number, and why the log could not be ended.
pub fn force_off(mut member: Member, settings: &Settings) -> Result<(u64, Option<String>), Failed> {
    let mut copy = StateCopy::open(settings)?;
    let (own, record) = (copy.own(), copy.own().at.record);
    let found = persist(|| member.log.overview());
    let old = found.as_ref().ok().and_then(|it| it.head.as_ref());
    if old.is_some_and(|head| head.cluster != own.cluster && head.term != Term::Ended) {
        return Err(Failed::Begin(
            "etcd has the log of another cluster with this name: change cluster.name".to_owned(),
        ));
    }
    let epoch = copy.replica.next_epoch()?.max(clock::epoch_of_day());
    copy.replica.append(epoch, [(TYPE_EPOCH, &epoch_payload(epoch)[..])])?;
    let new = ended(&member, copy.own());
    let cleared = found.as_ref().map_err(String::clone).and_then(|_| persist(|| member.log.clear(old, &new)));
    if matches!(cleared, Ok(Swapped::Lost(_))) {
        return Err(Failed::Begin("another member leads: stop all dcscheds first".to_owned()));
    }
    copy.replica.set_membership(None)?;
    copy.replica.close()?;
    Ok((record, cleared.err()))
}
