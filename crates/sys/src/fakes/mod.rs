//! Fake disks that fail on purpose. For tests only; no installed program contains them.

mod failing_disk;
mod power_cut;

pub use failing_disk::{DiskCall, DiskFault, FailingDisk, FullDisk};
pub use power_cut::PowerCutDisk;
