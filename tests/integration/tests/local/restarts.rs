//! Failed attempts are restarted from their last valid checkpoint; and failures that are not restarted.

use dc_integration::command::FinishedCommand;
use dc_integration::{TestDir, fixture, linked_fixture, process};
use nix::sys::signal::Signal;
use std::fs;
use std::path::{Path, PathBuf};

/// The sum that `counter` prints and hands over for a subtask.
fn sum(subtask: u64) -> u64 {
    (1..=20).map(|step| step * step * (subtask + 1)).sum()
}

/// The step from which each attempt started, in the order of their starts.
fn starts(test_dir: &TestDir) -> Vec<(u32, u64)> {
    test_dir.logged("start").iter().map(|line| (line[2].parse().unwrap(), line[4].parse().unwrap())).collect()
}

fn counter(test_dir: &TestDir, options: &str, dies: &str) -> FinishedCommand {
    test_dir.dcrun(options).env("DIES", dies).arg(linked_fixture("counter")).run()
}

fn files(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
    let mut names: Vec<_> = entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        found.extend(if path.is_dir() { files_below(&path) } else { vec![path] });
    }
    found
}

#[test]
fn killed_rank_resumes_from_its_last_checkpoint() {
    let test_dir = TestDir::new();
    let done = counter(&test_dir, "-n 1 --merge concat:out", "1:7:9").assert_status(0);
    assert_eq!(starts(&test_dir), [(1, 0), (2, 6)]);
    assert_eq!(done.stdout_text(), format!("subtask 0: {}\n", sum(0)));
    let host = nix::unistd::gethostname().unwrap().into_string().unwrap();
    done.assert_stderr_line(&["dcrun: ", "rank 0", "subtask 0", &host, "signal 9", "step 6"]);
    test_dir.assert_no_leftovers();
}

#[test]
fn rank_without_checkpoint_restarts_from_scratch() {
    let test_dir = TestDir::new();
    let done = test_dir
        .dcrun("-n 1 --restarts 3")
        .shell_kernel(r#"echo "start $DC_ATTEMPT" >>"$NOTES"; [ $DC_ATTEMPT = 2 ] || kill -9 $$"#);
    let done = done.run().assert_status(0).assert_stderr_line(&["subtask 0", "signal 9", "beginning"]);
    assert_eq!(test_dir.logged("start").len(), 2, "{done}");
}

#[test]
fn each_restart_uses_the_newest_checkpoint() {
    let test_dir = TestDir::new();
    let done = counter(&test_dir, "-n 1", "1:4:9,2:9:11,3:14:15").assert_status(0);
    assert_eq!(starts(&test_dir), [(1, 0), (2, 4), (3, 8), (4, 14)]);
    assert_eq!(done.stdout_text(), format!("subtask 0: {}\n", sum(0)));
    // Only the step after the last checkpoint was repeated.
    assert_eq!(test_dir.logged("step").len(), 20 + 1);
}

#[test]
fn only_the_killed_rank_is_restarted() {
    let test_dir = TestDir::new();
    let script = r#"[ $DC_SUBTASK = 2 ] || unset DIES; exec "$COUNTER""#;
    let ask = test_dir.dcrun("-n 5").env("COUNTER", linked_fixture("counter")).env("DIES", "1:13:9");
    let done = ask.shell_kernel(script).run().assert_status(0);
    let expected: Vec<_> = (0..5).map(|i| format!("subtask {i}: {}", sum(i))).collect();
    assert_eq!(done.sorted_lines(), expected);
    assert_eq!(test_dir.logged("start").len(), 6);
}

#[test]
fn error_exit_without_progress_is_final() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-n 1").shell_kernel(r#"echo start >>"$NOTES"; exit 5"#).run().assert_status(5);
    done.assert_stderr_line(&["subtask 0", "exit status 5"]);
    assert_eq!(test_dir.logged("start").len(), 1);
}

