//! Handles a job's records, starters' reports and the user's signals, for either back end. A [`JobControl`] carries out
//! the signal actions.

use super::progress_timers::ProgressDue;
use super::{AttemptEndInfo, AttemptFailureInfo, Reporter};
use crate::events::JsonEvent;
use crate::merge::exec;
use crate::request::Verbosity;
use crate::signals::{SignalAction, suspend_self};
use crate::ui::show::failure;
use dc_client::replica::{InconsistentRecordError, PlacedAttempt, ReplicaEndedAttempt};
use dc_model::cluster::data::NO_REPLICATION_NOTICE;
use dc_model::job::TimeLimitWarning;
use dc_model::wire::{EndReport, FromStarter, StarterHello};
use dc_model::{Attempt, GiveUp, Outcome, Record, StopReason, exit, format};
use nix::libc::{SIGCONT, SIGSTOP};
use nix::sys::signal::Signal;

const SIGKILL: u8 = 9;
/// The restarts of more independent subtasks are counted, and not named one by one.
const NAMED_RESTARTS_MAX: u32 = 64;

/// An attempt's end as reported by its starter.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportedAttemptEnd {
    attempt: Attempt,
    outcome: Outcome,
    /// The attempt's run time, in ns.
    ran_ns: u64,
    /// Whether dc had signalled the attempt to stop.
    stopped: bool,
    /// Whether the OOM killer ended any process during the attempt.
    memory_short: bool,
}

