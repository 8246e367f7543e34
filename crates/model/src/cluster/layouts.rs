//! The wire encoding of cluster messages. Types that are also stored have a separate layout in [`crate::stored`].

use super::books::{self, Query, Row};
use super::client::{ENROL, LIST_NODES, RecordBytes, WhichJob};
use super::cron::{self, Ask, Entry, Overlap, Table};
use super::data::{BELOW_MAX, COPIES_MAX, NodeAddress, PIECE_BYTES_MAX, RESULTS_MAX, WantedResult};
use super::data::{Backtrace, FRAME_BYTES_MAX, FRAMES_MAX};
use super::members::{HostFacts, Member, Order};
use super::node::{Held, Incarnation, KillMode, LimitModes, Register};
use super::peer::{FETCHED_MAX, StreamEnd};
use super::policy::QUEUES_MAX;
use super::waits::AFTER_MAX;
use super::*;
use crate::codec::{
    Boxed, CutText, DecodeError, Delimited, Each, List, Opt, Reader, Text, Variants, ZeroIsNone,
};
use crate::wire::{FrameBuffer, FromStarter, Output, ToStarter, Wire};
use crate::{Core, NumaDomain, Topology, layout, layouts};

/// Upper bound of the cores of a node.
const CORES_MAX: usize = 1 << 14;

type NodeName = Text<NODE_NAME_BYTES_MAX>;
type NodeNames = List<NodeName>;
type Address = Text<300>;
type Fingerprint = Text<100>;
type Reason = Text<4096>;
type StateWord = Text<32>;
/// Lines of a peers file, with room to spare.
type KeyLines = List<Text<512>>;
type Progress = List<Wire, PROGRESS_RANKS_MAX>;
type Piece = List<Wire, PIECE_BYTES_MAX>;
type FrameText = CutText<FRAME_BYTES_MAX>;
type Filter = List<Text<{ books::TEXT_BYTES_MAX }>>;
type CronText = Text<{ cron::TEXT_BYTES_MAX }>;

macro_rules! messages {
    ($($name:ident),+) => {$(
        impl $name {
            #[must_use]
            pub fn kind(&self) -> u8 {
                Wire::tag(self)
            }

            #[must_use]
            pub fn body(&self) -> Vec<u8> {
                Wire::to_payload(self).1
            }

            /// Decodes a message body, ignoring fields that a later version has appended.
            pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
                Wire::get_fields(kind, &mut Reader::new(body))
            }
        }
    )+};
}

messages!(FromNode, ToNode, FromClient, ToClient, FromPeer, ToPeer, FromData, ToData, FromRelayed, ToRelayed);

// Between dcd and dcsched.
layouts! { Wire;
    enum FromNode: u8, "message" {
        0x10 => Register(register),
        0x11 => Running { job, starter, held },
        0x12 => Settled,
        0x13 => Heartbeat { number, load_centi, ranks, done, memory_free_bytes; spool_percent, up_ns, unix_ms },
        0x14 => Report { job, starter, seq, frame },
        0x15 => Closed { job, asked; is_unused },
        0x16 => CannotOpen { job, why: Reason, of_user },
        0x17 => Progress { job, said: Progress; is_asking },
        0x1c => Unfit { reason: Reason },
    }
    enum ToNode: u8, "message" {
        0x20 => Welcome { epoch, node, lease_ms, heartbeat_ms },
        0x21 => Lease { number },
        0x22 => Open { job, id, uid, record, hello },
        0x23 => Order { job, frames },
        0x24 => Acknowledge { job, starter, seq },
        0x25 => Close { job, remove },
        0x26 => Peers { nodes: List<Wire, BELOW_MAX> },
        0x27 => Keys { all, gone: KeyLines, lines: KeyLines },
        0x28 => Terms(terms),
        0x29 => Position(position),
        0x2a => Fetch { job },
    }
    struct Register {
        name: NodeName, incarnation, up_ns, epoch_seen, address: Address, topology, threads_all, cores_all, packages,
        synthetic, speed_permille, memory_max_bytes, devices, kill, limits, load_centi, version: Text<64>, keys;
        position: ZeroIsNone<Wire>,
    }
    struct Incarnation { boot, start, home }
    struct Topology if is_whole else "topology" { host: Text<255>, numa, cores: List<Wire, CORES_MAX> }
    struct NumaDomain { os_index, memory_bytes }
    struct Core { logical, l3, numa, package, cpus }
    enum KillMode: u8, "kill mode" { 1 => Subreaper, 2 => Cgroup1, 3 => Cgroup2 }
    struct Position { history, run, record }
    struct Held { subtask, attempt, rank, cpus, devices, ended, from }
    struct RankProgress { subtask, attempt, cells, checkpoints }
    struct NodeAddress { name: NodeName, address: Address, fingerprint: Fingerprint }
}

