//! Crashes, lost connections and restarts of dcd, its scheduler and a starter.

use crate::cluster::*;
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{JobUuid, Outcome};
use dc_test_support::process::is_alive;
use dc_test_support::sample::unique_job_uuid;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Reads reports until `count` subtasks have ended; a repeated end must have the same outcome.
fn collect_outcomes(
    session: &mut FakeSchedulerSession,
    job: dc_model::JobUuid,
    count: usize,
) -> Vec<(u32, Outcome)> {
    let mut seen = std::collections::BTreeMap::new();
    while seen.len() < count {
        if let (_, _, FromStarter::Ended(EndReport { subtask, outcome, .. })) = session.report(job)
            && let Some(before) = seen.insert(subtask.0, outcome)
        {
            assert_eq!(before, outcome, "subtask {subtask}");
        }
    }
    seen.into_iter().collect()
}

#[test]
fn a_killed_dcd_loses_nothing() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    // One subtask ends before dcd dies, two while it is dead, one after.
    let wait = |file: &str| format!("while ! test -e {file}; do sleep 0.01; done;");
    session.order(
        job.uuid,
        &[
            shell(0, 1, "exit 10"),
            shell(1, 1, &(wait("go") + "exit 11")),
            shell(2, 1, &(wait("go") + "kill -9 $$")),
            shell(3, 1, &(wait("end") + "exit 13")),
        ],
    );
    let first = session.wait_for_end(job.uuid, 0, 1);
    assert_eq!(first.2, Outcome::Exited(10));
    node.kill();
    drop(session);
    std::fs::write(tmp.path().join("go"), "").unwrap();
    let starter = starter_of(&node.job_dir(job.uuid));
    // Without dcd the starter waits a moment before it reaps a rank, because the host may be shutting down.
    until("the reaping of two ranks", || {
        let mut children = String::new();
        for thread in std::fs::read_dir(format!("/proc/{starter}/task")).unwrap().flatten() {
            children += &std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        }
        children.split_whitespace().count() == 1
    });
    node.restart();
    let (mut session, register, reported) = sched.accept_and_settle(1);
    assert_eq!(register.incarnation.start_count, 2);
    let (number, held) = reported_attempts(&reported, job.uuid).expect("running attempts are reported");
    assert_eq!(number, first.0, "the same starter");
    let held: Vec<(u32, bool)> = held.iter().map(|held| (held.subtask.0, held.ended)).collect();
    assert_eq!(held, [(0, true), (1, true), (2, true), (3, false)]);
    std::fs::write(tmp.path().join("end"), "").unwrap();
    let expected = [
        (0, Outcome::Exited(10)),
        (1, Outcome::Exited(11)),
        (2, Outcome::Signalled(9)),
        (3, Outcome::Exited(13)),
    ];
    assert_eq!(collect_outcomes(&mut session, job.uuid, 4), expected);
    assert_eq!(starter_of(&node.job_dir(job.uuid)), starter);
}

#[test]
fn ranks_survive_sigterm_to_dcd() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "exec sleep 1000")]);
    let pid = session.wait_for_start(job.uuid, 0, 1);
    node.signal(Signal::SIGTERM);
    assert_eq!(node.wait().code(), Some(0));
    node.wait_for_log("ranks keep running");
    assert!(is_alive(pid));
    node.restart();
    let (mut session, _, reported) = sched.accept_and_settle(1);
    assert_eq!(reported_attempts(&reported, job.uuid).unwrap().1.len(), 1);
    assert!(is_alive(pid));
    let (subtask, attempt) = (dc_model::SubtaskId(0), dc_model::Attempt(1));
    session.order(job.uuid, &[dc_model::wire::ToStarter::Stop { subtask, attempt, signal: 15 }]);
    assert_eq!(session.wait_for_end(job.uuid, 0, 1).2, Outcome::Signalled(15));
}

