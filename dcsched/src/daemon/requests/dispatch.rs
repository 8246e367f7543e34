//! Client requests: each is authorized, then passed to the core or answered directly.

use crate::daemon::net::authorization;
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::{ConnectionId, PeerKind};
use crate::daemon::{Daemon, DaemonError, DeferredReply, clock};
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::members::FailoverRequest;
use dc_model::cluster::{FromClient, SchedulerQuery, ToClient};
use dc_model::{JobUuid, exit};
use dc_sys::files::escaped;
use dcsched_core::cluster::{ClusterEvent, JobId};
use tracing::info;

impl Daemon {
    /// Defers a request, and with it all later requests of the connection.
    pub(crate) fn park_request(&mut self, connection: ConnectionId, request: FromClient) {
        if let Some(it) = self.connections.get_mut(connection) {
            it.parked = Some(crate::daemon::net::connections::ParkedRequest::Request(Box::new(request)));
            self.parked.push_back(connection);
        }
    }

    /// Whether a client's request must wait after the scheduler has restarted: it would size a job by nodes that are
    /// still reconnecting, or ask a new leader that has not read the fail-over members yet.
    pub(crate) fn must_wait_for_nodes(&self, connection: ConnectionId, request: &FromClient) -> bool {
        let expected = self.core.nodes().unreported_nodes();
        match request {
            FromClient::ListAllocationNodes { allocation, .. } => {
                self.core
                    .jobs()
                    .allocation_cpus(*allocation)
                    .is_some_and(|holds| holds.keys().any(|node| expected.contains(node)))
                    || !expected.is_empty()
                        && self.core.allocations().is_script_unreported(
                            *allocation,
                            self.connections.get(connection).and_then(|it| it.in_job?.1),
                        )
            }
            FromClient::Submit { resource_request, .. } => {
                self.core.admission().must_step_wait(resource_request)
            }
            FromClient::Query { query: SchedulerQuery::Variables { job, task }, .. } => {
                self.core.allocations().is_script_unreported(*job, *task)
            }
            FromClient::Query { query: SchedulerQuery::Nodes(_) | SchedulerQuery::NodesFor(..), .. } => {
                self.node_reconnect_deadline().is_some()
            }
            // A node may vouch for a job's user before it has reported that job.
            FromClient::Enrol(asked) if asked.job.is_some() => {
                let node = self
                    .connections
                    .get(connection)
                    .and_then(|it| self.core.nodes().node_by_name(it.key_name.as_ref()?));
                node.is_some_and(|node| expected.contains(&node))
            }
            FromClient::Failover { order, .. } => {
                *order != FailoverRequest::ShareKeys
                    && self.leadership.is_some()
                    && self.failover_members().is_empty()
            }
            _ => false,
        }
    }

    /// Deadline for nodes to reconnect after a restart. Nodes dial at least every tenth of a lease.
    pub(crate) fn node_reconnect_deadline(&self) -> Option<u64> {
        const SECOND_NS: u64 = 1_000_000_000;
        // Several schedulers are dialled more often. Once half of the nodes are back, the rest may have died with the leader.
        let are_most_back = self.node_connections.len() >= self.core.nodes().unreported_nodes().len();
        let pause_max = if self.config.scheduler.addresses.len() > 1 && are_most_back {
            SECOND_NS / 2
        } else {
            10 * SECOND_NS
        };
        let due = self.journal.position_at_start().run
            + (self.settings.core.lease_ns / 10).min(pause_max)
            + SECOND_NS;
        (!self.core.nodes().unreported_nodes().is_empty() && crate::daemon::clock::now() < due).then_some(due)
    }

