//! Golden bytes and mutations of the wire messages.

use super::*;
use crate::codec::DecodeError;
use crate::{
    Attempt, Block, CpuSet, JobUuid, LaunchStage, Limit, Limits, MpiFamily, Outcome, Rank, Restart,
    ResultMeta, SubtaskId,
};

fn hello() -> ToStarter {
    ToStarter::Hello(Box::new(Hello {
        job: JobUuid([7; 16]),
        spool: b"/s".to_vec(),
        cwd: b"/".to_vec(),
        program: b"/bin/true".to_vec(),
        argv: vec![b"true".to_vec(), b"x".to_vec()],
        env: vec![b"A=1".to_vec()],
        ranks: 3,
        grace_ms: 30_000,
        openmp: OpenMp::Places,
        streams: StreamPlan {
            stdout: Sink::File(b"out.%T".to_vec()),
            stderr: Sink::Null,
            stdin: crate::job::Source::At { path: b"/in".to_vec(), offset: 9, only: Some(SubtaskId(2)) },
            unbuffered: true,
            label: false,
            lanes_are_subtasks: true,
            fresh: true,
            since_ns: 5,
            name: b"k".to_vec(),
            user: b"ada".to_vec(),
        },
        limits: Some(Limits { umask: 0o027, list: vec![Limit { resource: 7, soft: 64, hard: u64::MAX }] }),
        place: Some(Place { job: 7, host: b"n2".to_vec(), node: 1, ranks_max: 2 }),
        options: Default::default(),
        broadcast_dir: None,
        host: Host {
            gpus: vec![Gpu { id: "GPU-a".into(), file: Some((195, 1)) }],
            hides_gpus: true,
            step_bytes: 1 << 30,
            ..Host::default()
        },
    }))
}

fn to_starter() -> Vec<ToStarter> {
    let launch = Launch {
        subtask: SubtaskId(4),
        attempt: Attempt(2),
        rank: Rank(1),
        cpus: CpuSet::from_iter([0, 65]),
        cores: 2,
        numa: Some(1),
        cells: 99,
        block: Some(Block { x0: 0, y0: 1, x1: 2, y1: 3 }),
        args: vec![b"--fast".to_vec()],
        before: Some(Restart { attempt: Attempt(1), step: 10 }),
        after: Some((SubtaskId(3), Attempt(1))),
        resources: Resources {
            within: CpuSet::from_iter([2]),
            mem_bytes: 1 << 33,
            time_s: Some(9),
            devices: vec![crate::Device { kind: "gpu".into(), index: 1, numa: Some(0), model: "t4".into() }],
        },
    };
    let stop = ToStarter::Stop { subtask: SubtaskId(4), attempt: Attempt(2), signal: 15 };
    let input = |bytes: &[u8], then| ToStarter::Input {
        subtask: SubtaskId(4),
        attempt: Attempt(2),
        at: 1 << 40,
        bytes: bytes.to_vec(),
        then,
    };
    let inputs = [input(b"in\n", InputThen::More), input(b"", InputThen::End), input(b"", InputThen::Lost)];
    let signal = ToStarter::Signal {
        signal: 10,
        only: Some(SubtaskId(4)),
        leaders_only: true,
        wants_checkpoint: false,
    };
    let gang = Gang {
        family: MpiFamily::Mpich,
        launcher: b"/m".to_vec(),
        timeout_ms: 60_000,
        verbose: true,
        ranks: vec![vec![launch.clone(), launch.clone()], Vec::new()],
        nodes: vec![0, 1],
    };
    let mut all =
        vec![hello(), ToStarter::Launch(Box::new(launch)), stop, signal, ToStarter::KillAll, ToStarter::Bye];
    all.extend(inputs);
    all.push(ToStarter::Gang(Box::new(gang)));
    all.extend(
        [
            Opening::Control,
            Opening::Output { have: None },
            Opening::Output { have: Some(OutputAt { starter_inc: 8, offset: 7 }) },
            Opening::Data,
        ]
        .map(ToStarter::Open),
    );
    all.extend([
        ToStarter::Ack { seq: 3 },
        ToStarter::Lease { until_boottime_ns: 1 << 50 },
        ToStarter::AckOutput { offset: 9 },
        ToStarter::Close,
        ToStarter::Fenced(fence()),
        ToStarter::FenceWanted(fence().id),
        ToStarter::FenceTooLarge(fence().id),
        ToStarter::Nodes { first: 1, names: vec![b"n2".to_vec(), b"n3".to_vec()] },
    ]);
    all
}

