//! Reconstructs what happened to a job's attempts between two states, for a subscriber that gets a snapshot in place of
//! the records between them. A state holds only the last attempt of each subtask, and its number of failures.

use crate::replica::PlacedAttempt;
use dc_job::job::{DurableJobState, DurableSubtaskState, SubtaskPhase};
use dc_model::{Outcome, SubtaskId};

/// An event of an attempt that matters for its output, reconstructed because a state snapshot replaced its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SkippedEvent {
    Launched(PlacedAttempt),
    /// The attempt has run and ended by itself.
    Ended(PlacedAttempt),
    /// The attempt never ran, or was abandoned and is repeated.
    Abandoned(PlacedAttempt),
    /// This many earlier attempts of the subtask have failed, on unknown nodes.
    FailedBefore(PlacedAttempt, u32),
}

pub fn events_between(before: &DurableJobState, after: &DurableJobState) -> Vec<SkippedEvent> {
    let mut events = Vec::new();
    // A dynamic split adds subtasks.
    let added = DurableSubtaskState::new(1);
    let earlier = before.subtasks.iter().chain(std::iter::repeat(&added));
    for (subtask, (old, new)) in (0..).map(SubtaskId).zip(earlier.zip(&after.subtasks)) {
        push_subtask_events(subtask, old, new, &mut events);
    }
    events
}

fn push_subtask_events(
    subtask: SubtaskId,
    old: &DurableSubtaskState,
    new: &DurableSubtaskState,
    events: &mut Vec<SkippedEvent>,
) {
    let placed = |it: &DurableSubtaskState| PlacedAttempt {
        subtask,
        attempt: it.attempt,
        rank: it.rank,
        node: it.node,
    };
    let mut failures = new.failures.saturating_sub(old.failures);
    let is_same = old.attempt == new.attempt;
    let has_succeeded = !new.is_unfinished() && new.last_outcome.is_some();
    let has_failed_last = failures > 0 && new.last_outcome.is_some_and(|outcome| !outcome.is_success());
    let never_ran = has_failed_last && matches!(new.last_outcome, Some(Outcome::NotLaunched { .. }));
    // For a subtask that waits or has a grant, `last` may be the outcome of an earlier attempt.
    let was_running = old.phase == SubtaskPhase::Computing;
    let has_failed = has_failed_last && (new.phase == SubtaskPhase::Failed || was_running && is_same);
    failures -= u32::from(has_failed || never_ran);
    if was_running && !is_same {
        events.push(if failures > 0 {
            SkippedEvent::Ended(placed(old))
        } else {
            SkippedEvent::Abandoned(placed(old))
        });
        failures = failures.saturating_sub(1);
    }
    let has_ended = has_succeeded || has_failed && !never_ran;
    if was_running && is_same {
        match new.phase {
            _ if has_ended => events.push(SkippedEvent::Ended(placed(new))),
            SubtaskPhase::Computing => {}
            _ => events.push(SkippedEvent::Abandoned(placed(new))),
        }
    } else if new.node != 0
        && (old.is_unfinished() || !is_same)
        && (has_ended || new.phase == SubtaskPhase::Computing)
    {
        events.push(SkippedEvent::Launched(placed(new)));
        events.extend(has_ended.then(|| SkippedEvent::Ended(placed(new))));
    }
    events.extend((failures > 0).then(|| SkippedEvent::FailedBefore(placed(new), failures)));
}

#[cfg(test)]
mod tests {
    use super::SkippedEvent::{Abandoned, Ended, FailedBefore, Launched};
    use super::*;
    use dc_model::{Attempt, Rank};

    /// Returns an entry whose attempt `n` is on node `n`.
    fn entry(
        phase: SubtaskPhase,
        attempt: u32,
        failures: u32,
        last_outcome: Option<Outcome>,
    ) -> DurableSubtaskState {
        DurableSubtaskState {
            phase,
            attempt: Attempt(attempt),
            node: attempt,
            failures,
            last_outcome,
            ..DurableSubtaskState::new(1)
        }
    }

    fn placed(attempt: u32) -> PlacedAttempt {
        PlacedAttempt { subtask: SubtaskId(0), attempt: Attempt(attempt), rank: Rank(0), node: attempt }
    }

    #[test]
    fn skipped_events_are_derived_from_two_states() {
        let (new, runs) = (DurableSubtaskState::new(1), entry(SubtaskPhase::Computing, 1, 0, None));
        let done =
            |attempt, failures| entry(SubtaskPhase::Computed, attempt, failures, Some(Outcome::Exited(0)));
        let failed = |phase, outcome| entry(phase, 1, 1, Some(outcome));
        let (one, two) = (placed(1), placed(2));
        for (old, after, wanted) in [
            (&new, new.clone(), vec![]),
            (&new, runs.clone(), vec![Launched(one)]),
            (&new, done(1, 0), vec![Launched(one), Ended(one)]),
            (&new, done(2, 1), vec![Launched(two), Ended(two), FailedBefore(two, 1)]),
            (&new, failed(SubtaskPhase::Failed, Outcome::Exited(3)), vec![Launched(one), Ended(one)]),
            (&new, failed(SubtaskPhase::Waiting, Outcome::Exited(3)), vec![FailedBefore(one, 1)]),
            (&new, entry(SubtaskPhase::Failed, 0, 0, Some(Outcome::CANCELLED)), vec![]),
            (&runs, runs.clone(), vec![]),
            (&runs, done(1, 0), vec![Ended(one)]),
            (&runs, failed(SubtaskPhase::Waiting, Outcome::Exited(3)), vec![Ended(one)]),
            (&runs, entry(SubtaskPhase::Waiting, 1, 0, None), vec![Abandoned(one)]),
            (&runs, done(2, 0), vec![Abandoned(one), Launched(two), Ended(two)]),
            (&runs, done(2, 1), vec![Ended(one), Launched(two), Ended(two)]),
            (&done(1, 0), done(1, 0), vec![]),
            (&done(1, 0), done(2, 0), vec![Launched(two), Ended(two)]),
        ] {
            let mut events = Vec::new();
            push_subtask_events(SubtaskId(0), old, &after, &mut events);
            assert_eq!(events, wanted, "{old:?} to {after:?}");
        }
    }
}
