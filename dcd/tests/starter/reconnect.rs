//! SIGKILL of a job's leading process at random moments: no output or status is lost, doubled or changed.

use crate::harness::served::{
    LONG_LEASE, STARTER_EXE, ServingStarterHarness, StarterCloseGuard, hello, job_dir, output_event,
};
use crate::harness::{DEADLINE, proc, shell_launch};
use dc_model::wire::{
    EndReport, FromStarter, OutputFrame, OutputPosition, OutputSink, StarterAttemptPhase, ToStarter,
};
use dc_model::{JobUuid, Outcome};
use dc_starter::client;
use dc_starter::client::{
    ReportCursor, StarterControlClient, StarterControlEvent, StarterDisconnect, StarterLiveness,
    StarterOutputEvent, StarterOutputReader,
};
use dc_test_support::process;
use dc_test_support::random::TestRng;
use nix::libc::{SIGCONT, SIGKILL, SIGTERM};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A script with known output and exit status for each subtask.
const SCRIPT: &str = "i=0; while [ $i -lt 300 ]; do echo \"$1 line $i of output\"; i=$((i+1)); \
                      [ $((i % 100)) = 0 ] && sleep 0.0$(($1 % 5)); done; exit $(($1 % 7))";

fn expected(subtask: u32) -> String {
    (0..300).map(|i| format!("{subtask} line {i} of output\n")).collect()
}

/// An output reader that reconnects again and again: offsets alone make the output exact.
#[test]
fn output_is_exact_across_reader_reconnects() {
    let mut random = TestRng::for_test("reconnect");
    let mut job = ServingStarterHarness::start();
    let count = 12;
    for subtask in 0..count {
        let mut launch = shell_launch(subtask, SCRIPT);
        launch.args.extend([b"sh".to_vec(), subtask.to_string().into_bytes()]);
        job.launch(launch);
    }
    let mut texts: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
    let (mut have, mut ends, mut readers) = (None::<OutputPosition>, 0, 0);
    while ends < 2 * count {
        readers += 1;
        let mut reader = StarterOutputReader::connect(&job.dir, have).unwrap();
        // Unacknowledged frames are sent again: each reader keeps some frames, and loses the others.
        let (keeps, forgets) = (random.below(40), random.below(20));
        let mut taken = 0;
        while taken < keeps + forgets && ends < 2 * count {
            // If only frames to be lost remain, there may be no more output.
            let limit = if taken < keeps { DEADLINE } else { Duration::from_millis(20) };
            let event = output_event(&mut reader, limit).unwrap();
            assert!(event.is_some() || taken >= keeps, "output before the deadline");
            let Some(event) = event else { break };
            match event {
                StarterOutputEvent::StartOffset(at) => {
                    if let Some(have) = have {
                        assert_eq!(at, have, "exactly from there on");
                    }
                    have = Some(at);
                }
                StarterOutputEvent::Frame { frame, end } => {
                    taken += 1;
                    if taken > keeps {
                        continue;
                    }
                    have = have.map(|have| OutputPosition { offset: end, ..have });
                    ends += u32::from(frame.is_last);
                    if !frame.is_stderr {
                        texts.entry(frame.subtask.0).or_default().extend_from_slice(&frame.bytes);
                    }
                    if random.below(3) == 0 {
                        reader.ack(end);
                    }
                }
            }
        }
    }
    println!("{readers} readers");
    for subtask in 0..count {
        assert_eq!(String::from_utf8_lossy(&texts[&subtask]), expected(subtask), "subtask {subtask}");
        assert_eq!(job.wait_for_end(subtask, 1).1, Outcome::Exited((subtask % 7) as u8));
    }
}

