//! The end of a run: the rest of the output, a partial merge, the job's files, the last messages.

use super::learn::report_saved_times;
use super::{Backend, OutputDrainState, RunEnd, RunExitSummary, RunLoop};
use crate::input::StdinForwarder;
use crate::messages;
use crate::rerun_store::SweepResults;
use crate::signals::{SignalAction, suspend_self, with_signals_unblocked};
use dc_client::history::cause_of_failure;
use dc_model::exit;
use dc_model::job::MergeKind;
use nix::libc::SIGKILL;
use std::time::Duration;

/// How long a detaching dcrun waits for its last messages to be read.
const DETACH_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

impl<B: Backend> RunLoop<B> {
    /// Finishes the run and returns dcrun's exit status.
    pub(super) fn shut_down(mut self, finish: RunEnd) -> u8 {
        self.first_result.finish();
        let reporter = self.backend.reporter();
        reporter.input.iter_mut().for_each(StdinForwarder::drain_consumed);
        reporter.progress_timers.stop();
        reporter.cancel_deadlines();
        reporter.on_merge_ended();
        let is_leaving = reporter.detach_status.is_some() && matches!(finish, RunEnd::Abandoned(..));
        if is_leaving {
            // A merge command must not take the end of its input for the end of the results.
            reporter.merge_stopper.stop(SIGKILL as u8);
        }
        let (status, is_stuck) = match finish {
            RunEnd::Job(status) => self.end_job(status),
            RunEnd::Abandoned(text, status) => {
                let RunExitSummary { advice, .. } = self.backend.finish(None);
                let reporter = self.backend.reporter();
                advice.into_iter().chain([text]).for_each(|text| reporter.print(text));
                reporter.emit_end_event(status, true);
                (status, false)
            }
        };
        if !is_stuck {
            while self.signals.next().is_some() {}
            let reporter = self.backend.into_reporter();
            with_signals_unblocked(|| reporter.console.finish(is_leaving.then_some(DETACH_FLUSH_TIMEOUT)));
        }
        status
    }

    /// Finishes a job that has ended. Returns dcrun's status, and whether output was dropped.
    fn end_job(&mut self, job_status: u8) -> (u8, bool) {
        let is_partial = self.is_partial_merge_due(job_status);
        let reporter = self.backend.reporter();
        let merges = reporter.job.spec().has_merge() && !is_partial;
        reporter.explain_exit_status(job_status, merges);
        let options = &reporter.record.options;
        let has_table = options.merges.iter().any(|merge| merge.kind == MergeKind::Table);
        let lacks_table = merges && has_table && !options.rows_file.is_empty();
        if merges && !lacks_table && reporter.counters.failed > 0 && options.mpi.is_none() {
            let later = if self.is_resumable { ", also with --resume" } else { "" };
            reporter.print_unless_quiet(format!("--partial merges the available results{later}"));
        }
        if let Some(sweep) = SweepResults::of_job(&reporter.record, &reporter.job.durable().subtasks)
            && (options.merges.is_empty() || job_status != exit::OK && sweep.done().is_empty())
            && let Some(note) = sweep.save_at_end(None, job_status == exit::OK)
        {
            reporter.print_unless_quiet(note);
        }
        // The back end may wait for a disk that hangs: only a later signal ends dcrun then.
        while self.signals.next().is_some() {}
        self.backend.reporter().items.iter().for_each(|items| items.close(job_status));
        self.backend.close(job_status);
        self.save_cost_model();
        let cut = self.drain_output();
        let is_merged = is_partial && cut.is_none() && self.merge_partial() == exit::OK;
        if !is_merged && !self.is_resumable && job_status != exit::OK && cut.is_none() {
            self.save_results_of_failed_sweep();
        }
        let saved = self.save_subtask_times(job_status);
        let reporter = self.backend.reporter();
        if reporter.record.options.declining_status.is_some() {
            reporter.console.print_counters(reporter.counters.has_seen_all_work() && cut.is_none());
        }
        let status = cut.map_or_else(
            || reporter.exit_status_after_output(job_status),
            |signal| exit::SIGNAL_BASE.saturating_add(signal),
        );
        let RunExitSummary { status, is_kept, advice } = self.backend.finish(Some(status));
        let reporter = self.backend.reporter();
        crate::reuse::note_made_files(&reporter.record);
        let is_unsaved = status == exit::OK && saved.save_cost_error.is_some();
        let status = reporter.final_exit_status(if is_unsaved { exit::DC_ERROR } else { status });
        let (status, advice) = match reporter.finish_step(status) {
            // The tasks' success does not make up for dropped output.
            Some(exit::OK) if cut.is_some() => (status, None),
            Some(of_step) => (of_step, None),
            None => (status, advice),
        };
        if let Some(log) = &self.log {
            let cause = cause_of_failure(&reporter.record, reporter.job.durable());
            log.record_end(reporter.account.progress(false), is_kept && self.is_resumable, status, cause);
        }
        crate::reuse::wait_for_file_clock(&reporter.record, is_kept);
        let advised_options = reporter.print_final_report(status, self.log.as_ref());
        report_saved_times(reporter, &saved);
        reporter.emit_end_event(status, is_kept);
        if cut.is_some() {
            // The console may wait for a reader.
            messages::print_message_if_writable("not all output was read, and the rest is lost");
            advice.iter().for_each(|text| messages::print_message_if_writable(text));
        } else {
            advice.into_iter().for_each(|text| reporter.print(text));
            if job_status != exit::OK {
                self.print_next_steps(&advised_options, lacks_table, is_kept);
            }
        }
        (status, cut.is_some())
    }

