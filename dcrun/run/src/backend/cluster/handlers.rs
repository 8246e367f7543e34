//! Handles the scheduler's updates about a followed job.

use super::backend::{ClusterBackend, ClusterMergeState};
use crate::event_loop::RunEnd;
use dc_client::JobState;
use dc_client::follow::{SubscriptionError, SubscriptionUpdate};
use dc_client::replica::{PlacedAttempt, ReplicaEndedAttempt};
use dc_job::job::MaxSubtaskNeed;
use dc_model::cluster::client::FromClient;
use dc_model::cluster::{JobRow, NodeRow, NodeState};
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{GiveUp, Outcome, Record, exit};

const NS_PER_S: u64 = 1_000_000_000;
/// How long no attempt must have been launched before dcrun prints the job's pending reason.
const PENDING_POLL_INTERVAL_NS: u64 = NS_PER_S;
/// How often the scheduler is asked for the job's state. The request also serves as a heartbeat.
const STATUS_POLL_INTERVAL_NS: u64 = 10 * NS_PER_S;
/// Per-subtask progress is requested for at most this many subtasks.
const POLLED_SUBTASKS_MAX: u32 = 4096;

impl ClusterBackend {
    pub(super) fn on_scheduler_update(&mut self, update: SubscriptionUpdate) {
        match update {
            // After a contradiction, no further record can be applied.
            SubscriptionUpdate::Record(..) if matches!(self.finish, Some(RunEnd::Abandoned(..))) => {}
            SubscriptionUpdate::Record(seq, record) => {
                if self.on_record(record).is_none() {
                    self.stop_following_job(&self.follower.inconsistency_error(seq));
                }
            }
            SubscriptionUpdate::State(seq, state) => self.restore_replica_from_snapshot(seq, &state),
            SubscriptionUpdate::Report(node, report) => self.on_starter_report(node, &report),
            SubscriptionUpdate::Progress(said) => {
                said.into_iter().for_each(|said| self.reporter.on_progress(said))
            }
            SubscriptionUpdate::Merge => match &self.merging {
                ClusterMergeState::NotStarted => self.merging = ClusterMergeState::Due,
                ClusterMergeState::Due | ClusterMergeState::Running => {}
                // The verdict was sent already, but the message was lost.
                ClusterMergeState::Ended(verdict) => self.send_merge_verdict(verdict.clone()),
            },
            SubscriptionUpdate::Ended(status) => drop(self.finish.get_or_insert(RunEnd::Job(status))),
            SubscriptionUpdate::Nodes(nodes) => {
                // Rows also come when other jobs start and end. Waking the output thread for those would make an idle
                // srun look active to the starter of a script that has left it behind.
                for row in nodes.iter().filter(|row| !self.reporter.job.knows_how_to_reach(row)) {
                    self.streams.update_node(row);
                }
                self.request_node_output(nodes.iter());
                self.reporter.job.on_nodes(nodes);
                self.nodes.set(self.reporter.job.nodes());
            }
            SubscriptionUpdate::Job(row) => self.on_job_row(&row),
            SubscriptionUpdate::Subtasks(rows) => {
                for row in rows.iter().filter(|row| row.ran_ms.is_some()) {
                    self.reporter.job.on_progress(row.subtask, row.attempt, row.cells_done);
                }
            }
            SubscriptionUpdate::Refused(text) => self.reporter.print(text),
            SubscriptionUpdate::Disconnected(why) => {
                self.reporter.print_unless_quiet(format!("{why}; reconnecting, the job continues meanwhile"));
            }
            SubscriptionUpdate::Reconnected { was_reported } => {
                self.request_node_output(self.reporter.job.nodes());
                if was_reported {
                    self.reporter.print_unless_quiet("reconnected to the scheduler");
                }
            }
            SubscriptionUpdate::Failed(error) => self.stop_following_job(&error),
        }
    }

