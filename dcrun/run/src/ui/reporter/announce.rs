//! Prints the messages and emits the JSON events of a running job.

use super::Reporter;
use super::progress_timers::ProgressDue;
use crate::console::progress::JobProgress;
use crate::events;
use crate::events::JsonEvent;
use crate::history::HistoryWriter;
use crate::measured_run::MeasuredRun;
use crate::merge::{MergeFailure, MergedTarget};
use crate::prepare::plan::JobPlan;
use crate::request::Verbosity;
use crate::ui::show;
use crate::ui::show::failure::{AfterFailure, RankFailureMessage};
use crate::ui::show::report::FormattedReport;
use crate::ui::show::{failure, state};
use dc_client::replica::PlacedAttempt;
use dc_job::job::{JobPhase, NextRestartPoint, is_retryable};
use dc_model::format::plural;
use dc_model::syntax::size;
use dc_model::{LaunchStage, Outcome, Record, Restart, RestartCause, StopReason, exit, format};
use dc_spool::spool::Spool;
use dc_sys::files::escaped;

/// How an attempt ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AttemptEndInfo {
    pub rank_slot: PlacedAttempt,
    pub outcome: Outcome,
    /// The attempt's run time, in ns.
    pub ran_ns: u64,
    /// Whether dc had signalled the attempt to stop.
    pub stopped: bool,
}

/// A failed attempt, and the decision whether to retry it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AttemptFailureInfo {
    pub rank_slot: PlacedAttempt,
    pub outcome: Outcome,
    /// Whether the OOM killer ended any process during the attempt.
    pub memory_short: bool,
    /// The attempt's newest checkpoint.
    pub checkpoint: Option<Restart>,
    /// Whether the attempt got further than all earlier ones.
    pub advanced: bool,
    /// Whether the subtask is tried again.
    pub retry: bool,
}

/// The name of a stop reason in JSON events.
fn stop_reason_name(reason: StopReason) -> &'static str {
    match reason {
        StopReason::SubtaskFailed => "subtask_failed",
        StopReason::TimeLimit => "time_limit",
        StopReason::Interrupted => "interrupted",
        StopReason::Signal(_) => "signal",
        StopReason::BrokenPipe => "broken_pipe",
        StopReason::Error => "error",
    }
}

impl Reporter {
    pub(crate) fn report_plan(&self, plan: &JobPlan) {
        if self.console.has_events() {
            for event in show::plan::plan_events(&self.record, plan) {
                self.emit_event(|| event);
            }
        }
    }

    /// Reports that the job starts or resumes. `spool`: its own directory, if it has one; `at_scheduler`: its job id
    /// and the scheduler's address in a cluster.
    pub(crate) fn report_job_start(&self, spool: &str, at_scheduler: Option<(u64, &str)>) {
        let (completed, epoch) = (self.counters.done, self.account.next_run());
        let (name, uuid) = (&self.record.name, self.record.uuid.to_string());
        self.print_verbose(|| match at_scheduler {
            Some((id, place)) => format!("job {id}: {name} ({uuid}), of the scheduler at {place}"),
            None => format!("job {name} ({uuid}), run {epoch}, in {}", escaped(spool)),
        });
        if epoch > 1 && self.record.options.items.is_none() {
            let total = self.record.subtasks.len();
            self.print_unless_quiet(format!(
                "resuming {name}: {completed} of {total} {} done",
                if total == 1 { "subtask is" } else { "subtasks are" }
            ));
        }
        let id = at_scheduler.map(|(id, _)| id);
        self.emit_event(|| JsonEvent::Job {
            spool,
            uuid: &uuid,
            pid: std::process::id(),
            epoch,
            completed,
            id,
        });
    }