fn fence() -> Fence {
    Fence::whole(FenceId { attempt: Attempt(2), group: 5, number: 3 }, 4, b"addresses".to_vec())
}

fn from_starter() -> Vec<FromStarter> {
    let (subtask, attempt) = (SubtaskId(4), Attempt(2));
    let ended = |outcome| FromStarter::Ended {
        subtask,
        attempt,
        outcome,
        ran_ns: 12,
        stopped: false,
        checkpoint: Some(Restart { attempt, step: 5 }),
        progress_cells: 8,
        result: Some(ResultMeta { len: 800, crc: 0xdead_beef }),
        memory_short: true,
        usage: Usage { cpu_us: 1, peak_bytes: 2, kept_ns: 3, ..Usage::default() },
    };
    let known = |phase, from| Known {
        subtask,
        attempt,
        rank: Rank(1),
        cpus: CpuSet::from_iter([2]),
        phase,
        from,
        devices: Vec::new(),
    };
    let state = StarterState {
        starter_inc: 0x0123_4567_89ab_cdef,
        pid: 77,
        job: Some(JobUuid([7; 16])),
        lease_over: false,
        attempts: vec![
            Known { cpus: CpuSet::new(), ..known(KnownPhase::Waiting, None) },
            known(KnownPhase::Running, Some(Restart { attempt: Attempt(1), step: 3 })),
            known(KnownPhase::Ended, None),
        ],
        acked_seq: 4,
        next_seq: 9,
    };
    let least = StarterState {
        attempts: vec![Known { cpus: CpuSet::new(), ..known(KnownPhase::Ended, None) }],
        job: None,
        ..state.clone()
    };
    let numbered = |seq, report| FromStarter::Numbered { seq, report: Box::new(report) };
    vec![
        FromStarter::State(Box::new(state)),
        FromStarter::State(Box::new(least)),
        numbered(5, ended(Outcome::Exited(0))),
        numbered(6, FromStarter::Grouped { dir: b"/g".to_vec() }),
        FromStarter::OutputFrom(OutputAt { starter_inc: 8, offset: 1 << 33 }),
        FromStarter::Refused { text: "another job".to_owned() },
        FromStarter::Ready { pid: 77 },
        FromStarter::Started { subtask, attempt, pid: 78, from: None },
        FromStarter::Vacated { subtask, attempt, stays: false },
        ended(Outcome::Exited(1)),
        ended(Outcome::Signalled(9)),
        ended(Outcome::OutOfMemory),
        ended(Outcome::NotLaunched { stage: LaunchStage::Exec, errno: 8 }),
        FromStarter::Rebound {
            subtask,
            rank: Rank(1),
            wanted: CpuSet::from_iter([1]),
            found: CpuSet::from_iter([0, 1]),
        },
        FromStarter::Grouped { dir: b"/g".to_vec() },
        FromStarter::Notice { text: "passed over".to_owned() },
        FromStarter::WantInput { subtask, attempt, at: 1 << 33, room: INPUT_BYTES_MAX },
    ]
}

fn only_frame(bytes: &[u8]) -> (u8, Vec<u8>) {
    let mut buffer = FrameBuffer::default();
    for byte in bytes {
        assert!(buffer.next_frame().unwrap().is_none(), "no frame before its last byte");
        buffer.push(&[*byte]);
    }
    let (kind, body) = buffer.next_frame().unwrap().unwrap();
    let got = (kind, body.to_vec());
    assert!(!buffer.is_partial());
    got
}

