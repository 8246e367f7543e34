//! Client requests: each waits if it must, is authorized, and then passed to the core or answered directly.

use super::Daemon;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, HandlerError, Reply};
use crate::daemon::net::connections::{ConnectionId, WaitingClient};
use crate::daemon::query::node_rows::NodeListing;
use crate::daemon::requests::control::OrderCheck;
use crate::daemon::requests::{operator, script_run, spelling, stop};
use crate::daemon::services::cron;
use crate::daemon::settings_reader::SettingsChange;
use crate::daemon::subscriptions::{AttachRequest, SubscriptionSource};
use dc_model::JobUuid;
use dc_model::cluster::query::members::FailoverRequest;
use dc_model::cluster::{CancelOutcome, FromClient, SchedulerQuery, ToClient};
use dcsched_core::cluster::must_step_wait;
use dcsched_core::cluster::{ClusterEvent, JobId};
use tracing::info;

const SECOND_NS: u64 = 1_000_000_000;

/// The id that the reply to a message carries; 0 if there is no reply.
fn request_id(message: &FromClient) -> u64 {
    match message {
        FromClient::Submit { request, .. }
        | FromClient::Attach { request, .. }
        | FromClient::Watch { request, .. }
        | FromClient::Stop { request, .. }
        | FromClient::Cancel { request, .. }
        | FromClient::CancelTasks { request, .. }
        | FromClient::ScriptRun { request, .. }
        | FromClient::StepDone { request, .. }
        | FromClient::Change { request, .. }
        | FromClient::Signal { request, .. }
        | FromClient::ListNodes { request }
        | FromClient::ListAllocationNodes { request, .. }
        | FromClient::Query { request, .. }
        | FromClient::ListJobs { request, .. }
        | FromClient::ListSubtasks { request, .. }
        | FromClient::Drain { request, .. }
        | FromClient::Operate { request, .. }
        | FromClient::Define { request, .. }
        | FromClient::ForgetNodes { request, .. }
        | FromClient::ForgetJobs { request, .. }
        | FromClient::Explain { request, .. }
        | FromClient::Reload { request }
        | FromClient::Failover { request, .. }
        | FromClient::Accounting { request, .. }
        | FromClient::Cron { request, .. } => *request,
        FromClient::Enrol(enrolment) => enrolment.request,
        FromClient::InJob { .. }
        | FromClient::Merged { .. }
        | FromClient::ResultsLost { .. }
        | FromClient::ResultsRefused { .. }
        | FromClient::AckRecords { .. }
        | FromClient::TimeHorizon { .. } => 0,
    }
}

/// Takes the numbers in a request for those of jobs.
fn job_ids(numbers: Vec<u64>) -> Vec<JobId> {
    numbers.into_iter().map(JobId).collect()
}

impl Daemon {
    /// Handles a client's message. A refusal here is the reason to close the connection; a request that is refused only
    /// gets that as its reply.
    pub(in crate::daemon) fn on_client_message(
        &mut self,
        connection: ConnectionId,
        mut message: FromClient,
    ) -> Result<(), HandlerError> {
        let principal = self.connections.identify_client(connection)?;
        if self.must_wait_for_nodes(connection, &message)
            || self.groups.must_request_wait(&self.journal.aux_state().groups, principal, &message)
        {
            self.connections.park_request(connection, message);
            return Ok(());
        }
        spelling::correct_case_of_names(&mut message, &self.settings.site_policy.policy);
        let caller =
            Caller { connection, request: request_id(&message), principal, own_uid: self.settings.own_uid };
        let outcome = self.handle_request(caller, message);
        Ok(self.answer(caller.client(), outcome)?)
    }

    /// Sends a client what a handler has returned.
    pub(in crate::daemon) fn answer(
        &mut self,
        client: WaitingClient,
        outcome: Result<Reply, HandlerError>,
    ) -> Result<(), DaemonError> {
        match outcome {
            Ok(Reply::None) => {}
            Ok(Reply::Now(reply)) => self.connections.send_to_client(client.connection, &reply),
            Ok(Reply::WhenDurable(reply)) => {
                self.connections.reply_when_durable(&self.journal, client.connection, &reply)
            }
            Ok(Reply::AfterEvents(events, reply)) => {
                for event in events {
                    self.step_core(event)?;
                }
                self.connections.reply_when_durable(&self.journal, client.connection, &reply);
            }
            Err(HandlerError::Refused(why)) => self.connections.refuse_request(client, &why),
            Err(HandlerError::Fatal(error)) => return Err(error),
        }
        Ok(())
    }

