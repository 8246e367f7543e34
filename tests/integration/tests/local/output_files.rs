//! Output in files: their names, when they are truncated or appended to, and what happens to a rank whose
//! file cannot be opened or written.

use dc_integration::{TestCommand, TestDir, fixture, process, until};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::fs;

fn text(test_dir: &TestDir, name: &str) -> String {
    fs::read_to_string(test_dir.path(name)).unwrap_or_else(|e| panic!("{name}: {e}"))
}

/// A kernel that dies in its first attempt, after an unfinished line.
const DYING_KERNEL: &str =
    r#"echo "begin $DC_ATTEMPT"; printf "open $DC_ATTEMPT"; [ $DC_ATTEMPT != 1 ] || kill -9 $$"#;

#[test]
fn output_pattern_expands_every_placeholder() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 3\nb 2\nc 1\n");
    let ask = test_dir.dcrun("-q --subtasks list -n 1 -J tide -o o.%t.%3T.%s.%j.%J.%x.%n.%N.%%");
    ask.shell_kernel("echo $DC_SUBTASK $DC_JOB_ID $(hostname -s)").run().assert_status(0);
    for subtask in 0..3 {
        let found: Vec<_> = fs::read_dir(test_dir.path(""))
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| name.starts_with(&format!("o.0.00{subtask}.")))
            .collect();
        let [name] = &found[..] else { panic!("{found:?}") };
        let line = text(&test_dir, name);
        let words: Vec<_> = line.split_whitespace().collect();
        let [number, job, host] = words[..] else { panic!("{line}") };
        assert_eq!(number, subtask.to_string());
        assert_eq!(*name, format!("o.0.00{subtask}.0.{job}.{job}.0.tide.0.{host}.%"));
    }
    test_dir.dcrun("-q -n 1 -o of.%u echo x").run().assert_status(0);
    let user = test_dir.command("id").args("-un").run().stdout_text();
    assert_eq!(text(&test_dir, &format!("of.{}", user.trim())), "x\n");
}

#[test]
fn unknown_output_placeholder_is_rejected() {
    let test_dir = TestDir::new();
    for option in ["-o", "-e", "-i"] {
        let done = test_dir.dcrun(&format!("-n 1 {option} out.%q touch ran")).run().assert_status(125);
        done.assert_stderr_line(&[option, "%q", "%T (subtask)"]);
    }
    test_dir.dcrun("-n 1 -o out% touch ran").run().assert_status(125).assert_stderr(&["%%"]);
    assert!(!test_dir.path("ran").exists());
    test_dir.assert_no_leftovers();
}

/// Output files are created relative to the ranks' directory, with the user's umask, and leak no descriptors to the
/// ranks.
#[test]
fn output_file_uses_rank_directory_and_umask() {
    use std::os::unix::fs::PermissionsExt;
    let test_dir = TestDir::new();
    fs::create_dir(test_dir.path("sub")).unwrap();
    let done = test_dir
        .command("sh")
        .arg("-c")
        .arg("umask 027; exec dcrun -q -n 2 -D sub -o out.%T sh -c 'echo x; ls -l /proc/self/fd | wc -l'");
    done.run().assert_status(0);
    let mode = fs::metadata(test_dir.path("sub/out.1")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o640);
    let plain =
        test_dir.dcrun("-q -n 1").shell_kernel("echo x; ls -l /proc/self/fd | wc -l").run().stdout_text();
    assert_eq!(text(&test_dir, "sub/out.1"), plain, "as many descriptors as ever");
}

