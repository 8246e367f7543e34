//! The daemon's duties as fail-over leader: it pauses without a lease, journals the key files, and hands the leadership
//! over.

use super::journal::JournalBackpressure;
use super::net::authorization::{Permission, Principal};
use super::net::connections::ConnectionId;
use super::{Daemon, DaemonError, clock};
use crate::failover::keys::{KEY_FILE_CHANGE_RECORD_TYPE, ReplicatedKeyFiles};
use crate::failover::leader::FailoverLeader;
use dc_model::Tick;
use dc_model::cluster::ToClient;
use dc_model::cluster::query::members::{FailoverMemberRow, FailoverRequest};
use dc_net::{JoinGrant, JoinRefusal};
use dc_sys::files::escaped;
use dcsched_core::failover::{
    IsolationDetector, IsolationVerdict, LeaderTerm, ready_successors, successor_with_disk_space,
};
use std::collections::VecDeque;
use std::sync::Arc;
use tracing::{info, warn};

/// A decision to hand the leadership to another member. It ends the event loop.
#[derive(Debug)]
struct PendingHandOver {
    to: String,
    why: &'static str,
}

#[derive(Debug)]
pub(crate) struct DaemonLeadership {
    leader: Arc<FailoverLeader>,
    keys: ReplicatedKeyFiles,
    /// The previous leader, if it was another member.
    previous_leader: Option<String>,
    node_reachability: IsolationDetector,
    /// When a commit to etcd was last requested, in ns since boot.
    last_commit_request: Tick,
    /// When a hand-over of the leadership was last considered, in ns since boot.
    last_fitness_check: Tick,
    /// Replies to join requests, each with the journal record that must be durable before it is sent.
    deferred_joins: VecDeque<(u64, ConnectionId, Result<JoinGrant, JoinRefusal>)>,
    hand_over: Option<PendingHandOver>,
}

impl DaemonLeadership {
    pub fn new(
        leader: Arc<FailoverLeader>,
        keys: ReplicatedKeyFiles,
        previous_leader: Option<String>,
    ) -> Self {
        let (node_reachability, deferred_joins) = Default::default();
        Self {
            leader,
            keys,
            previous_leader,
            node_reachability,
            last_commit_request: 0,
            last_fitness_check: 0,
            deferred_joins,
            hand_over: None,
        }
    }

    pub(super) fn on_shutdown_requested(&self) {
        self.leader.status().is_ending = true;
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.hand_over.is_some()
    }

    /// Lets a standby take over at once. The daemon must have stopped acting, and its store must be closed.
    pub(super) fn release_leadership(self) -> Result<(), DaemonError> {
        let to = self.hand_over.as_ref().map(|it| it.to.clone()).unwrap_or_default();
        if let Err(why) = self.leader.commit(Vec::new(), LeaderTerm::Released { to }) {
            warn!("the leadership is not released: {why}");
        }
        let Some(PendingHandOver { to, why }) = self.hand_over else { return Ok(()) };
        Err(DaemonError::StepsDown(format!("it hands over to {to}, {why}")))
    }

    /// Returns when the leader's next heartbeat commit to etcd is due, in ns since boot.
    fn heartbeat_due(&self) -> Tick {
        self.leader
            .status()
            .lease
            .next_heartbeat()
            .max(self.last_commit_request + self.leader.timing.heartbeat_ns() / 2)
    }

    pub(super) fn etcd_log_bytes(&self) -> u64 {
        self.leader.status().kept_bytes
    }
}

impl Daemon {
    /// Blocks until the leader's lease is valid, since without it another head could have taken over. Called before
    /// anything leaves the process.
    pub(super) fn ensure_leader_lease(&mut self) -> Result<(), DaemonError> {
        let Some(leading) = &mut self.leadership else { return Ok(()) };
        let now = clock::ns_since_boot();
        let holds = {
            let status = &mut *leading.leader.status();
            status.is_loop_running = true;
            status.lease.is_valid(now)
        };
        if !holds || leading.heartbeat_due() <= now {
            leading.last_commit_request = now;
            self.journal.send_heartbeat();
        }
        leading.leader.wait_for_lease().map_err(DaemonError::StepsDown)?;
        if !holds {
            warn!(
                "was paused for {} ms until etcd confirmed a commit",
                (clock::ns_since_boot() - now) / 1_000_000
            );
        }
        Ok(())
    }

