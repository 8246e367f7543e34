//! The event loop: what it waits for, and how it handles each event.

use super::job::Job;
use super::uplink::WantDial;
use super::{Answer, Daemon, Talk, acts, clock};
use dc_model::JobUuid;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use std::net::ToSocketAddrs;
use tracing::{error, info};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// Requested by a signal.
    Asked(Signal),
    /// poll failed.
    Broken(Errno),
}

#[derive(Clone, Copy, Debug)]
enum Who {
    Signals,
    Bell,
    Uplink,
    Job(JobUuid),
}

impl Daemon {
    /// Serves until a signal asks for the end. Starters and ranks keep running.
    pub fn serve(mut self) -> Ending {
        info!(node = %self.settings.name, state = %acts::escaped(self.state.path()), start = self.state.start(), "begins");
        loop {
            if let Some(ending) = self.turn() {
                let jobs = self.jobs.len();
                match ending {
                    Ending::Asked(signal @ Signal::SIGUSR1) => {
                        info!(%signal, jobs, "ends, with all that runs here");
                        self.jobs.values().for_each(Job::kill);
                    }
                    Ending::Asked(signal) => {
                        info!(%signal, jobs, "ends; starters and their ranks live on, and the next dcd finds them");
                    }
                    Ending::Broken(errno) => error!("ends: it cannot wait for anything: {}", errno.desc()),
                }
                return ending;
            }
        }
    }

    fn turn(&mut self) -> Option<Ending> {
        self.on_time(clock::boottime_ns());
        let ready = match self.wait() {
            Ok(ready) => ready,
            Err(errno) => return Some(Ending::Broken(errno)),
        };
        let now = clock::boottime_ns();
        let mut ending = None;
        for (who, flags) in ready {
            match who {
                Who::Signals => ending = ending.or(self.on_signals(now)),
                Who::Bell => self.on_answers(now),
                Who::Uplink => {
                    let mut events = Vec::new();
                    self.uplink.on_ready(flags, now, &mut events);
                    self.on_up_events(events, now);
                }
                Who::Job(uuid) => {
                    self.with_job(uuid, now, |job, wants| job.on_ready(flags, now, wants));
                }
            }
        }
        ending
    }

    fn wait(&mut self) -> Result<Vec<(Who, PollFlags)>, Errno> {
        let is_held_up = self.uplink.is_congested();
        let close_wait_ns = self.close_wait_ns();
        let mut deadline = self.uplink.deadline_ns();
        let mut sooner = |at: Option<u64>| deadline = deadline.into_iter().chain(at).min();
        if let Talk::Welcome { next_heartbeat_ns, is_settled, settle_by_ns, .. } = self.talk {
            sooner(Some(next_heartbeat_ns));
            sooner(Some(self.lease.silent_ns()));
            sooner((!is_settled && !self.hooks.awaits_first_check()).then_some(settle_by_ns));
        }
        sooner(self.health_due_ns());
        let mut who = vec![Who::Signals, Who::Bell];
        let mut fds = vec![
            PollFd::new(std::os::fd::AsFd::as_fd(&self.signals), PollFlags::POLLIN),
            PollFd::new(self.works.bell(), PollFlags::POLLIN),
        ];
        if let Some((fd, flags)) = self.uplink.wants() {
            who.push(Who::Uplink);
            fds.push(PollFd::new(fd, flags));
        }
        for (uuid, job) in &self.jobs {
            sooner(job.deadline_ns(close_wait_ns));
            if let Some((fd, flags)) = job.wants(is_held_up) {
                who.push(Who::Job(*uuid));
                fds.push(PollFd::new(fd, flags));
            }
        }
        match poll(&mut fds, timeout(deadline, clock::boottime_ns())) {
            Ok(_) => {}
            Err(Errno::EINTR | Errno::EAGAIN | Errno::ENOMEM) => return Ok(Vec::new()),
            Err(errno) => return Err(errno),
        }
        let flags = fds.iter().map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        Ok(who.into_iter().zip(flags).filter(|(_, flags)| !flags.is_empty()).collect())
    }

    fn close_wait_ns(&self) -> u64 {
        u64::try_from(self.settings.close_wait.as_nanos()).unwrap_or(u64::MAX)
    }

    fn on_time(&mut self, now: u64) {
        let mut events = Vec::new();
        if let Some(WantDial::LookUp(host, port)) =
            self.uplink.on_time(self.identities.as_ref(), now, &mut events)
        {
            self.works.start(move || {
                let found = (host.as_str(), port).to_socket_addrs().map(Iterator::collect);
                let name = host.escape_debug();
                Answer::LookedUp(found.map_err(|error| format!("{name} is not known: {error}")))
            });
        }
        self.on_up_events(events, now);
        if let Talk::Welcome { next_heartbeat_ns, .. } = self.talk {
            if self.lease.silent_ns() <= now {
                self.lose("nothing came from it for a whole lease".to_owned(), now);
            } else if next_heartbeat_ns <= now {
                self.beat(now);
            }
        }
        let (close_wait_ns, until) = (self.close_wait_ns(), self.lease.until_ns(now));
        for uuid in self.uuids() {
            let is_due = |job: &Job| job.deadline_ns(close_wait_ns).is_some_and(|at| at <= now);
            if self.jobs.get(&uuid).is_some_and(is_due) {
                let is_attached = self.streams.has(uuid);
                self.with_job(uuid, now, |job, wants| {
                    job.on_time(now, close_wait_ns, until, is_attached, wants);
                });
            }
        }
        self.maybe_check_health(now);
        self.maybe_settle(now);
    }

    fn on_signals(&mut self, now: u64) -> Option<Ending> {
        let mut ending = None;
        while let Ok(Some(info)) = self.signals.read_signal() {
            match i32::try_from(info.ssi_signo).ok().and_then(|number| Signal::try_from(number).ok()) {
                Some(Signal::SIGHUP) => self.reload(now),
                Some(signal) => ending = Some(Ending::Asked(signal)),
                None => {}
            }
        }
        ending
    }

    fn on_answers(&mut self, now: u64) {
        self.works.on_bell();
        while let Some(answer) = self.works.next() {
            match answer {
                Answer::Opened { job, opened } => {
                    self.with_job(job, now, |job, wants| job.on_opened(opened, now, wants));
                }
                Answer::Buried { job, did_remove, buried, ends } => {
                    self.with_job(job, now, |job, wants| job.on_buried(buried, did_remove, ends, now, wants));
                }
                Answer::Brought { job, number } => self.on_brought(job, number, now),
                Answer::Reached { job, reached } => {
                    let until = self.lease.until_ns(now);
                    self.with_job(job, now, |job, wants| job.on_reached(reached, now, until, wants));
                }
                Answer::Peer(ask) => self.on_peer(ask),
                Answer::Hooked(purpose, ended) => self.on_hooked(purpose, ended, now),
                Answer::LookedUp(found) => {
                    let mut events = Vec::new();
                    self.uplink.on_looked_up(found, self.identities.as_ref(), now, &mut events);
                    self.on_up_events(events, now);
                }
            }
        }
    }
}

/// The poll timeout until `deadline`, rounded up so that poll does not return too early.
fn timeout(deadline: Option<u64>, now: u64) -> PollTimeout {
    match deadline {
        None => PollTimeout::NONE,
        Some(at) => {
            let ms = at.saturating_sub(now).div_ceil(1_000_000);
            PollTimeout::try_from(ms.min(i32::MAX as u64)).unwrap_or(PollTimeout::MAX)
        }
    }
}
