//! A job's time limit at admission: its default, what the site allows, and whether it is likely to be enough.

use crate::cluster::priority::limit_table::JobMembership;
use crate::cluster::priority::predict::{cells_on_busiest_core, time_limit_ns};
use crate::cluster::query::status::display_duration;
use crate::cluster::{JobId, Tables};
use dc_model::cluster::ResourceRequest;

impl Tables {
    /// The account, QOS and first queue that a user's job would get.
    pub(crate) fn expected_membership(&self, uid: u32, request: &ResourceRequest) -> Option<JobMembership> {
        let policy = self.queue_index.policy();
        let queue = self.first_admitting_queue(uid, request)?;
        let account = policy.choose_account(uid, &request.scheduling.account).ok()?;
        let without_qos = JobMembership { uid, account, queue, qos: None };
        Some(policy.choose_qos((uid, account, queue), request.policy()).unwrap_or(without_qos))
    }

    /// The time limit that a user's job would get without `-t`, in the first of its queues.
    #[must_use]
    pub fn default_time_ns(&self, uid: u32, request: &ResourceRequest) -> Option<u64> {
        self.queue_index.policy().default_time_ns(self.expected_membership(uid, request)?)
    }

    /// Adapts a job that dc submits for a user: it leaves a reservation that is not open, and its time limit is lowered to
    /// what the site allows.
    pub fn adapt_own_job(&self, uid: u32, request: &mut ResourceRequest) {
        let index = &self.queue_index;
        let reservation = index.policy().reservation_of(request.policy());
        let now = index.now();
        if !matches!(reservation, Some(at) if index.calendar().reservation_window(at, now).contains(&now)) {
            super::multi_queue::edit_policy_request(request, |policy| policy.reservation.clear());
        }
        if let Some(membership) = self.expected_membership(uid, request)
            && let Some(max_ns) = self.queue_index.policy().time_max_ns(membership)
        {
            request.time_limit_ns = Some(request.time_limit_ns.unwrap_or(max_ns).min(max_ns));
        }
    }

    /// Checks a waiting job's new time limit against its account, QOS and queues, one of which has to allow it. `ns` is
    /// 0 for no limit.
    pub(crate) fn check_time_limit(&self, id: JobId, ns: u64) -> Result<(), String> {
        let index = &self.queue_index;
        let limit_ns = if ns > 0 { Some(ns) } else { None };
        let mut first_refusal = Ok(());
        for subqueue in index.subqueues_of(id) {
            let checked = index.policy().check_time_limit(subqueue.rules.membership, limit_ns);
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
    pub fn time_limit_warning(&self, request: &ResourceRequest) -> Option<String> {
        let scheduling = &request.scheduling;
        let limit_ns = time_limit_ns(request)?;
        let history = &self.durable.history;
        let predict_ns =
            |cores| history.predict_ns(scheduling.kernel, cells_on_busiest_core(scheduling, cores));
        if predict_ns(1)? <= limit_ns {
            return None;
        }
        let queue = self.queue_index.policy().find_queue(&scheduling.queue).unwrap_or(0);
        let cores = self.queue_size(queue).cores;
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