fn is_whole(Topology { cores, numa, .. }: &Topology) -> bool {
    !cores.is_empty() && cores.iter().all(|core| (core.numa as usize) < numa.len() && !core.cpus.is_empty())
}

layout!(Wire: LimitModes, 1,
|&LimitModes { memory, pids, cpuset, scripts }, w| {
    w.u8(u8::from(memory) | u8::from(pids) << 1 | u8::from(cpuset) << 2 | u8::from(scripts) << 3);
},
|r| {
    let bits = Some(r.u8()?).filter(|bits| *bits < 16).ok_or(DecodeError::Unknown("limit mode"))?;
    let [memory, pids, cpuset, scripts] = [1, 2, 4, 8].map(|bit| bits & bit != 0);
    Ok(LimitModes { memory, pids, cpuset, scripts })
});

// From a command to dcsched.
layouts! { Wire;
    enum FromClient: u8, "message" {
        0x40 => Submit { request, key, wants: Delimited<Wire>, record },
        0x41 => Attach { request, job, after },
        0x55 => Watch { request, job, after },
        0x42 => Stop { request, job, reason, signal },
        0x43 => Signal { request, job, signal, subtask, leaders_only, wants_checkpoint },
        0x44 => Merged { job, status },
        LIST_NODES => ListNodes { request },
        0x46 => ListJobs { request, ids, ended },
        0x47 => ListSubtasks { request, job, from, count_max },
        0x48 => Drain { request, nodes: NodeNames, drain, reason: Text<1024> },
        0x49 => Explain { request, what: Text<1024> },
        0x4a => Reload { request },
        0x4b => Window { job, seq },
        0x4c => ResultsLost { job, subtasks },
        0x4d => Forget { request, nodes: NodeNames },
        0x4e => Cancel { request, jobs, states: List<StateWord> },
        0x4f => ListHeld { request, allocation },
        ENROL => Enrol(enrol),
        0x51 => Change { request, jobs, change },
        0x56 => Failover { request, order },
        0x57 => Inquire { request, inquiry },
        0x58 => Books { request, query },
        0x59 => Cron { request, ask },
        0x5b => CancelTasks { request, job, tasks },
        0x5d => Horizon { job, left_ns },
        0x5e => InJob { job, task },
        0x5f => ResultsRefused { job, subtasks },
    }
    enum Order: u8, "request about fail-over" { 1 => List, 2 => HandOver { to: Text<64> }, 3 => ShareKeys }
    enum WhichJob: u8, "way to name a job" { 1 => Id(id), 2 => Uuid(uuid) }
    struct NodeWants { nodes_min, nodes_max, ranks_per_node, only: NodeNames, except: NodeNames, exclusive }
    struct AllocationWants { nodes, cores, resources, time_limit_ns }
    struct Wants {
        nodes, time_limit_ns, detached, keep, inputs;
        allocation: ZeroIsNone<Wire>, state, holds: Holds<Wire>, waits, ticket, no_requeue | priority | task_time_s,
        policy, notes, step, no_kill, array_task,
    }
    struct StepWants { task, overlaps, plane, resources, gpu_masks, mem_bytes, number, cpus, devices }
    struct PolicyWants {
        constraint, qos: Label, reservation: Label, licenses, queues: List<Label, QUEUES_MAX>, has_default_time, array_lanes,
    }
    struct PolicyChange {
        constraint, qos: Opt<Label>, reservation: Opt<Label>, licenses, queues: Opt<List<Label, QUEUES_MAX>>,
        has_default_time, array_lanes,
    }
    struct Notes { comment: Note, wckey: Note, command: Note, mail_user: Note, mail_on: MailBits }
    struct Ticket {
        queue: Label, account: Label, submitted, kernel, subtasks, cores, cores_min, mem_bytes, cells, longest,
    }
    struct Waits {
        is_singleton | is_requeued | held | awaits_resume | is_any | stays | begin_ns: WaitFlags,
        after: List<Wire, AFTER_MAX>,
    }
    struct After { when | task | delay_min: Condition, job }
    enum Hold: u8, "hold" { 0 => No, 1 => ByUser, 2 => ByOperator }
    struct Change {
        requeue, held, begin_ns, others, time_limit_ns, name: Opt<Text<1024>>, ticket; priority | task_time_s,
        policy, tasks,
    }
    struct Enrol { request, user: Text<64>, knows, public, signature, job }
    enum Inquiry: u8, "inquiry" {
        40 => Cores { node },
        20 => Details(selection), 21 => Setup { uid },
        1 => Standing, 2 => Nodes(ticket), 3 => Trial { wants: Delimited<Wire>, record }, 4 => Labels(jobs),
        8 => NodesFor(ticket, policy), 9 => Site,
        30 => Variables { job, task },
        50 => Alarms,
    }
    struct Query {
        ids, uids, positions, names: Filter, accounts: Filter, queues: Filter, states: Filter, by: Filter,
        without_steps, from: Each<Wire>, until_ms,
    }
    enum Ask: u8, "request about recurring jobs" {
        1 => Install(table), 2 => Show { uid }, 3 => Remove { uid }, 4 => Runs { uids, count_max },
    }
    struct Table { text: CronText, entries }
    struct Entry {
        line, schedule: CronText, zone: CronText, command: CronText, overlap, catches_up, wants: Delimited<Wire>,
        record,
    }
    enum Overlap: u8, "overlap" { 0 => Skip, 1 => Queue, 2 => Replace }
}

