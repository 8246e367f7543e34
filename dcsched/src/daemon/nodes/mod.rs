//! Messages from nodes. Registrations are checked here; starters' reports go to the core.

pub(super) mod fences;
mod hook_variables;
pub(super) mod journal_position;
pub(super) mod large_fences;
pub(super) mod node_lists;
pub(super) mod notices;
pub(super) mod preemption;
pub(super) mod self_drain;
pub(super) mod silence;
pub(super) mod slurm_variables;

use super::net::authorization;
use super::net::authorization::{Permission, Principal};
use super::net::connections::{ConnectionId, NodeConnectionInfo, PeerKind};
use super::{Daemon, DaemonError, clock};
use dc_model::cluster::ToClient;
use dc_model::cluster::node::{FromNode, KillMode, NodeRegisterMessage};
use dc_model::cluster::node_jobs::NodeJobList;
use dc_model::wire::{EnforcedLimits, FrameBuffer, FromStarter};
use dc_model::{JobUuid, StopReason};
use dc_net::PeerName;
use dc_sys::files::escaped;
use dcsched_core::cluster::{ClusterEvent, DuplicateNode, JobId, NodeId, NodeRegistration};
use self_drain::MissingHardware;
use std::collections::BTreeSet;
use tracing::{info, warn};

/// Data about a node that is kept outside the core, for listings and clients.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeRuntimeInfo {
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
    pub enforced: Option<EnforcedLimits>,
    /// The id of the state directory of the node's dcd.
    pub state_dir_id: [u8; 16],
    /// State directory ids of other dcds that were refused for using this node's name, and already logged.
    pub logged_duplicates: BTreeSet<[u8; 16]>,
    /// The newest protocol version of the node's dcd.
    pub version: u16,
    /// The journal position last sent to the node.
    pub sent_journal_record: u64,
    /// The due time of the last address broadcast that this node was sent early, ahead of the other nodes.
    pub early_peers: Option<u64>,
    missing_hardware: MissingHardware,
}

