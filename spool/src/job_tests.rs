//! Tests of the job record: round trips, golden bytes, every truncation and bit flip, and its size.

use super::*;
use dc_model::job::{
    ContentHash, DomainIdentity, DomainKind, FailurePolicy, FileIdentity, JobOptions, JobSubtasks, MergeKind,
    MergeTarget, OriginalStdin, OutputTarget, SECTIONS, StdinOption, StreamOptions, TimeLimitWarning,
};
use dc_model::{CpuBind, CpuSet, GridBlock, JobUuid, ProcessLimits, ResourceLimit, RestartCauseSet, Subtask};

fn payload_of(job: &JobRecord) -> Vec<u8> {
    job.encode_with_headroom(0)
}

fn file(path: &str) -> FileIdentity {
    FileIdentity { path: path.into(), len_bytes: 9, hash: ContentHash(0x0102_0304 << 96 | 0xff) }
}

pub(crate) fn small_record() -> JobRecord {
    JobRecord {
        uuid: JobUuid(*b"0123456789abcdef"),
        name: "k".to_owned(),
        kernel: file("/k"),
        programs: Vec::new(),
        argv: vec![b"k".to_vec()],
        cwd: "/".into(),
        env: vec![b"A=1".to_vec()],
        limits: None,
        options: JobOptions { ranks: 4, ..JobOptions::default() },
        domain: None,
        subtasks: JobSubtasks::uniform(4, 1, 1).unwrap(),
    }
}

pub(crate) fn full_record() -> JobRecord {
    let named = Subtask {
        name: Some("north".into()),
        cells: u64::MAX,
        cores: 3,
        mem_bytes: 5 << 40,
        block: Some(GridBlock { x0: 1, y0: 2, x1: 3, y1: 4 }),
        args: [&b"--x\xff"[..], b""].into_iter().collect(),
    };
    let subtasks =
        vec![Subtask::unnamed(0, 1), Subtask::unnamed(0, 1), named.clone(), named, Subtask::unnamed(7, 2)];
    JobRecord {
        programs: vec![file("/m.py")],
        argv: vec![b"./k".to_vec(), b"\xff\n".to_vec()],
        env: vec![b"PATH=/bin".to_vec(), b"=odd".to_vec(), b"X=\xfe".to_vec()],
        options: JobOptions {
            mpi: Some(dc_model::MpiFamily::Mpich),
            bind: Some(CpuBind::Fixed(vec![CpuSet::from_iter([0, 70]), CpuSet::from_iter([3])])),
            bind_verbose: true,
            distribution: dc_model::RankDistribution::Cyclic,
            oversubscribe: true,
            label: true,
            keep: true,
            time_limit_ms: Some(u64::MAX),
            resources: dc_model::GresCounts::parse("gpu:2,fpga").unwrap(),
            merges: vec![
                MergeTarget::concat("/a"),
                MergeTarget { fill: Some("-1e20".to_owned()), ..MergeTarget::new(MergeKind::Grid, "/b.npy") },
            ],
            streams: StreamOptions {
                stdout: Some(OutputTarget::File(b"out.%t\xff".to_vec())),
                stderr: Some(OutputTarget::Nowhere),
                stdin: StdinOption::Own(3),
                original_stdin: OriginalStdin::File { path: "/in".into(), offset: 7 },
                unbuffered: true,
                result_stdout: true,
            },
            failure: FailurePolicy {
                keep_going: true,
                restart_on: RestartCauseSet::NONE,
                warning: Some(TimeLimitWarning { signal: 10, leaders_only: true, before_ms: 60_000 }),
                subtask_time_s: Some(90),
                growth: dc_model::job::RetryGrowth { mem_permille: 1500, time_permille: 1000 },
                ..FailurePolicy::default()
            },
            ..small_record().options
        },
        domain: Some(DomainIdentity {
            file: file("/m.nc"),
            nx: 1440,
            ny: 720,
            kind: DomainKind::Weights,
            selection: "depth:>0".to_owned(),
            blocks: Some(dc_model::job::DomainBlocks {
                tile: Some((3, 2)),
                versions: vec![dc_model::job::BlockVersion { hash: 7, since_seq: 9 }; subtasks.len()],
            }),
        }),
        limits: Some(ProcessLimits {
            umask: 0o22,
            rlimits: vec![ResourceLimit { resource: 7, soft: 1, hard: 2 }],
        }),
        subtasks: JobSubtasks::from_list(subtasks).unwrap(),
        ..small_record()
    }
}

/// A small record with this source of standard input.
fn with_streams(stdin: StdinOption, original_stdin: OriginalStdin) -> JobRecord {
    let streams = StreamOptions { stdin, original_stdin, unbuffered: true, ..StreamOptions::default() };
    JobRecord { options: JobOptions { streams, ..small_record().options }, ..small_record() }
}

