//! Reconstructs what happened to a job's attempts between two states, for a subscriber that gets a snapshot in place of
//! the records between them. A state holds only the last attempt of each subtask, and its number of failures.

use crate::replica::Lane;
use dc_model::{Outcome, SubtaskId};
use dcsched_core::job::{Durable, Entry, Phase};

/// What a skipped record would have reported about an attempt's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SkippedEvent {
    Launched(Lane),
    /// The attempt has run and ended by itself.
    Ended(Lane),
    /// The attempt never ran, or was abandoned and is repeated.
    Void(Lane),
    /// This many earlier attempts of the subtask have failed, on unknown nodes.
    FailedBefore(Lane, u32),
}

pub fn between(before: &Durable, after: &Durable) -> Vec<SkippedEvent> {
    let mut events = Vec::new();
    for (subtask, (old, new)) in (0..).map(SubtaskId).zip(before.entries.iter().zip(&after.entries)) {
        of_subtask(subtask, old, new, &mut events);
    }
    events
}

fn of_subtask(subtask: SubtaskId, old: &Entry, new: &Entry, events: &mut Vec<SkippedEvent>) {
    let lane = |it: &Entry| Lane { subtask, attempt: it.attempt, rank: it.rank, node: it.node };
    let mut failures = new.failures.saturating_sub(old.failures);
    let is_same = old.attempt == new.attempt;
    let has_succeeded = !new.is_unfinished() && new.last.is_some();
    let has_failed_last = failures > 0 && new.last.is_some_and(|outcome| !outcome.success());
    let never_ran = has_failed_last && matches!(new.last, Some(Outcome::NotLaunched { .. }));
    // For a subtask that waits or has a grant, `last` may be the outcome of an earlier attempt.
    let was_running = old.phase == Phase::Computing;
    let has_failed = has_failed_last && (new.phase == Phase::Failed || was_running && is_same);
    failures -= u32::from(has_failed || never_ran);
    if was_running && !is_same {
        events.push(if failures > 0 {
            SkippedEvent::Ended(lane(old))
        } else {
            SkippedEvent::Void(lane(old))
        });
        failures = failures.saturating_sub(1);
    }
    let has_ended = has_succeeded || has_failed && !never_ran;
    if was_running && is_same {
        match new.phase {
            _ if has_ended => events.push(SkippedEvent::Ended(lane(new))),
            Phase::Computing => {}
            _ => events.push(SkippedEvent::Void(lane(new))),
        }
    } else if new.node != 0
        && (old.is_unfinished() || !is_same)
        && (has_ended || new.phase == Phase::Computing)
    {
        events.push(SkippedEvent::Launched(lane(new)));
        events.extend(has_ended.then(|| SkippedEvent::Ended(lane(new))));
    }
    events.extend((failures > 0).then(|| SkippedEvent::FailedBefore(lane(new), failures)));
}

#[cfg(test)]
mod tests {
    use super::SkippedEvent::{Ended, FailedBefore, Launched, Void};
    use super::*;
    use dc_model::{Attempt, Rank};

    /// Returns an entry whose attempt `n` is on node `n`.
    fn entry(phase: Phase, attempt: u32, failures: u32, last: Option<Outcome>) -> Entry {
        Entry { phase, attempt: Attempt(attempt), node: attempt, failures, last, ..Entry::new(1) }
    }

    fn lane(attempt: u32) -> Lane {
        Lane { subtask: SubtaskId(0), attempt: Attempt(attempt), rank: Rank(0), node: attempt }
    }

    #[test]
    fn two_states_tell_which_output_is_owed() {
        let (new, runs) = (Entry::new(1), entry(Phase::Computing, 1, 0, None));
        let done = |attempt, failures| entry(Phase::Computed, attempt, failures, Some(Outcome::Exited(0)));
        let failed = |phase, outcome| entry(phase, 1, 1, Some(outcome));
        let (one, two) = (lane(1), lane(2));
        for (old, after, wanted) in [
            (&new, new.clone(), vec![]),
            (&new, runs.clone(), vec![Launched(one)]),
            (&new, done(1, 0), vec![Launched(one), Ended(one)]),
            (&new, done(2, 1), vec![Launched(two), Ended(two), FailedBefore(two, 1)]),
            (&new, failed(Phase::Failed, Outcome::Exited(3)), vec![Launched(one), Ended(one)]),
            (&new, failed(Phase::Waiting, Outcome::Exited(3)), vec![FailedBefore(one, 1)]),
            (&new, entry(Phase::Failed, 0, 0, Some(Outcome::CANCELLED)), vec![]),
            (&runs, runs.clone(), vec![]),
            (&runs, done(1, 0), vec![Ended(one)]),
            (&runs, failed(Phase::Waiting, Outcome::Exited(3)), vec![Ended(one)]),
            (&runs, entry(Phase::Waiting, 1, 0, None), vec![Void(one)]),
            (&runs, done(2, 0), vec![Void(one), Launched(two), Ended(two)]),
            (&runs, done(2, 1), vec![Ended(one), Launched(two), Ended(two)]),
            (&done(1, 0), done(1, 0), vec![]),
            (&done(1, 0), done(2, 0), vec![Launched(two), Ended(two)]),
        ] {
            let mut events = Vec::new();
            of_subtask(SubtaskId(0), old, &after, &mut events);
            assert_eq!(events, wanted, "{old:?} to {after:?}");
        }
    }
}
