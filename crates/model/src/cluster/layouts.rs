//! The wire encoding of cluster messages. Types that are also stored have a separate layout in [`crate::stored`].

use super::client::{ENROL_KIND, EncodedRecord, JobRef, LIST_NODES_KIND};
use super::cron::{self, CronEntry, CronOverlap, CronRequest, CronTable};
use super::data::{
    BACKTRACE_FRAME_BYTES_MAX, BACKTRACE_FRAMES_MAX, CHECKPOINT_COPIES_MAX, CHUNK_BYTES_MAX,
    FETCH_RESULTS_MAX, FORWARD_NODES_MAX, FilePiece, HeldOutput, NodeAddress, ResultRequest, SharedFileId,
    ThreadBacktrace,
};
use super::node::{CgroupLimitSupport, HeldAttempt, KillMode, NodeIncarnation, NodeRegisterMessage};
use super::node_jobs::{JobOnNode, NodeJobList};
use super::peer::{FETCHED_STREAMS_MAX, StreamEnd};
use super::query::accounting;
use super::query::accounting::{AccountingQuery, AccountingRow};
use super::query::members::{FailoverMemberRow, FailoverRequest, HeadHostStatus};
use super::request::dependencies::DEPENDENCIES_MAX;
use super::request::policy::QUEUES_MAX;
use super::script_run::{DONE_STEP_DETAILS_BYTES_MAX, DoneStep, ScriptRunState};
use super::*;
use crate::codec::{
    BoundedList, BoundedText, BoxLayout, ByteReader, DecodeError, EnumLayout, FixedArray, FlaggedOption,
    LengthPrefixed, TruncatedText, ZeroIsNone,
};
use crate::wire::{FrameBuffer, FromStarter, OutputFrame, ToStarter, WireFormat};
use crate::{CpuCore, NumaDomain, Topology, layout, layouts};

/// Upper bound of the cores of a node.
const NODE_CORES_MAX: usize = 1 << 14;

type NodeName = BoundedText<NODE_NAME_BYTES_MAX>;
type NodeNames = BoundedList<NodeName>;
/// A host and a port, or the path of a socket.
type AddressText = BoundedText<4096>;
type FingerprintText = BoundedText<100>;
type ReasonText = BoundedText<4096>;
type StateText = BoundedText<32>;
/// Lines of a peers file, with room to spare.
type KeyLines = BoundedList<BoundedText<512>>;
type ProgressList = BoundedList<WireFormat, PROGRESS_RANKS_MAX>;
type ChunkBytes = BoundedList<WireFormat, CHUNK_BYTES_MAX>;
type FrameText = TruncatedText<BACKTRACE_FRAME_BYTES_MAX>;
type FilterValues = BoundedList<BoundedText<{ accounting::ROW_TEXT_BYTES_MAX }>>;
type CronText = BoundedText<{ cron::CRON_TEXT_BYTES_MAX }>;

macro_rules! messages {
    ($($name:ident),+) => {$(
        impl $name {
            #[must_use]
            pub fn kind(&self) -> u8 {
                WireFormat::tag(self)
            }

            #[must_use]
            pub fn body(&self) -> Vec<u8> {
                WireFormat::to_payload(self).1
            }

            /// Decodes a message body, ignoring fields that a later version has appended.
            pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
                WireFormat::get_fields(kind, &mut ByteReader::new(body))
            }
        }
    )+};
}

messages!(
    FromNode,
    ToNode,
    FromClient,
    ToClient,
    FromPeer,
    ToPeer,
    DataRequest,
    DataReply,
    RelayConnectRequest,
    RelayConnectReply
);

