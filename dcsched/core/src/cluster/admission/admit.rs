//! Admission of a job to a queue, an account and a QOS: defaults are filled in, permissions and limits checked.

use super::multi_queue::edit_policy_request;
use crate::cluster::Admission;
use crate::cluster::Queues;
use crate::cluster::Tables;
use crate::cluster::admission::multi_queue;
use crate::cluster::priority::charge::asks_for_shards;
use crate::cluster::priority::limits::JobLoad;
use crate::cluster::priority::policy::{AccountPolicy, QueuePolicy, SECOND_NS, SchedulingPolicy};
use crate::cluster::priority::predict::{cells_on_busiest_core, time_limit_ns};
use crate::cluster::query::status::display_duration;
use crate::cluster::shape::{ShapeDemand, describe_shape};
use crate::cluster::state::durable::JobEntry;
use crate::cluster::{Cluster, JobId, JobSubmission, NodeId};
use dc_model::cluster::{PolicyRequest, ResourceRequest, SchedulingInfo};
use dc_model::job::JobOptions;

impl SchedulingPolicy {
    /// The longest time limit, in ns, that the account, the queue and the QOS allow a job with this user and resource request.
    fn time_max_ns(&self, uid: u32, request: &ResourceRequest) -> Option<u64> {
        let account = self.choose_account(uid, &request.scheduling.account).ok()?;
        let queue = self.choose_queue(uid, account, &request.scheduling.queue).ok()?;
        let qos = self.choose_qos((uid, account, queue), request.policy()).ok()?;
        let of_qos = qos.and_then(|at| self.qos[at].time_max_ns);
        [self.accounts[account].time_max_ns, self.queues[queue].time_max_ns, of_qos]
            .into_iter()
            .flatten()
            .min()
    }

    /// The accounts that list a user, the default first.
    pub(crate) fn accessible_accounts(&self, uid: u32) -> impl Iterator<Item = usize> {
        let own = (1..self.accounts.len()).filter(move |at| self.accounts[*at].users.contains(&uid));
        let default = own.clone().find(|at| self.accounts[*at].default_for.contains(&uid));
        default.into_iter().chain(own.filter(move |at| Some(*at) != default))
    }

    /// Returns the named account, or the user's default. At a site without accounts a name is only a label.
    fn choose_account(&self, uid: u32, name: &str) -> Result<usize, String> {
        let accessible = || self.accessible_accounts(uid);
        let chosen = match name.is_empty() {
            true => accessible().next(),
            false => self.find_account(name).filter(|at| self.accounts[*at].users.contains(&uid)),
        };
        match chosen {
            Some(at) => Ok(at),
            None if self.accounts.len() == 1 => Ok(0),
            None => Err(no_access_message(
                "-A",
                name,
                ("account", "accounts"),
                accessible().map(|at| &*self.accounts[at].name).collect(),
            )),
        }
    }

    /// Returns the named queue, or the first one that admits the user and account.
    fn choose_queue(&self, uid: u32, account: usize, name: &str) -> Result<usize, String> {
        let admits = |at: &usize| {
            self.lists_admit_user(&self.queues[*at].users, &self.queues[*at].accounts, uid, account)
        };
        let accessible = || (0..self.queues.len()).filter(admits);
        let chosen = accessible().find(|at| name.is_empty() || ["", name].contains(&&*self.queues[*at].name));
        chosen.ok_or_else(|| {
            no_access_message(
                "-p",
                name,
                ("queue", "queues"),
                accessible().map(|at| &*self.queues[at].name).collect(),
            )
        })
    }

