//! Enrolment: adds a user's key to the peers file without a token. The kernel, a submit host or a node identifies the
//! user.

use super::authorization;
use super::authorization::{Permission, Principal};
use super::connections::ConnectionId;
use crate::daemon::{Daemon, DaemonError};
use dc_model::cluster::{EnrolRequest, ToClient};
use dc_net::{KeyOwnershipClaim, PeerName, UnixSeconds};
use dc_sys::files::escaped;
use nix::unistd::{Uid, User};
use tracing::{info, warn};

impl Daemon {
    /// Handles a request to add a user's key to the peers file.
    pub(crate) fn on_enrol(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        enrolment: &EnrolRequest,
    ) -> Result<(), DaemonError> {
        match self.enrol_key(connection, principal, enrolment) {
            Ok(answer) => self.reply_after_key_replication(connection, &answer),
            Err(why) => {
                let from = self.connections.get(connection).map_or_else(String::new, |it| it.from.clone());
                self.log_refused_connection(&from, &format!("a key is not recorded: {why}"));
                self.refuse_request(connection, enrolment.request, &why);
                Ok(())
            }
        }
    }

    /// Checks that `job` belongs to user `uid` and runs on the node that asks to enrol the user's key. Returns that
    /// node's id, or 0 for a request from this host.
    fn check_job_runs_on_enrolling_node(
        &self,
        connection: ConnectionId,
        principal: Principal,
        job: u64,
        uid: u32,
    ) -> Result<u32, String> {
        let is_users =
            self.core.jobs().get(job).is_some_and(|view| view.status().is_none() && view.uid() == uid);
        let has_job = |node: &u32| self.starter_nodes.get(&job).is_some_and(|nodes| nodes.contains(node));
        let node = match principal {
            Principal::Node => self
                .connections
                .get(connection)
                .and_then(|it| self.core.nodes().node_by_name(it.key_name.as_ref()?))
                .filter(has_job),
            Principal::Local(_) => Some(0),
            Principal::Remote(_) | Principal::SubmitHost => None,
        };
        node.filter(|_| is_users).ok_or_else(|| format!("user {uid} has no running job {job} on this node"))
    }

    /// Removes the keys of jobs that have ended. Each removal waits for the disk, so a call makes only a few.
    pub(crate) fn remove_job_keys(&mut self) {
        const REMOVALS_PER_CALL_MAX: usize = 32;
        let Some(tls) = &mut self.listeners.tls else { return };
        let has_ended = |job| self.core.jobs().get(job).is_none_or(|view| view.status().is_some());
        for peer in tls
            .peers
            .peers()
            .iter()
            .filter(|peer| peer.job().is_some_and(has_ended))
            .take(REMOVALS_PER_CALL_MAX)
        {
            if let Err(error) = tls.peers.try_remove(peer.fingerprint) {
                return warn!("the key of an ended job is not removed: {error}");
            }
        }
    }

    fn enrol_key(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        enrolment: &EnrolRequest,
    ) -> Result<ToClient, String> {
        let user = resolve_user(principal, &enrolment.user)?;
        let uid = user.uid.as_raw();
        let node = enrolment
            .job
            .map(|job| self.check_job_runs_on_enrolling_node(connection, principal, job, uid))
            .transpose()?;
        let principal = match (principal, node) {
            // For the user of one of its jobs, a node has the rights of a submit host.
            (Principal::Node, Some(_)) if !self.settings.is_single_user => Principal::SubmitHost,
            (Principal::Node, Some(_)) => Principal::Local(self.own_uid),
            _ => principal,
        };
        if !authorization::is_authorized(self.own_uid, principal, Permission::Enrol, Some(uid)) {
            let name = escaped(&user.name);
            return Err(format!(
                "user {name} can only be added by a token: dcsched token --role client --owner {name}, then dcd join --client"
            ));
        }
        let name = PeerName::parse(&user.name).map_err(|bad| {
            format!("user {} cannot have a key in the peers file: the name is {bad}", escaped(&user.name))
        })?;
        let tls =
            self.listeners.tls.as_mut().ok_or("this scheduler has no TLS port (listen in dc.toml(5))")?;
        let cluster = tls.peers.peers().cluster().0;
        let claim = KeyOwnershipClaim { public: enrolment.public_key, signature: enrolment.signature };
        let is_new = match enrolment.job.zip(node) {
            Some((job, node)) => claim.record_for_job(&name, job, node, &mut tls.peers),
            None => claim.record_for_user(
                &name,
                enrolment.known_cluster == cluster,
                &mut tls.peers,
                UnixSeconds::now(),
            ),
        };
        let scheduler = tls.fingerprint().0;
        if is_new.map_err(|error| error.to_string())? {
            info!(user = user.name, "a key of this user is recorded");
            // Nodes must know the key before the user's command connects to them.
            self.on_keys_changed();
        }
        Ok(ToClient::Enrolled { request: enrolment.request, cluster, scheduler })
    }
}

/// Looks up the user whose key is being enrolled, as identified by the operating system, a submit host or a node.
fn resolve_user(principal: Principal, named: &str) -> Result<User, String> {
    let (found, who) = match principal {
        Principal::SubmitHost | Principal::Node => {
            (User::from_name(named), format!("user {}", escaped(named)))
        }
        _ if !named.is_empty() => return Err("only a submit host may act for other users".to_owned()),
        _ => {
            let uid = principal.uid().ok_or("a node has no user")?;
            (User::from_uid(Uid::from_raw(uid)), format!("user {uid}"))
        }
    };
    match found {
        Ok(Some(user)) => Ok(user),
        Ok(None) => Err(format!("{who} is not known on the scheduler's host")),
        Err(errno) => Err(format!("{who} cannot be looked up: {}", errno.desc())),
    }
}

#[cfg(test)]
mod tests {
    use crate::daemon::net::listeners::build_frame_rules;
    use dc_model::cluster::client::{ENROL_KIND, FROM_CLIENT_KINDS, LIST_NODES_KIND};
    use dc_model::cluster::node::FROM_NODE_KINDS;
    use dc_net::FrameSender;

    /// The session rules check the message kind alone, before decoding.
    #[test]
    fn submit_host_may_only_enrol_keys_and_list_nodes() {
        let rules = build_frame_rules().unwrap();
        for (kind, ..) in FROM_CLIENT_KINDS.iter().chain(FROM_NODE_KINDS) {
            let may = |principal| rules.check(principal, *kind, 0).is_ok();
            assert_eq!(may(FrameSender::Submit), [ENROL_KIND, LIST_NODES_KIND].contains(kind), "{kind:#04x}");
            assert!(!may(FrameSender::Joiner));
        }
        assert!(rules.check(FrameSender::Client, ENROL_KIND, 0).is_err(), "a stolen key begets no others");
    }
}
