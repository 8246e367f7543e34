//! The durable state of a cluster as bytes, for snapshots, and as text ordered by job and node number, for tests.

use crate::allocations::entry::AllocationEntry;
use crate::config::ClusterConfig;
use crate::jobs::entry::{JobEndInfo, JobEntry, ReplayedJobState};
use crate::jobs::live::{JobStateRef, LiveJob};
use crate::jobs::moves::MoveHistory;
use crate::jobs::records::{job_record_decoder, job_record_encoder};
use crate::jobs::script_steps::ScriptStepHistory;
use crate::tables::Tables;
use dc_job::job::{self, JobSpec};
use dc_model::cluster::ResourceRequest;
use dc_model::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError, LengthPrefixed};
use dc_model::stored::StoredFormat;
use dc_model::{JobId, NodeId, SegmentedBuffer, Tick};
use std::collections::BTreeMap;
use std::fmt::Write as _;

const SNAPSHOT_VERSION: u16 = 3;
/// Snapshot format without restores, incidents and shared bytes of job records.
const SNAPSHOT_VERSION_2: u16 = 2;
/// Snapshot format of the first release: without timestamps, end reasons and allocations.
const SNAPSHOT_VERSION_1: u16 = 1;

/// Writes when a job started and ended, and why.
fn write_job_times(w: &mut ByteWriter, entry: &JobEntry) {
    let state = entry.end.as_ref().and_then(|over| over.state);
    w.u8(u8::from(entry.started_at.is_some())
        | u8::from(entry.end.is_some()) << 1
        | u8::from(state.is_some()) << 2);
    state.iter().for_each(|state| StoredFormat::put(state, w));
    entry.started_at.iter().for_each(|at| w.u64(*at));
    if let Some(JobEndInfo { at, reason, .. }) = entry.end.as_deref() {
        w.u64(*at);
        w.bytes(reason.as_bytes());
    }
}

fn read_job_times(r: &mut ByteReader<'_>) -> Result<(Option<Tick>, Option<Box<JobEndInfo>>), DecodeError> {
    let bits = r.u8()?;
    if bits > 7 {
        return Err(DecodeError::Invalid("times of a job"));
    }
    let state = if bits & 4 != 0 { Some(StoredFormat::get(r)?) } else { None };
    let started_at = if bits & 1 != 0 { Some(r.u64()?) } else { None };
    let over = if bits & 2 != 0 {
        Some(Box::new(JobEndInfo { at: r.u64()?, reason: StoredFormat::get(r)?, state }))
    } else {
        None
    };
    Ok((started_at, over))
}

fn job_state(entry: &JobEntry) -> Option<JobStateRef<'_>> {
    match &entry.replayed {
        None => entry.live.state(),
        Some(ReplayedJobState::Unfinished(open)) => Some(JobStateRef::Unfinished(&open.1)),
        Some(ReplayedJobState::Archived(past)) => Some(JobStateRef::Archived(past)),
    }
}

