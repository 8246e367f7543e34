//! dcrun's events as JSON, one object a line. The only list of events and fields; see docs/formats/json-events.md.

use dc_model::{Block, CpuSet, Outcome, Restart};
use serde::Serialize;

/// The version of all objects.
pub const VERSION: u8 = 1;

/// One object without its version and time.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event<'a> {
    /// The job as a whole, before it runs.
    Plan {
        name: &'a str,
        host: &'a str,
        cores: u32,
        lanes: u32,
        /// Subtasks that can run at once.
        slots: u32,
        subtasks_total: u32,
        cells_total: u64,
        /// Cost of the most expensive subtask over the mean of those with a cost.
        balance: f64,
        /// Predicted run time, in units of one core's time for a cell.
        makespan: u64,
        /// The ideal time over the predicted one.
        efficiency: f64,
        /// A number of blocks with a shorter predicted run time.
        better_split: Option<u32>,
        /// Prediction from earlier runs, if there were any.
        predicted: Option<Predicted>,
    },
    /// The machine of a plan, and the load of its cores.
    Machine {
        host: &'a str,
        /// The variable that describes it; none for the machine dcrun runs on.
        described_by: Option<&'a str>,
        packages: Vec<MachinePackage>,
        /// NUMA nodes without a core that may be used.
        memory_only: Vec<MachineMemory>,
        /// CPUs that are offline, hidden or not allowed.
        left_out: Vec<u32>,
    },
    /// One subtask, before anything runs.
    Subtask {
        id: u32,
        /// Its name, or its number.
        name: String,
        cells: u64,
        /// Columns x0 to x1, rows y0 to y1; none when it was not cut from a domain.
        block: Option<[u32; 4]>,
        /// The rank it should run in; none when it costs nothing.
        rank: Option<u32>,
        /// The CPUs it should run on; empty when it is not bound.
        cpus: Vec<u32>,
        /// Predicted time, in ns.
        predicted_ns: Option<u64>,
        /// The node it should run on, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<&'a str>,
    },
    /// The job begins, or goes on.
    Job {
        spool: &'a str,
        uuid: &'a str,
        pid: u32,
        /// Which run of the job this is: 1, 2 …
        epoch: u64,
        /// Subtasks that earlier runs completed.
        completed: u64,
        /// Its number in its cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
    },
    Started {
        subtask: u32,
        attempt: u32,
        rank: u32,
        pid: u32,
        /// The CPUs it is bound to; empty when it is not.
        cpus: Vec<u32>,
        /// The checkpoint it goes on from.
        from: Option<Checkpoint>,
        /// Its node, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<&'a str>,
    },
    /// An attempt ended, in whatever way.
    Ended {
        subtask: u32,
        attempt: u32,
        rank: u32,
        /// The exit status that a shell would show.
        status: u8,
        /// The signal that ended it.
        signal: Option<u8>,
        /// Whether dc had signalled it before.
        stopped: bool,
        /// How long it ran, in ns.
        ran_ns: u64,
        /// Its node, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<&'a str>,
    },
    /// An attempt failed by itself.
    Failed {
        subtask: u32,
        attempt: u32,
        rank: u32,
        /// The exit status that a shell would show.
        status: u8,
        /// Whether the kernel killed it for want of memory.
        out_of_memory: bool,
        /// The newest checkpoint it left.
        checkpoint: Option<Checkpoint>,
        /// Whether the subtask is tried again.
        retry: bool,
        /// Its node, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<&'a str>,
    },
    /// A subtask will be started again.
    Restart {
        subtask: u32,
        attempt: u32,
        /// The checkpoint it should go on from.
        from: Option<Checkpoint>,
    },
    /// How far the job is.
    Progress {
        done: u64,
        running: u64,
        subtasks_total: u64,
        cells_done: u64,
        cells_total: u64,
        /// Predicted time to the end, in ns.
        left_ns: Option<u64>,
        /// Attempts that were started again.
        restarts: u64,
    },
    Stopping {
        reason: &'a str,
    },
    /// All ranks that run are sent a signal, and go on.
    Signal {
        signal: u8,
    },
    Starter {
        pid: u32,
    },
    /// The starter died, and its ranks with it.
    StarterLost {
        pid: i32,
    },
    /// Results have come from the nodes of a cluster.
    Gathered {
        /// `mpi` or `direct`.
        how: &'a str,
        results: u64,
        bytes: u64,
        nodes: u64,
        /// The dcgather that has brought them.
        program: Option<&'a str>,
        /// Why they did not come by MPI, if that was chosen.
        why: Option<&'a str>,
        took_ns: u64,
    },
    /// An item has killed its worker too often.
    SetAside {
        /// From 0 on.
        item: u64,
        why: &'a str,
    },
    /// The counts of a run with items, at its end.
    Items {
        read: u64,
        /// With those from the log.
        answered: u64,
        from_log: u64,
        set_aside: u64,
        /// Of workers.
        deaths: u64,
        /// The most at a time.
        workers: u64,
    },
    /// The merged file is in place.
    Merged {
        file: &'a str,
    },
    /// A job of this user on this machine, by `--list`.
    Past {
        uuid: &'a str,
        /// `running`, `done`, `interrupted`, `failed` or `unknown`.
        state: &'a str,
        done: Option<u64>,
        subtasks_total: Option<u64>,
        /// When its last run began, in seconds since 1970.
        began_unix_s: i64,
        ended_unix_s: Option<i64>,
        directory: &'a str,
        /// The job's directory, if it still exists.
        spool: Option<&'a str>,
        command: &'a str,
        /// The job's number, if a scheduler has its state.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
    },
    /// The job's report: sent before the end of a run in which anything ran, and by `--report`.
    Report {
        /// `running`, `done`, `interrupted` or `failed`.
        state: &'a str,
        /// Where its last run was.
        host: &'a str,
        runs: u64,
        subtasks_total: u32,
        done: u64,
        /// From the start of each run to the end of its last rank.
        wall_ns: u64,
        /// The wall time predicted before the first run.
        predicted_ns: Option<u64>,
        /// Cost of the most expensive subtask over the mean, in cells.
        balance: f64,
        /// Run time of the longest subtask over the mean; none for an MPI job without a measurement.
        balance_time: Option<f64>,
        /// Core time used over core time that ranks could have used.
        efficiency: f64,
        cores: u32,
        /// Cores that ranks could hold at once.
        usable: u32,
        /// The time that ranks held cores, each core counted.
        core_ns: u64,
        core_hours: f64,
        /// The wasted part of `core_ns`.
        lost_ns: u64,
        /// Attempts that failed or were given up.
        attempts_lost: u64,
        /// Lost attempts whose run time is unknown.
        unmeasured: u64,
        /// Attempts that were started again after a failure.
        restarts: u64,
        /// How requests for memory and time have changed.
        resized: Option<dc_client::report::Resized>,
        /// The subtask that took longest.
        slowest: Option<SlowestObject>,
    },
    /// A split by the measured times would be faster.
    Learned {
        split: &'a str,
        predicted_ns: u64,
        saved_ns: u64,
    },
    /// A line of dcrun's own, where events go to standard error.
    Message {
        text: &'a str,
    },
    /// A rank's standard error, where events go there: a line with its end, or a part of one.
    Output {
        subtask: u32,
        attempt: u32,
        rank: u32,
        text: &'a str,
    },
    /// The last object of a run.
    End {
        status: u8,
        /// Subtasks done, in this run and before.
        done: u64,
        /// Subtasks that failed for good.
        failed: u64,
        /// Attempts that were started again.
        restarts: u64,
        /// Whether the job's directory is still there, to be resumed.
        kept: bool,
    },
}