    /// Prints the commands that may follow the failure of a sweep, and last of all the cause of any failure.
    fn print_next_steps(&mut self, advised_options: &str, lacks_table: bool, is_kept: bool) {
        let reporter = self.backend.reporter();
        let is_sweep = !reporter.record.options.rows_file.is_empty();
        if is_sweep && self.rerun_command.is_none() {
            self.rerun_command = crate::rerun::rerun_command(&reporter.record.uuid.to_string());
        }
        if let Some(rerun) = self.rerun_command.as_ref().filter(|_| is_sweep) {
            if lacks_table && reporter.counters.done > 0 {
                let table = if self.is_resumable && is_kept {
                    rerun.replace("--rerun", "--report")
                } else {
                    rerun.clone()
                };
                reporter.print_unless_quiet(format!("for the table of the good rows: {table} --partial"));
            }
            reporter
                .print_unless_quiet(format!("after a fix: {rerun} {advised_options}").trim_end().to_owned());
        }
        reporter.print_cause_last();
    }

    /// Waits until all output is written. Returns the signal that interrupted the wait, if any.
    fn drain_output(&mut self) -> Option<u8> {
        loop {
            self.handle_thread_messages().into_iter().for_each(|end| self.on_merged(end));
            while let Some(signal) = self.signals.next() {
                match self.backend.reporter().on_signal(signal) {
                    SignalAction::PrintStatus if self.backend.has_announced_output_wait() => {
                        return Some(signal);
                    }
                    SignalAction::PrintStatus
                    | SignalAction::Forward(_)
                    | SignalAction::CheckpointAndTerminate
                    | SignalAction::Ignore => {}
                    SignalAction::Suspend | SignalAction::SuspendSelf => suspend_self(),
                    SignalAction::Interrupt
                    | SignalAction::Terminate(_)
                    | SignalAction::Detach(_)
                    | SignalAction::KillNow => return Some(signal),
                }
            }
            match self.backend.drain_remaining_output() {
                OutputDrainState::Busy => self.wait_for_events(),
                OutputDrainState::Done => return None,
                OutputDrainState::Interrupted(signal) => return Some(signal),
            }
        }
    }
}
