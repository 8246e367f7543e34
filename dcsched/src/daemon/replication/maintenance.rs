//! The leader's maintenance thread: reads the members' reports, deletes the log entries that all members have, and
//! compacts etcd's history. It ends with the leadership.

use super::compaction::HistoryCompactor;
use super::leader::FailoverLeader;
use super::log::{EtcdLogError, EtcdLogOverview};
use super::member::FailoverMember;
use crate::daemon::clock;
use dc_config::CompactionPolicy;
use dcsched_core::failover::{self, LeaderTerm, LogRetentionLimits};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tracing::{debug, info, warn};

struct LogMaintainer {
    member: FailoverMember,
    leader: Arc<FailoverLeader>,
    compactor: HistoryCompactor,
    /// The warnings about fail-over members that were logged and still apply.
    logged: BTreeSet<String>,
}

pub fn start_maintenance_thread(
    member: FailoverMember,
    leader: Arc<FailoverLeader>,
    compact: CompactionPolicy,
) -> std::io::Result<()> {
    let mut maintainer =
        LogMaintainer { member, leader, compactor: HistoryCompactor::new(compact), logged: BTreeSet::new() };
    let run = move || {
        loop {
            // Also before the first round: the standbys report to a new leader meanwhile.
            std::thread::sleep(Duration::from_nanos(maintainer.member.timing.heartbeat_ns()));
            if maintainer.leader.status().lost_reason.is_some() {
                return;
            }
            if let Err(error) = maintainer.run_once() {
                debug!("the members are not read: {error}");
            }
        }
    };
    std::thread::Builder::new().name("dc-keeper".into()).spawn(run).map(drop)
}

impl LogMaintainer {
    fn run_once(&mut self) -> Result<(), EtcdLogError> {
        // Recovering a million jobs may take longer than the takeover time, so commit meanwhile. The event loop learns
        // of a failure.
        if !self.leader.status().is_loop_running {
            let _ = self.leader.commit(Vec::new(), LeaderTerm::Held);
        }
        self.member.reload_config_if_due();
        if let Ok(mut log) = self.leader.log.try_lock() {
            log.etcd.set_endpoints(self.member.log.etcd.endpoints().to_vec());
        }
        let own = self.leader.status().head.clone();
        self.member.publish_report(own.end, own.end.tick, 0)?;
        let EtcdLogOverview { head, reports, steps, revision } = self.member.log.read_overview()?;
        let Some(head) = head.filter(|head| head.run_id == own.run_id && head.term == LeaderTerm::Held)
        else {
            return Ok(());
        };
        let members = failover::member_statuses(&head, &reports);
        let retention = failover::plan_log_retention(LogRetentionLimits::DEFAULT, &head, &reports, &steps);
        self.log_members(&members, retention.blocked_by.as_deref());
        {
            let status = &mut *self.leader.status();
            let before = match retention.steps.first() {
                Some(step) => step.bytes.saturating_sub(LogRetentionLimits::DEFAULT.step_bytes),
                None => 0,
            };
            status.kept_bytes = head.end.bytes.saturating_sub(before);
            status.members = members;
            status.blocked_by = retention.blocked_by;
        }
        if retention.steps != steps {
            self.member.log.trim(&steps, &retention.steps, retention.delete_through)?;
        }
        self.compactor.maybe_compact(&mut self.member.log, revision, clock::ns_since_boot())
    }

    fn log_members(
        &mut self,
        members: &[dc_model::cluster::query::members::FailoverMemberRow],
        blocked_by: Option<&str>,
    ) {
        let lost =
            members.iter().filter(|it| it.is_lost).map(|it| format!("member {} does not report", it.name));
        let differing = members.iter().filter(|it| it.has_other_settings && !it.is_lost);
        let differing = differing.map(|it| format!("member {} has another dc.toml or time zone", it.name));
        let lines: BTreeSet<_> =
            lost.chain(differing).chain(blocked_by.map(super::lagging_standby_message)).collect();
        lines.difference(&self.logged).for_each(|line| warn!("{line}"));
        self.logged.difference(&lines).for_each(|line| info!("over: {line}"));
        self.logged = lines;
    }
}
