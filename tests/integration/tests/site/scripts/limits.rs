//! What counts towards a time limit and a charge, and what ends a job that ignores its signal.

use super::failures::{is_paused, wait_out_outage};
use super::*;
use dc_integration::built_path;
use dc_integration::process::{self, ProcessSnapshot};
use nix::sys::signal::Signal;
use std::time::Instant;

const STUBBORN: &str = "trap '' TERM; echo $$ >>began; until [ -e go ]; do sleep 0.05; done";

/// Submits a detached job that runs the file `kernel`, and returns its id and dcrun's standard error.
fn detach(cluster: &OneHostCluster, options: &str) -> (String, String) {
    let args: Vec<_> = options.split_whitespace().chain(["--detach", "-o", "none", "sh", "kernel"]).collect();
    let (status, out, err) = cluster.run_captured("dcrun", &args);
    assert_eq!(status, 0, "{err}");
    (out.trim().to_owned(), err)
}

/// Ends the first node with the jobs of these ranks, as a loss of power would.
fn kill_node(cluster: &mut OneHostCluster, pids: &[i32]) {
    cluster.kill("dcd");
    for pid in pids {
        process::signal(ProcessSnapshot::from_pid(*pid).unwrap().parent, Signal::SIGKILL);
    }
    until("the ranks' end", || (!pids.iter().copied().any(process::is_alive)).then_some(()));
}

#[test]
fn site_caps_the_grace_period_and_reports_it() {
    let mut one_host = cluster("grace_max = \"1s\"");
    add_node(&mut one_host, "n2");
    fs::write(one_host.path("kernel"), STUBBORN).unwrap();
    let script = submit(&one_host, "", STUBBORN);
    one_host.env.push(("DC_GRACE", "86400".into()));
    let step = format!("{} -t 1s -o none sh kernel", built_path("dcrun").display());
    let (_, with_step, warned) = one_host.run_captured("dcbatch", &["--parsable", "--wrap", &step]);
    let with_step = with_step.trim().to_owned();
    assert!(warned.contains("DC_GRACE is 86400 s"), "{warned}");
    let ((late, printed), (cancelled, _)) = (detach(&one_host, "-t 1s"), detach(&one_host, ""));
    assert_eq!(
        printed.lines().filter(|line| line.contains("after 1 s (grace_max in dc.toml)")).count(),
        1,
        "{printed}"
    );
    wait_for_pid(&one_host, "began", 4);
    let stopped = Instant::now();
    run_ok(&one_host, "dccancel", &format!("{script} {cancelled}"));
    let ends = [&script, &cancelled, &late].map(|job| wait_for_job_end(&one_host, job));
    assert_eq!(ends, ["cancelled|0", "cancelled|0", "timeout|0"]);
    assert!(stopped.elapsed().as_secs() < 29, "the default grace is bounded too");
    wait_for_job_end(&one_host, &with_step);
    assert!(read(&one_host, &format!("dc-{with_step}.out")).contains("grace_max"));
}

#[test]
fn cancel_and_time_limit_cut_a_preemptions_grace_short() {
    let mut one_host = cluster("grace_max = \"1s\"");
    add_node(&mut one_host, "n2");
    let queues =
        "[[queues]]\nname = 'main'\npreempt_grace = '1h'\n[[queues]]\nname = 'urgent'\npreempts = ['main']\n";
    fs::write(one_host.path("dc.toml"), read(&one_host, "dc.toml") + queues).unwrap();
    run_ok(&one_host, "dcctl", "reload");
    let script = "trap 'echo $$ >>signalled' TERM; echo $$ >>began; until [ -e go ]; do sleep 0.05; done";
    let [job, array] = ["", "-a 1"].map(|options| submit(&one_host, options, script));
    let _limited = ["-t 6s", "-a 1 -t 6s"].map(|options| submit(&one_host, options, script));
    wait_for_pid(&one_host, "began", 4);
    let urgent = submit(&one_host, "-p urgent -n 4", "true");
    wait_for_pid(&one_host, "signalled", 4);
    run_ok(&one_host, "dccancel", &format!("{job} {array}_1"));
    assert_eq!(wait_for_job_end(&one_host, &urgent), "completed|0");
    release_jobs(&one_host);
}

