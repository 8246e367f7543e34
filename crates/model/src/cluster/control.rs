//! What operators order for queues, nodes and running jobs, and the records of these orders and of power saving.

use super::{Hold, LabelLayout};
use crate::codec::{BoundedText, ByteFormat};
use crate::job::Array;
use crate::stored::StoredFormat;
use crate::wire::fields::{Labels, NodeNames, Numbers, Text};
use crate::{JobId, NodeId, SubtaskId, layouts};
use serde::{Deserialize, Serialize};

/// A queue's state, with the meaning that Slurm gives it for a partition.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum QueueState {
    #[default]
    Up,
    /// Jobs are accepted, and none starts.
    Down,
    /// No job is accepted, and those that wait start.
    Drain,
    /// No job is accepted, and none starts.
    Inactive,
}

impl QueueState {
    pub const KEYWORDS: [(&str, Self); 4] =
        [("up", Self::Up), ("down", Self::Down), ("drain", Self::Drain), ("inactive", Self::Inactive)];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        Self::KEYWORDS[self as usize].0
    }

    /// Reads a keyword in any case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::KEYWORDS.iter().find(|it| it.0.eq_ignore_ascii_case(text)).map(|it| it.1)
    }

    #[must_use]
    pub fn accepts_jobs(self) -> bool {
        matches!(self, Self::Up | Self::Down)
    }

    #[must_use]
    pub fn starts_jobs(self) -> bool {
        matches!(self, Self::Up | Self::Drain)
    }
}

/// How a node is emptied for its reboot.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum RebootMode {
    /// The node is drained, and the jobs that can save leave it.
    #[default]
    Move,
    /// The node is drained, and its jobs run to their ends.
    Drain,
    /// The node takes jobs until it happens to be idle.
    WhenIdle,
}

/// What becomes of a node that is back from its reboot.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum RebootNextState {
    /// The node takes jobs, unless it is drained.
    #[default]
    Unchanged,
    Resume,
    Down,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RebootOptions {
    pub mode: RebootMode,
    /// The most nodes that are out of service for reboots at a time. In an order, 0 stands for a tenth of its nodes.
    pub at_once: u32,
    pub next_state: RebootNextState,
    pub reason: String,
}

impl RebootOptions {
    /// How many of this many nodes reboot at a time.
    #[must_use]
    pub fn turns_for(&self, nodes: u32) -> u32 {
        if self.at_once > 0 { self.at_once } else { (nodes / 10).max(1) }
    }
}

/// An order of dcctl or scontrol. Where a list of queues or of nodes to reboot is empty, it stands for all.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OperatorOrder {
    SetQueueState {
        #[serde(with = "Labels")]
        queues: Vec<String>,
        state: QueueState,
    },
    SetNodesDown {
        #[serde(with = "NodeNames")]
        nodes: Vec<String>,
        #[serde(with = "Text::<1024>")]
        reason: String,
    },
    Reboot {
        #[serde(with = "NodeNames")]
        nodes: Vec<String>,
        options: RebootOptions,
    },
    CancelReboot {
        #[serde(with = "NodeNames")]
        nodes: Vec<String>,
    },
    Suspend {
        #[serde(deserialize_with = "Numbers::deserialize")]
        jobs: Vec<u64>,
        is_suspended: bool,
    },
    SetPower {
        #[serde(with = "NodeNames")]
        nodes: Vec<String>,
        is_on: bool,
    },
    /// Concerns those of an array's `tasks` that run.
    SuspendTasks { job: u64, tasks: Array, is_suspended: bool },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebootStage {
    /// The node takes jobs until its turn.
    Queued,
    Draining,
    /// The node was ordered to end the boot with this ID.
    Rebooting([u8; 16]),
    /// The node has refused to end this boot, or has not come back. It holds up others as if it were still rebooting.
    Failed([u8; 16]),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeReboot {
    pub stage: RebootStage,
    pub options: RebootOptions,
}

/// The state of a node that a site's commands start and stop.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum PowerState {
    #[default]
    On,
    Stopping,
    Off,
    Starting,
}

