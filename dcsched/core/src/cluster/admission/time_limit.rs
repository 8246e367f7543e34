//! A job's time limit at admission: its default, what the site allows, and whether it is likely to be enough.

use crate::cluster::priority::policy::{AccountPolicy, QueuePolicy, SchedulingPolicy};
use crate::cluster::priority::predict::{cells_on_busiest_core, time_limit_ns};
use crate::cluster::query::status::display_duration;
use crate::cluster::{Admission, JobId};
use dc_model::cluster::ResourceRequest;

/// Returns `time_max_ns` if a job's time limit is longer, or if the job has none.
fn exceeded_time_max(time_max_ns: Option<u64>, limit_ns: Option<u64>) -> Option<u64> {
    let max_ns = time_max_ns?;
    match limit_ns {
        Some(ns) if ns <= max_ns => None,
        _ => Some(max_ns),
    }
}

impl SchedulingPolicy {
    /// The longest time limit, in ns, that the account, the queue and the QOS allow a user's job.
    fn time_max_ns(&self, uid: u32, request: &ResourceRequest) -> Option<u64> {
        let account = self.choose_account(uid, &request.scheduling.account).ok()?;
        let queue = self.choose_queue(uid, account, &request.scheduling.queue).ok()?;
        let qos = self.choose_qos((uid, account, queue), request.policy()).ok()?;
        let of_account = self.accounts[account].time_max_ns;
        let of_queue = self.queues[queue].time_max_ns;
        let of_qos = qos.and_then(|qos| self.qos[qos].time_max_ns);
        [of_account, of_queue, of_qos].into_iter().flatten().min()
    }
}

impl AccountPolicy {
    pub(crate) fn check_time_limit(&self, limit_ns: Option<u64>) -> Result<(), String> {
        let Some(max_ns) = exceeded_time_max(self.time_max_ns, limit_ns) else { return Ok(()) };
        Err(format!(
            "account {} allows a time limit of {} (time_max in dc.toml): lower -t, or choose another account with -A",
            self.name,
            display_duration(max_ns)
        ))
    }
}

impl QueuePolicy {
    pub(crate) fn check_time_limit(&self, limit_ns: Option<u64>) -> Result<(), String> {
        let Some(max_ns) = exceeded_time_max(self.time_max_ns, limit_ns) else { return Ok(()) };
        Err(format!(
            "queue {} allows a time limit of {} (time_max in dc.toml): lower -t, or choose another queue with -p",
            self.name,
            display_duration(max_ns)
        ))
    }
}

impl Admission<'_> {
    /// The time limit that a user's job would get without `-t`, in the first of its queues.
    #[must_use]
    pub fn default_time_ns(self, uid: u32, request: &ResourceRequest) -> Option<u64> {
        let policy = self.tables.queue_index.policy();
        let queue = self.first_admitting_queue(uid, request)?;
        let account = policy.choose_account(uid, &request.scheduling.account).ok()?;
        let qos = policy.choose_qos((uid, account, queue), request.policy()).unwrap_or(None);
        policy.default_time_ns((account, queue), qos)
    }

    /// Lowers the time limit of a job that dc submits for a user to what the site allows.
    pub fn clamp_time_limit(self, uid: u32, request: &mut ResourceRequest) {
        if let Some(max_ns) = self.tables.queue_index.policy().time_max_ns(uid, request) {
            request.time_limit_ns = Some(request.time_limit_ns.unwrap_or(max_ns).min(max_ns));
        }
    }

    /// Checks a waiting job's new time limit against its account, QOS and queues, one of which has to allow it. `ns` is
    /// 0 for no limit.
    pub(crate) fn check_time_limit(self, id: JobId, ns: u64) -> Result<(), String> {
        let index = &self.tables.queue_index;
        let limit_ns = if ns > 0 { Some(ns) } else { None };
        let mut first_refusal = Ok(());
        for subqueue in index.subqueues_of(id) {
            let checked = index.policy().check_time_limit(
                index.account_and_queue(subqueue),
                subqueue.class.qos,
                limit_ns,
            );
            if checked.is_ok() {
                return Ok(());
            }
            if first_refusal.is_ok() {
                first_refusal = checked;
            }
        }
        first_refusal
    }

    /// A warning for a job that is predicted to outlast its time limit even on all cores of its queue.
    #[must_use]
    pub fn time_limit_warning(self, request: &ResourceRequest) -> Option<String> {
        let scheduling = &request.scheduling;
        let limit_ns = time_limit_ns(request)?;
        let history = &self.tables.durable.history;
        let predict_ns =
            |cores| history.predict_ns(scheduling.kernel, cells_on_busiest_core(scheduling, cores));
        if predict_ns(1)? <= limit_ns {
            return None;
        }
        let queue = self.tables.queue_index.policy().find_queue(&scheduling.queue).unwrap_or(0);
        let cores = self.tables.queues().queue_size(queue).cores;
        let needed_ns = predict_ns(if cores > 0 { cores } else { u64::MAX })?;
        if needed_ns <= limit_ns {
            return None;
        }
        let needs = display_duration(needed_ns);
        let limit = display_duration(limit_ns);
        Some(format!(
            "judging by its earlier runs the job needs {needs}, and its time limit is {limit}: \
             raise -t"
        ))
    }
}