impl Daemon {
    /// Handles a node's message. An error is the reason to close the connection.
    pub(super) fn on_node_message(
        &mut self,
        connection: ConnectionId,
        message: FromNode,
    ) -> Result<Result<(), String>, DaemonError> {
        if let FromNode::Register(register) = message {
            return self.on_node_registration(connection, *register);
        }
        let Some(node) =
            self.connections.get(connection).and_then(super::net::connections::PeerConnection::node)
        else {
            return Ok(Err("a node must register before it sends other messages".to_owned()));
        };
        match message {
            FromNode::Register(_) => {}
            FromNode::Running { job, starter, attempts } => {
                let id = self.core.jobs().job_by_uuid(job);
                if let Some(id) = id {
                    self.starter_nodes.entry(id).or_default().insert(node);
                    self.sent_node_lists.reset_starter(id, node);
                }
                self.step_core(ClusterEvent::AttemptsListed { node, job, starter, held: attempts })?;
                if let Some(id) = id {
                    self.replan_time_limit_warnings(id);
                    self.send_task_time_limit(id);
                }
                // Kills must precede the answer to the next heartbeat, which resumes the ranks.
                self.flush_starter_outbox(node, job);
            }
            FromNode::InventoryComplete => {
                self.step_core(ClusterEvent::ListingComplete { node })?;
                self.resend_suspend_signals(node);
            }
            FromNode::ListJobs { number } => {
                let is_complete =
                    self.core.nodes().is_node_ready(node) && self.core.nodes().unreported_nodes().is_empty();
                let jobs = self.core.nodes().jobs_on_node(node);
                self.send_to_node(
                    node,
                    &dc_model::cluster::ToNode::Jobs(NodeJobList { number, is_complete, jobs }),
                );
            }
            FromNode::Heartbeat { number, load_centi, ranks, spool_percent, up_ns, unix_ms, .. } => {
                let facts = self.node_facts.entry(node).or_default();
                (facts.load_centi, facts.ranks, facts.spool_percent) = (load_centi, ranks, spool_percent);
                // A node's first heartbeat precedes the end of its listing, and so all new work.
                let reason = self.core.nodes().get(node).and_then(|view| view.drain_reason());
                if let Some(event) = facts.missing_hardware.drain_event(node, reason) {
                    self.step_core(event)?;
                }
                self.step_core(ClusterEvent::Heartbeat { node, number })?;
                self.on_node_clock(node, up_ns, unix_ms)?;
                self.send_journal_position(node);
            }
            FromNode::Report { job, starter, seq, frame } => {
                return self.on_starter_report(node, job, starter, seq, frame);
            }
            FromNode::Progress { job, ranks: said, polls_for_checkpoints } => {
                self.on_progress(node, job, said, polls_for_checkpoints)?
            }
            FromNode::Unhealthy { reason } => self.on_node_unhealthy(node, &reason)?,
            FromNode::ChecksPassed { health_resume } => self.on_checks_passed(node, health_resume)?,
            FromNode::Occupancy(report) => self.on_occupancy_report(node, report)?,
            FromNode::RebootFailed { reason } => {
                let reason = super::requests::dispatch::sanitize_line(&reason).chars().take(200).collect();
                self.step_core(ClusterEvent::Control(dcsched_core::cluster::ControlEvent::RebootFailed {
                    node,
                    reason,
                }))?;
            }
            FromNode::Closed { job, asked, is_unused } => {
                self.forget_starter(node, job);
                self.step_core(match is_unused {
                    true => ClusterEvent::UnusedDirectory { node, job },
                    false => ClusterEvent::StarterClosed { node, job, asked },
                })?;
            }
            FromNode::CannotOpen { job, why, is_user_refused } => {
                self.forget_starter(node, job);
                let name = self.node_name(node);
                warn!("{name} cannot run job {job}: {}", escaped(&why));
                self.send_notice_to_subscribers(node, job, &format!("{name} cannot run this job: {why}"));
                self.step_core(ClusterEvent::NodeRefusedJob { node, job, why })?;
                // Otherwise the job would wait for ever: no node can run it.
                if is_user_refused
                    && let Some(id) = self
                        .core
                        .jobs()
                        .job_by_uuid(job)
                        .filter(|id| self.core.placement().is_refused_by_nodes(*id))
                {
                    self.step_core(ClusterEvent::Stop { job: id, reason: StopReason::Error })?;
                }
            }
        }
        Ok(Ok(()))
    }

    pub(super) fn node_name(&self, node: NodeId) -> String {
        self.core.nodes().get(node).map_or_else(|| format!("node {node}"), |view| view.name().to_owned())
    }

    fn forget_starter(&mut self, node: NodeId, job: JobUuid) {
        let range = (job, node, 0)..=(job, node, u64::MAX);
        let old: Vec<_> = self.last_forwarded_reports.range(range).map(|(key, _)| *key).collect();
        old.iter().for_each(|key| {
            self.last_forwarded_reports.remove(key);
        });
        if let Some(id) = self.core.jobs().job_by_uuid(job)
            && let Some(nodes) = self.starter_nodes.get_mut(&id)
        {
            nodes.remove(&node);
        }
        self.starter_outbox.remove(&(node, job));
        self.on_starter_gone(node, job);
    }

    /// Sends a line of text to a job's subscribers, as if it came from the job's starter on `node`.
    pub(super) fn send_notice_to_subscribers(&mut self, node: NodeId, job: JobUuid, text: &str) {
        let mut frame = Vec::new();
        FromStarter::Notice { text: text.to_owned() }.encode(&mut frame);
        self.forward_report(node, job, frame);
    }

