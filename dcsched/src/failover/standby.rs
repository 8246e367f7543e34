//! The loop of a member that does not lead: follows the log, turns connections away, and serves its metrics.

use super::log_follower::{DATABASE_LOCKED_MESSAGE, LogFollower, LogPollOutcome};
use crate::daemon::net::standby_listener::StandbyListener;
use crate::daemon::replication::leader::LeadershipClaim;
use crate::daemon::replication::log::EtcdLogError;
use crate::daemon::{
    DaemonError, DaemonSettings, DaemonSignals, MetricsServer, SignalAction, clock, cluster_id,
};
use dc_model::Tick;
use dcsched_core::failover::LeaderTerm;
use dcsched_etcd::EtcdErrorCause;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::wait::{WaitPidFlag, waitpid};
use std::os::fd::AsFd;
use tracing::{debug, info, warn};

#[derive(Clone, PartialEq, Eq, Debug)]
enum StandbyPhase {
    Starting,
    CatchingUp,
    /// The standby has caught up with the named current or last leader.
    Following(String),
    /// No member can lead, because etcd is failing for this cause.
    Blocked(EtcdErrorCause),
    /// This member waits for another process that uses its accounting database.
    DatabaseLocked,
}

pub struct StandbyLoop<'a> {
    follower: &'a mut LogFollower,
    settings: &'a DaemonSettings,
    state: StandbyPhase,
    /// When the first of the consecutive failed requests started.
    failing_since: Option<Tick>,
    /// When a full etcd is next checked for free space.
    disarm_due: Tick,
    listener: Option<StandbyListener>,
}

impl<'a> StandbyLoop<'a> {
    pub fn new(follower: &'a mut LogFollower, settings: &'a DaemonSettings) -> Self {
        Self {
            follower,
            settings,
            state: StandbyPhase::Starting,
            failing_since: None,
            disarm_due: 0,
            listener: None,
        }
    }

    /// Follows the log as a standby until this member has become the leader. Returns `None` if a signal ends it first.
    pub fn run(
        mut self,
        signals: &mut DaemonSignals,
        metrics: &MetricsServer,
    ) -> Result<Option<LeadershipClaim>, DaemonError> {
        loop {
            let started = clock::ns_since_boot();
            let mut wait_ns = self.follower.member.timing.poll_ns();
            match self.follower.poll()? {
                LogPollOutcome::NoAnswer(error) => self.on_failure(started, &error),
                LogPollOutcome::Claimable(head) => match self.follower.claim_leadership(head.as_ref())? {
                    Ok(Some(claimed)) => return Ok(Some(claimed)),
                    Ok(None) => {}
                    Err(error) => self.on_failure(started, &error),
                },
                LogPollOutcome::Behind => {
                    wait_ns = 0;
                    self.on_read(false);
                }
                LogPollOutcome::UpToDate => self.on_read(true),
                LogPollOutcome::DatabaseLocked => self.on_database_locked(),
            }
            let fds = [Some(signals.as_fd()), metrics.ready_fd()].into_iter().flatten();
            let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            // An interrupted wait only shortens the pause.
            let _ = poll(&mut fds, PollTimeout::try_from(wait_ns / 1_000_000).unwrap_or(PollTimeout::MAX));
            // Reap commands that this process started while it was the leader.
            let _ = waitpid(None, Some(WaitPidFlag::WNOHANG));
            if std::iter::from_fn(|| signals.next_action())
                .any(|signal_action| signal_action == SignalAction::Shutdown)
            {
                return Ok(None);
            }
            let host = self.follower.member.host.latest().unwrap_or_default();
            let has_quorum =
                !matches!(self.state, StandbyPhase::Blocked(cause) if cause != EtcdErrorCause::Full);
            metrics.answer_as_standby(self.health(), has_quorum, host);
        }
    }

    fn health(&self) -> Result<(), String> {
        match self.state {
            StandbyPhase::Following(_) => Ok(()),
            StandbyPhase::DatabaseLocked => Err(DATABASE_LOCKED_MESSAGE.to_owned()),
            StandbyPhase::Starting | StandbyPhase::CatchingUp => {
                Err("this standby has not caught up".to_owned())
            }
            StandbyPhase::Blocked(EtcdErrorCause::Full) => Err("etcd is full".to_owned()),
            StandbyPhase::Blocked(EtcdErrorCause::NoGateway) => {
                Err("etcd is too old, or its gateway is off".to_owned())
            }
            StandbyPhase::Blocked(EtcdErrorCause::Unavailable) => {
                Err("this standby has no quorum of etcd".to_owned())
            }
        }
    }

