//! `--tmp`, which has an effect only at a site whose nodes have `tmp_disk`.

use super::options::BatchOptions;
use dc_client::{ClusterError, SchedulerConnection};

/// Returns the scratch that a job is submitted with.
pub fn scheduled_bytes(
    options: &BatchOptions,
    connection: &mut SchedulerConnection,
) -> Result<u64, ClusterError> {
    let wanted_bytes = options.slurm_only.tmp_bytes;
    if wanted_bytes > 0 && connection.site_policy()?.schedules_tmp { Ok(wanted_bytes) } else { Ok(0) }
}

/// Warns if a job is submitted without the scratch that it has asked for.
#[must_use]
pub fn warning(options: &BatchOptions, submitted_bytes: u64) -> Option<String> {
    if submitted_bytes == options.slurm_only.tmp_bytes {
        return None;
    }
    Some("without effect in dc: --tmp".to_owned())
}
