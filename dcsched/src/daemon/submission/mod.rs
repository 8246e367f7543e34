//! Validates a submission and converts it for the core. It is decoded once, and every length is checked before anything
//! is stored, so that an accepted job never needs a message too long for the wire.

pub(super) mod background_validation;
mod runtime_estimate;

use crate::daemon::jobs::job_cache::DecodedJob;
use crate::daemon::jobs::spec::spec_from_record;
use crate::daemon::nodes::hello::{HelloSettings, ScriptMemoryLimit, encode_starter_hello};
use dc_model::cluster::{MemoryRequest, ResourceRequest};
use dc_model::job::{JobRecord, RunInputs};
use dc_model::node::gres::GPU_KIND;
use dc_model::syntax::size;
use dc_model::{JobUuid, Subtask};
use dc_spool::header::{HeaderError, RecordFileHeader, RecordFileKind};
use dcsched_core::cluster::{
    ArrayTaskNeed, Cluster, DecodedSubmission, JobSubmission, ShapeRules, is_large_job,
};
use dcsched_core::cluster::{complete_shape, subtask_memory_rules};
use runtime_estimate::runtime_estimate_key;
use std::path::Path;
use std::sync::Arc;

const NAME_BYTES_MAX: usize = 1024;
/// Linux's limit on the length of a path.
const PATH_BYTES_MAX: usize = 4096;
/// Limit on the total size of one subtask's arguments.
const ARGS_BYTES_MAX: usize = 4 << 20;
/// Limit on the encoded `RunInputs`.
const RUN_INPUTS_BYTES_MAX: usize = 64 << 10;
/// Bytes allowed for the fields of a `ToNode::Open` message other than the job record and the starter's `Hello`.
const OPEN_MESSAGE_OVERHEAD_BYTES: usize = 4096;
/// Limit on the size of the `ToNode::Open` message, which has a node start a job's starter.
const OPEN_MESSAGE_BYTES_MAX: usize = 15 << 20;
/// Limit on node names in a request; there are never so many nodes.
const NODE_NAMES_MAX: usize = 65_536;

/// Job records up to this size are decoded in the event loop; larger ones in the background.
const INLINE_DECODE_BYTES_MAX: usize = 64 << 10;

/// A submission as received from the client.
#[derive(Debug)]
pub struct RawSubmission {
    pub uid: u32,
    pub key: [u8; 16],
    pub wants: Box<ResourceRequest>,
    pub record: Vec<u8>,
    /// What the scheduler writes into the record's subtasks.
    pub needs: QueueNeeds,
    pub remarks: SubmissionRemarks,
}

/// Messages for the user beside the core's answer to a submission.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SubmissionRemarks {
    pub warning: Option<String>,
    pub refusal_suffix: String,
}

impl SubmissionRemarks {
    pub fn add_warning(&mut self, warning: Option<String>) {
        let Some(warning) = warning else { return };
        self.warning = match self.warning.take() {
            Some(earlier) => Some(format!("{earlier}; {warning}")),
            None => Some(warning),
        };
    }
}

/// The needs of a job's subtasks that follow from its queue.
#[derive(Default, Debug)]
pub struct QueueNeeds {
    /// Set for an array with a shape.
    pub of_array_task: Option<ArrayTaskNeed>,
    /// For the subtasks of any other job that ask for no memory.
    pub memory_rules: ShapeRules,
}

impl RawSubmission {
    #[must_use]
    pub fn new(uid: u32, key: [u8; 16], wants: Box<ResourceRequest>, record: Vec<u8>) -> Self {
        Self { uid, key, wants, record, needs: QueueNeeds::default(), remarks: SubmissionRemarks::default() }
    }

    pub fn apply_queue_defaults(&mut self, core: &Cluster) {
        self.needs.of_array_task = complete_shape(core.tables(), self.uid, &mut self.wants);
        self.needs.memory_rules = subtask_memory_rules(core.tables(), self.uid, &self.wants);
    }
}

