//! What counts towards a time limit and a charge, and what ends a job that ignores its signal.

use super::failures::{is_paused, outage_lasts};
use super::*;
use dc_integration::built;
use dc_integration::process::{self, Process};
use nix::sys::signal::Signal;
use std::time::Instant;

const STUBBORN: &str = "trap '' TERM; echo $$ >>began; until [ -e go ]; do sleep 0.05; done";

/// Submits a detached job that runs the file `kernel`, and returns its id and dcrun's standard error.
fn detach(small: &Small, options: &str) -> (String, String) {
    let args: Vec<_> = options.split_whitespace().chain(["--detach", "-o", "none", "sh", "kernel"]).collect();
    let (status, out, err) = small.said("dcrun", &args);
    assert_eq!(status, 0, "{err}");
    (out.trim().to_owned(), err)
}

/// Ends the first node with the jobs of these ranks, as a loss of power would.
fn kill_node(small: &mut Small, pids: &[i32]) {
    small.kill("dcd");
    for pid in pids {
        process::signal(Process::of(*pid).unwrap().parent, Signal::SIGKILL);
    }
    until("the ranks' end", || (!pids.iter().copied().any(process::lives)).then_some(()));
}

#[test]
fn the_site_bounds_the_grace_and_says_so() {
    let mut small = cluster("grace_max = \"1s\"");
    add_node(&mut small, "n2");
    fs::write(small.path("kernel"), STUBBORN).unwrap();
    let script = submit(&small, "", STUBBORN);
    small.env.push(("DC_GRACE", "86400".into()));
    let step = format!("{} -t 1s -o none sh kernel", built("dcrun").display());
    let (_, with_step, warned) = small.said("dcbatch", &["--parsable", "--wrap", &step]);
    let with_step = with_step.trim().to_owned();
    assert!(warned.contains("DC_GRACE is 86400 s"), "{warned}");
    let ((late, told), (cancelled, _)) = (detach(&small, "-t 1s"), detach(&small, ""));
    assert_eq!(
        told.lines().filter(|line| line.contains("after 1 s (grace_max in dc.toml)")).count(),
        1,
        "{told}"
    );
    pid_in(&small, "began", 4);
    let stopped = Instant::now();
    ok(&small, "dccancel", &format!("{script} {cancelled}"));
    let ends = [&script, &cancelled, &late].map(|job| end_of(&small, job));
    assert_eq!(ends, ["cancelled|0", "cancelled|0", "timeout|0"]);
    assert!(stopped.elapsed().as_secs() < 29, "the default grace is bounded too");
    end_of(&small, &with_step);
    assert!(read(&small, &format!("dc-{with_step}.out")).contains("grace_max"));
}

#[test]
fn leftover_processes_keep_their_time_but_not_beyond_a_tasks_limit() {
    let mut small = cluster("grace_max = \"0s\"");
    let works = "(until [ -e go ]; do sleep 0.01; done) &";
    let task = submit(&small, "-a 1 -t 2s", works);
    assert!(end_of(&small, &task).contains("timeout"));
    fs::write(small.path("kernel"), "(for n in $(seq 100); do sleep 0.01; done; echo $$ >ended) &").unwrap();
    small.env.push(("DC_GRACE", "600".into()));
    assert_eq!(end_of(&small, &detach(&small, "").0), "completed|0");
    pid_in(&small, "ended", 1);
}

#[test]
fn a_node_that_dies_in_an_outage_costs_its_jobs_no_time() {
    let mut small = cluster("lease = \"3s\"");
    fs::write(small.path("kernel"), WAITS).unwrap();
    let began = Instant::now();
    let jobs = [detach(&small, "-t 9s").0, submit(&small, "--no-requeue -t 9s", WAITS)];
    let pids = [1, 2].map(|count| pid_in(&small, "began", count));
    small.kill_dcsched();
    kill_node(&mut small, &pids);
    let ran_ms = began.elapsed().as_millis() as u64;
    outage_lasts(3);
    small.start_dcsched();
    assert_eq!(end_of(&small, &jobs[1]), "node-failed|0");
    // The job waits without an attempt, beyond its limit.
    outage_lasts(3);
    go(&small);
    let back = Instant::now();
    add_node(&mut small, "n1");
    assert_eq!(end_of(&small, &jobs[0]), "completed|1");
    for (job, most_ms) in jobs.iter().zip([ran_ms + back.elapsed().as_millis() as u64, ran_ms]) {
        let times = ["elapsed_ms", "core_ms"].map(|field| booked(&small, job, field)[0]);
        assert!(times.iter().all(|ms| *ms <= most_ms), "job {job}: {times:?} of {most_ms}");
    }
}

#[test]
fn a_pause_that_ends_in_a_kill_is_not_charged() {
    let mut small = cluster("lease = \"2s\"\noutage_max = \"4s\"");
    fs::write(small.path("kernel"), WAITS).unwrap();
    let began = Instant::now();
    let jobs = [detach(&small, "-t 1h").0, submit(&small, "--no-requeue", WAITS)];
    let pids = [1, 2].map(|count| pid_in(&small, "began", count));
    small.kill_dcsched();
    let ran_ms = began.elapsed().as_millis() as u64 + 2000;
    until("the kills", || (!pids.into_iter().any(process::lives)).then_some(()));
    outage_lasts(4);
    go(&small);
    small.start_dcsched();
    assert_eq!(jobs.each_ref().map(|job| end_of(&small, job)), ["completed|0", "node-failed|0"]);
    assert_eq!(read(&small, "began").lines().count(), 3);
    for job in jobs {
        let times = ["elapsed_ms", "core_ms"].map(|field| booked(&small, &job, field)[0]);
        assert!(times.iter().all(|ms| *ms < ran_ms + 3000), "job {job}: {times:?} of {ran_ms}");
    }
}

#[test]
fn a_paused_script_of_two_nodes_and_its_step_keep_their_time() {
    let mut small = cluster("lease = \"2s\"");
    add_node(&mut small, "n2");
    fs::write(small.path("kernel"), WAITS).unwrap();
    let job =
        submit(&small, "-N 2 -t 10s", &format!("{} -N 2 -n 2 -t 10s sh kernel", built("dcrun").display()));
    let pids = [1, 2].map(|count| pid_in(&small, "began", count));
    small.kill_dcsched();
    until("the pause", || pids.into_iter().all(is_paused).then_some(()));
    go(&small);
    outage_lasts(10);
    small.start_dcsched();
    assert_eq!(end_of(&small, &job), "completed|0");
    let elapsed_ms = booked(&small, &job, "elapsed_ms");
    assert!(
        elapsed_ms.len() == 2 && elapsed_ms.iter().all(|ms| (1000..10_000).contains(ms)),
        "{elapsed_ms:?}"
    );
    assert!(booked(&small, &job, "charged_ms").iter().sum::<u64>() < 20_000);
}

#[test]
fn a_script_has_the_grace_of_its_submission() {
    let mut small = cluster("grace_max = \"1h\"");
    small.env.push(("DC_GRACE", "0.1".into()));
    let script = submit(&small, "", STUBBORN);
    pid_in(&small, "began", 1);
    ok(&small, "dccancel", &script);
    assert_eq!(end_of(&small, &script), "cancelled|0");
    assert!(booked(&small, &script, "elapsed_ms")[0] < 29_000, "it had the default grace");
}
