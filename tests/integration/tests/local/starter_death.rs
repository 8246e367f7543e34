//! dcrun and the starter killed with SIGKILL, one or both, at various points: no process left, nothing lost.

use dc_integration::command::{FinishedCommand, TestCommand};
use dc_integration::{TestDir, built_path, fixture, linked_fixture, process, until};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::fs;

const SUBTASKS: u64 = 6;

fn sum(subtask: u64) -> u64 {
    (1..=20).map(|step| step * step * (subtask + 1)).sum()
}

/// Builds a job of six counters on two ranks, with merged results. Each step takes a moment.
fn job(test_dir: &TestDir) -> TestCommand {
    job_without_kernel(test_dir).arg(linked_fixture("counter"))
}

/// Like [`job`], but the last subtask waits for the file `go`, so that the job cannot end before a kill.
fn job_held_until_go(test_dir: &TestDir) -> TestCommand {
    let script = r#"while [ $DC_SUBTASK = 5 ] && [ ! -e go ]; do sleep 0.02; done; exec "$COUNTER""#;
    job_without_kernel(test_dir).env("COUNTER", linked_fixture("counter")).shell_kernel(script)
}

fn job_without_kernel(test_dir: &TestDir) -> TestCommand {
    let list: String = (0..SUBTASKS).map(|i| format!("s{i} {}\n", 100 - i)).collect();
    test_dir.write("list", list);
    let ask = test_dir.dcrun("-n 2 --oversubscribe --subtasks list --spool job --merge concat:out");
    ask.env("STEP_US", "3000")
}

fn resume(test_dir: &TestDir) -> FinishedCommand {
    test_dir.dcrun("--resume job").run()
}

/// The merged file of an undisturbed run.
fn expected_merged_file() -> Vec<u8> {
    (0..SUBTASKS).flat_map(|i| sum(i).to_le_bytes()).collect()
}

/// Subtasks that `dcspool ls` shows as completed.
fn completed(test_dir: &TestDir) -> usize {
    let listed = test_dir.dcspool("ls job").run().stdout_text();
    let rows = listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let rows = rows.filter(|row| row.first().is_some_and(|id| id.parse::<u64>().is_ok()));
    rows.filter(|row| ["completed", "computed"].contains(&row[2])).count()
}

/// Counts how often each subtask logged `word`.
fn counts(test_dir: &TestDir, word: &str) -> BTreeMap<u64, usize> {
    let mut counts = BTreeMap::new();
    for line in test_dir.logged(word) {
        *counts.entry(line[1].parse().unwrap()).or_default() += 1;
    }
    counts
}

/// Kills dcrun when `point` returns, resumes the job, and checks everything. Returns both runs' output.
fn check_dcrun_killed_at(test_dir: &TestDir, point: impl FnOnce()) -> String {
    let run = job_held_until_go(test_dir).start();
    point();
    let before = run.kill();
    test_dir.assert_no_processes();
    test_dir.write("go", "");
    let done_before = counts(test_dir, "end");
    let shown = completed(test_dir);
    let done = resume(test_dir).assert_status(0);
    assert_eq!(
        fs::read(test_dir.path("out")).unwrap(),
        expected_merged_file(),
        "the undisturbed run's digest: {done}"
    );
    assert!(!test_dir.path("job").exists(), "removed after the success: {done}");
    // Completed subtasks are not run again, except for at most two whose ends had not reached the disk.
    let again: Vec<_> = counts(test_dir, "end").into_iter().filter(|(_, count)| *count > 1).collect();
    assert!(again.len() <= 2, "run again: {again:?}");
    assert!(done_before.len() >= shown, "{done_before:?} and {shown}");
    assert!(
        again.len() + shown <= done_before.len(),
        "completed ones ran again: {again:?}, {done_before:?}, {shown}"
    );
    // The output of completed subtasks is not repeated either.
    let lines = done.stdout_text().lines().count();
    assert_eq!(lines, SUBTASKS as usize - shown, "{done}");
    // Each subtask computed each step once, or restarted from a checkpoint at most two steps back.
    for (subtask, count) in counts(test_dir, "step") {
        assert!(
            count <= 20 + 3 || again.iter().any(|(one, _)| *one == subtask),
            "subtask {subtask}: {count} steps"
        );
    }
    before + &done.to_string()
}