#[test]
fn error_exit_after_new_checkpoint_is_retried() {
    let test_dir = TestDir::new();
    counter(&test_dir, "-n 1", "1:5:x3").assert_status(0);
    assert_eq!(starts(&test_dir), [(1, 0), (2, 4)]);
    // Failing again without a newer checkpoint is final.
    let test_dir = TestDir::new();
    counter(&test_dir, "-n 1", "1:5:x3,2:5:x3").assert_status(3);
    assert_eq!(starts(&test_dir), [(1, 0), (2, 4)]);
}

#[test]
fn error_exit_after_reported_progress_is_retried() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 100\n");
    let script =
        r#"echo start >>"$NOTES"; dcspool progress $((DC_ATTEMPT < 3 ? DC_ATTEMPT * 10 : 20)); exit 4"#;
    test_dir.dcrun("--subtasks list --restarts 3").shell_kernel(script).run().assert_status(4);
    assert_eq!(test_dir.logged("start").len(), 3, "10, 20, and no further");
}

#[test]
fn restart_count_is_limited() {
    for (option, attempts) in [("--restart-on signal", 4), ("--restarts 0", 1), ("--restarts 2", 3)] {
        let test_dir = TestDir::new();
        let done =
            test_dir.dcrun("-n 1").args(option).shell_kernel(r#"echo start >>"$NOTES"; kill -9 $$"#).run();
        done.assert_status(137).assert_stderr_line(&["subtask 0", "signal 9", "restart"]);
        assert_eq!(test_dir.logged("start").len(), attempts, "{option}");
        test_dir.assert_no_processes();
    }
}

/// Each kind of damage to the newest checkpoint: it is skipped with a message, and the previous one is used.
#[test]
fn damaged_checkpoints_are_skipped() {
    type Damage = fn(&Path, &Path);
    let damages: [(&str, Damage); 8] = [
        ("a flipped byte", |newest, _| {
            let mut bytes = fs::read(newest).unwrap();
            let at = bytes.len() - 1;
            bytes[at] ^= 1;
            fs::write(newest, bytes).unwrap();
        }),
        ("truncated", |newest, _| {
            let len = fs::metadata(newest).unwrap().len();
            fs::File::options().write(true).open(newest).unwrap().set_len(len - 1).unwrap();
        }),
        ("empty", |newest, _| fs::write(newest, "").unwrap()),
        ("zeroed", |newest, _| {
            fs::write(newest, vec![0; fs::metadata(newest).unwrap().len() as usize]).unwrap()
        }),
        ("longer", |newest, _| {
            let bytes = fs::read(newest).unwrap();
            fs::write(newest, [&bytes[..], b"x"].concat()).unwrap();
        }),
        ("an older one under its name", |newest, older| fs::copy(older, newest).map(drop).unwrap()),
        ("of another version", |newest, _| {
            let mut bytes = fs::read(newest).unwrap();
            bytes[8] ^= 0xff;
            bytes[9] ^= 0xff;
            fs::write(newest, bytes).unwrap();
        }),
        ("a link to nowhere", |newest, _| {
            fs::remove_file(newest).unwrap();
            std::os::unix::fs::symlink("/no/such/file", newest).unwrap();
        }),
    ];
    for (what, damage) in damages {
        let test_dir = TestDir::new();
        let ask = test_dir.dcrun("-n 1 --spool job").env("DIES", "1:7:stop").arg(linked_fixture("counter"));
        let run = ask.start();
        let seven = test_dir.wait_for_logged("step", 7);
        let dir = test_dir.path("job/ckpt/00000000");
        let names = files(&dir);
        let newest = dir.join(names.last().unwrap());
        let older = dir.join(&names[names.len() - 2]);
        damage(&newest, &older);
        process::signal(seven[6][3].parse().unwrap(), Signal::SIGKILL);
        let done = run.finish().assert_status(0);
        assert_eq!(starts(&test_dir), [(1, 0), (2, 4)], "{what}: {done}");
        assert_eq!(done.stdout_text(), format!("subtask 0: {}\n", sum(0)), "{what}");
        done.assert_stderr_line(&["dcrun: ", "skipped"]);
    }
}

/// The newest checkpoint is replaced by that of another subtask, or of another job, under the right name.
#[test]
fn foreign_checkpoints_are_skipped() {
    let test_dir = TestDir::new();
    let run = |spool: &str| {
        let ask = test_dir.dcrun("-n 2 --oversubscribe --spool").arg(spool).env("DIES", "1:7:stop");
        ask.arg(linked_fixture("counter")).start()
    };
    let other = run("other");
    let _ = test_dir.wait_for_logged("step", 14);
    let this = run("this");
    let seven = test_dir.wait_for_logged("step", 28);
    let newest = |job: &str, subtask: &str| {
        let dir = test_dir.path(format!("{job}/ckpt/{subtask}"));
        dir.join(files(&dir).pop().unwrap())
    };
    fs::copy(newest("this", "00000001"), newest("this", "00000000")).unwrap();
    fs::copy(newest("other", "00000001"), newest("this", "00000001")).unwrap();
    for line in &seven[14..] {
        if line[4] == "7" {
            process::signal(line[3].parse().unwrap(), Signal::SIGKILL);
        }
    }
    let done = this.finish().assert_status(0);
    assert_eq!(done.sorted_lines(), [format!("subtask 0: {}", sum(0)), format!("subtask 1: {}", sum(1))]);
    assert_eq!(starts(&test_dir)[4..], [(2, 4), (2, 4)], "{done}");
    assert_eq!(done.stderr_text().matches("skipped").count(), 2, "{done}");
    other.kill();
}

#[test]
fn two_failures_from_one_checkpoint_fall_back_to_previous() {
    let test_dir = TestDir::new();
    let done = counter(&test_dir, "-n 1", "1:7:9,2:7:9,3:7:9").assert_status(0);
    assert_eq!(starts(&test_dir), [(1, 0), (2, 6), (3, 6), (4, 4)], "{done}");
    assert_eq!(done.stdout_text(), format!("subtask 0: {}\n", sum(0)));
    done.assert_stderr_line(&["rank 0", "resumes from a checkpoint before step 6"]);
}

/// The last two checkpoints are kept, whichever attempt wrote them, and no more.
#[test]
fn two_checkpoints_are_kept() {
    let test_dir = TestDir::new();
    let ask =
        test_dir.dcrun("-n 1 --spool job").env("DIES", "1:19:9,2:19:stop").arg(linked_fixture("counter"));
    let run = ask.start();
    let steps = test_dir.wait_for_logged("step", 20);
    assert_eq!(steps[19][2..5], ["2".to_owned(), steps[19][3].clone(), "19".to_owned()]);
    let kept = files(&test_dir.path("job/ckpt/00000000"));
    assert_eq!(kept, ["a000001-s00000000000000000016.ckpt", "a000001-s00000000000000000018.ckpt"]);
    process::signal(steps[19][3].parse().unwrap(), Signal::SIGKILL);
    run.finish().assert_status(0);
}

/// A long attempt does not fill the disk: its older checkpoints are removed while it runs.
#[test]
fn checkpoints_do_not_pile_up() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcrun("-n 1 --spool job").env("DIES", "1:20:stop").arg(linked_fixture("counter"));
    let run = ask.start();
    let steps = test_dir.wait_for_logged("step", 20);
    let dir = test_dir.path("job/ckpt/00000000");
    dc_integration::until("older checkpoints to be removed", || (files(&dir).len() <= 3).then_some(()));
    assert_eq!(files(&dir).last().unwrap(), "a000001-s00000000000000000020.ckpt");
    process::signal(steps[19][3].parse().unwrap(), Signal::SIGKILL);
    run.finish().assert_status(0);
}

