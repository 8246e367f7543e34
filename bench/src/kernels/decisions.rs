//! The core of the cluster's scheduler with simulated nodes and no disk: measures the cost of its decisions,
//! in a process of its own, so that its memory can be measured.

use crate::statistics::SortedSample;
use dc_job::job::{JobSpec, SubtaskNeed};
use dc_model::cluster::ResourceRequest;
use dc_model::cluster::node::NodeIncarnation;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{Attempt, JobUuid, Outcome, SubtaskId, Topology};
use dcsched::daemon::HugePageCollapser;
use dcsched_core::cluster::{
    Cluster, ClusterAction, ClusterConfig, ClusterEvent, DecodedSubmission, JobId, JobSubmission, NodeId,
    NodeRegistration,
};
use nix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

pub const NODES: u32 = 1000;
pub const CORES: u32 = 128;

/// Reports handled between two syncs of the journal.
const REPORTS_PER_SYNC: u64 = 16;
/// The run time reported for each subtask, in ns.
const RAN_NS: u64 = 1_000_000_000;

/// CPU time of this thread, which other load on the machine does not affect.
pub fn cpu_ns() -> u64 {
    let now = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default();
    now.as_nanos() as u64
}

pub fn resident_mib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
    kib.and_then(|kib| kib.trim().parse::<f64>().ok()).map_or(f64::NAN, |kib| kib / 1024.0)
}

/// A simulated job record: the number of subtasks, padded to the usual size of a record.
fn record(subtasks: u64) -> Arc<[u8]> {
    let mut bytes = subtasks.to_le_bytes().to_vec();
    bytes.resize(3000, 0);
    bytes.into()
}

fn spec_of(_: &ResourceRequest, record: &[u8]) -> Option<JobSpec> {
    let subtasks = u64::from_le_bytes(record.get(..8)?.try_into().ok()?);
    let need =
        |n: u64| SubtaskNeed { cells: 1000 + n.wrapping_mul(2_654_435_761) % 9000, cores: 1, mem_bytes: 0 };
    let ranks = subtasks.min(u64::from(NODES * CORES)) as u32;
    let none = Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() };
    let plain = JobSpec::with_defaults((0..subtasks).map(need).collect(), ranks);
    Some(JobSpec { topology: none, releases_cores: true, ..plain })
}

struct DecisionBench {
    core: Cluster,
    now_ns: u64,
    seq: u64,
    wants_sync: bool,
    running: Vec<(NodeId, JobId, SubtaskId, Attempt)>,
    uuids: BTreeMap<JobId, JobUuid>,
    ended: u64,
    records: u64,
    actions: Vec<ClusterAction>,
    steps_ms: Vec<f32>,
    /// Huge pages are used as in the daemon.
    huge_pages: HugePageCollapser,
}

impl DecisionBench {
    fn new() -> Self {
        let config = ClusterConfig { client_lost_ns: u64::MAX, ..ClusterConfig::default() };
        Self {
            core: Cluster::new(config).with_spec_decoder(spec_of),
            now_ns: 0,
            seq: 0,
            wants_sync: false,
            running: Vec::new(),
            uuids: BTreeMap::new(),
            ended: 0,
            records: 0,
            actions: Vec::new(),
            steps_ms: Vec::new(),
            huge_pages: HugePageCollapser::from_current_heap_end(),
        }
    }

    fn step(&mut self, event: ClusterEvent) {
        let start = cpu_ns();
        self.core.step(self.now_ns, event, &mut self.actions);
        self.steps_ms.push((cpu_ns() - start) as f32 / 1e6);
        for action in self.actions.drain(..) {
            match action {
                ClusterAction::Append { seq, .. } => (self.seq, self.records) = (seq, self.records + 1),
                ClusterAction::Sync => self.wants_sync = true,
                ClusterAction::Accepted { job, uuid, .. } => drop(self.uuids.insert(job, uuid)),
                ClusterAction::Launch { node, job, subtask, attempt, .. } => {
                    self.running.push((node, job, subtask, attempt));
                }
                ClusterAction::Ended { .. } => self.ended += 1,
                _ => {}
            }
        }
    }

    /// Simulates the journal's sync: everything decided becomes durable, as long as a sync is requested.
    fn sync(&mut self) {
        self.huge_pages.collapse_new_pages();
        while std::mem::take(&mut self.wants_sync) {
            let seq = self.seq;
            self.step(ClusterEvent::Durable { seq });
        }
    }

