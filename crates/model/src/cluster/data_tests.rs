//! The data messages: each survives encoding and decoding, and has exactly these bytes.

use super::data::*;
use super::tests::assert_round_trips;
use crate::wire::{OutputFrame, OutputPosition};
use crate::{Attempt, JobUuid, Rank, Restart, ResultMeta, SubtaskId};

const JOB: JobUuid = JobUuid([7; 16]);
const RESTART: Restart = Restart { attempt: Attempt(2), step: 9 };

fn sample_requests() -> Vec<DataRequest> {
    let (subtask, attempt) = (SubtaskId(1), Attempt(2));
    let meta = ResultMeta { len: 4, crc: 5 };
    let node = NodeAddress { name: "n1".into(), address: "n1:7".into(), fingerprint: "dc1:x".into() };
    vec![
        DataRequest::FetchResults {
            job: JOB,
            results: vec![ResultRequest { subtask, attempt, offset: 3, meta }],
        },
        DataRequest::PutCopy {
            job: JOB,
            subtask,
            restart: RESTART,
            bytes: 6,
            from: String::new(),
            retained: Vec::new(),
            is_forwarded: false,
        },
        DataRequest::Chunk(vec![1, 2]),
        DataRequest::ListCopies { job: JOB, below: vec![(subtask, attempt)] },
        DataRequest::GetCopy { job: JOB, subtask, restart: RESTART },
        DataRequest::PushFile { hash: [8; 32], bytes: 9, uid: 10, below: vec![node] },
        DataRequest::GetFile { hash: [8; 32], uid: 10 },
        DataRequest::DropCopies { job: JOB },
        DataRequest::PutFile { name: "mask.nc".into(), bytes: 9 },
        DataRequest::WatchCopies { job: JOB },
    ]
}

fn sample_replies() -> Vec<DataReply> {
    vec![
        DataReply::Result { index: 1, dtype: 2, layout: 3, values_per_cell: 4, bytes: 5, chunk: vec![6] },
        DataReply::Chunk(vec![1]),
        DataReply::NoResult { index: 1, why: "no".into() },
        DataReply::Done,
        DataReply::Copies(vec![(SubtaskId(1), RESTART)]),
        DataReply::Length(Some(3)),
        DataReply::Forwarded { failed: vec![("n2".into(), "away".into())] },
        DataReply::Refused("no".into()),
    ]
}

fn sample_session_requests() -> Vec<DataRequest> {
    let run = DataRequest::Run { job: JOB, argv: vec![b"ps".to_vec()], task: None };
    let items = DataRequest::Items { job: JOB, is_framed: true, deaths_max: 3 };
    vec![DataRequest::Stacks { job: JOB }, run, DataRequest::Signal(2), DataRequest::Written, items]
}

const PUT_RESULT: DataRequest = DataRequest::PutResult {
    job: JOB,
    subtask: SubtaskId(1),
    attempt: Attempt(2),
    uid: Some(3),
    bytes: 4,
    from: String::new(),
};

fn sample_session_replies() -> Vec<DataReply> {
    let backtrace = ThreadBacktrace {
        rank: Rank(1),
        subtask: SubtaskId(2),
        pid: 3,
        program: "k".into(),
        is_main: true,
        frames: vec!["f".into()],
        error: "e".into(),
    };
    vec![
        DataReply::Backtrace(backtrace),
        DataReply::Stderr(vec![1]),
        DataReply::Written,
        DataReply::Exited(3),
    ]
}

fn sample_log_messages() -> (Vec<DataRequest>, Vec<DataReply>) {
    let end = Some(OutputPosition { starter_incarnation: 1, offset: 2 });
    let (subtask, attempt, rank) = (SubtaskId(3), Attempt(4), Rank(5));
    let frames =
        vec![OutputFrame { subtask, attempt, rank, is_stderr: true, is_last: false, bytes: vec![6] }];
    let piece = FilePiece { file: SharedFileId { inode: 1, disk: 2 }, file_bytes: 3, bytes: vec![4] };
    (
        vec![
            DataRequest::ReadFile { uid: 1, path: b"/o".to_vec(), offset: 2, limit: 3 },
            DataRequest::ReadOutput { job: JOB, after: end },
        ],
        vec![
            DataReply::FilePiece(Some(piece)),
            DataReply::HeldOutput(HeldOutput { has_gap: true, frames, end, is_being_fetched: false }),
        ],
    )
}

#[test]
fn data_messages_round_trip_with_the_bytes_of_this_protocol() {
    let requests = assert_round_trips(
        &[
            sample_requests(),
            sample_session_requests(),
            vec![PUT_RESULT, DataRequest::X11 { job: JOB }],
            sample_log_messages().0,
            vec![DataRequest::ChangeTime { uid: 1, path: b"/o".to_vec() }],
            vec![DataRequest::JobOfConnection { uid: 1, port: 2 }],
        ]
        .concat(),
        DATA_REQUEST_KINDS,
        |m| (m.kind(), m.body()),
        DataRequest::decode,
    );
    let replies = assert_round_trips(
        &[
            sample_replies(),
            sample_session_replies(),
            sample_log_messages().1,
            vec![DataReply::ChangeTime(Some(2)), DataReply::JobOfConnection(Some(3))],
        ]
        .concat(),
        DATA_REPLY_KINDS,
        |m| (m.kind(), m.body()),
        DataReply::decode,
    );
    super::tests::assert_bytes_of_protocol("cluster/data_golden.hex", [requests, replies].concat());
}

#[test]
fn oversized_or_unsafe_data_messages_are_rejected() {
    let is_accepted = |request: DataRequest| DataRequest::decode(request.kind(), &request.body()).is_ok();
    for (excess, is_valid) in [(0, true), (1, false)] {
        assert_eq!(is_accepted(DataRequest::Chunk(vec![0; CHUNK_BYTES_MAX + excess])), is_valid);
        let argv = vec![vec![b'x'; RUN_REQUEST_BYTES_MAX - 1 + excess]];
        assert_eq!(is_accepted(DataRequest::Run { job: JOB, argv, task: None }), is_valid);
        let below = vec![(SubtaskId(1), Attempt(2)); CHECKPOINT_COPIES_MAX + excess];
        assert_eq!(is_accepted(DataRequest::ListCopies { job: JOB, below }), is_valid);
    }
    for name in ["", "..", "a/b", ".tmp-1"] {
        assert!(!is_accepted(DataRequest::PutFile { name: name.into(), bytes: 1 }), "{name:?}");
    }
    // A length above that of the input allocates nothing.
    let chunk = DataRequest::Chunk(Vec::new());
    let body = [&chunk.body()[..1], &[0xff; 8], &[0x0f]].concat();
    assert_eq!(DataRequest::decode(chunk.kind(), &body), Err(crate::codec::DecodeError::Truncated));
}