// Between dcd and dcsched.
layouts! { WireFormat;
    enum FromNode: u8, "message" {
        0x10 => Register(register),
        0x11 => Running { job, starter, attempts },
        0x12 => InventoryComplete,
        0x13 => Heartbeat { number, load_centi, ranks, done, memory_free_bytes; spool_percent, up_ns, unix_ms },
        0x14 => Report { job, starter, seq, frame },
        0x15 => Closed { job, asked; is_unused },
        0x16 => CannotOpen { job, why: ReasonText, is_lasting },
        0x17 => Progress { job, ranks: ProgressList; polls_for_checkpoints },
        0x18 => Occupancy(report),
        0x19 => ChecksPassed { health_resume },
        0x1b => RebootFailed { reason: ReasonText },
        0x1a => ListJobs { number },
        0x1c => Unhealthy { reason: ReasonText },
    }
    enum ToNode: u8, "message" {
        0x20 => Welcome { epoch, node, lease_ms, heartbeat_ms },
        0x21 => Lease { number },
        0x22 => Open { job, id, uid, record, hello },
        0x23 => StarterFrames { job, frames },
        0x24 => Acknowledge { job, starter, seq },
        0x25 => Close { job, remove; is_removed_later },
        0x26 => Peers { nodes: BoundedList<WireFormat, FORWARD_NODES_MAX> },
        0x27 => Keys { all, revoked: KeyLines, lines: KeyLines },
        0x2d => Reboot,
        0x2e => RepeatedReboot,
        0x28 => Terms(terms),
        0x29 => Position(position),
        0x2a => FetchCheckpoints { job },
        0x2b => Occupancy(order),
        0x2c => Jobs(list),
    }
    struct NodeRegisterMessage {
        name: NodeName, incarnation, up_ns, epoch_seen, address: AddressText, topology, total_threads, total_cores, packages,
        synthetic, speed_permille, memory_max_bytes, devices, kill, limits, load_centi, version: BoundedText<64>, keys_digest;
        position: ZeroIsNone<WireFormat>, missing_hardware: ReasonText,
    }
    struct NodeIncarnation { boot_id, start_count, state_dir_id }
    struct Topology if is_valid_topology else "topology" { host: BoundedText<255>, numa, cores: BoundedList<WireFormat, NODE_CORES_MAX> }
    struct NumaDomain { os_index, memory_bytes }
    struct CpuCore { logical, l3, numa, package, cpus }
    enum KillMode: u8, "kill mode" { 1 => Subreaper, 2 => Cgroup1, 3 => Cgroup2 }
    struct SchedulerPosition { history, run, record }
    struct HeldAttempt { subtask, attempt, rank, cpus, devices, ended, from }
    struct NodeJobList { number, is_complete, jobs, bookings }
    struct JobOnNode { id, task, run, uid, cpus, gpus, mem_bytes, script_memory, number, addresses: BoundedList<AddressText> }
    struct RankProgress { subtask, attempt, cells, checkpoints }
    struct NodeAddress { name: NodeName, address: AddressText, fingerprint: FingerprintText }
}

fn is_valid_topology(Topology { cores, numa, .. }: &Topology) -> bool {
    !cores.is_empty() && cores.iter().all(|core| (core.numa as usize) < numa.len() && !core.cpus.is_empty())
}

layout!(WireFormat: CgroupLimitSupport, 1,
|&CgroupLimitSupport { memory, pids, cpuset }, w| {
    w.u8(u8::from(memory) | u8::from(pids) << 1 | u8::from(cpuset) << 2);
},
|r| {
    let bits = Some(r.u8()?).filter(|bits| *bits < 16).ok_or(DecodeError::Unknown("limit mode"))?;
    let [memory, pids, cpuset] = [1, 2, 4].map(|bit| bits & bit != 0);
    Ok(CgroupLimitSupport { memory, pids, cpuset })
});

