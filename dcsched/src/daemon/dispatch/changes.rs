//! Requests that cancel, signal or change jobs, or drain nodes, and take more than one step of the core.

use super::Daemon;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::aux_state::pending_signals::UserSignal;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, HandlerError, Reply};
use crate::daemon::node_names::node_name;
use crate::daemon::nodes::self_drain::requested_drain_reason;
use crate::daemon::nodes::starters::node_of_subtask;
use crate::daemon::requests::{array_tasks, change, operator, self_stop, stop};
use crate::daemon::submit_filter::{self, FilterSubject, JobUpdate, UpdateAnswers};
use dc_model::StopReason;
use dc_model::SubtaskId;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::{CancelOutcome, Change, Hold, ToClient};
use dc_model::format::count_with_noun;
use dc_model::job::Array;
use dcsched_core::cluster::{ClusterEvent, ControlEvent, JobId};
use std::time::Instant;
use tracing::info;

impl Daemon {
    /// Records it if a script is stopping itself. Call before a client's request stops a job or some of its tasks.
    fn record_self_stop(
        &mut self,
        caller: Caller,
        job: JobId,
        tasks: Option<&[SubtaskId]>,
    ) -> Result<(), DaemonError> {
        let in_job = self.connections.enclosing_job(caller.connection);
        for event in self_stop::self_stop_events(&self.core, in_job, job, tasks) {
            self.step_core(event)?;
        }
        Ok(())
    }

    /// Cancels all matching jobs together: one decision, and one sync for all.
    pub(super) fn on_cancel(
        &mut self,
        caller: Caller,
        jobs: &[JobId],
        states: &[String],
    ) -> Result<Reply, DaemonError> {
        let mut outcomes = Vec::new();
        let mut stopped = Vec::new();
        for &job in jobs {
            let outcome = stop::cancel_outcome(&self.core, caller, job, states);
            if outcome == CancelOutcome::Stopping {
                stopped.push(job);
            }
            outcomes.push((job.0, outcome));
        }
        let uid = caller.principal.uid();
        info!(jobs = stopped.len(), first = stopped.first().map(|job| job.0), uid, "cancel");
        for &job in &stopped {
            self.record_self_stop(caller, job, None)?;
        }
        self.step_core(ClusterEvent::Cancel { jobs: stopped })?;
        Ok(Reply::WhenDurable(ToClient::Cancelled {
            request: caller.request,
            uid: uid.unwrap_or_default(),
            jobs: outcomes,
        }))
    }

    pub(super) fn on_cancel_tasks(
        &mut self,
        caller: Caller,
        job: JobId,
        tasks: &Array,
    ) -> Result<Reply, HandlerError> {
        let view = caller.authorized_job(&self.core, JobRef::Id(job.0), Permission::Stop)?;
        let subtasks = array_tasks::unfinished_tasks(&view, self.job_cache.array(job), tasks)?;
        info!(%job, tasks = subtasks.len(), uid = caller.principal.uid(), "cancel");
        let text = match subtasks.len() {
            1 => format!("1 task of job {job} is cancelled"),
            count => format!("{count} tasks of job {job} are cancelled"),
        };
        self.record_self_stop(caller, job, Some(&subtasks))?;
        self.step_core(ClusterEvent::CancelTasks { job, subtasks })?;
        Ok(Reply::WhenDurable(caller.text(text)))
    }

    /// Sends a signal to a job's ranks, or to the subtask that users know by the number `shown`.
    pub(super) fn on_signal(
        &mut self,
        caller: Caller,
        which: JobRef,
        shown: Option<SubtaskId>,
        signal: u8,
        leaders_only: bool,
        wants_checkpoint: bool,
    ) -> Result<Reply, HandlerError> {
        let view = stop::job_to_signal(&self.core, caller, which, signal)?;
        let job = view.id;
        // The task that its owner kills must not restart a script with restart files, as one that crashes does.
        let stops_step =
            i32::from(signal) == nix::libc::SIGKILL && stop::is_step_of_restarting_script(&self.core, &view);
        let only = shown.and_then(|shown| self.job_cache.subtask_from_user_number(job, shown));
        if let Some(task) = only
            && self.core.tables().task_suspended_since(job, task).is_some()
        {
            return Err(format!(
                "that task of job {job} is suspended, and gets no signal: cancel it, or have an operator continue it"
            ).into());
        }
        let only_on = only.and_then(|subtask| node_of_subtask(&view, subtask));
        if i32::from(signal) != nix::libc::SIGCONT
            && let Some(node) = self.links.unanswered_launches.overdue_node(clock::now(), job, only_on)
        {
            let name = node_name(&self.core, node);
            return Err(format!(
                "{name} has not answered the launch, so no signal is sent: try again, or cancel the job"
            )
            .into());
        }
        let may_end_program = stop::may_end_program(signal);
        if may_end_program && let Some(script) = view.resource_request().allocation {
            let index = view.resource_request().parent_task().map(SubtaskId);
            let task = index.and_then(|index| self.job_cache.subtask_from_user_number(script, index));
            self.warnings.on_step_signalled(script, task);
        } else if may_end_program && wants_checkpoint && view.is_script() {
            self.warnings.on_step_signalled(job, only);
        }
        let is_missed = may_end_program && !stops_step && self.core.waits_for_prolog(job, only);
        let message = UserSignal { signal, only, leaders_only, wants_checkpoint };
        let text = if let Some(shown) = shown {
            let Some(node) = only_on else {
                return Err(
                    format!("subtask {shown} does not run now: dcqueue -s {job} shows which do").into()
                );
            };
            self.signal_delivery().send(job, message)?;
            format!(
                "signal {signal} is sent to subtask {shown} of job {job} on {}",
                node_name(&self.core, node)
            )
        } else {
            match self.signal_delivery().send(job, message)? {
                0 => format!("signal {signal} reaches no process: job {job} does not run"),
                nodes => format!(
                    "signal {signal} is sent to job {job} on {}",
                    count_with_noun(nodes as u64, "node", "nodes")
                ),
            }
        };
        if is_missed {
            return Err(format!(
                "job {job} waits for a prolog, and what has not started gets no signal: try again, or cancel the job"
            ).into());
        }
        if stops_step {
            let stop = ClusterEvent::Stop { job, reason: StopReason::Signal(signal) };
            return Ok(Reply::AfterEvents(vec![stop], caller.text(text)));
        }
        Ok(Reply::WhenDurable(caller.text(text)))
    }

