//! The daemon's duties as fail-over leader: it pauses without a lease, journals the key files, and hands the leadership
//! over.

use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::{JournalBackpressure, SchedulerJournal};
use crate::daemon::net::connections::{ConnectionId, Connections};
use crate::daemon::replication::keys::{KEY_FILE_CHANGE_RECORD_TYPE, ReplicatedKeyFiles};
use crate::daemon::replication::leader::FailoverLeader;
use dc_model::Tick;
use dc_model::cluster::query::members::FailoverMemberRow;
use dc_net::{JoinGrant, JoinRefusal};
use dc_sys::files::escaped;
use dcsched_core::cluster::{Cluster, NodeId};
use dcsched_core::failover::{
    IsolationDetector, IsolationVerdict, LeaderTerm, ready_successors, successor_with_disk_space,
};
use std::collections::VecDeque;
use std::sync::Arc;
use tracing::warn;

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
        Self {
            leader,
            keys,
            previous_leader,
            node_reachability: IsolationDetector::default(),
            last_commit_request: 0,
            last_fitness_check: 0,
            deferred_joins: VecDeque::new(),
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
        let to = self.hand_over.as_ref().map(|hand_over| hand_over.to.clone()).unwrap_or_default();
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

    /// Blocks until the leader's lease is valid, since without it another head could have taken over.
    pub(super) fn ensure_lease(&mut self, journal: &mut SchedulerJournal) -> Result<(), DaemonError> {
        let now = clock::ns_since_boot();
        let is_valid = {
            let status = &mut *self.leader.status();
            status.is_loop_running = true;
            status.lease.is_valid(now)
        };
        if !is_valid || self.heartbeat_due() <= now {
            self.last_commit_request = now;
            journal.send_heartbeat();
        }
        self.leader.wait_for_lease().map_err(DaemonError::StepsDown)?;
        if !is_valid {
            let paused_ms = (clock::ns_since_boot() - now) / 1_000_000;
            warn!("was paused for {paused_ms} ms until etcd confirmed a commit");
        }
        Ok(())
    }

    /// When [`Self::ensure_lease`] must next be called, as a scheduler tick.
    pub(super) fn lease_check_due(&self) -> Tick {
        let due = self.heartbeat_due();
        clock::now() + due.saturating_sub(clock::ns_since_boot())
    }

    /// Hands the leadership over if this host's disk is full or most nodes are silent.
    pub(super) fn hand_over_if_unfit(
        &mut self,
        core: &Cluster,
        journal: &SchedulerJournal,
        is_connected: impl Fn(NodeId) -> bool,
    ) {
        let timing = self.leader.timing;
        let since_boot = clock::ns_since_boot();
        if self.is_handing_over() || since_boot < self.last_fitness_check + timing.heartbeat_ns() / 2 {
            return;
        }
        self.last_fitness_check = since_boot;
        if journal.is_full()
            && let Some(next) = successor_with_disk_space(&self.leader.status().members, timing)
        {
            self.hand_over =
                Some(PendingHandOver { to: next.name.clone(), why: "since its own disk is full" });
        } else if journal.backpressure() != JournalBackpressure::All {
            self.hand_over_if_nodes_silent(core, journal.position_at_start().run, is_connected);
        }
    }

    fn hand_over_if_nodes_silent(
        &mut self,
        core: &Cluster,
        started: Tick,
        is_connected: impl Fn(NodeId) -> bool,
    ) {
        let timing = self.leader.timing;
        let since_boot = clock::ns_since_boot();
        let now = clock::now();
        let mut heard = 0;
        let mut silent = 0;
        for node in core.tables().all_nodes() {
            // A node that has closed its connection could reach this host.
            let (_, Some(last_heard)) = node.heartbeats() else { continue };
            if IsolationDetector::is_node_silent(timing, now.saturating_sub(last_heard), true) {
                silent += 1;
            } else {
                heard += 1;
            }
        }
        if IsolationDetector::is_node_silent(timing, now.saturating_sub(started), false) {
            silent += core.tables().unreported_nodes().iter().filter(|node| !is_connected(**node)).count();
        }
        let status = &mut *self.leader.status();
        let ready = ready_successors(&status.members, timing).into_iter().map(|member| member.name.as_str());
        match self.node_reachability.on_node_counts(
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
                self.hand_over = Some(PendingHandOver { to, why: "since most nodes are silent" });
            }
        }
    }

    /// Journals changes of the files of peers and tokens.
    pub(super) fn journal_key_changes(&mut self, journal: &mut SchedulerJournal) -> Result<(), DaemonError> {
        for payload in self.keys.take_changes() {
            journal.append_aux_record((KEY_FILE_CHANGE_RECORD_TYPE, payload))?;
        }
        Ok(())
    }

    /// Replies to a join request once the new key is committed, so that every later leader has it.
    pub(super) fn reply_to_join(
        &mut self,
        connections: &mut Connections,
        journal: &mut SchedulerJournal,
        connection: ConnectionId,
        answer: Result<JoinGrant, JoinRefusal>,
    ) -> Result<(), DaemonError> {
        self.journal_key_changes(journal)?;
        self.deferred_joins.push_back((journal.last_appended_record(), connection, answer));
        self.send_durable_join_replies(connections, journal);
        Ok(())
    }

    pub(super) fn send_durable_join_replies(
        &mut self,
        connections: &mut Connections,
        journal: &SchedulerJournal,
    ) {
        while matches!(self.deferred_joins.front(), Some((mark, ..)) if journal.is_durable(*mark))
            && let Some((_, connection, answer)) = self.deferred_joins.pop_front()
        {
            connections.send_join_reply(connection, &answer);
        }
    }

    /// The fail-over members. Empty until etcd has been read.
    pub(super) fn members(&self) -> Vec<FailoverMemberRow> {
        self.leader.status().members.clone()
    }

    /// The previous leader, if it was another member.
    pub(super) fn previous_leader(&self) -> Option<&str> {
        self.previous_leader.as_deref()
    }

    /// Why new jobs are refused, if a lagging standby has filled the etcd log.
    pub(super) fn etcd_log_full_reason(&self) -> Option<String> {
        self.leader.status().blocked_by.as_deref().map(crate::daemon::replication::lagging_standby_message)
    }

    /// Starts a hand-over to `to`, or to any ready standby if it is empty. Returns the next leader's name.
    pub(super) fn start_hand_over(&mut self, to: &str) -> Result<String, String> {
        let members = self.members();
        let named = members.iter().find(|member| member.name == to);
        if matches!(named, Some(member) if member.is_leader) {
            return Ok(to.to_owned());
        }
        let ready = ready_successors(&members, self.leader.timing);
        let Some(next) = ready.iter().find(|member| to.is_empty() || member.name == to) else {
            return Err(match named {
                Some(_) => format!("{to} is lost or has not caught up: see dcctl members"),
                None if to.is_empty() => "no standby has caught up: see dcctl members".to_owned(),
                None => format!("no member is called {}: see dcctl members", escaped(to)),
            });
        };
        self.hand_over = Some(PendingHandOver { to: next.name.clone(), why: "as an operator has asked" });
        Ok(next.name.clone())
    }
}
