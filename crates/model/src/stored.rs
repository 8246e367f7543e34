//! The layouts of what a scheduler and a node keep on disk (docs/formats/journal-format.md). They are described apart from the
//! messages that carry the same types, so that a change of a message changes no file. A change here needs a new
//! version of the file: `dcsched/tests/formats/stored_bytes.rs` has the golden bytes.

use crate::cluster::StepWants;
use crate::cluster::books::{Entry as BookEntry, Row};
use crate::cluster::cron::{Entry, Overlap, Table};
use crate::cluster::{
    After, AllocationWants, Change, Condition, Consumed, Hold, Holds, Label, MailBits, NodeWants, Note,
    Notes, PolicyChange, PolicyWants, Position, Ticket, WaitFlags, Waits, Wants,
};
use crate::codec::{DecodeError, Delimited, Format, Layout, List, Opt, Reader, Text, Writer, ZeroIsNone};
use crate::{Adjustment, EndState, layout, layouts};

/// The on-disk encoding of values, which never changes once released.
pub struct Stored;

impl Format for Stored {}

type NodeNames = List<Text<64>>;
type CronText = Text<{ 64 << 10 }>;

layouts! { Stored;
    struct NodeWants { nodes_min, nodes_max, ranks_per_node, only: NodeNames, except: NodeNames, exclusive }
    struct AllocationWants { nodes, cores, resources, time_limit_ns }
    struct Wants {
        nodes, time_limit_ns, detached, keep, inputs;
        allocation: ZeroIsNone<Stored>, state, holds: Holds<Stored>, waits, ticket,
        no_requeue | priority | task_time_s,
        policy, notes, step, no_kill, array_task,
    }
    struct StepWants { task, overlaps, plane, resources, gpu_masks, mem_bytes, number, cpus, devices }
    struct PolicyWants {
        constraint, qos: Label, reservation: Label, licenses, queues: List<Label, 16>, has_default_time, array_lanes,
    }
    struct PolicyChange {
        constraint, qos: Opt<Label>, reservation: Opt<Label>, licenses, queues: Opt<List<Label, 16>>,
        has_default_time, array_lanes,
    }
    struct Notes { comment: Note, wckey: Note, command: Note, mail_user: Note, mail_on: MailBits }
    struct Ticket {
        queue: Label, account: Label, submitted, kernel, subtasks, cores, cores_min, mem_bytes, cells, longest,
    }
    struct Waits {
        is_singleton | is_requeued | held | awaits_resume | is_any | stays | begin_ns: WaitFlags,
        after: List<Stored, 10_000>,
    }
    struct After { when | task | delay_min: Condition, job }
    enum Hold: u8, "hold" { 0 => No, 1 => ByUser, 2 => ByOperator }
    struct Change {
        requeue, held, begin_ns, others, time_limit_ns, name: Opt<Text<1024>>, ticket; priority | task_time_s,
        policy, tasks,
    }
    struct Consumed { at, recent_ms, total_ms }
    struct Position { history, run, record }
    struct Adjustment { mem_permille, mem_max_bytes, time_s }
    enum EndState: u8, "state of a job" {
        0 => Completed, 1 => Failed, 2 => Cancelled, 3 => Timeout, 4 => OutOfMemory, 5 => NodeFailed,
        6 => Preempted,
    }

    struct Table { text: CronText, entries }
    struct Entry {
        line, schedule: CronText, zone: CronText, command: CronText, overlap, catches_up,
        wants: Delimited<Stored>, record,
    }
    enum Overlap: u8, "overlap" { 0 => Skip, 1 => Queue, 2 => Replace }
}

/// Set in an accounting entry's stored `id` if the added fields follow the original ones.
const HAS_ADDED: u64 = 1 << 63;

layout!(Stored: BookEntry, 8 * BookEntry::FIRST.0 + 4 * BookEntry::FIRST.1,
|entry, w| {
    if entry.has_added() {
        BookEntry { id: entry.id | HAS_ADDED, ..entry.clone() }.put_first(w);
        entry.put_added(w);
    } else {
        entry.put_first(w);
    }
},
|r| {
    let mut entry = BookEntry::get_first(r)?;
    if entry.id & HAS_ADDED != 0 {
        entry.id ^= HAS_ADDED;
        entry.get_added(r)?;
    }
    Ok(entry)
});

impl Wants {
    /// Encodes the request in the on-disk format.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        Stored::to_bytes(self)
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        Stored::from_bytes(bytes)
    }
}

impl Table {
    /// Appends the table in the on-disk format.
    pub fn encode(&self, w: &mut Writer) {
        Stored::put(self, w);
    }
}

impl Position {
    /// Appends the position in the on-disk format.
    pub fn encode(self, w: &mut Writer) {
        Stored::put(&self, w);
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Stored::get(r)
    }
}
