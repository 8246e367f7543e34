//! The file in which a dcd that is stopped tells the next one about its jobs, for starters that cannot answer then.

use dc_model::JobUuid;
use dc_model::cluster::node::{FromNode, HeldAttempt};
use dc_model::codec::{ByteReader, ByteWriter};
use std::collections::BTreeMap;
use std::path::Path;

/// For each job the file has its number, or 0, and the message that lists its attempts.
const FILE_NAME: &str = "handover";

/// The file is not synced: a crash of the host ends the starters too.
pub fn save(state: &Path, jobs: impl Iterator<Item = (JobUuid, Vec<HeldAttempt>)>) {
    let mut handover = ByteWriter::new();
    for (job, attempts) in jobs {
        let message = FromNode::Running { job, starter: 0, attempts };
        handover.u64(crate::data::job_labels::number_of(job).unwrap_or(0));
        handover.u8(message.kind());
        handover.bytes(&message.body());
    }
    if !handover.bytes.is_empty() {
        // Without the file the next dcd waits for the starters.
        let _ = std::fs::write(state.join(FILE_NAME), handover.bytes);
    }
}

/// Reads the file, and removes it, since it is true only until the next launch.
pub fn take(state: &Path) -> BTreeMap<JobUuid, Vec<HeldAttempt>> {
    let path = state.join(FILE_NAME);
    let mut attempts_by_job = BTreeMap::new();
    if let Ok(bytes) = std::fs::read(&path)
        && std::fs::remove_file(&path).is_ok()
    {
        let mut reader = ByteReader::new(&bytes);
        while let (Ok(number), Ok(kind), Ok(body)) = (reader.u64(), reader.u8(), reader.bytes())
            && let Ok(FromNode::Running { job, attempts, .. }) = FromNode::decode(kind, body)
        {
            if number > 0 {
                crate::data::job_labels::remember(job, number);
            }
            attempts_by_job.insert(job, attempts);
        }
    }
    attempts_by_job
}
