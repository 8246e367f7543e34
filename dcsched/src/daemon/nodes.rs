//! Messages from nodes. Registrations are checked here; starters' reports go to the core.

use super::authority::{self, Party, Verb};
use super::links::{LinkId, NodeLink, Side};
use super::{Daemon, Failed, clock};
use dc_model::cluster::ToClient;
use dc_model::cluster::node::{FromNode, KillMode, Register};
use dc_model::wire::{Enforced, FrameBuffer, FromStarter};
use dc_model::{JobUuid, StopReason};
use dc_net::Name;
use dc_sys::files::shown;
use dcsched_core::cluster::{Event, JobId, NodeId, Registration, Twin};
use std::collections::BTreeSet;
use tracing::{info, warn};

/// Data about a node that is kept outside the core, for listings and clients.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeFacts {
    /// The address of the node's peer port.
    pub address: String,
    /// Fingerprint of the node's authenticated key; empty for a local process.
    pub fingerprint: String,
    /// Load average over a minute, in hundredths.
    pub load_centi: u32,
    /// Number of running ranks that the node reports.
    pub ranks: u32,
    /// Usage of the disk with the node's job directories, in percent; 0 if unknown.
    pub spool_percent: u8,
    /// Hardware threads of the node's allowed cores.
    pub threads: u32,
    pub enforced: Option<Enforced>,
    /// The id of the state directory of the node's dcd.
    pub home: [u8; 16],
    /// State directory ids of other dcds that were refused for using this node's name, and already logged.
    pub twins: BTreeSet<[u8; 16]>,
    /// The newest protocol version of the node's dcd.
    pub version: u16,
    /// The journal position last sent to the node.
    pub told_record: u64,
    /// The due time of the last address list that this node was sent ahead of the others.
    pub early_peers: Option<u64>,
}

impl Daemon {
    /// Handles a node's message. An error is the reason to close the connection.
    pub(super) fn on_node(&mut self, link: LinkId, message: FromNode) -> Result<Result<(), String>, Failed> {
        if let FromNode::Register(register) = message {
            return self.on_register(link, *register);
        }
        let Some(node) = self.links.get(link).and_then(super::links::Link::node) else {
            return Ok(Err("a node must register before it sends other messages".to_owned()));
        };
        match message {
            FromNode::Register(_) => {}
            FromNode::Running { job, starter, held } => {
                let id = self.core.job_by_uuid(job);
                if let Some(id) = id {
                    self.opened.entry(id).or_default().insert(node);
                    self.places.tell_again(id, node);
                }
                self.step(Event::Held { node, job, starter, held })?;
                if let Some(id) = id {
                    self.plan_warnings_again(id);
                    self.tell_task_time(id);
                }
                // Kills must precede the answer to the next heartbeat, which resumes the ranks.
                self.send_orders(node, job);
            }
            FromNode::Settled => {
                self.step(Event::Settled { node })?;
                self.repeat_holds(node);
            }
            FromNode::Heartbeat { number, load_centi, ranks, spool_percent, up_ns, unix_ms, .. } => {
                let facts = self.facts.entry(node).or_default();
                (facts.load_centi, facts.ranks, facts.spool_percent) = (load_centi, ranks, spool_percent);
                self.step(Event::Heard { node, number })?;
                self.on_node_clock(node, up_ns, unix_ms)?;
                self.tell_position(node);
            }
            FromNode::Report { job, starter, seq, frame } => {
                return self.on_report(node, job, starter, seq, frame);
            }
            FromNode::Progress { job, said, is_asking } => self.on_progress(node, job, said, is_asking)?,
            // A drained node keeps its first reason, which may be an operator's.
            FromNode::Unfit { reason } => {
                if self.core.node(node).is_some_and(|view| view.drained().is_none()) {
                    let reason = super::clients::one_line(&reason);

                    self.step(Event::Drain { node, drain: true, reason })?;
                }
            }
            FromNode::Closed { job, asked, is_unused } => {
                self.forget_starter(node, job);
                self.step(match is_unused {
                    true => Event::UnusedDirectory { node, job },
                    false => Event::StarterClosed { node, job, asked },
                })?;
            }
            FromNode::CannotOpen { job, why, of_user } => {
                self.forget_starter(node, job);
                let name = self.node_name(node);
                warn!("{name} cannot run job {job}: {}", shown(&why));
                self.tell_notice(node, job, &format!("{name} cannot run this job: {why}"));
                self.step(Event::CannotOpen { node, job, why })?;
                // Otherwise the job would wait for ever: no node can run it.
                if of_user && let Some(id) = self.core.job_by_uuid(job).filter(|id| self.core.is_refused(*id))
                {
                    self.step(Event::Stop { job: id, reason: StopReason::Error })?;
                }
            }
        }
        Ok(Ok(()))
    }