    fn stop_following_job(&mut self, error: &SubscriptionError) {
        let follows = format!("dcrun --attach {} follows it", self.id);
        let text = match error {
            SubscriptionError::Connection(_) => {
                format!("{error}; the job may go on without dcrun: {follows}")
            }
            SubscriptionError::Unreachable { .. } => {
                format!("{error}; the job may go on without dcrun: when the scheduler is back, {follows}")
            }
            SubscriptionError::SchedulerEnded | SubscriptionError::Refused(_) => error.to_string(),
        };
        self.finish.get_or_insert(RunEnd::Abandoned(text, exit::DC_ERROR));
    }

    /// Replaces this process's replica of the job state with a snapshot from the scheduler. That is needed when the
    /// scheduler has dropped the records that this process missed.
    fn restore_replica_from_snapshot(&mut self, seq: u64, state: &[u8]) {
        let reporter = &mut self.reporter;
        let Ok(before) = reporter.job.restore_snapshot(state, seq) else {
            return self.stop_following_job(&self.follower.inconsistency_error(seq));
        };
        reporter.job.durable().apply_splits_to(&mut reporter.record);
        reporter.counters.recount(reporter.job.spec(), reporter.job.durable());
        reporter.account.restore_snapshot(reporter.job.durable());
        self.stop_journal("the scheduler could not be reached for too long");
        self.streams.on_records_skipped(&before, &self.reporter.job);
        // The state does not name the nodes of attempts that started and ended in the meantime.
        self.queries_all_nodes = self.has_output;
        self.request_node_output(self.reporter.job.nodes());
    }