#[test]
fn a_waiting_process_is_a_flag_behind_the_old_fields() {
    let (subtask, attempt) = (SubtaskId(1), Attempt(2));
    let (asks, dismiss) =
        (FromStarter::Vacated { subtask, attempt, stays: true }, ToStarter::Dismiss { subtask, attempt });
    let (mut up, mut down) = (Vec::new(), Vec::new());
    asks.encode(&mut up);
    dismiss.encode(&mut down);
    assert_eq!(only_frame(&up), (0x49, vec![1, 0, 0, 0, 2, 0, 0, 0, 1]));
    assert_eq!(only_frame(&down), (0x2d, vec![1, 0, 0, 0, 2, 0, 0, 0]));
    assert_eq!(FromStarter::decode(0x49, &only_frame(&up).1), Ok(asks));
}

#[test]
fn messages_read_what_they_write() {
    for message in to_starter() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let (kind, body) = only_frame(&bytes);
        assert_eq!(ToStarter::decode(kind, &body), Ok(message));
        for cut in 0..body.len() {
            assert!(ToStarter::decode(kind, &body[..cut]).is_err(), "cut at {cut}");
        }
    }
    for message in from_starter() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let (kind, body) = only_frame(&bytes);
        assert_eq!(FromStarter::decode(kind, &body), Ok(message.clone()));
        // A later version writes the fields of version 6 first.
        let newer = [&body[..], &[0; 24], b"a field of a later version"].concat();
        assert_eq!(FromStarter::decode(kind, &newer), Ok(message));
    }
}

#[test]
fn time_outside_mpi_is_appended_to_the_usage_of_version_5() {
    let usage = Usage { cpu_us: 1, peak_bytes: 2, kept_ns: 3, worked_ns: 4, ..Usage::default() };
    let mut w = crate::codec::Writer::new();
    usage.encode(&mut w);
    assert_eq!(w.bytes, [1u64, 2, 3, 0, 0, 4].map(u64::to_le_bytes).concat());
    let read = |bytes| Usage::decode(&mut crate::codec::Reader::new(bytes));
    assert_eq!((read(&w.bytes), read(&w.bytes[..24])), (Ok(usage), Ok(Usage { worked_ns: 0, ..usage })));
    let without_files = Usage { footprint: FileFootprint::NoFiles, ..usage };
    assert_eq!(read(&[&w.bytes[..], &[1]].concat()), Ok(without_files));
}

#[test]
fn no_flipped_bit_panics() {
    for message in to_starter() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        for at in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[at / 8] ^= 1 << (at % 8);
            let mut buffer = FrameBuffer::default();
            buffer.push(&flipped);
            if let Ok(Some((kind, body))) = buffer.next_frame() {
                let _ = ToStarter::decode(kind, body);
                let _ = FromStarter::decode(kind, body);
                let _ = Output::decode(kind, body);
            }
        }
    }
}

#[test]
fn golden_bytes() {
    let mut bytes = Vec::new();
    ToStarter::Stop { subtask: SubtaskId(1), attempt: Attempt(2), signal: 15 }.encode(&mut bytes);
    assert_eq!(bytes, [10, 0, 0, 0, 3, 1, 0, 0, 0, 2, 0, 0, 0, 15]);
    bytes.clear();
    FromStarter::Ready { pid: 0x0102 }.encode(&mut bytes);
    assert_eq!(bytes, [9, 0, 0, 0, 65, crate::VERSIONS.newest as u8, 0, 4, 0, 2, 1, 0, 0]);
    assert_eq!(FromStarter::decode(65, &[6, 0, 4, 0, 2, 1, 0, 0]), Ok(FromStarter::Ready { pid: 0x0102 }));
    bytes.clear();
    let output = Output {
        subtask: SubtaskId(1),
        attempt: Attempt(1),
        rank: Rank(2),
        stderr: true,
        last: false,
        bytes: b"hi\n".to_vec(),
    };
    output.encode(&mut bytes);
    assert_eq!(bytes[..5], [22, 0, 0, 0, 129]);
    let (kind, body) = only_frame(&bytes);
    assert_eq!(Output::decode(kind, &body), Ok(output));
}

