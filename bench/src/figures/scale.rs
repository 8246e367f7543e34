//! A thousand real dcd on this machine: their registration, the CPU time of a step, an MPI job on all of them, a
//! long queue, and a restart of the scheduler.

use super::mpi::compile;
use super::step_cpu::StepCpu;
use crate::error::BenchError;
use crate::large_cluster::{DEADLINE, LargeCluster, check_room, wait_until};
use crate::submitter::BenchSubmitter;
use crate::target::BenchTarget;
use crate::{BenchSettings, runner};
use dc_model::cluster::{AllocationRequest, NodeRequest};
use serde_json::{Value, json};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Instant;

const NODES_VAR: &str = "DC_BENCH_NODES";
// Linear growth gives 1. The rest allows for noise.
const SCHEDULER_TARGET: BenchTarget =
    BenchTarget::at_most("the scheduler's CPU time for each node, large step / small step", 1.1);
const NODE_TARGET: BenchTarget = BenchTarget::at_most("a node's CPU time, large step / small step", 1.1);

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let nodes = node_count(settings)?;
    check_room(nodes)?;
    let few_nodes = nodes / 4;
    let measure_step = |cluster: &LargeCluster| {
        StepCpu::measure(cluster, cluster.head.slurm_command("srun")?, settings.repeats(4))
    };
    println!("a scheduler and {nodes} real dcd on this machine:");
    let (small_cluster, _) = LargeCluster::start(settings, few_nodes)?;
    let small_step = measure_step(&small_cluster)?;
    drop(small_cluster);

    let (mut cluster, registration) = LargeCluster::start(settings, nodes)?;
    let idle_mb = cluster.head.scheduler_peak_mb();
    println!("  all have registered after {registration:.2?}; the scheduler's peak is {idle_mb:.0} MB");
    let large_step = measure_step(&cluster)?;
    StepCpu::print_table(&[
        (&format!("srun on {few_nodes} nodes"), &small_step),
        (&format!("srun on {nodes} nodes"), &large_step),
    ]);
    // The scheduler's time is a difference from its idle time, which noise can make negative.
    let is_measured = large_step.scheduler_ms > 0.0 && small_step.scheduler_ms > 0.0;
    let scheduler_growth =
        if is_measured { large_step.scheduler_ms / small_step.scheduler_ms } else { f64::NAN };
    let targets = [
        SCHEDULER_TARGET.check_and_print(scheduler_growth, 2),
        NODE_TARGET.check_and_print(large_step.node_ms / small_step.node_ms, 2),
    ];
    let mpi_s = time_mpi_job(settings, &cluster)?;
    let queue = measure_long_queue(settings, &mut cluster)?;
    Ok(json!({
        "targets": targets,
        "nodes": nodes,
        "few_nodes": few_nodes,
        "registration_s": registration.as_secs_f64(),
        "idle_mb": idle_mb,
        "small_step": small_step.to_json(),
        "large_step": large_step.to_json(),
        "mpi_s": mpi_s,
        "queue": queue,
    }))
}

fn node_count(settings: &BenchSettings) -> Result<u32, BenchError> {
    let Some(text) = std::env::var_os(NODES_VAR) else {
        return Ok(if settings.quick { 16 } else { 1000 });
    };
    match text.to_string_lossy().parse() {
        Ok(count @ 4..) => Ok(count),
        _ => Err(BenchError::Variable { name: NODES_VAR, expected: "a whole number of at least 4" }),
    }
}

/// The seconds from start to exit of an MPI job with a rank on each node. The ranks only exchange their addresses, by
/// PMI-1. Those of a real MPI spin and leave the daemons no CPU, and a thousand PMIx servers take 20 GB.
fn time_mpi_job(settings: &BenchSettings, cluster: &LargeCluster) -> Result<f64, BenchError> {
    let program = compile("cc", "pmi", super::mpi::AS_MPICH_PROGRAM, settings)?;
    let nodes = cluster.node_count().to_string();
    let mut dcrun = cluster.head.command("dcrun")?;
    dcrun.args(["-q", "--mpi=native", "--restarts", "0", "-N", &nodes, "-n", &nodes]).arg(program);
    dcrun.env("DC_MPI_TIMEOUT", "600").stdin(Stdio::null());
    let took = runner::took(&mut dcrun, DEADLINE)?;
    cluster.reap_starters()?;
    println!("  an MPI job on all nodes takes {took:.2?} ");
    Ok(took.as_secs_f64())
}

/// Queues scripts behind a job that has all nodes, and then kills the scheduler.
fn measure_long_queue(settings: &BenchSettings, cluster: &mut LargeCluster) -> Result<Value, BenchError> {
    let jobs = if settings.quick { 50 } else { 100_000 };
    let mut dcbatch = cluster.head.command("dcbatch")?;
    dcbatch.args(["-N", &cluster.node_count().to_string(), "-o", "/dev/null", "--wrap", "sleep 3600"]);
    runner::took(&mut dcbatch, DEADLINE)?;
    wait_until("the start of a job on all nodes", || Ok(count_jobs(cluster, "RUNNING")? == 1))?;

    let mut submitter = BenchSubmitter::connect(&cluster.head.socket())?;
    let nodes = NodeRequest { nodes_min: 1, ..NodeRequest::default() };
    let one_core = AllocationRequest { nodes, cores: 1, ..AllocationRequest::default() };
    submitter.wants.own_allocation = Some(Arc::new(one_core));
    let started_at = Instant::now();
    submitter.submit(0..jobs as u64, 256)?;
    let submission = started_at.elapsed();
    let peak_mb = cluster.head.scheduler_peak_mb();
    println!("  {jobs} waiting jobs are submitted in {submission:.2?}; the peak is {peak_mb:.0} MB");

    let (listening, nodes_back) = cluster.restart_scheduler()?;
    println!("  a killed scheduler listens after {listening:.2?}, and has all nodes after {nodes_back:.2?}");
    let waiting = count_jobs(cluster, "PENDING")?;
    if waiting != jobs {
        return Err(BenchError::QueueChanged { submitted: jobs, waiting });
    }

    // The waiting jobs go first, so that none starts. A starter that ends by itself removes its control groups.
    for state in ["PENDING", "RUNNING"] {
        runner::took(cluster.head.slurm_command("scancel")?.args(["--me", "-t", state]), DEADLINE)?;
    }
    cluster.reap_starters()?;
    Ok(json!({
        "jobs": jobs,
        "submission_s": submission.as_secs_f64(),
        "peak_mb": peak_mb,
        "listening_s": listening.as_secs_f64(),
        "nodes_back_s": nodes_back.as_secs_f64(),
    }))
}

fn count_jobs(cluster: &LargeCluster, state: &str) -> Result<usize, BenchError> {
    let mut squeue = cluster.head.slurm_command("squeue")?;
    let listing = runner::output(squeue.args(["-h", "-o", "%i", "-t", state]), DEADLINE)?;
    Ok(listing.lines().count())
}
