//! Processes that a script leaves running when it ends, and programs behind a shell: no output or work is
//! lost without a message.

use dc_integration::Scratch;
use nix::sys::signal::Signal;
use std::fs;

#[test]
fn a_log_through_a_pipe_and_the_result_are_whole() {
    let place = Scratch::new();
    let script = "exec > >(tee log.$DC_SUBTASK) 2>&1; seq 2000; echo \"the end of $DC_SUBTASK\"";
    let ask = place.dcrun("-q -n 6 --oversubscribe --result stdout --merge concat:all bash -c");
    ask.arg(script).run().ends_with(0);
    let numbers: String = (1..=2000).map(|i| format!("{i}\n")).collect();
    let expected: Vec<String> = (0..6).map(|i| format!("{numbers}the end of {i}\n")).collect();
    assert_eq!(fs::read_to_string(place.path("all")).unwrap(), expected.concat());
    for (i, expected) in expected.iter().enumerate() {
        assert_eq!(&fs::read_to_string(place.path(format!("log.{i}"))).unwrap(), expected);
    }
    place.nothing_runs();
}

#[test]
fn what_is_killed_is_named() {
    let place = Scratch::new();
    let idle = place.dcrun("-n 1").script("sleep 600 & exit 0").run().ends_with(0);
    idle.says_in_a_line(&["subtask 0 (rank 0) left 1 process behind", "sleep (pid ", "`wait`"]);
    let busy = place.dcrun("-n 1").env("DC_GRACE", "0.3").script("(while :; do :; done) & exit 0");
    let busy = busy.run().ends_with(125);
    busy.says_in_a_line(&["left 1 process behind", "still running", "sh (pid ", "failed"]);
    place.nothing_runs();
}

#[test]
fn a_program_behind_a_shell_saves_what_it_has() {
    let place = Scratch::new();
    let program =
        "trap 'echo got >>\"$NOTES\"; until [ -e go ]; do sleep 0.01; done; echo saved > state; exit 0' TERM
        echo start >>\"$NOTES\"; while :; do sleep 0.01; done";
    place.write("program", program);
    let run = place.dcrun("-n 1").script("sh program; echo never").start();
    let _ = place.notes("start", 1);
    run.signal(Signal::SIGTERM);
    let _ = place.notes("got", 1);
    place.write("go", "");
    run.finish().ends_with(143);
    assert_eq!(fs::read_to_string(place.path("state")).unwrap(), "saved\n");
    place.nothing_runs();
}

#[test]
fn a_shells_word_for_a_signal_counts_as_the_signal() {
    let place = Scratch::new();
    let script = "sh -c 'kill -SEGV $$'; exit $?";
    let line = "-n 1 --restarts 1 --spool job";
    let done = place.dcrun(line).script(script).run().ends_with(139);
    done.says(&["11 (SIGSEGV); starts again", "its 1 restart is used up"]);
    let done = place.dcrun("-n 1 --restart-on node --spool other").script(script).run().ends_with(139);
    done.says(&["not started again (--restart-on node)"]);
}
