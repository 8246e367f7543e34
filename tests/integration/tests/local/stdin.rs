//! Standard input: which rank gets it, its replay for another attempt, and leaving it untouched otherwise.

use dc_integration::{PtySession, TestDir, process, until};
use nix::sys::signal::Signal;
use std::fs;
use std::io::Write;
use std::process::Stdio;

#[test]
fn piped_stdin_goes_to_the_first_subtask() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-q -l -n 3 cat").run_with_stdin(b"one\ntwo").assert_status(0);
    assert_eq!(done.stdout_text(), "0: one\n0: two");
    let done = test_dir.dcrun("-q -l -n 3 -i 2 cat").run_with_stdin(b"one\ntwo\n").assert_status(0);
    assert_eq!(done.stdout_text(), "2: one\n2: two\n");
    let done = test_dir.dcrun("-q -l -n 3 -i none cat").run_with_stdin(b"one\ntwo\n").assert_status(0);
    assert_eq!(done.stdout_text(), "");
    let done = test_dir.dcrun("-q -l -n 3 -i all cat").run_with_stdin(b"one\n").assert_status(0);
    assert_eq!(done.sorted_lines(), ["0: one", "1: one", "2: one"]);
    // More subtasks than ranks: the input belongs to the subtask, whichever rank runs it.
    test_dir.write("list", "a 3\nb 2\nc 1\n");
    let ask = test_dir.dcrun("-q --subtasks list -n 1 -i 2");
    let done = ask.shell_kernel("sed s/^/$DC_SUBTASK:/").run_with_stdin(b"x\n").assert_status(0);
    assert_eq!(done.stdout_text(), "2:x\n");
    test_dir
        .dcrun("-n 2 -i 2 true")
        .run()
        .assert_status(125)
        .assert_stderr(&["-i 2", "the last subtask is 1"]);
    test_dir.assert_no_leftovers();
}

/// A redirected file is read from dcrun's current position; the unread rest is left for the next program.
#[test]
fn redirected_stdin_is_read_from_current_offset() {
    let test_dir = TestDir::new();
    test_dir.write("in", "one\ntwo\nthree\n");
    let script = "{ read first; dcrun -q -l -n 2 -i all cat; read next; echo \"$first $next\"; } <in";
    let done = test_dir.command("sh").arg("-c").arg(script).run().assert_status(0);
    assert_eq!(done.sorted_lines(), ["0: three", "0: two", "1: three", "1: two", "one two"]);
    let done = test_dir.command("sh").arg("-c").arg("dcrun -q -n 2 -l wc -c <in").run().assert_status(0);
    assert_eq!(done.sorted_lines(), ["0: 14", "1: 0"]);
}

#[test]
fn files() {
    let test_dir = TestDir::new();
    for i in 0..3 {
        test_dir.write(&format!("in.{i}"), format!("of {i}\n"));
    }
    test_dir.write("both", "x\n");
    let done = test_dir.dcrun("-q -l -n 3 -i in.%T cat").run().assert_status(0);
    assert_eq!(done.sorted_lines(), ["0: of 0", "1: of 1", "2: of 2"]);
    let done = test_dir.dcrun("-q -l -n 2 -i both cat").run_with_stdin(b"not this\n").assert_status(0);
    assert_eq!(done.sorted_lines(), ["0: x", "1: x"]);
    // A missing file is reported before anything runs, if its name is known then.
    let done = test_dir.dcrun("-n 2 -i nothing touch ran").run().assert_status(125);
    done.assert_stderr_line(&["nothing", "No such file"]);
    test_dir.assert_no_leftovers();
    let done = test_dir.dcrun("-n 4 --keep-going -i in.%T touch ran.%").run().assert_status(125);
    done.assert_stderr_line(&["cannot open in.3", "No such file"]);
    test_dir.dcrun("-n 1 -i . cat").run().assert_status(125).assert_stderr(&["directory"]);
}

/// A kernel that reads part of its input, and dies in its first attempt.
const DYING_KERNEL: &str =
    r#"[ $DC_ATTEMPT != 1 ] || { head -c 100 >/dev/null; kill -9 $$; }; sum -s; wc -c </dev/null"#;

