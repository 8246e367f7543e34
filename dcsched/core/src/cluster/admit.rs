//! Admission of a job to a queue, an account and a QOS: defaults are filled in, permissions and limits checked.

use super::durable::Kept;
use super::limits::Load;
use super::policy::{Policy, Queue, SECOND_NS};
use super::predict::{span, time_limit_ns};
use super::several::edit;
use super::standing::shown;
use super::{Cluster, JobId, NodeId, Submission};
use dc_model::cluster::{PolicyWants, Ticket, Wants};
use dc_model::job::JobOptions;

impl Policy {
    /// The longest time limit that the queue and the QOS of such a job allow.
    fn time_max_ns(&self, uid: u32, wants: &Wants) -> Option<u64> {
        let account = self.choose_account(uid, &wants.ticket.account).ok()?;
        let queue = self.choose_queue(uid, account, &wants.ticket.queue).ok()?;
        let qos = self.choose_qos((uid, account, queue), wants.policy()).ok()?;
        self.queues[queue].time_max_ns.into_iter().chain(qos.and_then(|at| self.qos[at].time_max_ns)).min()
    }

    /// Returns the named account, or the user's first one. At a site without accounts a name is only a label.
    fn choose_account(&self, uid: u32, name: &str) -> Result<usize, String> {
        let own = || (1..self.accounts.len()).filter(|at| self.accounts[*at].users.has(&uid));
        match own().find(|at| name.is_empty() || self.accounts[*at].name == name) {
            Some(at) => Ok(at),
            None if self.accounts.len() == 1 => Ok(0),
            None => Err(refusal(
                "-A",
                name,
                ("account", "accounts"),
                own().map(|at| &*self.accounts[at].name).collect(),
            )),
        }
    }

    /// Returns the named queue, or the first one that admits the user and account.
    fn choose_queue(&self, uid: u32, account: usize, name: &str) -> Result<usize, String> {
        let admits =
            |at: &usize| self.admits(&self.queues[*at].users, &self.queues[*at].accounts, uid, account);
        let own = || (0..self.queues.len()).filter(admits);
        let chosen = own().find(|at| name.is_empty() || ["", name].contains(&&*self.queues[*at].name));
        chosen.ok_or_else(|| {
            refusal("-p", name, ("queue", "queues"), own().map(|at| &*self.queues[at].name).collect())
        })
    }

    /// Why the site cannot provide a job's reservation, licenses or features, and the `dcctl update` key that changes
    /// the request.
    fn unmet(&self, uid: u32, account: usize, wants: &PolicyWants) -> Option<(String, &'static str)> {
        let feature =
            || self.features.unknown(&wants.constraint).map(|name| format!("no node has the feature {name}"));
        (self.reservation_refusal(uid, account, wants).map(|why| (why, "reservation=NAME")))
            .or_else(|| self.license_refusal(wants).map(|why| (why, "licenses=LIST")))
            .or_else(|| feature().map(|why| (why, "constraint=FEATURES")))
    }
}

pub(super) fn refusal(option: &str, name: &str, (what, table): (&str, &str), own: Vec<&str>) -> String {
    const NAMES_MAX: usize = 10;
    if own.is_empty() {
        return format!("you have access to no {what} ([[{table}]] in dc.toml): ask an operator");
    }
    let names = own[..own.len().min(NAMES_MAX)].join(", ");
    format!("{option} {name}: you have access to no {what} of this name; use one of: {names}")
}

impl Queue {
    pub(super) fn check_time(&self, limit_ns: Option<u64>) -> Result<(), String> {
        let Some(max) = self.time_max_ns.filter(|max| limit_ns.is_none_or(|ns| ns > *max)) else {
            return Ok(());
        };
        Err(format!(
            "queue {} allows a time limit of {} (time_max in dc.toml): lower -t, or choose another queue with -p",
            self.name,
            shown(max)
        ))
    }
}

impl Cluster {
    /// The queue that a user's job with this queue and account name would get. An error is one line.
    pub(super) fn queue_for(&self, uid: u32, named: &Ticket) -> Result<&Queue, String> {
        let policy = &self.order.policy;
        let queue = policy.choose_queue(uid, policy.choose_account(uid, &named.account)?, &named.queue)?;
        Ok(&policy.queues[queue])
    }