    pub(crate) fn report_attempt_started(&self, rank_slot: PlacedAttempt, pid: u32, from: Option<Restart>) {
        let job = &self.job;
        let Some((_, cpus)) =
            job.running_attempt(rank_slot.subtask).filter(|(now, _)| now.attempt == rank_slot.attempt)
        else {
            return;
        };
        let PlacedAttempt { subtask, attempt, rank, node } = rank_slot;
        let host = if job.should_name_nodes() { Some(job.node_name(node)) } else { None };
        let on = || host.map(|host| format!(" on {host}")).unwrap_or_default();
        self.print_verbose(|| {
            let from = from.map(|from| format!(", from {from}")).unwrap_or_default();
            format!(
                "rank {rank}: subtask {subtask}, attempt {attempt}, runs{} as process {pid} on CPUs {cpus}{from}",
                on()
            )
        });
        if self.run_options.step.is_some() {
            self.report_task_started(subtask.0, node, pid, cpus);
        } else if self.record.options.bind_verbose {
            let bound = match cpus.is_empty() {
                true => "not bound".to_owned(),
                false => format!("CPUs {cpus} (mask {})", cpus.to_mask()),
            };
            self.print_unless_quiet(format!(
                "bind: rank {rank}, subtask {subtask}, process {pid}{}: {bound}",
                on()
            ));
        }
        self.emit_event(|| JsonEvent::Started {
            subtask: subtask.0,
            attempt: attempt.0,
            rank: rank.0,
            pid,
            cpus: events::cpus_to_json(cpus),
            from: from.map(Into::into),
            node: host,
        });
    }

    pub(crate) fn report_attempt_ended(&self, ending: &AttemptEndInfo) {
        let job = &self.job;
        let AttemptEndInfo { rank_slot, outcome, ran_ns, stopped } = *ending;
        let PlacedAttempt { subtask, attempt, rank, node } = rank_slot;
        self.print_verbose(|| {
            let how =
                if outcome.is_success() { "done".to_owned() } else { failure::describe_outcome(outcome) };
            let took = format::format_duration(ran_ns);
            format!("rank {rank}: subtask {subtask}, attempt {attempt}: {how} after {took}")
        });
        self.emit_event(|| JsonEvent::Ended {
            subtask: subtask.0,
            attempt: attempt.0,
            rank: rank.0,
            status: outcome.exit_status(),
            signal: events::terminating_signal(outcome),
            stopped,
            ran_ns,
            node: if job.should_name_nodes() { Some(job.node_name(node)) } else { None },
        });
    }