// From dcsched to a command.
layouts! { Wire;
    enum ToClient: u8, "message" {
        0x60 => Accepted { request, id, uuid },
        0x61 => Refused { request, status, text: Reason },
        0x62 => Records { job, first_seq, records, durable_seq },
        0x63 => Report { job, node, frame },
        0x64 => Merge { job },
        0x65 => Ended { job, status },
        0x66 => Nodes { request, nodes },
        0x67 => Jobs { request, jobs, last },
        0x68 => Subtasks { request, subtasks, last },
        0x69 => Text { request, text: Text<{ 1 << 20 }> },
        0x6a => Attached { request, id, wants: Delimited<Wire>, record, seq, state },
        0x6b => Progress { job, said: Progress },
        0x6c => Cancelled { request, uid, jobs },
        0x6e => Labels { request, jobs: List<Each<Label>> },
        0x6f => Standing { request, queues, shares },
        0x70 => Enrolled { request, cluster, scheduler },
        0x73 => Site { request, site },
        0x74 => Alarms { request, alarms },
        0x75 => Members { request, members },
        0x76 => Cores { request, cores },
        0x78 => Entries { request, entries: Rows },
        0x79 => Sums { request, sums: Rows },
        0x7a => NextRuns { request, runs: Rows },
        0x7d => Details { request, jobs, next },
        0x7e => Setup { request, setup },
    }
    struct Member {
        name: Text<64>, is_leader, is_lost, record, behind, lag_ms, version: Text<64>, has_other_settings, host,
    }
    struct HostFacts { state_percent, books_percent, backup_s, clock_ahead_s: crate::codec::Absent }
    struct RecordBytes { kind, payload }
    struct NodeRow {
        number, name: NodeName, state, reason: Reason, address: Address, fingerprint: Fingerprint, cores, cores_used,
        ranks, memory_bytes, done, heartbeats, silent_ms, load_centi, speed_permille, enforced, resources,
        resources_used,
    }
    enum NodeState: u8, "node state" {
        1 => Up, 2 => Draining, 3 => Drained, 4 => Suspect, 5 => Lost, 6 => Requested, 7 => OnDemand,
    }
    struct JobRow {
        id, uuid, name: Text<4096>, uid, state: StateWord, reason: Reason, status, ranks, cores, nodes, subtasks,
        subtasks_done, cells, cells_done, ran_ms, left_ms,
    }
    struct SubtaskRow {
        subtask, state: StateWord, cells, cells_done, attempt, rank, node: NodeName, ran_ms, left_ms,
    }
    struct QueueRow { name: Label, nodes: NodeNames, priority, opens_ms, jobs, cores, time_default_ms, time_max_ms }
    struct Site { features, qos, licenses, reservations, queue_gpus, share_gpu_ms }
    struct QosRow { name: Label, priority, time_max_ms, limits, jobs, cores, gpus }
    struct LicenseRow { name: Label, total, used }
    struct ReservationRow { name: Label, nodes: NodeNames, from_ms, until_ms, users, accounts: List<Label>, jobs }
    struct ShareRow { account: Label, parent: Label, user, shares, recent_ms, total_ms, budget }
}

