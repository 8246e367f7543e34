//! Output of ranks on dcrun's own standard output and error.

use dc_integration::{TestDir, fixture, process, until};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;

#[test]
fn output_lines_arrive_while_the_rank_runs() {
    let test_dir = TestDir::new();
    let script = r#"echo early; echo early too >&2; until [ -e go ]; do sleep 0.01; done; echo late"#;
    let run = test_dir.dcrun("-n 1").shell_kernel(script).start();
    run.wait_for_stdout("early");
    run.wait_for_stderr("early too");
    assert!(!run.stdout.text().contains("late"));
    test_dir.write("go", "");
    assert_eq!(run.finish().assert_status(0).stdout_text(), "early\nlate\n");
}

#[test]
fn stdout_and_stderr_stay_separate() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-q -n 2").shell_kernel("echo out; echo err >&2").run().assert_status(0);
    assert_eq!((done.stdout_text(), done.stderr_text()), ("out\nout\n".to_owned(), "err\nerr\n".to_owned()));
}

#[test]
fn lines_of_different_ranks_are_never_mixed() {
    let test_dir = TestDir::new();
    let ask = test_dir.dcrun("-q -n 6 --oversubscribe").arg(fixture("flood")).arg("2000");
    let done = ask.run().assert_status(0);
    let mut next = BTreeMap::<u8, u64>::new();
    for line in done.stdout_text().lines() {
        let (number, filler) = line.split_once(' ').unwrap();
        let filler = filler.as_bytes();
        assert!(filler.len() == 988 && filler.iter().all(|byte| *byte == filler[0]), "mixed: {line}");
        let expected = next.entry(filler[0]).or_default();
        assert_eq!(number.parse::<u64>().unwrap(), *expected, "in order");
        *expected += 1;
    }
    assert_eq!(next.values().copied().collect::<Vec<_>>(), [2000; 6]);
}

/// A line written in pieces is output as one line.
#[test]
fn a_line_in_pieces_stays_whole() {
    let test_dir = TestDir::new();
    let script = r#"for i in 1 2 3 4 5 6 7 8; do printf "$DC_SUBTASK$DC_SUBTASK"; sleep 0.005; done; echo"#;
    let done = test_dir.dcrun("-n 5 --oversubscribe").shell_kernel(script).run().assert_status(0);
    let expected: Vec<_> = (0..5).map(|i| i.to_string().repeat(16)).collect();
    assert_eq!(done.sorted_lines(), expected);
}

#[test]
fn unterminated_last_line_is_output_unchanged() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-q -n 1").shell_kernel(r"printf 'a\nb\0\377\033[31mc'").run().assert_status(0);
    assert_eq!(done.stdout, b"a\nb\0\xff\x1b[31mc");
    // The unfinished line of a killed rank is output too.
    let done = test_dir
        .dcrun("-q -n 1 --restarts 0")
        .shell_kernel("printf unfinished; kill -9 $$")
        .run()
        .assert_status(137);
    assert_eq!(done.stdout, b"unfinished");
    let done = test_dir.dcrun("-q -n 1").shell_kernel("printf err >&2").run().assert_status(0);
    assert_eq!(done.stderr, b"err");
}

#[test]
fn unterminated_lines_of_many_ranks_stay_whole() {
    let test_dir = TestDir::new();
    let done = test_dir
        .dcrun("-q -n 8")
        .shell_kernel("printf $DC_SUBTASK$DC_SUBTASK$DC_SUBTASK")
        .run()
        .assert_status(0);
    let mut found: Vec<_> =
        done.stdout_text().as_bytes().chunks(3).map(|c| String::from_utf8(c.to_owned()).unwrap()).collect();
    found.sort();
    assert_eq!(found, (0..8).map(|i| i.to_string().repeat(3)).collect::<Vec<_>>());
}

/// Long lines are output in pieces; nothing is lost, added or reordered.
#[test]
fn very_long_line_is_output_intact() {
    let test_dir = TestDir::new();
    let script = r#"i=0; while [ $i -lt 200 ]; do printf '%01024d' $i; i=$((i+1)); done; echo; echo short"#;
    let done = test_dir.dcrun("-q -n 1").shell_kernel(script).run().assert_status(0);
    let expected = (0..200).map(|i| format!("{i:01024}")).collect::<String>() + "\nshort\n";
    assert!(done.stdout_text() == expected, "{} bytes and not {}", done.stdout.len(), expected.len());
    // One line has one label, however long it is.
    let done = test_dir.dcrun("-q -l -n 1").shell_kernel(script).run().assert_status(0);
    assert!(
        done.stdout_text() == format!("0: {}", expected.replace("\nshort", "\n0: short")),
        "{} bytes",
        done.stdout.len()
    );
}

