//! A cluster of four hosts under load: a queue of thousands of jobs, and a flood of output. Each job ends as
//! it must, each byte arrives once, memory is bounded, and short commands are answered meanwhile.
//!
//! `DC_QUEUED` (120) and `DC_FLOOD_MIB` (64) set the amounts.

use dc_integration::cluster::field;
use dc_integration::random::count_from_env;
use dc_integration::wait::{until, within};
use dc_integration::{ClusterSpec, TestCluster, process};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

/// Number of job ids passed to one dccancel.
const CANCEL_BATCH_SIZE: usize = 500;

/// The expected status of the job with this number: every fourth is cancelled, every tenth fails.
fn expected_status(number: u64) -> u64 {
    match number {
        number if number % 4 == 0 => 143,
        number if number % 10 == 1 => 3,
        _ => 0,
    }
}

/// All jobs by their numbers in the test: id, state and status. Each must be listed once.
fn listed_jobs(cluster: &TestCluster) -> BTreeMap<u64, (u64, String, String)> {
    let rows = until("a list of all jobs", || cluster.jobs());
    let count = rows.len();
    let row = |row: &serde_json::Value| {
        let number = field(row, "name").strip_prefix('q').unwrap().parse().unwrap();
        (number, (row["id"].as_u64().unwrap(), field(row, "state"), field(row, "status")))
    };
    let listed_jobs: BTreeMap<_, _> = rows.iter().map(row).collect();
    assert_eq!(listed_jobs.len(), count, "a job is there twice");
    listed_jobs
}

#[test]
fn thousands_of_queued_jobs_end_with_expected_status() {
    let jobs = count_from_env("DC_QUEUED", 60);
    let Some(mut cluster) = TestCluster::start("a long queue", ClusterSpec::new(4, 4).lease_ms(30_000))
    else {
        return;
    };
    let limit = Duration::from_secs(60 + jobs / 5);
    // No job starts before all of them are queued.
    cluster.command(0, "dcctl").args("drain n[1-4]").run().assert_status(0);
    let began = Instant::now();
    let submits = |host: u64| {
        let script = format!(
            "for i in $(seq {} 4 {jobs}); do
                 case $((i % 10)) in 1) ends=3 ;; *) ends=0 ;; esac
                 dcrun --detach -n 1 -J q$i sh -c \"exit $ends\" || exit
             done",
            host + 1
        );
        cluster.command(host as usize, "sh").arg("-c").arg(script).start()
    };
    let submitters: Vec<_> = (0..4).map(submits).collect();
    let some = within(limit, || (cluster.jobs()?.len() as u64 > jobs / 10).then_some(()));
    assert!(some.is_some(), "a tenth of the jobs is not submitted after {limit:?}");
    cluster.kill_dcsched();
    cluster.start_dcsched();
    let mut ids = BTreeSet::new();
    for submitter in submitters {
        let printed = submitter.finish_within(limit).assert_status(0).stdout;
        ids.extend(printed.lines().map(|id| id.parse::<u64>().unwrap()));
    }
    let submitted = began.elapsed();

    let began = Instant::now();
    let waiting = listed_jobs(&cluster);
    let in_list = began.elapsed();
    assert_eq!(waiting.keys().copied().collect::<BTreeSet<_>>(), (1..=jobs).collect());
    assert_eq!(waiting.values().map(|(id, ..)| *id).collect::<BTreeSet<_>>(), ids);
    assert!(waiting.values().all(|(_, state, _)| state == "waiting"), "{waiting:?}");

    let cancelled = waiting.iter().filter(|(number, _)| expected_status(**number) == 143);
    let cancelled: Vec<String> = cancelled.map(|(_, (id, ..))| id.to_string()).collect();
    for some in cancelled.chunks(CANCEL_BATCH_SIZE) {
        cluster.command(3, "dccancel").args(&some.join(" ")).run().assert_status(0);
    }
    // After a crash the cancelled jobs are still cancelled, and the others still wait.
    cluster.kill_dcsched();
    let began = Instant::now();
    cluster.start_dcsched();
    let started = began.elapsed();
    for (number, (_, state, _)) in listed_jobs(&cluster) {
        let wanted = if expected_status(number) == 143 { "cancelled" } else { "waiting" };
        assert_eq!(state, wanted, "job {number}");
    }

    let began = Instant::now();
    until("the nodes", || (cluster.command(0, "dcctl").args("resume n[1-4]").run().code == 0).then_some(()));
    let has_ended = |state: &str| !["waiting", "running", "stopping", "merging"].contains(&state);
    let left = || listed_jobs(&cluster).values().filter(|(_, state, _)| !has_ended(state)).count() as u64;
    assert!(within(limit, || (left() < jobs / 2).then_some(())).is_some(), "{} are left", left());
    cluster.kill_dcsched();
    cluster.start_dcsched();
    let left = || listed_jobs(&cluster).values().filter(|(_, state, _)| !has_ended(state)).count() as u64;
    assert!(within(limit, || (left() == 0).then_some(())).is_some(), "{} are left", left());
    let ended = began.elapsed();
    let statuses: BTreeMap<u64, String> =
        listed_jobs(&cluster).into_iter().map(|(number, (.., status))| (number, status)).collect();
    assert_eq!(statuses, (1..=jobs).map(|number| (number, expected_status(number).to_string())).collect());
    let peak_mib = process::peak_kib(cluster.dcsched_pid()).unwrap() >> 10;
    eprintln!(
        "trust: jobs that waited together, {} of them cancelled, dcsched killed 3 times beside them; submitted in \
         {submitted:.1?}, a list {in_list:.1?}, a start {started:.1?}, ended in {ended:.1?}, dcsched {peak_mib} MiB: \
         {jobs} jobs",
        cancelled.len()
    );
    cluster.assert_clean_shutdown();
}

