//! A handle of a process that stays valid after its pid is reused: a pidfd, or before Linux 5.3 the process's
//! directory in /proc.

use super::syscalls::{WaitTarget, peek_exited_child, pidfd_open, pidfd_signal};
use nix::errno::Errno;
use nix::fcntl::{OFlag, open, openat};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::signal::{SigSet, SigmaskHow};
use nix::sys::stat::Mode;
use nix::unistd::Pid;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The shortest interval at which a process is polled for its end when pidfds are unavailable; it grows up to
/// [`POLL_INTERVAL_MAX`].
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(200);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct PidFd(PidHandle);

#[derive(Debug)]
enum PidHandle {
    Native(OwnedFd),
    PolledProcess(Arc<PolledProcess>),
}

#[derive(Debug)]
struct PolledProcess {
    pid: Pid,
    /// The process's /proc directory, unreadable once it is reaped. `None` for a child that /proc hides (hidepid).
    dir: Option<OwnedFd>,
    /// An eventfd that a polling thread makes readable when the process ends. The thread starts when the descriptor is
    /// first requested.
    end: EventFd,
    is_watched: AtomicBool,
}

impl PidFd {
    /// Opens a handle to the process that has this pid at the moment.
    pub fn open(pid: Pid) -> nix::Result<Self> {
        match pidfd_open(pid) {
            // Seccomp filters return either of these errors.
            Err(Errno::ENOSYS | Errno::EPERM) => {
                Ok(Self(PidHandle::PolledProcess(Arc::new(PolledProcess::open(pid)?))))
            }
            opened => opened.map(|fd| Self(PidHandle::Native(fd))),
        }
    }

    /// Sends SIGKILL to the process of this handle, never to another that has reused its pid.
    pub fn kill(&self) -> nix::Result<()> {
        self.signal(nix::libc::SIGKILL)
    }

    pub fn signal(&self, signal: i32) -> nix::Result<()> {
        match &self.0 {
            PidHandle::Native(fd) => pidfd_signal(fd.as_fd(), signal),
            PidHandle::PolledProcess(process) => process.signal(signal),
        }
    }

    /// A descriptor that is readable when the process has ended, for as long as this handle exists.
    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.0 {
            PidHandle::Native(fd) => fd.as_fd(),
            PidHandle::PolledProcess(process) => {
                PolledProcess::start_polling_thread(process);
                process.end.as_fd()
            }
        }
    }

    /// The descriptor by which dc-exec signals the process.
    #[must_use]
    pub fn signal_fd(&self) -> Option<BorrowedFd<'_>> {
        match &self.0 {
            PidHandle::Native(fd) => Some(fd.as_fd()),
            PidHandle::PolledProcess(process) => process.dir.as_ref().map(AsFd::as_fd),
        }
    }

    /// Waits at most `ms_max` ms for the process to end.
    pub fn wait_for_exit(&self, ms_max: u16) {
        match &self.0 {
            PidHandle::Native(fd) => drop(poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLIN)], ms_max)),
            PidHandle::PolledProcess(process) => {
                let started = Instant::now();
                while !process.has_ended() && started.elapsed() < Duration::from_millis(ms_max.into()) {
                    sleep_before_poll(started);
                }
            }
        }
    }

    #[must_use]
    pub fn has_ended(&self) -> bool {
        match &self.0 {
            PidHandle::Native(fd) => poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLIN)], 0u8) == Ok(1),
            PidHandle::PolledProcess(process) => process.has_ended(),
        }
    }
}

impl AsFd for PidFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        Self::as_fd(self)
    }
}

