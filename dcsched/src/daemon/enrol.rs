//! Enrolment: adds a user's key to the peers file without a token. The kernel, a submit host or a node identifies the
//! user.

use super::authority::{self, Party, Verb};
use super::links::LinkId;
use super::{Daemon, Failed};
use dc_model::cluster::{Enrol, ToClient};
use dc_net::{Claim, Name, UnixSeconds};
use dc_sys::files::shown;
use nix::unistd::{Uid, User};
use tracing::{info, warn};

impl Daemon {
    /// Handles a request to add a user's key to the peers file.
    pub(super) fn on_enrol(&mut self, link: LinkId, party: Party, asked: &Enrol) -> Result<(), Failed> {
        match self.enrolled(link, party, asked) {
            Ok(answer) => self.answer_with_keys(link, &answer),
            Err(why) => {
                let from = self.links.get(link).map_or_else(String::new, |it| it.from.clone());
                self.tell_turned_away(&from, &format!("a key is not recorded: {why}"));
                self.refuse(link, asked.request, &why);
                Ok(())
            }
        }
    }

    /// Checks that a job of this user runs on the node that vouches; returns the node's number, 0 for this host.
    fn node_of_job(&self, link: LinkId, party: Party, job: u64, uid: u32) -> Result<u32, String> {
        let is_users = self.core.job(job).is_some_and(|view| view.status().is_none() && view.uid() == uid);
        let has_job = |node: &u32| self.opened.get(&job).is_some_and(|nodes| nodes.contains(node));
        let node = match party {
            Party::Node => self
                .links
                .get(link)
                .and_then(|it| self.core.node_by_name(it.key_name.as_ref()?))
                .filter(has_job),
            Party::Local(_) => Some(0),
            Party::Remote(_) | Party::Submit => None,
        };
        node.filter(|_| is_users).ok_or_else(|| format!("user {uid} has no running job {job} on this node"))
    }

    /// Removes the keys of jobs that have ended. Each removal waits for the disk, so a call makes only a few.
    pub(super) fn remove_job_keys(&mut self) {
        const AT_ONCE_MAX: usize = 32;
        let Some(tls) = &mut self.listeners.tls else { return };
        let has_ended = |job| self.core.job(job).is_none_or(|view| view.status().is_some());
        for peer in
            tls.peers.peers().iter().filter(|peer| peer.job().is_some_and(has_ended)).take(AT_ONCE_MAX)
        {
            if let Err(error) = tls.peers.try_remove(peer.fingerprint) {
                return warn!("the key of an ended job is not removed: {error}");
            }
        }
    }

    fn enrolled(&mut self, link: LinkId, party: Party, asked: &Enrol) -> Result<ToClient, String> {
        let user = user_of(party, &asked.user)?;
        let uid = user.uid.as_raw();
        let node = asked.job.map(|job| self.node_of_job(link, party, job, uid)).transpose()?;
        let party = match (party, node) {
            // For the user of one of its jobs, a node has the rights of a submit host.
            (Party::Node, Some(_)) if !self.settings.one_user => Party::Submit,
            (Party::Node, Some(_)) => Party::Local(self.own_uid),
            _ => party,
        };
        if !authority::may(self.own_uid, party, Verb::Enrol, Some(uid)) {
            let name = shown(&user.name);
            return Err(format!(
                "user {name} can only be added by a token: dcsched token --role client --owner {name}, then dcd join --client"
            ));
        }
        let name = Name::parse(&user.name).map_err(|bad| {
            format!("user {} cannot have a key in the peers file: the name is {bad}", shown(&user.name))
        })?;
        let tls =
            self.listeners.tls.as_mut().ok_or("this scheduler has no TLS port (listen in dc.toml(5))")?;
        let cluster = tls.peers.peers().cluster().0;
        let claim = Claim { public: asked.public, signature: asked.signature };
        let is_new = match asked.job.zip(node) {
            Some((job, node)) => claim.record_for_job(&name, job, node, &mut tls.peers),
            None => claim.record(&name, asked.knows == cluster, &mut tls.peers, UnixSeconds::now()),
        };
        let scheduler = tls.fingerprint().0;
        if is_new.map_err(|error| error.to_string())? {
            info!(user = user.name, "a key of this user is recorded");
            // Nodes must know the key before the user's command connects to them.
            self.on_keys_changed();
        }
        Ok(ToClient::Enrolled { request: asked.request, cluster, scheduler })
    }
}

/// The user whose key is recorded: named by the kernel, a submit host or a node.
fn user_of(party: Party, named: &str) -> Result<User, String> {
    let (found, who) = match party {
        Party::Submit | Party::Node => (User::from_name(named), format!("user {}", shown(named))),
        _ if !named.is_empty() => return Err("only a submit host may act for other users".to_owned()),
        _ => {
            let uid = party.uid().ok_or("a node has no user")?;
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
    use super::super::listeners::rules;
    use dc_model::cluster::client::{ENROL, FROM_CLIENT, LIST_NODES};
    use dc_model::cluster::node::FROM_NODE;
    use dc_net::Party;

    /// The session rules check the message kind alone, before decoding.
    #[test]
    fn a_submit_host_only_sends_keys_and_lists_nodes() {
        let rules = rules().unwrap();
        for (kind, ..) in FROM_CLIENT.iter().chain(FROM_NODE) {
            let may = |party| rules.check(party, *kind, 0).is_ok();
            assert_eq!(may(Party::Submit), [ENROL, LIST_NODES].contains(kind), "{kind:#04x}");
            assert!(!may(Party::Joiner));
        }
        assert!(rules.check(Party::Client, ENROL, 0).is_err(), "a stolen key begets no others");
    }
}
