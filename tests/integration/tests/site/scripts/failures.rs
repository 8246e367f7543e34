//! Checks the behaviour that dc-failures(7) describes.

use super::*;
use dc_integration::process::{self, Process};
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

pub fn outage_lasts(seconds: u64) {
    let end = Instant::now() + Duration::from_secs(seconds);
    until("the outage's end", || (Instant::now() >= end).then_some(()));
}

fn kill_starter_of(pid: i32) {
    assert!(process::signal(Process::of(pid).unwrap().parent, Signal::SIGKILL));
}

#[test]
fn paused_time_is_not_limited_or_charged_with_and_without_a_control_group() {
    let mut small = cluster(LEASE);
    small.env.push(("DC_CGROUP", "0".into()));
    add_node(&mut small, "n2");
    let jobs = ["-w n1", "-w n2", "-w n1 -a 1", "-w n2 -a 1"]
        .map(|it| submit(&small, &format!("{it} -t 12s"), WAITS));
    let pids = [1, 2, 3, 4].map(|count| pid_in(&small, "began", count));
    // A suspended head node is the harder outage: the scheduler wakes up to leases that have ended.
    let scheduler = small.pids()[0].as_raw();
    process::signal(scheduler, Signal::SIGSTOP);
    let are_paused = dc_integration::wait::within(dc_integration::DEADLINE, || {
        pids.into_iter().all(is_paused).then_some(())
    });
    go(&small);
    outage_lasts(13);
    let ended = read(&small, "ended");
    process::signal(scheduler, Signal::SIGCONT);
    assert_eq!((are_paused, &*ended), (Some(()), ""));
    for job in jobs {
        assert!(end_of(&small, &job).starts_with("completed|0"));
        assert!(booked(&small, &job, "core_ms").iter().all(|ms| (1000..12_000).contains(ms)));
    }
    assert_eq!(read(&small, "began").lines().count(), 4);
}

#[test]
fn ranks_run_on_if_configured_and_the_books_get_the_true_end() {
    let mut small = cluster(&format!("{LEASE}\non_lease_end = \"run\""));
    let job = submit(&small, "-a 1", WAITS);
    pid_in(&small, "began", 1);
    small.kill_dcsched();
    outage_lasts(4);
    go(&small);
    pid_in(&small, "ended", 1);
    let ended_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    outage_lasts(6);
    small.start_dcsched();
    assert_eq!(end_of(&small, &job), "completed|0 completed|0");
    assert!(booked(&small, &job, "ended_ms").iter().all(|ms| ms.abs_diff(ended_ms) < 4000));
}

#[test]
fn ranks_are_killed_if_configured_or_after_the_longest_outage() {
    for setting in ["on_lease_end = \"kill\"", "outage_max = \"1s\""] {
        let mut small = cluster(&format!("{LEASE}\n{setting}"));
        let (again, once) = (submit(&small, "", WAITS), submit(&small, "--no-requeue", WAITS));
        let pids = [1, 2].map(|count| pid_in(&small, "began", count));
        small.kill_dcsched();
        until("the kills", || (!pids.into_iter().any(process::lives)).then_some(()));
        go(&small);
        small.start_dcsched();
        assert_eq!([end_of(&small, &again), end_of(&small, &once)], ["completed|1", "node-failed|0"]);
        assert!(
            read(&small, "dc-1.out").ends_with("dc: rerun 1 of job 1 on n1: the run on n1 was interrupted\n")
        );
        assert_eq!(ok(&small, "dcqueue", "-h -t failed -o id"), once);
    }
}

#[test]
fn a_paused_script_that_was_given_up_never_resumes() {
    let mut small = cluster(LEASE);
    let job = submit(&small, "", &format!("setsid -w sh -c '{WAITS}'; true"));
    let first = pid_in(&small, "began", 1);
    add_node(&mut small, "n2");
    small.kill("dcd");
    let second = pid_in(&small, "began", 2);
    assert!(is_paused(first));
    go(&small);
    assert_eq!(end_of(&small, &job), "completed|1");
    add_node(&mut small, "n1");
    until("the kill", || (!process::lives(first)).then_some(()));
    assert_eq!(read(&small, "ended"), format!("{second}\n"));
}

