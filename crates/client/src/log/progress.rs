//! Follows where a job's attempts run and whether more can come: at a scheduler, or in the job's directory.

use super::names::OutputNames;
use crate::follow::{JobSubscription, SubscriptionError, SubscriptionUpdate};
use crate::replica::{InconsistentRecordError, JobReplica};
use dc_job::job::{DurableSubtaskState, SubtaskPhase};
use dc_model::cluster::FromClient;
use dc_model::{JobUuid, Rank, Record, SubtaskId};
use dc_spool::journal::JournalTailer;
use dc_spool::layout::JOB_FILE;
use dc_spool::lock::JobLock;
use dc_sys::files::OpenDir;
use nix::poll::{PollTimeout, poll};
use std::time::Duration;
use thiserror::Error;

/// Why a job cannot be followed any further at its scheduler.
#[derive(Debug, Error)]
pub enum ProgressError {
    #[error(transparent)]
    Subscription(SubscriptionError),
    #[error("the scheduler's records of the job contradict each other")]
    InconsistentRecords,
}

/// An attempt that was launched.
#[derive(Clone, Copy, Debug)]
pub(super) struct Launch {
    pub subtask: SubtaskId,
    pub rank: Rank,
    /// The node's number; 0 on one machine.
    pub node: u32,
}

/// Where a job's records come from.
pub(super) enum RecordSource {
    Scheduler(Box<JobSubscription>),
    Directory {
        dir: OpenDir,
        job: JobUuid,
        tailer: Box<JournalTailer>,
        /// Whether the job runs on another host, whose locks this one does not see.
        is_elsewhere: bool,
    },
    /// The job has ended, and all records that remain of it are applied.
    Nowhere,
}

pub(super) struct JobProgress {
    source: RecordSource,
    /// `None` if there are no records.
    replica: Option<JobReplica>,
    /// The launches that [`JobProgress::take_launches`] has not returned.
    pub launches: Vec<Launch>,
    /// Whether the job has had launches that no record tells of.
    pub lacks_launches: bool,
    has_ended: bool,
}

impl JobProgress {
    /// Reads the records that a scheduler has of job `id` so far.
    pub fn at_scheduler(
        mut subscription: JobSubscription,
        id: u64,
        replica: JobReplica,
    ) -> Result<Self, ProgressError> {
        // The answer comes after those records.
        subscription.send(|request| FromClient::ListJobs { request, ids: vec![id], ended: true });
        let mut progress = Self::new(RecordSource::Scheduler(Box::new(subscription)), Some(replica));
        while !progress.update()? && !progress.has_ended {
            progress.wait(Duration::from_secs(1));
        }
        Ok(progress)
    }

    pub fn new(source: RecordSource, replica: Option<JobReplica>) -> Self {
        let has_ended = matches!(source, RecordSource::Nowhere);
        Self { has_ended, source, replica, launches: Vec::new(), lacks_launches: false }
    }

    pub fn replica(&self) -> Option<&JobReplica> {
        self.replica.as_ref()
    }

    /// Applies new records. Returns whether a scheduler has listed the job as not ended.
    pub fn update(&mut self) -> Result<bool, ProgressError> {
        let updates = match &mut self.source {
            _ if self.has_ended => return Ok(false),
            RecordSource::Scheduler(subscription) => subscription.pump(),
            RecordSource::Directory { dir, job, tailer, is_elsewhere } => {
                // The lock is looked at first, so that a job that has ended has all its records.
                let may_run =
                    if *is_elsewhere { dir.open_file(JOB_FILE).is_ok() } else { JobLock::is_held(dir) };
                let mut records = tailer.read();
                if tailer.is_outdated()
                    && let Ok((again, all)) = JournalTailer::open(dir, *job)
                {
                    (**tailer, records) = (again, all.into_iter().map(|(_, record)| record).collect());
                }
                // A journal that was opened again repeats records, which the replica refuses.
                records.iter().for_each(|record| _ = self.apply(record));
                self.has_ended = !may_run || self.has_ended_elsewhere();
                return Ok(false);
            }
            RecordSource::Nowhere => return Ok(false),
        };
        let mut is_listed = false;
        for update in updates {
            let applied = match update {
                SubscriptionUpdate::Record(_, record) => self.apply(&record),
                SubscriptionUpdate::State(seq, state) => self.restore(seq, &state),
                SubscriptionUpdate::Nodes(nodes) => {
                    self.replica.iter_mut().for_each(|replica| replica.on_nodes(nodes.clone()));
                    Ok(())
                }
                SubscriptionUpdate::Failed(error) => return Err(ProgressError::Subscription(error)),
                other => {
                    self.has_ended |= matches!(other, SubscriptionUpdate::Ended(_));
                    is_listed |= matches!(other, SubscriptionUpdate::Job(row) if row.status.is_none());
                    Ok(())
                }
            };
            applied.map_err(|_| ProgressError::InconsistentRecords)?;
        }
        Ok(is_listed)
    }