impl PolledProcess {
    fn open(pid: Pid) -> nix::Result<Self> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let dir = match open(format!("/proc/{pid}").as_str(), flags, Mode::empty()) {
            Ok(dir) => Some(dir),
            Err(_) if pid.as_raw() > 0 && peek_exited_child(WaitTarget::Pid(pid)).is_ok() => None,
            Err(Errno::ENOENT) => return Err(Errno::ESRCH),
            Err(errno) => return Err(errno),
        };
        let end = EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?;
        Ok(Self { pid, dir, end, is_watched: AtomicBool::new(false) })
    }

    fn has_ended(&self) -> bool {
        if let Ok(end) = peek_exited_child(WaitTarget::Pid(self.pid)) {
            return end.is_some();
        }
        let Some(dir) = &self.dir else { return true };
        let mut stat = [0; 1024];
        let file = openat(dir, "stat", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty());
        match file.and_then(|file| nix::unistd::read(file, &mut stat)) {
            Ok(count) => stat_shows_dead_process(&stat[..count]),
            Err(errno) => matches!(errno, Errno::ESRCH | Errno::ENOENT),
        }
    }

    /// Sends a signal to the process. Before Linux 5.1 the pid could be reused between the check that the process lives
    /// and the signal.
    fn signal(&self, signal: i32) -> nix::Result<()> {
        match self.dir.as_ref().map(|dir| pidfd_signal(dir.as_fd(), signal)) {
            Some(Err(Errno::ENOSYS | Errno::EPERM)) | None if self.has_ended() => Err(Errno::ESRCH),
            Some(Err(Errno::ENOSYS | Errno::EPERM)) | None => {
                nix::sys::signal::kill(self.pid, nix::sys::signal::Signal::try_from(signal)?)
            }
            Some(sent) => sent,
        }
    }

    /// Starts the thread that polls for the process's end, unless it runs already. If that fails, the next call tries
    /// again.
    fn start_polling_thread(this: &Arc<Self>) {
        if this.is_watched.swap(true, Ordering::Relaxed) {
            return;
        }
        let (process, started) = (Arc::downgrade(this), Instant::now());
        let watch = move || {
            while let Some(process) = process.upgrade() {
                if process.has_ended() {
                    let _ = process.end.write(1);
                    return;
                }
                drop(process);
                sleep_before_poll(started);
            }
        };
        // The thread inherits the mask, and must not take the signals that other threads wait for.
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK);
        let thread = std::thread::Builder::new().name("pidfd".to_owned()).spawn(watch);
        let _ = mask.and_then(|mask| mask.thread_set_mask());
        this.is_watched.store(thread.is_ok(), Ordering::Relaxed);
    }
}

fn sleep_before_poll(started: Instant) {
    std::thread::sleep((started.elapsed() / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
}

/// Whether /proc/PID/stat shows a zombie without other threads.
fn stat_shows_dead_process(stat: &[u8]) -> bool {
    let after_name = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
    let mut fields = after_name.split(|byte| *byte == b' ').skip(1);
    matches!(fields.next(), Some(b"Z" | b"X")) && matches!(fields.nth(16), Some(b"0" | b"1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    #[test]
    fn polling_fallback_tracks_child_and_grandchild() {
        // The second sleep never reaps the first.
        let mut shell = Command::new("sh");
        let mut child =
            shell.args(["-c", "sleep 600 & echo $!; exec sleep 600"]).stdout(Stdio::piped()).spawn().unwrap();
        let grandchild = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let pids = [grandchild.parse().unwrap(), child.id() as i32].map(Pid::from_raw);
        let processes =
            pids.map(|pid| PidFd(PidHandle::PolledProcess(Arc::new(PolledProcess::open(pid).unwrap()))));
        for process in &processes {
            let is_readable =
                |ms: u16| poll(&mut [PollFd::new(process.as_fd(), PollFlags::POLLIN)], ms) == Ok(1);
            assert!(!process.has_ended() && !is_readable(0));
            process.kill().unwrap();
            assert!(is_readable(u16::MAX) && process.has_ended());
        }
        child.wait().unwrap();
        assert_eq!(processes[1].kill(), Err(Errno::ESRCH));
    }
}