#[test]
fn restarted_attempt_gets_stdin_from_the_start() {
    let test_dir = TestDir::new();
    let input: Vec<u8> = (0..300_000_u32).flat_map(|i| format!("{i}\n").into_bytes()).collect();
    test_dir.write("in", &input);
    let sum = test_dir.command("sh").arg("-c").arg("sum -s <in").run().stdout_text();
    let wanted = |done: dc_integration::FinishedCommand| {
        let done = done.assert_status(0);
        assert!(done.stdout_text().starts_with(sum.trim()), "{sum} {done}");
    };
    wanted(test_dir.dcrun("--restarts 1 -n 1").shell_kernel(DYING_KERNEL).run_with_stdin(&input));
    wanted(test_dir.dcrun("--restarts 1 -n 1 -i in").shell_kernel(DYING_KERNEL).run());
    let quoted = DYING_KERNEL.replace('\'', "'\\''");
    wanted(
        test_dir.command("sh").arg("-c").arg(format!("dcrun -n 1 --restarts 1 sh -c '{quoted}' <in")).run(),
    );
}

/// After the starter dies, the new one is sent all input from the beginning.
#[test]
fn new_starter_gets_stdin_from_the_start() {
    let test_dir = TestDir::new();
    let script = r#"if [ $DC_ATTEMPT = 1 ]; then read x; echo "start" >>"$NOTES"; sleep 600; else cat; fi"#;
    let mut ask = test_dir.dcrun("-n 1 --restarts 1").shell_kernel(script);
    let (reader, mut writer) = std::io::pipe().unwrap();
    ask.command.stdin(Stdio::from(reader));
    let run = ask.start();
    writer.write_all(b"one\ntwo\n").unwrap();
    let _ = test_dir.wait_for_logged("start", 1);
    process::signal(run.wait_for_child("dc-starter").pid, Signal::SIGKILL);
    run.wait_for_stdout("two");
    writer.write_all(b"three\n").unwrap();
    run.wait_for_stdout("three");
    drop(writer);
    assert_eq!(run.finish().assert_status(0).stdout_text(), "one\ntwo\nthree\n");
}

/// After more input than is kept, a rank is not restarted, and a message says why. Less input is replayed.
#[test]
fn stdin_beyond_replay_limit_prevents_restart() {
    let test_dir = TestDir::new();
    let script = r#"echo "start $DC_ATTEMPT" >>"$NOTES"; head -c 500000 >/dev/null; [ $DC_ATTEMPT != 1 ] || kill -9 $$"#;
    let input = vec![b'x'; 1_000_000];
    let done = test_dir
        .dcrun("-n 1 --restarts 3")
        .env("DC_STDIN_KEEP", "100K")
        .shell_kernel(script)
        .run_with_stdin(&input)
        .assert_status(125);
    let done = done.assert_stderr_line(&["standard input of subtask 0", "102400 bytes", "DC_STDIN_KEEP"]);
    done.assert_stderr_line(&["subtask 0, attempt 2", "not started again"]);
    assert_eq!(test_dir.logged("start").len(), 1, "not started again");
    test_dir
        .dcrun("-n 1 --restarts 3")
        .env("DC_STDIN_KEEP", "2M")
        .shell_kernel(script)
        .run_with_stdin(&input)
        .assert_status(0);
    // A rank that does not fail needs no replay.
    let done = test_dir
        .dcrun("-n 1 --restarts 3")
        .env("DC_STDIN_KEEP", "0")
        .args("wc -c")
        .run_with_stdin(&input)
        .assert_status(0);
    assert_eq!(done.stdout_text().trim(), "1000000");
    let done = test_dir.dcrun("-n 1 --restarts 3 true").env("DC_STDIN_KEEP", "much").run().assert_status(125);
    done.assert_stderr_line(&["DC_STDIN_KEEP=much"]);
}

