//! Handles a job's records, starters' reports and the user's signals, for either back end. A [`JobControl`] carries out
//! the signal actions.

use super::pulse::Due;
use super::{Ending, Front, Verdict};
use crate::run::merge::exec;
use crate::run::request::Verbosity;
use crate::run::ui::events::Event;
use crate::run::ui::show::failure;
use crate::signals::{Wish, stop_self};
use dc_client::replica::{Contradiction, Ended, Lane};
use dc_host::draw::amount;
use dc_model::cluster::data::NOT_COPIED;
use dc_model::job::Warning;
use dc_model::wire::{FromStarter, Hello};
use dc_model::{Attempt, GiveUp, Outcome, Record, StopReason, exit};
use nix::libc::{SIGCONT, SIGSTOP};
use nix::sys::signal::Signal;

const SIGKILL: u8 = 9;

/// An attempt's end as reported by its starter.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    attempt: Attempt,
    outcome: Outcome,
    /// The attempt's run time, in ns.
    ran_ns: u64,
    /// Whether dc had signalled the attempt to stop.
    stopped: bool,
    /// Whether the OOM killer ended any process during the attempt.
    memory_short: bool,
}

impl Front {
    /// Applies and reports the next record. Returns the attempt that the record ends, if any.
    ///
    /// # Errors
    /// If the record contradicts the job's state, which is then unchanged.
    pub fn on_record(&mut self, record: &Record) -> Result<Option<Ended>, Contradiction> {
        let ended = self.job.apply(record)?;
        self.account.on_record(record);
        self.tally.on_record(record, self.job.spec());
        self.tell_record(record);
        self.note_for_limit(record, ended);
        self.note_for_step(record, ended);
        match record {
            Record::Launched { subtask, .. } => self.tally.on_started(*subtask, self.now_ns()),
            Record::Done { .. } => {
                self.on_ended(ended, Outcome::Exited(0), false);
                self.unsaid.clear();
            }
            Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced, retry } => {
                crate::run::pty::restore();
                let memory_short = self.on_ended(ended, *outcome, false);
                self.unsaid.drain(..).for_each(|text| self.console.say(text));
                let (subtask, attempt) = (*subtask, *attempt);
                let unseen = Lane { subtask, attempt, rank: dc_model::Rank(0), node: 0 };
                self.tell_failed(&Verdict {
                    lane: ended.map_or(unseen, |ended| ended.lane),
                    outcome: *outcome,
                    memory_short,
                    checkpoint: *checkpoint,
                    advanced: *advanced,
                    retry: *retry,
                });
            }
            Record::GivenUp { why, .. } => self.on_given_up(ended, *why),
            Record::Stopping { reason } => {
                self.stop_reason = Some(*reason);
                self.stop_command(*reason);
            }
            _ => {}
        }
        Ok(ended)
    }

    /// Reports the recorded end of an attempt, with its starter's details if known. Returns whether memory was short.
    fn on_ended(&mut self, ended: Option<Ended>, outcome: Outcome, stopped: bool) -> bool {
        let Some(Ended { lane, ran_ns }) = ended else { return false };
        let told = self.ends.remove(&lane.subtask).filter(|end| end.attempt == lane.attempt);
        let ending = Ending {
            lane,
            outcome: told.map_or(outcome, |end| end.outcome),
            ran_ns: told.map_or(ran_ns.unwrap_or(0), |end| end.ran_ns),
            stopped: told.map_or(stopped, |end| end.stopped),
        };
        self.tell_ended(&ending);
        told.is_some_and(|end| end.memory_short)
    }

    fn on_given_up(&mut self, ended: Option<Ended>, why: GiveUp) {
        let Some(Ended { lane, .. }) = ended else { return };
        // One lost node abandons all ranks of an MPI job; the other nodes have reported their ends.
        let is_reported = self.ends.get(&lane.subtask).is_some_and(|end| end.attempt == lane.attempt);
        let has_failed = self.job.spec().is_gang() && self.tally.failed > 0;
        let is_lost = why == GiveUp::NodeLost && !is_reported && !self.job.is_surviving_node(lane.node);
        if is_lost && self.job.names_nodes() && !has_failed {
            self.lost_checkpoints.on_node_lost(lane);
            let host = self.job.host(lane.node);
            self.say_if_not_quiet(format!(
                "rank {} (subtask {}, attempt {}) was on {host}, which is lost; it starts again elsewhere",
                lane.rank, lane.subtask, lane.attempt
            ));
        }
        if is_reported {
            self.on_ended(ended, Outcome::Signalled(SIGKILL), true);
        }
    }

    /// Handles a starter's report, in order with the records.
    pub fn on_report(&mut self, node: u32, report: &FromStarter) {
        if self.take_for_step(node, report) {
            return;
        }
        if self.job.names_nodes() {
            let line = self.lost_checkpoints.on_report(&self.job, node, report);
            line.into_iter().for_each(|line| self.say_if_not_quiet(line));
        }
        match report {
            FromStarter::Started { subtask, attempt, pid, from } => {
                let lane = self.job.running(*subtask).map(|(lane, _)| lane);
                if let Some(lane) = lane.filter(|lane| lane.attempt == *attempt) {
                    self.tally.on_started(*subtask, self.now_ns());
                    self.tell_started(lane, *pid, *from);
                    self.tell_ranks(*attempt);
                }
            }
            // Attempts whose end is already recorded have been reported.
            FromStarter::Ended { subtask, attempt, outcome, ran_ns, stopped, memory_short, .. }
                if self.job.running(*subtask).is_some_and(|(lane, _)| lane.attempt == *attempt) =>
            {
                let (attempt, outcome, ran_ns) = (*attempt, *outcome, *ran_ns);
                let (stopped, memory_short) = (*stopped, *memory_short);
                self.ends.insert(*subtask, End { attempt, outcome, ran_ns, stopped, memory_short });
            }
            FromStarter::Notice { text } if text.starts_with(NOT_COPIED) => {}
            FromStarter::Notice { text } => {
                let is_urgent = dc_starter::is_urgent(text);
                let text = match self.job.names_nodes() {
                    true => format!("{}: {text}", self.job.host(node)),
                    false => text.clone(),
                };
                match self.view.verbosity {
                    Verbosity::Quiet if !is_urgent => self.unsaid.push(text),
                    _ => self.say_once(text),
                }
            }
            FromStarter::Refused { text } => self.say(text.clone()),
            _ => {}
        }
    }

    /// Reports when an MPI job with a rank range (`-n MIN-MAX`) changes its number of ranks.
    fn tell_ranks(&mut self, attempt: Attempt) {
        let (last, known) = self.ranks;
        if self.record.options.ranks_min.is_none() || attempt <= last {
            return;
        }
        let ranks = self.job.all_running().iter().map(|lane| lane.rank.0 + 1).max().unwrap_or(known);
        self.ranks = (attempt, ranks);
        if ranks != known {
            self.say_if_not_quiet(format!(
                "it runs on {}",
                amount::counted(u64::from(ranks), "rank", "ranks")
            ));
        }
    }

    /// Prints the notices held back under `-q`, which may explain why the starter died.
    pub fn say_unsaid(&mut self) {
        self.unsaid.drain(..).for_each(|text| self.console.say(text));
    }

    /// Reports that the ranks are sent the time limit warning signal.
    pub fn tell_warning(&self, warning: Warning) {
        let left = amount::duration(warning.before_ms.saturating_mul(1_000_000));
        let name = failure::signal_name(warning.signal);
        self.say_if_not_quiet(format!("the time limit is reached in {left}: the ranks get signal {name}"));
    }

    /// Builds the merge command's context: the job's environment and directory, and the tag by which a resume finds
    /// leftover processes.
    #[must_use]
    pub fn around_command(&self, hello: &Hello, files_max: Option<(u64, u64)>) -> exec::Surroundings {
        let mut env = hello.variables();
        env.push(format!("{}={}", dc_host::process::tag::JOB, self.record.uuid).into_bytes());
        let (cwd, spool) = (hello.cwd.clone(), hello.spool.clone());
        exec::Surroundings { cwd, env, spool, console: self.console.pass(), files_max }
    }

    /// Stops the merge command in the same way as ranks.
    fn stop_command(&mut self, reason: StopReason) {
        let signal = match reason {
            StopReason::Interrupted => Signal::SIGINT as u8,
            StopReason::Signal(signal) => signal,
            _ => Signal::SIGTERM as u8,
        };
        if self.leash.stop(signal) {
            let grace_ns = u64::try_from(self.view.grace().as_nanos()).unwrap_or(u64::MAX);
            self.command_dies_ns = Some(self.now_ns().saturating_add(grace_ns));
        }
    }

    /// Cancels the kill deadline once the merge command has ended.
    pub fn on_merge_ended(&mut self) {
        self.command_dies_ns = None;
    }

    /// The reporter's next deadline: progress display, merge kill, time limit or step.
    #[must_use]
    pub fn due_ns(&self) -> Option<u64> {
        [
            self.pulse.due_ns(),
            self.command_dies_ns,
            self.limit.due_ns,
            self.warning_due_ns(),
            self.step_due_ns(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Kills an overdue merge command. Returns the progress outputs that are due, if any.
    pub fn on_time(&mut self) -> Option<Due> {
        let now_ns = self.now_ns();
        if self.command_dies_ns.is_some_and(|due| now_ns >= due) {
            self.command_dies_ns = None;
            self.leash.stop(SIGKILL);
        }
        Some(self.pulse.take(now_ns)).filter(|due| due.display || due.event)
    }
}

/// Controls a running job on behalf of signals and deadlines. Implemented by the local and the cluster back end.
pub trait Driver {
    fn front(&mut self) -> &mut Front;

    fn stop(&mut self, reason: StopReason);

    /// Kills all ranks at once.
    fn kill_ranks(&mut self);

    /// Sends a signal to all ranks without stopping the job.
    fn signal_ranks(&mut self, signal: u8);

    /// Sends the ranks the time limit warning signal.
    fn warn_ranks(&mut self, warning: Warning);

    /// Requests a checkpoint from all ranks, using the harmless SIGCONT.
    fn request_checkpoints(&mut self);

    /// Starts no subtask that is predicted to take longer than this.
    fn set_horizon(&mut self, left_ns: u64);

    /// Waits until queued messages are sent.
    fn flush(&mut self);

    /// Updates the progress that ranks report.
    fn look(&mut self) {}

    fn obey(&mut self, wish: Wish) {
        match wish {
            Wish::Tell => {
                self.look();
                self.front().tell_state();
            }
            Wish::Interrupt => {
                let front = self.front();
                let already_stopping = front.stop_reason.is_some() || front.job.is_stopping();
                self.stop(StopReason::Interrupted);
                if already_stopping {
                    self.kill_now();
                }
            }
            Wish::End(signal) => self.stop(StopReason::Signal(signal)),
            Wish::SaveAndEnd => super::limit::save_and_stop(self, StopReason::Signal(Signal::SIGTERM as u8)),
            Wish::KillNow => self.kill_now(),
            Wish::Pass(signal) => {
                self.front().tell_detail(|| {
                    format!("signal {}: forwarded to the ranks", failure::signal_name(signal))
                });
                self.tell_and_signal(signal);
            }
            Wish::Hold => self.hold(),
            Wish::HoldSelf => stop_self(),
            Wish::Leave(signal) => {
                self.front().leaves_with.get_or_insert(exit::SIGNAL_BASE.saturating_add(signal));
            }
            Wish::Nothing => {}
        }
    }

    /// Ctrl-Z: suspends the ranks, then dcrun. The ranks resume when dcrun does.
    fn hold(&mut self) {
        self.tell_and_signal(SIGSTOP as u8);
        self.flush();
        stop_self();
        self.tell_and_signal(SIGCONT as u8);
    }

    fn tell_and_signal(&mut self, signal: u8) {
        self.front().event(|| Event::Signal { signal });
        self.signal_ranks(signal);
    }

    /// Kills the merge command if one is running, or else all ranks.
    fn kill_now(&mut self) {
        let leash = &self.front().leash;
        if leash.pid().is_some() {
            leash.stop(SIGKILL);
        } else {
            self.kill_ranks();
        }
    }
}
