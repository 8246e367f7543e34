//! The scheduler's durable store: each decision is a record, which counts once it is on disk. A state
//! directory holds a journal in segments, and snapshots of the state; `docs/formats/journal-format.md` shows every
//! byte. Records and state are opaque bytes in this crate.

mod backup;
mod clean;
mod dump;
mod error;
mod fsck;
mod identity;
mod journal_thread;
mod layout;
mod member;
mod owner;
mod queue;
mod read;
mod replica;
mod running;
mod segment;
mod snapshot;
mod snapshot_thread;
mod store;
mod writer;

pub use backup::{Stopped, copy, is_copied, lock};
pub use dump::{Described, Describer, DumpFormat, dump, undescribed};
pub use error::{AppendError, SnapshotError, StoreError};
pub use fsck::{Damage, Report, SegmentReport, SnapshotReport, check, repair};
pub use identity::{ClusterUuid, FORMAT_VERSION, identity, init, init_on};
pub use journal_thread::Mirror;
pub use layout::CLUSTER;
pub use member::{Membership, is_member};
pub use queue::Room;
pub use read::{RecordRef, Records, Tail};
pub use replica::Replica;
pub use segment::{PAYLOAD_BYTES_MAX, SEGMENT_HEADER_BYTES, TYPE_EPOCH, TYPE_FIRST, epoch_payload};
pub use snapshot::{CHUNK_BYTES, CHUNK_HEAD_BYTES, SNAPSHOT_HEADER_BYTES, STATE_BYTES_MAX};
pub use store::{Options, Progress, Recovered, SnapshotDone, Store};

#[cfg(test)]
mod tests;