    /// Why the site cannot provide a job's reservation, licenses or features, and the `dcctl update` key that changes
    /// the request.
    fn unavailable_resource_reason(
        &self,
        uid: u32,
        account: usize,
        request: &PolicyRequest,
    ) -> Option<(String, &'static str)> {
        let feature = || {
            self.features
                .unknown_feature(&request.constraint)
                .map(|name| format!("no node has the feature {name}"))
        };
        (self.reservation_refusal_reason(uid, account, request).map(|why| (why, "reservation=NAME")))
            .or_else(|| self.license_refusal_reason(request).map(|why| (why, "licenses=LIST")))
            .or_else(|| feature().map(|why| (why, "constraint=FEATURES")))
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

impl AccountPolicy {
    pub(crate) fn check_time_limit(&self, limit_ns: Option<u64>) -> Result<(), String> {
        let Some(max) = self.time_max_ns.filter(|max| limit_ns.is_none_or(|ns| ns > *max)) else {
            return Ok(());
        };
        Err(format!(
            "account {} allows a time limit of {} (time_max in dc.toml): lower -t, or choose another account with -A",
            self.name,
            display_duration(max)
        ))
    }
}

impl QueuePolicy {
    pub(crate) fn check_time_limit(&self, limit_ns: Option<u64>) -> Result<(), String> {
        let Some(max) = self.time_max_ns.filter(|max| limit_ns.is_none_or(|ns| ns > *max)) else {
            return Ok(());
        };
        Err(format!(
            "queue {} allows a time limit of {} (time_max in dc.toml): lower -t, or choose another queue with -p",
            self.name,
            display_duration(max)
        ))
    }
}

impl<'a> Admission<'a> {
    /// Returns the queue that a user's job would get with the queue and account names in `named`. An error is a
    /// one-line message.
    pub(crate) fn queue_for_user(self, uid: u32, named: &SchedulingInfo) -> Result<&'a QueuePolicy, String> {
        let policy = &self.tables.queue_index.policy;
        let queue = policy.choose_queue(uid, policy.choose_account(uid, &named.account)?, &named.queue)?;
        Ok(&policy.queues[queue])
    }

    /// Returns the indices of those requested queues that admit a job; at least one.
    fn admitting_queues(
        self,
        uid: u32,
        named: &SchedulingInfo,
        request: &PolicyRequest,
    ) -> Result<Vec<usize>, String> {
        let policy = &self.tables.queue_index.policy;
        let account = policy.choose_account(uid, &named.account)?;
        let open = request.queues.iter().filter_map(|name| policy.choose_queue(uid, account, name).ok());
        let open: Vec<usize> = open.collect();
        Ok(if open.is_empty() { vec![policy.choose_queue(uid, account, &named.queue)?] } else { open })
    }

    pub(crate) fn first_admitting_queue(self, uid: u32, request: &ResourceRequest) -> Option<usize> {
        self.admitting_queues(uid, &request.scheduling, request.policy()).ok()?.first().copied()
    }

    /// Returns a predicate on node names: whether a user's job could get that node.
    pub fn eligible_node_filter(
        self,
        uid: u32,
        named: &SchedulingInfo,
        request: &'a PolicyRequest,
    ) -> Result<impl Fn(&String) -> bool + use<'a>, String> {
        let (policy, queues) = (&self.tables.queue_index.policy, self.admitting_queues(uid, named, request)?);
        Ok(move |node: &String| {
            queues.iter().any(|queue| policy.queues[*queue].nodes.contains(node))
                && (0..request.constraint.alternative_count())
                    .any(|choice| policy.allows_node(request, choice, node))
        })
    }

    /// The time limit that a user's job would get without `-t`, in the first of its queues.
    #[must_use]
    pub fn default_time_ns(self, uid: u32, request: &ResourceRequest) -> Option<u64> {
        let (policy, queue) = (
            &self.tables.queue_index.policy,
            self.admitting_queues(uid, &request.scheduling, request.policy()).ok()?[0],
        );
        let account = policy.choose_account(uid, &request.scheduling.account).ok()?;
        policy.default_time_ns(
            (account, queue),
            policy.choose_qos((uid, account, queue), request.policy()).ok().flatten(),
        )
    }

    /// Why the site's policy no longer admits a job. The job is held for as long as that lasts.
    #[must_use]
    pub fn policy_hold_reason(self, id: JobId) -> Option<String> {
        self.policy_hold_with_update_keys(id).map(|(why, _)| why)
    }