#[test]
fn the_steps_of_a_preempted_script_have_the_grace_of_its_queue() {
    let mut one_host = cluster("grace_max = \"1s\"");
    add_node(&mut one_host, "n2");
    let queues =
        "[[queues]]\nname = 'main'\npreempt_grace = '1h'\n[[queues]]\nname = 'urgent'\npreempts = ['main']\n";
    fs::write(one_host.path("dc.toml"), read(&one_host, "dc.toml") + queues).unwrap();
    run_ok(&one_host, "dcctl", "reload");
    // The save takes longer than `grace_max`.
    let task = "trap 'sleep 3; echo saved >>saves; exit' TERM; echo $$ >>began; while :; do sleep 0.05; done";
    fs::write(one_host.path("task"), task).unwrap();
    let dcrun = built_path("dcrun").display().to_string();
    for options in ["", "-a 1"] {
        for launcher in ["srun", &dcrun] {
            submit(&one_host, &format!("--no-requeue {options}"), &format!("{launcher} sh task; true"));
        }
    }
    wait_for_pid(&one_host, "began", 4);
    let urgent = submit(&one_host, "-p urgent -n 4", "true");
    assert_eq!(wait_for_job_end(&one_host, &urgent), "completed|0");
    assert_eq!(read(&one_host, "saves"), "saved\n".repeat(4));
}

#[test]
fn script_that_left_a_monitor_loop_is_not_repeated_after_a_power_cut() {
    let mut one_host = cluster("grace_max = \"1h\"");
    one_host.env.push(("DC_GRACE", "3600".into()));
    let job =
        submit(&one_host, "", "echo $PPID >>began; sh -c 'echo $$ >monitor; while sleep 0.5; do :; done' &");
    let (starter, monitor) = (wait_for_pid(&one_host, "began", 1), wait_for_pid(&one_host, "monitor", 1));
    let job_dirs = || fs::read_dir(one_host.path("node-n1/jobs")).unwrap().flatten();
    until("the saved end", || job_dirs().find(|dir| dir.path().join("ends").exists()));
    assert!(process::is_alive(monitor));
    one_host.kill("dcd");
    assert!(process::signal(starter, Signal::SIGKILL) && process::signal(monitor, Signal::SIGKILL));
    add_node(&mut one_host, "n1");
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|0");
    assert_eq!(read(&one_host, "began").lines().count(), 1);
}

#[test]
fn leftover_processes_keep_their_time_but_not_beyond_a_tasks_limit() {
    let mut one_host = cluster("grace_max = \"0s\"");
    for (left, state) in [("while :; do :; done", "timeout"), ("while sleep 0.9; do :; done", "completed")] {
        let task = submit(&one_host, "-a 1 -t 2s", &format!("({left}) &"));
        assert!(wait_for_job_end(&one_host, &task).contains(state), "{left}");
    }
    fs::write(one_host.path("kernel"), "(for n in $(seq 100); do sleep 0.01; done; echo $$ >ended) &")
        .unwrap();
    one_host.env.push(("DC_GRACE", "600".into()));
    assert_eq!(wait_for_job_end(&one_host, &detach(&one_host, "").0), "completed|0");
    wait_for_pid(&one_host, "ended", 1);
}

#[test]
fn a_node_that_dies_in_an_outage_costs_its_jobs_no_time() {
    let mut one_host = cluster("lease = \"3s\"");
    fs::write(one_host.path("kernel"), WAITS).unwrap();
    let began = Instant::now();
    let jobs = [detach(&one_host, "-t 9s").0, submit(&one_host, "--no-requeue -t 9s", WAITS)];
    let pids = [1, 2].map(|count| wait_for_pid(&one_host, "began", count));
    one_host.kill_dcsched();
    kill_node(&mut one_host, &pids);
    let ran_ms = began.elapsed().as_millis() as u64;
    wait_out_outage(3);
    one_host.start_dcsched();
    assert_eq!(wait_for_job_end(&one_host, &jobs[1]), "node-failed|0");
    // The job waits without an attempt, beyond its limit.
    wait_out_outage(3);
    release_jobs(&one_host);
    let back = Instant::now();
    add_node(&mut one_host, "n1");
    assert_eq!(wait_for_job_end(&one_host, &jobs[0]), "completed|1");
    for (job, most_ms) in jobs.iter().zip([ran_ms + back.elapsed().as_millis() as u64, ran_ms]) {
        let times = ["elapsed_ms", "core_ms"].map(|field| accounted_values(&one_host, job, field)[0]);
        // The shortest absence is 3 s, and the last fraction of a second may go uncredited.
        assert!(times.iter().all(|ms| *ms <= most_ms + 500), "job {job}: {times:?} of {most_ms}");
    }
}