impl Tables {
    /// Encodes a snapshot of the cluster's durable state after all records so far. Large job
    /// records are shared and not copied.
    #[must_use]
    pub fn snapshot(&self) -> SegmentedBuffer {
        let mut state = SegmentedBuffer::new();
        let w = state.writer();
        w.u16(SNAPSHOT_VERSION);
        w.u64(self.durable.last_job.0);
        w.u32(self.durable.last_node.0);
        w.u64(self.durable.lease_ns);
        let (boot, offset_ns) = self.durable.axis.unwrap_or_default();
        w.raw(&boot);
        w.u64(offset_ns);
        StoredFormat::put(&self.durable.history, w);
        w.u64(self.durable.last_job_at_restore.0);
        StoredFormat::put(&self.durable.nodes, w);
        w.u32(self.jobs.count() as u32);
        let mut put_record = job_record_encoder();
        for (id, entry) in self.jobs.iter() {
            let w = state.writer();
            StoredFormat::put(&((id, entry.uuid), (entry.key, entry.uid)), w);
            LengthPrefixed::<StoredFormat>::put(&entry.resource_request, w);
            put_record(&mut state, &entry.record);
            write_job_times(state.writer(), entry);
            let of_job = job_state(entry);
            let w = state.writer();
            StoredFormat::put(&entry.incidents, w);
            w.u8(u8::from(of_job.is_some()));
            match of_job {
                Some(JobStateRef::Unfinished(durable)) => durable.encode(w),
                Some(JobStateRef::Archived(past)) => state.push(past.bytes()),
                None => {}
            }
        }
        // The map is written entry by entry, which keeps the segments of the buffer short.
        state.writer().u32(self.durable.allocations.len() as u32);
        for (id, entry) in &self.durable.allocations {
            StoredFormat::put(id, state.writer());
            StoredFormat::put(entry, state.writer());
        }
        let task_numbers_end = self.durable.task_numbers.latest_end();
        let has_tasks = task_numbers_end > 0 || !self.durable.tasks.is_empty();
        let has_control = self.durable.control != Default::default() || has_tasks;
        let has_periods = !self.durable.history.periods.is_empty() || has_control;
        let has_task_holdings = !self.durable.task_holdings.is_empty() || has_periods;
        let has_axis_check = self.durable.axis_check != Default::default() || has_task_holdings;
        if !self.durable.history.gpu_ms.is_empty() || has_axis_check {
            StoredFormat::put(&self.durable.history.gpu_ms, state.writer());
        }
        if has_axis_check {
            StoredFormat::put(&self.durable.axis_check, state.writer());
        }
        if has_task_holdings {
            StoredFormat::put(&self.durable.task_holdings, state.writer());
        }
        if has_periods {
            StoredFormat::put(&self.durable.history.periods, state.writer());
        }
        if has_control {
            StoredFormat::put(&self.durable.control, state.writer());
        }
        if has_tasks {
            state.writer().u64(task_numbers_end);
            StoredFormat::put(&self.durable.tasks, state.writer());
        }
        state
    }

    /// Decodes a snapshot. Apply later records with [`Self::apply_record`]. `spec` decodes a submitted job.
    ///
    /// # Errors
    /// When the bytes are invalid or of another version, or a job's record and its state do not match.
    pub fn from_snapshot(
        config: ClusterConfig,
        bytes: &[u8],
        spec: &mut dyn FnMut(&ResourceRequest, &[u8]) -> Option<JobSpec>,
    ) -> Result<Self, DecodeError> {
        let mut tables = Self { config, ..Self::default() };
        if bytes.is_empty() {
            return Ok(tables);
        }
        let r = &mut ByteReader::new(bytes);
        let version = r.u16()?;
        if !(SNAPSHOT_VERSION_1..=SNAPSHOT_VERSION).contains(&version) {
            return Err(DecodeError::Unknown("version of a cluster's state"));
        }
        let last_job = JobId(r.u64()?);
        let last_node = NodeId(r.u32()?);
        tables.durable.lease_ns = r.u64()?;
        if version > SNAPSHOT_VERSION_1 {
            let axis = (r.array()?, r.u64()?);
            tables.durable.axis = (axis != Default::default()).then_some(axis);
            tables.durable.history = StoredFormat::get(r)?;
        }
        if version > SNAPSHOT_VERSION_2 {
            tables.durable.last_job_at_restore = JobId(r.u64()?);
        }
        for _ in 0..r.count(13)? {
            let id = NodeId(r.u32()?);
            let node_record = StoredFormat::get(r)?;
            if id > last_node {
                return Err(DecodeError::Invalid("node"));
            }
            tables.durable.insert_node(id, node_record);
        }
        let mut get_record = job_record_decoder();
        for _ in 0..r.count(54)? {
            let ((id, uuid), (key, uid)): ((JobId, _), _) = StoredFormat::get(r)?;
            let mut resource_request: Box<ResourceRequest> = LengthPrefixed::<StoredFormat>::get(r)?;
            let record = if version > SNAPSHOT_VERSION_2 {
                get_record(r)?
            } else {
                tables.durable.record_bases.store(uid, r.bytes()?.into())
            };
            if resource_request.may_have_lanes()
                && let Some(spec) = spec(&resource_request, &record.bytes())
            {
                resource_request.convert_stored_array(&spec.options);
            }
            let (started_at, end) =
                if version > SNAPSHOT_VERSION_1 { read_job_times(r)? } else { (None, None) };
            let incidents = if version > SNAPSHOT_VERSION_2 { StoredFormat::get(r)? } else { None };
            let state = if r.bool()? { Some(job::DurableJobState::decode(r)?) } else { None };
            let past = state.as_ref().and_then(job::ArchivedJobState::from_durable);
            let replayed = match state {
                None => None,
                // A job that has ended decides nothing more, and its record is not decoded.
                Some(_) if past.is_some() => past.map(ReplayedJobState::Archived),
                Some(state) => {
                    let spec =
                        spec(&resource_request, &record.bytes()).ok_or(DecodeError::Invalid("job record"))?;
                    if spec.needs.len() != state.first_subtask_count()
                        || spec.is_gang() != state.gang.is_some()
                    {
                        return Err(DecodeError::Invalid("state of a job"));
                    }
                    Some(ReplayedJobState::Unfinished(Box::new((spec, state))))
                }
            };
            if id > last_job {
                return Err(DecodeError::Invalid("number of a job"));
            }
            let kind = tables.kind_of(&resource_request);
            tables.insert_job(
                id,
                JobEntry {
                    uuid,
                    key,
                    uid,
                    kind,
                    resource_request,
                    record,
                    incidents,
                    started_at,
                    end,
                    replayed,
                    live: LiveJob::undecoded(),
                },
            );
        }
        if version > SNAPSHOT_VERSION_1 {
            let allocations: BTreeMap<JobId, Box<AllocationEntry>> = StoredFormat::get(r)?;
            for (id, entry) in allocations {
                tables.durable.insert_allocation(id, entry);
            }
        }
        tables.durable.history.gpu_ms = r.read_if_remaining(StoredFormat::get)?.unwrap_or_default();
        tables.durable.axis_check = r.read_if_remaining(StoredFormat::get)?.unwrap_or_default();
        tables.durable.task_holdings = r.read_if_remaining(StoredFormat::get)?.unwrap_or_default();
        tables.durable.history.periods = r.read_if_remaining(StoredFormat::get)?.unwrap_or_default();
        tables.durable.control = r.read_if_remaining(StoredFormat::get)?.unwrap_or_default();
        let task_numbers_end = r.read_if_remaining(StoredFormat::get)?.unwrap_or(0);
        tables.durable.task_numbers.set_latest_end(task_numbers_end);
        tables.durable.tasks = r.read_if_remaining(StoredFormat::get)?.unwrap_or_default();
        if tables
            .durable
            .control
            .reboots
            .keys()
            .chain(tables.durable.control.power.keys())
            .any(|it| !tables.durable.nodes.contains_key(it))
        {
            return Err(DecodeError::Invalid("node"));
        }
        r.expect_end()?;
        tables.durable.last_job = last_job;
        tables.durable.last_node = last_node;
        Ok(tables)
    }