// From a command to dcsched.
layouts! { WireFormat;
    enum FromClient: u8, "message" {
        0x40 => Submit { request, key, resource_request: LengthPrefixed<WireFormat>, record },
        0x41 => Attach { request, job, after },
        0x55 => Watch { request, job, after },
        0x42 => Stop { request, job, reason, signal },
        0x43 => Signal { request, job, signal, subtask, leaders_only, wants_checkpoint; command_outcome },
        0x44 => Merged { job, status },
        LIST_NODES_KIND => ListNodes { request },
        0x46 => ListJobs { request, ids, ended },
        0x47 => ListSubtasks { request, job, from, count_max },
        0x48 => Drain { request, nodes: NodeNames, drain, reason: BoundedText<1024>; moves_jobs },
        0x49 => Explain { request, what: BoundedText<1024> },
        0x4a => Reload { request },
        0x4b => AckRecords { job, seq },
        0x4c => ResultsLost { job, subtasks },
        0x4d => ForgetNodes { request, nodes: NodeNames },
        0x5c => ForgetJobs { request, jobs },
        0x4e => Cancel { request, jobs, states: BoundedList<StateText> },
        0x4f => ListAllocationNodes { request, allocation },
        ENROL_KIND => Enrol(enrol),
        0x51 => Change { request, jobs, change },
        0x52 => Operate { request, order },
        0x53 => ScriptRun { request, job, subtask, command },
        0x54 => StepDone { request, job, subtask, step },
        0x56 => Failover { request, order },
        0x57 => Query { request, query },
        0x58 => Accounting { request, query },
        0x59 => Cron { request, action },
        0x5a => Define { request, version, changes: BoundedList<WireFormat, { definitions::CHANGES_PER_REQUEST_MAX }> },
        0x5b => CancelTasks { request, job, tasks },
        0x5d => TimeHorizon { job, left_ns },
        0x5e => InJob { job, task },
        0x5f => ResultsRefused { job, subtasks },
    }
    enum FailoverRequest: u8, "request about fail-over" { 1 => List, 2 => HandOver { to: BoundedText<64> }, 3 => ShareKeys }
    struct DoneStep { command, details: BoundedText<DONE_STEP_DETAILS_BYTES_MAX> }
    struct ScriptRunState { done_steps: BoundedList<BoundedText<DONE_STEP_DETAILS_BYTES_MAX>>, time_left_ns, is_restarting }
    enum JobRef: u8, "way to name a job" { 1 => Id(id), 2 => Uuid(uuid) }
    struct NodeRequest { nodes_min, nodes_max, ranks_per_node, only: NodeNames, except: NodeNames, exclusive }
    struct AllocationRequest { nodes, cores, resources, time_limit_ns }
    struct ResourceRequest {
        nodes, time_limit_ns, detached, keep_dirs, inputs;
        allocation: ZeroIsNone<WireFormat>, resume_state, own_allocation: OwnAllocationLayout<WireFormat>, waits, scheduling, no_requeue | priority | task_time_s,
        policy, annotations, step, no_kill, array_task, shape, step_layout, time_min_ns, continues_in_rerun, ranks_max,
        allows_moves, first_task_number, nearness, nice, top_rank, tmp_bytes,
    }
    struct StepRequest { task, overlaps, plane, resources, gpu_masks, mem_bytes, number, cpus, devices }
    struct PolicyRequest {
        constraint, qos: LabelLayout, reservation: LabelLayout, licenses, queues: BoundedList<LabelLayout, QUEUES_MAX>, has_default_time, array_lanes,
    }
    struct PolicyChange {
        constraint, qos: FlaggedOption<LabelLayout>, reservation: FlaggedOption<LabelLayout>, licenses, queues: FlaggedOption<BoundedList<LabelLayout, QUEUES_MAX>>,
        has_default_time,
    }
    struct JobAnnotations { comment: AnnotationText, wckey: AnnotationText, command: AnnotationText, mail_user: AnnotationText, mail_on: MailEventsLayout }
    struct SchedulingInfo {
        queue: LabelLayout, account: LabelLayout, submitted, kernel, subtasks, cores, cores_min, mem_bytes, cells, longest,
    }
    struct Waits {
        is_singleton | is_requeued | held | awaits_resume | is_any | stays | begin_ns: WaitFlagsLayout,
        after: BoundedList<WireFormat, DEPENDENCIES_MAX>,
    }
    struct After { when | task | delay_min: DependencyKindLayout, job }
    enum Hold: u8, "hold" { 0 => No, 1 => ByUser, 2 => ByOperator }
    struct Change {
        requeue, held, begin_ns, others, time_limit_ns, name: FlaggedOption<BoundedText<1024>>, ticket; priority | task_time_s,
        policy, tasks, ranks_max, memory: crate::codec::NotEncoded, size, no_requeue, nice, top_rank,
    }
    struct EnrolRequest { request, user: BoundedText<64>, known_cluster, public_key, signature, job }
    enum SchedulerQuery: u8, "inquiry" {
        40 => Cores { node },
        20 => Details(selection), 21 => ClusterInfo { uid },
        1 => QueueStatus, 2 => Nodes(ticket), 3 => TestSubmit { resource_request: LengthPrefixed<WireFormat>, record }, 4 => Labels(jobs),
        8 => NodesFor(ticket, policy), 9 => Site,
        30 => Variables { job, task },
        50 => Alarms,
        60 => JobUsage(filter), 61 => NodeUsage { names: NodeNames, with_series }, 62 => History { of, with_records },
        70 => Priorities(jobs), 71 => Starts,
        80 => TaskOfNumber(number), 81 => Definitions, 82 => Statistics, 83 => JobRequests(jobs),
    }
    struct AccountingQuery {
        ids, uids, positions, names: FilterValues, accounts: FilterValues, queues: FilterValues, states: FilterValues, group_by: FilterValues,
        without_steps, start_key: FixedArray<WireFormat>, until_ms; numbers, by_run,
    }
    enum CronRequest: u8, "request about recurring jobs" {
        1 => Install(table), 2 => Show { uid }, 3 => Remove { uid }, 4 => NextRuns { uids, count_max },
    }
    struct CronTable { text: CronText, entries }
    struct CronEntry {
        line, schedule: CronText, zone: CronText, command: CronText, overlap, catches_up, resource_request: LengthPrefixed<WireFormat>,
        record,
    }
    enum CronOverlap: u8, "overlap" { 0 => Skip, 1 => Queue, 2 => Replace }
}

