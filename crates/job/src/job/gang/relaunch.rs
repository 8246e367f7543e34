//! Repeats the launch of a gang's ranks on a node that the first order never reached. The attempt stays the same, so
//! the ranks on other nodes run on.

use crate::core_pool::RankPlacement;
use crate::job::event::{GangMember, JobAction};
use crate::job::{DurableSubtaskState, Job, JobPhase, RunningAttempt, SubtaskPhase};
use dc_model::wire::FileFootprint;
use dc_model::{GiveUp, Rank, Record, SubtaskId};

impl Job {
    /// The node of each rank of a gang that was launched and is not being stopped.
    pub fn nodes_of_ranks(&self) -> Option<Vec<u32>> {
        let gang =
            self.gang.as_ref().filter(|_| self.durable.phase == JobPhase::Running && !self.is_paused)?;
        gang.current_attempt.as_ref().filter(|gang_attempt| !gang_attempt.is_stopping())?;
        let node = |subtasks: &Vec<SubtaskId>| {
            let entry = &self.durable.subtasks[subtasks.first()?.index()];
            (entry.phase == SubtaskPhase::Computing).then_some(entry.node)
        };
        // After a restart of the scheduler, a range of ranks ends with those that this attempt did not get.
        let last = gang.subtasks_by_rank.iter().rposition(|subtasks| !subtasks.is_empty())?;
        gang.subtasks_by_rank[..=last].iter().map(node).collect()
    }

    pub(crate) fn on_relaunch(&mut self, node: u32, out: &mut Vec<JobAction>) {
        let Some(nodes) = self.nodes_of_ranks() else { return };
        let ranks = (0..).map(Rank).zip(&nodes).filter(|(_, of_rank)| **of_rank == node);
        let members: Option<Vec<GangMember>> =
            ranks.map(|(rank, _)| self.member_on_node(rank, node)).collect();
        let Some(members) = members.filter(|members| !members.is_empty()) else {
            // Ranks that found no cores stay unreported, and are abandoned later. They have written nothing.
            for (subtask, attempt) in self.unreported_attempts_on(node) {
                self.on_footprint(subtask, attempt, FileFootprint::NoFiles);
            }
            return;
        };
        let attempt = self.durable.subtasks[members[0].subtasks[0].index()].attempt;
        for GangMember { rank, placement, subtasks } in &members {
            for subtask in subtasks.iter().copied() {
                if self.live.unreported.remove(subtask).is_some() {
                    let (rank, placement, launch_seq) = (*rank, placement.clone(), self.durable.seq);
                    let (predecessor, successor) = (None, None);
                    self.live.on_launched(RunningAttempt {
                        subtask,
                        attempt,
                        rank,
                        placement,
                        launch_seq,
                        predecessor,
                        successor,
                    });
                }
            }
        }
        let before = self.restart_limit(members[0].subtasks[0]);
        out.push(JobAction::LaunchGang { attempt, members, nodes, before });
    }

    /// Returns a rank with its cores on `node`. After a scheduler restart the cores are allocated again.
    fn member_on_node(&mut self, rank: Rank, node: u32) -> Option<GangMember> {
        let (gang, at) = (self.gang.as_mut()?, rank.0 as usize);
        let slot = &mut gang.current_attempt.as_mut()?.placements[at];
        if slot.is_none() {
            let mut node_shares = gang
                .node_shares
                .iter_mut()
                .filter(|(node_share, slots)| slots.node_of(**node_share) == Some(node));
            *slot = node_shares.find_map(|(_, slots)| slots.try_place_rank(rank, gang.rank_needs[at]));
        }
        let subtasks = gang.subtasks_by_rank[at].clone();
        let time_s = self.durable.sizes.raised_time_limit_s(*subtasks.first()?);
        Some(GangMember { rank, placement: RankPlacement { time_s, ..slot.clone()? }, subtasks })
    }

    /// After a scheduler restart, requeues a step whose launch is not completely in the journal. A step's launch orders
    /// wait for the disk, so none of its tasks has started. Returns whether the step was requeued.
    pub(crate) fn requeue_unlaunched_step(&mut self, out: &mut Vec<JobAction>) -> bool {
        let mut entries = self.durable.subtasks.iter();
        let is_unsent = self.spec.options.is_step
            && entries.clone().any(|entry| entry.phase == SubtaskPhase::Granted)
            // After a restore the journal may lack a launch that took place.
            && entries.all(|entry| entry.attempt.0 >= self.rules.attempt_min);
        if !is_unsent {
            return false;
        }
        for subtask in (0..self.durable.subtasks.len() as u32).map(SubtaskId) {
            let DurableSubtaskState { phase, attempt, .. } = self.durable.subtasks[subtask.index()];
            if matches!(phase, SubtaskPhase::Granted | SubtaskPhase::Computing) {
                self.commit_record(Record::GivenUp { subtask, attempt, why: GiveUp::RunLost }, out);
            }
        }
        self.align_gang_attempts(out);
        true
    }
}
