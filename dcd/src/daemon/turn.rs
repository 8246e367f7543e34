//! The event loop: what it waits for, and how it handles each event.

use super::uplink::UpEvent;
use super::{Answer, Daemon, System, blocking, clock, system};
use dc_model::JobUuid;
use dc_model::cluster::node::FromNode;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use tracing::{debug, error, info, warn};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// A signal requested the exit.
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
    /// Runs the event loop until a signal stops it. Starters and ranks keep running.
    pub fn serve(mut self) -> Ending {
        info!(node = %self.system.settings.name, state = %blocking::escaped(self.system.state.path()), start = self.system.state.start(), "begins");
        loop {
            if let Some(ending) = self.turn() {
                let jobs = self.agent.jobs.len();
                match ending {
                    Ending::Asked(signal @ Signal::SIGUSR1) => {
                        info!(%signal, jobs, "dcd exits and kills all jobs on this node");
                        self.kill_all();
                    }
                    Ending::Asked(signal) => {
                        info!(%signal, jobs, "dcd exits; starters and their ranks keep running, and the next dcd takes them over");
                    }
                    Ending::Broken(errno) => error!("dcd exits: cannot wait for events: {}", errno.desc()),
                }
                return ending;
            }
        }
    }

    pub(super) fn turn(&mut self) -> Option<Ending> {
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
                    self.system.uplink.on_ready(flags, now, &mut events);
                    self.on_up_events(events, now);
                }
                Who::Job(uuid) => self.on_starter_ready(uuid, flags, now),
            }
        }
        ending
    }

    fn wait(&mut self) -> Result<Vec<(Who, PollFlags)>, Errno> {
        let is_held_up = self.system.uplink.is_congested();
        let deadlines = [
            self.system.uplink.deadline_ns(),
            self.agent.deadline_ns(&self.system),
            self.system.health_due_ns(),
        ];
        let deadline = deadlines.into_iter().flatten().min();
        let mut who = vec![Who::Signals, Who::Bell];
        let mut fds = vec![
            PollFd::new(std::os::fd::AsFd::as_fd(&self.signals), PollFlags::POLLIN),
            PollFd::new(self.system.workers.bell(), PollFlags::POLLIN),
        ];
        if let Some((fd, flags)) = self.system.uplink.wants() {
            who.push(Who::Uplink);
            fds.push(PollFd::new(fd, flags));
        }
        for (uuid, control) in self.agent.channels() {
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::POLLIN, control.want_read() && !is_held_up);
            flags.set(PollFlags::POLLOUT, control.want_write());
            who.push(Who::Job(uuid));
            fds.push(PollFd::new(control.as_fd(), flags));
        }
        match poll(&mut fds, timeout(deadline, clock::boottime_ns())) {
            Ok(_) => {}
            Err(Errno::EINTR | Errno::EAGAIN | Errno::ENOMEM) => return Ok(Vec::new()),
            Err(errno) => return Err(errno),
        }
        let flags = fds.iter().map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        Ok(who.into_iter().zip(flags).filter(|(_, flags)| !flags.is_empty()).collect())
    }

    /// Kills all starters and their ranks.
    pub(super) fn kill_all(&self) {
        for (uuid, job) in &self.agent.jobs {
            if let Err(error) = job.job_dir().clean_up(true) {
                warn!(job = %uuid, "cannot kill the job's processes: {error}");
            }
        }
    }

    fn on_starter_ready(&mut self, uuid: JobUuid, flags: PollFlags, now: u64) {
        let Some(job) = self.agent.jobs.get_mut(&uuid) else { return };
        let Some(control) = job.control_mut() else { return };
        if flags.contains(PollFlags::POLLOUT) {
            control.on_writable();
        }
        if flags.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            control.on_readable();
            control.take_progress().into_iter().for_each(|file| job.set_progress_file(file));
        }
        self.agent.on_received(&mut self.system, uuid, now);
    }

    pub(super) fn on_up_events(&mut self, events: Vec<UpEvent>, now: u64) {
        let Self { agent, system, .. } = self;
        for event in events {
            match event {
                UpEvent::Up(who) => {
                    debug!(%who, "connected to dcsched");
                    agent.on_link_up(now);
                    let mut register =
                        system.facts.register(&system.settings, &system.address, &system.state);
                    register.keys =
                        system.identities.as_ref().map(|own| own.trust.digest()).unwrap_or_default();
                    agent.send(system, &FromNode::Register(Box::new(register)), now);
                }
                UpEvent::Message(message) if system.uplink.is_up() => agent.on_message(system, message, now),
                // The message's connection was dropped in the meantime.
                UpEvent::Message(_) => {}
                UpEvent::Lost(why) => agent.on_link_lost(system, &why),
            }
        }
    }

    fn on_time(&mut self, now: u64) {
        let mut events = Vec::new();
        let System { uplink, identities, state, workers, .. } = &mut self.system;
        if let Some(search) = uplink.on_time(identities.as_ref(), state.epoch_seen(), now, &mut events) {
            workers.start_long(move || Answer::Searched(Box::new(search.run())));
        }
        self.on_up_events(events, now);
        self.system.maybe_check_health(now);
        self.agent.on_time(&mut self.system, now);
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
        self.system.workers.on_bell();
        while let Some(answer) = self.system.workers.next() {
            match answer {
                Answer::Opened { job, opened } => self.agent.on_opened(&mut self.system, job, opened, now),
                Answer::CleanedUp { job, did_remove, cleaned, ends } => {
                    self.agent.on_cleaned_up(&mut self.system, job, cleaned, did_remove, ends, now);
                }
                Answer::Brought { job, number } => self.on_brought(job, number, now),
                Answer::SetCopied { job, part } => {
                    self.agent.report(&mut self.system, job, &dc_model::wire::FromStarter::Fence(part), now);
                }
                Answer::Notice { job, text } => self.agent.notify(&mut self.system, job, text, now),
                Answer::Reached { job, reached } => {
                    let host = &self.system.facts.inventory.host;
                    let gate = self.agent.jobs.get(&job).and_then(|job| job.job_dir().gpu_gate(host));
                    let reached = reached.map(|socket| system::control(socket).with_gate(gate));
                    self.agent.on_reached(&mut self.system, job, reached, now);
                }
                Answer::Woken => {}
                Answer::Peer(ask) => self.on_peer(ask),
                Answer::Hooked(purpose, ended) => self.on_hooked(purpose, ended, now),
                Answer::Searched(searched) => {
                    let mut events = Vec::new();
                    self.system.uplink.on_searched(
                        *searched,
                        self.system.identities.as_ref(),
                        now,
                        &mut events,
                    );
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