    pub(super) fn node_name(&self, node: NodeId) -> String {
        self.core.node(node).map_or_else(|| format!("node {node}"), |view| view.name().to_owned())
    }

    fn forget_starter(&mut self, node: NodeId, job: JobUuid) {
        let range = (job, node, 0)..=(job, node, u64::MAX);
        let old: Vec<_> = self.passed_on.range(range).map(|(key, _)| *key).collect();
        old.iter().for_each(|key| {
            self.passed_on.remove(key);
        });
        if let Some(id) = self.core.job_by_uuid(job)
            && let Some(nodes) = self.opened.get_mut(&id)
        {
            nodes.remove(&node);
        }
        self.orders.remove(&(node, job));
    }

    /// Sends a line to the job's subscribers, as if from its starter.
    pub(super) fn tell_notice(&mut self, node: NodeId, job: JobUuid, text: &str) {
        let mut frame = Vec::new();
        FromStarter::Notice { text: text.to_owned() }.encode(&mut frame);
        self.pass_on(node, job, frame);
    }

    fn on_report(
        &mut self,
        node: NodeId,
        job: JobUuid,
        starter: u64,
        seq: u64,
        frame: Vec<u8>,
    ) -> Result<Result<(), String>, Failed> {
        let report = match decode_frame(&frame) {
            Ok(report) => report,
            Err(why) => return Ok(Err(format!("a starter's report cannot be read: {why}"))),
        };
        if let FromStarter::Fence(fence) = report {
            self.on_fence(node, job, fence);
            return Ok(Ok(()));
        }
        // Subscribers have already seen a repeated report.
        let newest = self.passed_on.get(&(job, node, starter)).copied().unwrap_or(0);
        let is_new = seq == 0 || seq > newest;
        let id = self.core.job_by_uuid(job);
        let goes_on = id.and_then(|id| self.core.job(id)).is_some_and(|view| view.status().is_none());
        if seq > newest && goes_on {
            self.passed_on.insert((job, node, starter), seq);
        }
        let is_for_people = !matches!(
            report,
            FromStarter::Ready { .. }
                | FromStarter::Grouped { .. }
                | FromStarter::Paused { .. }
                | FromStarter::Saved { .. }
        );
        if is_new && is_for_people {
            self.pass_on(node, job, frame);
        }
        if let FromStarter::Ended { usage, outcome, ran_ns, .. } = report {
            (self.books.reported, self.books.reported_run) = (usage, Some((outcome, ran_ns)));
        }
        self.step(Event::Report { node, job, starter, seq, report: Box::new(report) })?;
        Ok(Ok(()))
    }

    fn pass_on(&mut self, node: NodeId, job: JobUuid, frame: Vec<u8>) {
        if let Some(id) = self.core.job_by_uuid(job) {
            self.pass_to_followers(id, &ToClient::Report { job, node, frame });
        }
    }

    /// Sends an informational message to the job's subscribers, skipping congested ones.
    pub(super) fn pass_to_followers(&mut self, id: JobId, message: &ToClient) {
        let links: Vec<_> = self.followers.of(id).map(|(link, _)| link).collect();
        for link in links {
            let is_behind = self.links.get_mut(link).is_none_or(super::links::Link::is_congested);
            if !is_behind {
                self.send_client(link, message);
            }
        }
    }

