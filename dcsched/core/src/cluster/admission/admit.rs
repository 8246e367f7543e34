//! Admission of a job to a queue, an account and a QOS: defaults are filled in, permissions and limits checked.

use super::multi_queue;
use super::multi_queue::edit_policy_request;
use crate::cluster::priority::amounts::QueuedAmounts;
use crate::cluster::priority::charge::asks_for_shards;
use crate::cluster::priority::policy::{QueuePolicy, SECOND_NS, SchedulingPolicy};
use crate::cluster::shape::describe_shape;
use crate::cluster::state::entries::JobEntry;
use crate::cluster::{Cluster, JobId, JobSubmission, NodeId, Refusal, Tables};
use dc_model::cluster::{PolicyRequest, ResourceRequest, SchedulingInfo};
use dc_model::job::JobOptions;
use std::sync::Arc;

impl SchedulingPolicy {
    /// Returns the named account, or the user's default. At a site without accounts a name is only a label.
    pub(super) fn choose_account(&self, uid: u32, name: &str) -> Result<usize, String> {
        let chosen = if name.is_empty() {
            self.accounts.of_user(uid).first().copied()
        } else {
            self.find_account(name).filter(|account| self.accounts[*account].users.contains(&uid))
        };
        if let Some(account) = chosen {
            return Ok(account);
        }
        if self.accounts.len() == 1 {
            return Ok(0);
        }
        let accessible = self.accounts.of_user(uid).into_iter().map(|account| &*self.accounts[account].name);
        Err(no_access_message("-A", name, ("account", "accounts"), accessible.collect()))
    }

    /// Returns the named queue, or the first one that admits the user and account.
    pub(super) fn choose_queue(&self, uid: u32, account: usize, name: &str) -> Result<usize, String> {
        let admits = |queue: &QueuePolicy| self.lists_admit_user(&queue.users, &queue.accounts, uid, account);
        for (at, queue) in self.queues.iter().enumerate() {
            if admits(queue) && (name.is_empty() || queue.name.is_empty() || queue.name == name) {
                return Ok(at);
            }
        }
        let accessible = self.queues.iter().filter(|queue| admits(queue)).map(|queue| &*queue.name);
        Err(no_access_message("-p", name, ("queue", "queues"), accessible.collect()))
    }

    /// Why the site cannot provide a job's reservation, licenses or features, and the `dcctl update` key that changes
    /// the request.
    fn unavailable_resource_reason(
        &self,
        uid: u32,
        account: usize,
        request: &PolicyRequest,
    ) -> Option<(String, &'static str)> {
        if let Some(why) = self.reservation_refusal_reason(uid, account, request) {
            return Some((why, "reservation=NAME"));
        }
        if let Some(why) = self.license_refusal_reason(request) {
            return Some((why, "licenses=LIST"));
        }
        let feature = self.features.unknown_feature(&request.constraint)?;
        Some((format!("no node has the feature {feature}"), "constraint=FEATURES"))
    }
}

pub(crate) fn no_access_message(
    option: &str,
    name: &str,
    (what, table): (&str, &str),
    accessible: Vec<&str>,
) -> String {
    const NAMES_MAX: usize = 10;
    if accessible.is_empty() {
        return format!("you have access to no {what} ([[{table}]] in dc.toml): ask an operator");
    }
    let names = accessible[..accessible.len().min(NAMES_MAX)].join(", ");
    format!("{option} {name}: you have access to no {what} of this name; use one of: {names}")
}

/// Says why a stored job cannot use an account, a queue or a QOS.
fn closed_text(what: &str, name: &str, exists: bool) -> String {
    let why = if exists { "is not open to the job's user" } else { "is not in dc.toml" };
    format!("{what} {name} {why}")
}

impl Tables {
    /// Returns the queue that a user's job would get with the queue and account names in `named`.
    pub(crate) fn queue_for_user(&self, uid: u32, named: &SchedulingInfo) -> Result<&QueuePolicy, String> {
        let policy = self.queue_index.policy();
        let account = policy.choose_account(uid, &named.account)?;
        let queue = policy.choose_queue(uid, account, &named.queue)?;
        Ok(&policy.queues[queue])
    }

    /// Returns the indices of those requested queues that admit a job; at least one.
    pub(crate) fn admitting_queues(
        &self,
        uid: u32,
        named: &SchedulingInfo,
        request: &PolicyRequest,
    ) -> Result<Vec<usize>, String> {
        let policy = self.queue_index.policy();
        let account = policy.choose_account(uid, &named.account)?;
        let mut queues = Vec::new();
        for name in &request.queues {
            if let Ok(queue) = policy.choose_queue(uid, account, name) {
                queues.push(queue);
            }
        }
        if queues.is_empty() {
            queues.push(policy.choose_queue(uid, account, &named.queue)?);
        }
        Ok(queues)
    }

