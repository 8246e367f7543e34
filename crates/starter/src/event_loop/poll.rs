//! The event loop's wait: for how long, and on which descriptors.

use super::Starter;
use crate::control::batching::SendBatching;
use crate::control::socket::ClientGone;
use crate::gang::LocalGang;
use crate::serve::SOCKET_CHECK_INTERVAL;
use dc_sys::pauses::PauseDetector;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// Polling interval for prelaunched processes that are about to exec.
const EXEC_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The descriptors that poll(2) found ready.
pub(super) struct ReadyDescriptors {
    pub control: bool,
    pub signals: bool,
    pub helper_events: bool,
    pub pipes: bool,
    pub gang: bool,
    pub output: bool,
    pub reader_gone: bool,
    pub serve: bool,
    pub persistent_workers: bool,
}

impl Starter {
    /// The time until the loop has something to do without any descriptor being ready.
    pub(super) fn time_until_due(&self, now: Instant) -> Option<Duration> {
        let polls_execs = self.pending.awaits_any_exec() && !self.table.is_frozen();
        let is_lease_over = matches!(&self.serve, Some(serve) if serve.lease().is_over());
        let checks_socket = is_lease_over && self.control.socket().is_none();
        let waits = [
            self.timers.time_until_next(now),
            self.sampler.time_until_due(now),
            self.control.batching().time_until_due(now),
            self.io.socket().batching().time_until_due(now),
            if polls_execs { Some(EXEC_POLL_INTERVAL) } else { None },
            self.reaper.reap_at().map(|at| at.saturating_duration_since(now)),
            if checks_socket { Some(SOCKET_CHECK_INTERVAL) } else { None },
            self.serve.as_ref().and_then(|serve| serve.time_until_output_is_dropped(now)),
            self.outer_pauses.as_ref().map(|_| PauseDetector::INTERVAL),
        ];
        waits.into_iter().flatten().min()
    }

    /// Waits in poll(2) for any of the starter's descriptors. A timeout of zero means that received control messages
    /// are still unhandled: then no more are read from the socket.
    pub(super) fn poll_descriptors<'a>(
        &'a self,
        timeout: Option<Duration>,
    ) -> Result<ReadyDescriptors, ClientGone> {
        let readable = PollFlags::POLLIN;
        let mut control = PollFlags::empty();
        // poll(2) reports a hangup whatever events are requested.
        control.set(PollFlags::POLLIN, timeout != Some(Duration::ZERO));
        let is_stuck =
            |waits: bool, batching: SendBatching| waits && batching.time_until_due(Instant::now()).is_none();
        control.set(PollFlags::POLLOUT, is_stuck(self.control.has_unsent_bytes(), self.control.batching()));
        let output_socket = self.io.socket();
        let mut output = PollFlags::empty();
        output.set(PollFlags::POLLOUT, is_stuck(output_socket.has_unsent_bytes(), output_socket.batching()));
        output.set(PollFlags::POLLIN, output_socket.is_resumable());
        let mut pipes = PollFlags::empty();
        pipes.set(PollFlags::POLLIN, !output_socket.is_full());
        // A missing descriptor is replaced by the eventfd with no events requested: cheaper than building a list.
        let wakeup = self.lookups.helper_events.as_fd();
        let maybe = |fd: Option<BorrowedFd<'a>>, flags| match fd {
            Some(fd) => PollFd::new(fd, flags),
            None => PollFd::new(wakeup, PollFlags::empty()),
        };
        let mut fds = [
            maybe(self.control.socket().map(AsFd::as_fd), control),
            PollFd::new(self.reaper.wakeup(), readable),
            PollFd::new(wakeup, readable),
            PollFd::new(self.io.wakeup(), pipes),
            maybe(self.gang.as_ref().map(LocalGang::wakeup), readable),
            maybe(output_socket.socket().map(AsFd::as_fd), output),
            maybe(self.serve.as_ref().map(|serve| serve.wakeup()).or(self.exec_sessions.socket()), readable),
            maybe(self.workers.wakeup(), readable),
        ];
        match poll(&mut fds, poll_timeout(timeout)) {
            Ok(_) | Err(Errno::EINTR | Errno::EAGAIN | Errno::ENOMEM) => {}
            Err(_) => return Err(ClientGone),
        }
        let events = fds.map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        let gone = PollFlags::POLLHUP | PollFlags::POLLERR;
        // A serving starter still reads what was sent before the hangup.
        if events[0].intersects(gone) && self.serve.is_none() {
            return Err(ClientGone);
        }
        Ok(ReadyDescriptors {
            control: events[0].intersects(readable | gone),
            signals: events[1].contains(readable),
            helper_events: events[2].contains(readable),
            pipes: events[3].contains(readable),
            gang: events[4].contains(readable),
            output: output_socket.is_resumable() && events[5].contains(readable),
            reader_gone: events[5].intersects(gone),
            serve: events[6].contains(readable),
            persistent_workers: events[7].contains(readable),
        })
    }
}

/// Converts a wait to a poll(2) timeout. Rounds up to milliseconds, so that poll(2) does not return just before the
/// timer is due.
fn poll_timeout(wait: Option<Duration>) -> PollTimeout {
    match wait {
        None => PollTimeout::NONE,
        Some(Duration::ZERO) => PollTimeout::ZERO,
        Some(wait) => PollTimeout::try_from(wait + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX),
    }
}