    /// Returns why the site's policy holds a job, like [`Admission::policy_hold_reason`], and the `dcctl update` keys
    /// that would lift the hold.
    #[must_use]
    pub fn policy_hold_with_update_keys(self, id: JobId) -> Option<(String, &'static str)> {
        let entry = self
            .tables
            .durable
            .jobs
            .get(&id)
            .filter(|entry| entry.end.is_none() && entry.resource_request.allocation.is_none())?;
        self.queue_refusal_reason(entry, &entry.resource_request.scheduling.queue)
            .filter(|_| self.candidate_queues(id).is_empty())
    }

    /// Why a stored job would not be admitted to a queue.
    pub(crate) fn queue_refusal_reason(
        self,
        entry: &JobEntry,
        queue: &str,
    ) -> Option<(String, &'static str)> {
        const UPDATE_KEYS: &str = "queue=NAME or account=NAME";
        let (policy, uid, asked, name) = (
            &self.tables.queue_index.policy,
            entry.uid,
            entry.resource_request.policy(),
            &entry.resource_request.scheduling.account,
        );
        let closed = |what, name: &str, exists| {
            format!(
                "{what} {name} {}",
                if exists { "is not open to the job's user" } else { "is not in dc.toml" }
            )
        };
        let account = match policy.choose_account(uid, name) {
            Ok(account) => account,
            Err(_) if name.is_empty() => {
                return Some(("its user has access to no account".to_owned(), UPDATE_KEYS));
            }
            Err(_) => {
                return Some((closed("account", name, policy.find_account(name).is_some()), UPDATE_KEYS));
            }
        };
        // A job that was submitted before queues were configured belongs to the first queue.
        let name = if queue.is_empty() { &policy.queues[0].name } else { queue };
        let Ok(queue) = policy.choose_queue(uid, account, name) else {
            return Some((closed("queue", name, policy.find_queue(name).is_some()), UPDATE_KEYS));
        };
        if !asked.qos.is_empty() && policy.choose_qos((uid, account, queue), asked).is_err() {
            return Some((closed("QOS", &asked.qos, policy.qos_of(asked).is_some()), "qos=NAME"));
        }
        entry
            .resource_request
            .policy
            .as_ref()
            .and_then(|asked| policy.unavailable_resource_reason(uid, account, asked))
    }

    /// Gives a step the queue, account, QOS, reservation and licenses of its allocation. The step keeps its own
    /// constraint.
    fn inherit_allocation_policy(self, outer: JobId, request: &mut ResourceRequest) -> Result<(), String> {
        let none = ResourceRequest::default();
        let outer = self.tables.durable.jobs.get(&outer).map_or(&none, |entry| &entry.resource_request);
        (request.scheduling.queue, request.scheduling.account) =
            (outer.scheduling.queue.clone(), outer.scheduling.account.clone());
        let Some(asked) = request.policy.take() else { return Ok(()) };
        if let Some((name, _)) =
            asked.licenses.iter().find(|(name, count)| outer.policy().licenses.count(name) < *count)
        {
            return Err(format!(
                "--licenses: its allocation holds too few of {name}: ask for them with the script"
            ));
        }
        if let Some(name) = self.tables.queue_index.policy.features.unknown_feature(&asked.constraint) {
            return Err(format!("no node has the feature {name}: dcinfo -o name,features lists them"));
        }
        edit_policy_request(request, |it| it.constraint = asked.constraint.clone());
        Ok(())
    }

    /// The cores, GPUs and runs that a job needs at its start, to check against the site's limits.
    pub(crate) fn load_at_start(self, job: &JobSubmission, queue: usize) -> JobLoad {
        JobLoad {
            cores: job.resource_request.scheduling.cores_min.into(),
            gpus: self.gpus_at_start(job, queue),
            runs: job.resource_request.policy().array_lanes.max(1).into(),
            ..JobLoad::from_request(&job.resource_request, job.record.len())
        }
    }

    /// Lowers the time limit of a job that dc submits for a user to what the site allows.
    pub fn clamp_time_limit(self, uid: u32, request: &mut ResourceRequest) {
        let max = self.tables.queue_index.policy.time_max_ns(uid, request);
        request.time_limit_ns = request.time_limit_ns.into_iter().chain(max).min();
    }

