//! The order of jobs under load: one user's submissions while another floods the scheduler; and the core with
//! a million waiting jobs of 200 users on a thousand simulated nodes; waits in ten synthetic months.

use crate::daemon::BenchDaemon;
use crate::error::BenchError;
use crate::kernels::decisions::{cpu_ns, resident_mib};
use crate::statistics::SortedSample;
use crate::submitter::BenchSubmitter;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_model::cluster::ResourceRequest;
use dcsched::sim::site::replay::{ReplayScheduler, ReplayStatistics, start_times};
use dcsched::sim::site::{SECOND_NS, SimSite, SiteJobWorkload, SiteObservation, model, script_request, swf};
use nix::unistd::{Uid, geteuid, seteuid};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const USERS: u64 = 200;
const CORES: u32 = 8;
const OTHER_USER: Uid = Uid::from_raw(60_000);

const SUBMIT_LATENCY_TARGET: BenchTarget =
    BenchTarget::at_most("a submission during the flood, p99, ms", 20.0);
const SCHEDULING_PASS_TARGET: BenchTarget =
    BenchTarget::at_most("a job's end and the pass after it, p99, CPU ms", 10.0);
const JOB_RATE_TARGET: BenchTarget = BenchTarget::at_least("jobs of one core, per CPU second", 7_500.0);
const WAIT_GAIN_TARGET: BenchTarget = BenchTarget::at_least("mean wait below EASY's, %", 30.0);

fn failed(words: String) -> BenchError {
    BenchError::Failed { program: "dc-bench order".into(), how: "cannot go on".into(), words }
}

fn connect_as_other(socket: &Path) -> Result<BenchSubmitter, BenchError> {
    let own = geteuid();
    if !own.is_root() {
        println!("not root: both connections belong to one user");
        return BenchSubmitter::connect(socket);
    }
    seteuid(OTHER_USER).map_err(BenchError::os("seteuid"))?;
    let connected = BenchSubmitter::connect(socket);
    seteuid(own).map_err(BenchError::os("seteuid"))?;
    connected
}

/// Latencies in ms of a real dcsched: idle, and while another user submits this many jobs.
fn flood(settings: &BenchSettings, jobs: u64) -> Result<[SortedSample; 2], BenchError> {
    let short = tempfile::Builder::new().permissions(PermissionsExt::from_mode(0o755)).tempdir();
    let short = short.map_err(BenchError::io("make a directory in", Path::new("/tmp")))?;
    let (config, socket, state) =
        (settings.dir.join("order.toml"), short.path().join("s"), settings.dir.join("order"));
    let text = format!(
        "[scheduler]\nusers = 'everyone'\njobs_max = 1000000\nstate = {state:?}\nsocket = {socket:?}\n"
    );
    std::fs::write(&config, text).map_err(BenchError::io("write", &config))?;
    let program = settings.bin.join("dcsched");
    Command::new(&program)
        .arg("init")
        .env("DC_CONFIG", &config)
        .output()
        .map_err(BenchError::io("start", &program))?;
    let _scheduler = BenchDaemon::start(Command::new(&program).env("DC_CONFIG", &config), "listens at")?;
    let (mut one, mut many) = (connect_as_other(&socket)?, BenchSubmitter::connect(&socket)?);
    let (mut next, mut during) = (jobs + 200, Vec::new());
    let idle = one.submit(jobs..next, 1)?;
    let flooding = std::thread::spawn(move || many.submit(0..jobs, 1024));
    while !flooding.is_finished() {
        during.extend(one.submit(next..next + 1, 1)?);
        next += 1;
    }
    flooding.join().map_err(|_| failed("the flood has panicked".into()))??;
    Ok([idle, during].map(|all| SortedSample::new(all.iter().map(|took| took.as_secs_f64() * 1e3).collect())))
}