#[test]
fn shared_output_file_keeps_both_streams_in_order() {
    let test_dir = TestDir::new();
    let script = "echo 1; echo 2 >&2; echo 3; echo 4 >&2; printf 5";
    for name in ["own.%T", "shared"] {
        test_dir.dcrun(&format!("-q -n 1 -o {name}")).shell_kernel(script).run().assert_status(0);
        assert_eq!(text(&test_dir, &name.replace("%T", "0")), "1\n2\n3\n4\n5");
    }
    // The same name for both streams means one file too.
    test_dir.dcrun("-q -n 1 -o same -e same").shell_kernel(script).run().assert_status(0);
    assert_eq!(text(&test_dir, "same"), "1\n2\n3\n4\n5");
    let done = test_dir.dcrun("-q -n 1 -o o -e e.%t").shell_kernel(script).run().assert_status(0);
    assert_eq!((text(&test_dir, "o"), text(&test_dir, "e.0")), ("1\n3\n5".to_owned(), "2\n4\n".to_owned()));
    assert!(done.stdout.is_empty() && done.stderr.is_empty(), "{done}");
    let done = test_dir.dcrun("-q -n 1 -e none").shell_kernel(script).run().assert_status(0);
    assert_eq!((done.stdout_text(), done.stderr_text()), ("1\n3\n5".to_owned(), String::new()));
    let done = test_dir.dcrun("-q -n 1 -o none -e e2").shell_kernel(script).run().assert_status(0);
    assert_eq!((done.stdout_text(), text(&test_dir, "e2")), (String::new(), "2\n4\n".to_owned()));
    assert!(!test_dir.path("none").exists());
}

/// A rank with a file of its own writes to it directly, not through dc.
#[test]
fn rank_writes_its_own_output_file_directly() {
    let test_dir = TestDir::new();
    let link = "readlink /proc/self/fd/1";
    test_dir.dcrun("-q -n 1 -o own.%T").shell_kernel(link).run().assert_status(0);
    assert_eq!(
        text(&test_dir, "own.0").trim(),
        test_dir.path("own.0").canonicalize().unwrap().to_str().unwrap()
    );
    test_dir.dcrun("-q -n 1 -o shared").shell_kernel(link).run().assert_status(0);
    assert!(text(&test_dir, "shared").starts_with("pipe:"));
    test_dir.dcrun("-q -l -n 12 -o own.%T").shell_kernel("echo a; printf b").run().assert_status(0);
    assert_eq!(text(&test_dir, "own.3"), " 3: a\n 3: b");
}

#[test]
fn restarted_attempt_appends_to_output_file() {
    let test_dir = TestDir::new();
    for name in ["own.%T", "shared"] {
        let file = name.replace("%T", "0");
        test_dir.write(&file, "of an earlier job\n");
        test_dir
            .dcrun(&format!("-q -n 1 --restarts 1 -o {name}"))
            .shell_kernel(DYING_KERNEL)
            .run()
            .assert_status(0);
        let expected = "begin 1\nopen 1\n-- dcrun: subtask 0, attempt 2 --\nbegin 2\nopen 2";
        assert_eq!(text(&test_dir, &file), expected, "{name}");
    }
}

#[test]
fn resumed_job_appends_to_output_file() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 3\nb 2\nc 1\n");
    for name in ["own.%T", "shared"] {
        let names: Vec<_> = (0..3).map(|i| name.replace("%T", &i.to_string())).collect();
        for old in &names {
            test_dir.write(old, "of an earlier job\n");
        }
        let _ = fs::remove_file(test_dir.path("go"));
        let script = r#"echo "$DC_SUBTASK of $DC_ATTEMPT"; echo "start $DC_SUBTASK" >>"$NOTES"
            [ $DC_SUBTASK = 0 ] || until [ -e go ]; do sleep 0.01; done; echo "end $DC_SUBTASK""#;
        let seen = test_dir.logged("start").len();
        let run = test_dir
            .dcrun(&format!("-q --subtasks list -n 1 --spool job -o {name}"))
            .shell_kernel(script)
            .start();
        let _ = test_dir.wait_for_logged("start", seen + 2);
        run.kill();
        test_dir.assert_no_processes();
        for _ in 0..2 {
            let seen = test_dir.logged("start").len();
            let run = test_dir.dcrun("-q --resume job").start();
            let _ = test_dir.wait_for_logged("start", seen + 1);
            run.kill();
            test_dir.assert_no_processes();
        }
        test_dir.write("go", "");
        test_dir.dcrun("-q --resume job").run().assert_status(0);
        let all: String = names.iter().map(|name| text(&test_dir, name)).collect();
        for subtask in 0..3 {
            assert!(all.contains(&format!("end {subtask}\n")), "{name}: {all}");
        }
        assert!(all.contains("0 of 1\nend 0\n"), "of the first run: {all}");
        // Runs in between may have been killed before this subtask began; what was not on disk is run again.
        assert!(all.matches("1 of ").count() >= 2, "nothing of the first run is gone: {all}");
        assert!(all.contains("-- dcrun: subtask 1, attempt "), "{all}");
        assert!(!text(&test_dir, &names[0]).contains("earlier"), "truncated at the first opening: {all}");
    }
}