    /// When [`Daemon::ensure_leader_lease`] must next be called, as a scheduler tick.
    pub(super) fn heartbeat_due(&self) -> Option<Tick> {
        let due = self.leadership.as_ref()?.heartbeat_due();
        Some(clock::now() + due.saturating_sub(clock::ns_since_boot()))
    }

    /// Hands the leadership over if this host's disk is full or most nodes are silent.
    pub(super) fn hand_over_if_unfit(&mut self) {
        let Some(leading) = self.leadership.as_mut().filter(|it| !it.is_handing_over()) else { return };
        let (timing, since_boot) = (leading.leader.timing, clock::ns_since_boot());
        if since_boot < leading.last_fitness_check + timing.heartbeat_ns() / 2 {
            return;
        }
        leading.last_fitness_check = since_boot;
        if self.journal.is_full()
            && let Some(next) = successor_with_disk_space(&leading.leader.status().members, timing)
        {
            leading.hand_over =
                Some(PendingHandOver { to: next.name.clone(), why: "since its own disk is full" });
        } else if self.journal.backpressure() != JournalBackpressure::All {
            self.hand_over_if_nodes_silent();
        }
    }

    fn hand_over_if_nodes_silent(&mut self) {
        let Some(leading) = &mut self.leadership else { return };
        let (timing, since_boot, now) = (leading.leader.timing, clock::ns_since_boot(), clock::now());
        let (mut heard, mut silent) = (0, 0);
        // A node that has closed its connection could reach this host.
        for at in self.core.nodes().all().filter_map(|node| node.heartbeats().1) {
            let is_silent = IsolationDetector::is_node_silent(timing, now.saturating_sub(at), true);
            *(if is_silent { &mut silent } else { &mut heard }) += 1;
        }
        if IsolationDetector::is_node_silent(
            timing,
            now.saturating_sub(self.journal.position_at_start().run),
            false,
        ) {
            silent += self
                .core
                .nodes()
                .unreported_nodes()
                .iter()
                .filter(|node| !self.node_connections.contains_key(node))
                .count();
        }
        let status = &mut *leading.leader.status();
        let ready = ready_successors(&status.members, timing).into_iter().map(|it| it.name.as_str());
        match leading.node_reachability.on_node_counts(
            since_boot,
            timing,
            (heard, silent),
            &status.deaf_members,
            ready,
        ) {
            IsolationVerdict::Stay => {}
            IsolationVerdict::ClearIsolated => status.deaf_members.clear(),
            IsolationVerdict::HandOver(to) => {
                if !status.deaf_members.contains(&status.head.member) {
                    status.deaf_members.push(status.head.member.clone());
                }
                leading.hand_over = Some(PendingHandOver { to, why: "since most nodes are silent" });
            }
        }
    }

    /// Journals changes of the files of peers and tokens.
    pub(super) fn journal_key_changes(&mut self) -> Result<(), DaemonError> {
        let payloads = self.leadership.as_mut().map(|it| it.keys.take_changes()).unwrap_or_default();
        payloads
            .into_iter()
            .try_for_each(|payload| self.append_aux_record((KEY_FILE_CHANGE_RECORD_TYPE, payload)))
    }

    /// Replies to a request that changed the trusted keys, once the change is committed, so that every later leader has
    /// it.
    pub(super) fn reply_after_key_replication(
        &mut self,
        connection: ConnectionId,
        answer: &ToClient,
    ) -> Result<(), DaemonError> {
        self.journal_key_changes()?;
        if self.leadership.is_some() {
            self.reply_when_durable(connection, answer)
        } else {
            self.send_to_client(connection, answer)
        }
        Ok(())
    }

