//! The conditions of dc-alarms(7), from the core's views and what hosts report. The metrics use the same facts.

use super::super::clocks::error_text;
use super::super::settings::ns;
use super::super::{Daemon, clock};
use dc_model::TimeSpec;
use dc_model::cluster::NodeState;
use dc_model::cluster::members::{HostFacts, Member};
use dcsched_core::alarm::{Condition, Finding, Key};
use dcsched_core::cluster::NodeView;
use dcsched_core::date::TOLERANCE_NS;
use std::collections::BTreeMap;

/// A disk's alarm ends this many percent below its threshold.
const DISK_MARGIN: u64 = 5;
/// The subject of conditions that concern no single host.
const CLUSTER: &str = "cluster";
/// How far a member's clock may be ahead; a later backup is ignored.
const CLOCKS_APART_S: u64 = 300;
const BACKUP_LAG_MS_MAX: u64 = 60_000;

fn seconds(s: u64) -> TimeSpec {
    TimeSpec { ms: s.saturating_mul(1000) }
}

/// Evaluates the disk alarm. A `percent` of 0 means unknown.
fn disk(limits: &dc_config::Alarms, percent: u8, what: &str) -> Option<Finding> {
    if percent == 0 {
        return Some(Finding::Unclear);
    }
    let good_below = limits.disk_percent.saturating_sub(DISK_MARGIN);
    Finding::of(percent.into(), good_below, limits.disk_percent, || {
        format!("the disk of {what} is {percent}% full")
    })
}

/// Evaluates the clock alarm. `ahead_ns` is `None` if unknown.
fn wrong_clock(ahead_ns: Option<i64>) -> Option<Finding> {
    let Some(ns) = ahead_ns else { return Some(Finding::Unclear) };
    Finding::of(ns.unsigned_abs(), TOLERANCE_NS / 2, TOLERANCE_NS + 1, || {
        format!("its clock is {} the cluster's time: see timedatectl there", error_text(ns))
    })
}

