//! Admission of a job to a queue and an account: defaults are filled in, permissions and limits checked.

use super::limits::Load;
use super::policy::{Among, Policy, Queue, SECOND_NS};
use super::predict::{span, time_limit_ns};
use super::standing::shown;
use super::{Cluster, JobId, NodeId, Submission};
use dc_model::cluster::{Ticket, Wants};
use dc_model::job::JobOptions;

impl Policy {
    /// The account that a user names, or the first that has the user. Without accounts a name is only a label.
    fn choose_account(&self, uid: u32, name: &str) -> Result<usize, String> {
        let own = || (1..self.accounts.len()).filter(|at| self.accounts[*at].users.has(&uid));
        match own().find(|at| name.is_empty() || self.accounts[*at].name == name) {
            Some(at) => Ok(at),
            None if self.accounts.len() == 1 => Ok(0),
            None => Err(refusal("-A", name, "account", own().map(|at| &*self.accounts[at].name).collect())),
        }
    }

    /// The same for queues.
    fn choose_queue(&self, uid: u32, account: usize, name: &str) -> Result<usize, String> {
        let admits = |at: &usize| {
            let Queue { users, accounts, .. } = &self.queues[*at];
            let has_account = self.lineage(account).any(|it| accounts.has(&self.accounts[it].name));
            users.has(&uid) && (has_account || *accounts == Among::All)
        };
        let own = || (0..self.queues.len()).filter(admits);
        let chosen = own().find(|at| name.is_empty() || ["", name].contains(&&*self.queues[*at].name));
        chosen.ok_or_else(|| refusal("-p", name, "queue", own().map(|at| &*self.queues[at].name).collect()))
    }
}

fn refusal(option: &str, name: &str, what: &str, own: Vec<&str>) -> String {
    const NAMES_MAX: usize = 10;
    if own.is_empty() {
        return format!("you have access to no {what} ([[{what}s]] in dc.toml): ask an operator");
    }
    let names = own[..own.len().min(NAMES_MAX)].join(", ");
    format!("{option} {name}: you have access to no {what} of this name; use one of: {names}")
}

impl Queue {
    fn check_time(&self, limit_ns: Option<u64>) -> Result<(), String> {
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
    /// The queue that a user's job with these names would get. An error is one line.
    pub fn queue_for(&self, uid: u32, named: &Ticket) -> Result<&Queue, String> {
        let policy = &self.order.policy;
        let queue = policy.choose_queue(uid, policy.choose_account(uid, &named.account)?, &named.queue)?;
        Ok(&policy.queues[queue])
    }

    /// Why a job's account or queue does not admit it any more. It is held for as long as that lasts.
    #[must_use]
    pub fn lost_admission(&self, id: JobId) -> Option<String> {
        let kept = self
            .durable
            .jobs
            .get(&id)
            .filter(|kept| kept.over.is_none() && kept.wants.allocation.is_none())?;
        let (policy, Ticket { account, queue, .. }) = (&self.order.policy, &kept.wants.ticket);
        // A job from a time without queues is in the first.
        let queue = if queue.is_empty() { &policy.queues[0].name } else { queue };
        let (what, name, exists) = match policy.choose_account(kept.uid, account) {
            Ok(account) if policy.choose_queue(kept.uid, account, queue).is_ok() => return None,
            Ok(_) => ("queue", queue, policy.queue(queue).is_some()),
            Err(_) if account.is_empty() => return Some("its user has access to no account".to_owned()),
            Err(_) => ("account", account, policy.account(account).is_some()),
        };
        Some(format!(
            "{what} {name} {}",
            if exists { "is not open to the job's user" } else { "is not in dc.toml" }
        ))
    }

    pub(super) fn nodes_of(&self, queue: usize) -> impl Iterator<Item = NodeId> + '_ {
        self.durable.nodes.keys().copied().filter(move |node| self.queue_has(queue, *node))
    }

    /// Checks a job as its submission would, and stores nothing. Gives the warning that it would get.
    pub fn try_out(&mut self, mut job: Submission) -> Result<Option<String>, String> {
        self.admit(&mut job)?;
        self.check_fits(&job)?;
        Ok(self.time_warning(&job.wants))
    }

    /// Completes the job's ticket and time limit, or refuses the job.
    pub(super) fn admit(&mut self, job: &mut Submission) -> Result<(), String> {
        // Only a change sets these, after its own checks.
        (job.wants.priority, job.wants.task_time_s) = (0, None);
        let outer = job.wants.allocation.filter(|_| job.wants.holds.is_none());
        match outer {
            Some(outer) => {
                let outer =
                    self.durable.jobs.get(&outer).map(|kept| kept.wants.ticket.clone()).unwrap_or_default();
                (job.wants.ticket.queue, job.wants.ticket.account) = (outer.queue, outer.account);
            }
            None => _ = self.enter_queue(job.uid, &mut job.wants, &job.told.spec().options)?,
        }
        let line = self.order.line(job.uid, &job.wants);
        let line = &self.order.lines[line];
        job.wants.ticket.submitted = self.order.now;
        self.stamp(job, line.queue);
        let load =
            Load { cores: job.wants.ticket.cores_min.into(), ..Load::of(&job.wants, job.record.len()) };
        if outer.is_some() {
            return self.order.check_limits(&[line.step_tally], Load::default(), load);
        }
        if let Some(budget) = self.order.budget_met(line) {
            return Err(format!("{budget}: ask an operator for more, or choose another account with -A"));
        }
        self.order.check_limits(&line.tallies, Load::default(), load)
    }

    /// Gives the index of the queue.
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
            return queue.check_time(Some(u64::from(task_s) * SECOND_NS)).map(|()| at);
        }
        *limit = limit.or(queue.time_default_ns);
        queue.check_time(*limit).map(|()| at)
    }

    /// Writes the job's size into its ticket.
    pub(super) fn stamp(&self, job: &mut Submission, queue: usize) {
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
            ticket.cells = u64::from(ticket.subtasks) * u64::from(ticket.cores / spec.options.ranks.max(1));
            ticket.cores_min = ticket.cores;
            return;
        }
        ticket.cores = all.min(widest.saturating_mul(spec.options.ranks));
        let each = if nodes.exclusive { whole_node.max(widest) } else { widest };
        let at_once = if spec.is_gang() && !spec.options.oversubscribe { ticket.cores } else { 0 };
        ticket.cores_min = each.saturating_mul(nodes.nodes_min.max(1)).max(at_once);
    }

    /// Checks a new time limit of a waiting job against its queue; 0: none.
    pub(super) fn check_time_limit(&self, id: JobId, ns: u64) -> Result<(), String> {
        let Some(line) = self.order.line_of(id) else { return Ok(()) };
        self.order.policy.queues[line.queue].check_time(Some(ns).filter(|ns| *ns > 0))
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
