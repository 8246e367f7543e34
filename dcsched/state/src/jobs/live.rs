//! A job's live state: its state machine, its cores, and how many clients subscribe to it.

use super::node_shares::JobNodeShares;
use dc_job::grant_window::GrantWindow;
use dc_job::job::{ArchivedJobState, CoreDemand, DurableJobState, Job, JobPhase};
use dc_model::cluster::node::NodeIncarnation;
use dc_model::{Attempt, NodeId, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// A job's durable state: of its state machine, or archived after its end.
#[derive(Clone, Copy, Debug)]
pub enum JobStateRef<'a> {
    Unfinished(&'a DurableJobState),
    Archived(&'a ArchivedJobState),
}

impl JobStateRef<'_> {
    pub fn phase(&self) -> JobPhase {
        match self {
            Self::Unfinished(durable) => durable.phase,
            Self::Archived(past) => JobPhase::Ended(past.status),
        }
    }

    pub fn seq(&self) -> u64 {
        match self {
            Self::Unfinished(durable) => durable.seq,
            Self::Archived(past) => past.seq,
        }
    }
}

/// What has gone wrong with a job on its nodes. Most jobs have no faults.
#[derive(Clone, Default, Debug)]
pub struct JobNodeFaults {
    /// Nodes where the job's starter has died and left a directory.
    pub leftover_dir_nodes: BTreeSet<NodeId>,
    /// Nodes that cannot run the job until their dcd restarts, and why.
    pub refused_by: BTreeMap<NodeId, (NodeIncarnation, String)>,
    /// Nodes on which the job failed to start but that are not yet proven bad, with the subtask that failed there;
    /// `None` for the whole job.
    pub suspect_nodes: BTreeMap<NodeId, Option<SubtaskId>>,
    pub spool_failures: SpoolFailures,
    /// The last notice from a node about the job, for users.
    pub last_notice: String,
    /// The reason to report should the job fail: why a rank could not be launched.
    pub failure_reason: String,
    /// The last attempt of each script or task that ran out of memory and is repeated.
    pub memory_retries: BTreeMap<SubtaskId, Attempt>,
    /// The job is stopped because one of its nodes is down, or cannot start it.
    pub is_node_down: bool,
    /// How the command of an srun or salloc has failed.
    pub command_outcome: Option<dc_model::Outcome>,
    /// A user or the job's own command has asked to stop this job of an allocation.
    pub is_stopped_on_request: bool,
    /// The job was cancelled while it was being stopped at its time limit.
    pub is_cancelled_late: bool,
    /// The queue and the time limit of the last requeued run of a job that names several queues.
    pub requeued_from: Option<(String, Option<u64>)>,
}

#[derive(Clone, Debug)]
pub struct LiveJob {
    /// The job's state machine, from decoding until the job's end.
    pub job: Option<Box<Job>>,
    /// The job's archived state, once it has ended.
    pub archived: Option<ArchivedJobState>,
    pub node_shares: JobNodeShares,
    /// Nodes that were asked to run a starter for the job.
    pub starter_nodes: BTreeSet<NodeId>,
    pub faults: Option<Box<JobNodeFaults>>,
    /// The job has failed to start on every node that was tried.
    pub is_at_fault: bool,
    /// The running attempts of a script or gang that are known to have reached their nodes.
    pub started_attempts: BTreeMap<SubtaskId, Attempt>,
    /// Time of the latest reported end of an attempt.
    pub last_end: Tick,
    /// When a task of an array was last launched, or failed; 0 if none has since the scheduler started. No task that
    /// has stopped being pending has done so later.
    pub last_task_start: Tick,
    /// The job is in the set of pending jobs, which could use more cores.
    pub needs_cores: bool,
    /// The job waits for a dependency, a start time or a release, and gets no cores.
    pub is_held_back: bool,
    /// Whether an attempt of the job has ended with a checkpoint.
    pub has_checkpoints: bool,
    pub subscriber_count: u32,
    pub had_subscriber: bool,
    /// From this time on the job is known to be able to start.
    pub start_proven_at: Option<Tick>,
    /// A subscriber was asked to merge the results.
    pub is_merge_requested: bool,
    /// When the job is stopped because no client subscribes to it.
    pub orphan_deadline: Option<Tick>,
    /// When a job with a dynamic split looks for overdue blocks.
    pub block_check_deadline: Option<Tick>,
    /// When the job first got cores from this scheduler process.
    pub first_cores_at: Option<Tick>,
    /// The start of a run that has outlived an earlier scheduler process.
    pub recovered_start: Option<Tick>,
    /// The most cores that the job has had at once.
    pub peak_cores: u32,
    /// How many attempts to grant ahead of their launch.
    pub grant_window: GrantWindow,
    /// When the job's time limit ends.
    pub time_limit_deadline: Option<Tick>,
    pub status: Option<u8>,
    pub ended_at: Option<Tick>,
    /// The most memory that one of the job's subtasks requests, in bytes.
    pub mem_bytes_max: u64,
}

impl LiveJob {
    pub fn faults(&self) -> &JobNodeFaults {
        static NONE: JobNodeFaults = JobNodeFaults {
            leftover_dir_nodes: BTreeSet::new(),
            refused_by: BTreeMap::new(),
            suspect_nodes: BTreeMap::new(),
            spool_failures: SpoolFailures::NONE,
            last_notice: String::new(),
            failure_reason: String::new(),
            memory_retries: BTreeMap::new(),
            is_node_down: false,
            command_outcome: None,
            is_stopped_on_request: false,
            is_cancelled_late: false,
            requeued_from: None,
        };
        self.faults.as_deref().unwrap_or(&NONE)
    }

    pub fn faults_mut(&mut self) -> &mut JobNodeFaults {
        self.faults.get_or_insert_default()
    }

    /// Creates the live state of a job that is not decoded, and so has no state machine yet.
    pub fn undecoded() -> Self {
        Self {
            job: None,
            archived: None,
            node_shares: JobNodeShares::default(),
            starter_nodes: BTreeSet::new(),
            faults: None,
            is_at_fault: false,
            started_attempts: BTreeMap::new(),
            last_end: 0,
            last_task_start: 0,
            needs_cores: false,
            is_held_back: false,
            has_checkpoints: false,
            subscriber_count: 0,
            had_subscriber: false,
            start_proven_at: None,
            is_merge_requested: false,
            orphan_deadline: None,
            block_check_deadline: None,
            first_cores_at: None,
            recovered_start: None,
            peak_cores: 0,
            // No delay for grouping: the daemon syncs the records of a loop turn at its end.
            grant_window: GrantWindow::new(0, 0),
            time_limit_deadline: None,
            status: None,
            ended_at: None,
            mem_bytes_max: 0,
        }
    }

    pub fn new(job: Job) -> Self {
        let mut live = Self::undecoded();
        live.set_job(job);
        live
    }

    pub fn set_job(&mut self, job: Job) {
        self.mem_bytes_max = job.max_need().mem_bytes;
        self.job = Some(Box::new(job));
    }

    /// Drops the state machine of a job that has ended, and keeps its archived state.
    pub fn set_ended(&mut self, now: Tick, past: Option<ArchivedJobState>) {
        self.status = past.as_ref().map(|past| past.status);
        self.ended_at = Some(now);
        self.job = None;
        self.archived = past;
    }

    /// The job's durable state; `None` while it is undecoded.
    pub fn state(&self) -> Option<JobStateRef<'_>> {
        match &self.job {
            Some(job) => Some(JobStateRef::Unfinished(job.durable())),
            None => self.archived.as_ref().map(JobStateRef::Archived),
        }
    }

    /// How many more cores the job could use; none while it is undecoded.
    pub fn core_demand(&self) -> CoreDemand {
        match &self.job {
            Some(job) => job.core_demand(),
            None => CoreDemand::default(),
        }
    }

    /// Whether the job is decoded, and its ranks run at once.
    pub fn is_gang(&self) -> bool {
        matches!(&self.job, Some(job) if job.spec().is_gang())
    }

    /// The job's demand, if its next subtask could start with less memory than its largest.
    pub fn demand_with_less_memory(&self) -> Option<CoreDemand> {
        if self.mem_bytes_max == 0 || !self.job.as_ref()?.spec().takes_cores_with_less_memory() {
            return None;
        }
        let demand = self.core_demand();
        if demand.cores == 0 || demand.piece_mem_bytes >= self.mem_bytes_max {
            return None;
        }
        // A node share without any memory has no limit, so the large subtasks would start in it too.
        Some(CoreDemand { piece_mem_bytes: demand.piece_mem_bytes.max(1), ..demand })
    }

    pub fn cpu_map(&self) -> Option<&[dc_model::CpuSet]> {
        self.job.as_ref()?.spec().cpu_map()
    }

    /// The earliest of the job's deadlines.
    pub fn next_deadline(&self) -> Option<Tick> {
        [self.orphan_deadline, self.time_limit_deadline, self.block_check_deadline]
            .into_iter()
            .flatten()
            .min()
    }
}

/// What has happened to a job for lack of a spool.
#[derive(Clone, Default, Debug)]
pub struct SpoolFailures {
    /// A gang has one entry, under its first subtask.
    pub by_subtask: BTreeMap<SubtaskId, FailureCounts>,
    /// Whether the job's own files have filled a spool. No node would make room for it by itself.
    pub has_filled_spool: bool,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct FailureCounts {
    pub last_attempt: Option<Attempt>,
    pub of_nodes: u32,
    pub doubtful: u32,
}

impl SpoolFailures {
    pub const NONE: Self = Self { by_subtask: BTreeMap::new(), has_filled_spool: false };
}
