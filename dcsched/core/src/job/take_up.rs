//! Recovers a job after a scheduler restart. Attempts granted or launched earlier may still run: those that nodes
//! report are adopted, and the rest are abandoned in the end.

use super::durable::JobPhase;
use super::event::Action;
use super::on::SIGTERM;
use super::running::Running;
use super::{Job, Phase};
use dc_model::{Attempt, CpuSet, GiveUp, Rank, Record, SubtaskId};

const SIGKILL: u8 = 9;

impl Job {
    /// Recovers the job in its replayed state. A job that has not started is started.
    pub(super) fn on_take_up(&mut self, out: &mut Vec<Action>) {
        match self.durable.phase {
            JobPhase::New => return self.on_begin(out),
            JobPhase::Ended(status) => {
                self.live.ended = Some((self.durable.seq, status));
                return;
            }
            JobPhase::Merging => {
                // Merging is idempotent, so repeat it whatever became of the earlier merge.
                self.live.merging = true;
                out.push(Action::Merge);
            }
            JobPhase::Running | JobPhase::Stopping(_) | JobPhase::Merged => {}
        }
        if self.take_up_gang(out) {
            return;
        }
        for (id, entry) in (0..).map(SubtaskId).zip(&self.durable.entries) {
            match entry.phase {
                Phase::Granted => self.live.unknown.insert(id, None, None),
                Phase::Computing => {
                    self.live.seats().hold_lane(entry.rank);
                    self.live.unknown.insert(id, Some(entry.node), Some(entry.rank));
                }
                _ => {}
            }
        }
    }

    /// Adopts an attempt that a node reports as running, or stops it if it should not run.
    pub(super) fn on_adopted(&mut self, adopted: Adopted<'_>, out: &mut Vec<Action>) {
        let Adopted { subtask, attempt, part, .. } = adopted;
        let is_known = self
            .live
            .running(subtask)
            .is_some_and(|running| (running.attempt, running.placement.part) == (attempt, part));
        if is_known || self.try_adopt(adopted, out) {
            if self.is_paused || self.is_cancelled(subtask) {
                out.push(Action::Stop { subtask, attempt, part, signal: SIGTERM });
            }
            return;
        }
        out.push(Action::Stop { subtask, attempt, part, signal: SIGKILL });
    }

    fn try_adopt(&mut self, adopted: Adopted<'_>, out: &mut Vec<Action>) -> bool {
        let Adopted { subtask, attempt, rank, part, cores } = adopted;
        let is_current =
            self.durable.entries.get(subtask.index()).is_some_and(|entry| entry.attempt == attempt);
        let node = match &self.gang {
            Some(gang) => gang.node_of(part),
            None => self.live.seats().node_of(part),
        };
        let is_there = |known: Option<u32>| known.is_none() || known == node;
        if !is_current || !self.live.unknown.contains(subtask) || !is_there(self.live.unknown.node(subtask)) {
            return false;
        }
        if self.gang.is_some() {
            return self.try_adopt_in_gang(adopted, out);
        }
        let need = self.spec.needs[subtask.index()];
        let ahead = self.live.alone_on(rank, part, cores, need.mem_bytes);
        let ahead = ahead.map(|ahead| (ahead.subtask, ahead.attempt, ahead.placement.clone()));
        let (placement, behind) = match (self.live.seats().adopt(part, cores, need), ahead) {
            (Some(placement), _) => (placement, None),
            // One of the two attempts is prelaunched behind the other: they share a slot and cores.
            (None, Some((ahead, of, placement))) => (placement, Some((ahead, of))),
            (None, None) => return false,
        };
        if let Some(Some(lane)) = self.live.unknown.remove(subtask) {
            self.live.seats().let_lane_go(lane);
        }
        if behind.is_none() {
            self.live.seats().hold_lane(rank);
        }
        if self.durable.entries[subtask.index()].phase == Phase::Granted {
            let (cpus, node) = (placement.cpus.clone(), placement.node);
            self.commit(Record::Launched { subtask, attempt, rank, cpus, node }, out);
        }
        let number = self.durable.seq;
        self.live.on_launched(Running { subtask, attempt, rank, placement, number, behind, follower: None });
        if let JobPhase::Stopping(reason) = self.durable.phase {
            out.push(Action::Stop { subtask, attempt, part, signal: self.stop_signal(reason) });
        }
        true
    }

    /// Records a launch that did not reach the disk: output and result are fetched from the node that it names.
    pub(super) fn on_ran(
        &mut self,
        (subtask, attempt): (SubtaskId, Attempt),
        rank: Rank,
        cpus: CpuSet,
        node: u32,
        out: &mut Vec<Action>,
    ) {
        if !self.is_unknown(subtask, attempt) || self.durable.entries[subtask.index()].phase != Phase::Granted
        {
            return;
        }
        if let Some(gang) = self.gang.as_mut().filter(|gang| gang.rank_of(subtask) != Some(rank)) {
            gang.take_over([(subtask, rank)].into_iter(), &self.spec.needs);
        }
        self.live.unknown.insert(subtask, Some(node), None);
        self.commit(Record::Launched { subtask, attempt, rank, cpus, node }, out);
    }

    /// Abandons attempts that no node has reported: those launched on this node, or all.
    pub(super) fn on_give_up_unknown(&mut self, node: Option<u32>, out: &mut Vec<Action>) {
        let given_up = self.live.unknown.of(node);
        if let Some(first) = given_up.first().filter(|_| self.gang.is_some()) {
            let node = self.durable.entries[first.index()].node;
            return self.give_up_gang(given_up, node, GiveUp::NodeLost, out);
        }
        for subtask in given_up {
            let attempt = self.durable.entries[subtask.index()].attempt;
            self.give_up(subtask, attempt, GiveUp::NodeLost, out);
        }
    }

    /// Abandons an attempt: it does not count, and its subtask waits again.
    pub(super) fn give_up(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        why: GiveUp,
        out: &mut Vec<Action>,
    ) {
        if self.is_cancelled(subtask)
            || !self.on_interrupted(subtask, out) && !self.fail_subtask_if_protected(subtask, why, out)
        {
            self.put_back(subtask, attempt, why, out);
        }
    }

    pub(super) fn put_back(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        why: GiveUp,
        out: &mut Vec<Action>,
    ) {
        self.live.on_ended(subtask);
        if self.is_cancelled(subtask) {
            return self.commit_cancelled(subtask, out);
        }
        self.commit(Record::GivenUp { subtask, attempt, why }, out);
        self.live.wait(&self.spec, subtask);
    }
}

/// An attempt that a node reports as running.
#[derive(Clone, Copy, Debug)]
pub(super) struct Adopted<'a> {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    pub part: u32,
    pub cores: &'a [u32],
}