/// The first number printed: all lines have 11 bytes, and all differ.
const FIRST_LINE: u64 = 1_000_000_000;

/// Output flows from a node over the network to a dcrun on another host, whose reader starts late.
#[test]
fn output_flood_arrives_complete_without_blocking_commands() {
    let Some(cluster) = TestCluster::start("a flood of output", ClusterSpec::new(4, 4)) else { return };
    let bytes = count_from_env("DC_FLOOD_MIB", 32) << 20;
    let seq = format!("seq {FIRST_LINE} {}", FIRST_LINE + bytes / 11);
    let go = cluster.net.shared_dir().join("go");
    let reader = format!("{{ while ! test -e {}; do sleep 0.05; done; exec sha256sum; }}", go.display());
    let script = format!("{{ dcrun -n 1 -w n2 {seq}; echo status $? >&2; }} | {reader}");
    let flood = cluster.command(0, "sh").arg("-c").arg(script).start();
    let _ = cluster.host(1).wait_for_process("seq");
    // The right digest is computed meanwhile, because a GiB may take longer than a command's deadline.
    let without_dc = cluster.command(0, "sh").arg("-c").arg(format!("{seq} | sha256sum")).start();

    // Short commands, both while the reader waits and while output flows.
    let mut peaks = BTreeMap::new();
    let (mut commands, mut slowest) = (0, Duration::ZERO);
    while flood.status().is_none() {
        for (program, words) in [("dcrun", "-n 1 true"), ("dcqueue", "--json")] {
            let began = Instant::now();
            cluster.command(2, program).args(words).run().assert_status(0);
            slowest = slowest.max(began.elapsed());
            commands += 1;
            let flooded = [(0, "dcsched"), (0, "dcrun"), (1, "dcd"), (1, "dc-starter")];
            for (host, name) in flooded {
                for one in cluster.host(host).processes_named(name) {
                    let peak = peaks.entry(name).or_insert(0);
                    *peak = process::peak_kib(one.pid).unwrap_or(0).max(*peak);
                }
            }
        }
        if commands == 4 {
            fs::write(&go, "").unwrap();
        }
    }
    let flood = flood.finish().assert_status(0);
    assert!(flood.stderr.contains("status 0"), "{}", flood.stderr);
    assert_eq!(flood.stdout, without_dc.finish().assert_status(0).stdout);
    assert!(slowest < Duration::from_secs(10), "a short command took {slowest:?}");
    assert_eq!(peaks.len(), 4, "{peaks:?}");
    assert!(peaks.values().all(|kib| *kib < 64 << 10), "KiB of memory: {peaks:?}");
    eprintln!(
        "trust: bytes of one rank through dcrun, the same digest; at most {} MiB in a process, the slowest of {commands} \
         short commands beside it {slowest:.1?}: {bytes} bytes",
        peaks.values().max().unwrap() >> 10
    );
    cluster.assert_clean_shutdown();
}
