//! Qualities of service: a priority and limits that a job chooses apart from its queue.

use super::policy::{AllowList, JobLimits, SchedulingPolicy};
use super::predict::shorter;
use crate::cluster::admission::admit::no_access_message;
use crate::cluster::query::status::display_duration;
use dc_model::cluster::PolicyRequest;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct QosPolicy {
    pub name: String,
    pub users: AllowList<u32>,
    /// Admitted accounts, including their descendants.
    pub accounts: AllowList<String>,
    pub queues: AllowList<String>,
    pub priority: u64,
    pub time_max_ns: Option<u64>,
    pub per_user: JobLimits,
    /// Limits for all jobs of the QOS together.
    pub limits: JobLimits,
}

impl QosPolicy {
    pub(crate) fn check_time_limit(&self, limit_ns: Option<u64>) -> Result<(), String> {
        let Some(max_ns) = self.time_max_ns else { return Ok(()) };
        if let Some(ns) = limit_ns
            && ns <= max_ns
        {
            return Ok(());
        }
        Err(format!(
            "QOS {} allows a time limit of {} (time_max in dc.toml): lower -t, or choose another with --qos",
            self.name,
            display_duration(max_ns)
        ))
    }
}

impl SchedulingPolicy {
    /// The QOS of an admitted job.
    pub(crate) fn qos_of(&self, request: &PolicyRequest) -> Option<usize> {
        self.qos.iter().position(|qos| qos.name == request.qos_name())
    }

    /// Chooses a job's QOS: the one it names; without a name the default, or the first that is open to it if the
    /// default is not. `None` means that no QOS rules apply: for an undefined default, and for any name at a site
    /// without QOS.
    pub(crate) fn choose_qos(
        &self,
        (uid, account, queue): (u32, usize, usize),
        request: &PolicyRequest,
    ) -> Result<Option<usize>, String> {
        let named = self.qos_of(request);
        if self.qos.is_empty() || named.is_none() && request.qos_name() == PolicyRequest::DEFAULT_QOS {
            return Ok(None);
        }
        let is_open =
            |at: &usize| self.lists_admit_user(&self.qos[*at].users, &self.qos[*at].accounts, uid, account);
        let queue = &self.queues[queue].name;
        let is_valid = |at: &usize| self.qos[*at].queues.contains(queue);
        let named = named.filter(is_open);
        if let Some(at) = named
            && is_valid(&at)
        {
            return Ok(Some(at));
        }
        let open = (0..self.qos.len()).filter(is_open);
        if request.qos.is_empty()
            && let Some(at) = open.clone().find(is_valid)
        {
            return Ok(Some(at));
        }
        let name = request.qos_name();
        if named.is_some() {
            return Err(format!("QOS {name} is not valid in queue {queue}: choose another with --qos or -p"));
        }
        let mut names: Vec<_> = open.map(|at| &*self.qos[at].name).collect();
        if self.qos_of(&PolicyRequest::default()).is_none() {
            names.push(PolicyRequest::DEFAULT_QOS);
        }
        Err(no_access_message("--qos", name, ("QOS", "qos"), names))
    }

    /// The time limit of a job without `-t`.
    pub(crate) fn default_time_ns(
        &self,
        (account, queue): (usize, usize),
        qos: Option<usize>,
    ) -> Option<u64> {
        let of_qos = qos.and_then(|at| self.qos[at].time_max_ns);
        let max_ns = shorter(self.accounts[account].time_max_ns, of_qos);
        shorter(self.queues[queue].time_default_ns, max_ns)
    }

    /// Checks a time limit against an account, a queue and a QOS.
    pub(crate) fn check_time_limit(
        &self,
        (account, queue): (usize, usize),
        qos: Option<usize>,
        ns: Option<u64>,
    ) -> Result<(), String> {
        self.queues[queue].check_time_limit(ns)?;
        self.accounts[account].check_time_limit(ns)?;
        match qos {
            Some(at) => self.qos[at].check_time_limit(ns),
            None => Ok(()),
        }
    }
}
