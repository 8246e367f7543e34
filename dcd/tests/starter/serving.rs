//! A serving starter: connections come and go, and nothing is lost, doubled or harmed by it.

use crate::harness::served::{
    CONTROL, LONG_LEASE, STARTER_EXE, ServingStarterHarness, StarterCloseGuard, job_dir, output_event,
    output_frame,
};
use crate::harness::{DEADLINE, proc, shell_launch};
use dc_model::job::StdinSource;
use dc_model::wire::{
    EndReport, FromStarter, OutputPosition, StarterAttemptPhase, StarterConnectionKind, StreamPlan, ToStarter,
};
use dc_model::{Attempt, Outcome, SubtaskId};
use dc_starter::client;
use dc_starter::client::{
    StarterConnectError, StarterControlClient, StarterControlEvent, StarterDisconnect, StarterLiveness,
    StarterOutputEvent, StarterOutputReader,
};
use dc_test_support::process;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

fn attempt(subtask: u32, attempt: u32, script: &str) -> dc_model::wire::AttemptLaunch {
    dc_model::wire::AttemptLaunch { attempt: Attempt(attempt), ..shell_launch(subtask, script) }
}

/// A shell command that waits until a line is written to a named pipe.
fn wait_on_fifo(job: &ServingStarterHarness, name: &str) -> String {
    nix::unistd::mkfifo(&job.path(name), nix::sys::stat::Mode::S_IRWXU).unwrap();
    format!("read x < {name};")
}

fn release_fifo(job: &ServingStarterHarness, name: &str) {
    std::fs::write(job.path(name), "\n").unwrap();
}

#[test]
fn unacknowledged_reports_are_resent() {
    let mut job = ServingStarterHarness::start();
    let wait = wait_on_fifo(&job, "wait");
    job.run(0, "exit 3");
    job.run(1, "kill -9 $$");
    job.run(2, &format!("{wait} exit 4"));
    let first = job.wait_for_end(0, 1);
    let second = job.wait_for_end(1, 1);
    assert_eq!((first.1, second.1), (Outcome::Exited(3), Outcome::Signalled(9)));
    job.wait_for_start(2);
    // The reports were not acknowledged.
    job.disconnect();
    job.last_report = None;
    let state = job.connect();
    assert_eq!((state.job, state.acked_seq), (Some(job.uuid), 0));
    assert_eq!([0, 1, 2].map(|n| job.phase(n).unwrap() as u8), [2, 2, 1]);
    assert!(state.attempts.iter().is_sorted_by_key(|known| known.subtask));
    assert_eq!((job.wait_for_end(0, 1), job.wait_for_end(1, 1)), (first, second));
    // Subtask 2 ends while no control connection exists.
    job.disconnect();
    let pid = job.pid;
    release_fifo(&job, "wait");
    proc::until("no rank", || {
        dc_host::process::children::children_of(nix::unistd::Pid::from_raw(pid)).unwrap().is_empty()
    });
    job.connect();
    let last = job.wait_for_end(2, 1);
    assert_eq!((last.1, last.2), (Outcome::Exited(4), false));
    job.ack(last.0);
    job.send_hello();
    job.disconnect();
    job.last_report = None;
    let state = job.connect();
    assert_eq!((state.attempts.len(), state.acked_seq, state.next_seq), (0, last.0, last.0 + 1));
}