    fn on_starter_report(
        &mut self,
        node: NodeId,
        job: JobUuid,
        starter: u64,
        seq: u64,
        frame: Vec<u8>,
    ) -> Result<Result<(), String>, DaemonError> {
        let report = match decode_starter_report(&frame) {
            Ok(report) => report,
            Err(why) => return Ok(Err(format!("a starter's report cannot be read: {why}"))),
        };
        if let FromStarter::Fence(fence) = report {
            self.on_fence(node, job, fence);
            return Ok(Ok(()));
        }
        if let FromStarter::Usage(sample) = report {
            return self.on_usage_sample((node, starter), job, sample).map(Ok);
        }
        if matches!(report, FromStarter::Silences(_) | FromStarter::Stacks { .. }) {
            silence::on_report(self, node, job, report);
            return Ok(Ok(()));
        }
        // Subscribers have already seen a repeated report.
        let newest = self.last_forwarded_reports.get(&(job, node, starter)).copied().unwrap_or(0);
        let is_new = seq == 0 || seq > newest;
        let id = self.core.jobs().job_by_uuid(job);
        let is_active =
            id.and_then(|id| self.core.jobs().get(id)).is_some_and(|view| view.status().is_none());
        if seq > newest && is_active {
            self.last_forwarded_reports.insert((job, node, starter), seq);
        }
        let is_for_people = !matches!(
            report,
            FromStarter::Ready { .. }
                | FromStarter::CgroupCreated { .. }
                | FromStarter::LaunchedMpi { .. }
                | FromStarter::Paused { .. }
                | FromStarter::Saved { .. }
                | FromStarter::Work { .. }
        );
        if is_new && is_for_people {
            self.forward_report(node, job, frame);
        }
        if let FromStarter::Ended { usage, outcome, ran_ns, .. } = report {
            (self.accounting.reported_usage, self.accounting.reported_run) = (usage, Some((outcome, ran_ns)));
        }
        let unprotected = id.filter(|id| {
            matches!(report, FromStarter::LaunchedMpi { .. }) && !self.core.jobs().protects_files(*id)
        });
        self.step_core(ClusterEvent::StarterReport { node, job, starter, seq, report: Box::new(report) })?;
        if let Some(job) = unprotected.filter(|id| self.core.jobs().protects_files(*id)) {
            tracing::info!(job, "the job runs an MPI launcher, so it is not restarted without --restarts");
        }
        Ok(Ok(()))
    }

    fn forward_report(&mut self, node: NodeId, job: JobUuid, frame: Vec<u8>) {
        if let Some(id) = self.core.jobs().job_by_uuid(job) {
            self.forward_to_subscribers(id, &ToClient::Report { job, node, frame });
        }
    }

    /// Sends an informational message to the job's subscribers, skipping congested ones.
    pub(super) fn forward_to_subscribers(&mut self, id: JobId, message: &ToClient) {
        let links: Vec<_> = self.subscribers.subscribers_of(id).map(|(connection, _)| connection).collect();
        for connection in links {
            let is_behind = self
                .connections
                .get_mut(connection)
                .is_none_or(super::net::connections::PeerConnection::is_congested);
            if !is_behind {
                self.send_to_client(connection, message);
            }
        }
    }