#[test]
fn every_stdin_source_round_trips() {
    let file = StdinOption::File(b"in.%T".to_vec());
    for stdin in [StdinOption::Default, StdinOption::Nowhere, StdinOption::OwnForAll, file] {
        for found in [OriginalStdin::Nothing, OriginalStdin::Stream] {
            let job = with_streams(stdin.clone(), found);
            assert_eq!(decode(&encode(&job)).unwrap(), job);
        }
    }
}

#[test]
fn job_record_round_trips() {
    let tmp = tempfile::tempdir().unwrap();
    for (nth, job) in [small_record(), full_record()].into_iter().enumerate() {
        let dir = OpenDir::create_new(&tmp.path().join(nth.to_string()), 0o700).unwrap();
        assert_eq!(load(&dir), Err(JobRecordError::NoJob { dir: dir.path().to_owned() }));
        create_unsynced(&dir, &job).unwrap();
        assert_eq!(load(&dir).unwrap(), job);
        let again = create_unsynced(&dir, &job).unwrap_err();
        assert!(matches!(again, JobRecordError::File(error) if error.is_already_exists()));
    }
}

#[test]
fn golden_bytes() {
    assert_eq!(encode(&small_record()), crate::format_doc::documented_bytes("job"), "the format has changed");
}

#[test]
fn format_doc_lists_the_sections() {
    let rows = crate::format_doc::documented_table("section");
    let listed: Vec<_> = rows.iter().map(|row| (row[0].parse().unwrap(), row[1].as_str())).collect();
    assert_eq!(listed, *SECTIONS);
}

#[test]
fn every_truncation_and_bit_flip_is_rejected() {
    let whole = encode(&full_record());
    for cut in 0..whole.len() {
        assert!(decode(&whole[..cut]).is_err(), "cut at {cut}");
        let zeroed = [&whole[..cut], &vec![0; whole.len() - cut][..]].concat();
        assert!(zeroed == whole || decode(&zeroed).is_err(), "zeros from {cut} on");
    }
    for bit in 0..whole.len() * 8 {
        let mut bad = whole.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&bad).is_err(), "bit {bit}");
    }
    assert!(decode(&[&whole[..], b"x"].concat()).is_err());
}

/// A payload under a valid header, to test the checks of the content alone.
fn decode_payload(payload: &[u8]) -> Result<JobRecord, HeaderError> {
    let header = RecordFileHeader {
        job: small_record().uuid,
        subtask: SubtaskId(0),
        attempt: Attempt(0),
        step: 0,
        payload_bytes: payload.len() as u64,
        payload_crc: crc32c::crc32c(payload),
    };
    decode(&[&header.encode(RecordFileKind::Job, &[])[..], payload].concat())
}

#[test]
fn corrupt_payload_with_valid_crc_neither_panics_nor_grows() {
    let payload = payload_of(&full_record());
    let needed = payload_of(&JobRecord { programs: Vec::new(), ..full_record() }).len();
    for at in 0..payload.len() {
        for value in [0, 1, 0x7f, 0x80, 0xff, payload[at] ^ 1] {
            let mut bad = payload.clone();
            bad[at] = value;
            if let Ok(job) = decode_payload(&bad) {
                let again = payload_of(&job);
                // The highest bit of a tag marks a section that readers may skip.
                let is_optional = value & 0x80 != 0 || at >= needed;
                let is_skipped = is_optional && again.len() < bad.len();
                assert!(is_skipped || again == bad, "one way of writing it, byte {at}");
            }
        }
        // Cut between optional sections, a shorter record is valid.
        if let Ok(job) = decode_payload(&payload[..at]) {
            assert_eq!(payload_of(&job), payload[..at], "cut at {at}");
        }
    }
}

#[test]
fn unknown_section_is_skipped_only_if_optional() {
    let payload = payload_of(&small_record());
    let section = |tag: u16| [&payload[..], &tag.to_le_bytes(), &[0, 0, 1, 0, 0, 0, 42]].concat();
    assert_eq!(decode_payload(&section(0xfffe)).unwrap(), small_record());
    let error = decode_payload(&section(10)).unwrap_err();
    assert_eq!(error.to_string(), "its content has an unknown section");
    // A section that occurs twice, or is missing.
    assert!(decode_payload(&section(9)).is_err());
    assert!(decode_payload(&[]).is_err());
}

#[test]
fn newer_record_version_is_reported() {
    let tmp = tempfile::tempdir().unwrap();
    let mut bytes = encode(&small_record());
    bytes[8] = 7;
    std::fs::write(tmp.path().join("job"), bytes).unwrap();
    let error = load(&OpenDir::open(tmp.path()).unwrap()).unwrap_err().to_string();
    assert!(error.contains("a newer dc wrote it (format 7; this dc reads up to 1)"), "{error}");
}

