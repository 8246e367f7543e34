//! Golden bytes and mutations of the wire messages.

use super::*;
use crate::codec::DecodeError;
use crate::{
    Attempt, CpuSet, GridBlock, JobUuid, LaunchStage, MpiFamily, Outcome, ProcessLimits, Rank, ResourceLimit,
    Restart, ResultMeta, SubtaskId,
};

fn sample_hello() -> ToStarter {
    ToStarter::Hello(Box::new(StarterHello {
        job: JobUuid([7; 16]),
        spool: b"/s".to_vec(),
        cwd: b"/".to_vec(),
        program: b"/bin/true".to_vec(),
        argv: vec![b"true".to_vec(), b"x".to_vec()],
        env: vec![b"A=1".to_vec()],
        ranks: 3,
        grace_ms: 30_000,
        openmp: OpenMpSetup::Places,
        streams: StreamPlan {
            stdout: OutputSink::File(b"out.%T".to_vec()),
            stderr: OutputSink::Null,
            stdin: crate::job::StdinSource::FileAt {
                path: b"/in".to_vec(),
                offset: 9,
                only: Some(SubtaskId(2)),
            },
            unbuffered: true,
            label: false,
            ranks_are_subtasks: true,
            is_first_open: true,
            since_ns: 5,
            name: b"k".to_vec(),
            user: b"ada".to_vec(),
        },
        limits: Some(ProcessLimits {
            umask: 0o027,
            rlimits: vec![ResourceLimit { resource: 7, soft: 64, hard: u64::MAX }],
        }),
        placement: Some(StarterPlacement { job: 7, host: b"n2".to_vec(), node: 1, ranks_max: 2 }),
        options: Default::default(),
        broadcast_dir: None,
        host: StarterHost {
            gpus: vec![HostGpu { id: "GPU-a".into(), device_number: Some((195, 1)) }],
            hides_gpus: true,
            step_bytes: 1 << 30,
            ..StarterHost::default()
        },
    }))
}

fn sample_to_starter_messages() -> Vec<ToStarter> {
    let launch = AttemptLaunch {
        subtask: SubtaskId(4),
        attempt: Attempt(2),
        rank: Rank(1),
        cpus: CpuSet::from_iter([0, 65]),
        cores: 2,
        numa: Some(1),
        cells: 99,
        block: Some(GridBlock { x0: 0, y0: 1, x1: 2, y1: 3 }),
        args: vec![b"--fast".to_vec()],
        resume_before: Some(Restart { attempt: Attempt(1), step: 10 }),
        predecessor: Some((SubtaskId(3), Attempt(1))),
        follows_unused_grants: false,
        resources: LaunchResources {
            allowed_cpus: CpuSet::from_iter([2]),
            mem_bytes: 1 << 33,
            time_limit_s: Some(9),
            devices: vec![crate::GresDevice {
                kind: "gpu".into(),
                index: 1,
                numa: Some(0),
                model: "t4".into(),
            }],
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
    let inputs = [
        input(b"in\n", InputContinuation::More),
        input(b"", InputContinuation::End),
        input(b"", InputContinuation::Lost),
    ];
    let signal = ToStarter::Signal {
        signal: 10,
        only: Some(SubtaskId(4)),
        leaders_only: true,
        wants_checkpoint: false,
        number: 0,
    };
    let gang = GangLaunch {
        family: MpiFamily::Mpich,
        launcher: b"/m".to_vec(),
        timeout_ms: 60_000,
        verbose: true,
        ranks: vec![vec![launch.clone(), launch.clone()], Vec::new()],
        nodes: vec![0, 1],
    };
    let mut all = vec![
        sample_hello(),
        ToStarter::Launch(Box::new(launch)),
        stop,
        signal,
        ToStarter::KillAll,
        ToStarter::Bye,
    ];
    all.extend(inputs);
    all.push(ToStarter::Gang(Box::new(gang)));
    all.extend(
        [
            StarterConnectionKind::Control,
            StarterConnectionKind::Output { received: None },
            StarterConnectionKind::Output {
                received: Some(OutputPosition { starter_incarnation: 8, offset: 7 }),
            },
            StarterConnectionKind::Data,
        ]
        .map(ToStarter::Open),
    );
    all.extend([
        ToStarter::Ack { seq: 3 },
        ToStarter::Lease { until_boottime_ns: 1 << 50 },
        ToStarter::AckOutput { offset: 9 },
        ToStarter::Close,
        ToStarter::FenceComplete(sample_fence()),
        ToStarter::FenceWanted(sample_fence().id),
        ToStarter::FenceTooLarge(sample_fence().id),
        ToStarter::Nodes { first: 1, names: vec![b"n2".to_vec(), b"n3".to_vec()] },
    ]);
    all
}

fn sample_fence() -> MpiFence {
    MpiFence::unchunked(MpiFenceId { attempt: Attempt(2), group: 5, number: 3 }, 4, b"addresses".to_vec())
}

fn sample_from_starter_messages() -> Vec<FromStarter> {
    let (subtask, attempt) = (SubtaskId(4), Attempt(2));
    let ended = |outcome| {
        FromStarter::Ended(EndReport {
            subtask,
            attempt,
            outcome,
            ran_ns: 12,
            stopped: false,
            checkpoint: Some(Restart { attempt, step: 5 }),
            progress_cells: 8,
            result: Some(ResultMeta { len: 800, crc: 0xdead_beef }),
            oom_seen: true,
            usage: AttemptUsage { cpu_us: 1, peak_bytes: 2, checkpointed_ns: 3, ..AttemptUsage::default() },
        })
    };
    let known = |phase, from| StarterAttempt {
        subtask,
        attempt,
        rank: Rank(1),
        cpus: CpuSet::from_iter([2]),
        phase,
        from,
        devices: Vec::new(),
    };
    let state = StarterState {
        starter_incarnation: 0x0123_4567_89ab_cdef,
        pid: 77,
        job: Some(JobUuid([7; 16])),
        is_lease_expired: false,
        attempts: vec![
            StarterAttempt { cpus: CpuSet::new(), ..known(StarterAttemptPhase::Waiting, None) },
            known(StarterAttemptPhase::Running, Some(Restart { attempt: Attempt(1), step: 3 })),
            known(StarterAttemptPhase::Ended, None),
        ],
        acked_seq: 4,
        next_seq: 9,
        is_script: false,
        is_step: false,
    };
    let least = StarterState {
        attempts: vec![StarterAttempt { cpus: CpuSet::new(), ..known(StarterAttemptPhase::Ended, None) }],
        job: None,
        ..state.clone()
    };
    let numbered = |seq, report| FromStarter::Numbered { seq, report: Box::new(report) };
    vec![
        FromStarter::State(Box::new(state)),
        FromStarter::State(Box::new(least)),
        numbered(5, ended(Outcome::Exited(0))),
        numbered(6, FromStarter::CgroupCreated { dir: b"/g".to_vec() }),
        FromStarter::OutputFrom(OutputPosition { starter_incarnation: 8, offset: 1 << 33 }),
        FromStarter::Refused { text: "another job".to_owned() },
        FromStarter::Ready { pid: 77 },
        FromStarter::Started { subtask, attempt, pid: 78, from: None },
        FromStarter::Vacated { subtask, attempt, is_persistent: false },
        ended(Outcome::Exited(1)),
        ended(Outcome::Signalled(9)),
        ended(Outcome::OutOfMemory),
        ended(Outcome::NotLaunched { stage: LaunchStage::Exec, errno: 8 }),
        FromStarter::BindingChanged {
            subtask,
            rank: Rank(1),
            wanted: CpuSet::from_iter([1]),
            found: CpuSet::from_iter([0, 1]),
        },
        FromStarter::CgroupCreated { dir: b"/g".to_vec() },
        FromStarter::Notice { text: "passed over".to_owned() },
        FromStarter::WantInput { subtask, attempt, at: 1 << 33, room: INPUT_BYTES_MAX },
    ]
}

fn decode_single_frame(bytes: &[u8]) -> (u8, Vec<u8>) {
    let mut buffer = FrameBuffer::default();
    for byte in bytes {
        assert!(buffer.next_frame().unwrap().is_none(), "no frame before its last byte");
        buffer.push(&[*byte]);
    }
    let (kind, body) = buffer.next_frame().unwrap().unwrap();
    let got = (kind, body.to_vec());
    assert!(!buffer.has_partial_frame());
    got
}

#[test]
fn starter_messages_round_trip() {
    for message in sample_to_starter_messages() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let (kind, body) = decode_single_frame(&bytes);
        assert_eq!(ToStarter::decode(kind, &body), Ok(message));
        for cut in 0..body.len() {
            assert!(ToStarter::decode(kind, &body[..cut]).is_err(), "cut at {cut}");
        }
    }
    for message in sample_from_starter_messages() {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let (kind, body) = decode_single_frame(&bytes);
        assert_eq!(FromStarter::decode(kind, &body), Ok(message));
    }
}

#[test]
fn bit_flips_never_panic_the_decoder() {
    for message in sample_to_starter_messages() {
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
                let _ = OutputFrame::decode(kind, body);
            }
        }
    }
}

