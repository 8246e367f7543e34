//! The CPU time of `srun /bin/true` on all nodes of a cluster of real dcd, beside that of dcrun.

use crate::error::BenchError;
use crate::large_cluster::{DEADLINE, LargeCluster};
use crate::target::BenchTarget;
use crate::usage::CpuTimeReading;
use crate::{BenchSettings, runner, table};
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const TARGET: BenchTarget = BenchTarget::at_most("CPU time of srun / dcrun", 1.5);
/// Two heartbeats of each node.
const IDLE_PERIOD: Duration = Duration::from_secs(4);

/// The CPU time of one step, divided by its nodes.
pub struct StepCpu {
    pub client_ms: f64,
    pub scheduler_ms: f64,
    /// dcd, the starter and the rank.
    pub node_ms: f64,
}

impl StepCpu {
    /// Takes the mean of `steps` runs of `launcher`, less what the daemons use when they are idle.
    pub fn measure(cluster: &LargeCluster, mut launcher: Command, steps: usize) -> Result<Self, BenchError> {
        let nodes = cluster.node_count().to_string();
        launcher.args(["-N", &nodes, "-n", &nodes, "/bin/true"]).stdin(Stdio::null());
        // The first run warms up.
        runner::took(&mut launcher, DEADLINE)?;
        cluster.reap_starters()?;

        let before_idle = DaemonCpu::read(cluster)?;
        std::thread::sleep(IDLE_PERIOD);
        let before = DaemonCpu::read(cluster)?;
        let mut client_s = 0.0;
        let mut starters_s = 0.0;
        for _ in 0..steps {
            client_s += reaped_cpu_s(|| runner::took(&mut launcher, DEADLINE))?;
            starters_s += reaped_cpu_s(|| cluster.reap_starters())?;
        }
        let after = DaemonCpu::read(cluster)?;

        let idle_periods = (after.at - before.at).div_duration_f64(before.at - before_idle.at);
        let idle_scheduler_s = (before.scheduler_s - before_idle.scheduler_s) * idle_periods;
        let idle_dcd_s = (before.dcd_s - before_idle.dcd_s) * idle_periods;
        let ms_each = |seconds: f64| seconds * 1e3 / (steps * cluster.node_count()) as f64;
        Ok(Self {
            client_ms: ms_each(client_s),
            scheduler_ms: ms_each(after.scheduler_s - before.scheduler_s - idle_scheduler_s),
            node_ms: ms_each(after.dcd_s - before.dcd_s - idle_dcd_s + starters_s),
        })
    }

    fn total_ms(&self) -> f64 {
        self.client_ms + self.scheduler_ms + self.node_ms
    }

    pub fn print_table(steps: &[(&str, &Self)]) {
        let mut rows = Vec::new();
        for (title, step) in steps {
            let times = [step.client_ms, step.scheduler_ms, step.node_ms, step.total_ms()];
            let mut row = vec![title.to_string()];
            row.extend(times.map(|ms| format!("{ms:.2}")));
            rows.push(row);
        }
        table::print(&["CPU ms for each node", "client", "scheduler", "node", "total"], &rows);
    }

    pub fn to_json(&self) -> Value {
        json!({
            "client_ms": self.client_ms,
            "scheduler_ms": self.scheduler_ms,
            "node_ms": self.node_ms,
            "total_ms": self.total_ms(),
        })
    }
}

/// The CPU time that the daemons have used until an instant.
struct DaemonCpu {
    at: Instant,
    scheduler_s: f64,
    dcd_s: f64,
}

impl DaemonCpu {
    fn read(cluster: &LargeCluster) -> Result<Self, BenchError> {
        Ok(Self {
            at: Instant::now(),
            scheduler_s: cluster.scheduler_cpu()?.as_secs_f64(),
            dcd_s: cluster.dcd_cpu()?.as_secs_f64(),
        })
    }
}

/// The CPU time of the children that `action` reaps.
fn reaped_cpu_s<T>(action: impl FnOnce() -> Result<T, BenchError>) -> Result<f64, BenchError> {
    let before = CpuTimeReading::now()?;
    action()?;
    let (_, children) = before.elapsed()?;
    Ok(children.as_secs_f64())
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let node_counts = if settings.quick { [4, 16] } else { [32, 128] };
    let steps = settings.repeats(12);
    let mut sizes = Vec::new();
    let mut targets = Vec::new();
    for nodes in node_counts {
        println!("/bin/true on each of {nodes} real dcd, mean of {steps} runs:");
        let (cluster, _) = LargeCluster::start(settings, nodes)?;
        let srun = StepCpu::measure(&cluster, cluster.head.slurm_command("srun")?, steps)?;
        let dcrun = StepCpu::measure(&cluster, cluster.head.command("dcrun")?, steps)?;
        StepCpu::print_table(&[("srun", &srun), ("dcrun", &dcrun)]);
        targets.push(TARGET.check_and_print(srun.total_ms() / dcrun.total_ms(), 2));
        sizes.push(json!({ "nodes": nodes, "srun": srun.to_json(), "dcrun": dcrun.to_json() }));
    }
    Ok(json!({ "targets": targets, "sizes": sizes }))
}
