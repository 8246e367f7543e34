//! Without an option, dc restarts only what can be repeated without harm.

use dc_integration::TestDir;
use nix::sys::signal::Signal;
use std::fs;

const REFUSED: [&str; 2] = ["not started again", "--restarts"];
const DIE_ONCE: &str = "[ $DC_SUBTASK.$DC_ATTEMPT != 0.1 ] || kill -9 $$";

#[test]
fn attempt_that_has_written_anything_is_not_restarted() {
    let test_dir = TestDir::new();
    test_dir.write("old", "0\n");
    for (options, writes) in [
        ("", "echo 1"),
        ("", "echo 1 >&2"),
        ("-o out", "echo 1"),
        ("-o out.%t", "echo 1"),
        ("", "echo 1 >>old"),
        ("", "echo 1 >>$HOME/../elsewhere"),
        ("", "mv old older"),
        ("", "rm older"),
        ("", "mkdir made"),
        ("", "(echo 1 >state &); until [ -s state ]; do sleep 0.01; done"),
        ("", "dcspool progress 1; touch progressed"),
        ("-n 2 --oversubscribe", "echo 1 >>state"),
    ] {
        let dcrun = test_dir.dcrun(options).shell_kernel(&format!("{writes}; {DIE_ONCE}"));
        let _ = dcrun.run().assert_status(137).assert_stderr_line(&REFUSED);
    }
    let progresses = "dcspool progress 1; echo 1; [ $DC_ATTEMPT != 1 ]";
    let _ = test_dir.dcrun("").shell_kernel(progresses).run().assert_status(1).assert_stderr_line(&REFUSED);
}

#[test]
fn attempt_that_has_written_nothing_is_restarted_beside_others() {
    let test_dir = TestDir::new();
    // On some file systems a program's first read in a day counts as a write, for its access time.
    let _ = test_dir.dcrun("").shell_kernel("true").run().assert_status(0);
    let dcrun = test_dir.dcrun("-n 3 --oversubscribe").shell_kernel(&format!("{DIE_ONCE}; echo $DC_SUBTASK"));
    assert_eq!(dcrun.run().assert_status(0).sorted_lines(), ["0", "1", "2"]);
}

#[test]
fn files_of_dc_below_the_working_directory_are_not_the_programs() {
    let test_dir = TestDir::new();
    // This makes the state directory, and reads the programs for the first time.
    let first = test_dir.dcrun("").env("XDG_STATE_HOME", test_dir.path("state"));
    let _ = first.shell_kernel("sleep 0").run().assert_status(0);
    let program = "[ $DC_ATTEMPT != 1 ] || exec sleep 100";
    let dcrun = test_dir.dcrun("--json").env("XDG_STATE_HOME", test_dir.path("state"));
    let dcrun = dcrun.shell_kernel(program).start();
    dcrun.wait_for_stderr("\"started\"");
    let other = test_dir.dcrun("true").env("XDG_STATE_HOME", test_dir.path("state"));
    let _ = other.run().assert_status(0);
    let rank = dc_integration::process::children(dcrun.wait_for_child("dc-starter").pid)[0].pid;
    dc_integration::process::signal(rank, Signal::SIGKILL);
    let _ = dcrun.finish().assert_status(0);
}

#[test]
fn option_checkpoints_or_results_allow_a_restart() {
    let test_dir = TestDir::new();
    for (options, uses_dc) in [
        ("--restarts 1", "true"),
        ("--restart-on signal", "true"),
        ("--result stdout --merge concat:all", "true"),
        ("", "echo | dcspool save --step 1"),
        ("", "dcspool restore"),
    ] {
        let program = format!("{uses_dc}; echo $DC_ATTEMPT >state; {DIE_ONCE}");
        let _ = test_dir.dcrun(options).shell_kernel(&program).run().assert_status(0);
        assert_eq!(fs::read_to_string(test_dir.path("state")).unwrap(), "2\n", "{options} {uses_dc}");
    }
}

#[test]
fn checkpoints_of_one_command_do_not_vouch_for_another() {
    let test_dir = TestDir::new();
    let saves = "echo | dcspool save --step 1; [ $DC_ATTEMPT != 1 ] || kill -9 $$; touch saved";
    test_dir.write(
        "lines",
        format!("{saves}\nuntil [ -e saved ]; do sleep 0.01; done; echo 1 >>log; kill -9 $$\n"),
    );
    let dcrun = test_dir.dcrun("-n 2 --oversubscribe --commands lines");
    let _ = dcrun.run().assert_status(137).assert_stderr_line(&REFUSED);
    assert_eq!(fs::read_to_string(test_dir.path("log")).unwrap(), "1\n");
}

#[test]
fn death_of_the_starter_repeats_nothing() {
    let test_dir = TestDir::new();
    let dcrun = test_dir.dcrun("").shell_kernel("echo runs; exec sleep 100").start();
    dcrun.wait_for_stdout("runs");
    dc_integration::process::signal(dcrun.wait_for_child("dc-starter").pid, Signal::SIGKILL);
    let done = dcrun.finish().assert_status(125).assert_stderr_line(&REFUSED);
    assert_eq!(done.stdout_text(), "runs\n");
}
