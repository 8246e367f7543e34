//! The merges of detached jobs. The scheduler merges nothing itself: it submits a job of the same user for each.
//!
//! Nothing here is durable. After a restart the core asks for each merge again, and its key finds the job that merges.

use super::notify;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::aux_state::notifications::NotifyJob;
use dc_model::cluster::{PolicyRequest, ResourceRequest};
use dc_model::job::{JobRecord, JobSubtasks, RunInputs};
use dc_model::notify::MERGE_DECLINED_STATUS;
use dc_model::{Subtask, Tick};
use dcsched_core::cluster::{Cluster, JobId, JobView};
use std::collections::BTreeMap;

/// A dcrun that watches the job has this long to offer the merge.
const FIRST_CHECK_NS: u64 = 300_000_000;
const CHECK_INTERVAL_NS: u64 = 1_000_000_000;
/// A merge has the time limit of its job, and at least this one.
const TIME_LIMIT_NS_MIN: u64 = 3_600_000_000_000;
/// A merge that is refused this often, once in each check, has failed.
const REFUSALS_MAX: u32 = 3600;

pub enum MergeStep {
    Submit {
        key: [u8; 16],
        job: Box<NotifyJob>,
    },
    /// The job ends with an error. It keeps its results for a resume.
    Fail,
}

struct PendingMerge {
    check_at: Tick,
    refusals: u32,
}

#[derive(Default)]
pub struct NodeMerges {
    by_job: BTreeMap<JobId, PendingMerge>,
    next_check: Option<Tick>,
}

impl NodeMerges {
    pub fn on_merge_due(&mut self, job: JobId, now: Tick) {
        let check_at = now + FIRST_CHECK_NS;
        self.by_job.insert(job, PendingMerge { check_at, refusals: 0 });
        self.next_check = Some(self.next_check.unwrap_or(check_at).min(check_at));
    }

    pub fn next_check_due(&self) -> Option<Tick> {
        self.next_check
    }

    /// Counts a refusal of the job that would merge. Returns whether it is the first.
    pub fn on_refused(&mut self, job: JobId) -> bool {
        let Some(pending) = self.by_job.get_mut(&job) else { return true };
        pending.refusals += 1;
        pending.refusals == 1
    }

    pub fn take_due(&mut self, core: &Cluster, job_cache: &JobCache, now: Tick) -> Vec<(JobId, MergeStep)> {
        if self.next_check.is_none_or(|due| due > now) {
            return Vec::new();
        }
        let mut steps = Vec::new();
        self.by_job.retain(|id, pending| {
            if pending.check_at > now {
                return true;
            }
            pending.check_at = now + CHECK_INTERVAL_NS;
            let Some(view) = core.tables().job(*id).filter(JobView::waits_for_merge) else { return false };
            let Some(described) = job_cache.decoded_job(core, *id) else { return false };
            if described.record.options.merge_command.is_empty() {
                return false;
            }
            let merger =
                core.tables().job_by_key(view.uid(), view.merge_key()).and_then(|id| core.tables().job(id));
            match merger {
                _ if view.subscriber_count() > 0 => {}
                Some(merger) if merger.status().is_none() => {}
                None if pending.refusals < REFUSALS_MAX => {
                    steps.push((*id, submission(&view, &described.record)))
                }
                Some(_) | None => steps.push((*id, MergeStep::Fail)),
            }
            true
        });
        self.next_check = self.by_job.values().map(|pending| pending.check_at).min();
        steps
    }
}

fn submission(view: &JobView<'_>, of: &JobRecord) -> MergeStep {
    let mut argv = of.options.merge_command.clone();
    argv.push(view.id.to_string().into_bytes());
    let program = String::from_utf8_lossy(&argv[0]).into_owned();
    let mut record = notify::command_record(format!("merge-{}", view.id), &program, argv, of);
    record.env.clone_from(&of.env);
    record.options.declining_status = Some(MERGE_DECLINED_STATUS.into());
    let mem_bytes = of.subtasks.iter().map(|subtask| subtask.mem_bytes).max().unwrap_or(0);
    record.subtasks =
        JobSubtasks::from_list([Subtask { mem_bytes, ..Subtask::unnamed(1, 1) }]).unwrap_or_default();
    let of_job = view.resource_request().policy();
    let policy = PolicyRequest {
        qos: of_job.qos.clone(),
        reservation: of_job.reservation.clone(),
        ..PolicyRequest::default()
    };
    let wants = ResourceRequest {
        policy: policy.into_shared(),
        detached: true,
        time_limit_ns: view.time_limit_ns().map(|limit| limit.max(TIME_LIMIT_NS_MIN)),
        inputs: RunInputs::default().encode(),
        scheduling: view.resource_request().scheduling.clone(),
        ..ResourceRequest::default()
    };
    let job = NotifyJob { uid: view.uid(), wants, record: dc_spool::job::encode(&record) };
    MergeStep::Submit { key: view.merge_key(), job: Box::new(job) }
}