    /// Handles a client's message. The inner error is the reason to close the connection.
    pub(crate) fn on_client_message(
        &mut self,
        connection: ConnectionId,
        message: FromClient,
    ) -> Result<Result<(), String>, DaemonError> {
        let principal = {
            let Some(it) = self.connections.get_mut(connection) else { return Ok(Ok(())) };
            match it.peer_kind {
                PeerKind::Unknown => it.peer_kind = PeerKind::Client,
                PeerKind::Client => {}
                PeerKind::Registering(_) | PeerKind::Node(..) => {
                    return Ok(Err("a node sent a message that only clients may send".to_owned()));
                }
            }
            it.principal
        };
        let Some(principal) = principal else { return Ok(Err("the user is unknown".to_owned())) };
        if self.must_wait_for_nodes(connection, &message) || self.must_wait_for_groups(principal, &message) {
            self.park_request(connection, message);
            return Ok(Ok(()));
        }
        let mut message = message;
        super::spelling::correct_case_of_names(&mut message, &self.config.policy);
        match message {
            FromClient::Submit { request, key, resource_request, record } => {
                self.on_submit(connection, principal, request, key, resource_request, record)?;
            }
            FromClient::Attach { request, job, after } => {
                self.on_attach(connection, principal, request, (job, after), false)?;
            }
            FromClient::Watch { request, job, after } => {
                self.on_attach(connection, principal, request, (job, after), true)?;
            }
            FromClient::Stop { request, job, reason, signal } => {
                self.on_stop(connection, principal, request, job, (reason, signal))?;
            }
            FromClient::Cancel { request, jobs, states } => {
                self.on_cancel(connection, principal, request, (&jobs, &states))?;
            }
            FromClient::CancelTasks { request, job, tasks } => {
                self.on_cancel_tasks(connection, principal, request, job, &tasks)?;
            }
            FromClient::InJob { job, task } => {
                self.connections.get_mut(connection).into_iter().for_each(|it| it.in_job = Some((job, task)));
            }
            FromClient::ScriptRun { request, job, subtask, command } => {
                self.on_script_run_query(connection, principal, request, (job, subtask), command);
            }
            FromClient::StepDone { request, job, subtask, step, ran_ns } => {
                self.on_step_done(connection, principal, request, (job, subtask), step, ran_ns)?;
            }
            FromClient::Change { request, jobs, change } => {
                self.on_change_request(connection, principal, request, &jobs, change)?;
            }
            FromClient::Signal { request, job, signal, subtask, leaders_only, wants_checkpoint } => {
                let how = (signal, leaders_only, wants_checkpoint);
                self.on_signal(connection, principal, request, job, subtask, how);
            }
            FromClient::Merged { job, status } => {
                self.on_merge_finished(connection, principal, job, |job| ClusterEvent::MergeEnded {
                    job,
                    status,
                })?;
            }
            FromClient::ResultsLost { job, subtasks } => {
                self.on_merge_finished(connection, principal, job, |job| ClusterEvent::ResultsLost {
                    job,
                    subtasks,
                })?;
            }
            FromClient::ResultsRefused { job, subtasks } => {
                self.on_merge_finished(connection, principal, job, |job| ClusterEvent::ResultsRefused {
                    job,
                    subtasks,
                })?;
            }
            FromClient::TimeHorizon { job, left_ns } => self.on_job_time_left(principal, job, left_ns)?,
            FromClient::Accounting { request, query } => {
                self.on_accounting_query(connection, principal, request, query)
            }
            FromClient::Cron { request, action } => {
                self.on_cron_request(connection, principal, request, action)?
            }
            FromClient::AckRecords { job, seq } => {
                if let Some(id) = self.core.jobs().job_by_uuid(job) {
                    self.subscribers.on_ack(connection, id, seq);
                }
            }
            FromClient::ListNodes { request } => self.list_nodes(connection, principal, request),
            FromClient::ListAllocationNodes { request, allocation } => {
                self.list_allocation_nodes(connection, principal, request, allocation)
            }
            FromClient::ListJobs { request, ids, ended } => {
                self.list_jobs(connection, principal, request, &ids, ended)
            }
            FromClient::ListSubtasks { request, job, from, count_max } => {
                self.list_subtasks(connection, principal, request, job, (from, count_max));
            }
            FromClient::Drain { request, nodes, drain, reason, moves_jobs } => {
                self.on_drain_nodes(connection, principal, request, &nodes, (drain, &reason), moves_jobs)?;
            }
            FromClient::Operate { request, order } => {
                self.on_operator_order(connection, principal, request, order)?
            }
            FromClient::ForgetNodes { request, nodes } => {
                self.on_forget_nodes(connection, principal, request, &nodes)?
            }
            FromClient::Query { request, query: inquiry } => {
                self.on_scheduler_query(connection, principal, request, inquiry)?
            }
            FromClient::Explain { request, what } => {
                self.step_core(ClusterEvent::Deadline)?;
                self.on_explain(connection, principal, request, &what);
            }
            FromClient::Enrol(asked) => self.on_enrol(connection, principal, &asked)?,
            FromClient::Failover { request, order } => {
                self.on_failover_request(connection, principal, request, order)?
            }
            FromClient::Reload { request } => {
                if self.authorize_or_refuse(connection, principal, request, Permission::Reload, None) {
                    match self.reload() {
                        Ok(text) => self.send_to_client(connection, &ToClient::Text { request, text }),
                        Err(text) => self.refuse_request(connection, request, &text.replace('\n', "; ")),
                    }
                }
            }
        }
        Ok(Ok(()))
    }

    /// Authorizes a request, and sends the refusal if it is not permitted. Every request passes through here.
    pub(crate) fn authorize_or_refuse(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        verb: Permission,
        job: Option<JobId>,
    ) -> bool {
        let owner = job.and_then(|job| self.core.jobs().get(job)).map(|view| view.uid());
        if authorization::is_authorized(self.own_uid, principal, verb, owner) {
            return true;
        }
        let uid = principal.uid().map_or_else(|| "a node".to_owned(), |uid| format!("user {uid}"));
        info!(%uid, "refused to {}", verb.action_phrase());
        self.refuse_request(
            connection,
            request,
            &format!("{uid} may not {}{}", verb.action_phrase(), verb.holders_phrase()),
        );
        false
    }