#[test]
fn a_cut_connection_harms_no_rank_and_loses_no_report() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    nix::unistd::mkfifo(&tmp.path().join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    session.order(job.uuid, &[shell(0, 1, "exit 1"), shell(1, 1, "read x < fifo; exit 2")]);
    let (starter, seq, _) = session.wait_for_end(job.uuid, 0, 1);
    // Acknowledged reports are not sent again; later ones are sent.
    session.send(&ToNode::Acknowledge { job: job.uuid, starter, seq });
    session.idle(Duration::from_millis(100));
    drop(session);
    std::fs::write(tmp.path().join("fifo"), "x\n").unwrap();
    for epoch in [2, 3] {
        let (mut session, _, reported) = sched.accept_and_settle(epoch);
        let (number, held) = reported_attempts(&reported, job.uuid).unwrap();
        assert_eq!((number, held.len(), held[0].subtask.0), (starter, 1, 1), "epoch {epoch}");
        let (_, _, outcome) = session.wait_for_end(job.uuid, 1, 1);
        assert_eq!(outcome, Outcome::Exited(2), "epoch {epoch}");
    }
}

#[test]
fn orders_from_a_lost_connection_do_not_run_unreported() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let _node = DcdProcess::start(&sched, tmp.path());
    let job = NodeTestJob::new(tmp.path());
    for epoch in 1..=10 {
        let (mut session, _, reported) = sched.accept_and_settle(epoch);
        let known = reported_attempts(&reported, job.uuid).map_or(0, |(_, held)| held.len());
        session.open(&job);
        session.order(job.uuid, &[shell(epoch, 1, &format!("echo {epoch} >> ran"))]);
        // The connection is cut while the order may or may not have arrived.
        drop(session);
        let (mut session, _, reported) = sched.accept_and_settle(epoch);
        let now = reported_attempts(&reported, job.uuid).map_or(0, |(_, held)| held.len());
        let received: Vec<FromNode> = session.idle(Duration::from_millis(100));
        let ran = std::fs::read_to_string(tmp.path().join("ran")).unwrap_or_default().lines().count();
        assert!(ran <= now.max(known), "{ran} ran, {now} were reported: {received:?}");
        drop(session);
    }
}

#[test]
fn ranks_end_with_the_lease_while_dcd_is_dead() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle_with(1, 1500);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "trap '' TERM; while :; do sleep 1000; done")]);
    let pid = session.wait_for_start(job.uuid, 0, 1);
    let starter = starter_of(&node.job_dir(job.uuid));
    // Heartbeats are answered: the rank lives well beyond one lease.
    session.idle(Duration::from_millis(2500));
    assert!(is_alive(pid));
    node.kill();
    drop(session);
    let dead = Instant::now();
    until("the rank's end", || !is_alive(pid));
    assert!(dead.elapsed() < Duration::from_millis(1500 + 1000), "{:?}", dead.elapsed());
    // Killed attempts are run again elsewhere, so the starter has nothing left to report and ends.
    until("the starter's end", || !is_alive(starter));
    node.restart();
    let (mut session, _, reported) = sched.accept_and_settle_with(2, 1500);
    assert_eq!(reported_attempts(&reported, job.uuid), None, "nothing is said to run");
    // The leftover directory is reported, so that it can be removed if the job is over.
    let left = FromNode::Closed { job: job.uuid, asked: false, is_unused: false };
    assert!(reported.contains(&left), "{reported:?}");
    session.open(&job);
    session.order(job.uuid, &[shell(0, 2, "exit 5")]);
    assert_eq!(session.wait_for_end(job.uuid, 0, 2).2, Outcome::Exited(5));
}

#[test]
fn silent_scheduler_is_redialled() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle_with(1, 1000);
    session.grants_leases = false;
    session.wait_for_close();
    node.wait_for_log("for a whole lease");
    let _ = sched.accept_and_settle_with(1, 1000);
}

