//! A cluster of four nodes on this machine: throughput of short subtasks compared with dcrun alone on the
//! same cores; time from a rank's kill, and from a node's loss, to the restart; submissions during a flood of
//! output.

use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::notes::{RankStartPipe, elapsed_ms};
use crate::random::XorShiftRng;
use crate::runner::{self, RunningCommand};
use crate::statistics::SortedSample;
use crate::submitter::BenchSubmitter;
use crate::target::BenchTarget;
use crate::{BenchSettings, clock, machine, table};
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use std::time::Duration;

const NODES: usize = 4;
const SUBTASK_COUNT: usize = 10_000;
const KILLS: usize = 400;
const LEASE_S: u32 = 5;
const NODE_LOSSES: usize = 5;
const SUBMITS: u64 = 1000;
/// Longer than the measurements during the flood take.
const FLOOD_S: u64 = 600;
const DEADLINE: Duration = Duration::from_secs(300);

const RATE_TARGET: BenchTarget =
    BenchTarget::at_least("subtasks a second over four nodes, of dcrun's alone (median of pairs)", 0.6);
const RESTART_TARGET: BenchTarget =
    BenchTarget::at_most("from a rank's kill to its restart, ms (p99)", 1000.0);
const NODE_LOSS_TARGET: BenchTarget =
    BenchTarget::at_most("from a node's end to the restart elsewhere, s beyond the lease (most)", 5.0);
const SUBMIT_UNDER_FLOOD_TARGET: BenchTarget =
    BenchTarget::at_most("a submission waits beside a flood of output, ms (p99)", 20.0);

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let rate = rate(settings)?;
    let restart = restart(settings)?;
    let lost = lost(settings)?;
    let beside = beside(settings)?;
    let targets = [
        RATE_TARGET.check_and_print(rate.2.median(), 3),
        RESTART_TARGET.check_and_print(restart.percentile(99.0), 2),
        NODE_LOSS_TARGET.check_and_print(lost.max() - f64::from(LEASE_S), 2),
        SUBMIT_UNDER_FLOOD_TARGET.check_and_print(beside.1.percentile(99.0), 2),
    ];
    Ok(json!({
        "targets": targets,
        "nodes": NODES,
        "count": SUBTASK_COUNT,
        "alone_per_s": rate.0.to_json(),
        "cluster_per_s": rate.1.to_json(),
        "ratio": rate.2.to_json(),
        "restart_p50_ms": restart.median(),
        "restart_p99_ms": restart.percentile(99.0),
        "lease_s": LEASE_S,
        "lost_s": lost.to_json(),
        "submit_quiet_p99_ms": beside.0.percentile(99.0),
        "submit_beside_flood_p99_ms": beside.1.percentile(99.0),
    }))
}

