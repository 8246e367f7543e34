//! Changes of the trusted keys, and the requests about fail-over. With fail-over a reply waits until the change is
//! committed, so that every later leader has it.

use super::Daemon;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::{Caller, HandlerError, Reply};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::net::enrol::authorize_enrolment;
use dc_model::JobId;
use dc_model::cluster::query::members::FailoverRequest;
use dc_model::cluster::{EnrolRequest, ToClient};
use dc_net::JoinRequest;
use tracing::{info, warn};

impl Daemon {
    /// Checks for changes of the peers file, whoever made them, and for expired keys, and applies both.
    pub(in crate::daemon) fn poll_key_changes(&mut self) -> Result<(), DaemonError> {
        if self.keys.take_due_check(&self.listeners, clock::now()) {
            self.listeners.reload_peers_file();
            self.listeners.remove_job_keys(&self.core);
            self.journal_key_changes()?;
        }
        self.on_keys_changed();
        Ok(())
    }

    pub(in crate::daemon) fn journal_key_changes(&mut self) -> Result<(), DaemonError> {
        match &mut self.leadership {
            Some(leadership) => leadership.journal_key_changes(&mut self.journal),
            None => Ok(()),
        }
    }

    /// Closes connections whose keys are no longer accepted or belong to another peer, and sends the change to the
    /// nodes.
    pub(in crate::daemon) fn on_keys_changed(&mut self) {
        let Some(tls) = &mut self.listeners.tls else { return };
        let Some(peers) = tls.take_changed_peers() else { return };
        if self.leadership.is_some() {
            // The standbys get the change in the next loop iteration.
            self.keys.schedule_immediate_check();
        }
        info!("the peers file has {} keys", peers.iter().count());
        self.connections.recheck_keys(&peers);
        if let Some(change) = self.keys.on_keys_changed(&peers) {
            self.links.send_to_all_nodes(&mut self.connections, &change);
        }
    }

    pub(in crate::daemon) fn on_join_request(
        &mut self,
        connection: ConnectionId,
        request: &JoinRequest,
    ) -> Result<(), DaemonError> {
        let Some(tls) = &mut self.listeners.tls else { return Ok(()) };
        let answer = tls.try_join(request);
        let from = self.connections.origin(connection);
        match &answer {
            Ok(joined) => info!(from, "{} {} has joined", joined.role, joined.name),
            Err(error) => warn!(from, "a request to join is refused: {error}"),
        }
        let answer = answer.map_err(|error| error.to_refusal());
        match &mut self.leadership {
            Some(leadership) => {
                leadership.reply_to_join(&mut self.connections, &mut self.journal, connection, answer)?
            }
            None => self.connections.send_join_reply(connection, &answer),
        }
        Ok(())
    }

    /// Handles a request to add a user's key to the peers file.
    pub(super) fn on_enrol(
        &mut self,
        caller: Caller,
        enrolment: &EnrolRequest,
    ) -> Result<Reply, HandlerError> {
        let own_node = self
            .connections
            .key_name(caller.connection)
            .and_then(|name| self.core.tables().node_by_name(name));
        let node_of_job = match (own_node, enrolment.job) {
            (Some(node), Some(job)) if self.links.has_starter(JobId(job), node) => Some(node),
            _ => None,
        };
        let authorized =
            authorize_enrolment(&self.core, &self.settings, caller.principal, node_of_job, enrolment);
        let recorded =
            match authorized.and_then(|authorized| self.listeners.record_key(&authorized, enrolment)) {
                Ok(recorded) => recorded,
                Err(why) => {
                    let from = self.connections.origin(caller.connection).to_owned();
                    self.connections.log_refused_connection(&from, &format!("a key is not recorded: {why}"));
                    return Err(why.into());
                }
            };
        if recorded.is_new {
            // Nodes must know the key before the user's command connects to them.
            self.on_keys_changed();
        }
        self.journal_key_changes()?;
        Ok(if self.leadership.is_some() {
            Reply::WhenDurable(recorded.reply)
        } else {
            Reply::Now(recorded.reply)
        })
    }

    pub(super) fn on_failover_request(
        &mut self,
        caller: Caller,
        order: FailoverRequest,
    ) -> Result<Reply, HandlerError> {
        let permission =
            if order == FailoverRequest::List { Permission::List } else { Permission::ControlFailover };
        caller.require(permission, None)?;
        let leadership =
            self.leadership.as_mut().ok_or("this cluster has a single scheduler: see dc-failover(7)")?;
        match order {
            FailoverRequest::List => {
                Ok(Reply::Now(ToClient::Members { request: caller.request, members: leadership.members() }))
            }
            FailoverRequest::ShareKeys => {
                leadership.journal_key_changes(&mut self.journal)?;
                Ok(Reply::WhenDurable(caller.text(String::new())))
            }
            FailoverRequest::HandOver { to } => {
                let next = leadership.start_hand_over(&to)?;
                info!(uid = caller.principal.uid(), "hand-over to {next}");
                Ok(Reply::Now(caller.text(next)))
            }
        }
    }
}