#[test]
fn an_end_outlives_the_lease_dcd_and_the_starter() {
    let mut small = cluster(LEASE);
    let jobs = [submit(&small, "", WAITS), submit(&small, "-a 1", &format!("{WAITS}; exit 3"))];
    let pids = [1, 2].map(|count| pid_in(&small, "began", count));
    let found =
        pids.map(|pid| (Process::of(pid).unwrap().parent, process::variable(pid, "DC_SPOOL").unwrap()));
    small.kill("dcd");
    go(&small);
    for (starter, dir) in found {
        until("the saved end", || std::path::Path::new(&dir).join("ends").exists().then_some(()));
        process::signal(starter, Signal::SIGKILL);
    }
    node_is(&small, "n1", "lost");
    add_node(&mut small, "n1");
    assert_eq!(jobs.map(|job| end_of(&small, &job)), ["completed|0", "failed|0 failed|0"]);
    assert_eq!(read(&small, "began").lines().count(), 2);
    assert_eq!(booked(&small, "1", "lost_ms"), [0]);
    until("the clean-up", || (fs::read_dir(small.path("node-n1/jobs")).unwrap().count() == 0).then_some(()));
}

#[test]
fn only_the_lost_task_of_an_array_fails_or_is_rerun() {
    for (option, books) in [
        ("--requeue", "completed|1 completed|1 completed|0"),
        ("", "node-failed|0 node-failed|0 completed|0"),
    ] {
        let small = cluster("");
        fs::write(small.path("job"), format!("#!/bin/sh\n#SBATCH --no-requeue -a 1-2%1\n{WAITS}\n")).unwrap();
        ok(&small, "dcbatch", &format!("{option} job"));
        let pid = pid_in(&small, "began", 1);
        kill_starter_of(pid);
        pid_in(&small, "began", 2);
        go(&small);
        assert_eq!(end_of(&small, "1"), books);
        assert_eq!(
            ["dc-1_1.out", "dc-1_2.out"].map(|name| read(&small, name).contains("rerun")),
            [!option.is_empty(), false]
        );
    }
}

#[test]
fn jobs_leave_a_node_where_their_files_cannot_be_opened() {
    let mut small = cluster("");
    add_node(&mut small, "n2");
    // A directory stands in the place of the output file on n1.
    fs::create_dir(small.path("n1.out")).unwrap();
    for options in ["", "", "-a 1-6", "--no-requeue"] {
        let job = submit(&small, &format!("-o %N.out {options}"), "true");
        assert!(end_of(&small, &job).starts_with("completed|0"));
    }
    // The first run replaces an earlier job's output, whatever the number of its attempt.
    fs::create_dir(small.path("n1.1")).unwrap();
    fs::write(small.path("n2.1"), "old\n").unwrap();
    fs::File::open(small.path("n2.1")).unwrap().set_modified(UNIX_EPOCH).unwrap();
    end_of(&small, &submit(&small, "-o %N.%a -a 1", "echo $DC_ATTEMPT"));
    assert_eq!(read(&small, "n2.1"), "2\n");
    ok(&small, "dcrun", "-n 6 -e %N.out true");
    fs::remove_file(small.path("n2.out")).unwrap();
    fs::create_dir(small.path("n2.out")).unwrap();
    let job = submit(&small, "-o %N.out", "true");
    assert_eq!(end_of(&small, &job), "failed|0");
    assert!(ok(&small, "dcqueue", &format!("-j {job} -o reason")).contains(".out"));
    assert_eq!(small.rows("dcinfo", &["-t", "up"], "nodes").len(), 2);
}
