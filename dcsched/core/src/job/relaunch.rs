//! Repeats the launch of a gang's ranks on a node that the first order never reached. The attempt stays the same, so
//! the ranks on other nodes run on.

use super::event::{Action, Member};
use super::{Entry, Job, JobPhase, Phase, Running};
use crate::place::Placement;
use dc_model::{GiveUp, Rank, Record, SubtaskId};

impl Job {
    /// The node of each rank of a gang that was launched and is not being stopped.
    pub(crate) fn nodes_of_ranks(&self) -> Option<Vec<u32>> {
        let gang =
            self.gang.as_ref().filter(|_| self.durable.phase == JobPhase::Running && !self.is_paused)?;
        gang.flight.as_ref().filter(|flight| !flight.is_stopped())?;
        let node = |subtasks: &Vec<SubtaskId>| {
            let entry = &self.durable.entries[subtasks.first()?.index()];
            (entry.phase == Phase::Computing).then_some(entry.node)
        };
        gang.lists.iter().map(node).collect()
    }

    pub(super) fn on_relaunch(&mut self, node: u32, out: &mut Vec<Action>) {
        let Some(nodes) = self.nodes_of_ranks() else { return };
        let ranks = (0..).map(Rank).zip(&nodes).filter(|(_, of_rank)| **of_rank == node);
        let members: Option<Vec<Member>> = ranks.map(|(rank, _)| self.member(rank, node)).collect();
        // Ranks that found no cores stay unreported, and are abandoned later.
        let Some(members) = members.filter(|members| !members.is_empty()) else { return };
        let attempt = self.durable.entries[members[0].subtasks[0].index()].attempt;
        for Member { rank, placement, subtasks } in &members {
            for subtask in subtasks.iter().copied() {
                if self.live.unknown.remove(subtask).is_some() {
                    let (rank, placement, number) = (*rank, placement.clone(), self.durable.seq);
                    let (behind, follower) = (None, None);
                    self.live.on_launched(Running {
                        subtask,
                        attempt,
                        rank,
                        placement,
                        number,
                        behind,
                        follower,
                    });
                }
            }
        }
        let before = self.durable.gang.as_ref().and_then(Entry::before);
        out.push(Action::LaunchGang { attempt, members, nodes, before });
    }

    /// Returns a rank with its cores on `node`. After a scheduler restart the cores are allocated again.
    fn member(&mut self, rank: Rank, node: u32) -> Option<Member> {
        let (gang, at) = (self.gang.as_mut()?, rank.0 as usize);
        let seat = &mut gang.flight.as_mut()?.seats[at];
        if seat.is_none() {
            let mut parts = gang.parts.iter_mut().filter(|(part, seats)| seats.node_of(**part) == Some(node));
            *seat = parts.find_map(|(_, seats)| seats.try_rank(rank, gang.needs[at]));
        }
        let subtasks = gang.lists[at].clone();
        let time_s = self.durable.sizes.time_s(*subtasks.first()?);
        Some(Member { rank, placement: Placement { time_s, ..seat.clone()? }, subtasks })
    }

    /// After a scheduler restart, requeues a step whose launch is not completely in the journal. A step's launch orders
    /// wait for the disk, so none of its tasks has started. Returns whether the step was requeued.
    pub(super) fn requeue_unlaunched_step(&mut self, out: &mut Vec<Action>) -> bool {
        let mut entries = self.durable.entries.iter();
        let is_unsent = self.spec.options.is_step
            && entries.clone().any(|entry| entry.phase == Phase::Granted)
            // After a restore the journal may lack a launch that took place.
            && entries.all(|entry| entry.attempt.0 >= self.rules.attempt_min);
        if !is_unsent {
            return false;
        }
        for subtask in (0..self.durable.entries.len() as u32).map(SubtaskId) {
            let Entry { phase, attempt, .. } = self.durable.entries[subtask.index()];
            if matches!(phase, Phase::Granted | Phase::Computing) {
                self.commit(Record::GivenUp { subtask, attempt, why: GiveUp::RunLost }, out);
            }
        }
        self.level_gang(out);
        true
    }
}
