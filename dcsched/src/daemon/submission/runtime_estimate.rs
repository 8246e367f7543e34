//! The key by which run times are learnt, as dc-queues(7) describes it.

use dc_model::cluster::{ResourceRequest, ShapeRequest};
use dc_model::codec::{ByteLayout, ByteWriter};
use dc_model::job::JobRecord;
use dc_model::stored::StoredFormat;

/// Returns the key under which a job's run time is learnt: a hash of everything that its time per cell is assumed to
/// depend on. Returns 0 for a job that resumes an earlier run.
pub fn runtime_estimate_key(uid: u32, wants: &ResourceRequest, record: &JobRecord) -> u64 {
    if !wants.resume_state.is_empty() {
        return 0;
    }
    let mut w = ByteWriter::new();
    w.u32(uid);
    w.u32(record.options.cores);
    if let Some(allocation) = &wants.own_allocation {
        w.u32(allocation.nodes.nodes_min);
        w.u32(allocation.cores);
    } else {
        w.u32(0);
        w.u32(0);
    }
    if let Some(shape) = &wants.shape {
        w.raw(&<StoredFormat as ByteLayout<ShapeRequest>>::to_bytes(shape));
    }
    for file in record.programs.iter().chain([&record.kernel]) {
        w.raw(&file.hash.0.to_le_bytes());
    }
    for arg in &record.argv {
        w.bytes(arg);
    }
    // Without cells only the same work on as many MPI ranks takes the same time.
    if record.subtasks.iter().all(|subtask| subtask.cells == 1) {
        w.u32(if record.options.mpi.is_some() { record.options.ranks } else { 0 });
        w.bytes(record.cwd.as_os_str().as_encoded_bytes());
        for subtask in record.subtasks.iter() {
            for arg in subtask.args.iter() {
                w.bytes(arg);
            }
        }
    }
    dc_sys::hash::hash64(&w.bytes)
}