layout!(Wire: Cancelled, 2,
|cancelled, w| w.raw(&match *cancelled {
    Cancelled::Stopping => [1, 0],
    Cancelled::Ended(status) => [2, status],
    Cancelled::Passed => [3, 0],
    Cancelled::NotYours => [4, 0],
    Cancelled::Unknown => [5, 0],
}),
|r| Ok(match r.array()? {
    [1, 0] => Cancelled::Stopping,
    [2, status] => Cancelled::Ended(status),
    [3, 0] => Cancelled::Passed,
    [4, 0] => Cancelled::NotYours,
    [5, 0] => Cancelled::Unknown,
    _ => return Err(DecodeError::Unknown("answer to a cancel")),
}));

/// Layout of a list of [`AccountingRow`]s at the end of a body. The added fields follow the list if any row has some.
struct Rows;
layout!([R: Row] Rows: Vec<R>, 4,
|rows, w| {
    w.u32(rows.len() as u32);
    rows.iter().for_each(|row| row.put_first(w));
    if rows.iter().any(R::has_added) {
        rows.iter().for_each(|row| row.put_added(w));
    }
},
|r| {
    let count = r.count(8 * R::FIRST.0 + 4 * R::FIRST.1)?;
    let mut rows = (0..count).map(|_| R::get_first(r)).collect::<Result<Vec<_>, _>>()?;
    if R::FIRST != (R::NUMBERS.len(), R::TEXTS.len()) && !r.rest().is_empty() {
        rows.iter_mut().try_for_each(|row| row.get_added(r))?;
    }
    Ok(rows)
});