/// An operator's state of a queue. It holds for as long as dc.toml has the state that it replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueStateOverride {
    pub state: QueueState,
    pub configured: QueueState,
}

/// The content of a [`super::ClusterRecord::Control`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ControlRecord {
    /// `None`: dc.toml decides.
    QueueState {
        queue: String,
        set: Option<QueueStateOverride>,
    },
    /// No job may stay on a drained node, until it is resumed.
    NodeDown {
        node: NodeId,
    },
    /// `None`: the reboot is over, or cancelled.
    Reboot {
        node: NodeId,
        reboot: Option<NodeReboot>,
    },
    Power {
        node: NodeId,
        state: PowerState,
    },
    /// `since` is a time on the scheduler's axis; `None`: the job continues.
    Suspended {
        job: JobId,
        since: Option<u64>,
    },
    TasksHeld {
        job: JobId,
        subtasks: Vec<SubtaskId>,
        held: Hold,
    },
    TasksChanged {
        job: JobId,
        subtasks: Vec<SubtaskId>,
        change: TaskChange,
    },
    /// A restore has skipped so many job numbers of array tasks.
    TaskNumbersSkipped {
        count: u64,
    },
    /// The delay of a job's dependency on an array or task counts from `at`, a time on the scheduler's axis. `None`: a task
    /// is pending again.
    DelayBegan {
        job: JobId,
        after: super::After,
        at: Option<u64>,
    },
}

/// What happens to single tasks of an array. Times are on the scheduler's axis, and a limit of 0 is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskChange {
    /// The task's own time limit, which takes the place of its array's and of its gap.
    TimeLimit {
        seconds: u32,
    },
    GapTaken(TaskGap),
    /// The task has shown that it saves, so the end of its gap does not end it.
    CanSave,
    Suspended {
        since: u64,
    },
    /// The task continues. `ns` are taken off its run time.
    Continued {
        ns: u64,
    },
    /// The task's allocation has got another node for a lost one.
    NodeReplaced,
    /// `--retry-mem` has raised the array's memory while the task runs with less.
    MemoryRaised,
    /// A user has asked that the task's attempt be stopped, and that the task run again.
    Requeued,
    /// The next record ends the task's attempt. Its gap, suspension and other marks are dropped, and its time limit stays.
    RunEnded,
}

/// A gap in the schedule in which a task runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TaskGap {
    pub length_s: u32,
    pub end: u64,
    /// The task's time limit without the gap.
    pub whole_s: u32,
}

layouts! { [F: ByteFormat] F;
    enum QueueState: u8, "state of a queue" { 0 => Up, 1 => Down, 2 => Drain, 3 => Inactive }
    enum RebootMode: u8, "mode of a reboot" { 0 => Move, 1 => Drain, 2 => WhenIdle }
    enum RebootNextState: u8, "state after a reboot" { 0 => Unchanged, 1 => Resume, 2 => Down }
    struct RebootOptions { mode, at_once, next_state, reason: BoundedText<1024> }
}

layouts! { StoredFormat;
    enum RebootStage: u8, "stage of a reboot" { 0 => Queued, 1 => Draining, 2 => Rebooting(boot), 3 => Failed(boot) }
    struct NodeReboot { stage, options }
    enum PowerState: u8, "power state" { 0 => On, 1 => Stopping, 2 => Off, 3 => Starting }
    struct QueueStateOverride { state, configured }
    enum ControlRecord: u8, "control record" {
        1 => QueueState { queue: LabelLayout, set },
        2 => NodeDown { node },
        3 => Reboot { node, reboot },
        4 => Power { node, state },
        5 => Suspended { job, since },
        6 => TasksHeld { job, subtasks, held },
        7 => TasksChanged { job, subtasks, change }, 8 => TaskNumbersSkipped { count },
        9 => DelayBegan { job, after, at },
    }
    enum TaskChange: u8, "change of tasks" {
        1 => TimeLimit { seconds }, 2 => GapTaken(gap), 3 => CanSave, 4 => Suspended { since }, 5 => Continued { ns },
        6 => NodeReplaced, 7 => RunEnded, 8 => MemoryRaised, 9 => Requeued,
    }
    struct TaskGap { length_s, end, whole_s }
}