// From dcsched to a command.
layouts! { WireFormat;
    enum ToClient: u8, "message" {
        0x60 => Accepted { request, id, uuid },
        0x61 => Refused { request, status, text: ReasonText },
        0x62 => Records { job, first_seq, records, durable_seq },
        0x63 => Report { job, node, frame },
        0x64 => Merge { job },
        0x65 => Ended { job, status },
        0x66 => Nodes { request, nodes },
        0x67 => Jobs { request, jobs, last },
        0x68 => Subtasks { request, subtasks, last },
        0x69 => Text { request, text: BoundedText<{ 1 << 20 }> },
        0x6a => Attached { request, id, resource_request: LengthPrefixed<WireFormat>, record, seq, state },
        0x6b => Progress { job, ranks: ProgressList },
        0x6c => Cancelled { request, uid, jobs },
        0x6d => ScriptRun { request, state },
        0x6e => Labels { request, jobs: BoundedList<FixedArray<LabelLayout>> },
        0x6f => QueueStatus { request, queues, shares },
        0x70 => Enrolled { request, cluster, scheduler },
        0x71 => JobUsage { request, jobs, next },
        0x72 => NodeUsage { request, nodes },
        0x77 => History { request, history },
        0x73 => Site { request, site },
        0x74 => Alarms { request, alarms },
        0x75 => Members { request, members },
        0x76 => Cores { request, cores },
        0x78 => AccountingEntries { request, entries: AccountingRowsLayout },
        0x79 => AccountingTotals { request, sums: AccountingRowsLayout },
        0x7a => NextRuns { request, runs: AccountingRowsLayout },
        0x7b => Priorities { request, weights, jobs },
        0x7c => Starts { request, starts },
        0x7d => Details { request, jobs, next },
        0x7e => ClusterInfo { request, setup },
        0x7f => Task { request, task },
        0xe8 => Definitions { request, definitions },
        0xe9 => Statistics { request, statistics },
        0xea => JobRequests { request, jobs },
    }
    struct FailoverMemberRow {
        name: BoundedText<64>, is_leader, is_lost, last_record, records_behind, lag_ms, version: BoundedText<64>, has_other_settings, host,
    }
    struct HeadHostStatus { state_percent, accounting_percent, backup_s, clock_ahead_s }
    struct EncodedRecord { kind, payload }
    struct NodeRow {
        number, name: NodeName, state, reason: ReasonText, address: AddressText, fingerprint: FingerprintText, cores, cores_used,
        ranks, memory_bytes, done, heartbeats, silent_ms, load_centi, speed_permille, enforced, resources,
        resources_used,
        memory_used_bytes, threads_per_core, weight, shown_state, is_reboot_pending, memory_free_bytes,
    }
    enum NodeState: u8, "node state" {
        1 => Up, 2 => Draining, 3 => Drained, 4 => Suspect, 5 => Lost, 6 => Requested, 7 => OnDemand, 8 => Down,
        9 => Rebooting,
    }
    struct JobRow {
        id, uuid, name: BoundedText<4096>, uid, state, reason: ReasonText, status, ranks, cores, nodes, subtasks,
        subtasks_done, cells, cells_done, ran_ms, left_ms, requested: FixedArray<WireFormat>,
    }
    struct SubtaskRow {
        subtask, state: StateText, cells, cells_done, attempt, rank, node: NodeName, ran_ms, left_ms,
    }
    struct QueueRow { name: LabelLayout, nodes: NodeNames, priority, opens_ms, jobs, cores, time_default_ms, time_max_ms }
    struct SiteStatus {
        features, qos, licenses, reservations, queue_gpus, share_gpu_ms;
        queue_rules, share_budgets, schedules_tmp, tmp_disks,
    }
    struct QueueRulesRow { memory_default, memory_max, cores_per_gpu, charge_weights, state, has_whole_nodes, nodes_max, access }
    struct QueueAccessRow { users, accounts, qos }
    struct BudgetRow { gpu_budget, period, used }
    struct QosRow { name: LabelLayout, priority, time_max_ms, limits, jobs, cores, gpus }
    struct LicenseRow { name: LabelLayout, total, used }
    struct ReservationRow { name: LabelLayout, nodes: NodeNames, from_ms, until_ms, users, accounts: BoundedList<LabelLayout>, jobs, rules }
    struct ReservationRules { cores, repeat, is_magnetic }
    struct ShareRow { account: LabelLayout, parent: LabelLayout, user, shares, recent_ms, total_ms, budget }
}

