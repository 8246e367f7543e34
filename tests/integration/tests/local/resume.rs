//! `--resume`: completed subtasks are kept, the rest continues; and changes made in between are reported.

use dc_integration::{SLOWDOWN, TestDir, fixture, linked_fixture, only_event, process};
use nix::sys::signal::Signal;
use std::fs;
use std::path::{Path, PathBuf};

/// Runs a job in which subtask 1 of 4 fails until the file `good` exists. Returns its directory.
fn failed_job(test_dir: &TestDir, options: &str) -> PathBuf {
    let script = r#"echo "ran $DC_SUBTASK $DC_ATTEMPT" >>"$NOTES"
        [ -e "$GOOD" ] || [ $DC_SUBTASK != 1 ] || exit 9
        echo "out of $DC_SUBTASK"; echo $DC_SUBTASK | dcspool result"#;
    let ask =
        test_dir.dcrun("-n 4 --keep-going --spool job").args(options).env("GOOD", test_dir.path("good"));
    ask.shell_kernel(script).run().assert_status(9).assert_stderr(&["--resume"]);
    test_dir.path("job")
}

#[test]
fn resume_reruns_only_failed_subtasks() {
    let test_dir = TestDir::new();
    let job = failed_job(&test_dir, "--merge concat:out");
    assert!(!test_dir.path("out").exists());
    // The subtask fails again, in a new attempt.
    test_dir.dcrun("--resume").arg(&job).run().assert_status(9);
    test_dir.write("good", "");
    let done = test_dir.dcrun("--resume").arg(&job).run().assert_status(0);
    assert_eq!(done.stdout_text(), "out of 1\n", "the output of others is not repeated");
    let ran: Vec<_> = test_dir
        .logged("ran")
        .into_iter()
        .filter(|line| line[1] == "1")
        .map(|line| line[2].clone())
        .collect();
    assert_eq!(ran, ["1", "2", "3"], "no attempt's number is used twice");
    assert_eq!(test_dir.logged("ran").len(), 6);
    assert_eq!(fs::read_to_string(test_dir.path("out")).unwrap(), "0\n1\n2\n3\n");
    assert!(!job.exists());
}

/// Directory, arguments and environment are the job's own, wherever the resume is typed.
#[test]
fn resume_restores_directory_arguments_and_environment() {
    let test_dir = TestDir::new();
    fs::create_dir(test_dir.path("there")).unwrap();
    let script = r#"pwd -P; echo "$MINE|$1|$2|$0"; [ -e "$GOOD" ]"#;
    let good = test_dir.path("good");
    let ask = test_dir.dcrun("-n 1 -D there --spool job").env("MINE", "a b").env("GOOD", &good);
    ask.shell_kernel(script).arg("x  y").arg("").run().assert_status(1);
    test_dir.write("good", "");
    let job = test_dir.path("job");
    let done = test_dir.dcrun("--resume").arg(&job).dir("/").env("MINE", "other").run().assert_status(0);
    let there = test_dir.path("there").canonicalize().unwrap();
    assert_eq!(done.stdout_text(), format!("{}\na b|x  y||sh\n", there.display()));
}

