//! Attaches clients to jobs as subscribers, and sends them the job's record and state.

use super::registry::SubscriberCatchUp;
use super::subscriber::JobSubscriber;
use super::{SubscriptionSource, Subscriptions};
use crate::daemon::clock;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::Caller;
use crate::daemon::net::connections::{Connections, WaitingClient};
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::privacy::Audience;
use dc_model::cluster::{NodeRow, ResourceRequest, ToClient, Waits};
use dc_model::job::JobRecord;
use dc_model::wire::FromStarter;
use dcsched_core::cluster::{JobId, JobView};

/// Limit on the record, the state and the inputs in one `Attached` message.
const ATTACHED_BYTES_MAX: usize = (15 << 20) - (1 << 10);

#[derive(Clone, Copy)]
pub struct AttachRequest {
    pub job: JobRef,
    /// The last decision that the client has.
    pub after: u64,
    /// The client only watches.
    pub is_passive: bool,
}

/// Builds the message that tells a job's subscribers of its failure, as a starter would.
pub fn job_failure_report(view: &JobView<'_>, reason: &str) -> ToClient {
    let mut frame = Vec::new();
    FromStarter::Refused { text: format!("job {} has failed: {reason}", view.id) }.encode(&mut frame);
    ToClient::Report { job: view.uuid(), node: 0, frame }
}

/// The job's request, as a subscriber gets it.
fn request_for_subscriber(view: &JobView<'_>) -> ResourceRequest {
    let mut request = view.resource_request().clone();
    if request.detached && view.status().is_some() {
        // `dcrun --resume` submits a job again with all that it has asked for, and has still waited for.
        let begin = request.waits.begin_ns.filter(|tick| *tick > clock::now());
        request.waits.begin_ns = begin.map(|tick| clock::unix_ms_at_tick(tick).saturating_mul(1_000_000));
        return request;
    }
    request.waits = Waits::default();
    // The allocation marks a job of srun or salloc, which `dcrun --attach` only watches.
    if request.detached {
        request.own_allocation = None;
    }
    // Subscribers do not need these fields.
    ResourceRequest {
        no_kill: false,
        array_task: None,
        shape: None,
        step_layout: None,
        time_min_ns: None,
        continues_in_rerun: false,
        ranks_max: None,
        allows_moves: false,
        nearness: Default::default(),
        ..request
    }
}

/// Sends a subscriber the `Attached` message, with the job record and the job state from which it follows the job's
/// decisions. Returns false if they do not fit in a message.
pub(super) fn send_attached_reply(
    connections: &mut Connections,
    source: SubscriptionSource<'_>,
    client: WaitingClient,
    view: &JobView<'_>,
    after: u64,
    catch_up: SubscriberCatchUp,
) -> bool {
    let WaitingClient { connection, request } = client;
    let mut seq = after;
    let mut state = Vec::new();
    if catch_up == SubscriberCatchUp::State {
        seq = view.seq();
        if seq > 0 {
            state = view.encoded_state().unwrap_or_default();
        }
    }
    let mut record = if after == 0 && request != 0 { view.record().to_vec() } else { Vec::new() };
    if record.len() + state.len() > ATTACHED_BYTES_MAX
        && let Some(described) = source.job_cache.decoded_job(source.core, view.id)
    {
        // Only ranks need the lists of arguments; a command that merges needs the environment.
        let whole = &described.record;
        record = dc_spool::job::encode(&JobRecord {
            argv: whole.argv.clone(),
            env: whole.env.clone(),
            options: whole.options.clone(),
            ..whole.without_long_lists()
        });
    }
    let resource_request = Box::new(request_for_subscriber(view));
    if record.len() + state.len() + resource_request.inputs.len() > ATTACHED_BYTES_MAX {
        return false;
    }
    // The state may include decisions that are not on disk yet.
    let attached = ToClient::Attached { request, id: view.id.0, resource_request, record, seq, state };
    connections.reply_when_durable(source.journal, connection, &attached);
    true
}

impl Subscriptions {
    /// Makes a client a subscriber, and sends it the job and the `node_rows`. Returns the job's id, and whether the
    /// number of its attached clients has changed. An error is the text of the refusal.
    pub fn attach(
        &mut self,
        connections: &mut Connections,
        source: SubscriptionSource<'_>,
        caller: Caller,
        attach: AttachRequest,
        node_rows: impl FnOnce() -> Vec<NodeRow>,
    ) -> Result<(JobId, bool), String> {
        let AttachRequest { job, after, is_passive } = attach;
        let connection = caller.connection;
        let view = caller.authorized_job(source.core, job, Permission::Attach)?;
        let id = view.id;
        let seq = view.seq();
        if after > seq {
            return Err(format!(
                "job {id} has {seq} decisions, and the attached client says that it has {after}"
            ));
        }
        let count_before = self.subscribers.attached_count(id);
        let may_merge = !is_passive && caller.may(Permission::Merge, Some(view.uid()));
        let mut subscriber = JobSubscriber::new(view.uuid(), may_merge, after);
        subscriber.ready_at = source.journal.last_appended_record();
        let catch_up = self.subscribers.attach(connection, id, subscriber, seq, after);
        if !send_attached_reply(connections, source, caller.client(), &view, after, catch_up) {
            self.subscribers.remove_subscriber(connection, id);
            return Err(format!(
                "job {id} has too many subtasks for its state to be sent: dcqueue --subtasks shows them"
            ));
        }
        let nodes = node_rows();
        if !nodes.is_empty() {
            connections.reply_when_durable(
                source.journal,
                connection,
                &ToClient::Nodes { request: 0, nodes },
            );
        }
        if let Some(status) = view.status() {
            let reason = source.job_cache.failure_reason(source.core, id, Audience::Owner);
            if !reason.is_empty() {
                connections.reply_when_durable(
                    source.journal,
                    connection,
                    &job_failure_report(&view, &reason),
                );
            }
            self.subscribers.set_exit_status(connection, id, status);
        }
        Ok((id, self.subscribers.attached_count(id) != count_before))
    }
}