#[test]
fn new_starter_appends_to_output_file() {
    let test_dir = TestDir::new();
    for name in ["own.%T", "shared"] {
        let _ = fs::remove_file(test_dir.path("go"));
        let script =
            r#"echo "attempt $DC_ATTEMPT"; echo "start" >>"$NOTES"; until [ -e go ]; do sleep 0.01; done"#;
        let seen = test_dir.logged("start").len();
        let run = test_dir.dcrun(&format!("-n 1 --restarts 1 -o {name}")).shell_kernel(script).start();
        let _ = test_dir.wait_for_logged("start", seen + 1);
        process::signal(run.wait_for_child("dc-starter").pid, Signal::SIGKILL);
        let _ = test_dir.wait_for_logged("start", seen + 2);
        test_dir.write("go", "");
        run.finish().assert_status(0);
        let expected = "attempt 1\n-- dcrun: subtask 0, attempt 2 --\nattempt 2\n";
        assert_eq!(text(&test_dir, &name.replace("%T", "0")), expected);
    }
}

/// A per-rank file contains the output of each subtask that the rank ran.
#[test]
fn per_rank_file_holds_output_of_all_its_subtasks() {
    let test_dir = TestDir::new();
    let list: String = (0..9).map(|i| format!("s{i} 1\n")).collect();
    test_dir.write("list", list);
    test_dir.write("lane.0", "of an earlier job\n");
    let ask = test_dir.dcrun("-q --subtasks list -n 2 --oversubscribe -o lane.%t");
    ask.shell_kernel("echo $DC_RANK $DC_SUBTASK").run().assert_status(0);
    let mut all = Vec::new();
    for lane in 0..2 {
        for line in text(&test_dir, &format!("lane.{lane}")).lines() {
            let (rank, subtask) = line.split_once(' ').unwrap();
            assert_eq!(rank, lane.to_string());
            all.push(subtask.parse::<u32>().unwrap());
        }
    }
    all.sort_unstable();
    assert_eq!(all, (0..9).collect::<Vec<_>>());
}

/// Six ranks flood one file: whole lines, each rank's in order, none missing.
#[test]
fn lines_in_a_shared_file_are_whole() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcrun("-q -n 6 --oversubscribe -o all").arg(fixture("flood")).arg("2000");
    ask.run().assert_status(0);
    let mut next = BTreeMap::<u8, u64>::new();
    for line in text(&test_dir, "all").lines() {
        let (number, filler) = line.split_once(' ').unwrap();
        let filler = filler.as_bytes();
        assert!(filler.len() == 988 && filler.iter().all(|byte| *byte == filler[0]), "mixed: {line}");
        let expected = next.entry(filler[0]).or_default();
        assert_eq!(number.parse::<u64>().unwrap(), *expected, "in order");
        *expected += 1;
    }
    assert_eq!(next.values().copied().collect::<Vec<_>>(), [2000; 6]);
}