    pub(crate) fn first_admitting_queue(&self, uid: u32, request: &ResourceRequest) -> Option<usize> {
        self.admitting_queues(uid, &request.scheduling, request.policy()).ok()?.first().copied()
    }

    /// Returns a predicate on node names: whether a user's job could get that node.
    pub fn eligible_node_filter<'a>(
        &'a self,
        uid: u32,
        named: &SchedulingInfo,
        request: &'a PolicyRequest,
    ) -> Result<impl Fn(&String) -> bool + use<'a>, Refusal> {
        let policy = self.queue_index.policy();
        let queues = self.admitting_queues(uid, named, request)?;
        Ok(move |node: &String| {
            queues.iter().any(|queue| policy.queues[*queue].nodes.contains(node))
                && (0..request.constraint.alternative_count())
                    .any(|choice| policy.matches_node(request, choice, node))
        })
    }

    /// Why the site's policy no longer admits a job. The job is held for as long as that lasts.
    #[must_use]
    pub fn policy_hold_reason(&self, id: JobId) -> Option<String> {
        self.policy_hold_with_update_keys(id).map(|(why, _)| why)
    }

    /// Returns why the site's policy holds a job, like [`Admission::policy_hold_reason`], and the `dcctl update` keys
    /// that would lift the hold.
    #[must_use]
    pub fn policy_hold_with_update_keys(&self, id: JobId) -> Option<(String, &'static str)> {
        let entry = self.jobs.get(id)?;
        if entry.end.is_some() || entry.resource_request.allocation.is_some() {
            return None;
        }
        let refusal = self.queue_refusal_reason(entry, &entry.resource_request.scheduling.queue)?;
        if !self.candidate_queues(id).is_empty() {
            return None;
        }
        Some(refusal)
    }

    /// Why a stored job would not be admitted to a queue.
    pub(super) fn queue_refusal_reason(
        &self,
        entry: &JobEntry,
        queue_name: &str,
    ) -> Option<(String, &'static str)> {
        const UPDATE_KEYS: &str = "queue=NAME or account=NAME";
        let policy = self.queue_index.policy();
        let request = &entry.resource_request;
        let account_name = &request.scheduling.account;
        let Ok(account) = policy.choose_account(entry.uid, account_name) else {
            if account_name.is_empty() {
                return Some(("its user has access to no account".to_owned(), UPDATE_KEYS));
            }
            let exists = policy.find_account(account_name).is_some();
            return Some((closed_text("account", account_name, exists), UPDATE_KEYS));
        };
        // A job that was submitted before queues were configured belongs to the first queue.
        let queue_name = if queue_name.is_empty() { &policy.queues[0].name } else { queue_name };
        let Ok(queue) = policy.choose_queue(entry.uid, account, queue_name) else {
            let exists = policy.find_queue(queue_name).is_some();
            return Some((closed_text("queue", queue_name, exists), UPDATE_KEYS));
        };
        let asked = request.policy();
        if !asked.qos.is_empty() && policy.choose_qos((entry.uid, account, queue), asked).is_err() {
            let exists = policy.qos_of(asked).is_some();
            return Some((closed_text("QOS", &asked.qos, exists), "qos=NAME"));
        }
        policy.unavailable_resource_reason(entry.uid, account, request.policy.as_ref()?)
    }

    /// Gives a step the queue, account, QOS, reservation and licenses of its allocation. The step keeps its own
    /// constraint.
    fn inherit_allocation_policy(&self, outer: JobId, request: &mut ResourceRequest) -> Result<(), String> {
        let entry = &self.jobs[outer];
        let outer = &entry.resource_request;
        request.scheduling.queue = outer.scheduling.queue.clone();
        request.scheduling.account = outer.scheduling.account.clone();
        let Some(asked) = request.policy.take() else { return Ok(()) };
        for (name, count) in asked.licenses.iter() {
            if outer.policy().licenses.count(name) < count {
                return Err(format!(
                    "--licenses: its allocation holds too few of {name}: ask for them with the script"
                ));
            }
        }
        if let Some(name) = self.queue_index.policy().features.unknown_feature(&asked.constraint) {
            return Err(format!("no node has the feature {name}: dcinfo -o name,features lists them"));
        }
        edit_policy_request(request, |policy| policy.constraint = asked.constraint.clone());
        Ok(())
    }

    /// Fills in a job's account, queue, QOS and default time limit, and checks them. Returns the queue's index.
    pub(super) fn apply_queue_policy(
        &self,
        uid: u32,
        request: &mut ResourceRequest,
        options: &JobOptions,
    ) -> Result<usize, String> {
        let policy = self.queue_index.policy();
        let scheduling = &mut request.scheduling;
        let account = policy.choose_account(uid, &scheduling.account)?;
        let queue = policy.choose_queue(uid, account, &scheduling.queue)?;
        if scheduling.account.is_empty() {
            scheduling.account.clone_from(&policy.accounts[account].name);
        }
        if scheduling.queue.is_empty() {
            scheduling.queue.clone_from(&policy.queues[queue].name);
        }
        let membership = policy.choose_qos((uid, account, queue), request.policy())?;
        if let Some(qos) = membership.qos
            && policy.qos[qos].name != request.policy().qos_name()
        {
            edit_policy_request(request, |asked| asked.qos.clone_from(&policy.qos[qos].name));
        }
        self.check_policy_request(uid, account, request.policy())?;
        check_named_nodes(&policy.queues[queue], request)?;
        if options.array.is_some()
            && let Some(task_s) = request.task_time_s.or(options.failure.subtask_time_s)
            && task_s > 0
        {
            policy.check_time_limit(membership, Some(u64::from(task_s) * SECOND_NS))?;
            return Ok(queue);
        }
        let limit_ns = match &mut request.own_allocation {
            Some(allocation) => &mut Arc::make_mut(allocation).time_limit_ns,
            None => &mut request.time_limit_ns,
        };
        if limit_ns.is_none() {
            *limit_ns = policy.default_time_ns(membership);
        }
        policy.check_time_limit(membership, *limit_ns)?;
        Ok(queue)
    }

    fn check_policy_request(&self, uid: u32, account: usize, request: &PolicyRequest) -> Result<(), String> {
        let policy = self.queue_index.policy();
        if let Some((why, key)) = policy.unavailable_resource_reason(uid, account, request) {
            let list = match key.split('=').next() {
                Some("reservation") => "dcctl reservations",
                Some("licenses") => "dcctl licenses",
                _ => "dcinfo -o name,features",
            };
            return Err(format!("{why}: see {list}"));
        }
        let index = &self.queue_index;
        if let Some(reservation) = policy.reservation_of(request)
            && index.calendar().reservation_window(reservation, index.now()).end <= index.now()
        {
            return Err(format!("reservation {} is over: see dcctl reservations", request.reservation));
        }
        Ok(())
    }

    pub(crate) fn nodes_in_queue(&self, queue: usize) -> impl Iterator<Item = NodeId> {
        self.durable.nodes.keys().copied().filter(move |node| self.queue_has_node(queue, *node))
    }
}

