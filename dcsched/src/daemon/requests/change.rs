//! Requests that hold, release, change or requeue jobs. A request applies to all jobs that it names, or to none.

use crate::daemon::net::authorization;
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::{Daemon, DaemonError, clock};
use dc_model::cluster::client::JobRef;
use dc_model::cluster::{Change, Hold, ToClient};
use dcsched_core::cluster::{ClusterEvent, JobId};
use tracing::info;

const SECOND_NS: u64 = 1_000_000_000;

impl Daemon {
    pub(crate) fn on_change_jobs(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        jobs: &[JobId],
        mut change: Box<Change>,
    ) -> Result<(), DaemonError> {
        let is_operator = authorization::is_authorized(self.own_uid, principal, Permission::Drain, None);
        let others = if jobs.len() > 1 { "; nothing was changed" } else { "" };
        change.task_time_s = None;
        if let Some(size) = &mut change.size {
            size.expected = None;
            change.ticket.get_or_insert_default();
        }
        if let Some(begin_ns) = &mut change.begin_ns {
            *begin_ns = if *begin_ns > 0 { clock::tick_from_begin_time(*begin_ns) } else { 0 };
        }
        for id in jobs {
            if self.find_job_or_refuse(connection, request, JobRef::Id(*id)).is_none()
                || !self.authorize_or_refuse(connection, principal, request, Permission::Change, Some(*id))
            {
                return Ok(());
            }
            let held = self.core.jobs().get(*id).map(|view| view.resource_request().waits.held);
            let is_task_held_by_operator = || {
                let concerns_tasks = change.tasks.is_some() || change.held == Some(Hold::No);
                concerns_tasks
                    && self
                        .core
                        .jobs()
                        .task_holds(*id, change.tasks.as_ref())
                        .any(|(_, held)| held == Hold::ByOperator)
            };
            let checked = match held {
                _ if change.held.is_some() && !is_operator && is_task_held_by_operator() => {
                    Err(format!("a task of job {id} is held by an operator: ask one to release it"))
                }
                Some(Hold::ByOperator) if change.held.is_some() && !is_operator => {
                    Err(format!("job {id} is held by an operator: ask one to release it"))
                }
                _ if !is_operator && change.priority.is_some() => {
                    Err("only an operator may change a job's priority".to_owned())
                }
                _ if !is_operator && self.raises_running_time_limit(*id, &change) => {
                    Err(format!("job {id} runs already: only an operator may raise its time limit"))
                }
                _ => self.core.admission().check_change(*id, &self.adapt_change_to_job(*id, &change)),
            };
            if let Err(why) = checked {
                let suffix = self.submit_filter.refusal_suffix(*id);
                self.refuse_request(connection, request, &format!("{why}{suffix}{others}"));
                return Ok(());
            }
        }
        let changes: Vec<_> = jobs.iter().map(|id| (*id, self.adapt_change_to_job(*id, &change))).collect();
        if let Err(why) = self.core.check_transfers(&changes) {
            let suffix =
                jobs.iter().map(|id| self.submit_filter.refusal_suffix(*id)).max().unwrap_or_default();
            self.refuse_request(connection, request, &format!("{why}{suffix}{others}"));
            return Ok(());
        }
        let mut lines = self.submit_filter.update_warnings();
        for (id, change) in &changes {
            let owner = self.core.jobs().get(*id).map(|view| view.uid());
            let mut change = Box::new(change.clone());
            if change.held == Some(Hold::ByUser) && owner != principal.uid() {
                change.held = Some(Hold::ByOperator);
            }
            info!(job = id, uid = principal.uid(), ?change, "change");
            let is_held = change.held.is_some_and(|held| held != Hold::No);
            let was_free =
                self.core.jobs().get(*id).is_some_and(|view| view.resource_request().waits.held == Hold::No)
                    && self.core.jobs().task_holds(*id, change.tasks.as_ref()).next().is_none();
            let job = match change.tasks.as_ref().filter(|_| change.ranks_max.is_none()) {
                Some(tasks) if tasks.count() == 1 => {
                    format!("job {id}_{}", tasks.indices().next().unwrap_or(0))
                }
                Some(_) => format!("each named task of job {id}"),
                None => format!("job {id}"),
            };
            let running = change
                .tasks
                .as_ref()
                .filter(|_| change.requeue)
                .map(|tasks| self.core.jobs().running_tasks(*id, tasks));
            if change.requeue {
                self.record_self_stop(connection, *id, running.as_deref())?;
            }
            let tasks = running.map_or(0, |running| running.len());
            lines.push(match (change.requeue, change.held) {
                _ if tasks == 1 => format!("1 task of job {id} is being stopped and requeued"),
                _ if tasks > 1 => format!("{tasks} tasks of job {id} are being stopped and requeued"),
                (true, _) => format!("job {id} is being stopped and requeued"),
                (false, Some(_)) if is_held => format!("{job} is held"),
                (false, Some(_)) if was_free => format!("{job} was not held: see dcctl explain {id}"),
                (false, Some(_)) => format!("{job} is released"),
                (false, None) => format!("job {id} is changed"),
            });
            let name = change.name.clone();
            self.step_core(ClusterEvent::Change { job: *id, change })?;
            self.send_task_time_limit(*id);
            if let Some((name, view)) = name.zip(self.core.jobs().get(*id)) {
                self.job_cache.on_renamed(*id, view.uuid(), name);
            }
        }
        self.reply_when_durable(connection, &ToClient::Text { request, text: lines.join("\n") });
        Ok(())
    }

    /// Adapts a requested job change to job `id`: for an array, the new time limit applies to each task.
    fn adapt_change_to_job(&self, id: JobId, change: &Change) -> Change {
        let mut change = self.submit_filter.amended(id, change);
        if self.job_cache.arrays.contains_key(&id)
            && let Some(ns) = change.time_limit_ns.take()
        {
            change.task_time_s = Some(u32::try_from(ns.div_ceil(SECOND_NS)).unwrap_or(u32::MAX));
        }
        change
    }

    fn raises_running_time_limit(&self, id: JobId, change: &Change) -> bool {
        let Some((view, new_ns)) = self.core.jobs().get(id).zip(change.time_limit_ns) else { return false };
        let array = view.job().map(|job| &job.spec().options).filter(|options| options.array.is_some());
        let old_ns =
            array.map_or(view.time_limit_ns(), |it| Some(u64::from(it.failure.subtask_time_s?) * SECOND_NS));
        self.core.jobs().is_job_running(id) && old_ns.is_some_and(|old_ns| new_ns == 0 || new_ns > old_ns)
    }

    /// Passes a changed time limit on to an array's running tasks.
    pub(crate) fn send_task_time_limit(&mut self, id: JobId) {
        if let Some(seconds) = self.core.jobs().get(id).and_then(|view| view.resource_request().task_time_s) {
            self.send_to_job_starters(id, &dc_model::wire::ToStarter::TimeLimit { seconds });
        }
    }
}
