//! The conditions of dc-alarms(7), from the core's views and what hosts report. The metrics use the same facts.

use super::AlarmCheck;
use crate::daemon::clock;
use crate::daemon::clock_skew::{ClockSkewMonitor, format_clock_skew};
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::leadership::DaemonLeadership;
use crate::daemon::nodes::NodeLinks;
use crate::daemon::providers::NodeProviders;
use crate::daemon::settings::duration_ns;
use dc_model::TimeSpec;
use dc_model::cluster::NodeState;
use dc_model::cluster::query::members::{FailoverMemberRow, HeadHostStatus};
use dcsched_core::alarm::{AlarmCondition, AlarmKey, HealthFinding};
use dcsched_core::cluster::find_stuck_job;
use dcsched_core::cluster::{Cluster, NodeView};
use dcsched_core::wall_clock::CLOCK_TOLERANCE_NS;
use std::collections::BTreeMap;

/// A disk's alarm ends this many percent below its threshold.
const DISK_HYSTERESIS_PERCENT: u64 = 5;
/// The name that an alarm gives as its subject when its condition concerns no single host.
const CLUSTER_SUBJECT: &str = "cluster";
/// How far a fail-over member's clock may be ahead, in seconds. A backup dated further in the future is ignored.
const CLOCK_SKEW_MAX_S: u64 = 300;
const BACKUP_LAG_MS_MAX: u64 = 60_000;

fn timespec_from_seconds(s: u64) -> TimeSpec {
    TimeSpec { ms: s.saturating_mul(1000) }
}

/// Evaluates the disk alarm. A `percent` of 0 means unknown.
fn check_disk_usage(limits: &dc_config::AlarmSettings, percent: u8, what: &str) -> Option<HealthFinding> {
    if percent == 0 {
        return Some(HealthFinding::Unclear);
    }
    let good_below = limits.disk_percent.saturating_sub(DISK_HYSTERESIS_PERCENT);
    HealthFinding::from_thresholds(percent.into(), good_below, limits.disk_percent, || {
        format!("the disk of {what} is {percent}% full")
    })
}

/// Evaluates the clock alarm. `ahead_ns` is `None` if unknown.
fn check_clock_error(ahead_ns: Option<i64>) -> Option<HealthFinding> {
    let Some(ns) = ahead_ns else { return Some(HealthFinding::Unclear) };
    HealthFinding::from_thresholds(ns.unsigned_abs(), CLOCK_TOLERANCE_NS / 2, CLOCK_TOLERANCE_NS + 1, || {
        format!("its clock is {} the cluster's time: see timedatectl there", format_clock_skew(ns))
    })
}

/// The name that alarms and metrics give this head.
pub fn leader_name(members: &[FailoverMemberRow]) -> &str {
    match members.iter().find(|member| member.is_leader) {
        Some(leader) => &leader.name,
        None => "scheduler",
    }
}

/// What the conditions of the alarms are read from.
pub struct HealthView<'a> {
    pub core: &'a Cluster,
    pub journal: &'a SchedulerJournal,
    pub links: &'a NodeLinks,
    pub providers: &'a NodeProviders,
    pub clocks: &'a ClockSkewMonitor,
    pub leadership: Option<&'a DaemonLeadership>,
    /// The disks and the last backup of this head.
    pub host: HeadHostStatus,
}