/// A file for each of many subtasks, with a low limit of open files.
#[test]
fn many_output_files_fit_low_descriptor_limit() {
    let test_dir = TestDir::new();
    let command = "ulimit -n 100; exec dcrun -q -n 300 -o out.%3T -e err.%3T sh -c 'echo $DC_SUBTASK'";
    test_dir.command("sh").arg("-c").arg(command).run().assert_status(0);
    for subtask in 0..300 {
        assert_eq!(text(&test_dir, &format!("out.{subtask:03}")), format!("{subtask}\n"));
    }
}

#[test]
fn unopenable_output_file_is_reported() {
    let test_dir = TestDir::new();
    fs::create_dir(test_dir.path("dir")).unwrap();
    let _ = test_dir.command("mkfifo").arg("fifo").run().assert_status(0);
    for (name, why) in [
        ("dir", "Is a directory"),
        ("no/such", "No such file"),
        ("list/x", "Not a directory"),
        // A FIFO without a reader must not block forever.
        ("fifo", "No such device or address"),
    ] {
        test_dir.write("list", "a 1\n");
        let done = test_dir.dcrun(&format!("-n 1 -o {name} touch ran")).run().assert_status(125);
        let done = done.assert_stderr_line(&["cannot open", name, why]);
        done.assert_stderr_line(&["subtask 0 on", "not started again"]);
    }
    let done = test_dir.dcrun("-q -n 1 -i in.%T cat").run().assert_status(125);
    done.assert_stderr_line(&["cannot open in.0", "No such file"]);
    let done = test_dir.dcrun("-n 1 -i fifo cat").run().assert_status(125);
    done.assert_stderr_line(&["cannot open fifo"]);
    assert!(!test_dir.path("ran").exists());
    test_dir.assert_no_leftovers();
}

/// No output is lost without a message, and nothing hangs.
#[test]
fn write_failure_in_shared_output_file_is_reported() {
    let test_dir = TestDir::new();
    let script = "echo x; sleep 600";
    let done = test_dir.dcrun("-n 2 -o /dev/full").shell_kernel(script).run().assert_status(125);
    let done = done.assert_stderr_line(&["cannot write /dev/full", "No space left"]);
    done.assert_stderr_line(&["cannot write its output", "not started again"]);
    // With --keep-going the other ranks continue.
    let script = "[ $DC_SUBTASK != 1 ] || exit 0; yes";
    let done = test_dir.dcrun("-n 2 --keep-going -o /dev/full").shell_kernel(script).run().assert_status(125);
    done.assert_stderr_line(&["subtask 0", "cannot write its output"]);
    // A limit on file size that only the starter hits.
    let limited = |rest: &str| {
        let command = format!("ulimit -f 200; exec dcrun -n 1 -o big {rest}");
        test_dir.command("sh").arg("-c").arg(command)
    };
    let done = limited("sh -c 'yes | head -c 3000000'").run().assert_status(125);
    done.assert_stderr_line(&["cannot write big", "File too large"]);
    test_dir.assert_no_processes();
}

fn with_disk(test_dir: &TestDir, script: &str) -> Option<TestCommand> {
    fs::create_dir_all(test_dir.path("disk")).unwrap();
    let probe = test_dir.command("unshare").args("-rm true").run();
    if probe.code() != 0 {
        dc_test_support::skip!("no user namespaces here: {}", probe.stderr_text().trim());
        return None;
    }
    let mount = format!("mount -t tmpfs -o size=64k none disk || exit 99\n{script}");
    Some(test_dir.command("unshare").args("-rm sh -c").arg(mount))
}