    fn handle_request(&mut self, caller: Caller, message: FromClient) -> Result<Reply, HandlerError> {
        let connection = caller.connection;
        let reply = match message {
            FromClient::Submit { key, resource_request, record, .. } => {
                self.on_submit(caller, key, resource_request, record)?
            }
            FromClient::Attach { job, after, .. } => {
                self.on_attach(caller, AttachRequest { job, after, is_passive: false })?
            }
            FromClient::Watch { job, after, .. } => {
                self.on_attach(caller, AttachRequest { job, after, is_passive: true })?
            }
            FromClient::AckRecords { job, seq } => {
                if let Some(id) = self.core.tables().job_by_uuid(job) {
                    self.subscriptions.on_ack(connection, id, seq);
                }
                Reply::None
            }
            FromClient::Merged { job, status } => {
                self.on_merge_finished(caller, job, |job| ClusterEvent::MergeEnded { job, status })?
            }
            FromClient::ResultsLost { job, subtasks } => {
                // A reducer reports the lost output of mappers while its job runs.
                if let Ok(view) = caller.authorized_job(
                    &self.core,
                    dc_model::cluster::client::JobRef::Uuid(job),
                    Permission::Merge,
                ) && view.phase() == dc_job::job::JobPhase::Running
                {
                    self.step_core(ClusterEvent::ResultsLost { job: view.id, subtasks })?;
                    return Ok(Reply::None);
                }
                self.on_merge_finished(caller, job, |job| ClusterEvent::ResultsLost { job, subtasks })?
            }
            FromClient::ResultsRefused { job, subtasks } => {
                self.on_merge_finished(caller, job, |job| ClusterEvent::ResultsRefused { job, subtasks })?
            }
            FromClient::InJob { job, task } => {
                self.connections.set_enclosing_job(connection, JobId(job), task);
                Reply::None
            }
            FromClient::Stop { job, reason, signal, .. } => {
                stop::on_stop(&self.core, caller, job, reason, signal)?
            }
            FromClient::TimeHorizon { job, left_ns } => {
                // The time that is left may stop the job, so the client needs the permission to stop it.
                if let Some(job) = self.core.tables().job_by_uuid(job)
                    && stop::cancel_outcome(&self.core, caller, job, &[]) == CancelOutcome::Stopping
                {
                    self.step_core(ClusterEvent::Horizon { job, left_ns })?;
                }
                Reply::None
            }
            FromClient::Cancel { jobs, states, .. } => self.on_cancel(caller, &job_ids(jobs), &states)?,
            FromClient::CancelTasks { job, tasks, .. } => self.on_cancel_tasks(caller, JobId(job), &tasks)?,
            FromClient::Change { jobs, change, .. } => {
                self.on_change_request(caller, &job_ids(jobs), change)?
            }
            FromClient::Signal {
                job,
                signal,
                subtask,
                leaders_only,
                wants_checkpoint,
                command_outcome,
                ..
            } => {
                if leaders_only && let Some(event) = stop::wake_placeholder(&self.core, caller, job, signal) {
                    self.step_core(event)?;
                }
                if let Some(outcome) = command_outcome {
                    let job = caller.authorized_job(&self.core, job, Permission::Signal)?.id;
                    self.step_core(ClusterEvent::CommandFailed { job, outcome })?;
                }
                self.on_signal(caller, job, subtask, signal, leaders_only, wants_checkpoint)?
            }
            FromClient::ScriptRun { job, subtask, command, .. } => {
                let script = script_run::authorized_script(&self.core, caller, job, subtask)?;
                let ledger = &self.journal.aux_state().ledger;
                script_run::on_script_run_query(&self.core, ledger, caller, &script, subtask, command)
            }
            FromClient::StepDone { job, subtask, step, .. } => {
                let script = script_run::authorized_script(&self.core, caller, job, subtask)?;
                script_run::on_step_done(&self.warnings, caller, &script, subtask, step)?
            }
            FromClient::Cron { action, .. } => {
                cron::on_cron_request(&mut self.connections, &mut self.journal, caller, action)?
            }
            FromClient::Accounting { query, .. } => {
                caller.require(Permission::List, None)?;
                let entries =
                    self.accounting.entry_builder(&self.core, &self.job_cache, self.journal.aux_state());
                self.accounting.start_query(&mut self.connections, &entries, caller, query)?;
                Reply::None
            }
            FromClient::ListNodes { request } => {
                caller.require(Permission::List, None)?;
                Reply::Now(ToClient::Nodes { request, nodes: self.node_listing().rows_with_future_nodes() })
            }
            FromClient::ListAllocationNodes { request, allocation } => {
                caller.require(Permission::List, None)?;
                let task = self.connections.enclosing_task(connection);
                Reply::Now(ToClient::Nodes {
                    request,
                    nodes: self.node_listing().rows_of_allocation(JobId(allocation), task)?,
                })
            }
            FromClient::ListJobs { ids, ended, .. } => self.list_jobs(caller, job_ids(ids), ended)?,
            FromClient::ListSubtasks { job, from, count_max, .. } => {
                let view = caller.authorized_job(&self.core, job, Permission::List)?;
                Reply::Now(self.job_listing().subtask_page(caller, &view, from, count_max))
            }
            FromClient::Query { query, .. } => self.on_scheduler_query(caller, query)?,
            FromClient::Explain { what, .. } => self.on_explain(caller, &what)?,
            FromClient::Drain { nodes, drain, reason, moves_jobs, .. } => {
                self.on_drain_nodes(caller, &nodes, drain, &reason, moves_jobs)?
            }
            FromClient::ForgetNodes { nodes, .. } => operator::on_forget_nodes(
                &self.core,
                caller,
                self.connections.name_of_node_key(connection),
                &nodes,
            )?,
            FromClient::ForgetJobs { jobs, .. } => operator::on_forget_jobs(&self.core, caller, &jobs)?,
            FromClient::Operate { order, .. } => {
                let check = OrderCheck {
                    core: &self.core,
                    settings: &self.settings,
                    providers: &self.providers,
                    checkpoint_storage: &self.config.checkpoints.keep,
                };
                check.on_operator_order(caller, &order)?
            }
            FromClient::Enrol(enrolment) => self.on_enrol(caller, &enrolment)?,
            FromClient::Failover { order, .. } => self.on_failover_request(caller, order)?,
            FromClient::Reload { .. } => {
                caller.require(Permission::Reload, None)?;
                self.start_reading_settings(SettingsChange::File, Some(caller.client()));
                Reply::None
            }
            FromClient::Define { version, changes, .. } => self.on_define(caller, version, changes)?,
        };
        Ok(reply)
    }