#[test]
fn job_resumes_after_dcrun_killed_at_creation() {
    let test_dir = TestDir::new();
    check_dcrun_killed_at(&test_dir, || until("the job", || test_dir.path("job/job").exists().then_some(())));
}

#[test]
fn job_resumes_after_dcrun_killed_at_first_launch() {
    let test_dir = TestDir::new();
    check_dcrun_killed_at(&test_dir, || drop(test_dir.wait_for_logged("start", 1)));
}

#[test]
fn job_resumes_after_dcrun_killed_midway() {
    let test_dir = TestDir::new();
    check_dcrun_killed_at(&test_dir, || drop(test_dir.wait_for_logged("step", 33)));
}

#[test]
fn job_resumes_after_dcrun_killed_with_subtasks_done() {
    let test_dir = TestDir::new();
    check_dcrun_killed_at(&test_dir, || until("two completed", || (completed(&test_dir) >= 2).then_some(())));
}

#[test]
fn job_resumes_after_dcrun_killed_near_the_end() {
    let test_dir = TestDir::new();
    check_dcrun_killed_at(&test_dir, || drop(test_dir.wait_for_logged("end", SUBTASKS as usize - 1)));
}

/// Killed again and again: each resume continues where the last one stopped.
#[test]
fn job_resumes_after_repeated_dcrun_kills() {
    let test_dir = TestDir::new();
    job(&test_dir).start().kill_when(|| drop(test_dir.wait_for_logged("step", 10)));
    for more in 2..8 {
        test_dir.assert_no_processes();
        test_dir
            .dcrun("--resume job")
            .start()
            .kill_when(|| drop(test_dir.wait_for_logged("step", 10 * more)));
    }
    test_dir.assert_no_processes();
    resume(&test_dir).assert_status(0);
    assert_eq!(fs::read(test_dir.path("out")).unwrap(), expected_merged_file());
    test_dir.assert_no_processes();
}

/// Ranks that fork twice, ignore TERM, or fork endlessly: none survives dcrun.
#[test]
fn escaping_ranks_do_not_outlive_killed_dcrun() {
    for (kernel, how, count) in [("detach", "hang", 2), ("detach", "hang move", 2), ("stubborn", "", 2)] {
        let test_dir = TestDir::new();
        let ask = test_dir.dcrun("-n 2 --oversubscribe --spool job").arg(fixture(kernel)).args(how);
        let run = ask.start();
        let _ = test_dir.wait_for_logged("start", count);
        run.kill();
        test_dir.assert_no_processes();
    }
}

/// No process with the job's UUID in its environment is left.
#[test]
fn killed_dcrun_leaves_no_job_process() {
    let test_dir = TestDir::new();
    let script = r#"echo "start $DC_JOB_UUID" >>"$NOTES"; sleep 1000 & exec sleep 1000"#;
    let run = test_dir.dcrun("-n 2 --oversubscribe --spool job").shell_kernel(script).start();
    let uuid = test_dir.wait_for_logged("start", 2)[0][1].clone();
    until("two sleeps of each rank", || {
        let processes = process::with_env_variable("DC_JOB_UUID", &uuid);
        let sleeps = processes.iter().filter(|process| process.name == "sleep");
        (sleeps.count() == 4).then_some(())
    });
    run.kill();
    until("all of the job to be gone", || {
        process::with_env_variable("DC_JOB_UUID", &uuid).is_empty().then_some(())
    });
    test_dir.assert_no_processes();
}

/// A job whose dcrun is still running cannot be resumed or replaced by a second dcrun.
#[test]
fn second_dcrun_on_a_running_job_is_refused() {
    let test_dir = TestDir::new();
    let script = r#"echo start >>"$NOTES"; until [ -e go ]; do sleep 0.01; done; echo end >>"$NOTES""#;
    let run = test_dir.dcrun("-n 1 --spool job").shell_kernel(script).start();
    let _ = test_dir.wait_for_logged("start", 1);
    let pid = run.pid().to_string();
    test_dir.dcrun("--resume job").run().assert_status(125).assert_stderr_line(&["dcrun: ", "job", &pid]);
    test_dir.dcrun("-n 1 --spool job true").run().assert_status(125).assert_stderr_line(&["dcrun: ", "job"]);
    assert_eq!(test_dir.logged("start").len(), 1);
    test_dir.write("go", "");
    run.finish().assert_status(0);
    assert_eq!(test_dir.log().len(), 2);
}