    /// Statistics of the steps since the last call; `count` is the number of items they handled.
    fn take_statistics(&mut self, count: u64) -> Value {
        let mib = resident_mib();
        let steps: Vec<f64> = std::mem::take(&mut self.steps_ms).into_iter().map(f64::from).collect();
        let us = steps.iter().sum::<f64>() * 1000.0 / count as f64;
        let steps = SortedSample::new(steps);
        let [p50, p99, p999] = [50.0, 99.0, 99.9].map(|percent| steps.percentile(percent));
        json!({ "us": us, "p50_ms": p50, "p99_ms": p99, "p999_ms": p999, "max_ms": steps.max(), "mib": mib })
    }

    /// CPU time of a snapshot in the scheduler's main loop.
    fn snapshot_ms(&self) -> f64 {
        let start = cpu_ns();
        let state = self.core.tables().snapshot();
        let ms = (cpu_ns() - start) as f64 / 1e6;
        drop(state);
        ms
    }

    fn submit(&mut self, jobs: u64, subtasks: u64) {
        for number in 1..=jobs {
            let (resource_request, record) =
                (ResourceRequest { detached: true, ..ResourceRequest::default() }, record(subtasks));
            let mut uuid = [0; 16];
            uuid[..8].copy_from_slice(&number.to_be_bytes());
            let Some(decoded) = spec_of(&resource_request, &record).map(DecodedSubmission::from_spec) else {
                continue;
            };
            let (uuid, key, resource_request) = (JobUuid(uuid), uuid, Box::new(resource_request));
            let job = Box::new(JobSubmission { uuid, key, uid: 1, resource_request, record, decoded });
            self.step(ClusterEvent::Submit { request: number, job });
            if number % 100 == 0 {
                self.sync();
            }
        }
        self.sync();
    }

    fn register(&mut self) {
        for number in 1..=NODES {
            self.step(ClusterEvent::Registered(Box::new(NodeRegistration {
                name: format!("n{number}"),
                incarnation: NodeIncarnation { boot_id: [1; 16], start_count: 1, state_dir_id: [1; 16] },
                uptime_ns: 0,
                topology: Topology::uniform(CORES, 16, 64),
                speed_permille: 0,
                memory_max_bytes: 0,
                devices: Vec::new(),
            })));
            self.step(ClusterEvent::ListingComplete { node: NodeId(number) });
            if number % 10 == 0 {
                self.sync();
            }
        }
        self.sync();
    }

    /// Runs all subtasks to their end; returns how many there were.
    fn run(&mut self) -> u64 {
        let mut done = 0;
        while !self.running.is_empty() {
            // A pseudo-random choice, so that nodes become free in no particular order.
            let at = (done as usize).wrapping_mul(7919) % self.running.len();
            let (node, job, subtask, attempt) = self.running.swap_remove(at);
            let report = Box::new(FromStarter::Ended(EndReport {
                subtask,
                attempt,
                outcome: Outcome::Exited(0),
                ran_ns: RAN_NS,
                stopped: false,
                checkpoint: None,
                progress_cells: 0,
                result: None,
                oom_seen: false,
                usage: Default::default(),
            }));
            let Some(job) = self.uuids.get(&job).copied() else { continue };
            done += 1;
            self.now_ns += RAN_NS / u64::from(NODES * CORES);
            self.step(ClusterEvent::StarterReport { node, job, starter: 1, seq: done, report });
            if done.is_multiple_of(REPORTS_PER_SYNC) || self.running.is_empty() {
                self.sync();
            }
        }
        done
    }
}

pub fn run(jobs: u64, subtasks: u64) -> ExitCode {
    let mut world = DecisionBench::new();
    let mib_before = resident_mib();
    world.step(ClusterEvent::Start);
    world.submit(jobs, subtasks);
    let submitted = world.take_statistics(jobs);
    let queued_ms = world.snapshot_ms();
    world.register();
    let registered = world.take_statistics(u64::from(NODES));
    let running_ms = world.snapshot_ms();
    let done = world.run();
    let ran = world.take_statistics(done);
    if (done, world.ended) != (jobs * subtasks, jobs) {
        eprintln!("dc-bench decisions: {done} subtasks and {} jobs have ended", world.ended);
        return ExitCode::FAILURE;
    }
    let records = world.records as f64 / done as f64;
    println!(
        "{}",
        json!({
            "submitted": submitted, "registered": registered, "ran": ran, "records_a_subtask": records,
            "mib_before": mib_before, "snapshot_ms": [queued_ms, running_ms],
        })
    );
    ExitCode::SUCCESS
}