    /// Handles a client's change of jobs, after the submit filter if it concerns what they ask for.
    pub(super) fn on_change_request(
        &mut self,
        caller: Caller,
        jobs: &[JobId],
        change: Box<Change>,
    ) -> Result<Reply, HandlerError> {
        if self.settings.submit_filter.is_some()
            && submit_filter::concerns_filter(&self.job_cache, jobs, &change)
        {
            return self.filter_update(caller, jobs, change, Instant::now());
        }
        self.change_jobs(caller, jobs, *change, &UpdateAnswers::default())
    }

    fn filter_update(
        &mut self,
        caller: Caller,
        jobs: &[JobId],
        change: Box<Change>,
        arrived: Instant,
    ) -> Result<Reply, HandlerError> {
        let update = JobUpdate::new(&self.core, caller, jobs, change)?;
        if let Some(uid) = caller.principal.uid() {
            self.send_to_submit_filter(uid, arrived, FilterSubject::Update(caller.client(), update));
        }
        Ok(Reply::None)
    }

    /// Carries out an update that the submit filter has accepted.
    pub(super) fn finish_update(
        &mut self,
        update: JobUpdate,
        arrived: Instant,
    ) -> Result<Reply, HandlerError> {
        let jobs = update.job_ids();
        if !update.are_jobs_unchanged(&self.core) {
            // Two updates may each be acceptable, and their sum not.
            return self.filter_update(update.caller, &jobs, update.change, arrived);
        }
        self.change_jobs(update.caller, &jobs, *update.change, &update.answers)
    }

    fn change_jobs(
        &mut self,
        caller: Caller,
        jobs: &[JobId],
        change: Change,
        answers: &UpdateAnswers,
    ) -> Result<Reply, HandlerError> {
        let changes = change::check_changes(&mut self.core, &self.job_cache, caller, jobs, change, answers)?;
        let mut lines = answers.warnings();
        for (job, mut change) in changes {
            let owner = self.core.tables().job(job).map(|view| view.uid());
            if change.held == Some(Hold::ByUser) && owner != caller.principal.uid() {
                change.held = Some(Hold::ByOperator);
            }
            info!(%job, uid = caller.principal.uid(), ?change, "change");
            if change.ticket.is_some() {
                self.accounting.before_move(&self.core, &self.job_cache, &mut self.journal, job)?;
            }
            let requeued_tasks = change::requeued_tasks(&self.core, job, &change);
            lines.push(change::describe_change(&self.core, job, &change, requeued_tasks.as_deref()));
            if change.requeue {
                self.record_self_stop(caller, job, requeued_tasks.as_deref())?;
            }
            let new_name = change.name.clone();
            // The core itself sends the orders for named tasks.
            let is_of_all_tasks = change.tasks.is_none();
            self.step_core(ClusterEvent::Change { job, change: Box::new(change) })?;
            if is_of_all_tasks {
                self.links.send_task_time_limit(&mut self.connections, &self.core, job, None);
            }
            if let Some(name) = new_name {
                self.job_cache.on_renamed(job, name);
            }
        }
        Ok(Reply::WhenDurable(caller.text(lines.join("\n"))))
    }

    pub(super) fn on_drain_nodes(
        &mut self,
        caller: Caller,
        names: &[String],
        drain: bool,
        reason: &str,
        moves_jobs: bool,
    ) -> Result<Reply, HandlerError> {
        let own_node = self.connections.name_of_node_key(caller.connection);
        let is_from_node = own_node.is_some();
        let mut nodes = operator::authorized_nodes(&self.core, caller, own_node, names)?;
        let reason = requested_drain_reason(reason);
        for (name, node) in names.iter().zip(&nodes) {
            info!(
                node = name,
                uid = caller.principal.uid(),
                reason,
                "{}",
                if drain { "drain" } else { "resume" }
            );
            self.step_core(ClusterEvent::Drain { node: *node, drain, reason: reason.clone() })?;
        }
        let text = if drain && moves_jobs {
            // All nodes are drained first, so that no job counts on another node of the list.
            self.step_core(ClusterEvent::MoveJobs { nodes: nodes.clone() })?;
            operator::move_reply_text(&self.core, names, &nodes)
        } else if drain {
            operator::drain_reply_text(names)
        } else {
            let mut text = operator::resume_reply_text(&self.core, names, &nodes);
            nodes.retain(|node| self.core.tables().is_reboot_pending(*node));
            // A health check that resumes its node knows nothing of a reboot.
            if !is_from_node && let Some(line) = operator::nodes_line(&self.core, "\nnot rebooted", &nodes) {
                self.step_core(ClusterEvent::Control(ControlEvent::CancelReboot { nodes }))?;
                text += &line;
            }
            text
        };
        Ok(Reply::WhenDurable(caller.text(text)))
    }
}
