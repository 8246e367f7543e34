//! The file in which a dcd that is stopped tells the next one about its jobs, for starters that cannot answer then.

use dc_model::JobUuid;
use dc_model::cluster::node::HeldAttempt;
use dc_model::codec::ByteLayout;
use dc_model::wire::WireFormat;
use std::collections::BTreeMap;
use std::path::Path;

/// The name has the protocol version, because the file has the layout of a message.
const FILE_NAME: &str = "handover-8";

/// Each job with its number, or 0, and its attempts.
type Handover = Vec<(JobUuid, (u64, Vec<HeldAttempt>))>;

/// The file is not synced: a crash of the host ends the starters too.
pub fn save(state: &Path, jobs: impl Iterator<Item = (JobUuid, Vec<HeldAttempt>)>) {
    let mut handover = Handover::new();
    for (job, attempts) in jobs {
        handover.push((job, (crate::job_labels::number_of(job).unwrap_or(0), attempts)));
    }
    if !handover.is_empty() {
        // Without the file the next dcd waits for the starters.
        let _ = std::fs::write(state.join(FILE_NAME), WireFormat::to_bytes(&handover));
    }
}

/// Reads the file, and removes it, since it is true only until the next launch.
pub fn take(state: &Path) -> BTreeMap<JobUuid, Vec<HeldAttempt>> {
    let path = state.join(FILE_NAME);
    let mut attempts_by_job = BTreeMap::new();
    if let Ok(bytes) = std::fs::read(&path)
        && std::fs::remove_file(&path).is_ok()
    {
        let handover: Handover = WireFormat::from_bytes(&bytes).unwrap_or_default();
        for (job, (number, attempts)) in handover {
            if number > 0 {
                crate::job_labels::remember(job, number);
            }
            attempts_by_job.insert(job, attempts);
        }
    }
    attempts_by_job
}
