//! The live half of all jobs, and the sets that index them. The durable half is in the journalled state.

use super::lookups::FailedLookups;
use crate::cluster::moves::history::MovedJobs;
use crate::cluster::preemption::unsaved_work::CheckpointProgressMap;
use crate::cluster::priority::queue_index::PendingJobSet;
use crate::cluster::state::live_job::LiveJob;
use crate::cluster::{DecodeSpecFn, JobId, ShortenRecordFn};
use dc_model::Tick;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Debug)]
pub(crate) struct JobTable {
    /// The entries are boxed, because rising keys leave the nodes of a map half empty.
    pub live: BTreeMap<JobId, Box<LiveJob>>,
    pub pending: PendingJobSet,
    /// Pending jobs that are still stored as their submitted bytes.
    pub undecoded: BTreeSet<JobId>,
    /// Jobs with attempts that are unaccounted for since the scheduler's restart.
    pub unreconciled: BTreeSet<JobId>,
    /// Scripts that may have to move to other nodes.
    pub scripts_to_check: BTreeSet<JobId>,
    /// Jobs with a deadline, ordered by [`LiveJob::next_deadline`].
    pub deadlines: BTreeSet<(Tick, JobId)>,
    pub ended: BTreeSet<(Tick, JobId)>,
    /// Those of the ended jobs that are scripts, and keep their whole records for a requeue.
    pub requeueable: BTreeSet<(Tick, JobId)>,
    /// The memory that ended jobs use.
    pub ended_bytes: u64,
    pub checkpoints: CheckpointProgressMap,
    pub moved: MovedJobs,
    pub decode_spec: Option<DecodeSpecFn>,
    pub shorten_record: Option<ShortenRecordFn>,
    pub(super) failed_lookups: FailedLookups,
}