/// Subtasks per second: dcrun alone, the cluster, and the ratio of neighbouring runs.
fn rate(settings: &BenchSettings) -> Result<(SortedSample, SortedSample, SortedSample), BenchError> {
    let repeats = settings.repeats(5);
    println!(
        "dcrun -n {SUBTASK_COUNT} /bin/true over {NODES} nodes of one core, and alone, {repeats} pairs:"
    );
    let cluster = BenchCluster::start(settings, NODES, 1, 60)?;
    let mut over = cluster.command("dcrun")?;
    over.args(["-q", "-n", &SUBTASK_COUNT.to_string(), "/bin/true"]).stdin(Stdio::null());
    let mut alone = Command::new(settings.dcrun()?);
    alone.args(["-q", "--local", "-n", &SUBTASK_COUNT.to_string(), "/bin/true"]);
    alone.env("XDG_STATE_HOME", &settings.dir).stdin(Stdio::null());
    let rate = |command: &mut Command| {
        Ok::<f64, BenchError>(SUBTASK_COUNT as f64 / runner::took(command, DEADLINE)?.as_secs_f64())
    };
    rate(&mut over)?;
    let (mut alone_rates, mut over_rates, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..repeats {
        let pair = (rate(&mut alone)?, rate(&mut over)?);
        alone_rates.push(pair.0);
        over_rates.push(pair.1);
        ratios.push(pair.1 / pair.0);
    }
    let samples = (SortedSample::new(alone_rates), SortedSample::new(over_rates), SortedSample::new(ratios));
    table::print(
        &["", "median (range)"],
        &[
            vec!["dcrun alone, subtasks/s".into(), samples.0.shown(0)],
            vec!["dcrun over the nodes, subtasks/s".into(), samples.1.shown(0)],
            vec!["ratio".into(), samples.2.shown(3)],
        ],
    );
    Ok(samples)
}

/// From a rank's SIGKILL to `main` of its next attempt, in ms.
fn restart(settings: &BenchSettings) -> Result<SortedSample, BenchError> {
    let kills = if settings.quick { KILLS / 4 } else { KILLS };
    let seed = XorShiftRng::fresh_seed();
    println!("{kills} ranks of a cluster killed with SIGKILL (seed {seed}):");
    let cluster = BenchCluster::start(settings, machine::allowed_cpus(), 1, 60)?;
    let mut notes = RankStartPipe::new(settings.dir.join("notes-cluster"))?;
    let running = start_waiting_job(&cluster, &notes, machine::allowed_cpus(), kills)?;
    let times = notes.kill_ranks(kills, &mut XorShiftRng::new(seed));
    running.stop(DEADLINE)?;
    let times = SortedSample::new(times?);
    println!(
        "  to the next attempt's main, ms: p50 {:.2}, p99 {:.2}",
        times.median(),
        times.percentile(99.0)
    );
    Ok(times)
}

/// Starts a job whose ranks report their start time and then wait.
fn start_waiting_job(
    cluster: &BenchCluster,
    notes: &RankStartPipe,
    ranks: usize,
    restarts: usize,
) -> Result<RunningCommand, BenchError> {
    let this = std::env::current_exe().map_err(BenchError::io("find", "this program".as_ref()))?;
    let mut command = cluster.command("dcrun")?;
    command.args(["-q", "--restarts", &restarts.to_string(), "-n", &ranks.to_string()]);
    command.arg(this).arg("note").arg(&notes.path).stdout(Stdio::null()).stdin(Stdio::null());
    RunningCommand::start(&mut command)
}

/// From the loss of a node to `main` of its rank's next attempt on another node, in seconds.
fn lost(settings: &BenchSettings) -> Result<SortedSample, BenchError> {
    let losses = settings.repeats(NODE_LOSSES);
    println!("{losses} nodes killed whole, on a lease of {LEASE_S} s:");
    let mut cluster = BenchCluster::start(settings, NODES, 1, LEASE_S)?;
    let mut notes = RankStartPipe::new(settings.dir.join("notes-lost"))?;
    // One core stays free for the restarted rank.
    let running = start_waiting_job(&cluster, &notes, NODES - 1, 0)?;
    let mut try_losses = || {
        let mut times = Vec::new();
        let mut ranks = Vec::new();
        while ranks.len() < NODES - 1 {
            ranks.push(notes.next()?.1);
        }
        for round in 0..losses {
            let slot = round % ranks.len();
            let Some(node) = cluster.node_of(ranks[slot])? else {
                let (how, words) = ("has no starter".to_owned(), "none".to_owned());
                return Err(BenchError::Failed { program: "a rank".into(), how, words });
            };
            let killed_ns = clock::monotonic_ns();
            cluster.kill_node(node)?;
            let (main_ns, pid) = notes.next()?;
            times.push(elapsed_ms(killed_ns, main_ns) / 1e3);
            ranks[slot] = pid;
            cluster.start_node(node)?;
        }
        Ok(times)
    };
    let times = try_losses();
    running.stop(DEADLINE)?;
    let times = SortedSample::new(times?);
    println!("  to the next attempt's main elsewhere, s: {}", times.shown(2));
    Ok(times)
}

/// How long submissions take, in ms: alone, and beside a job that prints as fast as it can.
fn beside(settings: &BenchSettings) -> Result<(SortedSample, SortedSample), BenchError> {
    println!("{SUBMITS} submissions one after another, alone and while a rank prints as fast as it can:");
    let this = std::env::current_exe().map_err(BenchError::io("find", "this program".as_ref()))?;
    // The flood occupies the only core, so submitted jobs stay queued.
    let cluster = BenchCluster::start(settings, 1, 1, 60)?;
    let mut flood = cluster.command("dcrun")?;
    let bytes = u64::MAX.to_string();

    flood.args(["-q", "-n", "1"]).arg(this).arg("print").args(["lines", &FLOOD_S.to_string(), &bytes]);
    let mut running = RunningCommand::start(flood.stdin(Stdio::null()).stdout(Stdio::piped()))?;
    let Some(mut pipe) = running.stdout() else { return Err(BenchError::NotBuilt("dcrun".into())) };
    let (output_sender, begun) = std::sync::mpsc::channel();
    let reading = std::thread::spawn(move || {
        let (mut buffer, mut total) = (vec![0u8; 1 << 20], 0u64);
        while let Ok(bytes @ 1..) = std::io::Read::read(&mut pipe, &mut buffer) {
            total += bytes as u64;
            let _ = output_sender.send(());
        }
        total
    });
    let submit = |numbers| {
        let times = BenchSubmitter::connect(&cluster.socket())?.submit(numbers, 1)?;
        Ok::<_, BenchError>(SortedSample::new(times.iter().map(|took| took.as_secs_f64() * 1e3).collect()))
    };
    let measured = || {
        let _ = begun.recv_timeout(DEADLINE);
        let started_at = std::time::Instant::now();
        Ok::<_, BenchError>((submit(0..SUBMITS)?, started_at.elapsed()))
    };
    let flooded = measured();
    running.stop(DEADLINE)?;
    let printed = reading.join().unwrap_or(0);
    let (flooded, took) = flooded?;
    let quiet = submit(SUBMITS..2 * SUBMITS)?;
    let row = |name: &str, sample: &SortedSample| {
        let mut row = vec![name.to_owned()];
        row.extend([50.0, 99.0, 100.0].map(|percent| format!("{:.2}", sample.percentile(percent))));
        row
    };
    let gigabytes = printed as f64 / took.as_secs_f64() / 1e9;
    table::print(
        &["", "p50 ms", "p99 ms", "max ms"],
        &[row("alone", &quiet), row(&format!("beside {gigabytes:.2} GB/s"), &flooded)],
    );
    Ok((quiet, flooded))
}