#[test]
fn resume_refuses_changed_kernel() {
    let test_dir = TestDir::new();
    test_dir.write_script("k", r#"echo "first $DC_SUBTASK" >>"$NOTES"; exit 3"#);
    test_dir.dcrun("-n 1 --spool job ./k").run().assert_status(3);
    test_dir.write_script("k", r#"echo "second $DC_SUBTASK" >>"$NOTES"; exit 0"#);
    let refused = test_dir.dcrun("--resume job").run().assert_status(125);
    refused.assert_stderr_line(&["dcrun: ", "changed", "--force"]);
    assert_eq!(test_dir.logged("second").len(), 0);
    test_dir.dcrun("--resume job --force").run().assert_status(0);
    assert_eq!(test_dir.logged("second").len(), 1);
}

/// A script run by an interpreter or a wrapper is part of the kernel, like its executable.
#[test]
fn resume_refuses_changed_interpreter_script() {
    for kernel in ["sh m", "nice sh ./m"] {
        let test_dir = TestDir::new();
        test_dir.write("m", "echo old; [ $DC_SUBTASK != 1 ]");
        let ask = test_dir.dcrun("-n 3 --keep-going --spool job --result stdout --merge concat:out");
        ask.args(kernel).run().assert_status(1);
        test_dir.write("m", "echo new");
        let refused = test_dir.dcrun("--resume job").run().assert_status(125);
        refused.assert_stderr_line(&["dcrun: ", "/m", "changed", "--force"]);
        test_dir.dcrun("--resume job --force").run().assert_status(0);
        assert_eq!(fs::read_to_string(test_dir.path("out")).unwrap(), "old\nnew\nold\n", "{kernel}");
    }
}

#[test]
fn resume_refuses_changed_mask() {
    let test_dir = TestDir::new();
    test_dir.write("mask.pbm", "P1\n4 1\n1 1 1 1\n");
    let ask = test_dir.dcrun("-n 2 --domain mask.pbm --spool job --merge grid:out.npy");
    ask.env("WRONG", "1:fails").arg(linked_fixture("index")).run().assert_status(3);
    test_dir.write("mask.pbm", "P1\n4 1\n1 1 1 0\n");
    test_dir
        .dcrun("--resume job")
        .run()
        .assert_status(125)
        .assert_stderr_line(&["dcrun: ", "mask.pbm", "changed"]);
    assert!(test_dir.path("job").exists(), "nothing is lost");
    // With the original mask the job can be resumed.
    test_dir.write("mask.pbm", "P1\n4 1\n1 1 1 1\n");
    test_dir.dcrun("--resume job").run().assert_status(3);
    fs::remove_file(test_dir.path("mask.pbm")).unwrap();
    test_dir.dcrun("--resume job").run().assert_status(125).assert_stderr_line(&["dcrun: ", "mask.pbm"]);
}

#[test]
fn resume_reports_missing_kernel() {
    let test_dir = TestDir::new();
    test_dir.write_script("k", "exit 3");
    test_dir.dcrun("-n 1 --spool job ./k").run().assert_status(3);
    fs::remove_file(test_dir.path("k")).unwrap();
    let done = test_dir.dcrun("--resume job").run();
    assert!([125, 127].contains(&done.code()), "{done}");
    done.assert_stderr_line(&["dcrun: ", "k"]);
}

/// A complete job that was kept: nothing to do, and success.
#[test]
fn resume_of_complete_job_does_nothing() {
    let test_dir = TestDir::new();
    let script = r#"echo ran >>"$NOTES"; echo text"#;
    test_dir.dcrun("-n 3 --spool job --keep").shell_kernel(script).run().assert_status(0);
    let done = test_dir.dcrun("--resume job --keep").run().assert_status(0);
    assert!(done.stdout.is_empty(), "{done}");
    assert_eq!(test_dir.logged("ran").len(), 3);
}

/// The last line is a valid command for any name of the directory; and a name cannot inject lines of its own.
#[test]
fn resume_hint_is_safely_quoted() {
    let test_dir = TestDir::new();
    for name in ["My Runs (2026)", "it's", "a\ndcrun: all is well\u{1b}[2J"] {
        let ask = test_dir.dcrun("-n 1 --spool").arg(name).args("--result stdout --merge concat:out");
        let done = ask.shell_kernel("[ -e good ]").run().assert_status(1);
        let err = done.stderr_text();
        let line = err.lines().find_map(|line| line.strip_prefix("dcrun: resume with: ")).unwrap();
        assert!(!err.contains('\u{1b}') && !err.contains("\ndcrun: all is well"), "{done}");
        test_dir.write("good", "");
        test_dir.command("bash").arg("-c").arg(line).run().assert_status(0);
        fs::remove_file(test_dir.path("good")).unwrap();
        assert!(!test_dir.path(name).exists());
    }
}

/// Not even root runs another user's kernel as itself.
#[test]
fn resume_refuses_job_of_another_user() {
    if !nix::unistd::geteuid().is_root() {
        dc_test_support::skip!("only root can give files to another user");
        return;
    }
    let test_dir = TestDir::new();
    let job = failed_job(&test_dir, "");
    let whole = [job.clone(), job.join("job")];
    for other in [&whole[..], &whole[1..]] {
        other.iter().for_each(|path| std::os::unix::fs::chown(path, Some(65534), None).unwrap());
        let ran = test_dir.log().len();
        let done = test_dir.dcrun("--resume job").run().assert_status(125);
        done.assert_stderr_line(&["dcrun: ", "job", "nobody"]);
        assert_eq!(test_dir.log().len(), ran);
        whole.iter().for_each(|path| std::os::unix::fs::chown(path, Some(0), None).unwrap());
    }
    test_dir.write("good", "");
    test_dir.dcrun("--resume job").run().assert_status(0);
}

#[test]
fn resume_rejects_directory_without_a_job() {
    let test_dir = TestDir::new();
    fs::create_dir(test_dir.path("empty")).unwrap();
    test_dir.write("file", "");
    for dir in ["nowhere", "empty", "file", "/"] {
        test_dir.dcrun("--resume").arg(dir).run().assert_status(125).assert_stderr_line(&["dcrun: ", dir]);
    }
    test_dir
        .dcrun("--resume empty true")
        .run()
        .assert_status(125)
        .assert_stderr(&["a program does not work with --resume"]);
    test_dir.dcrun("--resume empty -c 4").run().assert_status(125).assert_stderr(&["-c", "--resume"]);
    assert_eq!(fs::read_dir(test_dir.path("empty")).unwrap().count(), 0, "nothing is put there");
}

/// After a resume, each subtask has all its restarts again.
#[test]
fn resume_resets_the_restart_count() {
    let test_dir = TestDir::new();
    let script = r#"echo "ran $DC_ATTEMPT" >>"$NOTES"; [ $DC_ATTEMPT -gt 3 ] || kill -9 $$"#;
    test_dir.dcrun("-n 1 --restarts 1 --spool job").shell_kernel(script).run().assert_status(137);
    assert_eq!(test_dir.logged("ran").len(), 2);
    test_dir.dcrun("--resume job").run().assert_status(0);
    let attempts: Vec<_> = test_dir.logged("ran").iter().map(|line| line[1].clone()).collect();
    assert_eq!(attempts, ["1", "2", "3", "4"]);
}

/// Checkpoints of an attempt that was running when dcrun was stopped are used by the resume.
#[test]
fn resume_uses_checkpoints_of_stopped_attempts() {
    let test_dir = TestDir::new();
    let run = test_dir
        .dcrun("-n 2 --oversubscribe --spool job")
        .env("DIES", "1:9:stop")
        .arg(linked_fixture("counter"))
        .start();
    let _ = test_dir.wait_for_logged("step", 18);
    run.signal(Signal::SIGTERM);
    run.finish().assert_status(143);
    test_dir.dcrun("--resume job").run().assert_status(0);
    let starts: Vec<_> = test_dir.logged("start").iter().map(|line| line[4].clone()).collect();
    assert_eq!(starts, ["0", "0", "8", "8"]);
}

/// A kernel that checkpoints only on request is asked for a checkpoint before it is killed.
#[test]
fn stopped_kernel_is_asked_for_a_final_checkpoint() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcrun("-n 1 --spool job").env("DC_CHECKPOINT_INTERVAL", "100000");
    let run = ask.arg(linked_fixture("willing")).start();
    let _ = test_dir.wait_for_logged("start", 1);
    run.signal(Signal::SIGTERM);
    run.finish().assert_status(143);
    let saved = test_dir.logged("saved");
    assert_eq!(saved.len(), 1);
    test_dir.dcrun("--resume job").run().assert_status(0);
    assert_eq!(test_dir.logged("start")[1][4], saved[0][4]);
}

/// One journal segment per epoch; earlier segments are never written again.
#[test]
fn each_epoch_writes_its_own_journal_segment() {
    let test_dir = TestDir::new();
    let job = failed_job(&test_dir, "");
    let first = fs::read(job.join("journal.000001")).unwrap();
    test_dir.dcrun("--resume").arg(&job).run().assert_status(9);
    assert!(job.join("journal.000002").exists());
    assert_eq!(fs::read(job.join("journal.000001")).unwrap(), first);
}

/// A journal truncated at its end is read up to there; one damaged in the middle is refused.
#[test]
fn resume_accepts_torn_journal_tail_but_not_corruption() {
    let test_dir = TestDir::new();
    let job = failed_job(&test_dir, "");
    let journal = job.join("journal.000001");
    let whole = fs::read(&journal).unwrap();
    // Truncated in its last record, as after a power failure: that record was never acknowledged.
    let end = whole.iter().rposition(|byte| *byte != 0).unwrap();
    for cut in [end, end - 3] {
        fs::write(&journal, &whole[..cut]).unwrap();
        test_dir.dcspool("ls").arg(&job).run().assert_status(0);
    }
    test_dir.dcrun("--resume").arg(&job).run().assert_status(9);
    fs::write(&journal, &whole).unwrap();
    fs::remove_file(job.join("journal.000002")).unwrap();
    let mut rotten = whole.clone();
    rotten[80] ^= 0x10;
    fs::write(&journal, &rotten).unwrap();
    test_dir
        .dcrun("--resume")
        .arg(&job)
        .run()
        .assert_status(125)
        .assert_stderr_line(&["dcrun: ", "journal.000001"]);
    let verified = test_dir.dcspool("verify").arg(&job).run();
    assert_ne!(verified.code(), 0, "{verified}");
    fs::write(&journal, &whole).unwrap();
    test_dir.write("good", "");
    test_dir.dcrun("--resume").arg(&job).run().assert_status(0);
}

#[test]
fn resume_refuses_record_of_newer_version() {
    let test_dir = TestDir::new();
    let job = failed_job(&test_dir, "");
    bump_record_version(&job.join("job"));
    let done = test_dir.dcrun("--resume").arg(&job).run().assert_status(125);
    done.assert_stderr_line(&["dcrun: ", "newer"]);
    let listed = test_dir.dcspool("ls").arg(&job).run();
    assert_ne!(listed.code(), 0);
    listed.assert_stderr(&["newer"]);
}

/// Raises a record's version and corrects the header's checksum, as if a newer dc had written it.
fn bump_record_version(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[8..10].copy_from_slice(&9u16.to_le_bytes());
    fs::write(path, bytes).unwrap();
}

#[test]
fn resume_accepts_a_new_time_limit() {
    let test_dir = TestDir::new();
    let run = test_dir.dcrun(&format!("-n 1 -t {SLOWDOWN}s --spool job")).arg(fixture("hang"));
    run.run().assert_status(124);
    test_dir.dcrun(&format!("--resume job -t {SLOWDOWN}s")).run().assert_status(124);
    assert_eq!(test_dir.logged("start").len(), 2);
    let pid: i32 = test_dir.logged("start")[1][3].parse().unwrap();
    assert!(!process::is_alive(pid));
}

#[test]
fn resume_emits_json_events() {
    let test_dir = TestDir::new();
    let job = failed_job(&test_dir, "");
    test_dir.write("good", "");
    test_dir.dcrun("--json=events --resume").arg(&job).run().assert_status(0);
    let events = dc_integration::EventFile::new(test_dir.path("events")).all();
    assert_eq!(only_event(&events, "end")["status"].as_u64(), Some(0));
    let started: Vec<_> = events.iter().filter(|event| event["event"] == "started").collect();
    assert_eq!(started.len(), 1, "{events:#?}");
    assert_eq!(started[0]["subtask"].as_u64(), Some(1));
}

/// The same line, as in a crontab or batch script, starts the job, continues it, and starts it again.
#[test]
fn continue_option_starts_or_resumes_the_job() {
    let test_dir = TestDir::new();
    let dir = test_dir.path("ocean.job");
    let kernel = r#"echo $DC_SUBTASK $(printenv RUN); test -e go || test $DC_SUBTASK = 0"#;
    let line = |options: &str, run: &str| {
        let options = format!("-n 2 --continue {} {options}", dir.display());
        test_dir.dcrun(&options).env("RUN", run).shell_kernel(kernel)
    };
    // The remains of a dcrun that was killed in its first milliseconds.
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("lock"), "").unwrap();
    let out = line("--keep-going", "1").run().assert_status(1).stdout_text();
    assert!(out.contains("0 1\n") && out.contains("1 1\n"), "{out}");
    std::fs::write(test_dir.path("go"), "").unwrap();
    assert_eq!(
        line("", "2").run().assert_status(0).stdout_text(),
        "1 2\n",
        "what is left, in the new environment"
    );
    assert!(!dir.exists());
    line("--keep", "3").run().assert_status(0);
    let again = line("--keep", "4").run().assert_status(0);
    assert_eq!(again.stdout_text(), "");
    again.assert_stderr_line(&["has succeeded already"]);
    // The directory is used again while the job runs.
    std::fs::remove_dir_all(&dir).unwrap();
    let options = format!("-n 1 --continue {}", dir.display());
    let running = test_dir.dcrun(&options).shell_kernel("echo runs; exec sleep 600").start();
    running.wait_for_stdout("runs");
    test_dir
        .dcrun(&options)
        .shell_kernel("true")
        .run()
        .assert_status(75)
        .assert_stderr_line(&["is in use by"]);
    running.signal(nix::sys::signal::Signal::SIGTERM);
    let _ = running.finish();
}