    fn has_ended_elsewhere(&self) -> bool {
        matches!(self.source, RecordSource::Directory { is_elsewhere: true, .. })
            && self.replica.as_ref().is_some_and(|it| it.end_state().is_some())
    }

    pub fn apply(&mut self, record: &Record) -> Result<(), InconsistentRecordError> {
        if let Record::Launched { subtask, rank, node, .. } = *record {
            self.launches.push(Launch { subtask, rank, node });
        }
        self.replica.iter_mut().try_for_each(|replica| replica.apply(record).map(drop))
    }

    /// Takes over a snapshot, which has only the last launch of each subtask.
    pub fn restore(&mut self, seq: u64, state: &[u8]) -> Result<(), InconsistentRecordError> {
        let Some(replica) = &mut self.replica else { return Ok(()) };
        replica.restore_snapshot(state, seq)?;
        let launch = |(subtask, it): (SubtaskId, &DurableSubtaskState)| Launch {
            subtask,
            rank: it.rank,
            node: it.node,
        };
        let subtasks = (0..).map(SubtaskId).zip(&replica.durable().subtasks);
        self.launches.extend(subtasks.map(launch).filter(|it| it.node != 0));
        Ok(())
    }

    /// Queues a message for the job's scheduler, if it has one.
    pub fn send(&mut self, message: FromClient) {
        if let RecordSource::Scheduler(subscription) = &mut self.source {
            subscription.send(|_| message);
        }
    }

    pub fn take_launches(&mut self) -> Vec<Launch> {
        std::mem::take(&mut self.launches)
    }

    /// For a job on one machine: whether a success has removed its directory, so that its last launches are in no record.
    pub fn lacks_records(&self) -> bool {
        match &self.source {
            RecordSource::Scheduler(_) => false,
            RecordSource::Directory { dir, .. } => self.has_ended && dir.open_file(JOB_FILE).is_err(),
            RecordSource::Nowhere => true,
        }
    }

    fn phase(&self, subtask: SubtaskId) -> Option<SubtaskPhase> {
        Some(self.replica.as_ref()?.durable().subtasks.get(subtask.index())?.phase)
    }

    /// Whether the job, or this subtask, will print nothing more.
    pub fn has_ended(&self, subtask: Option<SubtaskId>) -> bool {
        use SubtaskPhase::{Computing, Granted, Waiting};
        self.has_ended
            || subtask
                .and_then(|it| self.phase(it))
                .is_some_and(|it| ![Waiting, Granted, Computing].contains(&it))
    }

    pub fn is_running(&self, subtask: SubtaskId) -> bool {
        !self.has_ended && self.phase(subtask) == Some(SubtaskPhase::Computing)
    }

    /// Waits for news from the scheduler, at most for this time.
    pub fn wait(&mut self, time: Duration) {
        match &mut self.source {
            RecordSource::Scheduler(subscription) if !self.has_ended => {
                subscription.flush();
                let (descriptor, due) = subscription.poll_interest();
                let _ =
                    poll(&mut [descriptor], PollTimeout::try_from(due.min(time)).unwrap_or(PollTimeout::MAX));
            }
            _ => std::thread::sleep(time),
        }
    }
}

/// Launches on this machine that between them name every file that a job of this many subtasks can have written.
pub(super) fn possible_launches(names: &OutputNames, subtasks: u32) -> impl Iterator<Item = Launch> + use<> {
    let subtasks =
        if names.patterns().any(|it| it.1.is_per_subtask() || it.1.has_column()) { subtasks } else { 1 };
    let ranks = if names.patterns().any(|it| it.1.is_per_rank()) { names.ranks } else { 1 };
    (0..subtasks).flat_map(move |subtask| {
        (0..ranks).map(move |rank| Launch { subtask: SubtaskId(subtask), rank: Rank(rank), node: 0 })
    })
}