/// The rank ignores the write error in its own file: it still fails. With free space the job can be resumed.
#[test]
fn full_disk_under_own_output_file_fails_the_rank() {
    let test_dir = TestDir::new();
    let script = r#"dcrun -n 1 --spool job -o disk/out.%T sh -c '
            [ $DC_ATTEMPT = 1 ] && head -c 300000 /dev/zero 2>/dev/null; echo "did $DC_ATTEMPT" >>"$NOTES"; exit 0'
        echo "first $?"; echo freed >disk/out.0; dcrun --resume job; echo "second $?"; cat disk/out.0"#;
    let Some(ask) = with_disk(&test_dir, script) else { return };
    let done = ask.run().assert_status(0);
    assert!(
        done.stdout_text().starts_with("first 125\nsecond 0\nfreed\n-- dcrun: subtask 0, attempt 2 --\n"),
        "{done}"
    );
    assert_eq!(test_dir.logged("did").len(), 2, "{done}");
    let done = done.assert_stderr_line(&["cannot write disk/out.0", "No space left"]);
    done.assert_stderr_line(&["subtask 0", "cannot write its output"]);
    // A rank that handles the error fails with its own status, and the reason is reported too.
    let script = "dcrun -n 1 -o disk/out head -c 300000 /dev/zero; rm -f disk/*; \
        dcrun -n 1 -o disk/out.%T sh -c 'head -c 300000 /dev/zero || exit 7'; echo $?";
    let Some(ask) = with_disk(&test_dir, script) else { return };
    let done =
        ask.run().assert_status(0).assert_stderr(&["cannot write disk/out:", "cannot write disk/out.0:"]);
    assert_eq!(done.stdout_text(), "7\n", "{done}");
}

/// A file that blocks on writing, as on a hanging disk: the job can still be stopped.
#[test]
fn job_with_blocked_output_file_can_be_stopped() {
    let test_dir = TestDir::new();
    let _ = test_dir.command("mkfifo").arg("fifo").run().assert_status(0);
    let reader = test_dir.command("sh").arg("-c").arg("exec <fifo; echo opened; exec sleep 600").start();
    let ask = test_dir.dcrun("-n 2 --oversubscribe -o fifo").shell_kernel("echo start >>\"$NOTES\"; yes");
    let (sender, ready) = std::sync::mpsc::channel();
    // Opens the FIFO for writing, because the reader's open blocks until then.
    let path = test_dir.path("fifo");
    std::thread::spawn(move || sender.send(fs::File::options().write(true).open(path)));
    reader.wait_for_stdout("opened");
    let _writer = ready.recv().unwrap();
    let run = ask.start();
    let _ = test_dir.wait_for_logged("start", 2);
    let starter = run.wait_for_child("dc-starter");
    let all_wait = || process::children(starter.pid).iter().filter(|rank| rank.state == 'S').count() == 2;
    until("both ranks to wait for the reader", || all_wait().then_some(()));
    run.signal(Signal::SIGTERM);
    run.finish().assert_status(143).assert_stderr(&["output of subtask"]);
    reader.kill();
    test_dir.assert_no_processes();
}

/// Output written before everything is killed is in the file.
#[test]
fn output_before_kill_reaches_the_file() {
    let test_dir = TestDir::new();
    let run =
        test_dir.dcrun("-n 1 -o shared").shell_kernel("echo last; echo start >>$NOTES; sleep 600").start();
    let _ = test_dir.wait_for_logged("start", 1);
    run.kill();
    test_dir.assert_no_processes();
    until("the last words", || (text(&test_dir, "shared") == "last\n").then_some(()));
}

/// An NFS server holds such leases for its clients.
#[test]
fn leased_files_are_waited_for() {
    let test_dir = TestDir::new();
    test_dir.write("in", "new\n");
    let dcrun = dc_integration::built_path("dcrun");
    let leased = |file: &str, line: &str| {
        let mut command = test_dir.command(fixture("leaseholder"));
        command = command.arg(file).arg(&dcrun).args(line);
        command.run().assert_status(0)
    };
    for file in ["in", "out"] {
        test_dir.write("out", "old\n");
        let _ = leased(file, "-n 1 -i in -o out cat");
        assert_eq!(text(&test_dir, "out"), "new\n");
    }
    let _ = test_dir.dcrun("-n 1 --spool job cat later").run().assert_status(1);
    test_dir.write("later", "resumed\n");
    assert_eq!(leased("job/journal.000001", "--resume job").stdout_text(), "resumed\n");
}
