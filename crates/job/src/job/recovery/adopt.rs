//! Recovers a job after a scheduler restart. Attempts granted or launched earlier may still run: those that nodes
//! report are adopted, and the rest are abandoned in the end.

use crate::job::event::JobAction;
use crate::job::handlers::SIGTERM;
use crate::job::runtime::running::RunningAttempt;
use crate::job::state::durable::JobPhase;
use crate::job::{Job, SubtaskPhase};
use dc_model::{Attempt, CpuSet, GiveUp, Rank, Record, SubtaskId};

const SIGKILL: u8 = 9;

impl Job {
    /// Recovers the job in its replayed state. A job that has not started is started.
    pub(crate) fn on_recover(&mut self, out: &mut Vec<JobAction>) {
        match self.durable.phase {
            JobPhase::New => return self.on_begin(out),
            JobPhase::Ended(status) => {
                self.live.ended = Some((self.durable.seq, status));
                return;
            }
            JobPhase::Merging => {
                // Merging is idempotent, so repeat it whatever became of the earlier merge.
                self.live.is_merging = true;
                out.push(JobAction::Merge);
            }
            JobPhase::Running | JobPhase::Stopping(_) | JobPhase::Merged => {}
        }
        if self.recover_gang(out) {
            return;
        }
        for (id, entry) in (0..).map(SubtaskId).zip(&self.durable.subtasks) {
            match entry.phase {
                SubtaskPhase::Granted => self.live.unreported.insert(id, None, None),
                SubtaskPhase::Computing => {
                    self.live.allocator().hold_rank(entry.rank);
                    self.live.unreported.insert(id, Some(entry.node), Some(entry.rank));
                }
                _ => {}
            }
        }
    }

    /// Adopts an attempt that a node reports as running, or stops it if it should not run.
    pub(crate) fn on_attempt_adopted(&mut self, adopted: AdoptedAttempt<'_>, out: &mut Vec<JobAction>) {
        let AdoptedAttempt { subtask, attempt, node_share, .. } = adopted;
        let is_known = self
            .live
            .running(subtask)
            .is_some_and(|running| (running.attempt, running.placement.node_share) == (attempt, node_share));
        if is_known || self.try_adopt_attempt(adopted, out) {
            if self.is_requeued(subtask, attempt) || self.is_cancelled(subtask) {
                out.push(JobAction::Stop { subtask, attempt, node_share, signal: SIGTERM });
            }
            return;
        }
        out.push(JobAction::Stop { subtask, attempt, node_share, signal: SIGKILL });
    }

    fn try_adopt_attempt(&mut self, adopted: AdoptedAttempt<'_>, out: &mut Vec<JobAction>) -> bool {
        let AdoptedAttempt { subtask, attempt, rank, node_share, cores } = adopted;
        let is_current =
            self.durable.subtasks.get(subtask.index()).is_some_and(|entry| entry.attempt == attempt);
        let node = match &self.gang {
            Some(gang) => gang.node_of(node_share),
            None => self.live.allocator().node_of(node_share),
        };
        let is_there = |known: Option<u32>| known.is_none() || known == node;
        if !is_current
            || !self.live.unreported.contains(subtask)
            || !is_there(self.live.unreported.node(subtask))
        {
            return false;
        }
        if self.gang.is_some() {
            return self.try_adopt_in_gang(adopted, out);
        }
        let need = self.spec.needs[subtask.index()];
        let predecessor = self.live.unchained_attempt_on(rank, node_share, cores, need.mem_bytes);
        let predecessor = predecessor
            .map(|predecessor| (predecessor.subtask, predecessor.attempt, predecessor.placement.clone()));
        let (placement, behind) = match (self.live.allocator().adopt(node_share, cores, need), predecessor) {
            (Some(placement), _) => (placement, None),
            // One of the two attempts is prelaunched behind the other: they share a slot and cores.
            (None, Some((predecessor, of, placement))) => (placement, Some((predecessor, of))),
            (None, None) => return false,
        };
        if let Some(Some(rank_slot)) = self.live.unreported.remove(subtask) {
            self.live.allocator().release_held_rank(rank_slot);
        }
        if behind.is_none() {
            self.live.allocator().hold_rank(rank);
        }
        if self.durable.subtasks[subtask.index()].phase == SubtaskPhase::Granted {
            let (cpus, node) = (placement.cpus.clone(), placement.node);
            self.commit_record(Record::Launched { subtask, attempt, rank, cpus, node }, out);
        }
        let launch_seq = self.durable.seq;
        self.live.on_launched(RunningAttempt {
            subtask,
            attempt,
            rank,
            placement,
            launch_seq,
            predecessor: behind,
            successor: None,
        });
        if let JobPhase::Stopping(reason) = self.durable.phase {
            out.push(JobAction::Stop { subtask, attempt, node_share, signal: self.stop_signal(reason) });
        }
        true
    }

    /// Journals the launch of an attempt that ran while the scheduler was down, if its record had not reached the disk.
    /// Output and result are fetched from the node that the record names.
    pub(crate) fn on_ran_while_down(
        &mut self,
        (subtask, attempt): (SubtaskId, Attempt),
        rank: Rank,
        cpus: CpuSet,
        node: u32,
        out: &mut Vec<JobAction>,
    ) {
        if !self.is_unreported(subtask, attempt)
            || self.durable.subtasks[subtask.index()].phase != SubtaskPhase::Granted
        {
            return;
        }
        if let Some(gang) = self.gang.as_mut().filter(|gang| gang.rank_of(subtask) != Some(rank)) {
            gang.restore_assignment([(subtask, rank)].into_iter(), &self.spec.needs);
        }
        self.live.unreported.insert(subtask, Some(node), None);
        self.commit_record(Record::Launched { subtask, attempt, rank, cpus, node }, out);
    }

    /// Abandons attempts that no node has reported: those launched on this node, or all.
    pub(crate) fn on_abandon_unreported(&mut self, node: Option<u32>, out: &mut Vec<JobAction>) {
        let abandoned = self.live.unreported.subtasks_on(node);
        if let Some(first) = abandoned.first().filter(|_| self.gang.is_some()) {
            let node = self.durable.subtasks[first.index()].node;
            return self.abandon_gang(abandoned, node, GiveUp::NodeLost, out);
        }
        for subtask in abandoned {
            let attempt = self.durable.subtasks[subtask.index()].attempt;
            self.abandon_attempt(subtask, attempt, GiveUp::NodeLost, out);
        }
    }

    /// Abandons an attempt: it does not count, and its subtask waits again.
    pub(crate) fn abandon_attempt(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        why: GiveUp,
        out: &mut Vec<JobAction>,
    ) {
        if self.is_cancelled(subtask)
            || !self.on_script_interrupted(subtask, out) && !self.fail_subtask_if_protected(subtask, why, out)
        {
            self.return_to_queue(subtask, attempt, why, out);
        }
    }

    pub(crate) fn return_to_queue(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        why: GiveUp,
        out: &mut Vec<JobAction>,
    ) {
        self.live.on_ended(subtask);
        if self.is_cancelled(subtask) {
            return self.commit_cancelled(subtask, out);
        }
        self.commit_record(Record::GivenUp { subtask, attempt, why }, out);
        self.live.enqueue(&self.spec, subtask);
    }
}

/// An attempt that a node reports as running.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdoptedAttempt<'a> {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    pub node_share: u32,
    pub cores: &'a [u32],
}