/// A package of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct MachinePackage {
    pub package: u32,
    /// The cells of its cores.
    pub cells_total: u64,
    /// Its NUMA domains, as far as they lie in it.
    pub domains: Vec<MachineDomain>,
}

/// A NUMA domain of a package.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct MachineDomain {
    pub numa: u32,
    /// Its memory; 0 where that is not known.
    pub memory_bytes: u64,
    /// The cells of its cores.
    pub cells_total: u64,
    /// Its cores that may be used.
    pub cores: Vec<MachineCore>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct MachineCore {
    pub core: u32,
    /// Its CPUs, by the OS's numbers.
    pub cpus: Vec<u32>,
    /// The number of its last-level cache.
    pub cache: u32,
    /// The rank of its first subtask; none where it is idle.
    pub rank: Option<u32>,
    /// Its subtasks, one after another or, with more ranks than cores, at a time.
    pub subtasks_total: usize,
    /// Their cells; those of a subtask with several cores are spread over them.
    pub cells_total: u64,
}

/// A NUMA node without cores.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct MachineMemory {
    pub numa: u32,
    pub memory_bytes: u64,
    pub kind: Option<String>,
    /// Domains to whose cores it is local, by the OS's node numbers.
    pub near: Vec<u32>,
}

/// The prediction from earlier runs of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Predicted {
    /// Time to the end, in ns.
    pub makespan_ns: u64,
    /// Time of all cores together, in ns.
    pub core_ns: u64,
    /// Which runs it is based on: `same`, `other_arguments`, `other_node`.
    pub source: &'static str,
    pub observations: u64,
    /// When the last of them ran, in seconds since 1970.
    pub last_unix_s: u64,
}

/// The subtask that took longest.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SlowestObject {
    pub subtask: u32,
    /// Its name, or its number.
    pub name: Option<String>,
    /// How long it ran, in ns.
    pub ran_ns: u64,
    /// Run time expected from the other subtasks' time per cell, in ns.
    pub expected_ns: Option<u64>,
    /// Actual over expected time of the other subtasks on its core.
    pub core_ratio: Option<f64>,
    /// `cells`, `core`, `subtask`, `alone` or `unknown`.
    pub why: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Checkpoint {
    /// The attempt that wrote it.
    pub attempt: u32,
    pub step: u64,
}

impl From<Restart> for Checkpoint {
    fn from(from: Restart) -> Self {
        Self { attempt: from.attempt.0, step: from.step }
    }
}

#[derive(Serialize)]
struct Object<'a> {
    v: u8,
    #[serde(flatten)]
    event: &'a Event<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    t_ns: Option<u64>,
}

/// One object as a line. `t_ns` is the time since the start of the run; plans have none.
#[must_use]
pub fn line(event: &Event<'_>, t_ns: Option<u64>) -> Vec<u8> {
    // Plain structures into memory: this cannot fail.
    let mut line = serde_json::to_vec(&Object { v: VERSION, event, t_ns }).unwrap_or_default();
    line.push(b'\n');
    line
}

/// A block as an array.
#[must_use]
pub fn block(block: Block) -> [u32; 4] {
    [block.x0, block.y0, block.x1, block.y1]
}

#[must_use]
pub fn cpus(cpus: &CpuSet) -> Vec<u32> {
    cpus.iter().collect()
}

/// The signal that ended an attempt.
#[must_use]
pub fn signal(outcome: Outcome) -> Option<u8> {
    match outcome {
        Outcome::Signalled(signal) => Some(signal),
        _ => None,
    }
}

#[cfg(test)]
#[path = "events_tests.rs"]
mod tests;