impl HealthView<'_> {
    /// The fail-over members. Empty without fail-over, and until etcd has been read.
    pub fn failover_members(&self) -> Vec<FailoverMemberRow> {
        self.leadership.map(DaemonLeadership::members).unwrap_or_default()
    }
    /// The nodes that no provider supplies. Providers' nodes come and go by design.
    pub fn permanent_nodes(&self) -> impl Iterator<Item = NodeView<'_>> {
        self.core.tables().all_nodes().filter(|node| !self.providers.supplies_node(node.name()))
    }

    /// Whether a node is lost without being drained, switched off, rebooted or in maintenance.
    pub fn is_unexpectedly_lost(&self, node: &NodeView<'_>) -> bool {
        node.state == NodeState::Lost
            && node.drain_reason().is_none()
            && self.core.tables().shown_node_state(node.id).is_none()
            && !self.core.tables().is_in_maintenance(node.id, clock::now())
    }

    /// How full a connected node's spool is; 0: unknown.
    pub fn spool_percent(&self, node: &NodeView<'_>) -> u8 {
        match self.links.facts(node.id) {
            Some(facts) if node.is_connected() => facts.spool_percent,
            _ => 0,
        }
    }

    /// Returns the time of the last successful backup on any head, in seconds since 1970; 0 if none is known.
    pub fn last_backup_s(&self) -> u64 {
        let latest = clock::unix_ms() / 1000 + CLOCK_SKEW_MAX_S;
        let known = [self.journal.aux_state().alarms.backup.taken_s, self.host.backup_s];
        // A backup of a member that is far behind has an old state.
        let current = self.failover_members().into_iter().filter(|member| member.lag_ms <= BACKUP_LAG_MS_MAX);
        current
            .map(|member| member.host.backup_s)
            .chain(known)
            .filter(|taken_s| *taken_s <= latest)
            .max()
            .unwrap_or(0)
    }

    pub fn evaluate_alarm_conditions(
        &self,
        limits: &dc_config::AlarmSettings,
        check: &AlarmCheck,
    ) -> BTreeMap<AlarmKey, HealthFinding> {
        let members = &check.members;
        let mut all = BTreeMap::new();
        let mut add = |condition, subject: &dyn std::fmt::Display, finding: Option<HealthFinding>| {
            all.extend(finding.map(|finding| ((condition, subject.to_string()), finding)));
        };
        let errors = self.clocks.clock_errors(self.core);
        for node in self.permanent_nodes() {
            let ahead_ns = errors.as_ref().map(|errors| errors.nodes_ns.get(&node.id).copied().unwrap_or(0));
            add(
                AlarmCondition::ClockWrong,
                &format_args!("{}:node", node.name()),
                check_clock_error(ahead_ns),
            );
            let lost = if self.is_unexpectedly_lost(&node) {
                Some(HealthFinding::Bad("its lease has ended".to_owned()))
            } else if node.is_connected() {
                None
            } else {
                Some(HealthFinding::Unclear)
            };
            add(AlarmCondition::NodeLost, &node.name(), lost);
            let reason = node
                .drain_reason()
                .map(|reason| if reason.is_empty() { "no reason was given" } else { reason });
            add(
                AlarmCondition::NodeDrained,
                &node.name(),
                reason.map(|reason| HealthFinding::Bad(reason.to_owned())),
            );
            let spool = check_disk_usage(limits, self.spool_percent(&node), "its jobs' files");
            add(AlarmCondition::DiskFull, &format_args!("{}:spool", node.name()), spool);
        }
        let leader = leader_name(members);
        let mut hosts = vec![(leader, self.host)];
        add(
            AlarmCondition::ClockWrong,
            &leader,
            check_clock_error(errors.as_ref().map(|errors| errors.host_ns)),
        );
        for member in members.iter().filter(|member| !member.is_leader) {
            let limit_ms = duration_ns(limits.standby_lag) / 1_000_000;
            let text = || {
                let how = if member.is_lost { "is lost" } else { "follows slowly" };
                format!(
                    "it {how}: its state is {} old, and lacks {} records",
                    timespec_from_seconds(member.lag_ms / 1000),
                    member.records_behind
                )
            };
            add(
                AlarmCondition::StandbyLags,
                &member.name,
                HealthFinding::from_thresholds(member.lag_ms, limit_ms / 2, limit_ms, text),
            );
            let of_date_ns = member.host.clock_ahead_s.saturating_mul(1_000_000_000);
            let ahead_ns = errors
                .as_ref()
                .filter(|_| !member.is_lost)
                .map(|errors| errors.date_ns.saturating_add(of_date_ns));
            add(AlarmCondition::ClockWrong, &member.name, check_clock_error(ahead_ns));
            hosts.push((&member.name, if member.is_lost { HeadHostStatus::default() } else { member.host }));
        }
        for (name, host) in hosts {
            add(
                AlarmCondition::DiskFull,
                &format_args!("{name}:state"),
                check_disk_usage(limits, host.state_percent, "the journal"),
            );
            add(
                AlarmCondition::DiskFull,
                &format_args!("{name}:books"),
                check_disk_usage(limits, host.accounting_percent, "the accounting database"),
            );
        }
        if !check.is_takeover_handled
            && let Some(previous) = self.leadership.and_then(DaemonLeadership::previous_leader)
        {
            add(
                AlarmCondition::NewLeader,
                &leader,
                Some(HealthFinding::Bad(format!("it has taken over from {previous}"))),
            );
        }
        add(AlarmCondition::BackupOld, &CLUSTER_SUBJECT, self.check_backup_age(limits.backup_age.as_secs()));
        add(
            AlarmCondition::IdleCores,
            &CLUSTER_SUBJECT,
            self.check_idle_cores(duration_ns(limits.idle_wait)),
        );
        all
    }

    fn check_backup_age(&self, limit_s: u64) -> Option<HealthFinding> {
        let backup = self.journal.aux_state().alarms.backup;
        let since_s = if backup.taken_s > 0 { backup.taken_s } else { backup.watched_s };
        let age_s = (clock::unix_ms() / 1000).saturating_sub(since_s);
        if limit_s == 0 || age_s <= limit_s {
            return None;
        }
        Some(HealthFinding::Bad(match backup.taken_s {
            0 => "no backup has succeeded: see journalctl -u dcsched-backup".to_owned(),
            _ => format!(
                "the last good backup is {} old: see journalctl -u dcsched-backup",
                timespec_from_seconds(age_s)
            ),
        }))
    }

    fn check_idle_cores(&self, limit_ns: u64) -> Option<HealthFinding> {
        if limit_ns == 0 {
            return None;
        }
        // After a restart, the nodes that have not reported yet make any job look stuck, and no core idle.
        if !self.core.tables().unreported_nodes().is_empty() {
            return Some(HealthFinding::Unclear);
        }
        let stuck = find_stuck_job(self.core.tables(), clock::now())?;
        HealthFinding::from_thresholds(stuck.waited_ns, 0, limit_ns, || {
            let job = stuck.job;
            let waited = timespec_from_seconds(stuck.waited_ns / 1_000_000_000);
            format!(
                "job {job} has waited for {waited} beside {} idle cores: {}",
                stuck.idle_cores,
                self.core.status().pending_reason_text(job)
            )
        })
    }
}