#[test]
fn client_that_resumes_gets_each_report_once() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "exit 3");
    job.wait_for_end(0, 1);
    job.disconnect();
    job.connect();
    job.run(1, "exit 4");
    let mut seen = Vec::new();
    loop {
        match job.read_event().unwrap() {
            StarterControlEvent::Report { report: FromStarter::Ended(EndReport { subtask, .. }), .. } => {
                seen.push(subtask.0);
                break;
            }
            StarterControlEvent::Report { report: FromStarter::Started { subtask, .. }, .. } => {
                seen.push(subtask.0)
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(seen, [1, 1]);
}

#[test]
fn new_control_connection_replaces_the_old_one() {
    let mut job = ServingStarterHarness::start();
    let mut other = StarterControlClient::connect(&job.dir, None).unwrap();
    assert_eq!(job.wait_for_disconnect(), StarterDisconnect::Ended);
    other.send(&ToStarter::Launch(Box::new(shell_launch(0, "exit 5"))));
    // The first client connects again once the launch has run, and gets the report.
    while !matches!(other.next_event().unwrap(), Some(StarterControlEvent::Report { .. })) {
        let mut fds = [nix::poll::PollFd::new(other.as_fd(), nix::poll::PollFlags::POLLIN)];
        nix::poll::poll(&mut fds, 20_000_u16).unwrap();
        other.on_readable();
    }
    job.connect();
    drop(other);
    assert_eq!(job.wait_for_end(0, 1).1, Outcome::Exited(5));
}

#[test]
fn repeated_commands_are_idempotent() {
    let mut job = ServingStarterHarness::start();
    let wait = wait_on_fifo(&job, "wait");
    let count = format!("echo once >> ran; {wait} exit 3");
    job.run(0, &count);
    job.wait_for_start(0);
    job.run(0, &count);
    job.launch(attempt(0, 0, "touch old"));
    release_fifo(&job, "wait");
    let end = job.wait_for_end(0, 1);
    assert_eq!(end.1, Outcome::Exited(3));
    // The end was not acknowledged: it is reported again for each repeated launch.
    for _ in 0..2 {
        job.run(0, &count);
        let again = job.wait_for(|event| match event {
            StarterControlEvent::RepeatedReport {
                seq,
                report: FromStarter::Ended(EndReport { outcome, .. }),
            } => Some((*seq, *outcome)),
            _ => None,
        });
        assert_eq!(again, (end.0, Outcome::Exited(3)));
    }
    job.ack(end.0);
    job.run(0, &count);
    // The first signal has arrived: repeating the same stop sends no second one.
    job.run(
        1,
        "trap 'echo term >> terms' TERM; echo > ready; while ! test -e go; do sleep 0.01; done; exit 6",
    );
    proc::until("the trap", || job.path("ready").exists());
    let stop = ToStarter::Stop { subtask: SubtaskId(1), attempt: Attempt(1), signal: 15 };
    job.send(&stop);
    proc::until("the signal", || job.path("terms").metadata().is_ok_and(|file| file.len() > 0));
    job.send(&stop);
    job.send_hello();
    std::fs::write(job.path("go"), "").unwrap();
    let (_, outcome, stopped) = job.wait_for_end(1, 1);
    assert_eq!((outcome, stopped), (Outcome::Exited(6), true));
    assert_eq!(std::fs::read_to_string(job.path("terms")).unwrap(), "term\n");
    assert_eq!(std::fs::read_to_string(job.path("ran")).unwrap(), "once\n");
    assert!(!job.path("old").exists());
}

#[test]
fn newer_attempt_replaces_an_older_one() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "trap '' TERM; exec sleep 600");
    let pid = job.wait_for_start(0);
    job.launch(attempt(0, 2, "exit 7"));
    let (_, outcome, stopped) = job.wait_for_end(0, 1);
    assert_eq!((outcome, stopped), (Outcome::Signalled(9), true));
    assert_eq!(job.wait_for_end(0, 2).1, Outcome::Exited(7));
    assert!(!process::is_alive(pid));
    // The older attempt must not be launched again.
    job.run(0, "touch back");
    job.run(1, "exit 1");
    job.wait_for_end(1, 1);
    assert!(!job.path("back").exists());
}

#[test]
fn repeated_hello_must_be_identical() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "exec sleep 600");
    let pid = job.wait_for_start(0);
    job.send_hello();
    job.hello.grace_ms += 1;
    job.send(&ToStarter::Hello(Box::new(job.hello.clone())));
    assert!(
        matches!(job.wait_for_disconnect(), StarterDisconnect::Refused(text) if text.contains("another job"))
    );
    job.connect();
    job.send(&ToStarter::AckOutput { offset: 0 });
    assert!(matches!(job.wait_for_disconnect(), StarterDisconnect::Refused(_)));
    job.connect();
    job.ack(1 << 40);
    assert!(
        matches!(job.wait_for_disconnect(), StarterDisconnect::Refused(text) if text.contains("acknowledgement of a report"))
    );
    assert!(process::is_alive(pid), "no word of a connection's harms a rank");
}