/// When the starter dies its ranks die too, and a new one continues. This uses up no subtask's restarts.
#[test]
fn killed_starter_is_replaced_without_using_restarts() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcrun("-n 2 --oversubscribe --restarts 0 --merge concat:out").env("DIES", "1:7:stop");
    let run = ask.arg(linked_fixture("counter")).start();
    let steps = test_dir.wait_for_logged("step", 14);
    let starter = run.wait_for_child("dc-starter");
    process::signal(starter.pid, Signal::SIGKILL);
    until("the ranks to die", || {
        let lives = |line: &Vec<String>| process::is_alive(line[3].parse().unwrap());
        (!steps.iter().any(lives)).then_some(())
    });
    let done = run.finish().assert_status(0).assert_stderr_line(&["dcrun: ", "starter"]);
    let starts: Vec<_> = test_dir.logged("start").iter().map(|line| line[4].clone()).collect();
    assert_eq!(starts, ["0", "0", "6", "6"], "{done}");
    let expected: Vec<u8> = (0..2).flat_map(|i| sum(i).to_le_bytes()).collect();
    assert_eq!(fs::read(test_dir.path("out")).unwrap(), expected);
    test_dir.assert_no_processes();
    test_dir.assert_no_leftovers();
}

#[test]
fn job_survives_repeated_starter_kills() {
    let test_dir = TestDir::new();
    let run = job_held_until_go(&test_dir).start();
    let mut last = 0;
    for count in [9, 30, 55, 80] {
        let _ = test_dir.wait_for_logged("step", count);
        let starter = until("another starter", || {
            process::children(run.pid())
                .into_iter()
                .find(|child| child.name == "dc-starter" && child.pid != last)
        });
        process::signal(starter.pid, Signal::SIGKILL);
        last = starter.pid;
    }
    test_dir.write("go", "");
    run.finish().assert_status(0);
    assert_eq!(fs::read(test_dir.path("out")).unwrap(), expected_merged_file());
    test_dir.assert_no_processes();
}

/// Detached processes do not outlive the job either, when their starter is killed.
#[test]
fn detached_processes_do_not_survive_starter_kill() {
    let test_dir = TestDir::new();
    let script = r#"[ $DC_ATTEMPT -gt 1 ] || exec "$DETACH" hang"#;
    let run = test_dir
        .dcrun("-n 2 --restarts 3 --oversubscribe")
        .env("DETACH", fixture("detach"))
        .shell_kernel(script)
        .start();
    let _ = test_dir.wait_for_logged("start", 2);
    process::signal(run.wait_for_child("dc-starter").pid, Signal::SIGKILL);
    run.finish().assert_status(0);
    test_dir.assert_no_processes();
}

/// A starter that dies at each start is not restarted endlessly.
#[test]
fn crashing_starter_is_not_restarted_forever() {
    let test_dir = TestDir::new();
    for dead in ["exit 0", "kill -9 $$"] {
        let starter = test_dir.write_script("dead-starter", dead);
        let ask = test_dir.dcrun("-n 2 --restarts 3 true").env("DC_STARTER", starter);
        ask.run().assert_status(125).assert_stderr_line(&["dcrun: ", "starter"]);
        test_dir.assert_no_processes();
    }
}

