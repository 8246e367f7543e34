//! The layouts of what a scheduler and a node keep on disk (docs/formats/journal-format.md). They are described apart from the
//! messages that carry the same types, so that a change of a message changes no file. A change here needs a new
//! version of the file: `dcsched/tests/formats/stored_bytes.rs` has the golden bytes.

use crate::cluster::RunId;
use crate::cluster::control::RebootOptions;
use crate::cluster::cron::{CronEntry, CronOverlap, CronTable};
use crate::cluster::definitions::{DefinitionChange, SiteDefinitions};
use crate::cluster::query::accounting::{AccountingEntry, AccountingRow};
use crate::cluster::query::history::JobHistoryRecords;
use crate::cluster::script_run::{DONE_STEP_DETAILS_BYTES_MAX, DoneStep};
use crate::cluster::{
    AccountUsage, After, AllocationRequest, AnnotationText, Change, DependencyKindLayout, Hold,
    JobAnnotations, JobState, LabelLayout, MailEventsLayout, MemoryRequest, NodeRequest, OwnAllocationLayout,
    PolicyChange, PolicyRequest, ResourceRequest, SchedulerPosition, SchedulingInfo, ShapeRequest,
    StepRequest, WaitFlagsLayout, Waits,
};
use crate::codec::{
    BoundedList, BoundedText, ByteFormat, ByteLayout, ByteReader, ByteWriter, DecodeError, FlaggedOption,
    LengthPrefixed, ZeroIsNone,
};
use crate::job::{Array, JobOptions};
use crate::usage::{UsageSeries, UsageTotals};
use crate::wire::fields::sent_as_stored;
use crate::{
    Adjustment, CpuSet, GresCounts, GresDevice, JobEndState, LaunchStage, ProcessLimits, RebalanceReason,
    layout, layouts,
};
use std::sync::Arc;

/// The on-disk encoding of values, which never changes once released.
pub struct StoredFormat;

impl ByteFormat for StoredFormat {}

type NodeNames = BoundedList<BoundedText<64>>;
type CronText = BoundedText<{ 64 << 10 }>;

layouts! { StoredFormat;
    struct NodeRequest { nodes_min, nodes_max, ranks_per_node, only: NodeNames, except: NodeNames, exclusive }
    struct AllocationRequest { nodes, cores, resources, time_limit_ns }
    struct ResourceRequest {
        nodes, time_limit_ns, detached, keep_dirs, inputs;
        allocation: ZeroIsNone<StoredFormat>, resume_state, own_allocation: OwnAllocationLayout<StoredFormat>, waits, scheduling,
        no_requeue | priority | task_time_s,
        policy, annotations, step, no_kill, array_task, shape, step_layout, time_min_ns, continues_in_rerun, ranks_max,
        allows_moves, first_task_number, nearness, nice, top_rank, tmp_bytes,
    }
    struct StepRequest { task, overlaps, plane, resources, gpu_masks, mem_bytes, number, cpus, devices }
    struct PolicyRequest {
        constraint, qos: LabelLayout, reservation: LabelLayout, licenses, queues: BoundedList<LabelLayout, 16>, has_default_time, array_lanes,
    }
    struct PolicyChange {
        constraint, qos: FlaggedOption<LabelLayout>, reservation: FlaggedOption<LabelLayout>, licenses, queues: FlaggedOption<BoundedList<LabelLayout, 16>>,
        has_default_time: BeforeUnusedCount,
    }
    struct JobAnnotations { comment: AnnotationText, wckey: AnnotationText, command: AnnotationText, mail_user: AnnotationText, mail_on: MailEventsLayout }
    struct SchedulingInfo {
        queue: LabelLayout, account: LabelLayout, submitted, kernel, subtasks, cores, cores_min, mem_bytes, cells, longest,
    }
    struct Waits {
        is_singleton | is_requeued | held | awaits_resume | is_any | stays | begin_ns: WaitFlagsLayout,
        after: BoundedList<StoredFormat, 10_000>,
    }
    struct After { when | task | delay_min: DependencyKindLayout, job }
    enum Hold: u8, "hold" { 0 => No, 1 => ByUser, 2 => ByOperator }
    struct Change {
        requeue, held, begin_ns, others, time_limit_ns, name: FlaggedOption<BoundedText<1024>>, ticket; priority | task_time_s,
        policy, tasks, ranks_max, memory, size, no_requeue, nice, top_rank,
    }
    struct UsageTotals { cpu_us, read_bytes, written_bytes, gpu_us, peak_bytes, rank_peak_bytes, gpu_peak_bytes }
    struct DoneStep { command, details: BoundedText<DONE_STEP_DETAILS_BYTES_MAX> }
    struct RunId { job, task }
    struct JobHistoryRecords { job_record, decisions, is_truncated, state, nodes }
    struct AccountUsage { at, recent_ms, total_ms }
    struct SchedulerPosition { history, run, record }
    struct RebalanceReason { imbalance_permille, gain_permille }
    struct Adjustment { mem_permille, mem_max_bytes, time_s }
    enum JobEndState: u8, "state of a job" {
        0 => Completed, 1 => Failed, 2 => Cancelled, 3 => Timeout, 4 => OutOfMemory, 5 => NodeFailed,
        6 => Preempted,
    }

    struct CronTable { text: CronText, entries }
    struct CronEntry {
        line, schedule: CronText, zone: CronText, command: CronText, overlap, catches_up,
        resource_request: LengthPrefixed<StoredFormat>, record,
    }
    enum CronOverlap: u8, "overlap" { 0 => Skip, 1 => Queue, 2 => Replace }
}