#[test]
fn golden_bytes_of_version_6() {
    let terms = crate::lease::LeaseTerms { on_end: crate::lease::OnLeaseEnd::Run, outage_max_ns: 7 };
    let remark = ToStarter::Remark { subtask: SubtaskId(1), attempt: Attempt(2), text: "a".to_owned() };
    for (message, golden) in [
        (ToStarter::Terms(terms), &[0x29, 2, 7, 0, 0, 0, 0, 0, 0, 0][..]),
        (ToStarter::Resume, &[0x26]),
        (remark, &[0x27, 1, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, b'a']),
        (ToStarter::TimeLimit { seconds: 9 }, &[0x28, 9, 0, 0, 0]),
    ] {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        assert_eq!(&bytes[4..], golden);
        assert!(message.is_known_to(6) && !message.is_known_to(5));
        assert_eq!(ToStarter::decode(golden[0], &golden[1..]), Ok(message));
    }
    let (paused, mut bytes) = (FromStarter::Paused { length_ns: 1, age_ns: 2 }, Vec::new());
    paused.encode(&mut bytes);
    assert_eq!(bytes[4..], [0x65, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(FromStarter::decode(0x65, &bytes[5..]), Ok(paused));
}

#[test]
fn a_piece_of_a_fence_appends_to_version_5() {
    let (mut whole, mut bytes) = (Vec::new(), Vec::new());
    let piece = ToStarter::Fenced(Fence { takes_pieces: true, before: 7, after: 8, ..fence() });
    ToStarter::Fenced(fence()).encode(&mut whole);
    piece.encode(&mut bytes);
    assert_eq!(bytes[4..], [&whole[4..], &[1, 7, 0, 0, 0, 8, 0, 0, 0]].concat());
    assert_eq!(ToStarter::decode(bytes[4], &bytes[5..]), Ok(piece));
}

/// All messages of version 5, one for each line. Later versions write the same, except for the version's number.
#[test]
fn golden_bytes_of_all_messages() {
    let mut lines = String::new();
    let mut line = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        if [1, 0x20, 65, 0x60].contains(&bytes[4]) {
            bytes[5] = 5;
        }
        lines.extend(bytes.iter().map(|b| format!("{b:02x}")));
        lines.push('\n');
    };
    for message in to_starter() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        line(&bytes);
    }
    for message in from_starter() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        line(&bytes);
    }

    assert_eq!(lines, include_str!("wire_golden.hex"), "released bytes never change");
}

#[test]
fn another_version_is_refused() {
    let mut bytes = Vec::new();
    hello().encode(&mut bytes);
    (bytes[5], bytes[7]) = (crate::VERSIONS.newest as u8 + 1, crate::VERSIONS.newest as u8 + 1);
    let (kind, body) = only_frame(&bytes);
    assert_eq!(ToStarter::decode(kind, &body), Err(DecodeError::Unknown("version")));
}

#[test]
fn a_numbered_report_holds_no_other_number() {
    let mut bytes = Vec::new();
    let inner = FromStarter::Numbered { seq: 1, report: Box::new(FromStarter::Grouped { dir: Vec::new() }) };
    FromStarter::Numbered { seq: 2, report: Box::new(inner) }.encode(&mut bytes);
    let (kind, body) = only_frame(&bytes);
    assert_eq!(FromStarter::decode(kind, &body), Err(DecodeError::Unknown("report")));
}

#[test]
fn impossible_lengths_are_refused() {
    for len in [0, u32::MAX] {
        let mut buffer = FrameBuffer::default();
        buffer.push(&len.to_le_bytes());
        assert!(buffer.next_frame().is_err());
    }
}
