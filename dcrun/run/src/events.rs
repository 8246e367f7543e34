//! dcrun's `--json` events, one object per line. This file defines all events and fields; see docs/formats/json-events.md.

use crate::measured_run::MeasuredRun;
use dc_model::{CpuSet, GridBlock, Outcome, Restart};
use serde::Serialize;

/// The schema version, written as `v` in every event.
pub(crate) const EVENT_SCHEMA_VERSION: u8 = 1;

/// A JSON event, without the version and timestamp that all events share.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum JsonEvent<'a> {
    /// Summary of the job's plan, before it runs.
    Plan {
        name: &'a str,
        host: &'a str,
        cores: u32,
        lanes: u32,
        /// Subtasks that can run at once.
        slots: u32,
        subtasks_total: u32,
        cells_total: u64,
        /// The cost of the most expensive subtask divided by the mean of all nonzero costs.
        balance: f64,
        /// Predicted run time, in units of one core's time for a cell.
        makespan: u64,
        /// The ideal run time divided by the predicted one.
        efficiency: f64,
        /// A number of domain blocks with a shorter predicted run time than the requested one.
        better_split: Option<u32>,
        /// Prediction from earlier runs, if there were any.
        predicted: Option<PredictionJson>,
    },
    /// The machine that a plan was made for, and the load on its cores.
    Machine {
        host: &'a str,
        /// The environment variable that describes the machine; `None` for the machine dcrun runs on.
        described_by: Option<&'a str>,
        packages: Vec<MachinePackage>,
        /// NUMA nodes without a core that may be used.
        memory_only: Vec<MachineMemory>,
        /// CPUs that are offline, hidden or not allowed.
        left_out: Vec<u32>,
    },
    /// The plan for one subtask.
    Subtask {
        id: u32,
        /// The subtask's name, or else its number.
        name: String,
        cells: u64,
        /// Columns x0 to x1, rows y0 to y1; `None` if the subtask was not cut from a domain.
        block: Option<[u32; 4]>,
        /// The planned rank; `None` for a subtask of zero cost.
        rank: Option<u32>,
        /// The planned CPUs; empty if the subtask is unbound.
        cpus: Vec<u32>,
        /// Predicted time, in ns.
        predicted_ns: Option<u64>,
        /// The planned node, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<&'a str>,
    },
    /// The job starts or resumes.
    Job {
        spool: &'a str,
        uuid: &'a str,
        pid: u32,
        /// Which run of the job this is: 1, 2 …
        epoch: u64,
        /// Subtasks that earlier runs completed.
        completed: u64,
        /// The job id, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
    },
    Started {
        subtask: u32,
        attempt: u32,
        rank: u32,
        pid: u32,
        /// The CPUs that the attempt is bound to; empty if unbound.
        cpus: Vec<u32>,
        /// The checkpoint that the attempt resumes from.
        from: Option<CheckpointJson>,
        /// The attempt's node, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<&'a str>,
    },
    /// An attempt ended, successfully or not.
    Ended {
        subtask: u32,
        attempt: u32,
        rank: u32,
        /// The exit status that a shell would show.
        status: u8,
        /// The signal that killed the attempt.
        signal: Option<u8>,
        /// Whether dc had signalled the attempt to stop.
        stopped: bool,
        /// The attempt's run time, in ns.
        ran_ns: u64,
        /// The attempt's node, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<&'a str>,
    },
    /// An attempt failed without dc having stopped it.
    Failed {
        subtask: u32,
        attempt: u32,
        rank: u32,
        /// The exit status that a shell would show.
        status: u8,
        /// Whether the OOM killer ended the attempt.
        out_of_memory: bool,
        /// The attempt's newest checkpoint.
        checkpoint: Option<CheckpointJson>,
        /// Whether the subtask is tried again.
        retry: bool,
        /// The attempt's node, in a cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<&'a str>,
    },
    /// A subtask will be started again.
    Restart {
        subtask: u32,
        attempt: u32,
        /// The checkpoint to resume from.
        from: Option<CheckpointJson>,
    },
    /// The job's progress.
    Progress {
        done: u64,
        running: u64,
        subtasks_total: u64,
        cells_done: u64,
        cells_total: u64,
        /// Predicted time to the end, in ns.
        left_ns: Option<u64>,
        /// Number of restarted attempts.
        restarts: u64,
    },
    Stopping {
        reason: &'a str,
    },
    /// A signal is sent to all running ranks, without stopping the job.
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
    /// Results were gathered from the nodes of a cluster.
    Gathered {
        /// How the results were transferred: `mpi` or `direct`.
        how: &'a str,
        results: u64,
        bytes: u64,
        nodes: u64,
        /// Path of the dcgather that transferred the results.
        program: Option<&'a str>,
        /// Why the MPI transfer failed, if MPI was chosen.
        why: Option<&'a str>,
        took_ns: u64,
    },
    /// An item is skipped because it killed its worker too often.
    SetAside {
        /// The item's number, counted from 0.
        item: u64,
        why: &'a str,
    },
    /// Final counts of an `--items` run.
    Items {
        read: u64,
        /// Answered items, including those answered from the log.
        answered: u64,
        from_log: u64,
        set_aside: u64,
        /// Number of worker deaths.
        deaths: u64,
        /// Peak number of concurrent workers.
        workers: u64,
    },
    /// The merged file is complete.
    Merged {
        file: &'a str,
    },
    /// One line of `--list`: a job of this user on this machine.
    Past {
        uuid: &'a str,
        /// `running`, `done`, `interrupted`, `failed` or `unknown`.
        state: &'a str,
        done: Option<u64>,
        subtasks_total: Option<u64>,
        /// Start of the job's last run, in seconds since 1970.
        began_unix_s: i64,
        ended_unix_s: Option<i64>,
        started: Option<String>,
        started_ms: u64,
        ended: Option<String>,
        ended_ms: Option<u64>,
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
        /// The host of the job's last run.
        host: &'a str,
        runs: u64,
        subtasks_total: u32,
        done: u64,
        /// From the start of each run to the end of its last rank.
        wall_ns: u64,
        /// The wall time predicted before the first run.
        predicted_ns: Option<u64>,
        /// The cost in cells of the most expensive subtask divided by the mean.
        balance: f64,
        /// Run time of the longest subtask over the mean; none for an MPI job without a measurement.
        balance_time: Option<f64>,
        /// The core time used divided by the core time that ranks could have used.
        efficiency: f64,
        cores: u32,
        /// Cores that ranks could hold at once.
        usable: u32,
        /// Time for which ranks held cores, summed over the cores.
        core_ns: u64,
        core_hours: f64,
        /// The wasted part of `core_ns`.
        lost_ns: u64,
        /// Attempts that failed or were abandoned.
        attempts_lost: u64,
        /// Lost attempts whose run time is unknown.
        unmeasured: u64,
        /// Attempts that were started again after a failure.
        restarts: u64,
        /// How often `--rebalance` has divided the subtasks anew.
        rebalances: u64,
        /// How requests for memory and time have changed.
        resized: Option<dc_client::report::RequestResizeSummary>,
        /// The subtask that took longest.
        slowest: Option<SlowestSubtaskJson>,
        usage: Option<&'a MeasuredRun>,
    },
    /// From `--report`, for a cluster's job without the figures of `Report`, such as a script.
    JobReport {
        id: &'a str,
        name: &'a str,
        state: &'a str,
        status: Option<u64>,
        cause: &'a str,
        usage: &'a MeasuredRun,
    },
    /// A waiting subtask is cut down to `block`, and the new subtask `rest` gets its other cells.
    Split {
        subtask: u32,
        block: [u32; 4],
        rest: u32,
        rest_block: [u32; 4],
    },
    /// An MPI job restarts with its subtasks divided anew.
    Rebalanced {
        /// The longest time of a rank outside MPI over the mean.
        balance_time: f64,
        /// The part of the time that this is expected to save.
        gain: f64,
    },
    /// A node took `slowdown` times as long as the median node for the same work.
    SlowNode {
        node: &'a str,
        slowdown: f64,
    },
    /// Splitting the domain by the measured times would make the next run faster.
    Learned {
        split: &'a str,
        predicted_ns: u64,
        saved_ns: u64,
    },
    /// A message from dcrun, when events go to stderr.
    Message {
        text: &'a str,
    },
    /// A line or partial line of a rank's stderr, when events go to stderr.
    Output {
        subtask: u32,
        attempt: u32,
        rank: u32,
        text: &'a str,
    },
    /// The last event of a run.
    End {
        status: u8,
        /// Subtasks done, in this run and before.
        done: u64,
        /// Subtasks that failed permanently.
        failed: u64,
        /// Number of restarted attempts.
        restarts: u64,
        /// Whether the job's directory was kept for a resume.
        kept: bool,
    },
}