    /// Reports a failed attempt. The retry decision must already be applied to `job`.
    pub(crate) fn report_attempt_failed(&mut self, verdict: &AttemptFailureInfo) {
        if self.run_options.step.is_some() {
            return;
        }
        let job = &self.job;
        let AttemptFailureInfo { rank_slot, outcome, memory_short, checkpoint, advanced, retry } = *verdict;
        let PlacedAttempt { subtask, attempt, rank, node } = rank_slot;
        let durable = job.durable();
        let spec = job.spec();
        let entry = durable.gang.as_ref().or_else(|| durable.subtasks.get(subtask.index()));
        let (from, has_restarts) = match entry {
            Some(entry) => (entry.next_restart_point(), entry.failures <= spec.options.failure.restarts),
            None => (NextRestartPoint::Beginning, false),
        };
        let then = match (retry, outcome) {
            (true, _) if job.is_stopping() => AfterFailure::Stopping,
            (true, _) => AfterFailure::Restart(from),
            (false, Outcome::Exited(exit::DC_ERROR)) if self.restart_files.is_refused() => {
                AfterFailure::CannotExecute
            }
            (false, Outcome::NotLaunched { stage, .. }) if !stage.may_pass() => AfterFailure::CannotExecute,
            (false, _) if !is_retryable(outcome, advanced, spec.options.failure.restart_on) => {
                match outcome {
                    _ if outcome.program_exit_status().is_some()
                        && spec.options.failure.restart_on.contains(RestartCause::Progress) =>
                    {
                        AfterFailure::NoProgress
                    }
                    _ => AfterFailure::NotInRestartOn(spec.options.failure.restart_on),
                }
            }
            (false, _) if spec.options.restarts_need_evidence() && has_restarts => {
                AfterFailure::FilesProtected
            }
            (false, _) => AfterFailure::NoRestartsLeft(spec.options.failure.restarts),
        };
        let has_restart_files = spec.options.failure.has_restart_files;
        let failure = RankFailureMessage {
            rank,
            subtask,
            name: self
                .record
                .subtasks
                .label(subtask)
                .or_else(|| failure::listed_command(&self.record, subtask)),
            is_plain: failure::is_plain_job(&self.record)
                && entry.is_none_or(|entry| entry.checkpoints.is_none()),
            attempt,
            host: job.node_name(node).to_owned(),
            program: escaped(self.record.program_of(subtask)).to_string(),
            outcome,
            memory_short,
            then: if has_restart_files && retry && !job.is_stopping() {
                AfterFailure::RestartFromOwnFiles
            } else {
                then
            },
            stops_others: !retry
                && !spec.options.failure.keep_going
                && !job.all_running_attempts().is_empty(),
        };
        let restarts = matches!(then, AfterFailure::Restart(_));
        let raise = durable.sizes.raised_limits(subtask);
        match outcome {
            // Every rank fails for the same missing file, so print it once.
            Outcome::NotLaunched { stage, .. } if !stage.may_pass() => {
                self.print_once(failure::rank_failure_line(&failure))
            }
            Outcome::OutOfMemory if restarts && raise.mem_bytes > 0 => {
                self.print(format!(
                    "{} with {}",
                    failure::rank_failure_line(&failure),
                    size::format_size(raise.mem_bytes)
                ));
            }
            Outcome::NotLaunched { stage: LaunchStage::Time, .. } if restarts && raise.time_s > 0 => {
                self.print(format!("{} with {} s", failure::rank_failure_line(&failure), raise.time_s));
            }
            _ => self.print(failure::rank_failure_line(&failure)),
        }
        if !retry {
            self.note_cause(Some(subtask), failure::short_cause(&failure));
        }
        if let (false, Outcome::Exited(status)) = (retry, outcome)
            && then != AfterFailure::CannotExecute
        {
            self.failed_rank_status = self.failed_rank_status.max(Some((status, rank)));
        }
        self.emit_event(|| JsonEvent::Failed {
            subtask: subtask.0,
            attempt: attempt.0,
            rank: rank.0,
            status: outcome.exit_status(),
            out_of_memory: outcome == Outcome::OutOfMemory,
            checkpoint: checkpoint.map(Into::into),
            retry,
            node: if self.job.should_name_nodes() { Some(self.job.node_name(node)) } else { None },
        });
        if let AfterFailure::Restart(next) = then {
            let from = match next {
                NextRestartPoint::From(from) => Some(from.into()),
                // The `started` event names the checkpoint.
                NextRestartPoint::OlderThan(_) | NextRestartPoint::Beginning => None,
            };
            self.emit_event(|| JsonEvent::Restart { subtask: subtask.0, attempt: attempt.0, from });
        }
    }

    /// Reports a `Stopping` record; ignores all others.
    pub(crate) fn report_stopping(&self, record: &Record) {
        let Record::Stopping { reason } = record else { return };
        let text = match reason {
            _ if self.run_options.step.is_some() => None,
            StopReason::TimeLimit if self.is_slurm_job_ending() => {
                Some("no more work fits before the end of the batch job; the job is stopped".to_owned())
            }
            StopReason::TimeLimit => Some("the time limit is reached; the job is stopped".to_owned()),
            StopReason::Interrupted => Some("stopping the job; Ctrl-C once more kills it at once".to_owned()),
            StopReason::Signal(signal) => {
                let name = failure::signal_name(*signal);
                Some(format!("signal {name}: the job is stopped"))
            }
            StopReason::SubtaskFailed | StopReason::BrokenPipe | StopReason::Error => None,
        };
        if let Some(text) = text {
            self.print(text);
            if *reason == StopReason::TimeLimit {
                self.note_cause(None, "out of time; give a longer -t".to_owned());
            }
        }
        self.emit_event(|| JsonEvent::Stopping { reason: stop_reason_name(*reason) });
    }

    pub(crate) fn report_starter_lost(&self, pid: i32, how: &str, is_restart_refused: bool) {
        let job = &self.job;
        let running = job.all_running_attempts().len() as u64;
        let ranks = format::plural(running, "rank", "ranks");
        let then = if job.durable().phase == JobPhase::Running && !is_restart_refused {
            "restarting the starter and its ranks"
        } else {
            "the starter is not restarted"
        };
        self.print(format!("the starter (process {pid}) {how}, which ended {running} {ranks}; {then}"));
        self.emit_event(|| JsonEvent::StarterLost { pid });
    }

