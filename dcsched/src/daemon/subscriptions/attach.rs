//! Attaches clients to jobs as subscribers, and handles the results of their merges.
//!
//! Of a job's subscribers, the first that may merge is asked to.

use super::registry::SubscriberCatchUp;
use super::subscriber::JobSubscriber;
use crate::daemon::net::authorization;
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::{Daemon, DaemonError};
use dc_model::JobUuid;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::{NodeRow, ResourceRequest, ToClient, Waits};
use dc_model::job::JobRecord;
use dc_model::wire::FromStarter;
use dcsched_core::cluster::{ClusterEvent, JobId};
use tracing::info;

/// Encodes a job's failure for its subscribers, as a starter's frame.
pub(crate) fn job_failure_frame(id: JobId, reason: &str) -> Vec<u8> {
    let mut frame = Vec::new();
    FromStarter::Refused { text: format!("job {id} has failed: {reason}") }.encode(&mut frame);
    frame
}

impl Daemon {
    pub(crate) fn on_attach(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        (which, after): (JobRef, u64),
        is_passive: bool,
    ) -> Result<(), DaemonError> {
        let Some(id) = self.find_job_or_refuse(connection, request, which) else { return Ok(()) };
        if !self.authorize_or_refuse(connection, principal, request, Permission::Attach, Some(id)) {
            return Ok(());
        }
        let Some(view) = self.core.jobs().get(id) else { return Ok(()) };
        let may_merge = !is_passive
            && authorization::is_authorized(self.own_uid, principal, Permission::Merge, Some(view.uid()));
        let (uuid, seq, status) = (view.uuid(), view.seq(), view.status());
        if after > seq {
            let text =
                format!("job {id} has {seq} decisions, and the attached client says that it has {after}");
            self.refuse_request(connection, request, &text);
            return Ok(());
        }
        let before = self.subscribers.attached_count(id);
        let mut subscriber = JobSubscriber::new(uuid, may_merge, after);
        subscriber.is_passive = is_passive;
        subscriber.ready_at = self.journal.last_appended_record();
        let how = self.subscribers.attach(connection, id, subscriber, seq, after);
        let sent = self.send_attached_reply(connection, id, request, after, how == SubscriberCatchUp::State);
        if !sent {
            self.subscribers.remove_subscriber(connection, id);
            let text = format!(
                "job {id} has too many subtasks for its state to be sent: dcqueue --subtasks shows them"
            );
            self.refuse_request(connection, request, &text);
            return Ok(());
        }
        let nodes: Vec<NodeRow> = self.node_rows();
        if !nodes.is_empty() {
            self.reply_when_durable(connection, &ToClient::Nodes { request: 0, nodes });
        }
        if let Some(status) = status {
            let reason = self.failure_reason(id);
            if !reason.is_empty() {
                let frame = job_failure_frame(id, &reason);
                self.reply_when_durable(connection, &ToClient::Report { job: uuid, node: 0, frame });
            }
            self.subscribers.set_exit_status(connection, id, status);
        }
        let count = self.subscribers.attached_count(id);
        if count != before {
            self.step_core(ClusterEvent::SubscriberCount { job: id, count })?;
        }
        self.assign_merge(id);
        Ok(())
    }

    /// Sends a subscriber the `Attached` message, with the job record and the job state from which it follows the job's
    /// decisions. Returns false if they do not fit in a message.
    pub(crate) fn send_attached_reply(
        &mut self,
        connection: ConnectionId,
        id: JobId,
        request: u64,
        after: u64,
        state: bool,
    ) -> bool {
        const BYTES_MAX: usize = (15 << 20) - (1 << 10);
        let Some(view) = self.core.jobs().get(id) else { return false };
        let (seq, state) = match (state, view.seq()) {
            (false, _) => (after, Vec::new()),
            (true, 0) => (0, Vec::new()),
            (true, seq) => (seq, view.encoded_state().unwrap_or_default()),
        };
        let mut record = if after == 0 && request != 0 { view.record().to_vec() } else { Vec::new() };
        if record.len() + state.len() > BYTES_MAX
            && let Some(described) = self.job_cache.decoded_job(&self.core, id)
        {
            // Without the lists of arguments, which only ranks need; a command that merges needs the
            // environment.
            let JobRecord { argv, env, options, .. } = &described.record;
            let (argv, env, options) = (argv.clone(), env.clone(), options.clone());
            record = dc_spool::job::encode(&JobRecord {
                argv,
                env,
                options,
                ..described.record.without_long_lists()
            });
        }
        let is_recent = self.protocol_version(connection) >= dc_model::VERSION_6;
        let is_watcher_aware = self.protocol_version(connection) >= dc_model::VERSION_7;
        let resumes_scripts = self.protocol_version(connection) >= dc_model::VERSION_8;
        let Some(view) = self.core.jobs().get(id) else { return false };
        // This marks a job of srun or salloc, which `dcrun --attach` only watches.
        let own_allocation = view
            .resource_request()
            .own_allocation
            .clone()
            .filter(|_| is_watcher_aware && !view.resource_request().detached);
        // Subscribers do not need these fields, and older versions cannot read them.
        let mut resource_request = Box::new(ResourceRequest {
            own_allocation,
            waits: Waits::default(),
            // A resumed job inherits these fields.
            scheduling: if is_recent {
                view.resource_request().scheduling.clone()
            } else {
                Default::default()
            },
            policy: view.resource_request().policy.clone().filter(|_| is_recent),
            no_kill: false,
            array_task: None,
            shape: None,
            step_layout: None,
            time_min_ns: None,
            continues_in_rerun: false,
            ranks_max: None,
            allows_moves: false,
            ..view.resource_request().clone()
        });
        let is_ended_script = view.resource_request().own_allocation.is_some()
            && view.resource_request().detached
            && view.status().is_some();
        if is_ended_script && resumes_scripts {
            // `dcrun --resume` submits a script again with all that it has asked for.
            *resource_request =
                ResourceRequest { waits: Waits::default(), ..view.resource_request().clone() };
        }
        if record.len() + state.len() + resource_request.inputs.len() > BYTES_MAX {
            return false;
        }
        // The state may include decisions that are not on disk yet.
        self.reply_when_durable(
            connection,
            &ToClient::Attached { request, id, resource_request, record, seq, state },
        );
        true
    }

    /// Handles a subscriber's report that a requested merge has ended. `event` builds the outcome for the core.
    pub(crate) fn on_merge_finished(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        job: JobUuid,
        event: impl FnOnce(JobId) -> ClusterEvent,
    ) -> Result<(), DaemonError> {
        let Some(id) = self.core.jobs().job_by_uuid(job) else { return Ok(()) };
        let owner = self.core.jobs().get(id).map(|view| view.uid());
        let may = authorization::is_authorized(self.own_uid, principal, Permission::Merge, owner);
        if may && self.subscribers.finish_merge(connection, id) {
            let event = event(id);
            info!(job = id, ?event, "a merge has ended");
            self.step_core(event)?;
        }
        Ok(())
    }
}