// To and from a node's peer port, and a relay before it.
layouts! { Wire;
    enum FromPeer: u8, "message" {
        0x80 => Attach { job, have },
        0x81 => Taken { at },
        0x82 => Input(input: Boxed<Frame>),
        0x83 => JobEnded,
        0x8f => Alive,
    }
    enum ToPeer: u8, "message" {
        0x90 => From(at),
        0x91 => Output { end, frame: Frame },
        0x92 => WantInput(want: Frame),
        0x93 => Nothing,
        0x94 => Refused { text: Reason },
        0x95 => Elsewhere,
        0x96 => Fetched(ends: List<Wire, FETCHED_MAX>),
        0x9f => Alive,
    }
    struct StreamEnd { subtask, attempt, rank }
    enum FromData: u8, "message" {
        0xa0 => FetchResults { job, wanted: List<Wire, RESULTS_MAX> },
        0xa1 => PutCopy { job, subtask, restart, bytes; from: Text<64>, held: List<Wire, 2>, is_passed_on },
        0xa2 => Piece(bytes: Piece),
        0xa3 => ListCopies { job, below: List<Wire, COPIES_MAX> },
        0xa4 => GetCopy { job, subtask, restart },
        0xa5 => PushFile { hash, bytes, uid, below: List<Wire, BELOW_MAX> },
        0xa6 => GetFile { hash, uid },
        0xa7 => Forget { job },
        0xa8 => PutFile { name: FileName, bytes },
        0xa9 => WatchCopies { job },
        0xaa => Stacks { job },
        0xab => Run { job, argv },
        0xac => Signal(signal),
        0xad => Written,
        0xae => Items { job, is_framed, deaths_max },
        0xaf => PutResult { job, subtask, attempt, uid, bytes; from: Text<64> },
    }
    struct WantedResult { subtask, attempt, at, meta }
    enum ToData: u8, "message" {
        0xb0 => Result { index, dtype, layout, values_per_cell, bytes, piece: Piece },
        0xb1 => Piece(bytes: Piece),
        0xb2 => NoResult { index, why: Reason },
        0xb3 => Done,
        0xb4 => Copies(copies: List<Wire, COPIES_MAX>),
        0xb5 => Length(length),
        0xb6 => PassedOn { failed: Failures },
        0xb7 => No(why: Reason),
        0xb8 => Backtrace(backtrace),
        0xb9 => Errors(bytes: Piece),
        0xba => Written,
        0xbb => Exited(status),
    }
    struct Backtrace {
        rank, subtask, pid, program: FrameText, is_main, frames: List<FrameText, FRAMES_MAX>, error: FrameText,
    }
    enum FromRelayed: u8, "message" { 0xc0 => Connect { address: Text<{ relay::ADDRESS_BYTES_MAX }> } }
    enum ToRelayed: u8, "message" { 0xd0 => Opened, 0xd1 => Refused { text: Text<{ relay::TEXT_BYTES_MAX }> } }
}

/// A starter's frame at the end of a body. Only frames about streams pass between peers.
struct Frame;

impl Frame {
    fn read<T>(
        r: &mut Reader<'_>,
        decode: impl FnOnce(u8, &[u8]) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        let mut buffer = FrameBuffer::default();
        buffer.push(r.raw(r.rest().len())?);
        let (kind, body) = buffer.next_frame()?.ok_or(DecodeError::Short)?;
        decode(kind, body)
    }
}

layout!(Frame: Output, 5, |output, w| output.encode(&mut w.bytes), |r| Self::read(r, Output::decode));
layout!(Frame: ToStarter, 5, |input, w| input.encode(&mut w.bytes), |r| match Self::read(r, ToStarter::decode)? {
    input @ ToStarter::Input { .. } => Ok(input),
    _ => Err(DecodeError::Unknown("input")),
});
layout!(Frame: FromStarter, 5, |want, w| want.encode(&mut w.bytes), |r| match Self::read(r, FromStarter::decode)? {
    want @ FromStarter::WantInput { .. } => Ok(want),
    _ => Err(DecodeError::Unknown("wish for input")),
});

struct FileName;
layout!(FileName: String, 4, |name, w| Wire::put(name, w), |r| {
    Some(Text::<255>::get(r)?).filter(|name| files::is_name(name)).ok_or(DecodeError::Impossible("name of a file"))
});

/// Layout of (node, reason) pairs: all nodes, then all reasons.
struct Failures;
layout!(Failures: Vec<(String, String)>, 8,
|failed, w| Wire::put(&failed.iter().cloned().unzip::<_, _, Vec<_>, Vec<_>>(), w),
|r| {
    let (names, reasons) = (List::<NodeName, BELOW_MAX>::get(r)?, List::<Reason>::get(r)?);
    if names.len() != reasons.len() {
        return Err(DecodeError::Impossible("number of items"));
    }
    Ok(names.into_iter().zip(reasons).collect())
});