layout!(WireFormat: CancelOutcome, 2,
|cancelled, w| w.raw(&match *cancelled {
    CancelOutcome::Stopping => [1, 0],
    CancelOutcome::AlreadyEnded(status) => [2, status],
    CancelOutcome::Skipped => [3, 0],
    CancelOutcome::NotOwner => [4, 0],
    CancelOutcome::UnknownJob => [5, 0],
}),
|r| Ok(match r.array()? {
    [1, 0] => CancelOutcome::Stopping,
    [2, status] => CancelOutcome::AlreadyEnded(status),
    [3, 0] => CancelOutcome::Skipped,
    [4, 0] => CancelOutcome::NotOwner,
    [5, 0] => CancelOutcome::UnknownJob,
    _ => return Err(DecodeError::Unknown("answer to a cancel")),
}));

/// Layout of a list of [`AccountingRow`]s at the end of a body. The added fields follow the list if any row has some.
struct AccountingRowsLayout;
layout!([R: AccountingRow] AccountingRowsLayout: Vec<R>, 4,
|rows, w| {
    w.u32(rows.len() as u32);
    rows.iter().for_each(|row| row.put_original_fields(w));
    if rows.iter().any(R::has_added_fields) {
        rows.iter().for_each(|row| row.put_added_fields(w));
    }
},
|r| {
    let count = r.count(8 * R::ORIGINAL_FIELD_COUNTS.0 + 4 * R::ORIGINAL_FIELD_COUNTS.1)?;
    let mut rows = (0..count).map(|_| R::get_original_fields(r)).collect::<Result<Vec<_>, _>>()?;
    if R::ORIGINAL_FIELD_COUNTS != (R::NUMBER_FIELDS.len(), R::TEXT_FIELDS.len()) && !r.rest().is_empty() {
        rows.iter_mut().try_for_each(|row| row.get_added_fields(r))?;
    }
    Ok(rows)
});