#[test]
fn without_a_reader_ranks_wait_and_the_starter_stays_small() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "head -c 20000000 /dev/zero | tr '\\0' 'x' | fold -w 1000; exit 5");
    job.wait_for_start(0);
    let rss_kib = || process::resident_kib(job.pid).unwrap();
    // Other ranks are served while the writer is blocked.
    proc::until("its pipes to be full", || {
        let wchan = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
        let ranks = dc_host::process::children::children_of(nix::unistd::Pid::from_raw(job.pid)).unwrap();
        let below = ranks.iter().flat_map(|pid| dc_host::process::children::children_of(*pid).unwrap());
        below.map(|pid| wchan(pid.as_raw())).any(|wchan| wchan.contains("pipe"))
    });
    assert!(rss_kib() < 32 << 10, "{} KiB", rss_kib());
    job.run(1, "exit 4");
    assert_eq!(job.wait_for_end(1, 1).1, Outcome::Exited(4));
    let mut reader = StarterOutputReader::connect(&job.dir, None).unwrap();
    let mut bytes = 0;
    loop {
        if let StarterOutputEvent::Frame { frame, end } =
            output_event(&mut reader, DEADLINE).unwrap().unwrap()
        {
            reader.ack(end);
            if (frame.subtask.0, frame.is_stderr) == (0, false) {
                bytes += frame.bytes.len();
                if frame.is_last {
                    break;
                }
            }
        }
    }
    assert_eq!(bytes, 20_000_000 + 19_999, "and a newline between two lines");
    assert_eq!(job.wait_for_end(0, 1).1, Outcome::Exited(5));
}

const SUBTASKS: u32 = 120;
const RANKS: usize = 8;

/// The reports and output that a leader has received, from a log that it appends to before it acknowledges anything.
#[derive(Default)]
struct LeaderLog {
    last_report: Option<ReportCursor>,
    have: Option<OutputPosition>,
    ended: BTreeMap<u32, Vec<u32>>,
    texts: BTreeMap<u32, Vec<u8>>,
    ended_streams: u32,
}

impl LeaderLog {
    /// Whether all subtasks have ended, and all output was read.
    fn is_complete(&self) -> bool {
        self.ended.len() == SUBTASKS as usize && self.ended_streams == 2 * SUBTASKS
    }

    fn read(path: &Path) -> Self {
        let mut logged = Self::default();
        let text = std::fs::read_to_string(path).unwrap_or_default();
        // The last line may be incomplete.
        for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            let words: Vec<&str> = line.split(' ').collect();
            let number = |at: usize| words[at].parse::<u64>().unwrap();
            match words[0] {
                "T" => logged.last_report = Some(ReportCursor { starter_inc: number(1), seq: number(2) }),
                "E" => {
                    logged.last_report = Some(ReportCursor { starter_inc: number(1), seq: number(2) });
                    logged.ended.entry(number(3) as u32).or_default().push(number(4) as u32);
                }
                "O" => {
                    logged.have = Some(OutputPosition { starter_incarnation: number(1), offset: number(2) });
                    logged.ended_streams += u32::from(words[4] == "1");
                    if words[5] == "0" {
                        let bytes = words[6].as_bytes().chunks(2);
                        let bytes =
                            bytes.map(|b| u8::from_str_radix(std::str::from_utf8(b).unwrap(), 16).unwrap());
                        logged.texts.entry(number(3) as u32).or_default().extend(bytes);
                    }
                }
                _ => panic!("{line}"),
            }
        }
        logged
    }
}

struct TestJobLeader {
    dir: PathBuf,
    log: File,
    logged: LeaderLog,
    next: u32,
    live: usize,
}

fn lead_dir() -> PathBuf {
    std::env::var_os("LEAD_DIR").expect("run by another test").into()
}

/// One life of a leader, killed at any moment: finds or starts the starter, and continues from its log.
#[test]
#[ignore = "run by another test, in a process of its own"]
fn part_leads() {
    let top = lead_dir();
    let dir = std::fs::read_dir(top.join("jobs")).unwrap().next().unwrap().unwrap().path();
    let uuid = JobUuid::parse(dir.file_name().unwrap().to_str().unwrap()).unwrap();
    let log = top.join("log");
    let text = std::fs::read(&log).unwrap_or_default();
    let whole = text.iter().rposition(|b| *b == b'\n').map_or(0, |at| at + 1);
    let file = File::options().create(true).append(true).open(&log).unwrap();
    file.set_len(whole as u64).unwrap();
    let found = client::find_starters(&top.join("jobs"), None).unwrap();
    let logged = LeaderLog::read(&log);
    if found[0].liveness == StarterLiveness::Absent && logged.is_complete() {
        return; // The one before was shot behind its last word.
    }
    if found[0].liveness == StarterLiveness::Absent {
        client::start(Path::new(STARTER_EXE), uuid, &dir, LONG_LEASE).unwrap().wait().unwrap();
    }
    assert_ne!(found[0].liveness, StarterLiveness::Dead, "nobody shoots the starter");
    TestJobLeader { dir, log: file, logged, next: 0, live: 0 }.lead(uuid);
}

