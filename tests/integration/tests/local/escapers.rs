//! Kernels whose processes leave their group, session, parents and environment: how many of them outlive the
//! rank, the starter, dcrun, or both. With a control group none may; without one, those that cleared their
//! environment may survive when dcrun and starter are killed at once, and are counted. `DC_ROUNDS` sets the
//! number of rounds.

use dc_integration::process::{self, ProcessSnapshot};
use dc_integration::{RunningCommand, TestDir, fixture, until, wait};
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const KINDS: &str = "setsid double nohup fork subreaper clear clearfork";

/// What ends the rank of the escaping processes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RankEndCause {
    RankEnds,
    Stopped,
    StarterKilled,
    DcrunKilled,
    BothKilled,
}

const ENDS: [RankEndCause; 5] = [
    RankEndCause::RankEnds,
    RankEndCause::Stopped,
    RankEndCause::StarterKilled,
    RankEndCause::DcrunKilled,
    RankEndCause::BothKilled,
];

/// Processes that run this executable, whatever their environment; zombies do not count.
fn processes_running(file: &Path) -> Vec<ProcessSnapshot> {
    let is_it = |process: &ProcessSnapshot| {
        process.state != 'Z'
            && fs::read_link(format!("/proc/{}/exe", process.pid)).is_ok_and(|exe| exe == file)
    };
    process::all().into_iter().filter(is_it).collect()
}

/// Waits a limited time for all these processes to end. Returns the smallest set seen, because a forking process counts
/// twice for a moment.
fn left(file: &Path) -> Vec<ProcessSnapshot> {
    let mut least = processes_running(file);
    wait::within(Duration::from_secs(5), || {
        let now = processes_running(file);
        if now.len() < least.len() {
            least = now;
        }
        least.is_empty().then_some(())
    });
    least
}

/// Kills the remaining processes, including those they fork meanwhile.
fn kill_survivors(file: &Path) {
    until("the escapers to end", || {
        let left = processes_running(file);
        for process in &left {
            process::signal(process.pid, Signal::SIGKILL);
        }
        left.is_empty().then_some(())
    });
}

struct EscapeRound {
    test_dir: TestDir,
    file: PathBuf,
    run: RunningCommand,
    started: usize,
}

fn start_round(end: RankEndCause, group: &str) -> EscapeRound {
    let test_dir = TestDir::new();
    // A separate copy of the executable identifies the processes of this round.
    let file = test_dir.path("escape");
    fs::copy(fixture("escape"), &file).unwrap();
    let file = file.canonicalize().unwrap();
    let how = if end == RankEndCause::RankEnds { "end" } else { "hang" };
    let ranks = KINDS.split(' ').count();
    let ask = test_dir.dcrun(&format!("-n {ranks} --oversubscribe --restarts 1 --spool job --"));
    let grace = if end == RankEndCause::RankEnds { "2" } else { "0.2" };
    let ask = ask.env("DC_CGROUP", group).env("DC_GRACE", grace).arg(&file).args(how).args(KINDS);
    let run = ask.start();
    let _ = test_dir.wait_for_logged("escaped", ranks);
    let _ = test_dir.wait_for_logged("start", ranks);
    let started = processes_running(&file).len().saturating_sub(ranks);
    EscapeRound { test_dir, file, run, started }
}

/// Runs one round. Returns how many processes escaped, how many survived, and how many still ran after a resume.
fn run_round(end: RankEndCause, group: &str) -> (usize, usize, usize) {
    let EscapeRound { test_dir, file, run, started } = start_round(end, group);
    let starter = run.wait_for_child("dc-starter").pid;
    let own_groups = job_cgroups_of(starter);
    assert_eq!(own_groups.is_empty(), group == "0");
    match end {
        RankEndCause::RankEnds => {
            test_dir.write("go", "");
            // On a loaded machine a process that keeps forking always waits for a core, and so counts as busy.
            let ended = run.finish();
            let status = if ended.stderr_text().contains("still running") { 125 } else { 0 };
            ended.assert_status(status);
        }
        RankEndCause::Stopped => {
            run.signal(Signal::SIGTERM);
            run.finish().assert_status(143);
        }
        RankEndCause::StarterKilled => {
            process::signal(starter, Signal::SIGKILL);
            run.finish().assert_status(0);
        }
        RankEndCause::DcrunKilled => {
            run.kill();
            until("the starter to end", || (!process::is_alive(starter)).then_some(()));
        }
        RankEndCause::BothKilled => {
            // Both are stopped first, so that neither can react to the other's end.
            process::signal(run.pid(), Signal::SIGSTOP);
            process::signal(starter, Signal::SIGSTOP);
            process::signal(starter, Signal::SIGKILL);
            run.kill();
        }
    }
    // With both killed, nothing would end the remaining processes, so waiting is pointless.
    let at_once =
        if end == RankEndCause::BothKilled { processes_running(&file).len() } else { left(&file).len() };
    let mut after_resume = at_once;
    if matches!(end, RankEndCause::BothKilled | RankEndCause::DcrunKilled) {
        test_dir.dcrun("--resume job").env("DC_CGROUP", group).run().assert_status(0);
        after_resume = left(&file).len();
    }
    kill_survivors(&file);
    until("the groups to be removed", || own_groups.iter().all(|group| !group.exists()).then_some(()));
    (started, at_once, after_resume)
}