#[test]
fn a_killed_starter_takes_its_ranks_with_it_and_is_replaced() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    // One process has left its rank's session, its group and its parent.
    session.order(
        job.uuid,
        &[shell(0, 1, "setsid sh -c 'echo $$ > escaped; exec sleep 1000' & exec sleep 1000")],
    );
    let pid = session.wait_for_start(job.uuid, 0, 1);
    let escaped = || std::fs::read_to_string(tmp.path().join("escaped")).unwrap_or_default();
    until("the escape", || escaped().ends_with('\n'));
    let escaped: i32 = escaped().trim().parse().unwrap();
    kill(Pid::from_raw(starter_of(&node.job_dir(job.uuid))), Signal::SIGKILL).unwrap();
    loop {
        match session.next() {
            FromNode::Closed { job: closed, asked, .. } if closed == job.uuid => break assert!(!asked),
            FromNode::Report { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    assert!(!is_alive(pid) && !is_alive(escaped), "nothing runs when that is reported");
    session.open(&job);
    session.order(job.uuid, &[shell(0, 2, "exit 4")]);
    assert_eq!(session.wait_for_end(job.uuid, 0, 2).2, Outcome::Exited(4));
}

#[test]
fn ranks_are_cleaned_up_after_starter_and_dcd_are_killed() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::new(tmp.path());
    session.open(&job);
    session.order(
        job.uuid,
        &[shell(0, 1, "setsid sh -c 'echo $$ > escaped; exec sleep 1000' & exec sleep 1000")],
    );
    let pid = session.wait_for_start(job.uuid, 0, 1);
    let escaped = || std::fs::read_to_string(tmp.path().join("escaped")).unwrap_or_default();
    until("the escape", || escaped().ends_with('\n'));
    let escaped: i32 = escaped().trim().parse().unwrap();
    let starter = starter_of(&node.job_dir(job.uuid));
    node.kill();
    kill(Pid::from_raw(starter), Signal::SIGKILL).unwrap();
    drop(session);
    node.restart();
    let (mut session, _, reported) = sched.accept_and_settle(1);
    assert_eq!(reported_attempts(&reported, job.uuid), None, "nothing is said to run");
    assert!(!is_alive(pid) && !is_alive(escaped), "and nothing runs when the node is settled");
    session.open(&job);
    session.order(job.uuid, &[shell(0, 2, "exit 4")]);
    let (starter, _, outcome) = session.wait_for_end(job.uuid, 0, 2);
    assert_eq!(outcome, Outcome::Exited(4));
    assert!(starter > 2 << 20, "of the second dcd");
}

#[test]
fn repeated_dcd_kills_run_each_subtask_once() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let job = NodeTestJob::new(tmp.path());
    let mut ended = std::collections::BTreeMap::new();
    let mut next = 0;
    let seed = std::process::id();
    println!("seed {seed}");
    let mut random = seed;
    for round in 0..15u32 {
        let (mut session, _, reported) = sched.accept_and_settle(1);
        if reported_attempts(&reported, job.uuid).is_none() {
            session.open(&job);
        }
        for _ in 0..4 {
            session.order(job.uuid, &[shell(next, 1, &format!("echo {next} >> ran; exit {}", next % 7))]);
            next += 1;
        }
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        for message in session.idle(Duration::from_millis(u64::from(random >> 25))) {
            let FromNode::Report { starter, seq, frame, .. } = message else { continue };
            if let FromStarter::Ended(EndReport { subtask, outcome, .. }) = read(&frame) {
                ended.insert(subtask.0, outcome);
            }
            if round % 2 == 0 {
                session.send(&ToNode::Acknowledge { job: job.uuid, starter, seq });
            }
        }
        node.kill();
        node.restart();
    }
    // Attempts that the node does not know are ordered again; the ends of the others arrive by themselves.
    let (mut session, _, reported) = sched.accept_and_settle(1);
    let known: Vec<u32> = reported_attempts(&reported, job.uuid)
        .map_or(Vec::new(), |h| h.1.iter().map(|h| h.subtask.0).collect());
    if reported_attempts(&reported, job.uuid).is_none() {
        session.open(&job);
    }
    for subtask in 0..next {
        if !ended.contains_key(&subtask) && !known.contains(&subtask) {
            session.order(
                job.uuid,
                &[shell(subtask, 1, &format!("echo {subtask} >> ran; exit {}", subtask % 7))],
            );
        }
    }
    while ended.len() < next as usize {
        let (starter, seq, report) = session.report(job.uuid);
        if let FromStarter::Ended(EndReport { subtask, outcome, .. }) = report {
            ended.insert(subtask.0, outcome);
        }
        session.send(&ToNode::Acknowledge { job: job.uuid, starter, seq });
    }
    assert!(
        ended.iter().all(|(subtask, outcome)| *outcome == Outcome::Exited((subtask % 7) as u8)),
        "{ended:?}"
    );
    let text = std::fs::read_to_string(tmp.path().join("ran")).unwrap();
    let mut ran: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    ran.sort_unstable();
    assert_eq!(ran, (0..next).collect::<Vec<_>>(), "each ran once");
}