/// dc is upgraded or removed while a job runs: a new starter is the same executable that the job began with.
#[test]
fn starter_is_replaced_after_dc_is_uninstalled() {
    let test_dir = TestDir::new();
    fs::copy(built_path("dc-starter"), test_dir.path("starter")).unwrap();
    let script = r#"echo "start $DC_ATTEMPT" >>"$NOTES"; until [ -e go ]; do sleep 0.01; done"#;
    for gone in [true, false] {
        fs::copy(built_path("dc-starter"), test_dir.path("starter")).unwrap();
        let run = test_dir
            .dcrun("-n 1 --restarts 3")
            .env("DC_STARTER", test_dir.path("starter"))
            .shell_kernel(script)
            .start();
        let _ = test_dir.wait_for_logged("start", 1);
        fs::remove_file(test_dir.path("starter")).unwrap();
        if !gone {
            test_dir.write_script("starter", "exit 1");
        }
        process::signal(run.wait_for_child("starter").pid, Signal::SIGKILL);
        let _ = test_dir.wait_for_logged("start", 2);
        test_dir.write("go", "");
        run.finish().assert_status(0).assert_stderr_line(&["dcrun: ", "starter", "restarting the starter"]);
        fs::remove_file(test_dir.path("go")).unwrap();
        fs::remove_file(test_dir.log_path()).unwrap();
    }
    test_dir.assert_no_processes();
}

/// No starter can be started any more: the job ends, and can be resumed.
#[test]
fn job_ends_resumably_if_no_starter_can_start() {
    let test_dir = TestDir::new();
    // A script cannot be kept open in a way that lets its interpreter run it later.
    let starter = test_dir.write_script("starter", &format!("exec {}", built_path("dc-starter").display()));
    let script = r#"echo start >>"$NOTES"; [ -e go ] || exec sleep 1000"#;
    let run = test_dir
        .dcrun("-n 2 --restarts 3 --oversubscribe --spool job")
        .env("DC_STARTER", &starter)
        .shell_kernel(script)
        .start();
    let _ = test_dir.wait_for_logged("start", 2);
    let _ = test_dir.write("starter", "no program");
    process::signal(run.wait_for_child("dc-starter").pid, Signal::SIGKILL);
    run.finish().assert_status(125).assert_stderr_line(&["dcrun: ", "cannot start", "starter"]);
    test_dir.write("go", "");
    resume(&test_dir).assert_status(0);
    test_dir.assert_no_processes();
}

/// Stops the starter with SIGSTOP, and waits until it has stopped: until then it can still react.
fn stop(starter: &process::ProcessSnapshot) {
    process::signal(starter.pid, Signal::SIGSTOP);
    until("the starter's stop", || (process::state(starter.pid) == Some('T')).then_some(()));
}

/// Both are killed: dcrun first, with the starter stopped so that it cannot react, then the starter.
#[test]
fn job_resumes_after_dcrun_and_starter_are_killed() {
    let test_dir = TestDir::new();
    let run = job(&test_dir).start();
    let _ = test_dir.wait_for_logged("step", 30);
    let starter = run.wait_for_child("dc-starter");
    stop(&starter);
    run.kill();
    process::signal(starter.pid, Signal::SIGKILL);
    test_dir.assert_no_processes();
    resume(&test_dir).assert_status(0);
    assert_eq!(fs::read(test_dir.path("out")).unwrap(), expected_merged_file());
}

/// If the killed run's starter has not yet ended its ranks, a resume ends them before it starts: two attempts never run
/// at once.
#[test]
fn immediate_resume_kills_old_ranks_first() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcrun("-n 2 --oversubscribe --spool job --merge concat:out").env("DIES", "1:7:stop");
    let run = ask.arg(linked_fixture("counter")).start();
    let _ = test_dir.wait_for_logged("step", 14);
    let starter = run.wait_for_child("dc-starter");
    stop(&starter);
    run.kill();
    let old = process::children(starter.pid);
    assert!(old.len() == 2 && old.iter().all(process::ProcessSnapshot::is_alive), "{old:?}");
    let early = test_dir.dcrun("--resume job").start();
    let _ = test_dir.wait_for_logged("start", 3);
    let beside: Vec<_> = old.iter().filter(|rank| rank.is_alive()).collect();
    assert!(beside.is_empty(), "{beside:?} run beside the resume's");
    early.finish().assert_status(0);
    let expected: Vec<u8> = (0..2).flat_map(|i| sum(i).to_le_bytes()).collect();
    assert_eq!(fs::read(test_dir.path("out")).unwrap(), expected);
    assert!(!starter.is_alive());
    test_dir.assert_no_processes();
}