    /// Fills in a job's account, queue, QOS and default time limit, and checks them. Returns the queue's index.
    pub(crate) fn apply_queue_policy(
        self,
        uid: u32,
        request: &mut ResourceRequest,
        options: &JobOptions,
    ) -> Result<usize, String> {
        let (policy, scheduling) = (&self.tables.queue_index.policy, &mut request.scheduling);
        let account = policy.choose_account(uid, &scheduling.account)?;
        let at = policy.choose_queue(uid, account, &scheduling.queue)?;
        let queue = &policy.queues[at];
        for (label, name) in
            [(&mut scheduling.account, &policy.accounts[account].name), (&mut scheduling.queue, &queue.name)]
        {
            if label.is_empty() {
                label.clone_from(name);
            }
        }
        let qos = policy.choose_qos((uid, account, at), request.policy())?;
        if let Some(name) =
            qos.map(|qos| &policy.qos[qos].name).filter(|name| *name != request.policy().qos_name())
        {
            edit_policy_request(request, |it| it.qos.clone_from(name));
        }
        self.check_policy_request(uid, account, request.policy())?;
        let (nodes, limit) = match request.own_allocation.as_mut().map(std::sync::Arc::make_mut) {
            Some(holds) => (&holds.nodes, &mut holds.time_limit_ns),
            None => (&request.nodes, &mut request.time_limit_ns),
        };
        let required = request.shape.iter().flat_map(|shape| &shape.required_nodes).map(|it| &it.name);
        if let Some(name) = nodes.only.iter().chain(required).find(|name| !queue.nodes.contains(name)) {
            return Err(format!(
                "-w: queue {} has no node {}: dcctl queues lists its nodes",
                queue.name,
                name.escape_debug()
            ));
        }
        if let Some(task_s) = request
            .task_time_s
            .or(options.failure.subtask_time_s)
            .filter(|s| *s > 0 && options.array.is_some())
        {
            return policy
                .check_time_limit((account, at), qos, Some(u64::from(task_s) * SECOND_NS))
                .map(|()| at);
        }
        *limit = limit.or(policy.default_time_ns((account, at), qos));
        policy.check_time_limit((account, at), qos, *limit).map(|()| at)
    }

    fn check_policy_request(self, uid: u32, account: usize, request: &PolicyRequest) -> Result<(), String> {
        let policy = &self.tables.queue_index.policy;
        if let Some((why, key)) = policy.unavailable_resource_reason(uid, account, request) {
            let list = match key.split('=').next() {
                Some("reservation") => "dcctl reservations",
                Some("licenses") => "dcctl licenses",
                _ => "dcinfo -o name,features",
            };
            return Err(format!("{why}: see {list}"));
        }
        match policy.reservation_of(request).filter(|at| {
            self.tables.queue_index.calendar.reservation_window(*at).end <= self.tables.queue_index.now
        }) {
            Some(_) => Err(format!("reservation {} is over: see dcctl reservations", request.reservation)),
            None => Ok(()),
        }
    }

    /// Writes the job's size into its scheduling info.
    pub(crate) fn fill_job_size(self, job: &mut JobSubmission, queue: usize) {
        let lanes = job.resource_request.policy().array_lanes_or(job.decoded.spec().options.ranks);
        let (spec, ResourceRequest { scheduling, nodes, ranks_max, .. }) =
            (job.decoded.spec(), &mut *job.resource_request);
        let (mut widest, mut all) = (1, 0u32);
        scheduling.subtasks = spec.needs.len() as u32;
        (scheduling.cells, scheduling.longest, scheduling.mem_bytes) = (0, 0, 0);
        for need in &spec.needs {
            (widest, all) = (need.cores.max(widest), all.saturating_add(need.cores));
            let per_core = need.cells.div_ceil(need.cores.max(1).into());
            scheduling.cells = scheduling.cells.saturating_add(per_core.saturating_mul(need.cores.into()));
            scheduling.longest = scheduling.longest.max(per_core);
            scheduling.mem_bytes = scheduling.mem_bytes.max(need.mem_bytes);
        }
        let whole_node = self.tables.queues().queue_size(queue).smallest_node_cores;
        scheduling.cores = all.min(widest.saturating_mul(
            ranks_max.filter(|_| spec.options.items.is_some()).unwrap_or(spec.options.ranks),
        ));
        let each = if nodes.exclusive { whole_node.max(widest) } else { widest };
        let at_once = if spec.is_gang() && !spec.options.oversubscribe { scheduling.cores } else { 0 };
        scheduling.cores_min = each.saturating_mul(nodes.nodes_min.max(1)).max(at_once);
        let throttle = job.resource_request.ranks_max.filter(|_| spec.options.array.is_some());
        let at_once = if job.resource_request.own_allocation.is_some() {
            1
        } else {
            throttle.unwrap_or(spec.options.ranks)
        };
        self.fill_size_of_shape(&mut job.resource_request, queue, (lanes, at_once));
    }

