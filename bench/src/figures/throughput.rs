//! Short scripts, and an array with a prolog and an epilog, beside a real Slurm that is tuned for throughput.
//! `throughput.sh` takes the measurements.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_integration::site::BatchSite;
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{ClusterSpec, TestCluster};
use serde_json::{Value, json};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(900);
const NODES: usize = 3;
/// Slurm fills free cores about once a second, so few cores would limit its rate.
const CORES: usize = 64;
/// Slurm schedules without delay and logs only errors. The test site has no accounting and no control groups.
const SLURM_TUNING: &str = "\
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1,default_queue_depth=1000
SlurmctldDebug=error
SlurmdDebug=error
MinJobAge=2
MessageTimeout=60";

struct Workload {
    /// The word by which `throughput.sh` chooses this workload.
    kind: &'static str,
    title: &'static str,
    jobs: u32,
    slurm_conf: &'static str,
    node_keys: &'static str,
    target: BenchTarget,
}

const WORKLOADS: [Workload; 2] = [
    Workload {
        kind: "scripts",
        title: "short scripts",
        jobs: 2000,
        slurm_conf: "",
        node_keys: "",
        target: BenchTarget::at_most("short scripts, dc / Slurm", 0.25),
    },
    Workload {
        kind: "array",
        title: "tasks of an array with a prolog and an epilog",
        jobs: 1000,
        slurm_conf: "Prolog=/bin/true\nEpilog=/bin/true",
        node_keys: "prolog = '/bin/true'\nepilog = '/bin/true'",
        target: BenchTarget::at_most("the array, dc / Slurm", 1.0),
    },
];

impl Workload {
    /// Starts the site under dc and under Slurm. Reports a skip and returns `None` if that is impossible.
    fn start_sites(&self) -> Option<(BatchSite, BatchSite)> {
        let nodes = format!("NodeName=n[2-{}] CPUs={CORES} RealMemory=64000", NODES + 1);
        let conf = [SLURM_TUNING, &nodes, self.slurm_conf].join("\n");
        let slurm = SlurmCluster::start(self.title, SlurmProctrack::Parents, NODES, &conf)?;
        let plain = ClusterSpec::new(NODES + 1, CORES).lease_ms(60_000);
        let spec = ClusterSpec { first_node: 1, node: self.node_keys.to_owned(), ..plain };
        let dc = TestCluster::start(self.title, spec)?;
        Some((BatchSite::with_slurm_commands(dc), BatchSite::Slurm(Box::new(slurm))))
    }

    fn seconds_on(&self, site: &BatchSite, jobs: u32) -> f64 {
        let script = format!("set -- {} {jobs}\n{}", self.kind, include_str!("throughput.sh"));
        let output = site.sh(&script).start().finish_within(DEADLINE).assert_status(0).stdout;
        output.trim().parse().unwrap_or(f64::NAN) / 1e6
    }
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    settings.dcrun()?;
    let bin = settings.bin.canonicalize().map_err(BenchError::io("find", &settings.bin))?;
    dc_integration::commands::use_prebuilt(&bin);
    let mut all = json!({});
    let mut targets = Vec::new();
    for workload in WORKLOADS {
        let Some((dc_site, slurm_site)) = workload.start_sites() else { return Ok(Value::Null) };
        let jobs = if settings.quick { 12 } else { workload.jobs };
        println!("{jobs} {}, on {NODES} nodes of {CORES} cores on this machine:", workload.title);
        let mut dc_times = Vec::new();
        let mut slurm_times = Vec::new();
        for _ in 0..settings.repeats(3) {
            dc_times.push(workload.seconds_on(&dc_site, jobs));
            slurm_times.push(workload.seconds_on(&slurm_site, jobs));
        }
        let dc = SortedSample::new(dc_times);
        let slurm = SortedSample::new(slurm_times);
        let row = vec!["from sbatch to the end, s".to_owned(), dc.shown(2), slurm.shown(2)];
        table::print(&["median (range)", "dc", "Slurm"], &[row]);
        targets.push(workload.target.check_and_print(dc.median() / slurm.median(), 2));
        all[workload.kind] = json!({ "dc_s": dc.to_json(), "slurm_s": slurm.to_json() });
    }
    all["targets"] = json!(targets);
    Ok(all)
}
