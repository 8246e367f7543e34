//! Checks the behaviour that dc-failures(7) describes.

use super::*;
use dc_integration::process::{self, ProcessSnapshot};
use nix::sys::signal::Signal;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const LEASE: &str = "lease = \"3s\"";

/// Whether a process is paused, by SIGSTOP or by the cgroup freezer.
pub fn is_paused(pid: i32) -> bool {
    let file = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap();
    let group = file("cgroup").lines().find_map(|line| Some(line.strip_prefix("0::")?.to_owned()));
    let is_frozen = |top: &str| {
        fs::read(format!("{top}{}/cgroup.freeze", group.as_deref().unwrap_or("/")))
            .is_ok_and(|it| it == b"1\n")
    };
    file("status").contains("State:\tT")
        || ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].into_iter().any(is_frozen)
}

pub fn wait_out_outage(seconds: u64) {
    let end = Instant::now() + Duration::from_secs(seconds);
    until("the outage's end", || (Instant::now() >= end).then_some(()));
}

fn kill_starter_of(pid: i32) {
    assert!(process::signal(ProcessSnapshot::from_pid(pid).unwrap().parent, Signal::SIGKILL));
}

#[test]
fn paused_time_is_not_limited_or_charged_with_and_without_a_control_group() {
    let mut one_host = cluster(LEASE);
    one_host.env.push(("DC_CGROUP", "0".into()));
    add_node(&mut one_host, "n2");
    let jobs = ["-w n1", "-w n2", "-w n1 -a 1", "-w n2 -a 1"]
        .map(|it| submit(&one_host, &format!("{it} -t 12s"), WAITS));
    let pids = [1, 2, 3, 4].map(|count| wait_for_pid(&one_host, "began", count));
    // A suspended head node is the harder outage: the scheduler wakes up to leases that have ended.
    let scheduler = one_host.pids()[0].as_raw();
    process::signal(scheduler, Signal::SIGSTOP);
    let are_paused = dc_integration::wait::within(dc_integration::DEADLINE, || {
        pids.into_iter().all(is_paused).then_some(())
    });
    release_jobs(&one_host);
    wait_out_outage(13);
    let ended = read(&one_host, "ended");
    process::signal(scheduler, Signal::SIGCONT);
    assert_eq!((are_paused, &*ended), (Some(()), ""));
    for job in jobs {
        assert!(wait_for_job_end(&one_host, &job).starts_with("completed|0"));
        assert!(accounted_values(&one_host, &job, "core_ms").iter().all(|ms| (1000..12_000).contains(ms)));
    }
    assert_eq!(read(&one_host, "began").lines().count(), 4);
}

#[test]
fn ranks_keep_running_if_configured_and_true_end_is_accounted() {
    let mut one_host = cluster(&format!("{LEASE}\non_lease_end = \"run\""));
    let job = submit(&one_host, "-a 1", WAITS);
    wait_for_pid(&one_host, "began", 1);
    one_host.kill_dcsched();
    wait_out_outage(4);
    release_jobs(&one_host);
    wait_for_pid(&one_host, "ended", 1);
    let ended_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    wait_out_outage(6);
    one_host.start_dcsched();
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|0 completed|0");
    assert!(accounted_values(&one_host, &job, "ended_ms").iter().all(|ms| ms.abs_diff(ended_ms) < 4000));
}

#[test]
fn ranks_are_killed_if_configured_or_after_the_longest_outage() {
    for setting in ["on_lease_end = \"kill\"", "outage_max = \"1s\""] {
        let mut one_host = cluster(&format!("{LEASE}\n{setting}"));
        let (again, once) = (submit(&one_host, "", WAITS), submit(&one_host, "--no-requeue", WAITS));
        let pids = [1, 2].map(|count| wait_for_pid(&one_host, "began", count));
        one_host.kill_dcsched();
        until("the kills", || (!pids.into_iter().any(process::is_alive)).then_some(()));
        release_jobs(&one_host);
        one_host.start_dcsched();
        assert_eq!(
            [wait_for_job_end(&one_host, &again), wait_for_job_end(&one_host, &once)],
            ["completed|1", "node-failed|0"]
        );
        assert!(
            read(&one_host, "dc-1.out")
                .ends_with("dc: rerun 1 of job 1 on n1: the run on n1 was interrupted\n")
        );
        assert_eq!(run_ok(&one_host, "dcqueue", "-h -t failed -o id"), once);
    }
}

#[test]
fn abandoned_paused_script_never_resumes() {
    let mut one_host = cluster(LEASE);
    let job = submit(&one_host, "", &format!("setsid -w sh -c '{WAITS}'; true"));
    let first = wait_for_pid(&one_host, "began", 1);
    add_node(&mut one_host, "n2");
    one_host.kill("dcd");
    let second = wait_for_pid(&one_host, "began", 2);
    assert!(is_paused(first));
    release_jobs(&one_host);
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|1");
    add_node(&mut one_host, "n1");
    until("the kill", || (!process::is_alive(first)).then_some(()));
    assert_eq!(read(&one_host, "ended"), format!("{second}\n"));
}