    /// The node with whose key a command has connected.
    pub(crate) fn name_of_node_key(&self, connection: ConnectionId) -> Option<&String> {
        self.connections.get(connection).filter(|it| it.principal == Some(Principal::Node))?.key_name.as_ref()
    }

    pub(crate) fn refuse_request(&mut self, connection: ConnectionId, request: u64, text: &str) {
        let text = sanitize_line(text);
        self.send_to_client(connection, &ToClient::Refused { request, status: exit::DC_ERROR, text });
    }

    pub(crate) fn send_to_client(&mut self, connection: ConnectionId, message: &ToClient) {
        if connection == super::submit::INTERNAL_CONNECTION {
            if let ToClient::Refused { text, .. } = message {
                self.internal_submit_error = Some(text.clone());
            }
            return;
        }
        if self.connections.send(connection, message.kind(), message.body(), clock::now()).is_err() {
            self.close_later(connection, "it does not read its answers");
        }
    }

    /// Sends a reply to a client once all decisions made so far are durable in the journal.
    pub(crate) fn reply_when_durable(&mut self, connection: ConnectionId, message: &ToClient) {
        let (kind, body) = (message.kind(), message.body());
        self.deferred_replies.push_back(DeferredReply {
            mark: self.journal.last_appended_record(),
            connection,
            kind,
            body,
        });
        self.send_durable_replies();
    }

    pub(crate) fn send_durable_replies(&mut self) {
        while self.deferred_replies.front().is_some_and(|answer| self.journal.is_durable(answer.mark))
            && let Some(answer) = self.deferred_replies.pop_front()
        {
            if self.connections.send(answer.connection, answer.kind, answer.body, clock::now()).is_err() {
                self.close_later(answer.connection, "it does not read its answers");
            }
        }
    }

    /// Finds the job that a request names, or refuses the request.
    pub(crate) fn find_job_or_refuse(
        &mut self,
        connection: ConnectionId,
        request: u64,
        which: JobRef,
    ) -> Option<JobId> {
        let id = match which {
            JobRef::Id(id) => self.core.jobs().get(id).map(|view| view.id),
            JobRef::Uuid(uuid) => self.core.jobs().job_by_uuid(uuid),
        };
        if id.is_none() {
            let text = match which {
                JobRef::Id(id) => {
                    format!(
                        "no job has the number {id}: it never existed, or ended too long ago; try dcacct -j {id}"
                    )
                }
                JobRef::Uuid(uuid) => {
                    format!("no job is called {uuid} here: it never existed, or ended too long ago")
                }
            };
            self.refuse_request(connection, request, &text);
        }
        id
    }

    fn on_explain(&mut self, connection: ConnectionId, principal: Principal, request: u64, what: &str) {
        if !self.authorize_or_refuse(connection, principal, request, Permission::List, None) {
            return;
        }
        let job = match (what.parse::<u64>(), JobUuid::parse(what)) {
            (Ok(id), _) => self.core.jobs().get(id).map(|view| view.id),
            (_, Some(uuid)) => self.core.jobs().job_by_uuid(uuid),
            _ => None,
        };
        let provider = self.providers.explain_provider(what).unwrap_or_default();
        let text = match (job, self.core.nodes().node_by_name(what)) {
            (Some(job), _) => {
                self.core.status().explain_job(job)
                    + &with_trailing_newline(self.failure_reason(job))
                    + &self.explain_node_demand(job)
            }
            (None, Some(node)) => self.core.status().explain_node(node) + &provider,
            (None, None) if !provider.is_empty() => provider,
            (None, None) => {
                self.refuse_request(
                    connection,
                    request,
                    &format!("{} is neither a job nor a node here: dcqueue -a and dcinfo list them, and dcacct older jobs", escaped(what)),
                );
                return;
            }
        };
        self.send_to_client(connection, &ToClient::Text { request, text });
    }
}

/// Adds a newline, unless the text is empty.
fn with_trailing_newline(text: String) -> String {
    if text.is_empty() { text } else { text + "\n" }
}

/// Turns untrusted text into one line of bounded length without control characters.
pub(crate) fn sanitize_line(text: &str) -> String {
    const BYTES_MAX: usize = 1000;
    let mut line = String::new();
    for c in text.chars().map(|c| if c.is_control() { ' ' } else { c }) {
        if line.len() + c.len_utf8() > BYTES_MAX {
            break;
        }
        line.push(c);
    }
    line
}