// To and from a node's peer port, and a relay before it.
layouts! { WireFormat;
    enum FromPeer: u8, "message" {
        0x80 => Attach { job, received },
        0x81 => AckOutput { at },
        0x82 => Input(input: BoxLayout<StarterFrameLayout>),
        0x83 => JobEnded,
        0x8f => KeepAlive,
    }
    enum ToPeer: u8, "message" {
        0x90 => OutputStart(at),
        0x91 => Output { end, frame: StarterFrameLayout },
        0x92 => WantInput(want: StarterFrameLayout),
        0x93 => NoMoreOutput,
        0x94 => Refused { text: ReasonText },
        0x95 => Superseded,
        0x96 => Fetched(ends: BoundedList<WireFormat, FETCHED_STREAMS_MAX>),
        0x9f => KeepAlive,
    }
    struct StreamEnd { subtask, attempt, rank }
    enum DataRequest: u8, "message" {
        0xa0 => FetchResults { job, results: BoundedList<WireFormat, FETCH_RESULTS_MAX> },
        0xa1 => PutCopy { job, subtask, restart, bytes; from: BoundedText<64>, retained: BoundedList<WireFormat, 2>, is_forwarded },
        0xa2 => Chunk(bytes: ChunkBytes),
        0xa3 => ListCopies { job, below: BoundedList<WireFormat, CHECKPOINT_COPIES_MAX> },
        0xa4 => GetCopy { job, subtask, restart },
        0xa5 => PushFile { hash, bytes, uid, below: BoundedList<WireFormat, FORWARD_NODES_MAX> },
        0xa6 => GetFile { hash, uid },
        0xa7 => DropCopies { job },
        0xa8 => PutFile { name: FileNameLayout, bytes },
        0xa9 => WatchCopies { job },
        0xaa => Stacks { job },
        0xab => Run { job, argv; task },
        0xac => Signal(signal),
        0xad => Written,
        0xae => Items { job, is_framed, deaths_max },
        0xaf => PutResult { job, subtask, attempt, uid, bytes; from: BoundedText<64> },
        0xe0 => ReadFile { uid, path, offset, limit },
        0xe1 => ReadOutput { job, after },
        0xe2 => X11 { job },
        0xe3 => ChangeTime { uid, path },
        0xe4 => JobOfConnection { uid, port },
    }
    struct ResultRequest { subtask, attempt, offset, meta }
    enum DataReply: u8, "message" {
        0xb0 => Result { index, dtype, layout, values_per_cell, bytes, chunk: ChunkBytes },
        0xb1 => Chunk(bytes: ChunkBytes),
        0xb2 => NoResult { index, why: ReasonText },
        0xb3 => Done,
        0xb4 => Copies(copies: BoundedList<WireFormat, CHECKPOINT_COPIES_MAX>),
        0xb5 => Length(length),
        0xb6 => Forwarded { failed: ForwardFailuresLayout },
        0xb7 => Refused(why: ReasonText),
        0xb8 => Backtrace(backtrace),
        0xb9 => Stderr(bytes: ChunkBytes),
        0xba => Written,
        0xbb => Exited(status),
        0xbc => FilePiece(piece),
        0xbd => HeldOutput(output),
        0xbe => ChangeTime(unix_ms),
        0xbf => JobOfConnection(number),
    }
    struct SharedFileId { inode, disk }
    struct FilePiece { file, file_bytes, bytes: ChunkBytes }
    struct HeldOutput { has_gap, frames, end, is_being_fetched }
    struct ThreadBacktrace {
        rank, subtask, pid, program: FrameText, is_main, frames: BoundedList<FrameText, BACKTRACE_FRAMES_MAX>, error: FrameText,
    }
    enum RelayConnectRequest: u8, "message" { 0xc0 => Connect { address: BoundedText<{ relay::ADDRESS_BYTES_MAX }> } }
    enum RelayConnectReply: u8, "message" { 0xd0 => Opened, 0xd1 => Refused { text: BoundedText<{ relay::REFUSAL_TEXT_BYTES_MAX }> } }
}

/// The layout of a starter's frame at the end of a message body. Only frames about input and output streams pass
/// between peers.
struct StarterFrameLayout;

impl StarterFrameLayout {
    fn read<T>(
        r: &mut ByteReader<'_>,
        decode: impl FnOnce(u8, &[u8]) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        let mut buffer = FrameBuffer::default();
        buffer.push(r.raw(r.rest().len())?);
        let (kind, body) = buffer.next_frame()?.ok_or(DecodeError::Truncated)?;
        decode(kind, body)
    }
}

layout!(StarterFrameLayout: OutputFrame, 5, |output, w| output.encode(&mut w.bytes), |r| Self::read(r, OutputFrame::decode));
layout!(StarterFrameLayout: ToStarter, 5, |input, w| input.encode(&mut w.bytes), |r| match Self::read(r, ToStarter::decode)? {
    input @ ToStarter::Input { .. } => Ok(input),
    _ => Err(DecodeError::Unknown("input")),
});
layout!(StarterFrameLayout: FromStarter, 5, |want, w| want.encode(&mut w.bytes), |r| match Self::read(r, FromStarter::decode)? {
    want @ FromStarter::WantInput { .. } => Ok(want),
    _ => Err(DecodeError::Unknown("wish for input")),
});

struct FileNameLayout;
layout!(FileNameLayout: String, 4, |name, w| WireFormat::put(name, w), |r| {
    Some(BoundedText::<255>::get(r)?).filter(|name| files::is_valid_file_name(name)).ok_or(DecodeError::Invalid("name of a file"))
});

/// Layout of (node, reason) pairs: all nodes, then all reasons.
struct ForwardFailuresLayout;
layout!(ForwardFailuresLayout: Vec<(String, String)>, 8,
|failed, w| WireFormat::put(&failed.iter().cloned().unzip::<_, _, Vec<_>, Vec<_>>(), w),
|r| {
    let (names, reasons) = (BoundedList::<NodeName, FORWARD_NODES_MAX>::get(r)?, BoundedList::<ReasonText>::get(r)?);
    if names.len() != reasons.len() {
        return Err(DecodeError::Invalid("number of items"));
    }
    Ok(names.into_iter().zip(reasons).collect())
});
