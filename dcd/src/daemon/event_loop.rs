//! The event loop: what it waits for, and how it handles each event.

use super::uplink::UplinkEvent;
use super::{NodeDaemon, NodeSystem, WorkerMessage, clock, job_setup};
use dc_model::JobUuid;
use dc_model::cluster::node::FromNode;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use std::os::fd::AsFd;
use tracing::{debug, error, info, warn};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeDaemonExit {
    /// A signal requested the exit.
    Signalled(Signal),
    /// poll failed.
    PollFailed(Errno),
}

#[derive(Clone, Copy, Debug)]
enum NodePollSource {
    Signals,
    WorkerPool,
    Uplink,
    Job(JobUuid),
}

impl NodeDaemon {
    /// Runs the event loop until a signal stops it. Starters and ranks keep running.
    pub fn serve(mut self) -> NodeDaemonExit {
        info!(node = %self.system.settings.name, state = %job_setup::escaped(self.system.state.path()), start = self.system.state.start_count(), "begins");
        loop {
            if let Some(ending) = self.run_once() {
                let jobs = self.agent.jobs.len();
                match ending {
                    NodeDaemonExit::Signalled(signal @ Signal::SIGUSR1) => {
                        info!(%signal, jobs, "dcd exits and kills all jobs on this node");
                        self.kill_all_jobs();
                    }
                    NodeDaemonExit::Signalled(signal) => {
                        let known = self
                            .agent
                            .jobs
                            .iter()
                            .filter_map(|(uuid, job)| Some((*uuid, job.known_attempts()?)));
                        super::handover::save(self.system.state.path(), known);
                        info!(%signal, jobs, "dcd exits; starters and their ranks keep running, and the next dcd takes them over");
                    }
                    NodeDaemonExit::PollFailed(errno) => {
                        error!("dcd exits: cannot wait for events: {}", errno.desc())
                    }
                }
                return ending;
            }
        }
    }

    pub(super) fn run_once(&mut self) -> Option<NodeDaemonExit> {
        self.on_time(clock::boottime_ns());
        let ready = match self.wait_for_events() {
            Ok(ready) => ready,
            Err(errno) => return Some(NodeDaemonExit::PollFailed(errno)),
        };
        let now = clock::boottime_ns();
        let mut ending = None;
        for (who, flags) in ready {
            match who {
                NodePollSource::Signals => ending = ending.or(self.on_signals(now)),
                NodePollSource::WorkerPool => self.on_worker_messages(now),
                NodePollSource::Uplink => {
                    let mut events = Vec::new();
                    self.system.uplink.on_ready(flags, now, &mut events);
                    self.on_uplink_events(events, now);
                }
                NodePollSource::Job(uuid) => self.on_starter_ready(uuid, flags, now),
            }
        }
        ending
    }