/// A starter of another protocol version: it holds the lock and the socket, and refuses every connection.
const OTHER_RELEASE_STARTER: &str = r#"
import fcntl, os, socket, struct, sys
lock = os.open("starter.lock", os.O_CREAT | os.O_RDWR, 0o600)
fcntl.fcntl(lock, 37, struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0))
door = socket.socket(socket.AF_UNIX)
door.bind("starter.sock")
door.listen()
print("listens", flush=True)
while True:
    talk, _ = door.accept()
    talk.sendall(bytes.fromhex(sys.argv[1]))
    talk.close()
"#;

#[test]
fn starter_of_another_release_is_killed() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    drop(sched.accept_and_settle(1));
    node.kill();
    let job = unique_job_uuid();
    let dir = node.job_dir(job);
    std::fs::create_dir_all(&dir).unwrap();
    // This is how 1.0.0 refuses.
    let mut refused = Vec::new();
    dc_model::wire::write_frame(&mut refused, 0x63, |w| w.bytes(b"the first message has an unknown version"));
    let refused: String = refused.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut starter = Command::new("python3")
        .args(["-c", OTHER_RELEASE_STARTER, &refused])
        .current_dir(&dir)
        .envs([("DC_JOB_UUID", job.to_string()), ("DC_SPOOL", dir.display().to_string())])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(starter.stdout.take().unwrap()).read_line(&mut line).unwrap();
    node.restart();
    node.wait_for_log("it has another protocol: killing the starter and its ranks");
    assert_eq!(starter.wait().unwrap().signal(), Some(9));
    let (_, _, reported) = sched.accept_and_settle(1);
    assert!(reported_attempts(&reported, job).is_none_or(|(_, held)| held.is_empty()));
}

/// Restarts dcd, and returns whether it reports the job's directory as one in which nothing has died.
fn is_unused_after_restart(sched: &mut FakeNodeScheduler, node: &mut DcdProcess, job: JobUuid) -> bool {
    node.restart();
    let (_, _, reported) = sched.accept_and_settle(1);
    node.kill();
    reported.contains(&FromNode::Closed { job, asked: false, is_unused: true })
}

#[test]
fn a_starter_that_never_got_its_job_counts_as_unused_under_every_later_dcd() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    drop(sched.accept_and_settle(1));
    node.kill();
    // This is what a dcd leaves that is stopped between a starter's start and its first message.
    let job = unique_job_uuid();
    let dir = node.job_dir(job);
    std::fs::DirBuilder::new().mode(0o700).create(&dir).unwrap();
    let program = Path::new(env!("CARGO_BIN_EXE_dc-starter"));
    dc_starter::client::start(program, job, &dir, Duration::from_secs(600)).unwrap().wait().unwrap();
    std::fs::write(dir.join("starter"), "7\n").unwrap();

    assert!(is_unused_after_restart(&mut sched, &mut node, job), "under the dcd that closes it");
    assert!(is_unused_after_restart(&mut sched, &mut node, job), "under the next dcd");
}

#[test]
fn a_closed_starter_that_ends_under_the_next_dcd_has_not_died() {
    let mut sched = FakeNodeScheduler::local();
    let tmp = tempfile::tempdir().unwrap();
    let mut node = DcdProcess::start(&sched, tmp.path());
    let (mut session, ..) = sched.accept_and_settle(1);
    let job = NodeTestJob::quiet(tmp.path());
    session.open(&job);
    session.order(job.uuid, &[shell(0, 1, "true")]);
    session.wait_for_end(job.uuid, 0, 1);
    let starter = Pid::from_raw(starter_of(&node.job_dir(job.uuid)));
    kill(starter, Signal::SIGSTOP).unwrap();
    session.send(&ToNode::Close { job: job.uuid, remove: false, is_removed_later: false });
    let marker = node.state.join(format!("starters/{}.closed", job.uuid));
    until("the marker", || std::fs::metadata(&marker).is_ok_and(|file| file.len() > 0));
    node.kill();
    drop(session);

    node.restart();
    node.wait_for_log("found its starter");
    kill(starter, Signal::SIGKILL).unwrap();
    let (_, _, reported) = sched.accept_and_settle(1);
    let unused = FromNode::Closed { job: job.uuid, asked: false, is_unused: true };
    assert!(reported.contains(&unused), "{reported:?}");
}
