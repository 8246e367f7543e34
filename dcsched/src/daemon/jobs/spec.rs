//! Builds the core's spec of a job from its record, at its submission and in a replay.

use dc_job::job::JobSpec;
use dc_model::Topology;
use dc_model::cluster::ResourceRequest;
use dc_model::job::JobRecord;

/// Returns a topology without cores, for a job's spec. A job on a cluster learns its cores later, one node share at a
/// time.
fn empty_topology() -> Topology {
    Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() }
}

/// Builds the core's job spec. Returns `None` if the state to resume from does not belong to the job.
#[must_use]
pub fn spec_from_record(wants: &ResourceRequest, record: &JobRecord) -> Option<JobSpec> {
    JobSpec::from_record(record, empty_topology()).resuming_from(&wants.resume_state).ok()
}

/// Builds the core's job spec from an encoded job record. Returns `None` if the bytes are not a job record.
#[must_use]
pub fn spec_from_bytes(wants: &ResourceRequest, bytes: &[u8]) -> Option<JobSpec> {
    let mut record = dc_spool::job::decode_resource_needs(bytes).ok()?;
    // The options of restart files tell which nodes are too old for the job. They are stored in its environment.
    if record.options.failure.has_restart_files {
        let whole = dc_spool::job::decode(bytes).ok()?;
        record.options.node.restart_files = whole.options.node.restart_files;
    }
    spec_from_record(wants, &record)
}
