//! A serving starter outlives its clients: it accepts connections in a job's directory on its node, and its lease
//! expires at a set time. A private starter has one connection, and its lease lasts as long as that socket.

mod begin;
mod freezer;
pub(super) mod lease;
mod listener;
mod pause;
mod suspension;
mod watchdog;

pub use begin::main as serve;

use super::attempt::State;
use super::{Ending, Starter, link};
use crate::transfer;
use dc_host::sweep::strike_descendants;
use dc_model::lease::{LeaseTerms, OnLeaseEnd};
use dc_spool::progress::Slots;
use lease::Lease;
use listener::{Incoming, Listener};
use nix::fcntl::OFlag;
use nix::libc::SIGKILL;
use nix::unistd::dup3;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

/// Interval at which a starter without lease and client checks that its socket still exists.
pub(super) const SOCKET_LOOK: Duration = Duration::from_secs(1);

/// The additional state of a serving starter.
#[derive(Debug)]
pub(super) struct Serve {
    pub(super) dir: PathBuf,
    listener: Listener,
    lease: Lease,
    pub(super) starter_inc: u64,
    /// The starter is to exit.
    is_ended: bool,
    pause: pause::Pause,
    /// End reports up to this sequence number are on disk.
    pub(super) saved_seq: u64,
    /// Ranks were abandoned because the lease expired, and nothing was launched since.
    has_lost_ranks: bool,
    /// SIGTERM was received, and nothing was launched since.
    is_terminated: bool,
}

impl Serve {
    fn new(dir: PathBuf, listener: Listener, lease: Lease, starter_inc: u64) -> Self {
        Self {
            dir,
            listener,
            lease,
            starter_inc,
            is_ended: false,
            pause: pause::Pause::default(),
            saved_seq: 0,
            has_lost_ranks: false,
            is_terminated: false,
        }
    }

    /// An epoll descriptor that is readable when there are new connections, or the lease has expired.
    pub(super) fn bell(&self) -> &nix::sys::epoll::Epoll {
        self.listener.epoll()
    }

    /// Records the cgroup in the lock file, for whoever finds this starter dead.
    pub(super) fn note_group(&self, dir: &[u8]) {
        self.listener.note(dir);
    }

    pub(super) fn close(self) {
        self.listener.close();
    }
}

impl Starter {
    /// Whether this starter outlives its clients.
    pub(super) fn is_serving(&self) -> bool {
        self.serve.is_some()
    }

    /// Handles new connections and the lease's timer.
    pub(super) fn on_serve_ready(&mut self) {
        let Some(serve) = &mut self.serve else { return };
        let (came, dir) = (serve.listener.take(), serve.dir.clone());
        if serve.lease.has_run_out() {
            let keeps_ranks = serve.lease.terms().keeps_ranks();
            self.on_lease(if keeps_ranks { lease::Event::Expired } else { lease::Event::RanOut });
        }
        for came in came {
            match came {
                Incoming::Control(socket, frames) => {
                    self.link.came = Some((socket, frames));
                    self.on_link(link::Event::Opened);
                }
                Incoming::Output(socket, frames, have) => self.output.join(socket, frames, have),
                Incoming::Data(socket) => transfer::serve(socket, &dir),
                Incoming::Visit(socket) => self.on_visit(&socket),
            }
        }
    }

    /// Handles an event of the lease.
    fn on_lease(&mut self, event: lease::Event) {
        let Some(serve) = &mut self.serve else { return };
        let acts = serve.lease.on(event);
        for act in acts {
            let Some(serve) = &mut self.serve else { return };
            match act {
                lease::Act::SetTimer => {
                    serve.lease.set_to_end();
                    // The watchdog may have stopped the ranks a moment ago.
                    serve.lease.freezer().thaw();
                }
                lease::Act::Pause => {
                    serve.lease.set_to_bound();
                    let pauses = serve.lease.terms().on_end == OnLeaseEnd::Pause;
                    self.drop_unstarted();
                    if pauses {
                        self.pause();
                    }
                }
                lease::Act::Thaw => self.resume(),
                lease::Act::KillAll => {
                    serve.has_lost_ranks = true;
                    self.strike();
                    self.control.notice("the lease of this node has expired: everything it ran was killed");
                }
                lease::Act::Stay => serve.lease.set_to_story(),
                lease::Act::End => serve.is_ended = true,
            }
        }
    }

    /// Kills all processes at once, and continues serving: the ends are reported as usual.
    pub(super) fn strike(&mut self) {
        // Attempts that have ended by themselves do not count as killed.
        self.on_children();
        self.stop_all(SIGKILL as u8);
        // Processes that have left their group are still descendants.
        strike_descendants();
        self.orphans.want_look();
        self.end_late();
    }