#[test]
fn incompatible_version_is_rejected() {
    let mut bytes = Vec::new();
    sample_hello().encode(&mut bytes);
    bytes[5] -= 1;
    let (kind, body) = decode_single_frame(&bytes);
    assert_eq!(ToStarter::decode(kind, &body), Err(DecodeError::Unknown("version")));
}

#[test]
fn nested_numbered_report_is_rejected() {
    let mut bytes = Vec::new();
    let inner =
        FromStarter::Numbered { seq: 1, report: Box::new(FromStarter::CgroupCreated { dir: Vec::new() }) };
    FromStarter::Numbered { seq: 2, report: Box::new(inner) }.encode(&mut bytes);
    let (kind, body) = decode_single_frame(&bytes);
    assert_eq!(FromStarter::decode(kind, &body), Err(DecodeError::Invalid("field")));
    // Each level has the variant, the count of fields, the length of their block, and the number.
    let mut body = body;
    for _ in 0..5000 {
        let length = body.len() + 1;
        body.splice(
            ..0,
            [body[0], 2, length as u8 | 0x80, (length >> 7) as u8 | 0x80, (length >> 14) as u8, 1],
        );
    }
    assert_eq!(FromStarter::decode(kind, &body), Err(DecodeError::Invalid("field")));
}

#[test]
fn invalid_frame_lengths_are_rejected() {
    for len in [0, u32::MAX] {
        let mut buffer = FrameBuffer::default();
        buffer.push(&len.to_le_bytes());
        assert!(buffer.next_frame().is_err());
    }
}

#[test]
fn starter_messages_have_the_bytes_of_this_protocol() {
    let mut lines = Vec::new();
    for message in sample_to_starter_messages() {
        message.encode(lines.push_mut(Vec::new()));
    }
    for message in sample_from_starter_messages() {
        message.encode(lines.push_mut(Vec::new()));
    }
    crate::cluster::tests::assert_bytes_of_protocol("wire_golden.hex", lines);
}