    /// The requested queues that admit a job; at least one.
    fn queues_for(&self, uid: u32, named: &Ticket, wants: &PolicyWants) -> Result<Vec<usize>, String> {
        let policy = &self.order.policy;
        let account = policy.choose_account(uid, &named.account)?;
        let open = wants.queues.iter().filter_map(|name| policy.choose_queue(uid, account, name).ok());
        let open: Vec<usize> = open.collect();
        Ok(if open.is_empty() { vec![policy.choose_queue(uid, account, &named.queue)?] } else { open })
    }

    /// Returns a predicate on node names: whether a user's job could get that node.
    pub fn nodes_for<'a>(
        &'a self,
        uid: u32,
        named: &Ticket,
        wants: &'a PolicyWants,
    ) -> Result<impl Fn(&String) -> bool + use<'a>, String> {
        let (policy, queues) = (&self.order.policy, self.queues_for(uid, named, wants)?);
        Ok(move |node: &String| {
            queues.iter().any(|queue| policy.queues[*queue].nodes.has(node))
                && (0..wants.constraint.choices()).any(|choice| policy.allows(wants, choice, node))
        })
    }

    /// The time limit that a user's job would get without `-t`, in the first of its queues.
    #[must_use]
    pub fn default_time_ns(&self, uid: u32, wants: &Wants) -> Option<u64> {
        let (policy, queue) =
            (&self.order.policy, self.queues_for(uid, &wants.ticket, wants.policy()).ok()?[0]);
        let account = policy.choose_account(uid, &wants.ticket.account).ok()?;
        policy.default_time_ns(queue, policy.choose_qos((uid, account, queue), wants.policy()).ok().flatten())
    }

    /// Why the site's policy no longer admits a job. The job is held for as long as that lasts.
    #[must_use]
    pub fn lost_admission(&self, id: JobId) -> Option<String> {
        self.hold_by_rules(id).map(|(why, _)| why)
    }

    /// [`Cluster::policy_hold_reason`], with the `dcctl update` keys that would lift the hold.
    #[must_use]
    pub fn hold_by_rules(&self, id: JobId) -> Option<(String, &'static str)> {
        let kept = self
            .durable
            .jobs
            .get(&id)
            .filter(|kept| kept.over.is_none() && kept.wants.allocation.is_none())?;
        self.refusal_in(kept, &kept.wants.ticket.queue).filter(|_| self.open_queues(id).is_empty())
    }

    /// Why a stored job would not be admitted to a queue.
    pub(super) fn refusal_in(&self, kept: &Kept, queue: &str) -> Option<(String, &'static str)> {
        const MOVE: &str = "queue=NAME or account=NAME";
        let (policy, uid, asked, name) =
            (&self.order.policy, kept.uid, kept.wants.policy(), &kept.wants.ticket.account);
        let closed = |what, name: &str, exists| {
            format!(
                "{what} {name} {}",
                if exists { "is not open to the job's user" } else { "is not in dc.toml" }
            )
        };
        let account = match policy.choose_account(uid, name) {
            Ok(account) => account,
            Err(_) if name.is_empty() => return Some(("its user has access to no account".to_owned(), MOVE)),
            Err(_) => return Some((closed("account", name, policy.account(name).is_some()), MOVE)),
        };
        // A job that was submitted before queues were configured belongs to the first queue.
        let name = if queue.is_empty() { &policy.queues[0].name } else { queue };
        let Ok(queue) = policy.choose_queue(uid, account, name) else {
            return Some((closed("queue", name, policy.queue(name).is_some()), MOVE));
        };
        if !asked.qos.is_empty() && policy.choose_qos((uid, account, queue), asked).is_err() {
            return Some((closed("QOS", &asked.qos, policy.qos_of(asked).is_some()), "qos=NAME"));
        }
        kept.wants.policy.as_ref().and_then(|asked| policy.unmet(uid, account, asked))
    }

    pub(super) fn nodes_of(&self, queue: usize) -> impl Iterator<Item = NodeId> + '_ {
        self.durable.nodes.keys().copied().filter(move |node| self.queue_has(queue, *node))
    }

    /// Checks a job as a submission would, without storing it. Returns the warning that the job would get.
    pub fn try_out(&mut self, mut job: Submission) -> Result<Option<String>, String> {
        self.admit(&mut job)?;
        self.check_fits(&job)?;
        Ok(self.time_warning(&job.wants))
    }

    /// Completes the job's scheduling info and time limit, or refuses the job.
    pub(super) fn admit(&mut self, job: &mut Submission) -> Result<(), String> {
        // Only a job change sets priority and task time, after its own checks.
        (job.wants.priority, job.wants.task_time_s) = (0, None);
        let options = &job.told.spec().options;
        let has_lanes = options.array.is_some() && options.ranks > 1 && job.wants.holds.is_some();
        let lanes = if has_lanes { options.ranks } else { 0 };
        edit(&mut job.wants, |it| (it.has_default_time, it.array_lanes) = (false, lanes));
        if job.wants.allocation.is_none() || job.wants.holds.is_some() {
            self.narrow_queues(job, |cluster, job| {
                cluster.admit_once(job).and_then(|()| cluster.check_fits(job))
            })?;
        }
        self.admit_once(job)
    }

    /// A step has the queue, account, QOS, reservation and licenses of its allocation, and a constraint of its own.
    fn enter_allocation_rules(&self, outer: JobId, wants: &mut Wants) -> Result<(), String> {
        let none = Wants::default();
        let outer = self.durable.jobs.get(&outer).map_or(&none, |kept| &kept.wants);
        (wants.ticket.queue, wants.ticket.account) =
            (outer.ticket.queue.clone(), outer.ticket.account.clone());
        let Some(asked) = wants.policy.take() else { return Ok(()) };
        if let Some((name, _)) =
            asked.licenses.iter().find(|(name, count)| outer.policy().licenses.count(name) < *count)
        {
            return Err(format!(
                "--licenses: its allocation holds too few of {name}: ask for them with the script"
            ));
        }
        if let Some(name) = self.order.policy.features.unknown(&asked.constraint) {
            return Err(format!("no node has the feature {name}: dcinfo -o name,features lists them"));
        }
        edit(wants, |it| it.constraint = asked.constraint.clone());
        Ok(())
    }

    /// The load that a job needs at its start, to check against limits.
    pub(super) fn load_at_start(&self, job: &Submission, queue: usize) -> Load {
        Load {
            cores: job.wants.ticket.cores_min.into(),
            gpus: self.gpus_at_start(job, queue),
            runs: job.wants.policy().array_lanes.max(1).into(),
            ..Load::of(&job.wants, job.record.len())
        }
    }

    /// Admits a job to the one queue that its scheduling info names.
    fn admit_once(&mut self, job: &mut Submission) -> Result<(), String> {
        let outer = job.wants.allocation.filter(|_| job.wants.holds.is_none());
        match outer {
            Some(outer) => self.enter_allocation_rules(outer, &mut job.wants)?,
            None => _ = self.enter_queue(job.uid, &mut job.wants, &job.told.spec().options)?,
        }
        let line = self.order.line(job.uid, &job.wants);
        let line = &self.order.lines[line];
        job.wants.ticket.submitted = self.order.now;
        self.stamp(job, line.queue);
        let load = self.load_at_start(job, line.queue);
        if outer.is_some() {
            return self.order.check_limits(&[line.step_tally], Load::default(), load);
        }
        if let Some(budget) = self.order.budget_met(line) {
            return Err(format!("{budget}: ask an operator for more, or choose another account with -A"));
        }
        self.order.check_limits(&line.tallies, Load::default(), load)
    }

    /// Lowers the time limit of a job that dc submits for a user to what the site allows.
    pub fn fit_time_limit(&self, uid: u32, wants: &mut Wants) {
        let max = self.order.policy.time_max_ns(uid, wants);
        wants.time_limit_ns = wants.time_limit_ns.into_iter().chain(max).min();
    }

    /// Fills in a job's account, queue, QOS and default time limit, and checks them. Returns the queue's index.
    pub(super) fn enter_queue(
        &self,
        uid: u32,
        wants: &mut Wants,
        options: &JobOptions,
    ) -> Result<usize, String> {
        let (policy, ticket) = (&self.order.policy, &mut wants.ticket);
        let account = policy.choose_account(uid, &ticket.account)?;
        let at = policy.choose_queue(uid, account, &ticket.queue)?;
        let queue = &policy.queues[at];
        for (label, name) in
            [(&mut ticket.account, &policy.accounts[account].name), (&mut ticket.queue, &queue.name)]
        {
            if label.is_empty() {
                label.clone_from(name);
            }
        }
        let qos = policy.choose_qos((uid, account, at), wants.policy())?;
        if let Some(name) =
            qos.map(|qos| &policy.qos[qos].name).filter(|name| *name != wants.policy().qos_name())
        {
            edit(wants, |it| it.qos.clone_from(name));
        }
        self.check_policy(uid, account, wants.policy())?;
        let (nodes, limit) = match wants.holds.as_mut().map(std::sync::Arc::make_mut) {
            Some(holds) => (&holds.nodes, &mut holds.time_limit_ns),
            None => (&wants.nodes, &mut wants.time_limit_ns),
        };
        if let Some(name) = nodes.only.iter().find(|name| !queue.nodes.has(name)) {
            return Err(format!(
                "-w: queue {} has no node {}: dcctl queues lists its nodes",
                queue.name,
                name.escape_debug()
            ));
        }
        if let Some(task_s) =
            wants.task_time_s.or(options.failure.subtask_time_s).filter(|s| *s > 0 && options.array.is_some())
        {
            return policy.check_time(at, qos, Some(u64::from(task_s) * SECOND_NS)).map(|()| at);
        }
        *limit = limit.or(policy.default_time_ns(at, qos));
        policy.check_time(at, qos, *limit).map(|()| at)
    }

    fn check_policy(&self, uid: u32, account: usize, wants: &PolicyWants) -> Result<(), String> {
        let policy = &self.order.policy;
        if let Some((why, key)) = policy.unmet(uid, account, wants) {
            let list = match key.split('=').next() {
                Some("reservation") => "dcctl reservations",
                Some("licenses") => "dcctl licenses",
                _ => "dcinfo -o name,features",
            };
            return Err(format!("{why}: see {list}"));
        }
        match policy.reservation_of(wants).filter(|at| self.order.calendar.window(*at).end <= self.order.now)
        {
            Some(_) => Err(format!("reservation {} is over: see dcctl reservations", wants.reservation)),
            None => Ok(()),
        }
    }

    /// Writes the job's size into its scheduling info.
    pub(super) fn stamp(&self, job: &mut Submission, queue: usize) {
        let lanes = job.wants.policy().lanes_or(job.told.spec().options.ranks);
        let (spec, Wants { ticket, nodes, holds, .. }) = (job.told.spec(), &mut *job.wants);
        let (mut widest, mut all) = (1, 0u32);
        ticket.subtasks = spec.needs.len() as u32;
        (ticket.cells, ticket.longest, ticket.mem_bytes) = (0, 0, 0);
        for need in &spec.needs {
            (widest, all) = (need.cores.max(widest), all.saturating_add(need.cores));
            let per_core = need.cells.div_ceil(need.cores.max(1).into());
            ticket.cells = ticket.cells.saturating_add(per_core.saturating_mul(need.cores.into()));
            ticket.longest = ticket.longest.max(per_core);
            ticket.mem_bytes = ticket.mem_bytes.max(need.mem_bytes);
        }
        let whole_node = self.extent(queue).smallest;
        if let Some(holds) = holds {
            let each = if holds.cores == 0 { whole_node } else { holds.cores };
            ticket.cores = each.saturating_mul(holds.nodes.nodes_min.max(1));
            // Each run of the script counts as one cell on each of its cores.
            ticket.cells = u64::from(ticket.subtasks) * u64::from(ticket.cores / lanes);
            ticket.cores_min = ticket.cores;
            return;
        }
        ticket.cores = all.min(widest.saturating_mul(spec.options.ranks));
        let each = if nodes.exclusive { whole_node.max(widest) } else { widest };
        let at_once = if spec.is_gang() && !spec.options.oversubscribe { ticket.cores } else { 0 };
        ticket.cores_min = each.saturating_mul(nodes.nodes_min.max(1)).max(at_once);
    }

    /// Checks a new time limit of a waiting job against its QOS and any of its queues; 0: none.
    pub(super) fn check_time_limit(&self, id: JobId, ns: u64) -> Result<(), String> {
        let check = |line: &super::order::Line| {
            self.order.policy.check_time(line.queue, line.class.qos, Some(ns).filter(|ns| *ns > 0))
        };
        self.order.lines_of(id).map(check).reduce(|first, next| next.or(first)).unwrap_or(Ok(()))
    }

    /// A warning for a job that is predicted to outlast its time limit even on all cores of its queue.
    #[must_use]
    pub fn time_warning(&self, wants: &Wants) -> Option<String> {
        let (ticket, limit_ns) = (&wants.ticket, time_limit_ns(wants)?);
        let on = |cores| {
            self.durable.history.predict_ns(ticket.kernel, span(ticket, cores)).filter(|ns| *ns > limit_ns)
        };
        on(1)?;
        let cores = self.extent(self.order.policy.queue(&ticket.queue).unwrap_or(0)).cores;
        let (needs, limit) = (shown(on(if cores > 0 { cores } else { u64::MAX })?), shown(limit_ns));
        Some(format!(
            "judging by its earlier runs the job needs {needs}, and its time limit is {limit}: \
             raise -t"
        ))
    }
}