    /// Writes the size of a script's expected shape into its scheduling info and its allocation. The shape is for
    /// `lanes` runs of the script, and the job may have `at_once` of them.
    fn fill_size_of_shape(self, request: &mut ResourceRequest, queue: usize, (lanes, at_once): (u32, u32)) {
        let Some(demand) = self.submitted_demand(request, queue) else { return };
        let shape = self.expected_shape(request, &demand, queue);
        let cores = shape.iter().fold(0u32, |sum, it| sum.saturating_add(it.cores));
        let scheduling = &mut request.scheduling;
        (scheduling.cores_min, scheduling.cores) = (cores, cores.saturating_mul(at_once));
        // Each run of the script counts as one cell on each of its cores.
        let runs = if request.own_allocation.is_some() { lanes } else { 1 };
        scheduling.cells = u64::from(scheduling.subtasks) * u64::from(cores / runs);
        if request.shape.is_none() {
            return;
        }
        scheduling.mem_bytes = shape.iter().map(|it| it.mem_bytes).max().unwrap_or(0);
        if let Some(holds) = request.own_allocation.as_mut().map(std::sync::Arc::make_mut) {
            let widest = shape.iter().max_by_key(|it| it.cores);
            holds.nodes.nodes_min = shape.len() as u32;
            holds.cores = widest.filter(|_| !demand.request.is_exclusive).map_or(0, |it| it.cores);
            holds.resources = widest.map(|it| it.gres.clone()).unwrap_or_default();
        } else {
            request.nodes.nodes_min = shape.len() as u32;
        }
    }

    /// Checks a waiting job's new time limit against its account, QOS and queues, one of which has to allow it. `ns` is 0 for no
    /// limit.
    pub(crate) fn check_time_limit(self, id: JobId, ns: u64) -> Result<(), String> {
        let check = |subqueue: &crate::cluster::priority::queue_index::Subqueue| {
            self.tables.queue_index.policy.check_time_limit(
                self.tables.queue_index.account_and_queue(subqueue),
                subqueue.class.qos,
                Some(ns).filter(|ns| *ns > 0),
            )
        };
        self.tables
            .queue_index
            .subqueues_of(id)
            .map(check)
            .reduce(|first, next| next.or(first))
            .unwrap_or(Ok(()))
    }

    /// A warning for a job that is predicted to outlast its time limit even on all cores of its queue.
    #[must_use]
    pub fn time_limit_warning(self, request: &ResourceRequest) -> Option<String> {
        let (scheduling, limit_ns) = (&request.scheduling, time_limit_ns(request)?);
        let on = |cores| {
            self.tables
                .durable
                .history
                .predict_ns(scheduling.kernel, cells_on_busiest_core(scheduling, cores))
                .filter(|ns| *ns > limit_ns)
        };
        on(1)?;
        let cores = self
            .tables
            .queues()
            .queue_size(self.tables.queue_index.policy.find_queue(&scheduling.queue).unwrap_or(0))
            .cores;
        let (needs, limit) =
            (display_duration(on(if cores > 0 { cores } else { u64::MAX })?), display_duration(limit_ns));
        Some(format!(
            "judging by its earlier runs the job needs {needs}, and its time limit is {limit}: \
             raise -t"
        ))
    }
}

impl<'a> Queues<'a> {
    pub(crate) fn nodes_in_queue(self, queue: usize) -> impl Iterator<Item = NodeId> + 'a {
        self.tables
            .durable
            .nodes
            .keys()
            .copied()
            .filter(move |node| self.tables.rules().queue_has_node(queue, *node))
    }
}

