//! Opens the journal's store in the state directory.

use crate::daemon::settings::DaemonSettings;
use dcsched_store::{JournalStore, RecoveredState, StoreError, StoreOptions};
use std::sync::Arc;
use tracing::info;

/// Limit on the journal bytes in memory that wait to be written to disk. The longest job submission fits beside others.
const JOURNAL_PENDING_BYTES_MAX: u64 = 24 << 20;
/// Size of a journal segment. It is limited because a start and each snapshot read a whole segment into memory.
const JOURNAL_SEGMENT_BYTES: u64 = 8 << 20;

pub fn store_options() -> StoreOptions {
    StoreOptions {
        pending_bytes: JOURNAL_PENDING_BYTES_MAX,
        segment_bytes: JOURNAL_SEGMENT_BYTES,
        ..StoreOptions::default()
    }
}

/// Opens the state directory; for a cluster of one user it is made if missing.
pub fn open_journal_store(settings: &DaemonSettings) -> Result<(JournalStore, RecoveredState), StoreError> {
    let open = || JournalStore::open_on(Arc::new(dc_sys::files::RealDisk), &settings.state, store_options());
    match open() {
        Err(StoreError::NotInitialized { dir }) if settings.is_single_user => {
            if let Some(above) = dir.parent() {
                let _ = std::fs::create_dir_all(above);
            }
            let cluster = dcsched_store::init(&dir)?;
            info!(%cluster, "created {} for a new cluster", dir.display());
            open()
        }
        other => other,
    }
}