impl Reporter {
    /// Applies the job's next journal record to the replica, and reports it to the user. Returns the attempt that the
    /// record ends, if any.
    ///
    /// # Errors
    /// If the record contradicts the job's state, which is then unchanged.
    pub(crate) fn on_record(
        &mut self,
        record: &Record,
    ) -> Result<Option<ReplicaEndedAttempt>, InconsistentRecordError> {
        let ended = self.job.apply(record)?;
        self.job.durable().apply_splits_to(&mut self.record);
        self.account.on_record(record);
        self.counters.on_record(record, self.job.spec(), self.now_ns());
        self.report_stopping(record);
        self.track_time_limit(record, ended);
        self.track_step_record(record, ended);
        match record {
            Record::Launched { subtask, .. } => self.counters.on_started(*subtask, self.now_ns()),
            Record::Done { .. } => {
                self.on_attempt_ended(ended, Outcome::Exited(0), false);
                self.held_notices.clear();
            }
            Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced, retry } => {
                crate::pty::restore_terminal();
                let memory_short = self.on_attempt_ended(ended, *outcome, false);
                self.held_notices.drain(..).for_each(|text| self.console.print_message(text));
                let subtask = *subtask;
                let rank_slot = match ended {
                    Some(ended) => ended.placed,
                    None => PlacedAttempt { subtask, attempt: *attempt, rank: dc_model::Rank(0), node: 0 },
                };
                self.report_attempt_failed(&AttemptFailureInfo {
                    rank_slot,
                    outcome: *outcome,
                    memory_short,
                    checkpoint: *checkpoint,
                    advanced: *advanced,
                    retry: *retry,
                });
                crate::map::missing_file_message(&self.record, subtask, *outcome)
                    .into_iter()
                    .for_each(|text| self.print(text));
            }
            Record::GivenUp { why, .. } => self.on_attempt_abandoned(ended, *why),
            Record::Split(split) => self.emit_event(|| JsonEvent::Split {
                subtask: split.subtask.0,
                block: crate::events::block_to_json(split.kept.block),
                rest: self.record.subtasks.len() - 1,
                rest_block: crate::events::block_to_json(split.rest.block),
            }),
            Record::Rebalanced(reason) => {
                let balance = f64::from(reason.imbalance_permille) / 1000.0;
                let gain = f64::from(reason.gain_permille) / 1000.0;
                self.print_unless_quiet(format!(
                    "balance {balance:.2} in time: the ranks restart from their checkpoints with the subtasks divided \
                     anew, to save about {:.0} %",
                    gain * 100.0
                ));
                self.emit_event(|| JsonEvent::Rebalanced { balance_time: balance, gain });
            }
            Record::Stopping { reason } => {
                self.stop_reason = Some(*reason);
                self.stop_merge_command(*reason);
            }
            _ => {}
        }
        Ok(ended)
    }

    /// Reports the recorded end of an attempt, with its starter's details if known. Returns whether the OOM killer
    /// ended any process during the attempt.
    fn on_attempt_ended(
        &mut self,
        ended: Option<ReplicaEndedAttempt>,
        outcome: Outcome,
        stopped: bool,
    ) -> bool {
        let Some(ReplicaEndedAttempt { placed: rank_slot, ran_ns }) = ended else { return false };
        match self.pending_ends.remove(&rank_slot.subtask) {
            Some(reported) if reported.attempt == rank_slot.attempt => {
                self.report_attempt_ended(&AttemptEndInfo {
                    rank_slot,
                    outcome: reported.outcome,
                    ran_ns: reported.ran_ns,
                    stopped: reported.stopped,
                });
                reported.memory_short
            }
            _ => {
                let ran_ns = ran_ns.unwrap_or(0);
                self.report_attempt_ended(&AttemptEndInfo { rank_slot, outcome, ran_ns, stopped });
                false
            }
        }
    }

    fn on_attempt_abandoned(&mut self, ended: Option<ReplicaEndedAttempt>, why: GiveUp) {
        let Some(ReplicaEndedAttempt { placed, .. }) = ended else { return };
        // One lost node abandons all ranks of an MPI job; the other nodes have reported their ends.
        let is_reported =
            self.pending_ends.get(&placed.subtask).is_some_and(|end| end.attempt == placed.attempt);
        let has_failed = self.job.spec().is_gang() && self.counters.failed > 0;
        let is_lost = why == GiveUp::NodeLost && !is_reported && !self.job.is_surviving_node(placed.node);
        if is_lost && self.job.should_name_nodes() && !has_failed {
            self.lost_checkpoints.on_node_lost(placed);
            let host = self.job.node_name(placed.node);
            self.print_unless_quiet(format!(
                "rank {} (subtask {}, attempt {}) was on {host}, which is lost; it starts again elsewhere",
                placed.rank, placed.subtask, placed.attempt
            ));
        }
        if is_reported {
            self.on_attempt_ended(ended, Outcome::Signalled(SIGKILL), true);
        }
    }

    /// Handles a starter's report, in order with the records.
    pub(crate) fn on_starter_report(&mut self, node: u32, report: &FromStarter) {
        if let FromStarter::Ended(EndReport { subtask, ran_ns, usage, .. }) = report
            && let Some(subtask) = self.record.subtasks.get(*subtask)
        {
            self.usage.on_attempt_ended(subtask, *ran_ns, *usage);
        }
        if self.apply_step_report(node, report) {
            return;
        }
        let has_restart_files = self.record.options.failure.has_restart_files;
        if has_restart_files {
            self.restart_files.on_report(report);
        }
        // The starter says itself what a program with restart files goes on from.
        if self.job.should_name_nodes()
            && (!has_restart_files || matches!(report, FromStarter::Notice { .. }))
        {
            let line = self.lost_checkpoints.on_report(&self.job, node, report);
            line.into_iter().for_each(|line| self.print_unless_quiet(line));
        }
        match report {
            FromStarter::Started { subtask, attempt, pid, from } => {
                let rank_slot = self.job.running_attempt(*subtask).map(|(rank_slot, _)| rank_slot);
                if let Some(rank_slot) = rank_slot.filter(|rank_slot| rank_slot.attempt == *attempt) {
                    self.counters.on_started(*subtask, self.now_ns());
                    self.report_attempt_started(rank_slot, *pid, *from);
                    self.report_rank_count(*attempt);
                }
            }
            // Attempts whose end is already recorded have been reported.
            FromStarter::Ended(EndReport {
                subtask, attempt, outcome, ran_ns, stopped, oom_seen, ..
            }) if self
                .job
                .running_attempt(*subtask)
                .is_some_and(|(rank_slot, _)| rank_slot.attempt == *attempt) =>
            {
                let (attempt, outcome, ran_ns) = (*attempt, *outcome, *ran_ns);
                let (stopped, oom_seen) = (*stopped, *oom_seen);
                self.pending_ends.insert(
                    *subtask,
                    ReportedAttemptEnd { attempt, outcome, ran_ns, stopped, memory_short: oom_seen },
                );
            }
            FromStarter::Notice { text } if text.starts_with(NO_REPLICATION_NOTICE) => {}
            FromStarter::Notice { text } => {
                let is_urgent = dc_starter::is_urgent_notice(text);
                let text = match self.job.should_name_nodes() {
                    true => format!("{}: {text}", self.job.node_name(node)),
                    false => text.clone(),
                };
                match self.run_options.verbosity {
                    Verbosity::Quiet if !is_urgent => self.held_notices.push(text),
                    _ if dc_starter::is_silence_notice(&text) => self.print(text),
                    // The numbers in such a notice name the files, so it is like no other.
                    _ if has_restart_files
                        && (is_urgent
                            || self.record.subtasks.len() <= NAMED_RESTARTS_MAX
                            || self.job.spec().is_gang()) =>
                    {
                        self.print(text)
                    }
                    _ => self.print_once(text),
                }
            }
            FromStarter::Refused { text } => self.print(text.clone()),
            _ => {}
        }
    }

    /// Reports when an MPI job with a rank range (`-n MIN-MAX`) changes its number of ranks.
    fn report_rank_count(&mut self, attempt: Attempt) {
        let (last, known) = self.last_rank_count;
        if self.record.options.ranks_min.is_none() || attempt <= last {
            return;
        }
        let ranks = self
            .job
            .all_running_attempts()
            .iter()
            .map(|rank_slot| rank_slot.rank.0 + 1)
            .max()
            .unwrap_or(known);
        self.last_rank_count = (attempt, ranks);
        if ranks != known {
            self.print_unless_quiet(format!(
                "it runs on {}",
                format::count_with_noun(u64::from(ranks), "rank", "ranks")
            ));
        }
    }

    /// Prints the notices held back under `-q`, which may explain why the starter died.
    pub(crate) fn print_held_notices(&mut self) {
        self.held_notices.drain(..).for_each(|text| self.console.print_message(text));
    }

    /// Reports that the ranks are sent the time limit warning signal.
    pub(crate) fn report_time_warning(&self, warning: TimeLimitWarning) {
        let left = format::format_duration(warning.before_ms.saturating_mul(1_000_000));
        let name = failure::signal_name(warning.signal);
        self.print_unless_quiet(format!("the time limit is reached in {left}: the ranks get signal {name}"));
    }

    /// Builds the merge command's context: the job's environment and directory, and the tag by which a resume finds
    /// leftover processes.
    #[must_use]
    pub(crate) fn merge_command_context(
        &self,
        hello: &StarterHello,
        files_max: Option<(u64, u64)>,
    ) -> exec::MergeCommandContext {
        let mut env = hello.rank_environment();
        env.push(format!("{}={}", dc_host::process::tag::JOB_UUID_VARIABLE, self.record.uuid).into_bytes());
        let (cwd, spool) = (hello.cwd.clone(), hello.spool.clone());
        exec::MergeCommandContext { cwd, env, spool, console: self.console.writer(), files_max }
    }

    /// Stops the merge command in the same way as ranks.
    fn stop_merge_command(&mut self, reason: StopReason) {
        let signal = match reason {
            StopReason::Interrupted => Signal::SIGINT as u8,
            StopReason::Signal(signal) => signal,
            _ => Signal::SIGTERM as u8,
        };
        if self.merge_stopper.stop(signal) {
            let grace_ns = u64::try_from(self.run_options.grace().as_nanos()).unwrap_or(u64::MAX);
            self.merge_kill_deadline_ns = Some(self.now_ns().saturating_add(grace_ns));
        }
    }

    /// Cancels the kill deadline once the merge command has ended.
    pub(crate) fn on_merge_ended(&mut self) {
        self.merge_kill_deadline_ns = None;
    }

    /// The reporter's next deadline: for the progress display, for killing the merge command, for the time limit, or
    /// for an srun step.
    #[must_use]
    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        [
            self.progress_timers.due_ns(),
            self.merge_kill_deadline_ns,
            self.time_limit.due_ns,
            self.warning_due_ns(),
            self.step_due_ns(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Kills an overdue merge command. Returns the progress outputs that are due, if any.
    pub(crate) fn poll_timers(&mut self) -> Option<ProgressDue> {
        let now_ns = self.now_ns();
        if self.merge_kill_deadline_ns.is_some_and(|due| now_ns >= due) {
            self.merge_kill_deadline_ns = None;
            self.merge_stopper.stop(SIGKILL);
        }
        Some(self.progress_timers.take_due(now_ns)).filter(|due| due.display || due.event)
    }
}

/// Controls a running job on behalf of signals and deadlines. Implemented by the local and the cluster back end.
pub(crate) trait JobControl {
    fn reporter(&mut self) -> &mut Reporter;

    fn stop(&mut self, reason: StopReason);

    /// Kills all ranks at once.
    fn kill_ranks(&mut self);

    /// Sends a signal to all ranks without stopping the job.
    fn signal_ranks(&mut self, signal: u8);

    /// Sends the ranks the time limit warning signal.
    fn warn_ranks(&mut self, warning: TimeLimitWarning);

    /// Requests a checkpoint from all ranks, using the harmless SIGCONT.
    fn request_checkpoints(&mut self);

    /// Tells the job to start no subtask that is predicted to take longer than `left_ns`.
    fn set_launch_horizon(&mut self, left_ns: u64);

    /// Waits until the messages queued for the starter or the scheduler are sent.
    fn flush(&mut self);

    /// Reads the latest progress that the ranks have reported.
    fn refresh_progress(&mut self) {}

    fn apply_signal_action(&mut self, action: SignalAction) {
        match action {
            SignalAction::PrintStatus => {
                self.refresh_progress();
                self.reporter().print_rank_status();
            }
            SignalAction::Interrupt => {
                let reporter = self.reporter();
                let already_stopping = reporter.stop_reason.is_some() || reporter.job.is_stopping();
                self.stop(StopReason::Interrupted);
                if already_stopping {
                    self.kill_now();
                }
            }
            SignalAction::Terminate(signal) => self.stop(StopReason::Signal(signal)),
            SignalAction::CheckpointAndTerminate => {
                super::time_limit::checkpoint_and_stop(self, StopReason::Signal(Signal::SIGTERM as u8))
            }
            SignalAction::KillNow => self.kill_now(),
            SignalAction::Forward(signal) => {
                self.reporter().print_verbose(|| {
                    format!("signal {}: forwarded to the ranks", failure::signal_name(signal))
                });
                self.forward_signal(signal);
            }
            SignalAction::Suspend => self.suspend(),
            SignalAction::SuspendSelf => suspend_self(),
            SignalAction::Detach(signal) => {
                self.reporter().detach_status.get_or_insert(exit::SIGNAL_BASE.saturating_add(signal));
            }
            SignalAction::Ignore => {}
        }
    }

    /// Ctrl-Z: suspends the ranks, then dcrun. The ranks resume when dcrun does.
    fn suspend(&mut self) {
        self.forward_signal(SIGSTOP as u8);
        self.flush();
        suspend_self();
        self.forward_signal(SIGCONT as u8);
    }

    fn forward_signal(&mut self, signal: u8) {
        self.reporter().emit_event(|| JsonEvent::Signal { signal });
        self.signal_ranks(signal);
    }

    /// Kills the merge command if one is running, or else all ranks.
    fn kill_now(&mut self) {
        let stopper = &self.reporter().merge_stopper;
        if stopper.pid().is_some() {
            stopper.stop(SIGKILL);
        } else {
            self.kill_ranks();
        }
    }
}