impl QueueNeeds {
    /// Writes the needs into a job record. Returns whether it has changed.
    fn apply_to(&self, record: &mut JobRecord) -> bool {
        let gpus = u64::from(record.options.resources.get(GPU_KIND).unwrap_or(0));
        let default_bytes = |subtask: &Subtask| match self.memory_rules.default_memory(gpus > 0) {
            MemoryRequest::PerCpu(bytes) => bytes.saturating_mul(subtask.cores.max(1).into()),
            MemoryRequest::PerGpu(bytes) => bytes.saturating_mul(gpus),
            // A rank is no node.
            _ => 0,
        };
        let change = |subtask: Subtask| match &self.of_array_task {
            Some(need) => Subtask { cores: need.cores, mem_bytes: need.mem_bytes, ..subtask },
            None if subtask.mem_bytes == 0 => Subtask { mem_bytes: default_bytes(&subtask), ..subtask },
            None => subtask,
        };
        if self.of_array_task.is_none()
            && record.subtasks.iter().take(1).all(|first| default_bytes(first) == 0)
        {
            return false;
        }
        record.subtasks = std::mem::take(&mut record.subtasks).map(change);
        if let Some(need) = &self.of_array_task {
            record.options.cores = need.cores;
        }
        true
    }
}

/// A submission that has passed validation.
#[derive(Debug)]
pub struct ValidatedSubmission {
    pub submission: JobSubmission,
    /// The job's record and inputs, for its launches.
    pub described: DecodedJob,
    pub remarks: SubmissionRemarks,
}

/// Decodes a job record, unless it is large in bytes or subtasks.
#[must_use]
pub fn decode_job_record_if_small(bytes: &[u8]) -> Option<Result<JobRecord, HeaderError>> {
    if bytes.len() > INLINE_DECODE_BYTES_MAX {
        return None;
    }
    match dc_spool::job::decode(bytes) {
        Ok(record) if is_large_job(record.subtasks.len() as usize) => None,
        decoded => Some(decoded),
    }
}

/// The UUID of a job record, from its header alone.
#[must_use]
pub fn peek_job_uuid(bytes: &[u8]) -> Option<JobUuid> {
    RecordFileHeader::decode(RecordFileKind::Job, bytes).ok().map(|(header, ..)| header.job)
}

/// The limits that a job submission is validated against, and its default task time limit.
#[derive(Clone, Copy, Debug)]
pub struct SubmissionLimits {
    /// The longest record, in bytes.
    pub bytes_max: usize,
    /// Subtasks still available under the cluster's limit.
    pub subtasks_left: u64,
    /// The most subtasks of one user. The core applies this limit too, but only after the job was built.
    pub user_subtasks_max: Option<u64>,
    /// The time limit for the tasks of an array that has none.
    pub task_time_s: Option<u32>,
}

/// Checks the number of subtasks against the limit; an error is one line.
pub fn check_subtask_count(subtasks: u64, limits: SubmissionLimits) -> Result<(), String> {
    if let Some(max) = limits.user_subtasks_max.filter(|max| subtasks > *max) {
        return Err(format!(
            "the job needs {subtasks} subtasks, and a user may have {max} subtasks (limits.subtasks in dc.toml): \
             submit a smaller one"
        ));
    }
    if subtasks <= limits.subtasks_left {
        return Ok(());
    }
    Err(format!(
        "the job has {subtasks} subtasks, and the scheduler has room for only {} more \
         (scheduler.subtasks_max in dc.toml): submit a smaller one, or try again when others have ended",
        limits.subtasks_left
    ))
}