    pub(crate) fn report_merged(&self, result: &Result<Vec<MergedTarget>, MergeFailure>) {
        let merged = match result {
            Ok(merged) => merged,
            Err(failed) => {
                self.print(format!("cannot merge: {}", failed.text));
                return self.note_cause(None, failed.text.clone());
            }
        };
        for merged in merged {
            match merged {
                MergedTarget::File(file, note) => {
                    let file = file.to_string_lossy();
                    let note = note.as_ref().map(|note| format!(": {note}")).unwrap_or_default();
                    self.print_unless_quiet(format!("results are merged into {}{note}", escaped(&*file)));
                    self.emit_event(|| JsonEvent::Merged { file: &file });
                }
                MergedTarget::NotSaved(note) => self.print_unless_quiet(note),
                MergedTarget::Command(target) => {
                    self.print_unless_quiet(format!("results are merged by {}", escaped(target.as_str())));
                    self.emit_event(|| JsonEvent::Merged { file: target });
                }
            }
        }
    }

    pub(crate) fn print_rank_status(&self) {
        let now_ns = self.now_ns();
        let progress = self.displayed_progress(self.counters.progress(&self.job, now_ns));
        let rows = self.counters.rank_rows(&self.job, &self.record, now_ns);
        self.print(state::rank_status_lines(&progress, &rows).join("\n"));
    }

    /// Converts subtask progress to what the user sees, which is items with `--items`.
    fn displayed_progress(&self, of_subtasks: JobProgress) -> JobProgress {
        match &self.items {
            Some(items) => items.progress(of_subtasks),
            None => of_subtasks,
        }
    }

    /// Shows the progress and emits its event, whichever is due.
    pub(crate) fn report_progress(&self, due: ProgressDue) {
        let mut progress = self.counters.progress(&self.job, self.now_ns());
        progress.limit_ns = self.limit_left_ns();
        let shown = self.displayed_progress(progress);
        if due.display {
            self.console.show_progress(shown);
        }
        if due.event {
            self.emit_event(|| JsonEvent::Progress {
                done: progress.done,
                running: progress.running,
                subtasks_total: progress.total,
                cells_done: shown.cells_done,
                cells_total: shown.cells_total,
                left_ns: shown.left_ns,
                restarts: progress.restarts,
            });
        }
    }

    /// Explains an exit status other than 0, before the last messages.
    pub(crate) fn explain_exit_status(&self, status: u8, merges: bool) {
        self.repeats.summaries().for_each(|text| self.print(text));
        if let Some((own, _)) = self.failed_rank_status.filter(|(own, _)| *own == status) {
            // The note belongs to the cause, and so does not bury it.
            failure::program_status_note(own).into_iter().for_each(|text| self.console.print_message(text));
        }
        if merges && self.counters.failed > 0 {
            let failed = self.counters.failed;
            let subtasks = plural(failed, "subtask", "subtasks");
            self.print(format!("results are not merged: {failed} {subtasks} failed"));
        }
    }

    /// dcrun's exit status, when the job ended with `status` and all output is written.
    #[must_use]
    pub(crate) fn exit_status_after_output(&self, status: u8) -> u8 {
        match (self.stdout_failed, &self.items) {
            (Some(StopReason::BrokenPipe), _) if status == exit::OK => exit::BROKEN_PIPE,
            (Some(_), _) if status == exit::OK => exit::DC_ERROR,
            (_, Some(items)) => items.final_exit_status(status, self.stop_reason),
            (_, None) => status,
        }
    }

    /// Applies `DC_EXIT_ERROR` to dcrun's own errors. A kernel's exit status is unchanged.
    #[must_use]
    pub(crate) fn final_exit_status(&self, status: u8) -> u8 {
        let is_kernels = self.failed_rank_status.is_some_and(|(own, _)| own == status);
        if is_kernels { status } else { crate::exit_status::map_exit_status(status) }
    }