/// Admits a submitted job under the site's policy and completes its scheduling info and time limit, or refuses the
/// job.
pub(crate) fn admit_job(tables: &mut Tables, job: &mut JobSubmission) -> Result<(), String> {
    // Only a job change sets priority and task time, after its own checks.
    (job.resource_request.priority, job.resource_request.task_time_s) = (0, None);
    let options = &job.decoded.spec().options;
    job.resource_request.ranks_max.take_if(|_| options.items.is_none());
    let has_lanes =
        options.array.is_some() && options.ranks > 1 && job.resource_request.own_allocation.is_some();
    let request = &job.resource_request;
    let is_script =
        request.own_allocation.is_some() != options.array.is_some() && request.allocation.is_none();
    if request.shape.is_some() && !is_script {
        return Err("only a script or an array can ask for a shape".to_owned());
    }
    let lanes = if has_lanes { options.ranks } else { 0 };
    edit_policy_request(&mut job.resource_request, |it| {
        (it.has_default_time, it.array_lanes) = (false, lanes)
    });
    if job.resource_request.allocation.is_none() || job.resource_request.own_allocation.is_some() {
        multi_queue::retain_admitting_queues(tables, job, |tables, job| {
            admit_to_named_queue(tables, job)?;
            tables.admission().check_job_fits(job)
        })?;
    }
    admit_to_named_queue(tables, job)
}

/// Admits a job to the one queue that its scheduling info names.
fn admit_to_named_queue(tables: &mut Tables, job: &mut JobSubmission) -> Result<(), String> {
    let outer = job.resource_request.allocation.filter(|_| job.resource_request.own_allocation.is_none());
    match outer {
        Some(outer) => tables.admission().inherit_allocation_policy(outer, &mut job.resource_request)?,
        None => {
            _ = tables.admission().apply_queue_policy(
                job.uid,
                &mut job.resource_request,
                &job.decoded.spec().options,
            )?
        }
    }
    let subqueue = tables.queue_index.ensure_subqueue(job.uid, &job.resource_request);
    let subqueue = &tables.queue_index.subqueues[subqueue];
    job.resource_request.scheduling.submitted = tables.queue_index.now;
    tables.admission().fill_job_size(job, subqueue.queue);
    let load = tables.admission().load_at_start(job, subqueue.queue);
    if outer.is_some() {
        return tables.queue_index.check_limits(&[subqueue.step_limit_counter], JobLoad::default(), load);
    }
    tables.admission().check_queue_accepts_jobs(subqueue.queue)?;
    let of_rank = Some(&job.decoded.spec().options.resources);
    let needs_gpus = || load.gpus > 0 || asks_for_shards(&job.resource_request, of_rank);
    if let Some(budget) = tables.queue_index.exhausted_budget(subqueue, needs_gpus).map(|it| it.text) {
        return Err(format!("{budget}: ask an operator for more, or choose another account with -A"));
    }
    tables.queue_index.check_limits(&subqueue.limit_counters, JobLoad::default(), load)
}

impl Cluster {
    /// Checks a job as a submission would, without storing it. Returns the warning that the job would get,
    /// after a line that describes its shape if it has one.
    pub fn dry_run_submission(&mut self, mut job: JobSubmission) -> Result<Option<String>, String> {
        admit_job(&mut self.tables, &mut job)?;
        self.tables.admission().check_job_fits(&job)?;
        let warning = self.tables.admission().time_limit_warning(&job.resource_request);
        let request = &mut *job.resource_request;
        let Some(shape) = request.shape.as_mut().map(std::sync::Arc::make_mut) else { return Ok(warning) };
        shape.has_task_allocations = true;
        let queue = self.tables.queue_index.policy.find_queue(&request.scheduling.queue).unwrap_or(0);
        let describe = |it: ShapeDemand| {
            describe_shape(
                &self.tables.admission().expected_shape(request, &it, queue),
                it.request.is_exclusive,
            )
        };
        Ok(self
            .tables
            .admission()
            .submitted_demand(request, queue)
            .map(|it| format!("{}\n{}", describe(it), warning.unwrap_or_default())))
    }
}