fn rounds() -> usize {
    std::env::var("DC_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

/// Runs all rounds, prints the counts, and returns the number of survivors for each `RankEndCause`.
fn count_survivors(group: &str) -> Vec<(RankEndCause, usize)> {
    let mut all = Vec::new();
    for end in ENDS {
        let mut sums = (0, 0, 0);
        for _ in 0..rounds() {
            let (started, at_once, after_resume) = run_round(end, group);
            sums = (sums.0 + started, sums.1 + at_once, sums.2 + after_resume);
        }
        let (started, at_once, after_resume) = sums;
        println!(
            "control group {group}, {end:?}: {started} escaped in {} rounds, {at_once} left, {after_resume} after a resume",
            rounds()
        );
        println!("trust: escapers, control group {group}, {end:?}: {started} processes, {at_once} left");
        all.push((end, if end == RankEndCause::BothKilled { after_resume } else { at_once }));
    }
    all
}

#[test]
fn without_cgroup_escapers_survive_only_if_dcrun_and_starter_die() {
    for (end, left) in count_survivors("0") {
        // Processes of two kinds have cleared their environment, so that a resume cannot identify them.
        let most = if end == RankEndCause::BothKilled { 2 * rounds() } else { 0 };
        assert!(left <= most, "{end:?}: {left} are left");
    }
}

#[test]
fn no_process_escapes_a_cgroup() {
    let test_dir = TestDir::new();
    let probe =
        test_dir.dcrun("-n 1 --").env("DC_CGROUP", "1").args("cat /proc/self/cgroup").run().assert_status(0);
    if !probe.stdout_text().lines().any(|line| line.contains("/dc-")) {
        dc_test_support::skip!("no control group can be made here: {probe}");
        return;
    }
    for (end, left) in count_survivors("1") {
        assert_eq!(left, 0, "{end:?}");
    }
}

/// The directories of the job's control groups that a process is in.
fn job_cgroups_of(pid: i32) -> BTreeSet<PathBuf> {
    let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let mut groups = BTreeSet::new();
    for line in text.lines().filter(|line| line.contains("/dc-")) {
        let (_, path) = line.split_once(":/").unwrap();
        for top in ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/freezer"] {
            groups.insert(Path::new(top).join(path));
        }
    }
    groups.retain(|group| group.exists());
    groups
}

/// A long-running job is moved into a cgroup automatically, with all its processes.
#[test]
fn long_running_job_is_moved_into_a_cgroup() {
    let test_dir = TestDir::new();
    let script = r#"echo "start $$" >>"$NOTES"; (setsid sh -c 'echo "other $$" >>"$NOTES"; sleep 50' &) 
        until [ -e go ]; do sleep 0.01; done; cat /proc/self/cgroup"#;
    let run = test_dir.dcrun("-n 1").shell_kernel(script).start();
    let pids = ["start", "other"].map(|word| test_dir.wait_for_logged(word, 1)[0][1].clone());
    let is_in = |pid: &String| {
        let job_cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        job_cgroups.lines().any(|line| line.contains("/dc-")).then_some(())
    };
    let all = wait::within(Duration::from_secs(10), || pids.iter().try_for_each(is_in));
    test_dir.write("go", "");
    let done = run.finish().assert_status(0);
    if all.is_none() {
        let probe = test_dir.dcrun("-n 1 --").env("DC_CGROUP", "1").args("cat /proc/self/cgroup").run();
        assert!(!probe.stdout_text().contains("/dc-"), "a group can be made here, and was not: {done}");
        dc_test_support::skip!("no control group can be made here");
    }
    test_dir.assert_no_processes();
}
