//! Prints the messages and emits the JSON events of a running job.

use super::Front;
use super::pulse::Due;
use super::tally::name_of;
use crate::run::merge::{Failed, Merged};
use crate::run::prepare::plan::Plan;
use crate::run::request::Verbosity;
use crate::run::ui::events::Event;
use crate::run::ui::show::failure::{Failure, Then};
use crate::run::ui::show::progress::Progress;
use crate::run::ui::show::{failure, state};
use crate::run::ui::{events, show};
use dc_client::replica::Lane;
use dc_host::draw::amount;
use dc_host::draw::amount::plural;
use dc_model::{Cause, LaunchStage, Outcome, Record, Restart, StopReason, exit, size};
use dc_spool::spool::Spool;
use dc_sys::files::shown;
use dcsched_core::job::{JobPhase, NextStart, is_worthwhile};

/// How an attempt ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ending {
    pub lane: Lane,
    pub outcome: Outcome,
    /// The attempt's run time, in ns.
    pub ran_ns: u64,
    /// Whether dc had signalled the attempt to stop.
    pub stopped: bool,
}

/// A failed attempt, and the decision whether to retry it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verdict {
    pub lane: Lane,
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
fn word(reason: StopReason) -> &'static str {
    match reason {
        StopReason::SubtaskFailed => "subtask_failed",
        StopReason::TimeLimit => "time_limit",
        StopReason::Interrupted => "interrupted",
        StopReason::Signal(_) => "signal",
        StopReason::BrokenPipe => "broken_pipe",
        StopReason::Error => "error",
    }
}

impl Front {
    pub fn tell_plan(&self, plan: &Plan) {
        if self.console.has_events() {
            for event in show::plan::all_events(&self.record, plan) {
                self.event(|| event);
            }
        }
    }

    /// Reports that the job starts or resumes. `spool`: its own directory, if it has one; `at_scheduler`: its job id
    /// and the scheduler's address in a cluster.
    pub fn tell_job(&self, spool: &str, at_scheduler: Option<(u64, &str)>) {
        let (completed, epoch) = (self.tally.done, self.account.next_run());
        let (name, uuid) = (&self.record.name, self.record.uuid.to_string());
        self.tell_detail(|| match at_scheduler {
            Some((id, place)) => format!("job {id}: {name} ({uuid}), of the scheduler at {place}"),
            None => format!("job {name} ({uuid}), run {epoch}, in {}", shown(spool)),
        });
        if epoch > 1 && self.record.options.items.is_none() {
            let total = self.record.subtasks.len();
            self.say_if_not_quiet(format!("resuming {name}: {completed} of {total} subtasks are done"));
        }
        let id = at_scheduler.map(|(id, _)| id);
        self.event(|| Event::Job { spool, uuid: &uuid, pid: std::process::id(), epoch, completed, id });
    }

    pub fn tell_started(&self, lane: Lane, pid: u32, from: Option<Restart>) {
        let job = &self.job;
        let Some((_, cpus)) = job.running(lane.subtask).filter(|(now, _)| now.attempt == lane.attempt) else {
            return;
        };
        let Lane { subtask, attempt, rank, node } = lane;
        let host = job.names_nodes().then(|| job.host(node));
        let on = || host.map(|host| format!(" on {host}")).unwrap_or_default();
        self.tell_detail(|| {
            let from = from.map(|from| format!(", from {from}")).unwrap_or_default();
            format!(
                "rank {rank}: subtask {subtask}, attempt {attempt}, runs{} as process {pid} on CPUs {cpus}{from}",
                on()
            )
        });
        if self.record.options.bind_verbose {
            let bound = match cpus.is_empty() {
                true => "not bound".to_owned(),
                false => format!("CPUs {cpus} (mask {})", cpus.mask()),
            };
            self.say_if_not_quiet(format!(
                "bind: rank {rank}, subtask {subtask}, process {pid}{}: {bound}",
                on()
            ));
        }
        self.event(|| Event::Started {
            subtask: subtask.0,
            attempt: attempt.0,
            rank: rank.0,
            pid,
            cpus: events::cpus(cpus),
            from: from.map(Into::into),
            node: host,
        });
    }

    pub fn tell_ended(&self, ending: &Ending) {
        let job = &self.job;
        let Ending { lane, outcome, ran_ns, stopped } = *ending;
        let Lane { subtask, attempt, rank, node } = lane;
        self.tell_detail(|| {
            let how = if outcome.success() { "done".to_owned() } else { failure::outcome(outcome) };
            let took = amount::duration(ran_ns);
            format!("rank {rank}: subtask {subtask}, attempt {attempt}: {how} after {took}")
        });
        self.event(|| Event::Ended {
            subtask: subtask.0,
            attempt: attempt.0,
            rank: rank.0,
            status: outcome.status(),
            signal: events::signal(outcome),
            stopped,
            ran_ns,
            node: job.names_nodes().then(|| job.host(node)),
        });
    }