    fn on_register(&mut self, link: LinkId, register: Register) -> Result<Result<(), String>, Failed> {
        let (party, key_name, fingerprint, from) = {
            let Some(it) = self.links.get_mut(link) else { return Ok(Ok(())) };
            if it.side != Side::Silent {
                return Ok(Err("a node may register only once on a connection".to_owned()));
            }
            let fingerprint = match it.conn.session().identity() {
                Some(dc_net::Identity::Peer(peer)) => peer.fingerprint.to_string(),
                _ => String::new(),
            };
            (it.party, it.key_name.clone(), fingerprint, it.from.clone())
        };
        let may = party.is_some_and(|party| authority::may(self.own_uid, party, Verb::Register, None));
        if !may {
            return Ok(Err(format!(
                "{from} may not {}: only root's and the scheduler's own processes may, by the socket",
                Verb::Register.text()
            )));
        }
        if let Err(why) = self
            .check_register(party, key_name.as_deref(), &register)
            .and_then(|()| self.check_position(&register))
            .and_then(|()| self.check_epoch(&register))
        {
            return Ok(Err(why));
        }
        let threads = register.topology.cores.iter().map(|core| core.cpus.len() as u32).sum();
        let Register { name, address, load_centi, incarnation, keys, kill, synthetic, version, .. } =
            register;
        let registration = Registration {
            name: name.clone(),
            incarnation,
            up_ns: register.up_ns,
            topology: register.topology,
            speed_permille: register.speed_permille,
            memory_max_bytes: register.memory_max_bytes,
            devices: register.devices,
        };
        let side = NodeLink { name: name.clone(), incarnation, keys };
        if let Some(twin) = self.core.twin(&registration, clock::now()) {
            if let Some(it) = self.links.get_mut(link) {
                it.side = Side::Registering(side);
            }
            return Ok(Err(self.turn_away(&registration, twin, &from, key_name.is_some())));
        }
        if let Some(old) = self.older_connection(&name) {
            self.close(old, Some("the node has registered again".to_owned()))?;
        }
        let enforced = Some(Enforced {
            cores: register.limits.cpuset,
            memory: register.limits.memory,
            scripts: register.limits.scripts,
        });
        let facts = NodeFacts {
            enforced,
            address,
            fingerprint,
            load_centi,
            ranks: 0,
            spool_percent: 0,
            threads,
            home: incarnation.home,
            twins: BTreeSet::new(),
            version: self.version_of(link),
            told_record: 0,
            early_peers: None,
        };
        if let Some(it) = self.links.get_mut(link) {
            it.side = Side::Registering(side);
        }
        self.registering.insert(name.clone(), link);
        info!(
            node = name,
            from,
            cores = registration.topology.cores.len(),
            start = incarnation.start,
            kill = ?kill,
            synthetic,
            dcd = %shown(&version),
            "a node registers"
        );
        if kill == KillMode::Subreaper {
            warn!(
                node = name,
                "the node has no control groups: a process that forks fast may survive its job"
            );
        }
        self.step(Event::Registered(Box::new(registration)))?;
        self.registering.remove(&name);
        let node = self.links.get(link).and_then(super::links::Link::node);
        let Some(node) = node else { return Ok(Err("the node was not accepted".to_owned())) };
        if self.facts.insert(node, facts).is_some_and(|old| old.home != incarnation.home) {
            // A new state directory numbers its starters anew, and their reports would look like repeats.
            self.passed_on.retain(|(_, of, _), _| *of != node);
        }
        self.clocks.on_registered(node, register.up_ns);
        self.note_provided_nodes(clock::now());
        self.on_nodes_changed();
        self.followers.nodes.insert(node);
        Ok(Ok(()))
    }

    /// Checks a registration; an error says why it is refused.
    fn check_register(
        &self,
        party: Option<Party>,
        key_name: Option<&str>,
        register: &Register,
    ) -> Result<(), String> {
        let name = &register.name;
        if Name::parse(name).is_err() {
            return Err(format!("{} is not a valid node name", shown(name)));
        }
        if let Some(of_key) = key_name
            && of_key != name
        {
            return Err(format!(
                "a node calls itself {name}, and has the key of {of_key}: one of them is wrong"
            ));
        }
        if party == Some(Party::Node) && key_name.is_none() {
            return Err("a node without a name in the peers file".to_owned());
        }
        Ok(())
    }