impl TestJobLeader {
    fn lead(mut self, uuid: JobUuid) {
        let mut control = connected(|| StarterControlClient::connect(&self.dir, self.logged.last_report));
        let mut reader = connected(|| StarterOutputReader::connect(&self.dir, self.logged.have));
        control.send(&ToStarter::Hello(Box::new(hello(uuid, &self.dir))));
        let until = Instant::now() + DEADLINE * 3;
        while !self.logged.is_complete() {
            assert!(Instant::now() < until, "the end before the deadline");
            self.launch_more(&mut control);
            let mut fds = [
                PollFd::new(control.as_fd(), PollFlags::POLLIN),
                PollFd::new(reader.as_fd(), PollFlags::POLLIN),
            ];
            poll(&mut fds, PollTimeout::try_from(DEADLINE).unwrap()).unwrap();
            let [has_control, writes] = fds.map(|fd| fd.any().unwrap());
            if has_control {
                control.on_readable();
            }
            if writes {
                reader.on_readable();
            }
            while let Some(event) = control.next_event().unwrap() {
                self.on_event(&mut control, event);
            }
            while let Some(event) = reader.next_event().unwrap() {
                self.on_output(&mut reader, event);
            }
        }
        // Acknowledges what an earlier leader logged, but was killed before acknowledging.
        if let (Some(reported), Some(have)) = (self.logged.last_report, self.logged.have) {
            control.ack(reported.seq);
            reader.ack(have.offset);
        }
        control.send(&ToStarter::Bye);
        loop {
            let mut fds = [PollFd::new(control.as_fd(), PollFlags::POLLIN)];
            poll(&mut fds, PollTimeout::try_from(DEADLINE).unwrap()).unwrap();
            control.on_readable();
            match control.next_event() {
                Ok(Some(StarterControlEvent::Report { seq, .. })) => control.ack(seq),
                Ok(_) => {}
                Err(lost) => return assert_eq!(lost, StarterDisconnect::Ended),
            }
        }
    }

    /// Launches a few subtasks at a time; launching a known one again changes nothing.
    fn launch_more(&mut self, control: &mut StarterControlClient) {
        while self.live < RANKS && self.next < SUBTASKS {
            let subtask = self.next;
            self.next += 1;
            if self.logged.ended.contains_key(&subtask) {
                continue;
            }
            let mut launch = shell_launch(subtask, SCRIPT);
            launch.rank = dc_model::Rank(subtask % 64);
            launch.args.extend([b"sh".to_vec(), subtask.to_string().into_bytes()]);
            control.send(&ToStarter::Launch(Box::new(launch)));
            self.live += 1;
        }
    }

    fn on_event(&mut self, control: &mut StarterControlClient, event: StarterControlEvent) {
        let Some(ReportCursor { starter_inc, .. }) = control.cursor() else { return };
        let StarterControlEvent::Report { seq, report } = event else { return };
        match report {
            FromStarter::Ended(EndReport { subtask, outcome, stopped, .. }) => {
                assert!(!stopped);
                let Outcome::Exited(status) = outcome else { panic!("{outcome:?}") };
                writeln!(self.log, "E {starter_inc} {seq} {} {status}", subtask.0).unwrap();
                self.logged.ended.entry(subtask.0).or_default().push(u32::from(status));
                self.live = self.live.saturating_sub(1);
            }
            _ => writeln!(self.log, "T {starter_inc} {seq}").unwrap(),
        }
        self.logged.last_report = Some(ReportCursor { starter_inc, seq });
        if seq % 3 == 0 {
            control.ack(seq);
        }
    }

    fn on_output(&mut self, reader: &mut StarterOutputReader, event: StarterOutputEvent) {
        match event {
            StarterOutputEvent::StartOffset(at) => {
                assert!(self.logged.have.is_none_or(|have| have == at), "exactly from there on");
                self.logged.have = Some(at);
            }
            StarterOutputEvent::Frame {
                frame: OutputFrame { subtask, is_stderr, is_last, bytes, .. },
                end,
            } => {
                let have = self.logged.have.as_mut().unwrap();
                have.offset = end;
                let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
                let (inc, is_last, is_stderr) =
                    (have.starter_incarnation, u8::from(is_last), u8::from(is_stderr));
                let line = format!("O {inc} {end} {} {is_last} {is_stderr} {hex}\n", subtask.0);
                self.log.write_all(line.as_bytes()).unwrap();
                self.logged.ended_streams += u32::from(is_last);
                reader.ack(end);
            }
        }
    }
}