    /// Reports a failed attempt. The retry decision must already be applied to `job`.
    pub fn tell_failed(&mut self, verdict: &Verdict) {
        if self.view.step.is_some() {
            return;
        }
        let job = &self.job;
        let Verdict { lane, outcome, memory_short, checkpoint, advanced, retry } = *verdict;
        let Lane { subtask, attempt, rank, node } = lane;
        let (durable, spec) = (job.durable(), job.spec());
        let entry = durable.gang.as_ref().or_else(|| durable.entries.get(subtask.index()));
        let from = entry.map_or(NextStart::Beginning, dcsched_core::job::Entry::next_start);
        let has_restarts = entry.is_some_and(|entry| entry.failures <= spec.options.failure.restarts);
        let may_protect_files =
            spec.options.failure.protects_files || spec.options.failure.protects_launched_mpi;
        let then = match (retry, outcome) {
            (true, _) if job.is_stopping() => Then::Stopping,
            (true, _) => Then::Restart(from),
            (false, Outcome::NotLaunched { stage, .. }) if !stage.may_pass() => Then::CannotExecute,
            (false, _) if !is_worthwhile(outcome, advanced, spec.options.failure.restart_on) => match outcome
            {
                _ if outcome.own_status().is_some()
                    && spec.options.failure.restart_on.has(Cause::Progress) =>
                {
                    Then::NoAdvance
                }
                _ => Then::NotAsked(spec.options.failure.restart_on),
            },
            (false, _) if may_protect_files && has_restarts => Then::FilesProtected,
            (false, _) => Then::NoRestartsLeft(spec.options.failure.restarts),
        };
        let failure = Failure {
            rank,
            subtask,
            name: name_of(&self.record, subtask),
            attempt,
            host: job.host(node).to_owned(),
            program: shown(self.record.program_of(subtask)).to_string(),
            outcome,
            memory_short,
            then,
            stops_others: !retry && !spec.options.failure.keep_going && !job.all_running().is_empty(),
        };
        let (restarts, raise) = (matches!(then, Then::Restart(_)), durable.sizes.raise(subtask));
        match outcome {
            // Every rank fails for the same missing file, so print it once.
            Outcome::NotLaunched { stage, .. } if !stage.may_pass() => self.say_once(failure::line(&failure)),
            Outcome::OutOfMemory if restarts && raise.mem_bytes > 0 => {
                self.say(format!("{} with {}", failure::line(&failure), size::shown(raise.mem_bytes)));
            }
            Outcome::NotLaunched { stage: LaunchStage::Time, .. } if restarts && raise.time_s > 0 => {
                self.say(format!("{} with {} s", failure::line(&failure), raise.time_s));
            }
            _ => self.say(failure::line(&failure)),
        }
        if let (false, Outcome::Exited(status)) = (retry, outcome) {
            self.own_status = self.own_status.max(Some((status, rank)));
        }
        self.event(|| Event::Failed {
            subtask: subtask.0,
            attempt: attempt.0,
            rank: rank.0,
            status: outcome.status(),
            out_of_memory: outcome == Outcome::OutOfMemory,
            checkpoint: checkpoint.map(Into::into),
            retry,
            node: self.job.names_nodes().then(|| self.job.host(node)),
        });
        if let Then::Restart(next) = then {
            let from = match next {
                NextStart::From(from) => Some(from.into()),
                // The `started` event names the checkpoint.
                NextStart::OlderThan(_) | NextStart::Beginning => None,
            };
            self.event(|| Event::Restart { subtask: subtask.0, attempt: attempt.0, from });
        }
    }