/// Queues single-core jobs, with `is_mixed` every tenth a script of 1 to 32 nodes, and runs `ends` of them. Returns the
/// CPU ms of each job end, and the figures.
fn simulate(nodes: u32, jobs: u64, ends: u64, is_mixed: bool) -> Result<(SortedSample, Value), BenchError> {
    let (mut site, mib_before, start) = (SimSite::default(), resident_mib(), cpu_ns());
    site.add_nodes(nodes, CORES, &[]);
    for number in 0..jobs {
        let (draw, time_limit_ns) = (number.wrapping_mul(2_654_435_761), Some(20 * SECOND_NS));
        let wants = match is_mixed && (draw >> 16) % 10 == 0 {
            true => script_request(1 << ((draw >> 8) % 6), 0, time_limit_ns),
            false => ResourceRequest { time_limit_ns, ..ResourceRequest::default() },
        };
        site.submit(
            (number % USERS) as u32,
            wants,
            SiteJobWorkload::single_subtask(SECOND_NS + draw % (9 * SECOND_NS)),
        )
        .map_err(failed)?;
    }
    let (submit_ms, mib) = ((cpu_ns() - start) as f64 / 1e6 / jobs as f64, resident_mib() - mib_before);
    let mut took = Vec::new();
    while let Some(end) = site.next_subtask_end().filter(|_| (took.len() as u64) < ends) {
        let start = cpu_ns();
        site.run_until(end);
        took.push((cpu_ns() - start) as f64 / 1e6);
    }
    let ended =
        site.observations.iter().filter(|(_, seen)| matches!(seen, SiteObservation::Ended(_, 0))).count();
    let rate = 1e3 / (submit_ms + took.iter().sum::<f64>() / ended as f64);
    println!(
        "{jobs} jobs on {nodes} nodes: {:.0} us a submission, {ended} ended, {rate:.0} a CPU second",
        submit_ms * 1e3
    );
    Ok((SortedSample::new(took), json!({ "jobs": jobs, "mib": mib, "jobs_per_s": rate })))
}

/// The percentage by which the mean wait is below EASY's, averaged over synthetic months.
fn wait_gain_over_easy(months: u64) -> Result<f64, String> {
    let mut ratios = 0.0;
    for seed in 1..=months {
        let trace = swf::parse(&model::synthetic_month(seed, 32))?;
        let wait = |by| {
            start_times(&trace, by, &Default::default())
                .map(|it| ReplayStatistics::from_starts(&trace, &it).mean_wait)
        };
        ratios += wait(ReplayScheduler::Dc)? / wait(ReplayScheduler::Easy)?;
    }
    Ok(100.0 * (1.0 - ratios / months as f64))
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let (nodes, jobs) = if settings.quick { (64, 10_000) } else { (1000, 1_000_000) };
    let [idle, during] = flood(settings, jobs / 10)?;
    let (plain, queued) = simulate(nodes, jobs, jobs / 10, false)?;
    let number = |key: &str| queued[key].as_f64().unwrap_or(f64::NAN);
    println!("memory of the core with these jobs, without their job records: {:.0} MiB", number("mib"));
    let (mixed, _) = simulate(nodes, 5 * u64::from(nodes), 2 * u64::from(nodes), true)?;
    let all = [
        ("a submission, idle", &idle),
        ("the same during the flood", &during),
        ("an end and a pass, jobs of one core", &plain),
        ("the same with wide jobs and backfill", &mixed),
    ];
    let percentiles = |sample: &SortedSample| [50.0, 99.0, 100.0].map(|percent| sample.percentile(percent));
    let row = |(name, sample): (&str, _)| {
        [name.to_owned()].into_iter().chain(percentiles(sample).map(|ms| format!("{ms:.3}"))).collect()
    };
    table::print(&["", "p50 ms", "p99 ms", "max ms"], &all.map(row));
    let targets = [
        SUBMIT_LATENCY_TARGET.check_and_print(during.percentile(99.0), 2),
        SCHEDULING_PASS_TARGET.check_and_print(plain.percentile(99.0).max(mixed.percentile(99.0)), 2),
        JOB_RATE_TARGET.check_and_print(number("jobs_per_s"), 0),
        WAIT_GAIN_TARGET
            .check_and_print(wait_gain_over_easy(if settings.quick { 1 } else { 10 }).map_err(failed)?, 0),
    ];
    Ok(
        json!({ "targets": targets, "queued": queued, "p50_p99_max_ms": all.map(|(name, it)| (name, percentiles(it))) }),
    )
}
