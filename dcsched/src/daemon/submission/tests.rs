//! Invalid submissions are refused with one line each, before anything is kept.

use super::*;
use dc_model::cluster::{AllocationRequest, NodeRequest, PolicyRequest};
use dc_model::job::JobSubtasks;
use dc_model::job::RunInputs;

fn record() -> JobRecord {
    JobRecord {
        subtasks: JobSubtasks::uniform(3, 1, 1).unwrap(),
        ..dc_test_support::sample::record(JobUuid([7; 16]), 2)
    }
}

fn request() -> Box<ResourceRequest> {
    Box::new(ResourceRequest { inputs: RunInputs::default().encode(), ..ResourceRequest::default() })
}

fn check_bytes(
    limits: SubmissionLimits,
    request: Box<ResourceRequest>,
    record: Vec<u8>,
    is_known: bool,
) -> Result<ValidatedSubmission, String> {
    let sent = RawSubmission::new(1000, [1; 16], request, record);
    let record = dc_spool::job::decode(&sent.record);
    validate_submission(limits, sent, record, |_| is_known)
}

fn checked(record: &JobRecord, request: Box<ResourceRequest>) -> Result<ValidatedSubmission, String> {
    let limits = SubmissionLimits {
        task_time_s: None,
        user_subtasks_max: None,
        bytes_max: 1 << 20,
        subtasks_left: 10,
    };
    check_bytes(limits, request, dc_spool::job::encode(record), false)
}

#[test]
fn an_array_with_lanes_from_an_old_crontab_gets_an_allocation_for_each_task() {
    let mut record = record();
    record.subtasks = record.subtasks.map(|task| Subtask { cores: 8, mem_bytes: 1 << 30, ..task });
    (record.options.ranks, record.options.array) = (2, dc_model::job::Array::parse("1-3").ok());
    let nodes = NodeRequest { nodes_min: 6, ..NodeRequest::default() };
    let mut request = request();
    request.own_allocation =
        Some(AllocationRequest { nodes, cores: 8, ..AllocationRequest::default() }.into());
    let submission = checked(&record, request).unwrap().submission;
    let shape = submission.resource_request.shape.unwrap();
    assert_eq!((shape.nodes_min, shape.cpus_per_task, shape.has_task_allocations), (3, 8, true));
    assert_eq!(shape.memory, MemoryRequest::PerNode(1 << 30));
    assert!(submission.decoded.spec().needs.iter().all(|need| (need.cores, need.mem_bytes) == (1, 0)));
}

#[test]
fn valid_submission_is_accepted_unchanged() {
    let ValidatedSubmission { submission, described, .. } = checked(&record(), request()).unwrap();
    assert_eq!((submission.uid, submission.uuid, described.record), (1000, JobUuid([7; 16]), record()));
    let spec = submission.decoded.spec();
    assert_eq!(spec.needs.len(), 3);
    assert!(spec.topology.cores.is_empty());
    assert_eq!(&*submission.record, dc_spool::job::encode(&record()));
}

#[test]
fn invalid_submissions_are_refused_in_one_line() {
    let refused = |change: &dyn Fn(&mut JobRecord, &mut ResourceRequest), word: &str| {
        let (mut record, mut resource_request) = (record(), request());
        change(&mut record, &mut resource_request);
        let why = checked(&record, resource_request).err().unwrap_or_default();
        assert!(why.contains(word) && !why.contains('\n'), "{word}: {why:?}");
    };
    refused(&|record, _| record.name = "n".repeat(1025), "name");
    refused(&|record, _| record.cwd = format!("/{}", "d".repeat(5000)).into(), "working directory");
    refused(&|record, _| record.subtasks = JobSubtasks::uniform(11, 1, 1).unwrap(), "subtasks_max");
    refused(&|record, _| record.env = vec![vec![b'x'; 1 << 20]], "submit_bytes_max");
    refused(&|_, resource_request| resource_request.inputs = vec![1], "launch options");
    refused(&|record, _| record.options.mpi = Some(dc_model::MpiFamily::OpenMpi), "launcher");
    refused(&|_, resource_request| resource_request.nodes.only = vec!["n".into(); 70_000], "too long");
    let limits = SubmissionLimits {
        task_time_s: None,
        user_subtasks_max: None,
        bytes_max: 1 << 20,
        subtasks_left: 10,
    };
    let mut bytes = dc_spool::job::encode(&record());
    bytes[70] ^= 1;
    let why = check_bytes(limits, request(), bytes, false).unwrap_err();
    assert!(why.contains("cannot be read"), "{why}");
}

#[test]
fn resubmission_bypasses_subtask_limit() {
    let limits =
        SubmissionLimits { task_time_s: None, user_subtasks_max: None, bytes_max: 1 << 20, subtasks_left: 0 };
    let bytes = dc_spool::job::encode(&record());
    assert!(check_bytes(limits, request(), bytes.clone(), true).is_ok());
    assert!(check_bytes(limits, request(), bytes, false).is_err());
}

#[test]
fn submission_too_large_for_nodes_is_refused() {
    let mut big = record();
    big.env = (0..160).map(|_| vec![b'x'; 100 << 10]).collect();
    let limits = SubmissionLimits {
        task_time_s: None,
        user_subtasks_max: None,
        bytes_max: 20 << 20,
        subtasks_left: 10,
    };
    let why = check_bytes(limits, request(), dc_spool::job::encode(&big), false).unwrap_err();
    assert!(why.contains("sent to nodes"), "{why}");
    big.env.truncate(140);
    assert!(check_bytes(limits, request(), dc_spool::job::encode(&big), false).is_ok());
}

#[test]
fn large_records_are_not_decoded_in_event_loop() {
    let is_read = |change: &dyn Fn(&mut JobRecord)| {
        let mut record = record();
        change(&mut record);
        decode_job_record_if_small(&dc_spool::job::encode(&record)).is_some()
    };
    assert!(is_read(&|_| {}));
    assert!(is_read(&|record| record.subtasks = JobSubtasks::uniform(10_000, 1, 1).unwrap()));
    assert!(!is_read(&|record| record.subtasks = JobSubtasks::uniform(10_001, 1, 1).unwrap()));
    assert!(!is_read(&|record| record.env = vec![vec![b'x'; 64 << 10]]));
    assert!(
        decode_job_record_if_small(&[1]).is_some_and(|record| record.is_err()),
        "what is wrong is said at once"
    );
}

#[test]
fn a_refusal_explains_a_memory_default_that_binds_in_several_queues() {
    let limits = SubmissionLimits {
        task_time_s: None,
        user_subtasks_max: None,
        bytes_max: 1 << 20,
        subtasks_left: 10,
    };
    for (queues, is_explained) in [(vec!["small".to_owned(), "big".to_owned()], true), (Vec::new(), false)] {
        let mut sent = RawSubmission::new(1000, [1; 16], request(), dc_spool::job::encode(&record()));
        sent.wants.policy = PolicyRequest { queues, ..PolicyRequest::default() }.into_shared();
        sent.needs.memory_rules.memory_default = MemoryRequest::PerCpu(1 << 30);
        let validated = validate_submission(limits, sent, Ok(record()), |_| false).unwrap();
        assert_eq!(validated.remarks.refusal_suffix.contains("memory_default"), is_explained);
    }
}