    /// Reports a `Stopping` record; ignores all others.
    pub fn tell_record(&self, record: &Record) {
        let Record::Stopping { reason } = record else { return };
        let text = match reason {
            _ if self.view.step.is_some() => None,
            StopReason::TimeLimit if self.is_closing() => {
                Some("no more work fits before the end of the Slurm job; the job is stopped".to_owned())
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
            self.say(text);
        }
        self.event(|| Event::Stopping { reason: word(*reason) });
    }

    pub fn tell_starter_lost(&self, pid: i32, how: &str, protects_files: bool) {
        let job = &self.job;
        let running = job.all_running().len() as u64;
        let ranks = amount::plural(running, "rank", "ranks");
        let then = if job.durable().phase == JobPhase::Running && !(protects_files && running > 0) {
            "restarting the starter and its ranks"
        } else {
            "the starter is not restarted"
        };
        self.say(format!("the starter (process {pid}) {how}, which ended {running} {ranks}; {then}"));
        self.event(|| Event::StarterLost { pid });
    }

    pub fn tell_merged(&self, result: &Result<Vec<Merged>, Failed>) {
        let merged = match result {
            Ok(merged) => merged,
            Err(failed) => return self.say(format!("cannot merge: {}", failed.text)),
        };
        for merged in merged {
            match merged {
                Merged::File(file, note) => {
                    let file = file.to_string_lossy();
                    let note = note.as_ref().map(|note| format!(": {note}")).unwrap_or_default();
                    self.say_if_not_quiet(format!("results are merged into {}{note}", shown(&*file)));
                    self.event(|| Event::Merged { file: &file });
                }
                Merged::Command(target) => {
                    self.say_if_not_quiet(format!("results are merged by {}", shown(target.as_str())));
                    self.event(|| Event::Merged { file: target });
                }
            }
        }
    }

    pub fn tell_state(&self) {
        let now_ns = self.now_ns();
        let progress = self.progress(self.tally.progress(&self.job, now_ns));
        let rows = self.tally.rows(&self.job, &self.record, now_ns);
        self.say(state::lines(&progress, &rows).join("\n"));
    }

    /// Converts subtask progress to what the user sees, which is items with `--items`.
    fn progress(&self, of_subtasks: Progress) -> Progress {
        self.items.as_ref().map_or(of_subtasks, |items| items.progress(of_subtasks))
    }

    /// Shows the progress and emits its event, whichever is due.
    pub fn tell_progress(&self, due: Due) {
        let mut progress = self.tally.progress(&self.job, self.now_ns());
        progress.limit_ns = self.limit_left_ns();
        let shown = self.progress(progress);
        if due.display {
            self.console.show(shown);
        }
        if due.event {
            self.event(|| Event::Progress {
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
    pub fn tell_status(&self, status: u8, merges: bool) {
        self.repeats.lines().for_each(|text| self.say(text));
        if let Some((own, rank)) = self.own_status.filter(|(own, _)| *own == status) {
            failure::whose_status(own, rank).into_iter().for_each(|text| self.say(text));
        }
        if merges && self.tally.failed > 0 {
            let failed = self.tally.failed;
            let subtasks = plural(failed, "subtask", "subtasks");
            self.say(format!("results are not merged: {failed} {subtasks} failed"));
        }
    }

    /// dcrun's exit status, when the job ended with `status` and all output is written.
    #[must_use]
    pub fn outward_status(&self, status: u8) -> u8 {
        let stdout = self.stdout_failed.map(|reason| match reason {
            StopReason::BrokenPipe => exit::BROKEN_PIPE,
            _ => exit::DC_ERROR,
        });
        let own = || self.items.as_ref().map_or(status, |items| items.status(status, self.stop_reason));
        stdout.filter(|_| status == exit::OK).unwrap_or_else(own)
    }

    /// Applies `DC_EXIT_ERROR` to dcrun's own errors. A kernel's exit status is unchanged.
    #[must_use]
    pub fn last_status(&self, status: u8) -> u8 {
        let is_kernels = self.own_status.is_some_and(|(own, _)| own == status);
        if is_kernels { status } else { crate::error::outward(status) }
    }

    /// Prints the job's report. If all subtasks cost the same, as in four times `hostname`, prints it only on request.
    pub fn tell_report(&self) {
        self.items.iter().for_each(|items| items.tell_report(self));
        let wants_lines = match self.view.verbosity {
            Verbosity::Quiet => false,
            Verbosity::Normal => self.has_costs || self.record.options.node.mpi_time,
            Verbosity::Verbose => true,
        };
        if !wants_lines {
            show::report::resized(&self.account.resized).for_each(|line| self.say_if_not_quiet(line));
        }
        if !wants_lines && !self.console.has_events() {
            return;
        }
        let Some(report) = self.account.report() else { return };
        if wants_lines {
            for line in
                show::report::lines(&self.record.subtasks, &report, &|node| self.job.host(node).to_owned())
            {
                self.say(line);
            }
        }
        self.event(|| show::report::event(&self.record.subtasks, &report));
    }

    /// Removes a job's directory and reports anything left behind.
    pub fn remove(&self, spool: Spool) {
        let path = spool.path().to_owned();
        match spool.remove() {
            Ok(removed) => {
                for left in removed.left {
                    self.say(format!("did not remove {}: dc did not create it", shown(&left)));
                }
            }
            Err(error) => self.say(format!("{error}; {} can be removed", shown(&path))),
        }
    }

    pub fn tell_end(&self, status: u8, kept: bool) {
        let (done, failed, restarts) = (self.tally.done, self.tally.failed, self.tally.restarts);
        self.event(|| Event::End { status, done, failed, restarts, kept });
    }
}