#[test]
fn plain_subtasks_do_not_enlarge_the_record() {
    let few = encode(&small_record()).len();
    let many =
        encode(&JobRecord { subtasks: JobSubtasks::uniform(100_000, 1, 1).unwrap(), ..small_record() }).len();
    assert_eq!(few, many);
    assert!(many < 400, "{many} bytes");
}

/// A record with newer merge kinds stores all its targets, in order, in a separate section.
#[test]
fn every_merge_kind_round_trips() {
    let target = |kind, path: &str| MergeTarget::new(kind, path);
    let merges = vec![
        target(MergeKind::GridRaw, "/r.raw"),
        target(MergeKind::Concat, "/c"),
        target(MergeKind::Exec, "sort >out; exit 3"),
        MergeTarget { fill: Some("0".to_owned()), ..target(MergeKind::GridPgm, "/p.pgm") },
        target(MergeKind::Table, "/t.csv"),
        target(MergeKind::Sum, "/s.npy"),
        target(MergeKind::Mean, "/a.npy"),
        target(MergeKind::Min, "/i.npy"),
        target(MergeKind::Max, "/j.npy"),
        target(MergeKind::Reduce, "sum"),
        target(MergeKind::GridNetCdf, "/n.nc"),
        MergeTarget { variable: Some("sst".to_owned()), ..target(MergeKind::GridNetCdf, "/m.nc") },
    ];
    let with =
        |merges| JobRecord { options: JobOptions { merges, ..small_record().options }, ..small_record() };
    let payload = payload_of(&with(merges.clone()));
    assert_eq!(decode_payload(&payload).unwrap().options.merges, merges);
    for at in 0..payload.len() {
        let mut bad = payload.clone();
        bad[at] ^= 1;
        if let Ok(job) = decode_payload(&bad) {
            assert_eq!(payload_of(&job), bad, "one way of writing it, byte {at}");
        }
    }
    // The merge kinds of the first format version stay in their original section.
    let first = payload_of(&with(vec![target(MergeKind::Grid, "/g.npy")]));
    assert_eq!(first.len(), payload_of(&small_record()).len() + 1 + 4 + "/g.npy".len() + 1);
}

/// A merge kind of a later release is rejected, not mistaken for another.
#[test]
fn unknown_merge_kind_is_rejected() {
    let merges = vec![MergeTarget::new(MergeKind::Max, "/j.npy")];
    let job = JobRecord { options: JobOptions { merges, ..small_record().options }, ..small_record() };
    let mut payload = payload_of(&job);
    let path = payload.windows(6).rposition(|bytes| bytes == b"/j.npy").unwrap();
    assert_eq!(std::mem::replace(&mut payload[path - 5], 13), 10);
    assert!(decode_payload(&payload).unwrap_err().to_string().contains("unknown kind of merge"));
}

/// Parameter names are in a section that earlier releases skip.
#[test]
fn names_of_parameters_add_a_section_at_the_end() {
    let plain = payload_of(&small_record());
    let parameters = vec![b"eta".to_vec(), b"H\xf6he (m)".to_vec()];
    let with = JobRecord { subtasks: small_record().subtasks.with_parameters(parameters), ..small_record() };
    let payload = payload_of(&with);
    let section = b"\x02\x80\0\0\x17\0\0\0\x02\0\0\0\x03\0\0\0eta\x08\0\0\0H\xf6he (m)";
    assert_eq!(payload, [&plain[..], section].concat());
    assert_eq!(decode_payload(&payload).unwrap(), with);
    assert_eq!(with.without_long_lists().subtasks.parameters(), with.subtasks.parameters());
}

#[test]
fn stripped_record_keeps_costs_and_drops_lists() {
    let whole = full_record();
    let short = decode(&strip_lists(&encode(&whole)).unwrap()).unwrap();
    assert!(short.is_abridged() && short.env.is_empty() && short.limits.is_none());
    assert_eq!((short.uuid, &short.name, &short.options), (whole.uuid, &whole.name, &whole.options));
    let costs =
        |record: &JobRecord| record.subtasks.iter().map(|it| (it.cells, it.cores)).collect::<Vec<_>>();
    assert_eq!(costs(&short), costs(&whole));
    assert!(short.subtasks.iter().all(|it| it.args.is_empty() && it.name.is_none() && it.block.is_none()));
    assert_eq!(short, whole.without_long_lists());
    assert_eq!(strip_lists(&encode(&short)), Some(encode(&short)));
    let needs = |record: &JobRecord| {
        record.subtasks.iter().map(|it| (it.cells, it.cores, it.mem_bytes)).collect::<Vec<_>>()
    };
    let read = decode_resource_needs(&encode(&whole)).unwrap();
    assert_eq!((needs(&read), &read.options), (needs(&whole), &whole.options));
    let node = whole.abridged_for_node();
    assert_eq!((node.subtasks.len(), decode(&encode(&node)).unwrap()), (whole.subtasks.len(), node));
    assert_eq!(strip_lists(b"nothing"), None);
}