/// Refuses a job that names a node outside of its queue.
fn check_named_nodes(queue: &QueuePolicy, request: &ResourceRequest) -> Result<(), String> {
    let nodes = match &request.own_allocation {
        Some(allocation) => &allocation.nodes,
        None => &request.nodes,
    };
    let required = request.shape.iter().flat_map(|shape| &shape.required_nodes).map(|node| &node.name);
    for name in nodes.only.iter().chain(required) {
        if !queue.nodes.contains(name) {
            return Err(format!(
                "-w: queue {} has no node {}: dcctl queues lists its nodes",
                queue.name,
                name.escape_debug()
            ));
        }
    }
    Ok(())
}

/// Admits a submitted job under the site's policy and completes its scheduling info and time limit, or refuses the
/// job.
pub(super) fn admit_job(tables: &mut Tables, job: &mut JobSubmission) -> Result<(), String> {
    let is_merge = is_awaited_merge(tables, job);
    let options = &job.decoded.spec().options;
    let request = &mut *job.resource_request;
    // Only a job change sets priority and task time, after its own checks.
    request.priority = 0;
    request.task_time_s = None;
    // The merge of a detached job does not wait behind its user's later jobs.
    request.top_rank = u32::from(is_merge);
    if request.nice < 0 && job.uid != 0 {
        return Err(
            "--nice must not be negative: an operator may raise the job's priority afterwards".to_owned()
        );
    }
    if let Some(array) = &options.array
        && request.shape.is_some()
    {
        // A resumed array keeps a throttle that its user has changed.
        request.ranks_max = request.ranks_max.filter(|most| (1..=array.count()).contains(most));
    } else if options.items.is_none() {
        request.ranks_max = None;
    }
    let is_array = options.array.is_some();
    let has_allocation = request.own_allocation.is_some();
    let is_script = has_allocation != is_array && request.allocation.is_none();
    if request.shape.is_some() && !is_script {
        return Err("only a script or an array can ask for a shape".to_owned());
    }
    if is_array && has_allocation {
        return Err("an array cannot ask for one allocation for all its tasks".to_owned());
    }
    edit_policy_request(request, |policy| policy.has_default_time = false);
    if request.allocation.is_none() || has_allocation {
        multi_queue::retain_admitting_queues(tables, job, |tables, job| {
            admit_to_named_queue(tables, job)?;
            tables.check_job_fits(job)
        })?;
    }
    admit_to_named_queue(tables, job)
}