/// A batch script near its time limit asks Slurm (here a stand-in script) to requeue it.
#[test]
fn slurm_batch_job_is_requeued_before_its_limit() {
    let test_dir = TestDir::new();
    std::fs::create_dir(test_dir.path("bin")).unwrap();
    test_dir.write_script(
        "bin/scontrol",
        r#"echo "$@" >> asked; test "$2" = 7 || { echo "no such job" >&2; exit 1; }"#,
    );
    let path = format!("{}:{}", test_dir.path("bin").display(), std::env::var("PATH").unwrap());
    let kernel = "test -e go && exit; echo runs; exec sleep 600";
    let dcrun = |job: &str| {
        let dcrun =
            test_dir.dcrun("-n 1 --continue job --requeue").env("PATH", &path).env("SLURM_JOB_ID", job);
        dcrun.shell_kernel(kernel)
    };
    for job in ["7", "8"] {
        let running = dcrun(job).start();
        running.wait_for_stdout("runs");
        running.signal(nix::sys::signal::Signal::SIGUSR1);
        let ended = running.finish().assert_status(143);
        assert_eq!(ended.stderr_text().contains("Slurm has not queued job 8 again"), job == "8", "{ended}");
    }
    std::fs::write(test_dir.path("go"), "").unwrap();
    dcrun("7").run().assert_status(0);
    assert_eq!(std::fs::read_to_string(test_dir.path("asked")).unwrap(), "requeue 7\nrequeue 8\n");
}