fn connected<T>(mut connect: impl FnMut() -> Result<T, client::StarterConnectError>) -> T {
    let mut made = None;
    proc::until("a connection", || {
        made = connect().ok();
        made.is_some()
    });
    made.unwrap()
}

#[test]
fn sigkill_of_the_leader_loses_no_output_or_status() {
    let mut random = TestRng::for_test("reconnect");
    let top = tempfile::tempdir().unwrap();
    let (dir, uuid, _) = job_dir(top.path());
    let _ends = StarterCloseGuard(dir.clone());
    let mut kills = 0;
    let until = Instant::now() + DEADLINE * 5;
    loop {
        assert!(Instant::now() < until, "the job's end before the deadline");
        let mut leader = Command::new(std::env::current_exe().unwrap());
        leader
            .args(["--exact", "reconnect::part_leads", "--ignored", "--nocapture"])
            .env("LEAD_DIR", top.path());
        let mut leader = leader.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        // The last leaders are not killed, so that the job can finish.
        let lives =
            if kills < 25 { Duration::from_micros(10_000 + random.below(110_000)) } else { DEADLINE * 2 };
        let pidfd =
            dc_host::process::syscalls::PidFd::open(nix::unistd::Pid::from_raw(leader.id() as i32)).unwrap();
        pidfd.wait_for_exit(lives.as_millis() as u16);
        if let Some(status) = leader.try_wait().unwrap() {
            let mut stderr = String::new();
            std::io::Read::read_to_string(&mut leader.stderr.take().unwrap(), &mut stderr).unwrap();
            assert!(status.success(), "{stderr}");
            break;
        }
        leader.kill().unwrap();
        leader.wait().unwrap();
        kills += 1;
    }
    println!("{kills} were shot");
    assert!(kills >= 3, "the job lasts longer than a leader");
    let logged = LeaderLog::read(&top.path().join("log"));
    for subtask in 0..SUBTASKS {
        assert_eq!(logged.ended[&subtask], [subtask % 7], "subtask {subtask} ends once, and as it did");
        assert_eq!(String::from_utf8_lossy(&logged.texts[&subtask]), expected(subtask), "subtask {subtask}");
    }
    proc::until("the starter's end", || client::starter_liveness(&dir).unwrap() == StarterLiveness::Absent);
    assert_eq!(client::clean_up_dead_starter(uuid, &dir).unwrap(), 0, "nothing was left");
}

/// The attempt's cores may have gone to later attempts, and a scheduler cannot adopt them all.
#[test]
fn an_attempt_that_has_freed_its_cores_is_not_reported_as_running() {
    let mut job = ServingStarterHarness::with(LONG_LEASE, |hello| hello.streams.stdout = OutputSink::Result);
    let go = job.path("go");
    job.run(0, &format!("until [ -e {} ]; do sleep 0.01; done", go.display()));
    // An open pipe delays the result.
    let _pipe = File::options().write(true).open(format!("/proc/{}/fd/1", job.wait_for_start(0))).unwrap();
    std::fs::write(go, "").unwrap();
    job.wait_for(|event| {
        matches!(event, StarterControlEvent::Transient(FromStarter::Vacated { .. })).then_some(())
    });
    job.disconnect();
    job.connect();
    assert_eq!(job.phase(0), Some(StarterAttemptPhase::Ended));
}

#[test]
fn a_repeated_signal_is_confirmed_and_not_delivered() {
    let mut job = ServingStarterHarness::start();
    job.run(0, "exec sleep 600");
    job.wait_for_start(0);
    for (signal, number) in [(SIGCONT, 7), (SIGKILL, 7), (SIGKILL, 6), (SIGTERM, 8)] {
        job.disconnect();
        job.connect();
        let signal = signal as u8;
        job.send(&ToStarter::Signal {
            signal,
            only: None,
            leaders_only: false,
            wants_checkpoint: false,
            number,
        });
        let answer = StarterControlEvent::Transient(FromStarter::SignalDelivered { number });
        job.wait_for(|event| (*event == answer).then_some(()));
    }
    assert_eq!(job.wait_for_end(0, 1).1, Outcome::Signalled(SIGTERM as u8));
}