/// Sends raw bytes; returns what the starter answers until it closes the connection.
fn send_raw(job: &ServingStarterHarness, bytes: &[u8]) -> Vec<u8> {
    let mut socket = UnixStream::connect(job.path(client::SOCKET_FILE)).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket.write_all(bytes).unwrap();
    let mut all = Vec::new();
    socket.read_to_end(&mut all).unwrap();
    all
}

#[test]
fn connection_without_a_valid_opening_is_refused() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "exec sleep 600");
    let pid = job.wait_for_start(0);
    let mut frame = Vec::new();
    CONTROL.encode(&mut frame);
    // The field for the newest version that the client speaks.
    frame[5] = 1;
    assert!(!send_raw(&job, &frame).is_empty(), "another version");
    assert!(!send_raw(&job, &[0xff; 64]).is_empty(), "no frame");
    frame.clear();
    ToStarter::KillAll.encode(&mut frame);
    assert!(!send_raw(&job, &frame).is_empty(), "no opening");
    // Silent connections are closed when there are too many of them; others are served.
    let silent: Vec<_> =
        (0..40).map(|_| UnixStream::connect(job.path(client::SOCKET_FILE)).unwrap()).collect();
    job.run(1, "exit 2");
    assert_eq!(job.wait_for_end(1, 1).1, Outcome::Exited(2));
    job.connect();
    drop(silent);
    assert!(process::is_alive(pid));
}

#[test]
fn a_killed_starter_is_noticed_and_cleaned_up() {
    let mut job = ServingStarterHarness::start();
    job.run(
        0,
        "setsid sh -c '(sh -c \"echo \\$\\$ > escaped; exec sleep 600\") & exit 0' & wait; exec sleep 600",
    );
    let rank = job.wait_for_start(0);
    let escaped = proc::number_in(&job.path("escaped"));
    job.kill_starter();
    assert_eq!(job.wait_for_disconnect(), StarterDisconnect::Ended);
    proc::until("the rank's end", || !process::is_alive(rank));
    assert_eq!(client::starter_liveness(&job.dir).unwrap(), StarterLiveness::Dead);
    assert!(matches!(StarterControlClient::connect(&job.dir, None), Err(StarterConnectError::Dead { .. })));
    let found = client::find_starters(&job.top.path().join("jobs"), None).unwrap();
    assert_eq!(found.len(), 1);
    assert_eq!((found[0].job, found[0].liveness), (job.uuid, StarterLiveness::Dead));
    assert_eq!(client::clean_up_dead_starter(job.uuid, &job.dir).unwrap(), 1);
    assert!(!process::is_alive(escaped));
    assert_eq!(client::starter_liveness(&job.dir).unwrap(), StarterLiveness::Absent);
}

#[test]
fn ranks_with_a_shared_directory_are_cleaned_up_too() {
    let shared = tempfile::tempdir().unwrap();
    let mut job = ServingStarterHarness::with(LONG_LEASE, |hello| {
        hello.spool = shared.path().as_os_str().as_encoded_bytes().to_vec();
        hello.placement =
            Some(dc_model::wire::StarterPlacement { job: 1, host: b"n1".to_vec(), node: 0, ranks_max: 1 });
    });
    job.run(0, "setsid sh -c 'echo $$ > escaped; exec sleep 600' & exec sleep 600");
    let rank = job.wait_for_start(0);
    let escaped = proc::number_in(&job.path("escaped"));
    job.kill_starter();
    assert_eq!(job.wait_for_disconnect(), StarterDisconnect::Ended);
    proc::until("the rank's end", || !process::is_alive(rank));
    assert_eq!(client::clean_up_dead_starter(job.uuid, &job.dir).unwrap(), 1);
    assert!(!process::is_alive(escaped));
}