    /// Replies to a join request once the new key is committed, so that every later leader has it.
    pub(super) fn reply_to_join(
        &mut self,
        connection: ConnectionId,
        answer: Result<JoinGrant, JoinRefusal>,
    ) -> Result<(), DaemonError> {
        self.journal_key_changes()?;
        match &mut self.leadership {
            Some(leading) => {
                leading.deferred_joins.push_back((self.journal.last_appended_record(), connection, answer))
            }
            None => self.send_join_reply(connection, &answer),
        }
        self.send_durable_join_replies();
        Ok(())
    }

    pub(super) fn send_durable_join_replies(&mut self) {
        while let Some(joins) = self.leadership.as_mut().map(|it| &mut it.deferred_joins)
            && joins.front().is_some_and(|(mark, ..)| self.journal.is_durable(*mark))
            && let Some((_, connection, answer)) = joins.pop_front()
        {
            self.send_join_reply(connection, &answer);
        }
    }

    fn send_join_reply(&mut self, connection: ConnectionId, answer: &Result<JoinGrant, JoinRefusal>) {
        if let Some(it) = self.connections.get_mut(connection) {
            it.conn.session().answer_join(answer.as_ref().map_err(|refused| *refused));
        }
    }

    /// The fail-over members. Empty without fail-over, and until etcd has been read.
    pub(super) fn failover_members(&self) -> Vec<FailoverMemberRow> {
        self.leadership.as_ref().map(|it| it.leader.status().members.clone()).unwrap_or_default()
    }

    /// The previous leader, if it was another member.
    pub(super) fn previous_leader(&self) -> Option<&str> {
        self.leadership.as_ref()?.previous_leader.as_deref()
    }

    /// Why new jobs are refused, if a lagging standby has filled the etcd log.
    pub(super) fn etcd_log_full_reason(&self) -> Option<String> {
        self.leadership
            .as_ref()?
            .leader
            .status()
            .blocked_by
            .as_deref()
            .map(crate::failover::lagging_standby_message)
    }

    pub(super) fn on_failover_request(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        order: FailoverRequest,
    ) -> Result<(), DaemonError> {
        let verb =
            if order == FailoverRequest::List { Permission::List } else { Permission::ControlFailover };
        if !self.authorize_or_refuse(connection, principal, request, verb, None) {
            return Ok(());
        }
        if self.leadership.is_none() {
            self.refuse_request(
                connection,
                request,
                "this cluster has a single scheduler: see dc-failover(7)",
            );
            return Ok(());
        }
        let members = self.failover_members();
        match order {
            FailoverRequest::List => self.send_to_client(connection, &ToClient::Members { request, members }),
            FailoverRequest::ShareKeys => self
                .reply_after_key_replication(connection, &ToClient::Text { request, text: String::new() })?,
            FailoverRequest::HandOver { to } => match self.start_leadership_hand_over(&members, &to) {
                Ok(text) => {
                    info!(uid = principal.uid(), "hand-over to {text}");
                    self.send_to_client(connection, &ToClient::Text { request, text });
                }
                Err(why) => self.refuse_request(connection, request, &why),
            },
        }
        Ok(())
    }

    /// Starts a hand-over to `to`, or to any ready standby if it is empty. Returns the next leader's name.
    fn start_leadership_hand_over(
        &mut self,
        members: &[FailoverMemberRow],
        to: &str,
    ) -> Result<String, String> {
        let Some(leading) = &mut self.leadership else { return Ok(String::new()) };
        let named = members.iter().find(|it| it.name == to);
        if named.is_some_and(|it| it.is_leader) {
            return Ok(to.to_owned());
        }
        let ready = ready_successors(members, leading.leader.timing);
        let Some(next) = ready.iter().find(|it| to.is_empty() || it.name == to) else {
            return Err(match named {
                Some(_) => format!("{to} is lost or has not caught up: see dcctl members"),
                None if to.is_empty() => "no standby has caught up: see dcctl members".to_owned(),
                None => format!("no member is called {}: see dcctl members", escaped(to)),
            });
        };
        leading.hand_over = Some(PendingHandOver { to: next.name.clone(), why: "as an operator has asked" });
        Ok(next.name.clone())
    }
}
