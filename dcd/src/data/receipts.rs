//! Records which output streams commands have fetched to their end. A command that attaches later gets these receipts,
//! to distinguish output that was shown elsewhere from lost output. Receipts are in memory only, and the oldest are
//! dropped: a stream without one counts as missing.

use dc_model::JobUuid;
use dc_model::cluster::peer::StreamEnd;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Limit of output receipts (records of fully fetched streams) that a node keeps: 10 MiB in all.
const OUTPUT_RECEIPTS_MAX: usize = 1 << 18;

#[derive(Debug)]
struct OutputReceipt {
    job: JobUuid,
    connection: u64,
    end: StreamEnd,
}

/// Records of the output streams that client commands have fetched to their end, shared by the threads of all
/// connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutputReceipts(Arc<Mutex<VecDeque<OutputReceipt>>>);

impl OutputReceipts {
    fn lock(&self) -> MutexGuard<'_, VecDeque<OutputReceipt>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, job: JobUuid, connection: u64, end: StreamEnd) {
        let mut receipts = self.lock();
        if receipts.len() == OUTPUT_RECEIPTS_MAX {
            receipts.pop_front();
        }
        receipts.push_back(OutputReceipt { job, connection, end });
    }

    /// The job's streams that connections other than this one have fetched.
    pub(super) fn fetched_by_others(&self, job: JobUuid, connection: u64) -> Vec<StreamEnd> {
        self.lock()
            .iter()
            .filter(|it| it.job == job && it.connection != connection)
            .map(|it| it.end)
            .collect()
    }
}