#[test]
fn living_starters_are_found_and_left_alone() {
    let top = tempfile::tempdir().unwrap();
    let jobs = top.path().join("jobs");
    assert_eq!(client::find_starters(&jobs, None).unwrap(), []);
    let mut job = ServingStarterHarness::start();
    job.run(0, "exec sleep 600");
    let rank = job.wait_for_start(0);
    let found = client::find_starters(&job.top.path().join("jobs"), None).unwrap();
    assert_eq!((found[0].job, found[0].liveness), (job.uuid, StarterLiveness::Alive));
    assert_eq!(client::clean_up_dead_starter(job.uuid, &job.dir).unwrap(), 0);
    assert!(process::is_alive(rank) && process::is_alive(job.pid));
    // There is only one starter.
    let second = client::start(Path::new(STARTER_EXE), job.uuid, &job.dir, LONG_LEASE).unwrap().wait();
    assert!(second.unwrap_err().to_string().contains("has a starter already"));
    assert!(process::is_alive(rank));
    assert_eq!(client::starter_liveness(&job.dir).unwrap(), StarterLiveness::Alive);
}

#[test]
fn a_directory_that_others_may_enter_is_not_served() {
    let top = tempfile::tempdir().unwrap();
    let (dir, uuid, _) = job_dir(top.path());
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o750)).unwrap();
    let error = client::start(Path::new(STARTER_EXE), uuid, &dir, LONG_LEASE).unwrap().wait().unwrap_err();
    assert!(error.to_string().contains("mode 0700"), "{error}");
    let error = client::start(Path::new("/nowhere/dc-starter"), uuid, &dir, LONG_LEASE).unwrap_err();
    assert!(error.to_string().contains("DC_STARTER"), "{error}");
    assert_eq!(client::starter_liveness(&dir).unwrap(), StarterLiveness::Absent);
}

#[test]
fn a_long_path_is_served_too() {
    let top = tempfile::tempdir().unwrap();
    let deep = top.path().join("d".repeat(120)).join("e".repeat(120));
    let (dir, uuid, _) = job_dir(&deep);
    let _ends = StarterCloseGuard(dir.clone());
    client::start(Path::new(STARTER_EXE), uuid, &dir, LONG_LEASE).unwrap().wait().unwrap();
    let mut control = StarterControlClient::connect(&dir, None).unwrap();
    control.send(&ToStarter::Close);
    proc::until("its end", || client::starter_liveness(&dir).unwrap() == StarterLiveness::Absent);
}

/// A connection made by another process, as dc-exec makes it for dcd.
#[test]
fn a_connection_may_be_handed_over() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "echo said; exit 3");
    let end = job.wait_for_end(0, 1);
    let dial = || UnixStream::connect(job.path(client::SOCKET_FILE)).unwrap().into();
    let (mut control, mut reader) =
        (StarterControlClient::from_socket(dial(), None), StarterOutputReader::from_socket(dial(), None));
    let frame = loop {
        let (frame, _) = output_frame(&mut reader);
        if !frame.bytes.is_empty() {
            break frame;
        }
    };
    assert_eq!(frame.bytes, b"said\n");
    let mut seqs = Vec::new();
    while seqs.last() != Some(&end.0) {
        control.on_readable();
        while let Some(event) = control.next_event().unwrap() {
            if let StarterControlEvent::Report { seq, .. } = event {
                seqs.push(seq);
            }
        }
    }
    assert_eq!(seqs[0], 1);
    assert!(control.take_progress_memfd().is_some(), "the file in which ranks say how far they are");
}

