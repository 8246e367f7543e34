//! Decides a job's next actions: grants, launches, the merge and the end. Each function reads only the queues and is
//! idempotent.
//!
//! Subtasks are granted longest first, some ahead of their launch. A grant names no rank and no cores. These are chosen
//! at the launch, so no subtask waits for a slow rank, and no core waits for the disk.

use crate::core_pool::RankPlacement;
use crate::job::event::JobAction;
use crate::job::state::durable::JobPhase;
use crate::job::{Job, RunningAttempt, SubtaskPhase};
use dc_model::{Attempt, Rank, Record, StopReason, SubtaskId, exit};

/// A subtask predicted to take longer than this many ns is neither prelaunched nor gets a prelaunched successor.
const PRELAUNCH_NS_MAX: u64 = 3_000_000;

impl Job {
    /// Appends all actions that the current state calls for.
    pub(crate) fn propose_actions(&mut self, out: &mut Vec<JobAction>) {
        if self.durable.phase == JobPhase::Running && !self.is_paused {
            self.hold_second_stage();
            self.block_held_subtasks(out);
            if self.rules.is_held || self.ranks_left() == 0 {
                // Only the merge may follow.
            } else if self.gang.is_some() {
                self.grant_and_launch_gang(out);
            } else {
                self.postpone_long_subtasks();
                self.grant_subtasks(out);
                self.launch_ready_subtasks(out);
                self.prelaunch_next_attempts(out);
                self.stop_if_only_postponed_left(out);
            }
            self.start_merge_if_due(out);
        }
        self.answer_waiting_workers(out);
        self.end_if_done(out);
        self.release_unused_cores(out);
        self.request_sync_if_needed(out);
    }

    pub(crate) fn grant_subtasks(&mut self, out: &mut Vec<JobAction>) {
        if !self.live.has_node_shares() {
            // Grant nothing yet: the job may wait long for cores.
            return;
        }
        if self.cutter.is_some() {
            return self.grant_dynamic_blocks(out);
        }
        while let Some(subtask) = self.live.next_to_grant() {
            self.grant_subtask(subtask, out);
        }
    }

    pub(crate) fn grant_subtask(&mut self, subtask: SubtaskId, out: &mut Vec<JobAction>) {
        let attempt = self.next_attempt(subtask);
        self.commit_record(Record::Granted { subtask, attempt }, out);
        self.live.on_granted(subtask, self.durable.seq);
    }

    fn launch_ready_subtasks(&mut self, out: &mut Vec<JobAction>) {
        while self.ranks_left() > 0
            && let Some((subtask, rank, placement)) = self.live.try_launch(&self.spec)
        {
            self.launch_attempt(subtask, rank, placement, None, out);
        }
    }

    /// Prelaunches subtasks that take less time than a request for the next one would; the starter runs each the moment
    /// its predecessor ends. The successor is bound to that slot, so both must be short: the job then ends at most one
    /// such subtask later. Only first attempts qualify, which have no checkpoint to look for. Array tasks never do,
    /// since they are listed and accounted as running from their launch.
    fn prelaunch_next_attempts(&mut self, out: &mut Vec<JobAction>) {
        let may_prelaunch = self.spec.options.array.is_none() && self.rules.ranks_max.is_none();
        while !self.is_yielding && may_prelaunch && self.cutter.is_none() {
            let Self { live, spec, cost_model, durable, .. } = &mut *self;
            let is_short = |subtask: SubtaskId| {
                let need = spec.needs[subtask.index()];
                let predicted_ns = cost_model.predict_ns(need.cells / u64::from(need.cores.max(1)));
                durable.subtasks[subtask.index()].attempt == Attempt(1)
                    && predicted_ns.is_some_and(|ns| ns <= PRELAUNCH_NS_MAX)
            };
            let Some((subtask, predecessor)) = live.try_find_predecessor(spec, is_short) else { return };
            let after = (predecessor.subtask, predecessor.attempt);
            self.launch_attempt(subtask, predecessor.rank, predecessor.placement, Some(after), out);
        }
    }

    pub(crate) fn launch_attempt(
        &mut self,
        subtask: SubtaskId,
        rank: Rank,
        placement: RankPlacement,
        after: Option<(SubtaskId, Attempt)>,
        out: &mut Vec<JobAction>,
    ) {
        let attempt = self.durable.subtasks[subtask.index()].attempt;
        let before = self.restart_limit(subtask);
        let has_no_node = placement.node != 0 && self.durable.subtasks[subtask.index()].node == 0;
        let placement = RankPlacement {
            time_s: self.durable.sizes.raised_time_limit_s(subtask),
            follows_unused_grants: has_no_node && attempt > Attempt(1) && self.spec.resume_state.is_none(),
            ..placement
        };
        if let Some(cutter) = self.cutter.as_mut().filter(|_| attempt == Attempt(1)) {
            cutter.on_launched(self.now, subtask, after.is_none());
        }
        let cpus = placement.cpus.clone();
        let node = placement.node;
        self.commit_record(Record::Launched { subtask, attempt, rank, cpus, node }, out);
        self.live.on_launched(RunningAttempt {
            subtask,
            attempt,
            rank,
            placement: placement.clone(),
            launch_seq: self.durable.seq,
            predecessor: after,
            successor: None,
        });
        out.push(JobAction::Launch { subtask, attempt, rank, placement, before, after });
    }

