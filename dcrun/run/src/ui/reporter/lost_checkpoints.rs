//! Warns when a node makes no checkpoint copies, and when a restart cannot use the newest checkpoint.

use dc_client::replica::{JobReplica, PlacedAttempt};
use dc_job::job::DurableSubtaskState;
use dc_model::cluster::data::NO_REPLICATION_NOTICE;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{Restart, SubtaskId};
use std::collections::BTreeMap;

/// Tracks the checkpoints of unfinished attempts until their subtasks restart.
#[derive(Default, Debug)]
pub(crate) struct LostCheckpointTracker {
    /// The checkpoint that each running attempt resumed from.
    started_from: BTreeMap<SubtaskId, Restart>,
    /// The newest checkpoint of each subtask whose end was reported.
    newest: BTreeMap<SubtaskId, Option<Restart>>,
    /// For each subtask lost with its node, that node.
    lost_on: BTreeMap<SubtaskId, u32>,
    has_warned_not_copied: bool,
}

impl LostCheckpointTracker {
    pub(crate) fn on_node_lost(&mut self, rank_slot: PlacedAttempt) {
        self.lost_on.insert(rank_slot.subtask, rank_slot.node);
    }

    /// Returns the warning to print for a starter's report, if any.
    pub(crate) fn on_report(&mut self, job: &JobReplica, node: u32, report: &FromStarter) -> Option<String> {
        match *report {
            // Every node of the job may send this notice.
            FromStarter::Notice { ref text } if text.starts_with(NO_REPLICATION_NOTICE) => {
                if self.has_warned_not_copied {
                    return None;
                }
                self.has_warned_not_copied = true;
                Some(format!("{}: {text}", job.node_name(node)))
            }
            FromStarter::Ended(EndReport { subtask, outcome, checkpoint, .. }) => {
                let from = self.started_from.remove(&subtask);
                if !outcome.is_success() {
                    self.newest.insert(subtask, checkpoint.max(from));
                }
                None
            }
            FromStarter::Started { subtask, from, .. } => self.on_started(job, subtask, from),
            _ => None,
        }
    }

    fn on_started(&mut self, job: &JobReplica, subtask: SubtaskId, from: Option<Restart>) -> Option<String> {
        let before = match from {
            Some(from) => self.started_from.insert(subtask, from),
            None => self.started_from.remove(&subtask),
        };
        let state = job.durable();
        let (newest, lost_on) = match &state.gang {
            // For a gang, report once, when the first rank starts.
            Some(_) => {
                let newest = std::mem::take(&mut self.newest).into_values().min().flatten();
                (newest, std::mem::take(&mut self.lost_on).into_values().next())
            }
            None => (self.newest.remove(&subtask).flatten().max(before), self.lost_on.remove(&subtask)),
        };
        let entry = state.gang.as_ref().or_else(|| state.subtasks.get(subtask.index()));
        // After failed restarts an older checkpoint is chosen on purpose.
        let newest = newest.filter(|_| entry.and_then(DurableSubtaskState::restart_before).is_none());
        let why = lost_checkpoint_reason(from, newest, lost_on.map(|node| job.node_name(node)))?;
        let who = if state.gang.is_some() { "the job".to_owned() } else { format!("subtask {subtask}") };
        Some(match from {
            Some(from) => format!("{who} goes on from step {}: {why}", from.step),
            None => format!("{who} starts from its beginning: {why}"),
        })
    }
}

/// Explains why a restart begins from `from` rather than from a newer checkpoint; `None` if no checkpoint was lost. The
/// last checkpoint written on a lost node is unknown.
fn lost_checkpoint_reason(
    from: Option<Restart>,
    newest: Option<Restart>,
    lost_host: Option<&str>,
) -> Option<String> {
    let step = |restart: Option<Restart>| restart.map(|it| it.step);
    Some(match (step(newest).filter(|newest| Some(*newest) > step(from)), lost_host) {
        (Some(step), Some(host)) => format!("its checkpoint of step {step} is lost with {host}"),
        (Some(step), None) => format!("its checkpoint of step {step} was not found"),
        (None, Some(host)) if from.is_some() => {
            format!("that is its newest checkpoint that has outlived {host}")
        }
        (None, Some(host)) => format!("no checkpoint of it has outlived {host}"),
        (None, None) => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Attempt;

    #[test]
    fn restart_message_names_the_lost_checkpoint() {
        let at = |step| Some(Restart { attempt: Attempt(1), step });
        assert_eq!(lost_checkpoint_reason(at(8), at(8), None), None);
        assert_eq!(lost_checkpoint_reason(None, None, None), None);
        assert_eq!(
            lost_checkpoint_reason(None, at(8), None).unwrap(),
            "its checkpoint of step 8 was not found"
        );
        assert_eq!(
            lost_checkpoint_reason(at(4), at(8), Some("n2")).unwrap(),
            "its checkpoint of step 8 is lost with n2"
        );
        assert_eq!(
            lost_checkpoint_reason(None, None, Some("n2")).unwrap(),
            "no checkpoint of it has outlived n2"
        );
    }
}