/// Validates a job submission and its decoded record. `is_known` tells whether a job with that UUID already exists. An
/// error is one line.
pub fn validate_submission(
    limits: SubmissionLimits,
    sent: RawSubmission,
    record: Result<JobRecord, HeaderError>,
    is_known: impl FnOnce(JobUuid) -> bool,
) -> Result<ValidatedSubmission, String> {
    let RawSubmission { uid, key, wants: mut resource_request, record: mut bytes, mut needs, mut remarks } =
        sent;
    if bytes.len() > limits.bytes_max {
        let has = size::format_size(bytes.len() as u64);
        let most = size::format_size(limits.bytes_max as u64);
        return Err(format!(
            "the job's subtasks, arguments and environment take {has}, and this scheduler takes {most}: submit the list \
             in parts, have the kernel read long arguments from a file by its DC_SUBTASK, or ask for a higher \
             submit_bytes_max in the scheduler's dc.toml"
        ));
    }
    let mut record = record.map_err(|error| {
        format!(
            "the job record cannot be read: {error}; submit it with the commands of the scheduler's release"
        )
    })?;
    // A resubmission of a known job gets its old answer, regardless of the limit.
    check_subtask_count(u64::from(record.subtasks.len()), limits)
        .or_else(|why| if is_known(record.uuid) { Ok(()) } else { Err(why) })?;
    let gets_time = limits.task_time_s.is_some()
        && record.options.array.is_some()
        && record.options.failure.subtask_time_s.is_none();
    if gets_time {
        record.options.failure.subtask_time_s = limits.task_time_s;
    }
    // The crontabs of earlier releases keep their requests as they were installed, with the memory only in the record.
    if resource_request.may_have_lanes()
        && let Some(task) = record.subtasks.iter().next()
    {
        resource_request.scheduling.mem_bytes = task.mem_bytes;
        resource_request.convert_stored_array(&record.options);
    }
    if resource_request.has_task_allocations() {
        // The record of such an array, or of a resumed one, may name the cores and memory that allocations give.
        needs.of_array_task = Some(ArrayTaskNeed { cores: 1, mem_bytes: 0 });
    }
    let gets_needs = needs.apply_to(&mut record);
    if gets_needs || gets_time {
        bytes = dc_spool::job::encode(&record);
    }
    if gets_needs && needs.of_array_task.is_none() && resource_request.policy().queues.len() > 1 {
        remarks.refusal_suffix +=
            "; without --mem, its ranks get the first memory_default of its queues in all of them";
    }
    check_job_record_lengths(&record)?;
    let lists =
        resource_request.own_allocation.iter().map(|holds| &holds.nodes).chain([&resource_request.nodes]);
    let names: usize = lists.map(|nodes| nodes.only.len() + nodes.except.len()).sum();
    if resource_request.inputs.len() > RUN_INPUTS_BYTES_MAX || names > NODE_NAMES_MAX {
        return Err(
            "the job's resource request is too long: name fewer nodes with -w and -x, or fewer jobs with -d"
                .to_owned(),
        );
    }
    let inputs = RunInputs::decode(&resource_request.inputs)
        .map_err(|error| format!("the job's launch options cannot be read: {error}"))?;
    if record.options.mpi.is_some() && inputs.launcher.is_none() {
        return Err("an MPI job came without a launcher: submit it with the dcrun of this version".to_owned());
    }
    // An `Open` repeats no field of the record or the inputs more than a few times, so it always fits for a small
    // record.
    if bytes.len() > INLINE_DECODE_BYTES_MAX {
        check_open_message_size(&record, &inputs)?;
    }
    let spec = spec_from_record(&resource_request, &record)
        .ok_or("the job's saved state is invalid, so it cannot be resumed")?;
    resource_request.scheduling.kernel = runtime_estimate_key(uid, &resource_request, &record);
    let uuid = record.uuid;
    let decoded = DecodedSubmission::from_spec(spec);
    let submission = JobSubmission { uuid, key, uid, resource_request, record: Arc::from(bytes), decoded };
    Ok(ValidatedSubmission { submission, described: DecodedJob { record, inputs }, remarks })
}

fn check_open_message_size(record: &JobRecord, inputs: &RunInputs) -> Result<(), String> {
    let hello_bytes =
        encode_starter_hello(record, inputs, false, None, ScriptMemoryLimit::None, HelloSettings::default())
            .len();
    let open_bytes = dc_spool::job::encode(&record.abridged_for_node()).len() + hello_bytes;
    if open_bytes + OPEN_MESSAGE_OVERHEAD_BYTES > OPEN_MESSAGE_BYTES_MAX {
        return Err(format!(
            "the job's environment takes {open_bytes} bytes, and at most {OPEN_MESSAGE_BYTES_MAX} can be sent to nodes: unset long variables"
        ));
    }
    Ok(())
}

fn check_job_record_lengths(record: &JobRecord) -> Result<(), String> {
    let too_long = |what: &str, bytes: usize, max: usize| {
        if bytes > max {
            Err(format!("{what} has {bytes} bytes; the limit is {max}: shorten it"))
        } else {
            Ok(())
        }
    };
    let path = |path: &Path| path.as_os_str().len();
    too_long("the job's name", record.name.len(), NAME_BYTES_MAX)?;
    too_long("the kernel's path", path(&record.kernel.path), PATH_BYTES_MAX)?;
    too_long("the working directory", path(&record.cwd), PATH_BYTES_MAX)?;
    if let Some(domain) = &record.domain {
        too_long("the domain's path", path(&domain.file.path), PATH_BYTES_MAX)?;
    }
    let mut all = 0;
    for subtask in record.subtasks.iter() {
        let bytes = subtask.args.iter().map(|arg| arg.len() + 4).sum::<usize>();
        too_long("a subtask's list of arguments", bytes, ARGS_BYTES_MAX)?;
        all += bytes;
    }
    if record.options.mpi.is_some() {
        // A gang is launched by one message.
        too_long("all arguments of an MPI job together", all, ARGS_BYTES_MAX)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