#[test]
fn half_written_checkpoint_is_ignored() {
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 1 --spool job --keep").arg(linked_fixture("half")).run().assert_status(0);
    assert_eq!(starts(&test_dir), [(1, 0), (2, 1)]);
    let left = files_below(&test_dir.path("job"));
    let unfinished: Vec<_> = left.iter().filter(|path| path.to_string_lossy().contains(".tmp")).collect();
    assert!(unfinished.is_empty(), "{unfinished:?}");
}

#[test]
fn shell_kernel_resumes_from_checkpoint() {
    let test_dir = TestDir::new();
    let kernel = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/counter.sh");
    let ask = test_dir.dcrun("-n 2 --merge concat:out -- sh").arg(&kernel).env("DIES", "1:4:KILL");
    ask.run().assert_status(0);
    let mut found = starts(&test_dir);
    found.sort_unstable();
    assert_eq!(found, [(1, 0), (1, 0), (2, 4), (2, 4)]);
    let out = fs::read_to_string(test_dir.path("out")).unwrap();
    assert_eq!(out, "subtask 0 counted to 6\nsubtask 1 counted to 6\n");
    let test_dir = TestDir::new();
    test_dir.dcrun("-n 1 -- sh").arg(&kernel).env("DIES", "1:3:x7").run().assert_status(0);
    assert_eq!(starts(&test_dir), [(1, 0), (2, 3)]);
}

