//! The scheduler's durable store: each decision is a record, which counts once it is on disk. A state
//! directory holds a journal in segments, and snapshots of the state; `docs/formats/journal-format.md` shows every
//! byte. Records and state are opaque bytes in this crate.

mod backup;
mod clean;
mod copy_detection;
mod dump;
mod error;
mod fsck;
mod identity;
mod journal_thread;
mod layout;
mod lock;
mod member;
mod queue;
mod read;
mod replica;
mod segment;
mod snapshot;
mod snapshot_thread;
mod store;
mod writer;

pub use backup::{OfflineStore, copy_state_dir, is_backup_file, lock_state_dir};
pub use dump::{DumpFormat, RecordDescriber, RecordDescription, describe_record_as_hex, dump};
pub use error::{AppendError, SnapshotError, StoreError};
pub use fsck::{FsckReport, SegmentReport, SnapshotReport, StoreDamage, check_state_dir, repair_state_dir};
pub use identity::{ClusterUuid, FORMAT_VERSION, init, init_on, read_cluster_id};
pub use journal_thread::JournalMirror;
pub use layout::CLUSTER_FILE;
pub use member::{FailoverMembership, is_failover_member};
pub use queue::AppendPriority;
pub use read::{JournalRecordRef, RecoveredRecords, StoreTail};
pub use replica::StoreReplica;
pub use segment::{
    EPOCH_RECORD_TYPE, FIRST_CALLER_RECORD_TYPE, PAYLOAD_BYTES_MAX, SEGMENT_HEADER_BYTES, epoch_payload,
};
pub use snapshot::{
    SNAPSHOT_CHUNK_BYTES, SNAPSHOT_CHUNK_HEADER_BYTES, SNAPSHOT_HEADER_BYTES, STATE_BYTES_MAX,
};
pub use store::{CompletedSnapshot, JournalStore, RecoveredState, StoreOptions, StoreProgress};

#[cfg(test)]
mod tests;