    /// The durable state as text, for comparison in tests.
    #[must_use]
    pub fn projection(&self) -> String {
        let mut text = format!(
            "last job {} node {} lease {}\n",
            self.durable.last_job, self.durable.last_node, self.durable.lease_ns
        );
        for (id, node_record) in &self.durable.nodes {
            let _ = writeln!(
                text,
                "node {id} {}",
                format!("{node_record:?}").replace(", size: None", "").replace(", moves_jobs: false", "")
            );
        }
        text += &self.durable.history.projection();
        if self.durable.axis_check != Default::default() {
            let _ = writeln!(text, "{:?}", self.durable.axis_check);
        }
        if self.durable.control != Default::default() {
            let _ = writeln!(text, "{:?}", self.durable.control);
        }
        if !self.durable.tasks.is_empty() {
            let _ = writeln!(text, "{:?}", self.durable.tasks);
        }
        for (id, allocation) in &self.durable.allocations {
            let fields = format!("{allocation:?}").replace(" shares: {}, shape_nodes: None,", "");
            let _ = writeln!(text, "allocation {id} {fields}");
        }
        for (task, holdings) in &self.durable.task_holdings {
            let _ = writeln!(text, "task {task:?} {holdings:?}");
        }
        for (id, entry) in self.jobs.iter() {
            let _ = writeln!(text, "job {id} {:?} {:?} {}", entry.uuid, entry.key, entry.uid);
            let _ = writeln!(text, "began {:?} over {:?}", entry.started_at, entry.end);
            let no_moves = format!(", moves: {:?}", MoveHistory::NONE);
            let no_steps = format!(", steps: {:?}", ScriptStepHistory::NONE);
            if let Some(incidents) = &entry.incidents {
                text += &format!("{incidents:?}\n").replace(&no_moves, "").replace(&no_steps, "");
            }
            match job_state(entry) {
                Some(JobStateRef::Unfinished(durable)) => text += &durable.projection(),
                Some(JobStateRef::Archived(past)) => {
                    text += &past.decode().map(|it| it.projection()).unwrap_or_default()
                }
                None => {}
            }
        }
        text
    }
}
