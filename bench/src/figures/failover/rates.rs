//! Launches and submissions with fail-over, beside a single scheduler on the same layout of hosts.

use crate::error::BenchError;
use crate::statistics::Sample;
use crate::submitter::Submitter;
use crate::target::Target;
use crate::{Setting, disk, table};
use dc_integration::{Heads, Plan};
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

const NODES: usize = 4;
/// Connections that each submit one job after another.
const CLIENTS: u64 = 32;
const DEADLINE: Duration = Duration::from_secs(300);

const RATE: Target = Target::at_least("submissions a second", 1000.0);
const WAIT: Target = Target::at_most("a submission waits at that rate, ms (p99)", 50.0);
const LAUNCH: Target = Target::at_least("launch rate, of a single scheduler's (median of pairs)", 0.8);

pub fn measure(setting: &Setting, targets: &mut Vec<Value>) -> Result<Value, BenchError> {
    let (what, plan) = ("rates with fail-over", Plan::with_heads(NODES, 1));
    let Some(single) = Heads::start_single(what, plan.clone()) else { return Ok(Value::Null) };
    let Some(three) = Heads::start(what, plan) else { return Ok(Value::Null) };
    let (kind, is_durable) = disk::kind(three.net.path())?;
    let caveat = if is_durable { "" } else { ": NOT A DISK, so that rates do not count" };
    println!(
        "three etcds and dcscheds beside one dcsched; all share this machine's cores and one {kind}{caveat}"
    );

    let (subtasks, alone, each) = if setting.quick { (500, 100, 30) } else { (10_000, 1000, 500) };
    let launch = |heads: &Heads| {
        let began = Instant::now();
        let dcrun = heads.ask(0, "dcrun").words(&format!("-q -n {subtasks} /bin/true")).start();
        dcrun.finish_within(DEADLINE).ends_with(0);
        f64::from(subtasks) / began.elapsed().as_secs_f64()
    };
    let pairs: Vec<_> = (0..setting.repeats(3)).map(|_| [launch(&single), launch(&three)]).collect();
    let launches = [0, 1].map(|side| Sample::new(pairs.iter().map(|pair| pair[side]).collect()));
    let ratio = Sample::new(pairs.iter().map(|[single, three]| three / single).collect());

    let submissions = |heads: &Heads, leader: usize| {
        // The jobs stay queued.
        heads.ask(0, "dcctl").words(&format!("drain n[5-{}]", 4 + NODES)).run().ends_with(0);
        let socket = heads.host(leader).outside("/run/dc/socket");
        let one = Sample::new(waits_ms(&socket, 0..alone)?);
        let began = Instant::now();
        let many = std::thread::scope(|scope| {
            let client = |from| {
                let socket = &socket;
                scope.spawn(move || waits_ms(socket, from..from + each))
            };
            let clients: Vec<_> = (0..CLIENTS).map(|number| client(alone + number * each)).collect();
            let ends = clients
                .into_iter()
                .map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            ends.collect::<Result<Vec<_>, _>>()
        })?;
        let per_s = (CLIENTS * each) as f64 / began.elapsed().as_secs_f64();
        Ok::<_, BenchError>((one, Sample::new(many.concat()), per_s))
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
        RATE.judge(*per_s, 0),
        WAIT.judge(waits.percentile(99.0), 1),
        LAUNCH.judge(ratio.median(), 2),
    ]);
    let values = rows
        .map(|(name, _, [single, three])| (name.to_owned(), json!({ "single": single, "failover": three })));
    Ok(Value::Object(values.into_iter().collect()))
}

/// Submits the jobs with these numbers one after another.
fn waits_ms(socket: &Path, numbers: Range<u64>) -> Result<Vec<f64>, BenchError> {
    let waits = Submitter::connect(socket)?.submit(numbers, 1)?;
    Ok(waits.iter().map(|took| took.as_secs_f64() * 1e3).collect())
}
