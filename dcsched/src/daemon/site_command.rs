//! Runs the site's commands and sends mails, in order, in background threads. Failures are logged and not retried.

use dc_model::notify::NOTIFY_TIME_LIMIT_S;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawn};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::sys::stat::Mode;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tracing::warn;

const OUTPUT_BYTES_MAX: usize = 64 << 10;
const QUEUED_TASKS_MAX: usize = 10_000;
/// How long a background task may run before the next one starts beside it. Together with the time limit of commands,
/// this bounds the number that run at once.
const NEXT_TASK_DELAY_MAX: Duration = Duration::from_secs(2);
pub const COMMAND_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default, Debug)]
pub struct SiteCommand {
    /// The program's path, then its arguments.
    pub argv: Vec<OsString>,
    /// Additions to dcsched's own environment.
    pub env: Vec<(&'static str, String)>,
    pub input: String,
}

impl SiteCommand {
    /// Starts the site's command with `posix_spawn`. Avoids `Command`, whose child would inherit the signals that the
    /// daemon blocks.
    fn spawn(&self, output: Option<&PipeWriter>) -> io::Result<Pid> {
        // A file, so that a command that does not read its input blocks nothing.
        let input = File::from(memfd_create(c"input", MFdFlags::MFD_CLOEXEC)?);
        input.write_all_at(self.input.as_bytes(), 0)?;
        let mut actions = PosixSpawnFileActions::init()?;
        actions.add_dup2(input.as_raw_fd(), 0)?;
        match output {
            Some(pipe) => actions.add_dup2(pipe.as_raw_fd(), 1)?,
            None => actions.add_open(1, c"/dev/null", OFlag::O_WRONLY, Mode::empty())?,
        }
        let mut attributes = PosixSpawnAttr::init()?;
        attributes.set_flags(
            PosixSpawnFlags::POSIX_SPAWN_SETPGROUP
                | PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK
                | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF,
        )?;
        attributes.set_sigmask(&SigSet::empty())?;
        attributes.set_sigdefault(&SigSet::all())?;
        let own = std::env::vars_os().filter(|(name, _)| self.env.iter().all(|(added, _)| name != added));
        let env = own.chain(self.env.iter().map(|(name, value)| (name.into(), value.into())));
        let env = env.map(|(name, value)| CString::new([name.as_bytes(), b"=", value.as_bytes()].concat()));
        let words = self.argv.iter().map(|word| CString::new(word.as_bytes()));
        let words = words.collect::<Result<Vec<_>, _>>()?;
        let env = env.collect::<Result<Vec<_>, _>>()?;
        let program = words.first().ok_or(Errno::ENOENT)?;
        Ok(posix_spawn(program.as_c_str(), &actions, &attributes, &words, &env)?)
    }

    pub fn run(&self) -> Result<(), String> {
        self.run_with_timeout(Duration::from_secs(NOTIFY_TIME_LIMIT_S)).map_err(|why| {
            if nix::sys::prctl::get_no_new_privs() == Ok(true) {
                format!("{why}; a mailer that is setuid or setgid cannot work in this service: see MAIL in dcsched(8)")
            } else {
                why
            }
        })
    }

    /// Runs the site's command and waits for it. After `limit` it is killed with its process group.
    pub fn run_with_timeout(&self, limit: Duration) -> Result<(), String> {
        let pid = self.spawn(None).map_err(|error| format!("cannot run {}: {error}", self.program()))?;
        self.wait(pid, limit, || std::thread::sleep(COMMAND_POLL_INTERVAL))
    }

    /// Runs the site's command for at most `limit`, and returns its standard output.
    pub fn output(&self, limit: Duration) -> Result<Vec<u8>, String> {
        let started = io::pipe().and_then(|(reader, writer)| Ok((self.spawn(Some(&writer))?, reader)));
        let (pid, pipe) = started.map_err(|error| format!("cannot run {}: {error}", self.program()))?;
        let mut output = CommandOutput { pipe: Some(pipe), bytes: Vec::new() };
        let ended = self.wait(pid, limit, || _ = output.read_within(COMMAND_POLL_INTERVAL));
        // The end of the pipe is not awaited: a process that the command has left behind may keep it open.
        while output.read_within(Duration::ZERO) {}
        if output.bytes.len() > OUTPUT_BYTES_MAX {
            return Err(format!("{} has written more than {OUTPUT_BYTES_MAX} bytes", self.program()));
        }
        ended.map(|()| output.bytes)
    }

    fn program(&self) -> std::borrow::Cow<'_, str> {
        self.argv.first().map(|word| word.to_string_lossy()).unwrap_or_default()
    }

