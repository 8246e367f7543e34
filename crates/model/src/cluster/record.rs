//! The decisions of a cluster's scheduler, one record each. dcsched's journal keeps them
//! (docs/formats/journal-format.md); replaying them rebuilds allocations, jobs and nodes. Which cores a job has is
//! not recorded: nodes report what they run.

use super::{After, AllocationRequest, Change, ResourceRequest};
use crate::{Attempt, JobEndState, JobId, NodeId, SubtaskId};
use crate::{CpuSet, JobUuid, Record};
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClusterRecord {
    /// A job was accepted; the client is notified once this is on disk.
    Submitted {
        /// The job's number, never reused.
        job: JobId,
        /// The job's UUID, which identifies it in all files.
        uuid: JobUuid,
        /// The client's idempotency key: the same key means the same job.
        key: [u8; 16],
        uid: u32,
        resource_request: Box<ResourceRequest>,
        /// The job record in spool's format.
        record: Arc<[u8]>,
    },
    /// A decision within a job.
    Job { job: JobId, record: Record },
    /// The first launch of a job has started to run: its time limit counts from here.
    JobBegan {
        job: JobId,
        /// Start time on the scheduler's axis (see [`ClusterRecord::Axis`]), in ns.
        at: u64,
    },
    /// A job ends: its `Ended` decision is the next record.
    JobOver {
        job: JobId,
        /// End time on the scheduler's axis, in ns.
        at: u64,
        /// A node's reason for the failure, for people; empty if the subtasks' outcomes explain it.
        reason: String,
        /// `None`: derived by [`JobEndState::from_exit_status`].
        state: Option<JobEndState>,
    },
    /// A job's ranks were paused for `ns`, up to `until` on the scheduler's time axis. The pause does not count as run
    /// time.
    Paused { job: JobId, until: u64, ns: u64 },
    /// One of a job's `nodes` nodes was down for `ns`, with attempts of these subtasks. That time is not charged.
    /// `cores` are those of the job's allocation there; 0: an equal part.
    NodeDown { job: JobId, ns: u64, nodes: u32, subtasks: Vec<SubtaskId>, cores: u32 },
    /// The time `at` at which this boot of a node started. From the node's uptime, a scheduler whose own host has
    /// rebooted learns how much time has passed.
    NodeBooted { node: NodeId, boot: [u8; 16], at: u64 },
    /// The time axis jumped from `from` to `until`, as estimated by a host's wall clock.
    AxisGap {
        from: u64,
        until: u64,
        /// How much too long the gap is; earlier times are shifted by this. `None` until the nodes have reported.
        error_ns: Option<i64>,
    },
    /// An attempt of a script had started on this node, and is abandoned by the next record.
    Interrupted { job: JobId, subtask: SubtaskId, attempt: Attempt, node: NodeId },
    /// An srun step of this attempt of a script has lost tasks on `node`. However the attempt ends, it counts as
    /// interrupted.
    StepLost { job: JobId, subtask: SubtaskId, attempt: Attempt, node: NodeId },
    /// A task of an srun step was killed on `node`, and this attempt of a script with restart files is stopped in order
    /// to restart. However the attempt ends, it counts as interrupted.
    StepKilled { job: JobId, subtask: SubtaskId, attempt: Attempt, node: NodeId },
    /// A step has succeeded that later runs of the script skip.
    StepDone { job: JobId, subtask: SubtaskId, step: super::script_run::DoneStep },
    /// An interrupted script is launched again.
    Rerun { job: JobId, subtask: SubtaskId },
    /// The scheduler's state was restored from an older copy: job numbers up to `last_job`, and `attempts` more
    /// attempts of each subtask, may have been used since. All unfinished jobs are held.
    Restored { last_job: JobId, attempts: u32 },
    /// A dependency is satisfied: the job no longer waits for the other job.
    WaitOver { job: JobId, after: After },
    /// A job is modified.
    Changed { job: JobId, change: Box<Change> },
    /// A job has been stopped and is pending again; its allocation holds nothing.
    Requeued { job: JobId },
    /// A job, or one of its subtasks, is stopped to make room for job `by`.
    Preempted {
        job: JobId,
        subtask: Option<SubtaskId>,
        by: JobId,
        /// Time of the preemption on the scheduler's axis, in ns.
        at: u64,
        /// Estimated core time since the victim's last checkpoint.
        lost_ms: u64,
        /// The stopped attempt of `subtask`.
        attempt: Option<Attempt>,
    },
    /// Records how the end of an attempt that was ordered to stop is to be interpreted.
    StopNoted { job: JobId, note: StopNote },
    /// Forbids a job to preempt others, because it did so and then failed to start; or lifts that ban.
    PreemptionBar {
        job: JobId,
        /// The subtask that has failed to start; `None`: a node has refused the whole job.
        subtask: Option<SubtaskId>,
        is_barred: bool,
    },
    /// Nodes keep the files of a job that ends early, until it is resumed or forgotten.
    FilesKept { job: JobId },
    /// Defines the scheduler's time axis, which continues over all restarts: points in time are CLOCK_BOOTTIME plus
    /// this offset, in nanoseconds.
    Axis {
        /// The boot of the scheduler's host for which the offset holds.
        boot: [u8; 16],
        offset_ns: u64,
    },
    /// A user's usage in an account; it replaces the earlier value.
    Charged { account: String, uid: u32, consumed: super::AccountUsage, gpu_ms: u64 },
    /// Budgets with this period count usage from here on. `first_day` is a date such as 20270301.
    PeriodBegan { period: super::BudgetPeriod, first_day: u32 },
    /// A kernel ([`super::SchedulingInfo::kernel`]) took `ns` for this many cells per core.
    Timed { kernel: u64, cells: u64, ns: u64 },
    /// An ended job is removed from the state.
    Forgotten { job: JobId },
    /// An allocation without a job. Only read: the scheduler's start ends it.
    Allocation {
        /// The allocation's number, from the same sequence as job numbers.
        allocation: JobId,
        /// The client's idempotency key: the same key means the same allocation.
        key: [u8; 16],
        uid: u32,
        resource_request: Arc<AllocationRequest>,
    },
    /// An allocation holds these CPUs of a node.
    AllocationHolds {
        allocation: JobId,
        node: NodeId,
        cpus: CpuSet,
        devices: Vec<crate::GresDevice>,
        /// `None` in the journals of earlier releases: the memory is the cores' share.
        share: Option<super::HoldingShare>,
    },
    /// A task of an array has this allocation, and runs on its first node. Empty: the allocation has ended.
    TaskHolds { job: JobId, subtask: SubtaskId, holdings: Vec<super::NodeHolding> },
    /// A script's allocation releases a failed node, and waits for another.
    AllocationDrops { allocation: JobId, node: NodeId },
    /// An allocation holds everything it requested: its time limit counts from here.
    AllocationBegan {
        allocation: JobId,
        /// Start time on the scheduler's axis, in ns.
        at: u64,
    },
    /// Nothing new starts in an allocation; it ends with the last job in it.
    AllocationFreed { allocation: JobId },
    /// An allocation's cores are free again, and it is removed from the state.
    AllocationEnded { allocation: JobId },
    /// A node registered for the first time.
    NodeSeen {
        /// The node's number, never reused.
        node: NodeId,
        name: String,
    },
    /// A node registered with other hardware than before. Jobs are admitted by this size while the node is away.
    NodeSized { node: NodeId, size: super::NodeSize },
    /// A node is up, and may be given work.
    NodeUp { node: NodeId },
    /// A node's lease has ended: no process of dc runs there.
    NodeLost { node: NodeId },
    /// Ties a node's name to the dcd with this state directory: any other dcd is rejected until the node is
    /// lost.
    NodeHome {
        node: NodeId,
        /// The state directory's random number.
        home: [u8; 16],
    },
    /// A lost node is gone for good, and is removed from the state.
    NodeForgotten { node: NodeId },
    /// From here on nodes may hold leases of this length: a restarted scheduler waits that long for them,
    /// whatever its configuration says then.
    LeaseTold {
        /// The longest lease, in ns.
        lease_ns: u64,
    },
    /// An operator drains a node (nothing new starts there), or puts it back into use.
    NodeDrain { node: NodeId, drain: bool, reason: String },
    /// The jobs that can save leave a drained node, until it is put back into use.
    MoveOrdered { node: NodeId },
    /// A step in a job's move to other nodes, or to a later time.
    MoveNoted { job: JobId, note: MoveNote },
    /// A change of what operators or power saving have set for a queue, a node or a job.
    Control { record: super::control::ControlRecord },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveNote {
    /// The job starts in a gap of the schedule, whose length is the time limit of this run.
    GapTaken { length_ns: u64 },
    /// The job has shown that it saves, so the end of a gap does not end it.
    CanSave,
    /// The job, or one of its subtasks, is stopped in order to continue from its checkpoints.
    Stopped {
        subtask: Option<SubtaskId>,
        cause: MoveCause,
        /// Time on the scheduler's axis, in ns.
        at: u64,
        /// The cores that the job has until then.
        cores: u64,
    },
    /// The job has got cores for those that it left on a drained node, and is no longer ahead of the queue.
    Arrived,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveCause {
    Drain,
    GapEnd,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopNote {
    /// The script has learned without a signal that it is being stopped: however this attempt ends, it counts as
    /// stopped.
    Known { subtask: SubtaskId, attempt: Attempt },
    /// The array task is cancelled, unless this attempt ended before it was signalled.
    Cancelled { subtask: SubtaskId, attempt: Attempt },
    /// The victim of the latest preemption of this subtask, or of the whole job, had already ended when it was
    /// signalled.
    EndedFirst { subtask: Option<SubtaskId> },
}

/// Shifts a past time by the correction of a [`ClusterRecord::AxisGap`]. 0 means never and is unchanged.
#[must_use]
pub fn correct_for_axis_gap(at: u64, until: u64, error_ns: i64) -> u64 {
    if (1..until).contains(&at) { at.saturating_add_signed(error_ns).clamp(1, until) } else { at }
}
