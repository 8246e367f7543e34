//! Checks that a scheduler could start from a set of files, for backup and restore.

use super::exists;
use crate::cli::CliError;
use crate::cli::state_paths::StatePaths;
use dc_net::{ClusterId, KeyPair};
use dc_sys::files::escaped;
use dcsched::daemon::{AuxiliaryJournalState, JournalReplay};
use dcsched_core::cluster::{Cluster, ClusterConfig};
use dcsched_store::OfflineStore;

pub struct VerifiedState {
    pub store: OfflineStore,
    pub core: Cluster,
    pub aux_state: AuxiliaryJournalState,
    /// The highest job id in the journal or the accounting database.
    pub last_job: u64,
}

/// Locks and replays the state, and checks the key, peers file and accounting database if they exist.
pub fn verify_state(place: &StatePaths) -> Result<VerifiedState, CliError> {
    let store = OfflineStore::open(&place.state)?;
    let JournalReplay { core, aux_state, .. } =
        JournalReplay::from_snapshot(ClusterConfig::default(), &place.state, store.state(), store.records())?;
    dc_net::check_peers_file_cluster(&place.peers, ClusterId(store.cluster().0))?;
    if exists(&place.key)? {
        KeyPair::read(&place.key)?;
    }
    let last_accounted_job = if exists(&place.accounting_db)? {
        dcsched_accounting::backup::check_database_integrity(&place.accounting_db)
    } else {
        Ok(0)
    };
    let last_accounted_job = last_accounted_job.map_err(|error| {
        CliError::message(format!(
            "{}: {error}; repair the accounting database with sqlite3, or move it away",
            escaped(&place.accounting_db)
        ))
    })?;
    Ok(VerifiedState {
        last_job: core.tables().last_job_id().0.max(last_accounted_job),
        store,
        core,
        aux_state,
    })
}
