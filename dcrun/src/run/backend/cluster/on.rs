//! Handles the scheduler's updates about a followed job.

use super::backend::{Merging, Remote};
use crate::run::event_loop::Finish;
use dc_client::JobState;
use dc_client::follow::{FollowError, Update};
use dc_client::replica::{Ended, Lane};
use dc_model::cluster::client::FromClient;
use dc_model::cluster::{JobRow, NodeRow, NodeState};
use dc_model::wire::FromStarter;
use dc_model::{GiveUp, Outcome, Record, exit};
use dcsched_core::job::Most;

const S: u64 = 1_000_000_000;
/// After this time without a launch, dcrun prints the job's pending reason.
const WAITS_NS: u64 = S;
/// How often the scheduler is asked for the job's state. The request also serves as a heartbeat.
const ASK_NS: u64 = 10 * S;
/// Per-subtask progress is requested for at most this many subtasks.
const ASKED_SUBTASKS_MAX: u32 = 4096;

impl Remote {
    pub(super) fn on_update(&mut self, update: Update) {
        match update {
            // After a contradiction, no further record can be applied.
            Update::Record(..) if matches!(self.finish, Some(Finish::Abandoned(..))) => {}
            Update::Record(seq, record) => {
                if self.on_record(record).is_none() {
                    self.abandon(&self.follower.contradiction(seq));
                }
            }
            Update::State(seq, state) => self.on_state(seq, &state),
            Update::Report(node, report) => self.on_report(node, &report),
            Update::Progress(said) => said.into_iter().for_each(|said| self.front.on_progress(said)),
            Update::Merge => match &self.merging {
                Merging::No => self.merging = Merging::Due,
                Merging::Due | Merging::Under => {}
                // The verdict was sent already, but the message was lost.
                Merging::Ended(verdict) => self.send_verdict(verdict.clone()),
            },
            Update::Ended(status) => drop(self.finish.get_or_insert(Finish::Job(status))),
            Update::Nodes(nodes) => {
                nodes.iter().for_each(|row| self.streams.node(row));
                self.ask_nodes(nodes.iter());
                self.front.job.on_nodes(nodes);
                self.nodes.set(self.front.job.nodes());
            }
            Update::Job(row) => self.on_row(&row),
            Update::Subtasks(rows) => {
                for row in rows.iter().filter(|row| row.ran_ms.is_some()) {
                    self.front.job.on_progress(row.subtask, row.attempt, row.cells_done);
                }
            }
            Update::Refused(text) => self.front.say(text),
            Update::Disconnected(why) => {
                self.front.say_if_not_quiet(format!("{why}; reconnecting, the job continues meanwhile"));
            }
            Update::Reconnected { was_reported } => {
                self.ask_nodes(self.front.job.nodes());
                if was_reported {
                    self.front.say_if_not_quiet("reconnected to the scheduler");
                }
            }
            Update::Failed(error) => self.abandon(&error),
        }
    }

    fn abandon(&mut self, error: &FollowError) {
        let follows = format!("dcrun --attach {} follows it", self.id);
        let text = match error {
            FollowError::Connection(_) => format!("{error}; the job may go on without dcrun: {follows}"),
            FollowError::Unreachable { .. } => {
                format!("{error}; the job may go on without dcrun: when the scheduler is back, {follows}")
            }
            FollowError::SchedulerEnded | FollowError::Refused(_) => error.to_string(),
        };
        self.finish.get_or_insert(Finish::Abandoned(text, exit::DC_ERROR));
    }

    /// Replaces the replica with the scheduler's state, because the scheduler has dropped the records that this process
    /// missed.
    fn on_state(&mut self, seq: u64, state: &[u8]) {
        let front = &mut self.front;
        let Ok(before) = front.job.take_state(state, seq) else {
            return self.abandon(&self.follower.contradiction(seq));
        };
        front.tally.restart(front.job.spec(), front.job.durable());
        front.account.take_state(front.job.durable());
        self.stop_journal("the scheduler could not be reached for too long");
        self.streams.skipped(&before, &self.front.job);
        // The state does not name the nodes of attempts that started and ended in the meantime.
        self.asks_nodes = self.has_output;
        self.ask_nodes(self.front.job.nodes());
    }

