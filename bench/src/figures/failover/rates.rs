//! Launches and submissions with fail-over, beside a single scheduler on the same layout of hosts.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::submitter::BenchSubmitter;
use crate::target::BenchTarget;
use crate::{BenchSettings, disk, table};
use dc_integration::{ClusterSpec, FailoverCluster};
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

const NODES: usize = 4;
/// Connections that each submit one job after another.
const CLIENTS: u64 = 32;
const DEADLINE: Duration = Duration::from_secs(300);

const SUBMIT_RATE_TARGET: BenchTarget = BenchTarget::at_least("submissions a second", 1000.0);
const SUBMIT_LATENCY_TARGET: BenchTarget =
    BenchTarget::at_most("a submission waits at that rate, ms (p99)", 50.0);
const LAUNCH_RATIO_TARGET: BenchTarget =
    BenchTarget::at_least("launch rate, of a single scheduler's (median of pairs)", 0.8);

pub fn measure(settings: &BenchSettings, targets: &mut Vec<Value>) -> Result<Value, BenchError> {
    let (what, plan) = ("rates with fail-over", ClusterSpec::with_heads(NODES, 1));
    let Some(single) = FailoverCluster::start_single(what, plan.clone()) else { return Ok(Value::Null) };
    let Some(three) = FailoverCluster::start(what, plan) else { return Ok(Value::Null) };
    let (kind, is_durable) = disk::file_system_kind(three.net.path())?;
    let caveat = if is_durable { "" } else { ": NOT A DISK, so that rates do not count" };
    println!(
        "three etcds and dcscheds beside one dcsched; all share this machine's cores and one {kind}{caveat}"
    );

    let (subtasks, alone, each) = if settings.quick { (500, 100, 30) } else { (10_000, 1000, 500) };
    let launch = |heads: &FailoverCluster| {
        let started_at = Instant::now();
        let dcrun = heads.command(0, "dcrun").args(&format!("-q -n {subtasks} /bin/true")).start();
        dcrun.finish_within(DEADLINE).assert_status(0);
        f64::from(subtasks) / started_at.elapsed().as_secs_f64()
    };
    let pairs: Vec<_> = (0..settings.repeats(3)).map(|_| [launch(&single), launch(&three)]).collect();
    let launches = [0, 1].map(|side| SortedSample::new(pairs.iter().map(|pair| pair[side]).collect()));
    let ratio = SortedSample::new(pairs.iter().map(|[single, three]| three / single).collect());

    let submissions = |heads: &FailoverCluster, leader: usize| {
        // The jobs stay queued.
        heads.command(0, "dcctl").args(&format!("drain n[5-{}]", 4 + NODES)).run().assert_status(0);
        let socket = heads.host(leader).outside_path("/run/dc/socket");
        let one = SortedSample::new(submit_latencies_ms(&socket, 0..alone)?);
        let started_at = Instant::now();
        let many = std::thread::scope(|scope| {
            let client = |from| {
                let socket = &socket;
                scope.spawn(move || submit_latencies_ms(socket, from..from + each))
            };
            let clients: Vec<_> = (0..CLIENTS).map(|number| client(alone + number * each)).collect();
            let ends = clients
                .into_iter()
                .map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            ends.collect::<Result<Vec<_>, _>>()
        })?;
        let per_s = (CLIENTS * each) as f64 / started_at.elapsed().as_secs_f64();
        Ok::<_, BenchError>((one, SortedSample::new(many.concat()), per_s))
    };
    let sides = [submissions(&single, 1)?, submissions(&three, three.leader())?];

    let rows = [
        ("launches_per_s", "launches a second", [0, 1].map(|side| launches[side].median())),
        ("alone_p50_ms", "one client waits, p50 ms", sides.each_ref().map(|it| it.0.median())),
        ("alone_p99_ms", "one client waits, p99 ms", sides.each_ref().map(|it| it.0.percentile(99.0))),
        (
            "submits_per_s",
            &format!("{CLIENTS} clients, submissions a second"),
            sides.each_ref().map(|it| it.2),
        ),
        ("p50_ms", "they wait, p50 ms", sides.each_ref().map(|it| it.1.median())),
        ("p99_ms", "they wait, p99 ms", sides.each_ref().map(|it| it.1.percentile(99.0))),
    ];
    let shown = rows.map(|(_, title, [single, three])| {
        vec![title.to_owned(), format!("{single:.1}"), format!("{three:.1}")]
    });
    table::print(&["", "single", "fail-over"], &shown);
    let (_, waits, per_s) = &sides[1];
    targets.extend([
        SUBMIT_RATE_TARGET.check_and_print(*per_s, 0),
        SUBMIT_LATENCY_TARGET.check_and_print(waits.percentile(99.0), 1),
        LAUNCH_RATIO_TARGET.check_and_print(ratio.median(), 2),
    ]);
    let values = rows
        .map(|(name, _, [single, three])| (name.to_owned(), json!({ "single": single, "failover": three })));
    Ok(Value::Object(values.into_iter().collect()))
}

/// Submits the jobs with these numbers one after another.
fn submit_latencies_ms(socket: &Path, numbers: Range<u64>) -> Result<Vec<f64>, BenchError> {
    let waits = BenchSubmitter::connect(socket)?.submit(numbers, 1)?;
    Ok(waits.iter().map(|took| took.as_secs_f64() * 1e3).collect())
}
