//! Enrolment: adds a user's key to the peers file without a token. The kernel, a submit host or a node identifies the
//! user.

use super::authorization::{self, Permission, Principal};
use super::listeners::SchedulerListeners;
use crate::daemon::settings::DaemonSettings;
use dc_model::cluster::{EnrolRequest, ToClient};
use dc_net::{KeyOwnershipClaim, PeerName, UnixSeconds};
use dc_sys::files::escaped;
use dcsched_core::cluster::{Cluster, JobId, NodeId};
use nix::unistd::{Uid, User};
use tracing::{info, warn};

/// Each removal of a job's key waits for the disk, so only a few are made at a time.
const KEY_REMOVALS_PER_CALL_MAX: usize = 32;

/// A request to enrol a key that has been authorized.
pub struct AuthorizedEnrolment {
    user: PeerName,
    /// The job for whose duration the key counts, and the node that vouches for it; 0 stands for this host.
    job_and_node: Option<(JobId, NodeId)>,
}

pub struct RecordedKey {
    pub is_new: bool,
    pub reply: ToClient,
}

/// Checks that `principal` may enrol the key. `node_of_job` is the node of the connection's key, if the request names a
/// job that has a starter there.
pub fn authorize_enrolment(
    core: &Cluster,
    settings: &DaemonSettings,
    mut principal: Principal,
    node_of_job: Option<NodeId>,
    enrolment: &EnrolRequest,
) -> Result<AuthorizedEnrolment, String> {
    let user = resolve_user(principal, &enrolment.user)?;
    let uid = user.uid.as_raw();
    let mut job_and_node = None;
    if let Some(job) = enrolment.job.map(JobId) {
        let is_running_for_user =
            matches!(core.tables().job(job), Some(view) if view.status().is_none() && view.uid() == uid);
        let node = match (principal, node_of_job) {
            (Principal::Node, Some(node)) if is_running_for_user => node,
            (Principal::Local(_), _) if is_running_for_user => NodeId::NONE,
            _ => return Err(format!("user {uid} has no running job {job} on this node")),
        };
        job_and_node = Some((job, node));
        if principal == Principal::Node {
            // For the user of one of its jobs, a node has the rights of a submit host.
            principal = if settings.is_single_user {
                Principal::Local(settings.own_uid)
            } else {
                Principal::SubmitHost
            };
        }
    }
    let name = escaped(&user.name);
    if !authorization::is_authorized(settings.own_uid, principal, Permission::Enrol, Some(uid)) {
        return Err(format!(
            "user {name} can only be added by a token: dcsched token --role client --owner {name}, then dcd join --client"
        ));
    }
    let user = PeerName::parse(&user.name)
        .map_err(|bad| format!("user {name} cannot have a key in the peers file: the name is {bad}"))?;
    Ok(AuthorizedEnrolment { user, job_and_node })
}

impl SchedulerListeners {
    /// Adds a user's key to the peers file.
    pub fn record_key(
        &mut self,
        authorized: &AuthorizedEnrolment,
        enrolment: &EnrolRequest,
    ) -> Result<RecordedKey, String> {
        let tls = self.tls.as_mut().ok_or("this scheduler has no TLS port (listen in dc.toml(5))")?;
        let cluster = tls.peers.peers().cluster().0;
        let claim = KeyOwnershipClaim { public: enrolment.public_key, signature: enrolment.signature };
        let user = &authorized.user;
        let recorded = match authorized.job_and_node {
            Some((job, node)) => claim.record_for_job(user, job.0, node.0, &mut tls.peers),
            None => {
                let knows_cluster = enrolment.known_cluster == cluster;
                claim.record_for_user(user, knows_cluster, &mut tls.peers, UnixSeconds::now())
            }
        };
        let is_new = recorded.map_err(|error| error.to_string())?;
        if is_new {
            info!(user = user.as_str(), "a key of this user is recorded");
        }
        let reply =
            ToClient::Enrolled { request: enrolment.request, cluster, scheduler: tls.fingerprint().0 };
        Ok(RecordedKey { is_new, reply })
    }

    /// Removes keys of jobs that have ended.
    pub fn remove_job_keys(&mut self, core: &Cluster) {
        let Some(tls) = &mut self.tls else { return };
        let is_unfinished = |job| matches!(core.tables().job(job), Some(view) if view.status().is_none());
        let peers = tls.peers.peers();
        let of_ended_jobs =
            peers.iter().filter(|peer| matches!(peer.job(), Some(job) if !is_unfinished(JobId(job))));
        for peer in of_ended_jobs.take(KEY_REMOVALS_PER_CALL_MAX) {
            if let Err(error) = tls.peers.try_remove(peer.fingerprint) {
                warn!("the key of an ended job is not removed: {error}");
                return;
            }
        }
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
