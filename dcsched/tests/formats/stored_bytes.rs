//! Golden bytes of what the scheduler stores: journal records and a snapshot, with fields that all differ.

use dc_model::cluster::cron::{self, CronOverlap};
use dc_model::cluster::query::accounting::{AccountingEntry, AccountingRow};
use dc_model::cluster::{
    AccountUsage, After, AllocationRequest, Change, ClusterRecord, Hold, NodeRequest, ResourceRequest,
    SchedulingInfo, Waits, When,
};
use dc_model::codec::ByteWriter;
use dc_model::job::{
    Array, ContentHash, FailurePolicy, FileIdentity, JobOptions, JobRecord, JobSubtasks, OriginalStdin,
    OutputTarget, RetryGrowth, StdinOption, StreamOptions, TimeLimitWarning,
};
use dc_model::{
    Attempt, CpuSet, GiveUp, GresCounts, GresDevice, JobEndState, JobId, JobUuid, MpiFamily, NodeId, Rank,
    RankDistribution, Record, RestartCauseSet, SubtaskId,
};
use dcsched::daemon::AuxiliaryJournalState;
use dcsched::daemon::journal::records;
use dcsched_accounting::record::{AccountingRecord, ResourcesUsed, TickAndUnixTime};
use dcsched_core::cluster::{Cluster, ClusterConfig};
use std::sync::Arc;

fn scheduling() -> SchedulingInfo {
    let names = SchedulingInfo::from_names(Some("night"), Some("sea")).unwrap();
    SchedulingInfo {
        submitted: 1,
        kernel: 2,
        subtasks: 3,
        cores: 4,
        cores_min: 5,
        mem_bytes: 6,
        cells: 7,
        longest: 8,
        ..names
    }
}

fn waits() -> Waits {
    let all = [When::After, When::AfterAny, When::AfterOk, When::AfterNotOk, When::AfterCorr];
    let after = all.map(|when| After::new(when, JobId(1))).into();
    Waits { after, is_singleton: true, begin_ns: Some(2), held: Hold::ByOperator, ..Waits::default() }
}

fn holds() -> Arc<AllocationRequest> {
    let (only, except) = (vec!["n1".into()], vec!["n2".into()]);
    let nodes = NodeRequest { nodes_min: 1, nodes_max: 2, ranks_per_node: 3, only, except, exclusive: true };
    let resources = GresCounts::parse("gpu:a100:2").unwrap();
    std::sync::Arc::new(AllocationRequest { nodes, cores: 4, resources, time_limit_ns: Some(5) })
}

/// Each request ends with a different one of the fields that were appended to the format.
fn requests() -> [ResourceRequest; 8] {
    let none = ResourceRequest::default;
    [
        ResourceRequest { keep_dirs: true, time_limit_ns: Some(1), inputs: vec![2], ..none() },
        ResourceRequest { allocation: Some(JobId(1)), ..none() },
        ResourceRequest { resume_state: vec![2], ..none() },
        ResourceRequest { own_allocation: Some(holds()), ..none() },
        ResourceRequest { waits: waits(), ..none() },
        ResourceRequest { scheduling: scheduling(), ..none() },
        ResourceRequest { no_requeue: true, ..none() },
        ResourceRequest { priority: 3, task_time_s: Some(4), ..none() },
    ]
}

fn job_record() -> JobRecord {
    let streams = StreamOptions {
        stdout: Some(OutputTarget::File(b"o".to_vec())),
        stderr: Some(OutputTarget::Nowhere),
        stdin: StdinOption::Own(1),
        original_stdin: OriginalStdin::File { path: "/in".into(), offset: 2 },
        unbuffered: true,
        result_stdout: false,
    };
    let failure = FailurePolicy {
        protects_files: false,
        has_default_restarts: false,
        has_restart_files: false,
        restarts: 4,
        restart_on: RestartCauseSet::NONE,
        keep_going: true,
        warning: Some(TimeLimitWarning { signal: 10, leaders_only: true, before_ms: 5 }),
        subtask_time_s: Some(6),
        stall_s: None,
        growth: RetryGrowth { mem_permille: 2000, time_permille: 3000 },
    };
    let options = JobOptions {
        ranks: 3,
        ranks_min: Some(2),
        array: Array::parse("1-5:2").ok(),
        resources: GresCounts::parse("fpga:1").unwrap(),
        distribution: RankDistribution::Cyclic,
        mpi: Some(MpiFamily::Pmix),
        streams,
        failure,
        ..JobOptions::default()
    };
    JobRecord {
        uuid: JobUuid([7; 16]),
        name: "ocean".into(),
        kernel: FileIdentity { path: "/k".into(), len_bytes: 1, hash: ContentHash(2) },
        programs: Vec::new(),
        argv: vec![b"k".to_vec()],
        cwd: "/w".into(),
        env: vec![b"A=b".to_vec()],
        limits: None,
        options,
        domain: None,
        subtasks: JobSubtasks::uniform(3, 1, 1).unwrap(),
    }
}

