//! The loop of a member that does not lead: follows the log, turns connections away, and serves its metrics.

use super::doorman::Doorman;
use super::follower::{Claimed, Follower, Polled};
use super::log::LogError;
use crate::daemon::{Failed, Metrics, Settings, Signals, Wish, clock, cluster_id};
use dc_model::Tick;
use dcsched_core::failover::Term;
use dcsched_etcd::ErrorCause;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::wait::{WaitPidFlag, waitpid};
use std::os::fd::AsFd;
use tracing::{debug, info, warn};

#[derive(Clone, PartialEq, Eq, Debug)]
enum State {
    Starting,
    CatchesUp,
    /// The standby has caught up with the named current or last leader.
    Follows(String),
    /// etcd lets no member lead.
    Blocked(ErrorCause),
}

pub struct Loop<'a> {
    follower: &'a mut Follower,
    settings: &'a Settings,
    state: State,
    /// When the first of the consecutive failed requests started.
    failing_since: Option<Tick>,
    /// When a full etcd is next checked for free space.
    disarm_due: Tick,
    doorman: Option<Doorman>,
}

impl<'a> Loop<'a> {
    pub fn new(follower: &'a mut Follower, settings: &'a Settings) -> Self {
        Self { follower, settings, state: State::Starting, failing_since: None, disarm_due: 0, doorman: None }
    }

    /// Runs until this member leads; `None` if a signal ends it.
    pub fn run(mut self, signals: &mut Signals, metrics: &Metrics) -> Result<Option<Claimed>, Failed> {
        loop {
            let began = clock::since_boot();
            let mut wait_ns = self.follower.member.timing.poll_ns();
            match self.follower.poll()? {
                Polled::NoAnswer(error) => self.on_failure(began, &error),
                Polled::Free(head) => match self.follower.claim(head.as_ref())? {
                    Ok(Some(claimed)) => return Ok(Some(claimed)),
                    Ok(None) => {}
                    Err(error) => self.on_failure(began, &error),
                },
                Polled::Behind => {
                    wait_ns = 0;
                    self.on_read(false);
                }
                Polled::Waits => self.on_read(true),
            }
            let fds = [Some(signals.as_fd()), metrics.ready_fd()].into_iter().flatten();
            let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            // An interrupted wait only shortens the pause.
            let _ = poll(&mut fds, PollTimeout::try_from(wait_ns / 1_000_000).unwrap_or(PollTimeout::MAX));
            // Reap commands that this process started while it was the leader.
            let _ = waitpid(None, Some(WaitPidFlag::WNOHANG));
            if std::iter::from_fn(|| signals.next_wish()).any(|wish| wish == Wish::End) {
                return Ok(None);
            }
            let host = self.follower.member.host.get().unwrap_or_default();
            let has_quorum = !matches!(self.state, State::Blocked(cause) if cause != ErrorCause::Full);
            metrics.answer_as_standby(self.health(), has_quorum, host);
        }
    }

    fn health(&self) -> Result<(), String> {
        match self.state {
            State::Follows(_) => Ok(()),
            State::Starting | State::CatchesUp => Err("this standby has not caught up".to_owned()),
            State::Blocked(ErrorCause::Full) => Err("etcd is full".to_owned()),
            State::Blocked(ErrorCause::NoGateway) => Err("etcd is too old, or its gateway is off".to_owned()),
            State::Blocked(ErrorCause::Unavailable) => Err("this standby has no quorum of etcd".to_owned()),
        }
    }

    fn on_read(&mut self, has_caught_up: bool) {
        self.failing_since = None;
        self.follower.maybe_report();
        self.follower.copy.maybe_snapshot();
        let Some(head) = self.follower.standby.head() else { return };
        let (name, record) = (&self.follower.member.name, self.follower.copy.own().at.record);
        let leader = match &head.term {
            Term::Released { to } if !to.is_empty() => to,
            _ => &head.member,
        };
        let is_following = has_caught_up || matches!(self.state, State::Follows(_));
        let state = if is_following { State::Follows(leader.clone()) } else { State::CatchesUp };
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
            info!(leader, record, "{name} catches up to record {}", head.end.at.record);
        }
        self.enter(state, text);
    }

    fn on_failure(&mut self, began: Tick, error: &LogError) {
        let cause = error.cause();
        let is_lasting = if cause == ErrorCause::Full {
            // A "full" error can only come from a quorum.
            self.failing_since = None;
            !self.maybe_disarm()
        } else {
            // One endpoint may be down, or etcd may be electing its own leader.
            clock::since_boot() - *self.failing_since.get_or_insert(began)
                >= self.follower.member.timing.takeover_ns
        };
        // Endpoints fail in turn, and one that is down says less than one that is too old.
        let is_known = self.state == State::Blocked(cause)
            || (cause == ErrorCause::Unavailable && self.state == State::Blocked(ErrorCause::NoGateway));
        if is_lasting && !is_known {
            let name = &self.follower.member.name;
            let text = match cause {
                ErrorCause::Unavailable => {
                    format!(
                        "{name} has no quorum of etcd: most of its members must run and be reachable ({error})"
                    )
                }
                ErrorCause::Full | ErrorCause::NoGateway => {
                    format!("{name} cannot lead: {}", error.explained())
                }
            };
            warn!("{text}");
            self.enter(State::Blocked(cause), text);
        }
    }

    /// Disarms etcd's space alarm if possible. Returns whether etcd accepts writes again.
    fn maybe_disarm(&mut self) -> bool {
        let (member, now) = (&mut self.follower.member, clock::since_boot());
        if now < self.disarm_due {
            return false;
        }
        self.disarm_due = now + member.timing.takeover_ns;
        let answer = member.log.disarm_if_room().inspect_err(|error| debug!("etcd is not disarmed: {error}"));
        if answer == Ok(true) {
            info!("etcd has room again: its space alarm is disarmed");
        }
        answer == Ok(true)
    }

    fn enter(&mut self, state: State, text: String) {
        // Frees the sockets.
        self.doorman = None;
        let cluster = cluster_id(self.follower.copy.replica.cluster());
        let started = Doorman::start(self.settings, cluster, matches!(state, State::Blocked(_)), text);
        self.doorman = started
            .inspect_err(|why| warn!("commands are not told why this member does not lead: {why}"))
            .ok();
        self.state = state;
    }
}