/// A gang is launched by one command: repeating it changes nothing, and a newer one replaces it.
#[test]
fn a_gang_is_admitted_once() {
    let mut job = ServingStarterHarness::start();
    let gang = |n: u32, launcher: &[u8]| {
        let ranks = (0..2).map(|rank| vec![attempt(rank, n, "exit 0")]).collect();
        let launcher = launcher.to_vec();
        let family = dc_model::MpiFamily::Mpich;
        ToStarter::Gang(Box::new(dc_model::wire::GangLaunch {
            family,
            launcher,
            timeout_ms: 60_000,
            verbose: false,
            ranks,
            nodes: vec![0, 0],
        }))
    };
    // A launcher that starts no ranks, and does not end.
    std::fs::write(job.path("launcher"), "#!/bin/sh\necho >> launched\nexec sleep 600\n").unwrap();
    use std::os::unix::fs::PermissionsExt;
    let executable = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(job.path("launcher"), executable).unwrap();
    let launcher = job.path("launcher").into_os_string().into_encoded_bytes();
    job.send(&gang(1, &launcher));
    job.send(&gang(1, &launcher));
    proc::until("the launcher", || job.path("launched").metadata().is_ok_and(|file| file.len() > 0));
    job.send(&gang(2, b"/bin/false"));
    for rank in 0..2 {
        assert_eq!(
            (job.wait_for_end(rank, 1).1, job.wait_for_end(rank, 2).1.is_success()),
            (Outcome::Signalled(9), false)
        );
    }
    assert_eq!(std::fs::read_to_string(job.path("launched")).unwrap(), "\n");
    // One of its two attempts is already known: the gang is not launched.
    let mut half = match gang(2, b"/bin/false") {
        ToStarter::Gang(gang) => *gang,
        _ => unreachable!(),
    };
    half.ranks[1][0].attempt = Attempt(3);
    job.send(&ToStarter::Gang(Box::new(half)));
    let (_, outcome, stopped) = job.wait_for_end(1, 3);
    assert_eq!((outcome, stopped), (Outcome::Signalled(9), true));
}
#[test]
fn bye_waits_for_acknowledgements_and_close_does_not() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "echo said; exit 3");
    let end = job.wait_for_end(0, 1);
    job.send(&ToStarter::Bye);
    let mut reader = StarterOutputReader::connect(&job.dir, None).unwrap();
    // Both streams end.
    let (mut last, mut ends) = (0, 0);
    while ends < 2 {
        let (frame, end) = output_frame(&mut reader);
        (last, ends) = (end, ends + u32::from(frame.is_last));
    }
    job.send_hello();
    reader.ack(last);
    job.send_hello();
    job.ack(end.0);
    assert_eq!(job.wait_for_disconnect(), StarterDisconnect::Ended);
    job.wait_gone();

    let mut job = ServingStarterHarness::start();
    job.run(0, "trap '' TERM; echo said; exec sleep 600");
    let rank = job.wait_for_start(0);
    job.send(&ToStarter::Close);
    job.wait_gone();
    assert!(!process::is_alive(rank));
}

#[test]
fn serving_starter_continues_after_kill_all() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "trap '' TERM; exec sleep 600");
    job.wait_for_start(0);
    job.send(&ToStarter::KillAll);
    let (_, outcome, stopped) = job.wait_for_end(0, 1);
    assert_eq!((outcome, stopped), (Outcome::Signalled(9), true));
    job.run(1, "exit 4");
    assert_eq!(job.wait_for_end(1, 1).1, Outcome::Exited(4));
}

/// With 32,768 unacknowledged reports nothing more is launched, until some are acknowledged.
#[test]
fn launches_pause_while_too_many_reports_are_unacknowledged() {
    let mut job = ServingStarterHarness::start();
    // An argument with a zero byte cannot be launched, and yields a report.
    let nothing =
        |subtask| dc_model::wire::AttemptLaunch { args: vec![b"a\0".to_vec()], ..shell_launch(subtask, "") };
    let (many, chunk) = (31 << 10, 1 << 10);
    for first in (0..many).step_by(chunk) {
        for subtask in first..first + chunk {
            job.launch(nothing(10 + subtask as u32));
        }
        assert!(matches!(
            job.wait_for_end(10 + (first + chunk - 1) as u32, 1).1,
            Outcome::NotLaunched { .. }
        ));
    }
    // Enough to fill the queue, whatever other reports are in it.
    for subtask in many..many + chunk {
        job.launch(nothing(10 + subtask as u32));
    }
    job.run(0, "exit 3");
    job.run(1, "exit 4");
    job.launch(attempt(0, 2, "exit 5"));
    job.send(&ToStarter::Stop { subtask: SubtaskId(1), attempt: Attempt(1), signal: 15 });
    let (_, outcome, stopped) = job.wait_for_end(1, 1);
    assert_eq!((outcome, stopped), (Outcome::Signalled(15), true), "it never began");
    let reported = job.last_report.unwrap().seq;
    job.connect();
    assert_eq!(job.phase(0), Some(StarterAttemptPhase::Waiting));
    job.ack(reported);
    // Attempt 2 replaced attempt 1 while it ran or just as it ended, or came after its end.
    let first = job.wait_for_end(0, 1);
    assert!(
        matches!((first.1, first.2), (Outcome::Exited(3), _) | (Outcome::Signalled(9), true)),
        "{first:?}"
    );
    assert_eq!(job.wait_for_end(0, 2).1, Outcome::Exited(5));
}

