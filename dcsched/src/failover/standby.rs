//! The loop of a member that does not lead: follows the log, turns connections away, and serves its metrics.

use super::doorman::Doorman;
use super::follower::{Claimed, Follower, Polled};
use super::log::LogError;
use crate::daemon::{Failed, Metrics, Settings, Signals, Wish, clock, cluster_id};
use dc_model::Tick;
use dcsched_core::failover::Term;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::wait::{WaitPidFlag, waitpid};
use std::os::fd::AsFd;
use tracing::{info, warn};

#[derive(Clone, PartialEq, Eq, Debug)]
enum State {
    Starting,
    CatchesUp,
    /// This member leads, or did.
    Follows(String),
    NoQuorum,
}

pub struct Loop<'a> {
    follower: &'a mut Follower,
    settings: &'a Settings,
    state: State,
    /// The first of the requests that have failed in a row.
    failing_since: Option<Tick>,
    doorman: Option<Doorman>,
}

impl<'a> Loop<'a> {
    pub fn new(follower: &'a mut Follower, settings: &'a Settings) -> Self {
        Self { follower, settings, state: State::Starting, failing_since: None, doorman: None }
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
            // Commands that this process started as the leader.
            let _ = waitpid(None, Some(WaitPidFlag::WNOHANG));
            if std::iter::from_fn(|| signals.next_wish()).any(|wish| wish == Wish::End) {
                return Ok(None);
            }
            let host = self.follower.member.host.get().unwrap_or_default();
            metrics.answer_as_standby(self.health(), self.state != State::NoQuorum, host);
        }
    }

    fn health(&self) -> Result<(), String> {
        match self.state {
            State::Follows(_) => Ok(()),
            State::Starting | State::CatchesUp => Err("this standby has not caught up".to_owned()),
            State::NoQuorum => Err("this standby has no quorum of etcd".to_owned()),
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
        // One endpoint may be down, or etcd may be electing its own leader.
        let failing_ns = clock::since_boot() - *self.failing_since.get_or_insert(began);
        if self.state != State::NoQuorum && failing_ns >= self.follower.member.timing.takeover_ns {
            let name = &self.follower.member.name;
            let text = format!(
                "{name} has no quorum of etcd: most of its members must run and be reachable ({error})"
            );
            warn!("{text}");
            self.enter(State::NoQuorum, text);
        }
    }

    fn enter(&mut self, state: State, text: String) {
        // Frees the sockets.
        self.doorman = None;
        let cluster = cluster_id(self.follower.copy.replica.cluster());
        let started = Doorman::start(self.settings, cluster, state == State::NoQuorum, text);
        self.doorman = started
            .inspect_err(|why| warn!("commands are not told why this member does not lead: {why}"))
            .ok();
        self.state = state;
    }
}