/// A CPU package in the `machine` event.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct MachinePackage {
    pub package: u32,
    /// Cells assigned to the package's cores.
    pub cells_total: u64,
    /// The NUMA domains, restricted to this package.
    pub domains: Vec<MachineDomain>,
}

/// A NUMA domain of a package.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct MachineDomain {
    pub numa: u32,
    /// The domain's memory; 0 if unknown.
    pub memory_bytes: u64,
    /// Cells assigned to the domain's cores.
    pub cells_total: u64,
    /// The usable cores of the domain.
    pub cores: Vec<MachineCore>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct MachineCore {
    pub core: u32,
    /// The core's CPUs, by OS index.
    pub cpus: Vec<u32>,
    /// Index of the core's last-level cache.
    pub cache: u32,
    /// The rank of the core's first subtask; `None` if the core is idle.
    pub rank: Option<u32>,
    /// Subtasks on this core. They run in sequence, or concurrently with more ranks than cores.
    pub subtasks_total: usize,
    /// Cells assigned to this core. A multi-core subtask's cells are spread over its cores.
    pub cells_total: u64,
}

/// A NUMA node without cores.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct MachineMemory {
    pub numa: u32,
    pub memory_bytes: u64,
    pub kind: Option<String>,
    /// OS indexes of the NUMA domains that this memory is local to.
    pub near: Vec<u32>,
}