#[test]
fn input_resumes_after_reconnect_without_duplicates() {
    let stdin = StdinSource::Relay { only: None };
    let mut job = ServingStarterHarness::with(LONG_LEASE, |hello| {
        hello.streams = StreamPlan { stdin, ..StreamPlan::default() }
    });
    job.run(0, "cat > got");
    let wanted = |job: &mut ServingStarterHarness| {
        job.wait_for(|event| match event {
            StarterControlEvent::Transient(FromStarter::WantInput { at, .. }) => Some(*at),
            _ => None,
        })
    };
    let input = |at, text: &str, then| ToStarter::Input {
        subtask: SubtaskId(0),
        attempt: Attempt(1),
        at,
        bytes: text.as_bytes().to_vec(),
        then,
    };
    use dc_model::wire::InputContinuation::{End, More};
    assert_eq!(wanted(&mut job), 0);
    job.disconnect();
    job.connect();
    assert_eq!(wanted(&mut job), 0, "asked again: the answer may have been lost");
    // Both answers arrive.
    job.send(&input(0, "one\n", More));
    job.send(&input(0, "one\n", More));
    assert_eq!(wanted(&mut job), 4);
    job.send(&input(4, "two\n", More));
    job.disconnect();
    job.connect();
    match wanted(&mut job) {
        8 => {}
        4 => {
            job.send(&input(4, "two\n", More));
            assert_eq!(wanted(&mut job), 8);
        }
        other => panic!("{other}"),
    }
    job.send(&input(8, "", End));
    assert_eq!(job.wait_for_end(0, 1).1, Outcome::Exited(0));
    assert_eq!(std::fs::read_to_string(job.path("got")).unwrap(), "one\ntwo\n");
}

/// The reader claims output offsets that were never sent.
#[test]
fn reader_with_an_invalid_offset_is_refused() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "echo one; echo two");
    job.wait_for_end(0, 1);
    let starter_incarnation = job.state.as_ref().unwrap().starter_incarnation;
    for offset in [1, 1 << 40] {
        let have = Some(OutputPosition { starter_incarnation, offset });
        let mut reader = StarterOutputReader::connect(&job.dir, have).unwrap();
        assert!(
            matches!(output_event(&mut reader, DEADLINE), Err(StarterDisconnect::Refused(_))),
            "{offset}"
        );
    }
    // The offset of another starter is ignored.
    let have = Some(OutputPosition { starter_incarnation: starter_incarnation ^ 1, offset: 1 });
    let mut reader = StarterOutputReader::connect(&job.dir, have).unwrap();
    let from = output_event(&mut reader, DEADLINE).unwrap();
    assert_eq!(
        from,
        Some(StarterOutputEvent::StartOffset(OutputPosition { starter_incarnation, offset: 0 }))
    );
    reader.ack(1 << 40);
    loop {
        match output_event(&mut reader, DEADLINE) {
            Ok(Some(_)) => {}
            Err(StarterDisconnect::Refused(_)) => break,
            other => panic!("{other:?}"),
        }
    }
    let mut frame = Vec::new();
    ToStarter::Open(StarterConnectionKind::Output { received: None }).encode(&mut frame);
    ToStarter::KillAll.encode(&mut frame);
    assert!(!send_raw(&job, &frame).is_empty(), "no command by this way");
}