#[test]
fn a_final_failure_stops_the_job() {
    let test_dir = TestDir::new();
    test_dir.write("list", "hangs 90\nfails 80\nnever 70\nneither 60\n");
    let script = r#"echo "start $DC_SUBTASK" >>"$NOTES"
        [ $DC_SUBTASK = 0 ] && exec "$HANG"; [ $DC_SUBTASK = 1 ] || exit 0
        while [ "$(grep -c ^start "$NOTES")" -lt 2 ]; do sleep 0.01; done; exit 6"#;
    let ask = test_dir.dcrun("-n 2 --oversubscribe --subtasks list").env("HANG", fixture("hang"));
    ask.shell_kernel(script).run().assert_status(6);
    test_dir.assert_no_processes();
    let mut started: Vec<_> =
        test_dir.logged("start").iter().filter(|line| line.len() == 2).map(|line| line[1].clone()).collect();
    started.sort();
    assert_eq!(started, ["0", "1"], "nothing new starts");
}

#[test]
fn keep_going() {
    let test_dir = TestDir::new();
    let script = r#"[ $DC_SUBTASK != 1 ] || exit 6; echo "end $DC_SUBTASK" >>"$NOTES""#;
    test_dir.dcrun("-n 6 --keep-going").shell_kernel(script).run().assert_status(6);
    assert_eq!(test_dir.logged("end").len(), 5);
    assert_eq!(test_dir.job_dirs().len(), 1, "it can be resumed");
}

#[test]
fn hung_subtask_is_retried() {
    let test_dir = TestDir::new();
    let script = r#"echo "start $DC_ATTEMPT" >>"$NOTES"
        if [ $DC_SUBTASK.$DC_ATTEMPT = 1.1 ]; then trap 'exit 0' TERM; sleep 1000 & wait; fi; echo "$DC_SUBTASK of $DC_SUBTASK_TIME""#;
    let done =
        test_dir.dcrun("-n 3 --restarts 3 --subtask-time 2s").shell_kernel(script).run().assert_status(0);
    let done = done.assert_stderr_line(&["subtask 1 on", "after 2 s (--subtask-time)", "starts again"]);
    assert_eq!(done.sorted_lines(), ["0 of 2", "1 of 3", "2 of 2"]);
    done.assert_stderr(&["beginning with 3 s", "time: 1 retry got more, up to 3 s"]);
    assert_eq!(test_dir.logged("start").len(), 4);
    let hangs = test_dir.dcrun("-n 1 --restarts 0 --spool job --subtask-time 1s").args("sleep 1000").run();
    hangs.assert_status(124).assert_stderr(&["--subtask-time", "not started again"]);
    test_dir.assert_no_processes();
}