#[test]
fn long_lines_of_several_ranks_stay_whole() {
    // Each rank waits within its line until the others are within theirs.
    let script = r#"half() { head -c 700000 /dev/zero | tr '\0' $DC_SUBTASK; }
        half; touch half$DC_SUBTASK; until [ -e half0 ] && [ -e half1 ] && [ -e half2 ]; do sleep 0.01; done
        half; echo"#;
    for options in ["", "-l", "-o all", "-l -o all"] {
        let test_dir = TestDir::new();
        let command = test_dir.dcrun(&format!("-q -n 3 --oversubscribe {options}")).shell_kernel(script);
        let printed = command.run().assert_status(0).stdout_text();
        let text = std::fs::read_to_string(test_dir.path("all")).unwrap_or(printed);
        let mut lines = Vec::from_iter(text.lines());
        lines.sort_unstable();
        let expected = (0..3).map(|rank| {
            let label = if options.contains("-l") { format!("{rank}: ") } else { String::new() };
            label + &rank.to_string().repeat(1_400_000)
        });
        assert!(expected.eq(lines.iter().copied()), "{options}: {} lines", lines.len());
    }
}

#[test]
fn labels() {
    let test_dir = TestDir::new();
    let script = "echo out $DC_SUBTASK; echo; echo err $DC_SUBTASK >&2; printf end";
    let done = test_dir.dcrun("-q -l -n 12 --oversubscribe").shell_kernel(script).run().assert_status(0);
    let of = |rank: u32, text: &str| {
        text.lines()
            .filter_map(|line| line.trim_start().strip_prefix(&format!("{rank}: ")))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    // Last lines without a line end are kept so; the next label may follow on the same line.
    for rank in 0..12 {
        assert_eq!(of(rank, &done.stderr_text()), [format!("err {rank}")], "{done}");
        assert!(done.stdout_text().contains(&format!("{rank}: out {rank}\n")), "{done}");
        assert!(done.stdout_text().contains(&format!("{rank}: \n")), "{done}");
        assert!(done.stdout_text().contains(&format!("{rank}: end")), "{done}");
    }
    let done = test_dir.dcrun("-l -n 1 echo x").run().assert_status(0);
    assert_eq!(done.stdout_text(), "0: x\n");
}

/// A rank without output has no label either.
#[test]
fn silent_rank_prints_no_label() {
    let test_dir = TestDir::new();
    assert_eq!(test_dir.dcrun("-q -l -n 3 true").run().assert_status(0).stdout, b"");
}

#[test]
fn dcrun_messages_go_to_stderr_with_prefix() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-v -n 3").shell_kernel("kill -9 $$").run().assert_status(137);
    assert!(done.stdout.is_empty(), "{done}");
    assert!(done.stderr_text().lines().count() >= 3, "{done}");
    for line in done.stderr_text().lines() {
        assert!(line.starts_with("dcrun: "), "{line:?}");
    }
    let done = test_dir.dcrun("-q -n 3 echo x").run().assert_status(0);
    assert!(done.stderr.is_empty(), "{done}");
}

/// Names from outside are printed without terminal escape sequences.
#[test]
fn escape_sequences_in_names_are_not_printed() {
    let test_dir = TestDir::new();
    test_dir.write("list", "evil\u{1b}[2J\u{202e} 5\n");
    let done = test_dir.dcrun("-v --subtasks list").shell_kernel("exit 3").run();
    assert!(!done.stderr.contains(&0x1b) && !done.stderr_text().contains('\u{202e}'), "{done}");
    let done = test_dir.dcrun("-n 1").arg("./no\u{1b}[2Jsuch").run();
    assert!(!done.stderr.contains(&0x1b), "{done}");
}

#[test]
fn rank_stdin_is_dev_null_without_input() {
    let test_dir = TestDir::new();
    let script = "cat; readlink /proc/self/fd/0";
    for ask in [test_dir.dcrun("-n 2"), test_dir.dcrun("-n 2 -i none"), test_dir.dcrun("-n 2 -i /dev/null")] {
        assert_eq!(ask.shell_kernel(script).run().assert_status(0).stdout_text(), "/dev/null\n/dev/null\n");
    }
    let done =
        test_dir.dcrun("-n 2 -i none").shell_kernel(script).run_with_stdin(b"not for ranks").assert_status(0);
    assert_eq!(done.stdout_text(), "/dev/null\n/dev/null\n");
}