    /// Prints the job's report. If all subtasks cost the same, as in four times `hostname`, prints it only on request.
    /// Saves it in `log` for `--report`. Returns the options that it advises for the next run.
    pub(crate) fn print_final_report(&mut self, status: u8, log: Option<&HistoryWriter>) -> String {
        self.items.iter().for_each(|items| items.report_summary(self));
        if let Some(line) = self.restart_files.closing_line(self.job.spec().is_gang()) {
            self.print(line);
        }
        let wants_lines = match self.run_options.verbosity {
            Verbosity::Quiet => false,
            Verbosity::Normal if status != exit::OK && failure::is_plain_job(&self.record) => false,
            Verbosity::Normal => self.shows_report || self.record.options.node.mpi_time,
            Verbosity::Verbose => true,
        };
        if !wants_lines {
            show::report::resized_limits_lines(&self.account.resized)
                .for_each(|line| self.print_unless_quiet(line));
        }
        if !wants_lines && !self.console.has_events() && log.is_none() {
            return String::new();
        }
        let Some(report) = self.account.report() else { return String::new() };
        let usage = self.measured_run(&report, status, log);
        if let Some((recorder, usage)) = self.usage_recorder.as_mut().zip(usage.as_ref()) {
            recorder.on_run_ended(usage);
        }
        let formatted = FormattedReport::of_run(&self.record, &report, usage.as_ref(), &|node| {
            self.job.node_name(node).to_owned()
        });
        // The job's state has been announced.
        let is_brief = self.run_options.verbosity < Verbosity::Verbose;
        let left_out =
            usage.iter().filter(|_| is_brief).flat_map(|it| it.efficiency.usage_lines()).collect::<Vec<_>>();
        let shown = formatted.lines.iter().skip(1).filter(|line| wants_lines && !left_out.contains(line));
        shown.for_each(|line| self.print(line.clone()));
        self.emit_event(|| show::report::report_event(&self.record.subtasks, &report, usage.as_ref()));
        let advised_options = usage.as_ref().map(MeasuredRun::advised_options).unwrap_or_default();
        if let Some(log) = log.filter(|_| report.usable > 0) {
            log.save_report(formatted.lines, &formatted.json_line, report.runs, usage);
        }
        advised_options
    }

    /// `None` if this dcrun has seen no attempt end, or has followed only a part of the run.
    fn measured_run(
        &self,
        report: &dc_client::report::JobRunReport,
        status: u8,
        log: Option<&HistoryWriter>,
    ) -> Option<MeasuredRun> {
        let gpus = self.record.options.resources.get(dc_model::node::gres::GPU_KIND).unwrap_or(0);
        // The times of a resumed job are those of several runs.
        let limit = self.run_options.time_limit.filter(|_| report.runs == 1).unwrap_or_default();
        let mut efficiency =
            self.usage.efficiency(gpus, report.wall_ns / 1_000_000, limit.as_millis() as u64);
        efficiency.requested_bytes = efficiency.requested_bytes.max(report.resized.mem_most_bytes);
        if efficiency.peak_bytes == 0 || report.usable == 0 {
            return None;
        }
        if report.runs > 1 {
            efficiency.lacks_earlier_runs = true;
            if let Some(earlier) = log.and_then(|log| log.usage_before_run(report.runs)) {
                efficiency.add_earlier_runs(&earlier.efficiency);
                efficiency.elapsed_ms = report.wall_ns / 1_000_000;
            }
        }
        let state = match self.job.end_state() {
            Some((_, state)) => state,
            None => dc_model::JobEndState::from_exit_status(status),
        };
        Some(MeasuredRun::new(efficiency, Some(state)))
    }

    /// Removes a job's directory and reports anything left behind.
    pub(crate) fn remove_spool(&self, spool: Spool) {
        let path = spool.path().to_owned();
        match spool.remove() {
            Ok(removed) => {
                for left in removed.foreign_files {
                    self.print(format!("did not remove {}: dc did not create it", escaped(&left)));
                }
            }
            Err(error) => self.print(format!("{error}; {} can be removed", escaped(&path))),
        }
    }

    pub(crate) fn emit_end_event(&self, status: u8, kept: bool) {
        let (done, failed, restarts) = (self.counters.done, self.counters.failed, self.counters.restarts);
        self.emit_event(|| JsonEvent::End { status, done, failed, restarts, kept });
    }
}