/// A rank that reads nothing delays no other, and one that closes its input is no error.
#[test]
fn rank_that_ignores_stdin_delays_no_other() {
    let test_dir = TestDir::new();
    let script = r#"case $DC_SUBTASK in
        0) until [ -e done ]; do sleep 0.01; done; wc -c;;
        1) exec <&-; until [ -e done ]; do sleep 0.01; done;;
        2) wc -c; touch done;; esac"#;
    let ask = test_dir.dcrun("-q -l -n 3 --oversubscribe -i all").shell_kernel(script);
    let done = ask.run_with_stdin(&vec![b'x'; 5_000_000]).assert_status(0);
    assert_eq!(done.sorted_lines(), ["0: 5000000", "2: 5000000"], "{done}");
    // Endless input.
    let done = test_dir.command("sh").arg("-c").arg("yes | dcrun -q -n 1 head -n 1").run().assert_status(0);
    assert_eq!(done.stdout_text(), "y\n");
    test_dir.assert_no_processes();
}

/// Memory is bounded by the limit for kept input, however long the input is.
#[test]
fn long_stdin_uses_bounded_memory() {
    let test_dir = TestDir::new();
    let command = "head -c 100000000 /dev/zero | dcrun -q -n 1 sh -c 'wc -c; echo start >>\"$NOTES\"; until [ -e go ]; do sleep 0.01; done'";
    let run = test_dir.command("sh").arg("-c").arg(command).env("DC_STDIN_KEEP", "4M").start();
    run.wait_for_stdout("100000000");
    let dcrun = process::children(run.pid()).into_iter().find(|child| child.name == "dcrun").unwrap();
    let peak = process::peak_data_kib(dcrun.pid).unwrap();
    test_dir.write("go", "");
    run.finish().assert_status(0);
    assert!(peak < 32 << 10, "{peak} KiB");
}

#[test]
fn resume_handles_piped_and_file_stdin() {
    let test_dir = TestDir::new();
    let script = r#"[ $DC_ATTEMPT != 1 ] || { read x; echo start >>"$NOTES"; sleep 600; }; cat"#;
    let begun = || {
        let seen = test_dir.logged("start").len();
        let mut ask = test_dir.dcrun("-n 1 --spool job").shell_kernel(script);
        let (reader, mut writer) = std::io::pipe().unwrap();
        ask.command.stdin(Stdio::from(reader));
        let run = ask.start();
        writer.write_all(b"old\n").unwrap();
        let _ = test_dir.wait_for_logged("start", seen + 1);
        run.kill();
        test_dir.assert_no_processes();
    };
    begun();
    let done = test_dir.dcrun("--resume job").run_with_stdin(b"new\n").assert_status(0);
    assert_eq!(done.stdout_text(), "new\n");
    begun();
    test_dir.dcrun("--resume job").run().assert_status(125).assert_stderr_line(&["from a pipe", "--force"]);
    let done = test_dir.dcrun("--resume job --force").run().assert_status(0);
    assert_eq!(done.stdout_text(), "");
    // A file is opened again.
    test_dir.write("in", "skipped\nof the file\n");
    let seen = test_dir.logged("start").len();
    let command = format!("{{ read x; exec dcrun -n 1 --spool job sh -c '{script}'; }} <in");
    let run = test_dir.command("sh").arg("-c").arg(command).start();
    let _ = test_dir.wait_for_logged("start", seen + 1);
    run.kill();
    test_dir.assert_no_processes();
    assert_eq!(test_dir.dcrun("--resume job").run().assert_status(0).stdout_text(), "of the file\n");
    assert!(!test_dir.path("job").exists());
}