    fn check_epoch(&self, register: &Register) -> Result<(), String> {
        let (name, epoch) = (&register.name, self.journal.epoch());
        if register.epoch_seen > epoch {
            return Err(format!(
                "node {name} has seen epoch {} of this cluster's scheduler, and this is epoch {epoch}: {}",
                register.epoch_seen,
                super::position::OLD_COPY
            ));
        }
        Ok(())
    }

    /// Refuses a dcd whose node name is in use. Logs that once, and returns the reason.
    fn turn_away(&mut self, registration: &Registration, twin: Twin, from: &str, has_key: bool) -> String {
        let name = &registration.name;
        let Some(node) = self.core.node_by_name(name) else { return String::new() };
        let home = registration.incarnation.home;
        let first = match self.by_node.get(&node).and_then(|link| self.links.get(*link)) {
            Some(link) => link.from.clone(),
            None => "a dcd that is not connected".to_owned(),
        };
        // Each key belongs to one name.
        let rename =
            if has_key { "join with a name and a key of its own" } else { "have a --name of its own" };
        let why = match twin {
            Twin::IsConnected => {
                format!(
                    "node name {name} is in use by another dcd ({first}): this one must {rename}, or the \
                     other must be stopped"
                )
            }
            Twin::HasLease => format!(
                "node {name} had another state directory or boot, and its old ranks may run until its \
                 lease ends: this dcd is accepted then; if there are two nodes, one must {rename}"
            ),
        };
        if self.facts.entry(node).or_default().twins.insert(home) {
            warn!(
                node = name,
                from,
                "refused a node: another dcd has this name, {first}; if both are to run, one must {rename}"
            );
        }
        why
    }

    fn older_connection(&self, name: &str) -> Option<LinkId> {
        let node = self.core.node_by_name(name);
        node.and_then(|node| self.by_node.get(&node)).or_else(|| self.registering.get(name)).copied()
    }

    /// Sends a node that the core has accepted its id, the lease terms and the keys.
    pub(super) fn welcome(&mut self, name: &str, node: NodeId) {
        let Some(link) = self.registering.get(name).copied() else { return };
        let Some(it) = self.links.get_mut(link) else { return };
        let Side::Registering(side) = it.side.clone() else { return };
        let keys = side.keys;
        it.side = Side::Node(node, side);
        self.by_node.insert(node, link);
        let message = dc_model::cluster::ToNode::Welcome {
            epoch: self.journal.epoch(),
            node,
            lease_ms: self.settings.lease_ms(),
            heartbeat_ms: self.settings.heartbeat_ms(),
        };
        self.send_node(node, &message);
        if self.version_of(link) >= dc_model::VERSION_6 {
            self.send_node(node, &dc_model::cluster::ToNode::Terms(self.settings.core.terms));
        }
        self.tell_keys(node, keys);
    }

    pub(super) fn version_of(&mut self, link: LinkId) -> u16 {
        self.links.get_mut(link).and_then(|it| it.conn.session().theirs()).map_or(0, |theirs| theirs.newest)
    }

    /// Sends a message to a node, if it is connected.
    pub(super) fn send_node(&mut self, node: NodeId, message: &dc_model::cluster::ToNode) {
        let Some(link) = self.by_node.get(&node).copied() else { return };
        if self.links.send(link, message.kind(), message.body(), clock::now()).is_err() {
            self.doom(link, "the node is too far behind; it must register again");
        }
    }
}

/// Decodes a starter's report, which must fill the frame.
fn decode_frame(frame: &[u8]) -> Result<FromStarter, String> {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let report = match buffer.next_frame().map_err(|error| error.to_string())? {
        Some((kind, body)) => FromStarter::decode(kind, body).map_err(|error| error.to_string())?,
        None => return Err("the frame is truncated".to_owned()),
    };
    if buffer.is_partial() { Err("extra bytes follow the frame".to_owned()) } else { Ok(report) }
}