/// Whether a submission is the one merge that a job of the same user waits for. Clients choose their keys.
fn is_awaited_merge(tables: &Tables, job: &JobSubmission) -> bool {
    let Some(rest) = job.key.strip_prefix(dc_model::notify::MERGE_KEY_PREFIX) else { return false };
    let id = JobId(u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]).into());
    matches!(tables.job(id), Some(view) if view.uid() == job.uid && view.waits_for_merge() && view.merge_key() == job.key)
}

/// Admits a job to the one queue that its scheduling info names.
fn admit_to_named_queue(tables: &mut Tables, job: &mut JobSubmission) -> Result<(), String> {
    let request = &mut *job.resource_request;
    let outer = if request.own_allocation.is_none() { request.allocation } else { None };
    if let Some(outer) = outer {
        tables.inherit_allocation_policy(outer, request)?;
    } else {
        tables.apply_queue_policy(job.uid, request, &job.decoded.spec().options)?;
    }
    let subqueue = tables.queue_index.ensure_subqueue(job.uid, request);
    let index = &tables.queue_index;
    let subqueue = index.subqueue(subqueue);
    request.scheduling.submitted = index.now();
    tables.fill_job_size(job, subqueue.queue);
    let others =
        job.resource_request.policy().queues.iter().filter_map(|name| index.policy().find_queue(name));
    let queues = others.chain([subqueue.queue]);
    if let Some(ranks) = queues.filter_map(|queue| tables.ranks_within_memory_max(job, queue)).min() {
        job.resource_request.nodes.ranks_per_node = ranks;
        if let Err(why) = tables.check_job_fits(job) {
            return Err(format!("its queue's memory_max acts as --ntasks-per-node={ranks}, and {why}"));
        }
    }
    let mut demand = tables.demand_on_limits(job, subqueue.queue);
    // Jobs that fill a limit on submissions would otherwise wait for their merges in vain.
    if demand.queued.subtasks == 1 && is_awaited_merge(tables, job) {
        demand.queued = QueuedAmounts { bytes: demand.queued.bytes, ..QueuedAmounts::default() };
    }
    if outer.is_some() {
        return index.check_limits(&subqueue.rules.step_limits, &demand);
    }
    tables.check_queue_accepts_jobs(subqueue.queue)?;
    let of_rank = Some(&job.decoded.spec().options.resources);
    let needs_gpus = || demand.at_start.gpus > 0 || asks_for_shards(&job.resource_request, of_rank);
    if let Some(budget) = index.exhausted_budget(subqueue, needs_gpus) {
        return Err(format!("{}: ask an operator for more, or choose another account with -A", budget.text));
    }
    index.check_limits(&subqueue.rules.limits, &demand)?;
    tables.check_nodes_within_limits(job, &subqueue.rules.limits)
}

impl Cluster {
    /// Checks a job as a submission would, without storing it. Returns the warning that the job would get,
    /// after a line that describes its shape if it has one.
    pub fn dry_run_submission(&mut self, mut job: JobSubmission) -> Result<Option<String>, Refusal> {
        admit_job(&mut self.tables, &mut job)?;
        self.tables.check_job_fits(&job)?;
        let request = &mut *job.resource_request;
        let warning = self.tables.time_limit_warning(request);
        let Some(shape) = &mut request.shape else { return Ok(warning) };
        Arc::make_mut(shape).has_task_allocations = true;
        let queue = self.tables.queue_index.policy().find_queue(&request.scheduling.queue).unwrap_or(0);
        let Some(demand) = self.tables.submitted_demand(request, queue) else { return Ok(None) };
        let nodes = self.tables.expected_shape(request, &demand, queue);
        let description = describe_shape(&nodes, demand.request.is_exclusive);
        Ok(Some(format!("{description}\n{}", warning.unwrap_or_default())))
    }
}
