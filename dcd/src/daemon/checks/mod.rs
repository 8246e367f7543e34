//! The checks for which this node drains itself, and when it may resume. docs/design/node-states.md has the table.

mod file_systems;
mod unkillable;

pub use file_systems::{FileSystemProbeResult, disk_failure};

use super::{NodeDaemon, WorkerMessage};
use dc_model::cluster::{FromNode, NodeCheck};
use file_systems::FileSystemProbes;
use std::collections::BTreeMap;
use tracing::{info, warn};
use unkillable::UnkillableProcesses;

/// A check that still fails is reported again after this time at most, in ns: an operator may have resumed the node.
const ROUND_INTERVAL_NS_MAX: u64 = 30_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum HealthCheckState {
    #[default]
    NeverRun,
    Running {
        is_first: bool,
    },
    Ended {
        at_ns: u64,
    },
}

#[derive(Default, Debug)]
pub struct NodeChecks {
    health: HealthCheckState,
    health_failure: Option<String>,
    file_systems: FileSystemProbes,
    pub unkillable: UnkillableProcesses,
    /// The failures reported to the connected scheduler, each with the time of its next report.
    reported: BTreeMap<NodeCheck, u64>,
    /// The `health_resume` of the last report that all checks pass.
    reported_pass: Option<bool>,
}

impl NodeChecks {
    pub fn on_welcome(&mut self, now: u64) {
        (self.reported, self.reported_pass) = Default::default();
        self.unkillable.on_welcome(now);
    }

    pub fn on_health_check_ended(&mut self, ended: Result<(), String>, now: u64) {
        (self.health, self.health_failure) = (HealthCheckState::Ended { at_ns: now }, ended.err());
        self.reported.remove(&NodeCheck::Health);
    }

    pub fn on_probed(&mut self, result: FileSystemProbeResult, now: u64) {
        self.file_systems.on_probed(result, now);
    }

    /// Probes the disks after a failure that they may have caused. Returns the message that drains the node.
    pub fn check_disks(&mut self, now: u64) -> Option<FromNode> {
        // This message, or a prolog's failure, may drain the node for a fault that is over before the next round.
        self.reported_pass = None;
        let (check, detail) = self.file_systems.probe_disks_now(now)?;
        let reason = check.drain_reason(&detail);
        if self.reported.insert(check, now + ROUND_INTERVAL_NS_MAX).is_none() {
            warn!("{reason}");
        }
        Some(FromNode::Unhealthy { reason })
    }
}

impl super::NodeSystem {
    fn check_interval_ns(&self) -> u64 {
        let configured_ns = self.settings.hooks.health_interval_ms.saturating_mul(1_000_000);
        if configured_ns == 0 { ROUND_INTERVAL_NS_MAX } else { configured_ns.min(ROUND_INTERVAL_NS_MAX) }
    }

    /// Whether the node must not get work yet, because a check has no result.
    pub(super) fn awaits_first_checks(&self) -> bool {
        let is_first = matches!(
            self.checks.health,
            HealthCheckState::NeverRun | HealthCheckState::Running { is_first: true }
        );
        is_first && self.settings.hooks.health.is_some() || self.checks.file_systems.lacks_first_result()
    }
}

impl NodeDaemon {
    /// The health check runs only while the node is registered, because it may ask the scheduler for the node's state.
    fn health_check_due_ns(&self) -> Option<u64> {
        let hooks = &self.system.settings.hooks;
        let due = match self.system.checks.health {
            HealthCheckState::NeverRun => Some(0),
            HealthCheckState::Running { .. } => None,
            HealthCheckState::Ended { at_ns } => Some(at_ns + hooks.health_interval_ms * 1_000_000),
        };
        due.filter(|_| hooks.health.is_some() && self.agent.is_accepted())
    }

    pub(super) fn checks_deadline_ns(&self) -> Option<u64> {
        let (system, checks) = (&self.system, &self.system.checks);
        let of_probes =
            checks.file_systems.deadline_ns(system.check_interval_ns(), system.settings.stall_timeout_ns());
        [self.health_check_due_ns(), of_probes, checks.unkillable.deadline_ns()].into_iter().flatten().min()
    }

    /// Starts the checks that are due, and tells the scheduler of their results.
    pub(super) fn advance_checks(&mut self, now: u64) {
        if self.health_check_due_ns().is_some_and(|due| due <= now)
            && let Some(program) = self.system.settings.hooks.health.clone()
        {
            let system = &mut self.system;
            let check = system.hook_command(NodeCheck::Health.name().to_owned(), &program, None, Vec::new());
            let is_first = system.checks.health == HealthCheckState::NeverRun;
            system.checks.health = HealthCheckState::Running { is_first };
            system.workers.start_on_own_thread(move || WorkerMessage::HealthCheckEnded(check.run()));
        }
        let system = &mut self.system;
        let times = (system.check_interval_ns(), system.settings.stall_timeout_ns());
        for probe in system.checks.file_systems.take_due_probes(&system.settings, times, now) {
            let blobs = system.blob_store();
            system.workers.start_on_own_thread(move || {
                let result = probe.run();
                if result.is_full() {
                    blobs.evict_while_full();
                }
                WorkerMessage::FileSystemProbed(result)
            });
        }
        system.checks.unkillable.expire(now);
        if system.checks.file_systems.has_room() {
            system.state.retry_unsaved();
        }
        self.report_checks(now);
    }

    fn failing_checks(&self) -> Vec<(NodeCheck, String)> {
        let (system, checks) = (&self.system, &self.system.checks);
        let health = checks.health_failure.clone().filter(|_| system.settings.hooks.health.is_some());
        let unkillable = checks.unkillable.failure(system.settings.stall_timeout_ns());
        let others = unkillable.into_iter().chain(checks.file_systems.failures());
        let others = others.map(|(check, detail)| (check, check.drain_reason(&detail)));
        health.map(|reason| (NodeCheck::Health, reason)).into_iter().chain(others).collect()
    }

    /// Without a scheduler it only logs; after a welcome all is reported anew.
    fn report_checks(&mut self, now: u64) {
        let (failing, again_ns) = (self.failing_checks(), now + self.system.check_interval_ns());
        let Self { agent, system, .. } = self;
        system.checks.reported.retain(|check, _| {
            let fails = failing.iter().any(|it| it.0 == *check);
            if !fails {
                info!("{}: the check passes again", check.name());
            }
            fails
        });
        for (check, reason) in &failing {
            let due = system.checks.reported.get(check).copied();
            if due.is_some_and(|due| now < due || *check == NodeCheck::Health) {
                continue;
            } else if due.is_none() {
                warn!("{reason}");
            }
            system.checks.reported.insert(*check, again_ns);
            system.checks.reported_pass = None;
            agent.send_if_accepted(system, &FromNode::Unhealthy { reason: reason.clone() }, now);
        }
        let health_resume = system.settings.hooks.health_resume;
        let is_sure =
            !system.awaits_first_checks() && system.checks.unkillable.is_clear(!agent.jobs.is_empty());
        if failing.is_empty()
            && is_sure
            && agent.is_accepted()
            && !system.settings.is_ephemeral
            && system.checks.reported_pass.replace(health_resume) != Some(health_resume)
        {
            agent.send(system, &FromNode::ChecksPassed { health_resume }, now);
        }
    }
}
