//! Qualities of service: a priority, limits and victims that a job chooses apart from its queue.

use crate::access::no_access_message;
use crate::limit_table::JobMembership;
use crate::policy::{AllowList, SchedulingPolicy};
use dc_model::cluster::definitions::{QosChoice, QosOverride};
use dc_model::cluster::{Limits, PolicyRequest};

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct QosPolicy {
    pub name: String,
    pub users: AllowList<u32>,
    /// Admitted accounts, including their descendants.
    pub accounts: AllowList<String>,
    pub queues: AllowList<String>,
    pub priority: u64,
    /// Indices of the QOS that this one preempts. They form no cycle.
    pub preempts: Vec<usize>,
    /// These two replace the settings of the job's queue.
    pub preempt_grace_ns: Option<u64>,
    pub preempt_after_ns: Option<u64>,
    pub overrides: QosOverride,
    pub limits: Limits,
    pub is_made_by_command: bool,
}

impl SchedulingPolicy {
    fn find_qos(&self, name: &str) -> Option<usize> {
        self.qos.iter().position(|qos| qos.name == name)
    }

    /// The QOS of an admitted job.
    pub fn qos_of(&self, request: &PolicyRequest) -> Option<usize> {
        self.find_qos(request.qos_name())
    }

    /// The settings for the QOS of a user in an account, the nearest first.
    fn qos_choices(&self, uid: u32, account: usize) -> impl Iterator<Item = &QosChoice> {
        let of_user = self.entries_of_user(account, uid).map(|user| &user.qos);
        of_user.chain(self.account_ancestry(account).map(|at| &self.accounts[at].qos))
    }

    /// The names of the QOS that a user may use in an account. The default QOS needs no definition.
    fn allowed_qos(&self, uid: u32, account: usize) -> Vec<&str> {
        let listed = self.qos_choices(uid, account).find_map(|choice| choice.allowed.as_ref());
        let is_listed = |name: &str| listed.map(|names| names.iter().any(|listed| listed == name));
        let mut names = Vec::new();
        for qos in &self.qos {
            if is_listed(&qos.name)
                .unwrap_or_else(|| self.lists_admit_user(&qos.users, &qos.accounts, uid, account))
            {
                names.push(qos.name.as_str());
            }
        }
        if self.find_qos(PolicyRequest::DEFAULT_QOS).is_none()
            && is_listed(PolicyRequest::DEFAULT_QOS) != Some(false)
        {
            names.push(PolicyRequest::DEFAULT_QOS);
        }
        names
    }

    fn default_qos(&self, uid: u32, account: usize) -> Option<&str> {
        self.qos_choices(uid, account).find_map(|choice| choice.default.as_deref())
    }

    /// Completes a job's membership with its QOS: the one that it names, or else the default of its user or account.
    /// Without those it is `normal`, or the first that is open to the job if that is not. No rules of a QOS apply to an
    /// undefined `normal`, nor to any name at a site without QOS.
    pub fn choose_qos(
        &self,
        (uid, account, queue): (u32, usize, usize),
        request: &PolicyRequest,
    ) -> Result<JobMembership, String> {
        let with = |qos| Ok(JobMembership { uid, account, queue, qos });
        if self.qos.is_empty() {
            return with(None);
        }
        let chosen =
            if request.qos.is_empty() { self.default_qos(uid, account) } else { Some(&*request.qos) };
        let name = chosen.unwrap_or(PolicyRequest::DEFAULT_QOS);
        let allowed = self.allowed_qos(uid, account);
        let queue_name = &self.queues[queue].name;
        let is_valid = |name: &str| match self.find_qos(name) {
            Some(at) => self.qos[at].queues.contains(queue_name),
            None => true,
        };
        if allowed.contains(&name) && is_valid(name) {
            return with(self.find_qos(name));
        }
        if chosen.is_none()
            && let Some(first) = allowed.iter().find(|name| is_valid(name))
        {
            return with(self.find_qos(first));
        }
        if allowed.contains(&name) {
            return Err(format!(
                "QOS {name} is not valid in queue {queue_name}: choose another with --qos or -p"
            ));
        }
        let option = if request.qos.is_empty() && chosen.is_some() { "your default QOS" } else { "--qos" };
        Err(no_access_message(option, name, ("QOS", "qos"), allowed))
    }
}
