//! The CPU time of the scheduler's core on a full cluster of unequal simulated nodes, with a backlog of scripts, and
//! how well it fills such nodes.

use crate::error::BenchError;
use crate::job_mix::{MIX_NODES, MixJob};
use crate::kernels::decisions::cpu_ns;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_model::cluster::{MemoryRequest, ShapeRequest};
use dc_model::{GresCounts, JobId};
use dcsched::sim::SimRng;
use dcsched::sim::site::{
    SECOND_NS, SimSite, SiteJobWorkload, SiteObservation, gpu_devices, node_topology, script_request,
};
use dcsched_core::cluster::queue_rows;
use serde_json::{Value, json};

const USERS: u64 = 200;
const ENDS: usize = 500;
const JOBS_IN_MIX: usize = 200;
const PASS_TARGET: BenchTarget =
    BenchTarget::at_most("a job's end and the passes after it, p99, CPU ms", 10.0);

fn shape_of(job: MixJob) -> ShapeRequest {
    let MixJob { tasks, per_task: [cores, gib, gpus], .. } = job;
    ShapeRequest {
        tasks: tasks as u32,
        cpus_per_task: cores as u32,
        memory: if tasks > 1 { MemoryRequest::PerCpu(gib << 30) } else { MemoryRequest::PerNode(gib << 30) },
        gres_per_node: GresCounts::from_devices(&gpu_devices(gpus as u32)),
        ..ShapeRequest::default()
    }
}

/// A site whose first job holds all nodes for a second, so that the others are submitted without a pass for each.
fn occupied_site(nodes: usize) -> Result<SimSite, String> {
    let mut site = SimSite::default();
    for (number, [cores, gib, gpus]) in (1..=nodes).zip(MIX_NODES.into_iter().cycle()) {
        site.add_node(
            &format!("n{number}"),
            node_topology(cores as u32, gib << 30),
            &gpu_devices(gpus as u32),
        );
    }
    site.submit(0, script_request(nodes as u32, 0, None), SiteJobWorkload::single_subtask(SECOND_NS))?;
    Ok(site)
}

/// The seconds until the last job of a mix of `fill` has ended, in virtual time.
fn seconds_for_mix(seed: u64) -> Result<f64, String> {
    let mut site = occupied_site(MIX_NODES.len())?;
    for job in MixJob::draw_many(seed, JOBS_IN_MIX) {
        let mut request = script_request(1, 1, Some(60 * job.seconds * SECOND_NS));
        request.shape = Some(shape_of(job).into());
        site.submit(1, request, SiteJobWorkload::single_subtask(job.seconds * SECOND_NS))?;
    }
    let mut last_end = SECOND_NS;
    while let Some(end) = site.next_subtask_end() {
        site.run_until(end);
        last_end = end;
    }
    let has_succeeded = |(_, seen): &&(_, SiteObservation)| matches!(seen, SiteObservation::Ended(_, 0));
    if site.observations.iter().filter(has_succeeded).count() != JOBS_IN_MIX + 1 {
        return Err(format!("not all jobs of mix {seed} have run"));
    }
    Ok((last_end - SECOND_NS) as f64 / SECOND_NS as f64)
}

/// Submits a job of the mix. A fifth of those with many tasks are 16 times as wide, and a tenth want whole nodes.
fn submit(site: &mut SimSite, random: &mut SimRng) -> Result<JobId, String> {
    let job = MixJob::draw(random);
    let mut shape = shape_of(job);
    if job.tasks > 1 {
        shape.tasks *= if random.chance(200) { 16 } else { 1 };
        shape.is_exclusive = random.chance(100);
    }
    // Jobs take hours, so that ends are too far apart for a pass to reuse the reservations of the last one.
    let limit_ns = job.seconds * 3600 * SECOND_NS;
    let mut request = script_request(1, 1, Some(limit_ns));
    request.shape = Some(shape.into());
    let work = SiteJobWorkload::single_subtask(random.between(limit_ns / 4, limit_ns - 1));
    site.submit(random.between(1, USERS) as u32, request, work)
}

/// Returns the CPU ms of each of the first job ends, and the percentage of cores in use after them.
fn simulate(nodes: usize) -> Result<(Vec<f64>, u64), String> {
    let mut site = occupied_site(nodes)?;
    let mut random = SimRng::new(1);
    let all_cores: u64 = MIX_NODES.iter().cycle().take(nodes).map(|[cores, ..]| cores).sum();
    (0..5 * nodes).try_for_each(|_| submit(&mut site, &mut random).map(drop))?;
    site.run_until(SECOND_NS);
    let mut took = Vec::new();
    while let Some(end) = site.next_subtask_end().filter(|_| took.len() < ENDS) {
        site.run_until(end - 1);
        let start = cpu_ns();
        site.run_until(end);
        took.push((cpu_ns() - start) as f64 / 1e6);
    }
    Ok((took, 100 * queue_rows(site.core.tables())[0].cores / all_cores))
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let nodes = if settings.quick { 60 } else { 1000 };
    let failed =
        |words| BenchError::Failed { program: "dc-bench shapes".into(), how: "cannot go on".into(), words };
    let (took, percent) = simulate(nodes).map_err(failed)?;
    println!(
        "{} scripts of {USERS} users on {nodes} unequal nodes; {percent} % of the cores are in use",
        5 * nodes
    );
    let took = SortedSample::new(took);
    let all = [50.0, 99.0, 100.0].map(|percent| took.percentile(percent));
    table::print(&["p50 ms", "p99 ms", "max ms"], &[all.map(|ms| format!("{ms:.2}")).to_vec()]);
    let target = PASS_TARGET.check_and_print(all[1], 2);
    let mixes = if settings.quick { 10 } else { 300 };
    let mut sum_s = 0.0;
    for seed in 1..=mixes {
        sum_s += seconds_for_mix(seed).map_err(failed)?;
    }
    let mean_s = sum_s / mixes as f64;
    println!("the mixes 1 to {mixes} of fill take {mean_s:.2} s on average, in virtual time");
    Ok(json!({ "targets": [target], "p50_p99_max_ms": all, "mean_mix_s": mean_s }))
}