    /// Asks each live node for output that no command has fetched, if this process missed launches.
    pub(super) fn ask_nodes<'a>(&self, nodes: impl Iterator<Item = &'a NodeRow>) {
        if self.asks_nodes {
            let alive = nodes.filter(|row| row.state != NodeState::Lost);
            alive.for_each(|row| self.streams.ask(row));
        }
    }

    fn runs_something(&self) -> bool {
        self.front.job.is_any_running()
    }

    /// Handles the job's row from the scheduler's job list: prints a changed pending reason.
    fn on_row(&mut self, row: &JobRow) {
        self.stop_if_stranded(row);
        if JobState::of(row) != JobState::Waiting || row.reason.is_empty() || self.runs_something() {
            return;
        }
        self.front.tell_step_waits();
        if self.waits.as_ref() != Some(&row.reason) {
            self.front.say_if_not_quiet(format!("job {} waits: {}", self.id, row.reason));
            self.waits = Some(row.reason.clone());
        }
    }

    /// Applies a record; `None` if it contradicts the job's state.
    fn on_record(&mut self, mut record: Record) -> Option<()> {
        if let Record::Node { usable, predicted_ns, .. } = &mut record {
            // Earlier runs of the kernel are known here, and not at the scheduler.
            *predicted_ns = self.front.predicted_ns;
            let spec = self.front.job.spec();
            if spec.options.oversubscribe {
                // As on one machine, a shared core counts once for each rank.
                *usable = spec.options.ranks.saturating_mul(Most::of(&spec.needs).cores).max(*usable);
            }
        }
        let ended = self.front.on_record(&record).ok()?;
        self.home.iter().for_each(|home| home.append(self.front.job.seq(), &record));
        self.expect_output(&record, ended);
        if let Some(Ended { lane, .. }) = ended {
            self.takers.remove(&lane.subtask);
            self.front.input.iter_mut().for_each(|input| input.on_ended(Some(lane.subtask)));
        }
        if let Record::Launched { subtask, attempt, rank, node, .. } = record {
            self.streams
                .launched(self.front.job.node_or_stand_in(node), Lane { subtask, attempt, rank, node });
            for (node, report) in self.early.remove(&(subtask, attempt)).unwrap_or_default() {
                self.front.on_report(node, &report);
            }
        }
        Some(())
    }

    /// Tells the output thread whether to expect more output from an attempt that has ended.
    fn expect_output(&self, record: &Record, ended: Option<Ended>) {
        let Some(Ended { lane, .. }) = ended else { return };
        match record {
            Record::AttemptFailed { outcome: Outcome::NotLaunched { .. }, .. }
            | Record::GivenUp { why: GiveUp::NodeLost | GiveUp::StarterLost | GiveUp::RunLost, .. } => {
                self.streams.void(lane);
            }
            Record::Done { .. } | Record::AttemptFailed { .. } => self.streams.ended(lane),
            // A stopped attempt may never have run.
            _ => {}
        }
    }

    /// Handles a starter's report, in order with the records.
    fn on_report(&mut self, node: u32, report: &FromStarter) {
        if let FromStarter::Rebound { subtask, rank, wanted, found } = report {
            let host = self.front.job.host(node);
            self.front.say_if_not_quiet(format!(
                "rank {rank} (subtask {subtask}) on {host} was given CPUs {wanted}, but runs on {found}: its kernel or MPI \
                 binds itself; --bind none leaves it alone"
            ));
        }
        // A step's successful tasks are abandoned along with a failed one, but their output is still expected.
        if let (FromStarter::Ended { subtask, outcome, .. }, Some(_)) = (report, &self.front.view.step)
            && let Some((lane, _)) = self.front.job.running(*subtask)
        {
            if outcome.is_start_failure() { self.streams.void(lane) } else { self.streams.ended(lane) }
        }
        self.has_checkpoints |= matches!(report, FromStarter::Ended { checkpoint: Some(_), .. });
        // The scheduler passes reports on at once, and records at the end of its turn or within the window.
        if let FromStarter::Started { subtask, attempt, .. } | FromStarter::Ended { subtask, attempt, .. } =
            *report
            && self.front.job.running(subtask).is_none_or(|(lane, _)| lane.attempt != attempt)
        {
            return self.early.entry((subtask, attempt)).or_default().push((node, report.clone()));
        }
        self.front.on_report(node, report);
    }

    /// Polls the scheduler: for the pending reason while nothing runs, and otherwise for subtask progress.
    pub(super) fn ask_how_it_stands(&mut self) {
        let (now_ns, runs) = (self.front.now_ns(), self.runs_something());
        if now_ns < self.asked_at_ns + if runs { ASK_NS } else { WAITS_NS } || !self.follower.is_connected() {
            return;
        }
        self.asked_at_ns = now_ns;
        let (id, job, count_max) =
            (self.id, self.which(), ASKED_SUBTASKS_MAX.min(self.front.record.subtasks.len()));
        self.follower.send(|request| match runs {
            true => FromClient::ListSubtasks { request, job, from: 0, count_max },
            false => FromClient::ListJobs { request, ids: vec![id], ended: false },
        });
    }
}