    fn wait_for_events(&mut self) -> Result<Vec<(NodePollSource, PollFlags)>, Errno> {
        let is_congested = self.system.uplink.is_congested();
        let deadlines = [
            self.system.uplink.deadline_ns(),
            self.agent.deadline_ns(&self.system),
            self.checks_deadline_ns(),
            self.occupancies_deadline_ns(),
            self.system.hardware.scan_due_ns(),
        ];
        let deadline = deadlines.into_iter().flatten().min();
        let mut who = vec![NodePollSource::Signals, NodePollSource::WorkerPool];
        let mut fds = vec![
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.system.workers.results.as_fd(), PollFlags::POLLIN),
        ];
        if let Some((fd, flags)) = self.system.uplink.poll_interest() {
            who.push(NodePollSource::Uplink);
            fds.push(PollFd::new(fd, flags));
        }
        for (uuid, control) in self.agent.starter_channels() {
            let mut flags = PollFlags::empty();
            flags.set(PollFlags::POLLIN, control.want_read() && !is_congested);
            flags.set(PollFlags::POLLOUT, control.want_write());
            who.push(NodePollSource::Job(uuid));
            fds.push(PollFd::new(control.as_fd(), flags));
        }
        match poll(&mut fds, poll_timeout(deadline, clock::boottime_ns())) {
            Ok(_) => {}
            Err(Errno::EINTR | Errno::EAGAIN | Errno::ENOMEM) => return Ok(Vec::new()),
            Err(errno) => return Err(errno),
        }
        let flags = fds.iter().map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        Ok(who.into_iter().zip(flags).filter(|(_, flags)| !flags.is_empty()).collect())
    }

    /// Kills all starters and their ranks.
    pub(super) fn kill_all_jobs(&self) {
        for (uuid, job) in &self.agent.jobs {
            if let Err(error) = job.job_dir().clean_up(true) {
                warn!(job = %crate::data::job_label(uuid), "cannot kill the job's processes: {error}");
            }
        }
    }

    fn on_starter_ready(&mut self, uuid: JobUuid, flags: PollFlags, now: u64) {
        let Some(job) = self.agent.jobs.get_mut(&uuid) else { return };
        let Some(control) = job.starter_channel_mut() else { return };
        if flags.contains(PollFlags::POLLOUT) {
            control.on_writable();
        }
        if flags.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            control.on_readable();
            control.take_progress_memfd().into_iter().for_each(|file| job.set_progress_file(file));
        }
        self.agent.on_starter_messages(&mut self.system, uuid, now);
    }

    pub(super) fn on_uplink_events(&mut self, events: Vec<UplinkEvent>, now: u64) {
        let Self { agent, system, .. } = self;
        for event in events {
            match event {
                UplinkEvent::Up(who) => {
                    debug!(%who, "connected to dcsched");
                    agent.on_link_up(now);
                    let mut register = system.facts.registration_message(
                        &system.settings,
                        &system.hardware,
                        &system.address,
                        &system.state,
                    );
                    register.keys_digest =
                        system.identities.as_ref().map(|own| own.trust.digest()).unwrap_or_default();
                    agent.send(system, &FromNode::Register(Box::new(register)), now);
                }
                UplinkEvent::Message(message) if system.uplink.is_up() => {
                    agent.on_message(system, message, now)
                }
                // The message's connection was dropped in the meantime.
                UplinkEvent::Message(_) => {}
                UplinkEvent::Lost(why) => agent.on_link_lost(system, &why),
            }
        }
    }

    fn on_time(&mut self, now: u64) {
        let mut events = Vec::new();
        let NodeSystem { uplink, identities, state, workers, .. } = &mut self.system;
        if let Some(search) = uplink.on_time(identities.as_ref(), state.epoch_seen(), now, &mut events) {
            workers.start_on_own_thread(move || WorkerMessage::SchedulerSearched(Box::new(search.run())));
        }
        self.on_uplink_events(events, now);
        self.advance_checks(now);
        if let Some(scan) = self.system.hardware.take_due_scan(now) {
            self.system.workers.start_on_own_thread(move || WorkerMessage::GpusScanned(scan.run()));
        }
        self.agent.on_time(&mut self.system, now);
        self.advance_occupancies(now);
    }

    fn on_signals(&mut self, now: u64) -> Option<NodeDaemonExit> {
        let mut ending = None;
        while let Ok(Some(info)) = self.signals.read_signal() {
            match i32::try_from(info.ssi_signo).ok().and_then(|number| Signal::try_from(number).ok()) {
                Some(Signal::SIGHUP) => self.reload(now),
                Some(signal) => ending = Some(NodeDaemonExit::Signalled(signal)),
                None => {}
            }
        }
        ending
    }

    fn on_worker_messages(&mut self, now: u64) {
        for answer in self.system.workers.results.take() {
            match answer {
                WorkerMessage::Opened { job, opened } => {
                    self.agent.on_opened(&mut self.system, job, opened, now)
                }
                WorkerMessage::CleanedUp { job, did_remove, cleaned, ends } => {
                    if cleaned.as_ref().is_err_and(|why| why.contains(Errno::ETIMEDOUT.desc())) {
                        self.system.checks.unkillable.on_reported(
                            job,
                            format!("left by job {}", crate::data::job_label(job)),
                            now,
                            now,
                        );
                    }
                    self.agent.on_cleaned_up(&mut self.system, job, cleaned, did_remove, ends, now);
                }
                WorkerMessage::AttemptKilled { job, attempt, killed } => match killed {
                    Ok(true) => self.agent.on_attempt_killed(&mut self.system, job, attempt, now),
                    // The attempt has ended by itself, and only its starter knows how.
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(job = %crate::data::job_label(job), "cannot kill subtask {}: {error}", attempt.0)
                    }
                },
                WorkerMessage::CheckpointsFetched { job, number } => {
                    self.on_checkpoints_fetched(job, number, now)
                }
                WorkerMessage::SetCopied { job, part } => {
                    self.agent.report(&mut self.system, job, &dc_model::wire::FromStarter::Fence(part), now);
                }
                WorkerMessage::Notice { job, text } => {
                    self.agent.notify_job_user(&mut self.system, job, text, now)
                }
                WorkerMessage::StarterConnected { job, reached } => {
                    let job_dir = self.agent.jobs.get(&job).map(|job| job.job_dir());
                    let reached = reached.map(|socket| self.system.starter_control_client(socket, job_dir));
                    self.agent.on_starter_connected(&mut self.system, job, reached, now);
                }
                WorkerMessage::ListJobs { number } => {
                    if self.agent.is_accepted() {
                        self.agent.send(&mut self.system, &FromNode::ListJobs { number }, now);
                    } else {
                        self.system.notify_logins(super::logins::LoginEvent::NotAsked(number));
                    }
                }
                WorkerMessage::EphemeralEvent => {}
                WorkerMessage::GpusScanned(scan) => {
                    if self.system.hardware.on_scanned(scan, &self.system.settings, now)
                        && self.system.uplink.is_up()
                    {
                        let why = "reconnecting to report this node's changed GPUs".to_owned();
                        self.agent.disconnect(&mut self.system, why, now);
                    }
                }
                WorkerMessage::FromPeerPort(ask) => self.on_peer_port_event(ask),
                WorkerMessage::RebootEnded(ended) => self.on_reboot_ended(ended, now),
                WorkerMessage::JobHookEnded(number, ended) => self.on_job_hook_ended(number, ended, now),
                WorkerMessage::HealthCheckEnded(ended) => {
                    self.system.checks.on_health_check_ended(ended, now)
                }
                WorkerMessage::FileSystemProbed(result) => self.system.checks.on_probed(result, now),
                WorkerMessage::SchedulerSearched(searched) => {
                    let mut events = Vec::new();
                    self.system.uplink.on_search_done(
                        *searched,
                        self.system.identities.as_ref(),
                        now,
                        &mut events,
                    );
                    self.on_uplink_events(events, now);
                }
            }
        }
    }
}

/// The poll timeout until `deadline`, rounded up so that poll does not return too early.
fn poll_timeout(deadline: Option<u64>, now: u64) -> PollTimeout {
    match deadline {
        None => PollTimeout::NONE,
        Some(at) => {
            let ms = at.saturating_sub(now).div_ceil(1_000_000);
            PollTimeout::try_from(ms.min(i32::MAX as u64)).unwrap_or(PollTimeout::MAX)
        }
    }
}
