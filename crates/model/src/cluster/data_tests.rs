//! The data messages: each survives encoding and decoding, and has exactly these bytes.

use super::data::*;
use super::tests::check;
use crate::{Attempt, JobUuid, Rank, Restart, ResultMeta, SubtaskId};

const JOB: JobUuid = JobUuid([7; 16]);
const RESTART: Restart = Restart { attempt: Attempt(2), step: 9 };

fn from_data() -> Vec<FromData> {
    let (subtask, attempt) = (SubtaskId(1), Attempt(2));
    let meta = ResultMeta { len: 4, crc: 5 };
    let node = NodeAddress { name: "n1".into(), address: "n1:7".into(), fingerprint: "dc1:x".into() };
    vec![
        FromData::FetchResults { job: JOB, wanted: vec![WantedResult { subtask, attempt, at: 3, meta }] },
        FromData::PutCopy {
            job: JOB,
            subtask,
            restart: RESTART,
            bytes: 6,
            from: String::new(),
            held: Vec::new(),
            is_passed_on: false,
        },
        FromData::Piece(vec![1, 2]),
        FromData::ListCopies { job: JOB, below: vec![(subtask, attempt)] },
        FromData::GetCopy { job: JOB, subtask, restart: RESTART },
        FromData::PushFile { hash: [8; 32], bytes: 9, uid: 10, below: vec![node] },
        FromData::GetFile { hash: [8; 32], uid: 10 },
        FromData::Forget { job: JOB },
        FromData::PutFile { name: "mask.nc".into(), bytes: 9 },
        FromData::WatchCopies { job: JOB },
    ]
}

fn to_data() -> Vec<ToData> {
    vec![
        ToData::Result { index: 1, dtype: 2, layout: 3, values_per_cell: 4, bytes: 5, piece: vec![6] },
        ToData::Piece(vec![1]),
        ToData::NoResult { index: 1, why: "no".into() },
        ToData::Done,
        ToData::Copies(vec![(SubtaskId(1), RESTART)]),
        ToData::Length(Some(3)),
        ToData::PassedOn { failed: vec![("n2".into(), "away".into())] },
        ToData::No("no".into()),
    ]
}

fn from_data_6() -> Vec<FromData> {
    let run = FromData::Run { job: JOB, argv: vec![b"ps".to_vec()] };
    let items = FromData::Items { job: JOB, is_framed: true, deaths_max: 3 };
    vec![FromData::Stacks { job: JOB }, run, FromData::Signal(2), FromData::Written, items]
}

const PUT_RESULT: FromData = FromData::PutResult {
    job: JOB,
    subtask: SubtaskId(1),
    attempt: Attempt(2),
    uid: Some(3),
    bytes: 4,
    from: String::new(),
};

fn to_data_6() -> Vec<ToData> {
    let backtrace = Backtrace {
        rank: Rank(1),
        subtask: SubtaskId(2),
        pid: 3,
        program: "k".into(),
        is_main: true,
        frames: vec!["f".into()],
        error: "e".into(),
    };
    vec![ToData::Backtrace(backtrace), ToData::Errors(vec![1]), ToData::Written, ToData::Exited(3)]
}

#[test]
fn every_message_of_data_is_what_it_was() {
    check(
        &[from_data(), from_data_6(), vec![PUT_RESULT]].concat(),
        FROM_DATA,
        |m| (m.kind(), m.body()),
        FromData::decode,
    );
    check(&[to_data(), to_data_6()].concat(), TO_DATA, |m| (m.kind(), m.body()), ToData::decode);
}

fn hex((kind, body): (u8, Vec<u8>)) -> String {
    let digits: String = body.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{kind:02x} {digits}\n")
}

#[test]
fn the_bytes_of_a_result_s_copy_are_these() {
    let wanted = format!("af {}010000000200000001030000000400000000000000\n", "07".repeat(16));
    assert_eq!(hex((PUT_RESULT.kind(), PUT_RESULT.body())), wanted);
}

#[test]
fn the_bytes_of_visits_are_these() {
    let mut text: String = from_data_6().iter().map(|m| hex((m.kind(), m.body()))).collect();
    text.extend(to_data_6().iter().map(|m| hex((m.kind(), m.body()))));
    let job = "07".repeat(16);
    let backtrace = "010000000200000003000000010000006b010100000001000000660100000065";
    let golden = format!(
        "aa {job}\nab {job}01000000020000007073\nac 02\nad \nae {job}0103000000\nb8 {backtrace}\nb9 0100000001\nba \nbb 03\n"
    );
    assert_eq!(text, golden);
}

#[test]
fn what_is_too_much_is_refused() {
    let piece = FromData::Piece(vec![0; PIECE_BYTES_MAX + 1]).body();
    assert!(FromData::decode(0xa2, &piece).is_err());
    let below = vec![(SubtaskId(1), Attempt(2)); COPIES_MAX + 1];
    assert!(FromData::decode(0xa3, &FromData::ListCopies { job: JOB, below }.body()).is_err());
    for name in ["", "..", "a/b", ".tmp-1"] {
        let body = FromData::PutFile { name: name.into(), bytes: 1 }.body();
        assert!(FromData::decode(0xa8, &body).is_err(), "{name:?}");
    }
    // A count larger than the input allocates nothing.
    let mut body = JOB.0.to_vec();
    body.extend(u32::MAX.to_le_bytes());
    assert!(FromData::decode(0xa0, &body).is_err());
}

#[test]
fn the_bytes_of_data_are_these() {
    let mut text: String = from_data().iter().map(|m| hex((m.kind(), m.body()))).collect();
    text.extend(to_data().iter().map(|m| hex((m.kind(), m.body()))));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/cluster/data_golden.hex");
    if std::env::var_os("DC_REWRITE").is_some() {
        std::fs::write(path, &text).expect("the file can be written");
    }
    assert_eq!(
        text,
        include_str!("data_golden.hex"),
        "set DC_REWRITE=1 to write them anew, with a new version"
    );
}