#[test]
fn exit_status_survives_lease_expiry_dcd_and_starter() {
    let mut one_host = cluster(LEASE);
    let jobs = [submit(&one_host, "", WAITS), submit(&one_host, "-a 1", &format!("{WAITS}; exit 3"))];
    let pids = [1, 2].map(|count| wait_for_pid(&one_host, "began", count));
    let found = pids.map(|pid| {
        (ProcessSnapshot::from_pid(pid).unwrap().parent, process::variable(pid, "DC_SPOOL").unwrap())
    });
    one_host.kill("dcd");
    release_jobs(&one_host);
    for (starter, dir) in found {
        until("the saved end", || std::path::Path::new(&dir).join("ends").exists().then_some(()));
        process::signal(starter, Signal::SIGKILL);
    }
    wait_for_node_state(&one_host, "n1", "lost");
    add_node(&mut one_host, "n1");
    assert_eq!(jobs.map(|job| wait_for_job_end(&one_host, &job)), ["completed|0", "failed|0 failed|0"]);
    assert_eq!(read(&one_host, "began").lines().count(), 2);
    assert_eq!(accounted_values(&one_host, "1", "lost_ms"), [0]);
    until("the clean-up", || {
        (fs::read_dir(one_host.path("node-n1/jobs")).unwrap().count() == 0).then_some(())
    });
}

#[test]
fn only_the_lost_task_of_an_array_fails_or_is_rerun() {
    for (option, books) in [
        ("--requeue", "completed|1 completed|1 completed|0"),
        ("", "node-failed|0 node-failed|0 completed|0"),
    ] {
        let one_host = cluster("");
        fs::write(one_host.path("job"), format!("#!/bin/sh\n#SBATCH --no-requeue -a 1-2%1\n{WAITS}\n"))
            .unwrap();
        run_ok(&one_host, "dcbatch", &format!("{option} job"));
        let pid = wait_for_pid(&one_host, "began", 1);
        kill_starter_of(pid);
        wait_for_pid(&one_host, "began", 2);
        release_jobs(&one_host);
        assert_eq!(wait_for_job_end(&one_host, "1"), books);
        assert_eq!(
            ["dc-1_1.out", "dc-1_2.out"].map(|name| read(&one_host, name).contains("rerun")),
            [!option.is_empty(), false]
        );
    }
}

#[test]
fn jobs_leave_a_node_where_their_files_cannot_be_opened() {
    let mut one_host = cluster("");
    add_node(&mut one_host, "n2");
    // A directory stands in the place of the output file on n1.
    fs::create_dir(one_host.path("n1.out")).unwrap();
    for options in ["", "", "-a 1-6", "--no-requeue"] {
        let job = submit(&one_host, &format!("-o %N.out {options}"), "true");
        assert!(wait_for_job_end(&one_host, &job).starts_with("completed|0"));
    }
    // The first run replaces an earlier job's output, whatever the number of its attempt.
    fs::create_dir(one_host.path("n1.1")).unwrap();
    fs::write(one_host.path("n2.1"), "old\n").unwrap();
    fs::File::open(one_host.path("n2.1")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    wait_for_job_end(&one_host, &submit(&one_host, "-o %N.%a -a 1", "echo $DC_ATTEMPT"));
    assert_eq!(read(&one_host, "n2.1"), "2\n");
    run_ok(&one_host, "dcrun", "-n 6 -e %N.out true");
    fs::remove_file(one_host.path("n2.out")).unwrap();
    fs::create_dir(one_host.path("n2.out")).unwrap();
    let job = submit(&one_host, "-o %N.out", "true");
    assert_eq!(wait_for_job_end(&one_host, &job), "failed|0");
    assert!(run_ok(&one_host, "dcqueue", &format!("-j {job} -o reason")).contains(".out"));
    assert_eq!(one_host.json_rows("dcinfo", &["-t", "up"], "nodes").len(), 2);
}

#[test]
fn a_job_that_is_cancelled_while_its_node_hangs_does_not_start() {
    let one_host = cluster("lease = \"10m\"");
    // A node that has just come up may not have said yet what it runs, and gets no job until then.
    wait_for_job_end(&one_host, &submit(&one_host, "-o /dev/null", "true"));
    let dcd = one_host.pids()[1].as_raw();
    process::signal(dcd, Signal::SIGSTOP);
    let jobs = ["", "-a 1"].map(|options| submit(&one_host, &format!("{options} -o out"), "touch ran"));
    for job in &jobs {
        until("the launch", || {
            one_host.json_rows("dcqueue", &["-j", job], "jobs").pop().filter(|row| row["state"] == "running")
        });
        assert!(one_host.run("dccancel", &[job]).status.success());
    }
    fs::write(one_host.path("out"), "of a later job\n").unwrap();
    process::signal(dcd, Signal::SIGCONT);
    for job in &jobs {
        assert!(wait_for_job_end(&one_host, job).starts_with("cancelled"));
    }
    assert_eq!(read(&one_host, "out"), "of a later job\n");
    assert!(!one_host.path("ran").exists());
}