    fn on_read(&mut self, has_caught_up: bool) {
        self.failing_since = None;
        self.follower.report_position_if_due();
        self.follower.copy.maybe_snapshot();
        let Some(head) = self.follower.standby.head() else { return };
        let name = &self.follower.member.name;
        let record = self.follower.copy.local_journal_state().position.record;
        let leader = match &head.term {
            LeaderTerm::Released { to } if !to.is_empty() => to,
            _ => &head.member,
        };
        let is_following = has_caught_up || matches!(self.state, StandbyPhase::Following(_));
        let state =
            if is_following { StandbyPhase::Following(leader.clone()) } else { StandbyPhase::CatchingUp };
        if state == self.state {
            return;
        }
        let text = if leader == name {
            format!("{name} is a standby: no member leads")
        } else {
            format!("{name} is a standby: {leader} leads")
        };
        if is_following {
            info!(leader, record, "{name} follows as a standby");
        } else {
            info!(leader, record, "{name} catches up to record {}", head.end.position.record);
        }
        self.enter_phase(state, text);
    }

    fn on_database_locked(&mut self) {
        self.failing_since = None;
        if self.state != StandbyPhase::DatabaseLocked {
            let name = &self.follower.member.name;
            let text = format!("{name} is a standby that falls behind, because {DATABASE_LOCKED_MESSAGE}");
            warn!("{text}");
            self.enter_phase(StandbyPhase::DatabaseLocked, text);
        }
    }

    fn on_failure(&mut self, started: Tick, error: &EtcdLogError) {
        let cause = error.cause();
        let is_lasting = if cause == EtcdErrorCause::Full {
            // A "full" error can only come from a quorum.
            self.failing_since = None;
            !self.try_disarm_space_alarm()
        } else {
            // One endpoint may be down, or etcd may be electing its own leader.
            clock::ns_since_boot() - *self.failing_since.get_or_insert(started)
                >= self.follower.member.timing.takeover_ns
        };
        // Endpoints fail in turn, and one that is down says less than one that is too old.
        let is_known = self.state == StandbyPhase::Blocked(cause)
            || (cause == EtcdErrorCause::Unavailable
                && self.state == StandbyPhase::Blocked(EtcdErrorCause::NoGateway));
        if is_lasting && !is_known {
            let name = &self.follower.member.name;
            let text = match cause {
                EtcdErrorCause::Unavailable => {
                    format!(
                        "{name} has no quorum of etcd: most of its members must run and be reachable ({error})"
                    )
                }
                EtcdErrorCause::Full | EtcdErrorCause::NoGateway => {
                    format!("{name} cannot lead: {}", error.message_with_remedy())
                }
            };
            warn!("{text}");
            self.enter_phase(StandbyPhase::Blocked(cause), text);
        }
    }

    /// Disarms etcd's space alarm if possible. Returns whether etcd accepts writes again.
    fn try_disarm_space_alarm(&mut self) -> bool {
        let member = &mut self.follower.member;
        let now = clock::ns_since_boot();
        if now < self.disarm_due {
            return false;
        }
        self.disarm_due = now + member.timing.takeover_ns;
        let answer = member
            .log
            .disarm_alarm_if_space_is_free()
            .inspect_err(|error| debug!("etcd is not disarmed: {error}"));
        if answer == Ok(true) {
            info!("etcd has room again: its space alarm is disarmed");
        }
        answer == Ok(true)
    }

    fn enter_phase(&mut self, state: StandbyPhase, text: String) {
        // Frees the sockets.
        self.listener = None;
        let cluster = cluster_id(self.follower.copy.replica.cluster());
        let started =
            StandbyListener::start(self.settings, cluster, matches!(state, StandbyPhase::Blocked(_)), text);
        self.listener = started
            .inspect_err(|why| warn!("commands are not told why this member does not lead: {why}"))
            .ok();
        self.state = state;
    }
}
