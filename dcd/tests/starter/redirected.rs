//! Streams that do not go to dcrun: relayed standard input, output in files and results.

use crate::harness::{StarterHarness, shell_launch};
use dc_model::job::StdinSource;
use dc_model::wire::{
    AttemptLaunch, EndReport, FromStarter, InputContinuation, OutputSink, StreamPlan, ToStarter,
};
use dc_model::{Attempt, LaunchStage, Outcome, SubtaskId};
use dc_test_support::process;

fn job(plan: StreamPlan) -> StarterHarness {
    StarterHarness::with(|hello| hello.streams = plan)
}

fn relay() -> StreamPlan {
    StreamPlan { stdin: StdinSource::Relay { only: Some(SubtaskId(1)) }, ..StreamPlan::default() }
}

fn send_input(job: &mut StarterHarness, at: u64, bytes: &[u8], then: InputContinuation) {
    let (subtask, attempt) = (SubtaskId(1), Attempt(1));
    job.send(&ToStarter::Input { subtask, attempt, at, bytes: bytes.to_vec(), then });
}

/// The input offset of the rank's next request for more.
fn requested_offset(job: &mut StarterHarness) -> u64 {
    job.wait_for(|message| match message {
        FromStarter::WantInput { subtask: SubtaskId(1), attempt: Attempt(1), at, room } => {
            assert!(*room > 0);
            Some(*at)
        }
        _ => None,
    })
}

#[test]
fn input_is_requested_as_the_rank_reads_it() {
    let mut job = job(relay());
    job.run(0, "cat");
    assert_eq!(job.wait_for_end(0), Outcome::Exited(0), "not for this one");
    job.run(1, "cat");
    assert_eq!(requested_offset(&mut job), 0);
    send_input(&mut job, 0, b"one\n", InputContinuation::More);
    assert_eq!(job.next_stdout(), "one\n");
    assert_eq!(requested_offset(&mut job), 4);
    send_input(&mut job, 0, b"again, as if its first sending had been lost\n", InputContinuation::More);
    send_input(&mut job, 4, b"two\n", InputContinuation::End);
    assert_eq!(job.next_stdout(), "two\n");
    assert_eq!(job.wait_for_end(1), Outcome::Exited(0));
    // Late input for an attempt that has ended or never existed changes nothing.
    send_input(&mut job, 8, b"late", InputContinuation::More);
}

#[test]
fn rank_that_closes_stdin_keeps_running() {
    let mut job = job(relay());
    job.run(1, "exec <&-; echo closed; until [ -e go ]; do sleep 0.01; done");
    assert_eq!(requested_offset(&mut job), 0);
    assert_eq!(job.next_stdout(), "closed\n");
    send_input(&mut job, 0, &[b'x'; 1000], InputContinuation::More);
    std::fs::write(job.dir.path().join("go"), "").unwrap();
    assert_eq!(job.wait_for_end(1), Outcome::Exited(0));
}

/// More than its pipe holds, to a rank that does not read: others are served, and the rank can be stopped.
#[test]
fn rank_that_does_not_read_stdin_blocks_no_others() {
    let mut job = job(relay());
    job.run(1, "exec sleep 600");
    assert_eq!(requested_offset(&mut job), 0);
    send_input(&mut job, 0, &[b'x'; 128 << 10], InputContinuation::More);
    assert_eq!(job.output_of("echo served"), "served\n");
    job.stop(1, 1, 15);
    assert_eq!(job.wait_for_end_and_stopped(1), (Outcome::Signalled(15), true));
}

#[test]
fn lost_input_is_a_failure() {
    let mut job = job(relay());
    job.run(1, "cat; exec sleep 600");
    assert_eq!(requested_offset(&mut job), 0);
    send_input(&mut job, 0, b"", InputContinuation::Lost);
    let (outcome, stopped) = job.wait_for_end_and_stopped(1);
    assert!(matches!(outcome, Outcome::NotLaunched { stage: LaunchStage::Input, .. }), "{outcome}");
    assert!(!stopped, "it failed, and was not stopped");
}

/// CRC-32C, bit by bit.
fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1)))
    })
}

#[test]
fn output_becomes_the_result() {
    let mut job = job(StreamPlan { stdout: OutputSink::Result, ..StreamPlan::default() });
    let result = |job: &mut StarterHarness| {
        job.wait_for(|message| match message {
            FromStarter::Ended(EndReport { outcome, result, .. }) => Some((*outcome, *result)),
            _ => None,
        })
    };
    job.run(0, "printf 12345");
    let (outcome, meta) = result(&mut job);
    assert_eq!(outcome, Outcome::Exited(0));
    assert_eq!(meta.map(|meta| meta.len), Some(5));
    assert_eq!(meta.map(|meta| meta.crc), Some(crc32c(b"12345")), "of these bytes");
    job.run(1, "printf 12345; exit 3");
    assert_eq!(result(&mut job), (Outcome::Exited(3), None));
    let left = std::fs::read_dir(job.dir.path().join("result")).unwrap();
    let results = left.filter(|file| file.as_ref().unwrap().path().extension() == Some("result".as_ref()));
    assert_eq!(results.count(), 1, "the one that failed has no result");
}