/// A reader that does not read blocks the ranks, and memory does not grow.
#[test]
fn unread_output_blocks_ranks_with_bounded_memory() {
    let test_dir = TestDir::new();
    let lines = 100_000; // 100 MB from each rank.
    let mut ask = test_dir.dcrun("-q -n 2 --oversubscribe").arg(fixture("flood")).arg(lines.to_string());
    let (reader, writer) = std::io::pipe().unwrap();
    ask.command.stdout(Stdio::from(writer));
    let run = ask.start();
    let starter = run.wait_for_child("dc-starter");
    let stopped = || process::children(starter.pid).iter().filter(|rank| rank.state == 'S').count();
    until("both ranks to wait for the reader", || (stopped() == 2).then_some(()));
    let resident = [run.pid(), starter.pid].map(|pid| process::peak_kib(pid).unwrap());
    let counted = std::thread::spawn(move || std::io::copy(&mut { reader }, &mut std::io::sink()).unwrap());
    // Sampled as long as the processes live, to catch the final peak.
    let mut peaks = resident;
    until("the end", || {
        for (peak, pid) in peaks.iter_mut().zip([run.pid(), starter.pid]) {
            *peak = process::peak_kib(pid).unwrap_or(0).max(*peak);
        }
        (!process::is_alive(starter.pid)).then_some(())
    });
    run.finish().assert_status(0);
    assert_eq!(counted.join().unwrap(), 2 * lines * 1000);
    assert!(peaks.iter().all(|kib| *kib < 64 << 10), "resident at most: {peaks:?} KiB");
}

/// Both streams are flooded at once and complete: neither waits for the other.
#[test]
fn floods_on_both_streams_arrive_complete() {
    let test_dir = TestDir::new();
    let script = r#""$FLOOD" 5000 & "$FLOOD" 5000 stderr; wait"#;
    let done =
        test_dir.dcrun("-q -n 3").env("FLOOD", fixture("flood")).shell_kernel(script).run().assert_status(0);
    assert_eq!((done.stdout.len(), done.stderr.len()), (15_000_000, 15_000_000));
}

/// A detached process that holds the pipe open does not delay the job, and is killed.
#[test]
fn detached_process_holding_output_does_not_delay_job() {
    let test_dir = TestDir::new();
    let done = test_dir.dcrun("-n 2").arg(fixture("detach")).args("end hold").run().assert_status(0);
    assert_eq!(test_dir.logged("detached").len(), 2, "{done}");
    test_dir.assert_no_processes();
}

/// A progress bar if standard error is a terminal; lines of ranks appear above it, undamaged.
#[test]
fn progress_bar_keeps_rank_lines_intact() {
    let test_dir = TestDir::new();
    let dcrun = "dcrun -n 4 sh -c 'dcspool progress $DC_CELLS; sleep 0.3; echo line of $DC_SUBTASK'";
    let mut ask = test_dir.command("script").args("-qec").arg(dcrun).arg("/dev/null").env("TERM", "xterm");
    ask.command.stdin(Stdio::null());
    let done = ask.run().assert_status(0);
    let out = done.stdout_text();
    for i in 0..4 {
        assert!(out.contains(&format!("line of {i}\r\n")), "{done}");
    }
    assert!(out.contains("\u{1b}["), "a bar is drawn: {done}");
    // Not a terminal: no escapes.
    let done = test_dir.command("sh").arg("-c").arg(dcrun).run().assert_status(0);
    assert!(!done.stderr.contains(&0x1b), "{done}");
}

/// The terminal is closed: the ranks are killed, the job is kept.
#[test]
fn closed_terminal_kills_ranks_and_keeps_job() {
    let test_dir = TestDir::new();
    let dcrun = format!("exec dcrun -n 2 --oversubscribe {}", fixture("detach").display()) + " hang";
    let run = test_dir.command("script").args("-qec").arg(dcrun).arg("/dev/null").start();
    let _ = test_dir.wait_for_logged("start", 2);
    run.signal(Signal::SIGKILL);
    let _ = run.finish();
    test_dir.assert_no_processes();
    assert_eq!(test_dir.job_dirs().len(), 1);
    assert!(fs::metadata(test_dir.wait_for_job_dir().join("job")).is_ok());
}

/// Without a bar, a long run prints a progress line now and then.
#[test]
fn progress_lines_are_printed_without_a_terminal() {
    let test_dir = TestDir::new();
    test_dir.write("list", "a 300\nb 100\n");
    let script =
        r#"[ $DC_SUBTASK = 0 ] || kill -9 $$; dcspool progress 150; until [ -e go ]; do sleep 0.02; done"#;
    let run = test_dir
        .dcrun("--oversubscribe --keep-going --restarts 1 --subtasks list")
        .shell_kernel(script)
        .start();
    let line = run.wait_for_stderr("0 of 2 ranks done");
    assert!(
        line.starts_with("dcrun: ") && line.contains("150 of 400 cells") && line.contains("1 restart"),
        "{line}"
    );
    test_dir.write("go", "");
    run.finish().assert_status(137);
}