#[test]
fn node_that_returns_within_its_lease_is_not_charged_for_its_absence() {
    let mut one_host = cluster("lease = \"60s\"");
    fs::write(one_host.path("kernel"), WAITS).unwrap();
    let began = Instant::now();
    let jobs = [detach(&one_host, "").0, submit(&one_host, "", WAITS)];
    let pids = [1, 2].map(|count| wait_for_pid(&one_host, "began", count));
    kill_node(&mut one_host, &pids);
    let ran_ms = began.elapsed().as_millis() as u64;
    wait_out_outage(3);
    let back = Instant::now();
    release_jobs(&one_host);
    add_node(&mut one_host, "n1");
    for job in jobs {
        assert_eq!(wait_for_job_end(&one_host, &job), "completed|1");
        let most_ms = ran_ms + back.elapsed().as_millis() as u64;
        let core_ms = accounted_values(&one_host, &job, "core_ms")[0];
        assert!(core_ms <= most_ms, "job {job}: {core_ms} of {most_ms}");
    }
}

#[test]
fn a_pause_that_ends_in_a_kill_is_not_charged() {
    let mut one_host = cluster("lease = \"2s\"\noutage_max = \"4s\"");
    fs::write(one_host.path("kernel"), WAITS).unwrap();
    let began = Instant::now();
    let jobs = [detach(&one_host, "-t 1h").0, submit(&one_host, "--no-requeue", WAITS)];
    let pids = [1, 2].map(|count| wait_for_pid(&one_host, "began", count));
    one_host.kill_dcsched();
    let ran_ms = began.elapsed().as_millis() as u64 + 2000;
    until("the kills", || (!pids.into_iter().any(process::is_alive)).then_some(()));
    wait_out_outage(4);
    release_jobs(&one_host);
    one_host.start_dcsched();
    assert_eq!(jobs.each_ref().map(|job| wait_for_job_end(&one_host, job)), ["completed|0", "node-failed|0"]);
    assert_eq!(read(&one_host, "began").lines().count(), 3);
    for job in jobs {
        let times = ["elapsed_ms", "core_ms"].map(|field| accounted_values(&one_host, &job, field)[0]);
        assert!(times.iter().all(|ms| *ms < ran_ms + 3000), "job {job}: {times:?} of {ran_ms}");
    }
}

#[test]
fn a_paused_script_of_two_nodes_and_its_step_keep_their_time() {
    let mut one_host = cluster("lease = \"2s\"");
    add_node(&mut one_host, "n2");
    fs::write(one_host.path("kernel"), WAITS).unwrap();
    let job = submit(
        &one_host,
        "-N 2 -t 10s",
        &format!("{} -N 2 -n 2 -t 10s sh kernel", built_path("dcrun").display()),
    );
    let pids = [1, 2].map(|count| wait_for_pid(&one_host, "began", count));
    one_host.kill_dcsched();
    until("the pause", || pids.into_iter().all(is_paused).then_some(()));
    release_jobs(&one_host);
    wait_out_outage(10);
    one_host.start_dcsched();
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|0");
    let elapsed_ms = accounted_values(&one_host, &job, "elapsed_ms");
    assert!(
        elapsed_ms.len() == 2 && elapsed_ms.iter().all(|ms| (1000..10_000).contains(ms)),
        "{elapsed_ms:?}"
    );
    assert!(accounted_values(&one_host, &job, "charged_ms").iter().sum::<u64>() < 20_000);
}

#[test]
fn a_script_has_the_grace_of_its_submission() {
    let mut one_host = cluster("grace_max = \"1h\"");
    one_host.env.push(("DC_GRACE", "0.1".into()));
    let script = submit(&one_host, "", STUBBORN);
    wait_for_pid(&one_host, "began", 1);
    run_ok(&one_host, "dccancel", &script);
    assert_eq!(wait_for_job_end(&one_host, &script), "cancelled|0");
    assert!(accounted_values(&one_host, &script, "elapsed_ms")[0] < 29_000, "it had the default grace");
}

#[test]
fn dcbatch_takes_slurms_words_for_no_time_limit() {
    let one_host = cluster("");
    for limit in ["0", "-1", "unlimited", "INFINITE"] {
        let job = submit(&one_host, &format!("-t {limit}"), "true");
        assert_eq!(wait_for_job_end(&one_host, &job), "completed|0", "{limit}");
    }
}