impl Daemon {
    /// The nodes that no provider supplies. Providers' nodes come and go by design.
    pub(in crate::daemon) fn own_nodes(&self) -> impl Iterator<Item = NodeView<'_>> {
        self.core.nodes().filter(|node| !self.providers.supplies(node.name()))
    }

    /// Whether a node is lost without being drained or in maintenance, when it may be switched off.
    pub(in crate::daemon) fn is_missed(&self, node: &NodeView<'_>) -> bool {
        node.state == NodeState::Lost
            && node.drained().is_none()
            && !self.core.is_in_maintenance(node.id, clock::now())
    }

    /// How full a connected node's spool is; 0: unknown.
    pub(in crate::daemon) fn spool_percent(&self, node: &NodeView<'_>) -> u8 {
        self.facts.get(&node.id).filter(|_| node.is_connected()).map_or(0, |facts| facts.spool_percent)
    }

    pub(in crate::daemon) fn own_host(&self) -> HostFacts {
        let watch = || crate::own_host::watch(&self.settings.state, &self.settings.books);
        self.alarms.own_host.get_or_init(watch).get().unwrap_or_default()
    }

    /// The last good backup on any member, in seconds since 1970; 0: none is known.
    pub(in crate::daemon) fn last_backup_s(&self) -> u64 {
        let latest = clock::unix_ms() / 1000 + CLOCKS_APART_S;
        let known = [self.noted.raised.backup.taken_s, self.own_host().backup_s];
        // A backup of a member that is far behind has an old state.
        let current = self.members().into_iter().filter(|member| member.lag_ms <= BACKUP_LAG_MS_MAX);
        current
            .map(|member| member.host.backup_s)
            .chain(known)
            .filter(|taken_s| *taken_s <= latest)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn findings(&self, limits: &dc_config::Alarms, members: &[Member]) -> BTreeMap<Key, Finding> {
        let mut all = BTreeMap::new();
        let mut add = |condition, subject: &dyn std::fmt::Display, finding: Option<Finding>| {
            all.extend(finding.map(|finding| ((condition, subject.to_string()), finding)));
        };
        let errors = self.clock_errors();
        for node in self.own_nodes() {
            let ahead_ns = errors.as_ref().map(|it| it.nodes_ns.get(&node.id).copied().unwrap_or(0));
            add(Condition::ClockWrong, &format_args!("{}:node", node.name()), wrong_clock(ahead_ns));
            let lost = match self.is_missed(&node) {
                true => Some(Finding::Bad("its lease has ended".to_owned())),
                false => (!node.is_connected()).then_some(Finding::Unclear),
            };
            add(Condition::NodeLost, &node.name(), lost);
            let reason =
                node.drained().map(|reason| if reason.is_empty() { "no reason was given" } else { reason });
            add(Condition::NodeDrained, &node.name(), reason.map(|reason| Finding::Bad(reason.to_owned())));
            let spool = disk(limits, self.spool_percent(&node), "its jobs' files");
            add(Condition::DiskFull, &format_args!("{}:spool", node.name()), spool);
        }
        let leader =
            members.iter().find(|member| member.is_leader).map_or("scheduler", |member| &member.name);
        let mut hosts = vec![(leader, self.own_host())];
        add(Condition::ClockWrong, &leader, wrong_clock(errors.as_ref().map(|it| it.own_ns)));
        for member in members.iter().filter(|member| !member.is_leader) {
            let limit_ms = ns(limits.standby_lag) / 1_000_000;
            let text = || {
                let how = if member.is_lost { "is lost" } else { "follows slowly" };
                format!(
                    "it {how}: its state is {} old, and lacks {} records",
                    seconds(member.lag_ms / 1000),
                    member.behind
                )
            };
            add(
                Condition::StandbyLags,
                &member.name,
                Finding::of(member.lag_ms, limit_ms / 2, limit_ms, text),
            );
            let of_date_ns = member.host.clock_ahead_s.saturating_mul(1_000_000_000);
            let ahead_ns =
                errors.as_ref().filter(|_| !member.is_lost).map(|it| it.date_ns.saturating_add(of_date_ns));
            add(Condition::ClockWrong, &member.name, wrong_clock(ahead_ns));
            hosts.push((&member.name, if member.is_lost { HostFacts::default() } else { member.host }));
        }
        for (name, host) in hosts {
            add(
                Condition::DiskFull,
                &format_args!("{name}:state"),
                disk(limits, host.state_percent, "the journal"),
            );
            add(
                Condition::DiskFull,
                &format_args!("{name}:books"),
                disk(limits, host.books_percent, "the books"),
            );
        }
        let previous = self.took_over_from().filter(|_| !self.alarms.is_takeover_noted);
        add(
            Condition::NewLeader,
            &leader,
            previous.map(|name| Finding::Bad(format!("it has taken over from {name}"))),
        );
        add(Condition::BackupOld, &CLUSTER, self.old_backup(limits.backup_age.as_secs()));
        add(Condition::IdleCores, &CLUSTER, self.idle_cores(ns(limits.idle_wait)));
        all
    }

    fn old_backup(&self, limit_s: u64) -> Option<Finding> {
        let backup = self.noted.raised.backup;
        let since_s = if backup.taken_s > 0 { backup.taken_s } else { backup.watched_s };
        let age_s = (clock::unix_ms() / 1000).saturating_sub(since_s);
        (limit_s > 0 && age_s > limit_s).then(|| {
            Finding::Bad(match backup.taken_s {
                0 => "no backup has succeeded: see journalctl -u dcsched-backup".to_owned(),
                _ => format!(
                    "the last good backup is {} old: see journalctl -u dcsched-backup",
                    seconds(age_s)
                ),
            })
        })
    }

    fn idle_cores(&self, limit_ns: u64) -> Option<Finding> {
        if limit_ns == 0 {
            return None;
        }
        // After a restart, the nodes that have not reported yet make any job look stuck, and no core idle.
        if !self.core.expected().is_empty() {
            return Some(Finding::Unclear);
        }
        let stuck = self.core.stuck(clock::now())?;
        Finding::of(stuck.waited_ns, 0, limit_ns, || {
            let (job, waited) = (stuck.job, seconds(stuck.waited_ns / 1_000_000_000));
            format!(
                "job {job} has waited for {waited} beside {} idle cores: {}",
                stuck.idle_cores,
                self.core.reason(job)
            )
        })
    }
}