    /// Asks each live node for ranks' output that no client has fetched yet, if this process has missed launch records.
    pub(super) fn request_node_output<'a>(&self, nodes: impl Iterator<Item = &'a NodeRow>) {
        if self.queries_all_nodes {
            let alive = nodes.filter(|row| row.state != NodeState::Lost);
            alive.for_each(|row| self.streams.fetch_earlier_output(row));
        }
    }

    fn has_running_attempts(&self) -> bool {
        self.reporter.job.is_any_running()
    }

    /// Handles the job's row from the scheduler's job list: prints a changed pending reason.
    fn on_job_row(&mut self, row: &JobRow) {
        self.stop_if_stranded(row);
        if JobState::from_row(row) != JobState::Waiting
            || row.reason.is_empty()
            || self.has_running_attempts()
        {
            return;
        }
        self.reporter.report_step_waiting();
        if self.pending_reason.as_ref() != Some(&row.reason) {
            let text = match row.reason.starts_with("waits ") {
                true => format!("job {} {}", self.id, row.reason),
                false => format!("job {} waits: {}", self.id, row.reason),
            };
            match self.reporter.run_options.is_elastic {
                true => self.reporter.print(text),
                false => self.reporter.print_unless_quiet(text),
            }
            self.pending_reason = Some(row.reason.clone());
        }
    }

    /// Applies a journal record from the scheduler to the job's replica. Returns `None` if it contradicts the job's
    /// state.
    fn on_record(&mut self, mut record: Record) -> Option<()> {
        if let Record::Node { usable, predicted_ns, .. } = &mut record {
            // Earlier runs of the kernel are known here, and not at the scheduler.
            *predicted_ns = self.reporter.predicted_ns;
            let spec = self.reporter.job.spec();
            if spec.options.oversubscribe {
                // As on one machine, a shared core counts once for each rank.
                *usable = spec
                    .options
                    .ranks
                    .saturating_mul(MaxSubtaskNeed::from_needs(&spec.needs).cores)
                    .max(*usable);
            }
        }
        let ended = self.reporter.on_record(&record).ok()?;
        self.home.iter().for_each(|home| home.append(self.reporter.job.seq(), &record));
        self.update_expected_output(&record, ended);
        if let Some(ReplicaEndedAttempt { placed, .. }) = ended {
            self.stdin_nodes.remove(&placed.subtask);
            self.reporter.input.iter_mut().for_each(|input| input.on_rank_ended(Some(placed.subtask)));
        }
        if let Record::Launched { subtask, attempt, rank, node, .. } = record {
            self.streams.on_launched(
                self.reporter.job.node_or_placeholder(node),
                PlacedAttempt { subtask, attempt, rank, node },
            );
            for (node, report) in self.early_reports.remove(&(subtask, attempt)).unwrap_or_default() {
                self.reporter.on_starter_report(node, &report);
            }
        }
        Some(())
    }

    /// Tells the output thread whether to expect more output from an attempt that has ended.
    fn update_expected_output(&self, record: &Record, ended: Option<ReplicaEndedAttempt>) {
        let Some(ReplicaEndedAttempt { placed, .. }) = ended else { return };
        match record {
            Record::AttemptFailed { outcome: Outcome::NotLaunched { .. }, .. }
            | Record::GivenUp { why: GiveUp::NodeLost | GiveUp::StarterLost | GiveUp::RunLost, .. } => {
                self.streams.on_attempt_abandoned(placed);
            }
            Record::Done { .. } | Record::AttemptFailed { .. } => self.streams.on_attempt_ended(placed),
            // A stopped attempt may never have run.
            _ => {}
        }
    }

    /// Handles a report from a node's starter. A report that arrives before its attempt's launch record is held until
    /// that record comes.
    fn on_starter_report(&mut self, node: u32, report: &FromStarter) {
        if let FromStarter::BindingChanged { subtask, rank, wanted, found } = report {
            let host = self.reporter.job.node_name(node);
            self.reporter.print_unless_quiet(format!(
                "rank {rank} (subtask {subtask}) on {host} was given CPUs {wanted}, but runs on {found}: its kernel or MPI \
                 binds itself; --bind none leaves it alone"
            ));
        }
        // A step's successful tasks are abandoned along with a failed one, but their output is still expected.
        if let (FromStarter::Ended(EndReport { subtask, outcome, ran_ns, .. }), Some(_)) =
            (report, &self.reporter.run_options.step)
            && let Some((rank_slot, _)) = self.reporter.job.running_attempt(*subtask)
        {
            if outcome.is_start_failure() {
                self.streams.on_attempt_abandoned(rank_slot)
            } else if *ran_ns > 0 {
                // A task that was stopped before it began has no streams.
                self.streams.on_attempt_ended(rank_slot)
            }
        }
        self.has_checkpoints |= matches!(
            report,
            FromStarter::Started { from: Some(_), .. }
                | FromStarter::Ended(EndReport { checkpoint: Some(_), .. })
        );
        // The scheduler passes reports on at once, and records at the end of its turn or within the window.
        if let FromStarter::Started { subtask, attempt, .. }
        | FromStarter::Ended(EndReport { subtask, attempt, .. }) = *report
            && self
                .reporter
                .job
                .running_attempt(subtask)
                .is_none_or(|(rank_slot, _)| rank_slot.attempt != attempt)
        {
            return self.early_reports.entry((subtask, attempt)).or_default().push((node, report.clone()));
        }
        self.reporter.on_starter_report(node, report);
    }

    /// Polls the scheduler: for the pending reason while nothing runs, and otherwise for subtask progress.
    pub(super) fn poll_job_status(&mut self) {
        let (now_ns, runs) = (self.reporter.now_ns(), self.has_running_attempts());
        if now_ns < self.last_poll_ns + if runs { STATUS_POLL_INTERVAL_NS } else { PENDING_POLL_INTERVAL_NS }
            || !self.follower.is_connected()
        {
            return;
        }
        self.last_poll_ns = now_ns;
        let (id, job, count_max) =
            (self.id, self.job_selector(), POLLED_SUBTASKS_MAX.min(self.reporter.record.subtasks.len()));
        self.follower.send(|request| match runs {
            true => FromClient::ListSubtasks { request, job, from: 0, count_max },
            false => FromClient::ListJobs { request, ids: vec![id], ended: false },
        });
    }
}