sent_as_stored!(
    ResourceRequest,
    SchedulingInfo,
    PolicyRequest,
    Change,
    CronTable,
    MemoryRequest,
    RebootOptions
);
sent_as_stored!(DefinitionChange, SiteDefinitions, ProcessLimits, UsageSeries, JobState, LaunchStage);
sent_as_stored!(Array, CpuSet, GresCounts, GresDevice);

/// The last field of a [`PolicyChange`]. An earlier release may have stored a number of lanes after it.
struct BeforeUnusedCount;
layout!(BeforeUnusedCount: Option<bool>, 2, |flag, w| StoredFormat::put(&(*flag, None::<u32>), w), |r| {
    let (flag, _): (_, Option<u32>) = StoredFormat::get(r)?;
    Ok(flag)
});

/// Flag in an accounting entry's stored `id`: the fields that were added after the first release follow the original
/// ones.
const ADDED_FIELDS_FLAG: u64 = 1 << 63;

layout!(StoredFormat: AccountingEntry, 8 * AccountingEntry::ORIGINAL_FIELD_COUNTS.0 + 4 * AccountingEntry::ORIGINAL_FIELD_COUNTS.1,
|entry, w| {
    if entry.has_added_fields() {
        AccountingEntry { id: entry.id | ADDED_FIELDS_FLAG, ..entry.clone() }.put_original_fields(w);
        entry.put_added_fields(w);
    } else {
        entry.put_original_fields(w);
    }
},
|r| {
    let mut entry = AccountingEntry::get_original_fields(r)?;
    if entry.id & ADDED_FIELDS_FLAG != 0 {
        entry.id ^= ADDED_FIELDS_FLAG;
        entry.get_added_fields(r)?;
    }
    Ok(entry)
});

impl ResourceRequest {
    /// Encodes the request in the on-disk format.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        StoredFormat::to_bytes(self)
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        StoredFormat::from_bytes(bytes)
    }

    /// Whether [`Self::convert_stored_array`] may have work to do, so that the job's record must be decoded for it.
    #[must_use]
    pub fn may_have_lanes(&self) -> bool {
        self.shape.is_none() && self.own_allocation.as_ref().is_some_and(|all| all.nodes.nodes_min > 1)
    }

    /// Gives each task of an array of an earlier release an allocation of its own. Such an array, if its tasks had
    /// several nodes, asked for one allocation with the nodes of several tasks, its *lanes*. Other jobs stay as they are.
    pub fn convert_stored_array(&mut self, options: &JobOptions) {
        let has_lanes = options.array.is_some() && self.may_have_lanes();
        let Some(all) = self.own_allocation.take_if(|_| has_lanes) else { return };
        let mut policy = self.policy().clone();
        let lanes = match std::mem::take(&mut policy.array_lanes) {
            0 => options.ranks.max(1),
            lanes => lanes,
        };
        self.policy = policy.into_shared();
        let mut of_task = Arc::unwrap_or_clone(all);
        of_task.nodes.nodes_min /= lanes;
        let shape = ShapeRequest::from_equal_nodes(&of_task, self.scheduling.mem_bytes);
        self.shape = Some(Arc::new(ShapeRequest { has_task_allocations: true, ..shape }));
        self.nodes = of_task.nodes;
        self.time_limit_ns = of_task.time_limit_ns;
        self.convert_stored_size();
    }

    /// An array with lanes needed the cores of them all to start, and the stored changes of it say so too. The cells of
    /// an array count each core of each task once, in every release.
    pub fn convert_stored_size(&mut self) {
        if self.has_task_allocations() {
            let size = &mut self.scheduling;
            let of_task = size.cells / u64::from(size.subtasks.max(1));
            size.cores_min = size.cores_min.min(u32::try_from(of_task).unwrap_or(u32::MAX));
        }
    }
}

impl CronTable {
    /// Appends the table in the on-disk format.
    pub fn encode(&self, w: &mut ByteWriter) {
        StoredFormat::put(self, w);
    }
}

impl SchedulerPosition {
    /// Appends the position in the on-disk format.
    pub fn encode(self, w: &mut ByteWriter) {
        StoredFormat::put(&self, w);
    }

    pub fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        StoredFormat::get(r)
    }
}