    /// Waits for the started command, and calls `pause` between two looks at it.
    fn wait(&self, pid: Pid, limit: Duration, mut pause: impl FnMut()) -> Result<(), String> {
        let program = self.program();
        let started = Instant::now();
        loop {
            let is_late = started.elapsed() > limit;
            return Err(match waitpid(pid, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(_, 0)) => return Ok(()),
                Ok(WaitStatus::Exited(_, status)) => format!("{program} ended with status {status}"),
                Ok(WaitStatus::Signaled(..)) if is_late => format!("{program} was killed after {limit:?}"),
                Ok(WaitStatus::Signaled(_, signal, _)) => format!("{program} was killed by {signal}"),
                Err(errno) => format!("cannot wait for {program}: {}", errno.desc()),
                Ok(_) => {
                    if is_late {
                        let _ = killpg(pid, Signal::SIGKILL);
                    }
                    pause();
                    continue;
                }
            });
        }
    }
}

/// The standard output of a running command.
struct CommandOutput {
    /// `None` at its end, or once the command has written too much.
    pipe: Option<PipeReader>,
    bytes: Vec<u8>,
}

impl CommandOutput {
    /// Waits at most `limit` for output, and returns whether there was some.
    fn read_within(&mut self, limit: Duration) -> bool {
        let Some(pipe) = &mut self.pipe else {
            // A command that has closed its output is about to exit.
            std::thread::sleep(limit / 10);
            return false;
        };
        let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::ZERO);
        if poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], timeout) != Ok(1) {
            return false;
        }
        let mut piece = [0; 4096];
        let count = pipe.read(&mut piece).unwrap_or(0);
        self.bytes.extend(&piece[..count]);
        if count == 0 || self.bytes.len() > OUTPUT_BYTES_MAX {
            self.pipe = None;
        }
        count > 0
    }
}

/// A task for the background queue: the prefix of the log line if it fails, and the work, which may block.
type BackgroundTask = (String, Box<dyn FnOnce() -> Result<(), String> + Send>);

#[derive(Default, Debug)]
struct TaskCounters {
    unfinished: AtomicU64,
    failed: AtomicU64,
}

impl TaskCounters {
    fn on_end(&self, what: &str, result: Result<(), String>) {
        if let Err(why) = result {
            warn!("{what}: {why}");
            self.failed.fetch_add(1, SeqCst);
        }
        self.unfinished.fetch_sub(1, SeqCst);
    }
}

/// A queue of blocking tasks. Its thread starts with the first task.
#[derive(Default, Debug)]
pub struct BackgroundTaskQueue {
    sender: Option<SyncSender<BackgroundTask>>,
    counts: Arc<TaskCounters>,
}

impl BackgroundTaskQueue {
    /// Queues a task, and never blocks. `failure` begins the log line if the task fails.
    pub fn push(&mut self, failure: String, work: impl FnOnce() -> Result<(), String> + Send + 'static) {
        self.counts.unfinished.fetch_add(1, SeqCst);
        self.sender = self.sender.take().or_else(|| self.start());
        let why = match self.sender.as_ref().map(|sender| sender.try_send((failure.clone(), Box::new(work))))
        {
            Some(Ok(())) => return,
            Some(Err(_)) => format!("{QUEUED_TASKS_MAX} others are waiting"),
            None => "no thread can be started".to_owned(),
        };
        self.counts.on_end(&failure, Err(why));
    }

    fn start(&self) -> Option<SyncSender<BackgroundTask>> {
        let (sender, tasks) = sync_channel::<BackgroundTask>(QUEUED_TASKS_MAX);
        let counts = Arc::clone(&self.counts);
        let run_all = move || {
            for (failure, work) in tasks {
                let (done, wait) = sync_channel(1);
                let what = failure.clone();
                let shared = Arc::clone(&counts);
                let run = move || {
                    shared.on_end(&what, work());
                    let _ = done.send(());
                };
                match std::thread::Builder::new().spawn(run) {
                    Ok(_) => wait.recv_timeout(NEXT_TASK_DELAY_MAX).unwrap_or_default(),
                    Err(error) => counts.on_end(&failure, Err(format!("no thread can be started: {error}"))),
                }
            }
        };
        std::thread::Builder::new().name("site command".to_owned()).spawn(run_all).ok().map(|_| sender)
    }

    pub fn is_idle(&self) -> bool {
        self.counts.unfinished.load(SeqCst) == 0
    }

    pub fn failures(&self) -> u64 {
        self.counts.failed.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(line: &str) -> SiteCommand {
        SiteCommand { argv: ["/bin/sh", "-c", line].map(Into::into).into(), ..SiteCommand::default() }
    }

    #[test]
    fn a_hanging_command_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock");
        let call = SiteCommand {
            input: "x".repeat(1 << 20),
            ..shell(&format!("flock {} sleep 600; :", lock.display()))
        };
        assert_eq!(
            call.run_with_timeout(Duration::from_millis(200)),
            Err("/bin/sh was killed after 200ms".to_owned())
        );
        assert_eq!(shell(&format!("flock {} true", lock.display())).run(), Ok(()));
    }

    #[test]
    fn a_command_does_not_inherit_blocked_signals() {
        SigSet::from(Signal::SIGTERM).thread_block().unwrap();
        let argv = ["/bin/grep", "-q", "^SigBlk:.0*$", "/proc/self/status"].map(Into::into).into();
        assert_eq!(SiteCommand { argv, ..SiteCommand::default() }.run(), Ok(()));
    }
}