#[test]
fn files_of_a_later_starter_are_appended_to() {
    let plan = |is_first_open| StreamPlan {
        stdout: OutputSink::File(b"out".to_vec()),
        stderr: OutputSink::File(b"err.%T".to_vec()),
        is_first_open,
        ..StreamPlan::default()
    };
    for is_first_open in [true, false] {
        let mut job = job(plan(is_first_open));
        let path = |name: &str| job.dir.path().join(name);
        let (out, err) = (path("out"), path("err.0"));
        std::fs::write(&out, "before").unwrap();
        std::fs::write(&err, "before").unwrap();
        job.run(0, "echo out; echo err >&2");
        assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
        job.launch(AttemptLaunch { attempt: Attempt(2), ..shell_launch(0, "echo again; echo again >&2") });
        assert_eq!(job.wait_for_end(0), Outcome::Exited(0));
        let again = "-- dcrun: subtask 0, attempt 2 --\nagain\n";
        let first = if is_first_open { "" } else { "before\n-- dcrun: subtask 0, attempt 1 --\n" };
        assert_eq!(std::fs::read_to_string(&out).unwrap(), format!("{first}out\n{again}"));
        // A first attempt is the first to open its own file.
        assert_eq!(std::fs::read_to_string(&err).unwrap(), format!("err\n{again}"));
    }
}

#[test]
fn unwritable_output_file_fails_the_attempt() {
    let mut job = job(StreamPlan {
        stdout: OutputSink::File(b"/dev/full".to_vec()),
        is_first_open: true,
        ..StreamPlan::default()
    });
    job.run(0, "echo x; exec sleep 600");
    let (outcome, stopped) = job.wait_for_end_and_stopped(0);
    assert_eq!(outcome, Outcome::NotLaunched { stage: LaunchStage::Output, errno: 28 });
    assert!(!stopped);
    let mut job =
        self::job(StreamPlan { stdout: OutputSink::File(b"no/out".to_vec()), ..StreamPlan::default() });
    job.run(0, "echo x");
    assert_eq!(job.wait_for_end(0), Outcome::NotLaunched { stage: LaunchStage::Files, errno: 2 });
}

/// A named pipe that is held open and not read.
fn unread_fifo(job: &StarterHarness, name: &str) -> std::fs::File {
    let path = job.dir.path().join(name);
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    std::fs::File::options().read(true).write(true).open(path).unwrap()
}

#[test]
fn stalled_output_reader_blocks_no_launch_or_stop() {
    let plan = StreamPlan {
        stdout: OutputSink::File(b"out".to_vec()),
        is_first_open: true,
        ..StreamPlan::default()
    };
    let mut job = job(plan);
    let _reader = unread_fifo(&job, "out");
    job.run(0, "yes");
    job.wait_for_start(0);
    crate::harness::proc::until("the pipe to be full", || is_pipe_full(&job.dir.path().join("out")));
    // A second attempt starts its output with a marker line, which is written when the pipe has room.
    job.launch(AttemptLaunch { attempt: Attempt(2), ..shell_launch(1, "exec sleep 600") });
    job.wait_for_start(1);
    for subtask in [1, 0] {
        job.stop(subtask, if subtask == 1 { 2 } else { 1 }, 9);
        let (_, stopped) = job.wait_for_end_and_stopped(subtask);
        assert!(stopped, "subtask {subtask}");
    }
}

#[test]
fn full_output_pipe_of_one_rank_blocks_no_others() {
    let plan = StreamPlan {
        stdout: OutputSink::File(b"out.%T".to_vec()),
        is_first_open: true,
        ..StreamPlan::default()
    };
    let mut job = job(plan);
    let pipe = unread_fifo(&job, "out.0");
    while !is_pipe_full(&job.dir.path().join("out.0")) {
        std::io::Write::write_all(&mut &pipe, &[b'x'; 4096]).unwrap();
    }
    job.launch(AttemptLaunch { attempt: Attempt(2), ..shell_launch(0, "echo x") });
    job.wait_for_start(0);
    job.run(1, "exit 3");
    assert_eq!(job.wait_for_end(1), Outcome::Exited(3));
    job.stop(0, 2, 9);
    assert_eq!(job.wait_for_end_and_stopped(0), (Outcome::Signalled(9), true));
}

/// Whether a pipe is full.
fn is_pipe_full(path: &std::path::Path) -> bool {
    use std::os::unix::fs::OpenOptionsExt;
    let pipe = std::fs::File::options().write(true).custom_flags(nix::libc::O_NONBLOCK).open(path).unwrap();
    let mut fds = [nix::poll::PollFd::new(std::os::fd::AsFd::as_fd(&pipe), nix::poll::PollFlags::POLLOUT)];
    nix::poll::poll(&mut fds, 0_u8).unwrap() == 0
}

/// `InputContinuation::Lost` for an attempt that has ended comes too late: it is no failure, and the process id,
/// which may have been reused, is not signalled.
#[test]
fn input_lost_after_the_end_is_ignored() {
    let mut job =
        job(StreamPlan { stdout: OutputSink::File(b"out".to_vec()), is_first_open: true, ..relay() });
    let mut reader = unread_fifo(&job, "out");
    job.run(1, "head -c 100000 /dev/zero");
    let pid = job.wait_for_start(1) as i32;
    crate::harness::proc::until("its end", || process::state(pid).is_none());
    send_input(&mut job, 0, b"", InputContinuation::Lost);
    // Messages are handled in order: when this attempt has ended, the one before it was handled.
    job.run(2, "exit 3");
    let mut left = vec![0; 100_000];
    std::io::Read::read_exact(&mut reader, &mut left).unwrap();
    assert_eq!(job.wait_for_end(2), Outcome::Exited(3));
    assert_eq!(job.wait_for_end(1), Outcome::Exited(0));
}