/// A prompt without a line end is shown at once.
#[test]
fn unbuffered() {
    let test_dir = TestDir::new();
    let script = "printf 'name? '; read name; echo \"hello $name\"";
    for label in ["", "-l"] {
        let mut ask = test_dir.dcrun(&format!("-u {label} -n 1 -i 0")).shell_kernel(script);
        let (reader, mut writer) = std::io::pipe().unwrap();
        ask.command.stdin(Stdio::from(reader));
        let run = ask.start();
        let asked = run.stdout.wait_until(|bytes| bytes.ends_with(b"name? ").then_some(()));
        assert!(asked.is_some(), "{}", run.diagnostics());
        writer.write_all(b"ada\n").unwrap();
        let done = run.finish().assert_status(0);
        let label = if label.is_empty() { "" } else { "0: " };
        assert_eq!(done.stdout_text(), format!("{label}name? hello ada\n"));
    }
    // Unbuffered output also works into a shared file.
    let run = test_dir
        .dcrun("-u -n 1 -o shared")
        .shell_kernel("printf part; until [ -e go ]; do sleep 0.01; done")
        .start();
    until("a part of a line", || (fs::read(test_dir.path("shared")).ok()? == b"part").then_some(()));
    test_dir.write("go", "");
    run.finish().assert_status(0);
}

/// A terminal is read only if requested by name; the end of its input is passed on.
#[test]
fn terminal_stdin_is_read_only_on_request() {
    let test_dir = TestDir::new();
    let mut terminal = PtySession::start(
        &test_dir.dcrun("-u -n 2 -i 1").shell_kernel("echo \"start\" >>\"$NOTES\"; sed -u s/^/got:/"),
    );
    let _ = test_dir.wait_for_logged("start", 2);
    terminal.type_keys("hello\n");
    terminal.wait_for_text("got:hello");
    terminal.type_keys("\x04");
    assert_eq!(terminal.wait_for_exit(), 0);
}

/// Text typed while a job runs is left for the shell.
#[test]
fn typed_ahead_text_is_left_for_the_shell() {
    let test_dir = TestDir::new();
    let mut terminal = PtySession::start(&test_dir.command("bash").args("--norc --noprofile -i"));
    terminal.type_keys("dcrun -n 2 sh -c 'readlink /proc/self/fd/0; cat; echo start >>$NOTES; until [ -e go ]; do sleep 0.01; done'\n");
    let _ = test_dir.wait_for_logged("start", 2);
    terminal.wait_for_text("/dev/null");
    terminal.type_keys("echo typed-$((6*7))\n");
    test_dir.write("go", "");
    terminal.wait_for_text("typed-42");
    terminal.type_keys("exit\n");
    assert_eq!(terminal.wait_for_exit(), 0);
}

/// In the background dcrun is not stopped and does not take typed text; in the foreground it reads.
#[test]
fn background_dcrun_does_not_read_the_terminal() {
    let test_dir = TestDir::new();
    let mut terminal = PtySession::start(&test_dir.command("bash").args("--norc --noprofile -i"));
    terminal.type_keys("dcrun -q -u -n 1 -i 0 sh -c 'echo start >>$NOTES; sed -u s/^/got:/' &\n");
    let _ = test_dir.wait_for_logged("start", 1);
    terminal.type_keys("echo to-the-shell-$((6*7))\n");
    terminal.wait_for_text("to-the-shell-42");
    let dcrun = process::children(terminal.pid()).into_iter().find(|p| p.name == "dcrun").unwrap();
    // Long enough for a read that would stop dcrun.
    test_dir.command("sleep").args("0.7").run().assert_status(0);
    let now = process::ProcessSnapshot::from_pid(dcrun.pid);
    let goes_on = now.as_ref().is_some_and(|now| now.state != 'T');
    assert!(goes_on, "it is not stopped: {now:?}\n{}", terminal.screen.text());
    assert!(!terminal.screen.text().contains("got:e"), "{}", terminal.screen.text());
    terminal.type_keys("fg\n");
    terminal.wait_for_text("dcrun -q -u -n 1 -i 0 sh -c");
    until("the foreground", || {
        let stat = fs::read_to_string(format!("/proc/{}/stat", dcrun.pid)).ok()?;
        let fields: Vec<_> = stat.rsplit(')').next()?.split_whitespace().map(str::to_owned).collect();
        (fields[2] == fields[5]).then_some(())
    });
    terminal.type_keys("hello\n");
    terminal.wait_for_text("got:hello");
    terminal.type_keys("\x04");
    terminal.type_keys("exit\n");
    assert_eq!(terminal.wait_for_exit(), 0);
}