    fn on_node_registration(
        &mut self,
        connection: ConnectionId,
        register: NodeRegisterMessage,
    ) -> Result<Result<(), String>, DaemonError> {
        let (principal, key_name, fingerprint, from) = {
            let Some(it) = self.connections.get_mut(connection) else { return Ok(Ok(())) };
            if it.peer_kind != PeerKind::Unknown {
                return Ok(Err("a node may register only once on a connection".to_owned()));
            }
            let fingerprint = match it.conn.session().identity() {
                Some(dc_net::PeerIdentity::Peer(peer)) => peer.fingerprint.to_string(),
                _ => String::new(),
            };
            (it.principal, it.key_name.clone(), fingerprint, it.from.clone())
        };
        let may = principal.is_some_and(|principal| {
            authorization::is_authorized(self.own_uid, principal, Permission::Register, None)
        });
        if !may {
            return Ok(Err(format!(
                "{from} may not {}: only root's and the scheduler's own processes may, by the socket",
                Permission::Register.action_phrase()
            )));
        }
        if let Err(why) = self
            .check_registered_name(principal, key_name.as_deref(), &register)
            .and_then(|()| self.check_journal_position(&register))
            .and_then(|()| self.check_epoch_seen_by_node(&register))
        {
            return Ok(Err(why));
        }
        let threads = register.topology.cores.iter().map(|core| core.cpus.len() as u32).sum();
        let NodeRegisterMessage {
            name,
            address,
            load_centi,
            incarnation,
            keys_digest,
            kill,
            synthetic,
            version,
            ..
        } = register;
        let registration = NodeRegistration {
            name: name.clone(),
            incarnation,
            uptime_ns: register.up_ns,
            topology: register.topology,
            speed_permille: register.speed_permille,
            memory_max_bytes: register.memory_max_bytes,
            devices: register.devices,
        };
        let side = NodeConnectionInfo { name: name.clone(), incarnation, keys_digest };
        if let Some(duplicate) = self.core.nodes().duplicate_node(&registration, clock::now()) {
            if let Some(it) = self.connections.get_mut(connection) {
                it.peer_kind = PeerKind::Registering(side);
            }
            let why = self.refuse_duplicate_node(&registration, duplicate, &from, key_name.is_some());
            if duplicate == DuplicateNode::HasLease {
                // The old lease must end also if no other node is heard.
                self.step_core(ClusterEvent::Registered(Box::new(registration)))?;
            }
            return Ok(Err(why));
        }
        if let Some(old) = self.existing_node_connection(&name) {
            self.close_connection(old, Some("the node has registered again".to_owned()))?;
        }
        let enforced = Some(EnforcedLimits {
            cores: register.limits.cpuset,
            memory: register.limits.memory,
            scripts: register.limits.scripts,
        });
        let facts = NodeRuntimeInfo {
            enforced,
            address,
            fingerprint,
            load_centi,
            ranks: 0,
            spool_percent: 0,
            threads,
            state_dir_id: incarnation.state_dir_id,
            logged_duplicates: BTreeSet::new(),
            version: self.protocol_version(connection),
            sent_journal_record: 0,
            early_peers: None,
            missing_hardware: MissingHardware::from_report(&register.missing_hardware),
        };
        if let Some(it) = self.connections.get_mut(connection) {
            it.peer_kind = PeerKind::Registering(side);
        }
        self.registering.insert(name.clone(), connection);
        info!(
            node = name,
            from,
            cores = registration.topology.cores.len(),
            start = incarnation.start_count,
            kill = ?kill,
            synthetic,
            dcd = %escaped(&version),
            "a node registers"
        );
        if kill == KillMode::Subreaper {
            warn!(
                node = name,
                "the node has no control groups: a process that forks fast may survive its job"
            );
        }
        self.step_core(ClusterEvent::Registered(Box::new(registration)))?;
        self.registering.remove(&name);
        let node = self.connections.get(connection).and_then(super::net::connections::PeerConnection::node);
        let Some(node) = node else { return Ok(Err("the node was not accepted".to_owned())) };
        if self.node_facts.insert(node, facts).is_some_and(|old| old.state_dir_id != incarnation.state_dir_id)
        {
            // A new state directory numbers its starters anew, and their reports would look like repeats.
            self.last_forwarded_reports.retain(|(_, of, _), _| *of != node);
        }
        self.clocks.on_registered(node, register.up_ns);
        self.update_provider_usage(clock::now());
        self.on_nodes_changed();
        self.subscribers.changed_nodes.insert(node);
        Ok(Ok(()))
    }

    /// Checks the name in a node's registration against its key. An error says why the registration is refused.
    fn check_registered_name(
        &self,
        principal: Option<Principal>,
        key_name: Option<&str>,
        register: &NodeRegisterMessage,
    ) -> Result<(), String> {
        let name = &register.name;
        if PeerName::parse(name).is_err() {
            return Err(format!("{} is not a valid node name", escaped(name)));
        }
        if let Some(of_key) = key_name
            && of_key != name
        {
            return Err(format!(
                "a node calls itself {name}, and has the key of {of_key}: one of them is wrong"
            ));
        }
        if principal == Some(Principal::Node) && key_name.is_none() {
            return Err("a node without a name in the peers file".to_owned());
        }
        Ok(())
    }