fn sample_decisions() -> Vec<ClusterRecord> {
    let submitted = requests().into_iter().zip(1..).map(|(request, job)| ClusterRecord::Submitted {
        job: JobId(job.into()),
        uuid: JobUuid([job; 16]),
        key: [job + 16; 16],
        uid: 1000,
        resource_request: Box::new(request),
        record: [job].into(),
    });
    let change = Change {
        nice: None,
        top_rank: None,
        no_requeue: None,
        size: None,
        ranks_max: None,
        memory: None,
        requeue: true,
        held: Some(Hold::ByUser),
        begin_ns: Some(1),
        others: Some(waits()),
        time_limit_ns: Some(2),
        name: None,
        ticket: Some(scheduling()),
        tasks: None,
        priority: Some(3),
        task_time_s: Some(4),
        policy: None,
    };
    let devices = vec![GresDevice { kind: "gpu".into(), index: 1, numa: Some(2), model: "t4".into() }];
    let consumed = AccountUsage { at: 1, recent_ms: 2, total_ms: 3 };
    let others = [
        ClusterRecord::Axis { boot: [1; 16], offset_ns: 2 },
        ClusterRecord::LeaseTold { lease_ns: 3 },
        ClusterRecord::NodeSeen { node: NodeId(1), name: "n1".into() },
        ClusterRecord::NodeUp { node: NodeId(1) },
        ClusterRecord::NodeHome { node: NodeId(1), home: [2; 16] },
        ClusterRecord::NodeDrain { node: NodeId(1), drain: true, reason: "disk".into() },
        ClusterRecord::Changed { job: JobId(2), change: Box::new(change) },
        ClusterRecord::JobBegan { job: JobId(1), at: 2 },
        ClusterRecord::Paused { job: JobId(1), until: 3, ns: 4 },
        ClusterRecord::Interrupted {
            job: JobId(1),
            subtask: SubtaskId(5),
            attempt: Attempt(6),
            node: NodeId(1),
        },
        ClusterRecord::Rerun { job: JobId(1), subtask: SubtaskId(7) },
        ClusterRecord::JobOver {
            job: JobId(3),
            at: 4,
            reason: "why".into(),
            state: Some(JobEndState::Timeout),
        },
        ClusterRecord::Charged { account: "sea".into(), uid: 4, consumed, gpu_ms: 0 },
        ClusterRecord::Timed { kernel: 1, cells: 2, ns: 3 },
        ClusterRecord::Timed { kernel: 1, cells: 4, ns: 5 },
        ClusterRecord::Allocation { allocation: JobId(20), key: [3; 16], uid: 4, resource_request: holds() },
        ClusterRecord::AllocationHolds {
            share: None,
            allocation: JobId(20),
            node: NodeId(1),
            cpus: CpuSet::from_iter([2]),
            devices,
        },
        ClusterRecord::AllocationBegan { allocation: JobId(20), at: 5 },
        ClusterRecord::AllocationFreed { allocation: JobId(20) },
        ClusterRecord::Restored { last_job: JobId(30), attempts: 9 },
    ];
    submitted.chain(others).collect()
}