    /// Whether a client's request must wait after the scheduler has restarted: it would size a job by nodes that are
    /// still reconnecting, or ask a new leader that has not read the fail-over members yet.
    pub(in crate::daemon) fn must_wait_for_nodes(
        &self,
        connection: ConnectionId,
        request: &FromClient,
    ) -> bool {
        let expected = self.core.tables().unreported_nodes();
        match request {
            FromClient::ListAllocationNodes { allocation, .. } if !expected.is_empty() => {
                let holds = self.core.tables().allocation_cpus(JobId(*allocation));
                matches!(holds, Some(holds) if holds.keys().any(|node| expected.contains(node)))
                    || self
                        .core
                        .tables()
                        .is_script_unreported(JobId(*allocation), self.connections.enclosing_task(connection))
            }
            FromClient::Submit { resource_request, .. } => {
                must_step_wait(self.core.tables(), resource_request)
            }
            FromClient::Query { query: SchedulerQuery::Variables { job, task }, .. } => {
                self.core.tables().is_script_unreported(JobId(*job), *task)
            }
            FromClient::Query { query: SchedulerQuery::Nodes(_) | SchedulerQuery::NodesFor(..), .. } => {
                self.node_reconnect_deadline().is_some()
            }
            // A node may vouch for a job's user before it has reported that job.
            FromClient::Enrol(enrolment) if enrolment.job.is_some() => {
                let node = self
                    .connections
                    .key_name(connection)
                    .and_then(|name| self.core.tables().node_by_name(name));
                matches!(node, Some(node) if expected.contains(&node))
            }
            FromClient::Failover { order, .. } if *order != FailoverRequest::ShareKeys => {
                matches!(&self.leadership, Some(leadership) if leadership.members().is_empty())
            }
            _ => false,
        }
    }

    /// Deadline for nodes to reconnect after a restart. Nodes dial at least every tenth of a lease.
    pub(in crate::daemon) fn node_reconnect_deadline(&self) -> Option<u64> {
        let expected = self.core.tables().unreported_nodes().len();
        // Several schedulers are dialled more often. Once half of the nodes are back, the rest may have died with the leader.
        let are_most_back = self.links.connected_count() >= expected;
        let pause_max = if self.config.scheduler.addresses.len() > 1 && are_most_back {
            SECOND_NS / 2
        } else {
            10 * SECOND_NS
        };
        let pause_ns = (self.settings.core.lease_ns / 10).min(pause_max);
        let due = self.journal.position_at_start().run + pause_ns + SECOND_NS;
        if expected > 0 && clock::now() < due { Some(due) } else { None }
    }

    fn on_attach(&mut self, caller: Caller, attach: AttachRequest) -> Result<Reply, HandlerError> {
        let source =
            SubscriptionSource { core: &self.core, job_cache: &self.job_cache, journal: &self.journal };
        let nodes = NodeListing {
            core: &self.core,
            settings: &self.settings,
            links: &self.links,
            listeners: &self.listeners,
            providers: &self.providers,
        };
        let (job, has_new_count) =
            self.subscriptions.attach(&mut self.connections, source, caller, attach, || nodes.rows())?;
        if has_new_count {
            self.step_core(ClusterEvent::SubscriberCount {
                job,
                count: self.subscriptions.attached_count(job),
            })?;
        }
        self.subscriptions.assign_merge(job);
        Ok(Reply::None)
    }

    /// Handles a subscriber's report that a requested merge has ended. `event` builds the outcome for the core.
    fn on_merge_finished(
        &mut self,
        caller: Caller,
        job: JobUuid,
        event: impl FnOnce(JobId) -> ClusterEvent,
    ) -> Result<Reply, DaemonError> {
        let Some(id) = self.core.tables().job_by_uuid(job) else { return Ok(Reply::None) };
        let owner = self.core.tables().job(id).map(|view| view.uid());
        if caller.may(Permission::Merge, owner) && self.subscriptions.finish_merge(caller.connection, id) {
            let event = event(id);
            info!(job = %id, ?event, "a merge has ended");
            self.step_core(event)?;
        }
        Ok(Reply::None)
    }
}