/// The prediction from earlier runs of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct PredictionJson {
    /// Time to the end, in ns.
    pub makespan_ns: u64,
    /// Time of all cores together, in ns.
    pub core_ns: u64,
    /// Which runs the prediction is based on: `same`, `other_arguments`, `other_node`.
    pub source: &'static str,
    pub observations: u64,
    /// Time of the latest observed run, in seconds since 1970.
    pub last_unix_s: u64,
}

/// The subtask that took longest.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) struct SlowestSubtaskJson {
    pub subtask: u32,
    /// The subtask's name, or else its number.
    pub name: Option<String>,
    /// The subtask's run time, in ns.
    pub ran_ns: u64,
    /// Run time expected from the other subtasks' time per cell, in ns.
    pub expected_ns: Option<u64>,
    /// The actual run time of the other subtasks on this subtask's core, divided by their expected time.
    pub core_ratio: Option<f64>,
    /// Why the subtask was slowest: `cells`, `core`, `subtask`, `alone` or `unknown`.
    pub why: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct CheckpointJson {
    /// The attempt that wrote the checkpoint.
    pub attempt: u32,
    pub step: u64,
}

impl From<Restart> for CheckpointJson {
    fn from(from: Restart) -> Self {
        Self { attempt: from.attempt.0, step: from.step }
    }
}

#[derive(Serialize)]
struct EventEnvelope<'a> {
    v: u8,
    #[serde(flatten)]
    event: &'a JsonEvent<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    t_ns: Option<u64>,
}

/// Encodes an event as one JSON line. `t_ns` is the time since the start of the run; plans have none.
#[must_use]
pub(crate) fn encode_json_line(event: &JsonEvent<'_>, t_ns: Option<u64>) -> Vec<u8> {
    // Serializing plain structs into memory cannot fail.
    let mut json_line =
        serde_json::to_vec(&EventEnvelope { v: EVENT_SCHEMA_VERSION, event, t_ns }).unwrap_or_default();
    json_line.push(b'\n');
    json_line
}

/// Converts a block to `[x0, y0, x1, y1]`.
#[must_use]
pub(crate) fn block_to_json(block: GridBlock) -> [u32; 4] {
    [block.x0, block.y0, block.x1, block.y1]
}

#[must_use]
pub(crate) fn cpus_to_json(cpus: &CpuSet) -> Vec<u32> {
    cpus.iter().collect()
}

/// The signal that ended an attempt.
#[must_use]
pub(crate) fn terminating_signal(outcome: Outcome) -> Option<u8> {
    match outcome {
        Outcome::Signalled(signal) => Some(signal),
        _ => None,
    }
}

#[cfg(test)]
#[path = "events_tests.rs"]
mod tests;