fn sample_aux_records() -> Vec<(u16, Vec<u8>)> {
    let mut entry = AccountingEntry::default();
    let (numbers, texts) = entry.fields_mut();
    numbers
        .into_iter()
        .take(AccountingEntry::ORIGINAL_FIELD_COUNTS.0)
        .zip(1..)
        .for_each(|(field, number)| *field = number);
    texts
        .into_iter()
        .take(AccountingEntry::ORIGINAL_FIELD_COUNTS.1)
        .zip(AccountingEntry::TEXT_FIELDS)
        .for_each(|(field, name)| *field = (*name).to_owned());
    let used = ResourcesUsed { core_us: 1, cpu_us: 2, peak_bytes: 3, lost_us: 4, cells: 5 };
    let line = |overlap| cron::CronEntry {
        line: 1,
        schedule: "@daily".into(),
        zone: "UTC".into(),
        command: "c".into(),
        overlap,
        catches_up: true,
        resource_request: ResourceRequest { detached: true, ..ResourceRequest::default() },
        record: vec![2],
    };
    let entries = [CronOverlap::Skip, CronOverlap::Queue, CronOverlap::Replace].map(line).into();
    // User 1 installs a table at second 2; the run of its third entry at second 3 is job 4.
    let mut installed = ByteWriter { bytes: [&1u32.to_le_bytes()[..], &2u64.to_le_bytes()].concat() };
    cron::CronTable { text: "t".into(), entries }.encode(&mut installed);
    let ran =
        [&[1, 0, 0, 0, 2, 0, 0, 0][..], &3u64.to_le_bytes(), &4u64.to_le_bytes(), b"\x01\0\0\0n"].concat();
    vec![
        (61, installed.bytes),
        (62, ran),
        AccountingRecord::Clock(TickAndUnixTime { tick: 1_000_000, unix_ms: 2 }).encode(),
        AccountingRecord::Holds { job: JobId(2), cores: 3 }.encode(),
        AccountingRecord::Used { job: JobId(2), subtask: SubtaskId(3), used }.encode(),
        AccountingRecord::Used { job: JobId(2), subtask: SubtaskId(4), used }.encode(),
        AccountingRecord::Clock(TickAndUnixTime { tick: 8_000_000, unix_ms: 9 }).encode(),
        AccountingRecord::Booked { count: 1 }.encode(),
        AccountingRecord::Cancelled { subtask: SubtaskId(2), entry: Box::new(entry.clone()) }.encode(),
        AccountingRecord::Closing(vec![entry, AccountingEntry::default()]).encode(),
    ]
}

#[test]
fn stored_bytes_match_golden_file() {
    let mut text = String::new();
    let mut line = |name: &dyn std::fmt::Display, bytes: &[u8]| {
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        text += &format!("{name} {digits}\n");
    };
    let bytes = dc_spool::job::encode(&job_record());
    assert_eq!(dc_spool::job::decode(&bytes), Ok(job_record()));
    line(&"job", &bytes);

    let (mut core, mut aux_state) =
        (Cluster::new(ClusterConfig::default()), AuxiliaryJournalState::default());
    for decision in sample_decisions() {
        let (kind, payload) = records::encode(&decision).remove(0);
        assert_eq!(records::decode(kind, &payload).as_ref(), Ok(&decision));
        line(&kind, &payload);
        core.replay(&decision, |_, _| None).unwrap();
        aux_state.on_decision(&decision);
    }
    for (kind, payload) in sample_aux_records() {
        aux_state.on_record(kind, &payload).unwrap();
        line(&kind, &payload);
    }
    let (subtask, attempt) = (SubtaskId(4), Attempt(1));
    for (job, record) in [
        (1, Record::Ended { status: 0 }),
        (2, Record::GivenUp { subtask, attempt, why: GiveUp::NodeLost }),
        (2, Record::Launched { subtask, attempt, rank: Rank(0), cpus: CpuSet::new(), node: 5 }),
    ] {
        aux_state.on_decision(&ClusterRecord::Job { job: JobId(job), record });
    }
    let snapshot = aux_state.append_to_snapshot(core.tables().snapshot()).to_vec();
    let (state, aux_state) = AuxiliaryJournalState::split_snapshot(&snapshot).unwrap();
    let again = Cluster::from_snapshot(ClusterConfig::default(), state, &mut |_, _| None).unwrap();
    assert_eq!(again.tables().projection(), core.tables().projection());
    assert_eq!(aux_state.append_to_snapshot(again.tables().snapshot()).to_vec(), snapshot);
    line(&"snapshot", &snapshot);
    assert_eq!(text, include_str!("stored_golden.hex"), "released bytes never change");
}