    fn check_epoch_seen_by_node(&self, register: &NodeRegisterMessage) -> Result<(), String> {
        let (name, epoch) = (&register.name, self.journal.epoch());
        if register.epoch_seen > epoch {
            return Err(format!(
                "node {name} has seen epoch {} of this cluster's scheduler, and this is epoch {epoch}: {}",
                register.epoch_seen,
                journal_position::OLD_COPY_MESSAGE
            ));
        }
        Ok(())
    }

    /// Refuses a dcd whose node name is in use. Logs that once, and returns the reason.
    fn refuse_duplicate_node(
        &mut self,
        registration: &NodeRegistration,
        duplicate: DuplicateNode,
        from: &str,
        has_key: bool,
    ) -> String {
        let name = &registration.name;
        let Some(node) = self.core.nodes().node_by_name(name) else { return String::new() };
        let home = registration.incarnation.state_dir_id;
        let first =
            match self.node_connections.get(&node).and_then(|connection| self.connections.get(*connection)) {
                Some(connection) => connection.from.clone(),
                None => "a dcd that is not connected".to_owned(),
            };
        // Each key belongs to one name.
        let rename =
            if has_key { "join with a name and a key of its own" } else { "have a --name of its own" };
        let why = match duplicate {
            DuplicateNode::IsConnected => {
                format!(
                    "node name {name} is in use by another dcd ({first}): this one must {rename}, or the \
                     other must be stopped"
                )
            }
            DuplicateNode::HasLease => format!(
                "node {name} had another state directory or boot, and its old ranks may run until its \
                 lease ends: this dcd is accepted then; if there are two nodes, one must {rename}"
            ),
        };
        if self.node_facts.entry(node).or_default().logged_duplicates.insert(home) {
            warn!(
                node = name,
                from,
                "refused a node: another dcd has this name, {first}; if both are to run, one must {rename}"
            );
        }
        why
    }

    fn existing_node_connection(&self, name: &str) -> Option<ConnectionId> {
        let node = self.core.nodes().node_by_name(name);
        node.and_then(|node| self.node_connections.get(&node)).or_else(|| self.registering.get(name)).copied()
    }

    /// Sends a newly accepted node its id, the lease terms and the trusted keys.
    pub(super) fn send_welcome(&mut self, name: &str, node: NodeId) {
        let Some(connection) = self.registering.get(name).copied() else { return };
        let Some(it) = self.connections.get_mut(connection) else { return };
        let PeerKind::Registering(side) = it.peer_kind.clone() else { return };
        let keys = side.keys_digest;
        it.peer_kind = PeerKind::Node(node, side);
        self.node_connections.insert(node, connection);
        let message = dc_model::cluster::ToNode::Welcome {
            epoch: self.journal.epoch(),
            node,
            lease_ms: self.settings.lease_ms(),
            heartbeat_ms: self.settings.heartbeat_ms(),
        };
        self.send_to_node(node, &message);
        if self.protocol_version(connection) >= dc_model::VERSION_6 {
            self.send_to_node(node, &dc_model::cluster::ToNode::Terms(self.settings.core.lease_terms));
        }
        self.send_keys(node, keys);
    }

    pub(super) fn protocol_version(&mut self, connection: ConnectionId) -> u16 {
        self.connections
            .get_mut(connection)
            .and_then(|it| it.conn.session().peer_versions())
            .map_or(0, |theirs| theirs.newest)
    }

    /// Sends a message to a node, if it is connected.
    pub(super) fn send_to_node(&mut self, node: NodeId, message: &dc_model::cluster::ToNode) {
        let Some(connection) = self.node_connections.get(&node).copied() else { return };
        if self.connections.send(connection, message.kind(), message.body(), clock::now()).is_err() {
            self.close_later(connection, "the node is too far behind; it must register again");
        }
    }
}

/// Decodes a starter's report, which must fill the frame.
fn decode_starter_report(frame: &[u8]) -> Result<FromStarter, String> {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let report = match buffer.next_frame().map_err(|error| error.to_string())? {
        Some((kind, body)) => FromStarter::decode(kind, body).map_err(|error| error.to_string())?,
        None => return Err("the frame is truncated".to_owned()),
    };
    if buffer.has_partial_frame() { Err("extra bytes follow the frame".to_owned()) } else { Ok(report) }
}
