//! Invalid submissions are refused with one line each, before anything is kept.

use super::*;
use dc_model::job::RunInputs;
use dc_model::job::Subtasks;

fn record() -> JobRecord {
    JobRecord {
        subtasks: Subtasks::plain(3, 1, 1).unwrap(),
        ..dc_test_support::sample::record(JobUuid([7; 16]), 2)
    }
}

fn wants() -> Box<Wants> {
    Box::new(Wants { inputs: RunInputs::default().encode(), ..Wants::default() })
}

fn check_bytes(
    limits: Limits,
    wants: Box<Wants>,
    record: Vec<u8>,
    is_known: bool,
) -> Result<Checked, String> {
    let sent = Sent { uid: 1000, key: [1; 16], wants, record };
    let record = dc_spool::job::decode(&sent.record);
    check(limits, sent, record, |_| is_known)
}

fn checked(record: &JobRecord, wants: Box<Wants>) -> Result<Checked, String> {
    let limits = Limits { task_time_s: None, user_subtasks_max: None, bytes_max: 1 << 20, subtasks_left: 10 };
    check_bytes(limits, wants, dc_spool::job::encode(record), false)
}

#[test]
fn a_good_one_is_taken_as_it_is() {
    let Checked { submission, described } = checked(&record(), wants()).unwrap();
    assert_eq!((submission.uid, submission.uuid, described.record), (1000, JobUuid([7; 16]), record()));
    let spec = submission.told.spec();
    assert_eq!(spec.needs.len(), 3);
    assert!(spec.topology.cores.is_empty());
    assert_eq!(&*submission.record, dc_spool::job::encode(&record()));
}

#[test]
fn bad_ones_are_refused_in_one_line() {
    let refused = |change: &dyn Fn(&mut JobRecord, &mut Wants), word: &str| {
        let (mut record, mut wants) = (record(), wants());
        change(&mut record, &mut wants);
        let why = checked(&record, wants).err().unwrap_or_default();
        assert!(why.contains(word) && !why.contains('\n'), "{word}: {why:?}");
    };
    refused(&|record, _| record.name = "n".repeat(1025), "name");
    refused(&|record, _| record.cwd = format!("/{}", "d".repeat(5000)).into(), "working directory");
    refused(&|record, _| record.subtasks = Subtasks::plain(11, 1, 1).unwrap(), "subtasks_max");
    refused(&|record, _| record.env = vec![vec![b'x'; 1 << 20]], "submit_bytes_max");
    refused(&|_, wants| wants.inputs = vec![1], "launch options");
    refused(&|record, _| record.options.mpi = Some(dc_model::MpiFamily::OpenMpi), "launcher");
    refused(&|_, wants| wants.nodes.only = vec!["n".into(); 70_000], "too long");
    let limits = Limits { task_time_s: None, user_subtasks_max: None, bytes_max: 1 << 20, subtasks_left: 10 };
    let mut bytes = dc_spool::job::encode(&record());
    bytes[70] ^= 1;
    let why = check_bytes(limits, wants(), bytes, false).unwrap_err();
    assert!(why.contains("cannot be read"), "{why}");
}

#[test]
fn one_that_was_taken_is_not_refused_for_want_of_room() {
    let limits = Limits { task_time_s: None, user_subtasks_max: None, bytes_max: 1 << 20, subtasks_left: 0 };
    let bytes = dc_spool::job::encode(&record());
    assert!(check_bytes(limits, wants(), bytes.clone(), true).is_ok());
    assert!(check_bytes(limits, wants(), bytes, false).is_err());
}

#[test]
fn what_is_taken_can_be_opened() {
    let mut big = record();
    big.env = (0..160).map(|_| vec![b'x'; 100 << 10]).collect();
    let limits =
        Limits { task_time_s: None, user_subtasks_max: None, bytes_max: 20 << 20, subtasks_left: 10 };
    let why = check_bytes(limits, wants(), dc_spool::job::encode(&big), false).unwrap_err();
    assert!(why.contains("sent to nodes"), "{why}");
    big.env.truncate(140);
    assert!(check_bytes(limits, wants(), dc_spool::job::encode(&big), false).is_ok());
}

#[test]
fn large_ones_are_not_read_by_the_loop() {
    let is_read = |change: &dyn Fn(&mut JobRecord)| {
        let mut record = record();
        change(&mut record);
        read_at_once(&dc_spool::job::encode(&record)).is_some()
    };
    assert!(is_read(&|_| {}));
    assert!(is_read(&|record| record.subtasks = Subtasks::plain(10_000, 1, 1).unwrap()));
    assert!(!is_read(&|record| record.subtasks = Subtasks::plain(10_001, 1, 1).unwrap()));
    assert!(!is_read(&|record| record.env = vec![vec![b'x'; 64 << 10]]));
    assert!(read_at_once(&[1]).is_some_and(|record| record.is_err()), "what is wrong is said at once");
}
