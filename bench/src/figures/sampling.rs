//! The cost of measuring jobs: on a node with 128 scripts, and in a scheduler whose 1,000 nodes are all that full.

use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_model::{JobId, NodeId};

use dc_model::cluster::RunId;
use dc_model::usage::{CurrentUsage, Usage, UsageSample, UsageTotals};
use dcsched_accounting::history::JobHistories;
use dcsched_accounting::monitor::{MeasuredJob, UsageMonitor};
use serde_json::{Value, json};
use std::fs;
use std::time::{Duration, Instant};

const JOBS_PER_NODE: u32 = 128;
const NODES: u32 = 1000;
const SAMPLE_INTERVAL_S: u64 = 8;
const NODE_TARGET: BenchTarget = BenchTarget::at_most("sampling of 128 scripts, % of a core", 0.5);
/// Three processes, as a script with a pipe has.
const SCRIPT: &str = "sleep 900 | cat";

/// The CPU time of these processes' threads whose name starts with `prefix`.
fn cpu_ns(pids: &[i32], prefix: &str) -> u64 {
    let threads =
        pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten());
    let of_thread = |thread: fs::DirEntry| {
        let read = |file| fs::read_to_string(thread.path().join(file)).ok();
        read("comm").filter(|name| name.starts_with(prefix))?;
        read("schedstat")?.split(' ').next()?.parse::<u64>().ok()
    };
    threads.filter_map(of_thread).sum()
}

/// In percent of a core: the sampling threads, all threads of the starters, and dcd.
fn measure_node(settings: &BenchSettings) -> Result<[f64; 3], BenchError> {
    let cluster = BenchCluster::start(settings, 1, JOBS_PER_NODE, 60)?;
    for _ in 0..JOBS_PER_NODE {
        let done = cluster.command("dcbatch")?.args(["-o", "/dev/null", "--wrap", SCRIPT]).output();
        done.map_err(BenchError::io("start", "dcbatch".as_ref()))?;
    }
    // Young jobs are sampled more often.
    std::thread::sleep(Duration::from_secs(32));
    let (dcd, starters) = cluster.node_processes(0)?;
    if starters.len() != JOBS_PER_NODE as usize {
        let how = format!("has started {} scripts", starters.len());
        return Err(BenchError::Failed { program: "dcd".to_owned(), how, words: String::new() });
    }
    let read = || [cpu_ns(&starters, "sampler"), cpu_ns(&starters, ""), cpu_ns(&[dcd], "")];
    let (before, period) = (read(), Duration::from_secs(if settings.quick { 32 } else { 128 }));
    std::thread::sleep(period);
    let after = read();
    Ok(std::array::from_fn(|at| {
        after[at].saturating_sub(before[at]) as f64 * 100.0 / period.as_nanos() as f64
    }))
}

/// Percent of a core for adding up the samples, MB of memory, and kB a second for the journal.
fn measure_scheduler(rounds: u64) -> [f64; 3] {
    let peak_bytes = || crate::usage::peak_bytes(std::process::id() as i32).unwrap_or(0);
    let (mut monitor, mut histories) = (UsageMonitor::default(), JobHistories::default());
    let (bytes_before, started, mut journal_bytes) = (peak_bytes(), Instant::now(), 0);
    for second in (1..=rounds).map(|round| round * SAMPLE_INTERVAL_S) {
        let totals = UsageTotals { cpu_us: second * 1_000_000, peak_bytes: 1 << 30, ..Default::default() };
        let current = CurrentUsage { cores_milli: 1000, mem_bytes: 1 << 30, ..Default::default() };
        let sample = UsageSample {
            script: None,
            interval_ms: SAMPLE_INTERVAL_S * 1000,
            usage: Usage { totals, current },
        };
        for (node, core) in (1..=NODES).flat_map(|node| (0..JOBS_PER_NODE).map(move |core| (node, core))) {
            let job = MeasuredJob { of: RunId::of_job(JobId((core * NODES + node).into())), parent: None };
            let saved = monitor.on_sample(&mut histories, job, (NodeId(node), 1), sample, second * 1000);
            journal_bytes += saved.iter().map(|record| record.encode().1.len()).sum::<usize>();
        }
    }
    let seconds = (rounds * SAMPLE_INTERVAL_S) as f64;
    let megabytes = peak_bytes().saturating_sub(bytes_before) as f64 / 1e6;
    [started.elapsed().as_secs_f64() * 100.0 / seconds, megabytes, journal_bytes as f64 / 1e3 / seconds]
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let [samplers, starters, dcd] = measure_node(settings)?;
    let row = [samplers, starters, dcd].map(|percent| format!("{percent:.3}"));
    table::print(&["% of a core: sampling threads", "starters in all", "dcd"], &[row.to_vec()]);
    let [scheduler, megabytes, journal] = measure_scheduler(if settings.quick { 15 } else { 225 });
    let row = [scheduler, megabytes, journal].map(|value| format!("{value:.1}"));
    table::print(&["128,000 jobs: % of a core", "MB", "journal, kB/s"], &[row.to_vec()]);
    let targets = [NODE_TARGET.check_and_print(samplers, 3)];
    Ok(json!({
        "targets": targets, "samplers_percent": samplers, "starters_percent": starters, "dcd_percent": dcd,
        "scheduler_percent": scheduler, "scheduler_mb": megabytes, "journal_kb_per_s": journal,
    }))
}