    pub(super) fn stop_all(&mut self, signal: u8) {
        // Prelaunched attempts are stopped first: they would start when their predecessor is killed.
        let (held, others): (Vec<_>, Vec<_>) = self
            .table
            .keys()
            .into_iter()
            .partition(|key| self.table.get(*key).is_some_and(|e| e.state == State::Held));
        for key in held.into_iter().chain(others) {
            self.stop_by(key, signal);
        }
    }

    /// Records a SIGTERM. Returns whether this is a serving starter whose lease still allows the ranks their grace
    /// period.
    pub(super) fn note_terminated(&mut self) -> bool {
        self.serve.as_mut().is_some_and(|serve| {
            serve.is_terminated = true;
            !serve.lease.is_over()
        })
    }

    /// Whether a serving starter has neither a lease nor a client.
    pub(super) fn is_cut_off(&self) -> bool {
        self.is_serving() && self.is_lease_over() && self.control.socket().is_none()
    }

    /// Extends the lease. A private starter's lease has no expiry time.
    pub(super) fn renew_lease(&mut self, until_boottime_ns: u64) {
        // A renewal must not hide a lapse that the loop has not seen: attempts may have been abandoned during it.
        let is_late = |lease: &Lease| lease.terms().keeps_ranks() && !lease.is_over() && !lease.is_valid();
        if self.serve.as_ref().is_some_and(|serve| is_late(&serve.lease)) {
            self.on_lease(lease::Event::Expired);
        }
        if self.serve.as_mut().is_some_and(|serve| serve.lease.takes(until_boottime_ns)) {
            self.on_lease(lease::Event::Renewed);
        }
    }

    pub(super) fn on_terms(&mut self, terms: LeaseTerms) {
        self.serve.iter_mut().for_each(|serve| serve.lease.set_terms(terms));
    }

    pub(super) fn on_bye(&mut self) {
        self.bye = true;
        // The job has ended without this node.
        self.serve.iter_mut().for_each(|serve| serve.has_lost_ranks |= serve.lease.has_lapsed());
    }

    pub(super) fn on_resume(&mut self) {
        if self.serve.as_ref().is_some_and(|serve| serve.lease.is_valid()) {
            self.on_lease(lease::Event::Resumed);
        }
    }

    /// Whether the lease lets a new attempt start. If so, the job uses this node again.
    pub(super) fn use_lease(&mut self) -> bool {
        self.serve.as_mut().is_none_or(|serve| {
            let is_held = serve.lease.lets_launch();
            serve.has_lost_ranks &= !is_held;
            serve.is_terminated &= !is_held;
            is_held
        })
    }

    /// Whether the watchdog may have killed the ranks. Checks the clock, because the lease's timer may have fired
    /// unnoticed.
    pub(super) fn may_watch_have_killed(&self) -> bool {
        self.serve
            .as_ref()
            .is_some_and(|serve| !serve.lease.lets_launch() && serve.lease.terms().on_end != OnLeaseEnd::Run)
    }

    pub(super) fn is_lease_over(&self) -> bool {
        self.serve.as_ref().map_or(self.control.socket().is_none(), |serve| serve.lease.is_over())
    }

    /// Creates the ranks' progress file and passes it to the client. A private starter has inherited its file.
    pub(super) fn make_progress(&mut self, ranks: u32) -> std::io::Result<()> {
        if self.is_serving() {
            dup3(Slots::create(ranks)?.as_fd(), &mut self.progress, OFlag::O_CLOEXEC)?;
            self.owe_progress();
        }
        Ok(())
    }

    /// Decides whether to exit after the lease: when no client needs the reports, or their retention time has passed.
    pub(super) fn lease_ending(&mut self, is_idle: bool) -> Option<Ending> {
        // Without its socket no client can ever connect again.
        if let Some(serve) = &self.serve
            && (serve.is_terminated || self.is_cut_off() && serve.listener.is_removed())
        {
            if serve.lease.has_lapsed() {
                self.on_lease(lease::Event::RanOut);
            }
            if self.table.is_empty() && self.control.socket().is_none() {
                return Some(Ending::Closed);
            }
        }
        let has_story = || self.control.keeps_own_end() || self.output.keeps_whole();
        let is_over = self.is_lease_over();
        if is_over && is_idle && self.control.socket().is_none() && !has_story() {
            self.on_lease(lease::Event::Unneeded);
        }
        self.serve.as_ref().map_or(is_over, |serve| serve.is_ended).then_some(Ending::Closed)
    }

    /// Whether the output will never be read: the job ended without this node, and no command is attached.
    pub(super) fn is_given_up(&self) -> bool {
        self.serve.as_ref().is_some_and(|serve| serve.has_lost_ranks) && self.output.socket().is_none()
    }
}

#[cfg(test)]
#[path = "tables_tests.rs"]
mod tests;