    /// Starts the merge once every subtask is computed and all those records are on disk.
    fn start_merge_if_due(&mut self, out: &mut Vec<JobAction>) {
        let due = self.spec.has_merge()
            && self.is_all_computed()
            && self.live.durable_seq >= self.live.last_done_seq
            && !self.live.is_merging;
        if due {
            self.commit_record(Record::Merging, out);
            self.live.is_merging = true;
            out.push(JobAction::Merge);
        }
    }

    fn end_if_done(&mut self, out: &mut Vec<JobAction>) {
        if let Some((seq, status)) = self.live.ended {
            if self.live.durable_seq >= seq && !self.is_finished {
                self.is_finished = true;
                out.push(JobAction::Finish { status });
            }
            return;
        }
        if !self.live.is_idle() || self.live.is_merging {
            return;
        }
        let status = match self.durable.phase {
            JobPhase::Running if self.spec.has_merge() && self.is_all_computed() => return,
            JobPhase::Running if self.rules.ranks_max == Some(0) && self.failed_count == 0 => exit::OK,
            JobPhase::Running if self.live.has_no_waiting_subtasks() || self.has_first_stage_failed() => {
                self.exit_status_of_subtasks()
            }
            // The script had already ended by itself, so the stop had no effect.
            JobPhase::Stopping(_) if self.rules.is_script && self.unfinished_count == 0 => {
                self.exit_status_of_subtasks()
            }
            JobPhase::Stopping(reason) => {
                self.stop_reason = Some(reason);
                self.status_for_stop_reason(reason)
            }
            JobPhase::Merged => exit::OK,
            JobPhase::Merging => match self.live.merge_failure_status {
                Some(status) => status,
                None => return,
            },
            _ => return,
        };
        let has_failed = matches!(
            self.durable.phase,
            JobPhase::Running | JobPhase::Stopping(StopReason::SubtaskFailed | StopReason::TimeLimit)
        ) && !self.is_all_computed();
        if has_failed && self.spec.merges_after_failure() && !self.live.has_asked_partial_merge {
            self.live.has_asked_partial_merge = true;
            self.live.is_merging = true;
            return out.extend([JobAction::Sync, JobAction::Merge]);
        }
        self.commit_record(Record::Ended { status }, out);
        self.live.ended = Some((self.durable.seq, status));
    }

    /// Requests a sync only when something waits for it; else the journal groups records as it likes.
    fn request_sync_if_needed(&mut self, out: &mut Vec<JobAction>) {
        let needs_grant_sync = match &self.gang {
            Some(gang) => !gang.node_shares.is_empty() && self.live.is_waiting_for_grant_sync(),
            None => self.live.is_launch_waiting_for_sync(),
        };
        let waits = needs_grant_sync
            || self.live.ended.is_some_and(|(seq, _)| seq > self.live.durable_seq)
            || (self.spec.has_merge()
                && self.is_all_computed()
                && self.live.last_done_seq > self.live.durable_seq);
        if waits && self.live.sync_requested_seq < self.durable.seq {
            self.live.sync_requested_seq = self.durable.seq;
            out.push(JobAction::Sync);
        }
    }

    pub(crate) fn is_all_computed(&self) -> bool {
        self.unfinished_count == 0 && self.failed_count == 0
    }

    /// The job's exit status from its subtasks: the highest of the final attempts that ended without being stopped by
    /// dc.
    fn exit_status_of_subtasks(&self) -> u8 {
        if self.is_all_computed() {
            return exit::OK;
        }
        let statuses = self.durable.subtasks.iter().filter(|entry| entry.phase != SubtaskPhase::Completed);
        let highest = statuses.filter_map(|entry| entry.last_outcome).map(|last| last.exit_status()).max();
        match highest.unwrap_or(exit::OK) {
            // Success requires that all subtasks succeeded; the job's files are deleted after it.
            exit::OK if !self.is_all_computed() => exit::DC_ERROR,
            status => status,
        }
    }

    fn status_for_stop_reason(&self, reason: StopReason) -> u8 {
        match reason {
            StopReason::SubtaskFailed => self.exit_status_of_subtasks(),
            StopReason::TimeLimit => exit::TIME_LIMIT,
            StopReason::Interrupted => exit::INTERRUPTED,
            StopReason::Signal(signal) => exit::SIGNAL_BASE.saturating_add(signal),
            StopReason::BrokenPipe => exit::BROKEN_PIPE,
            StopReason::Error => exit::DC_ERROR,
        }
    }
}
