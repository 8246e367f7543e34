//! Runs one of the operator's programs to its end or its deadline.

use dc_host::launch::{Launcher, Plan};
use dc_host::process::calls::{End, PidFd, Whose, reap, reap_blocking, signal_group};
use dc_model::CpuSet;
use dc_model::shown::shown;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, PipeReader, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// How much of the end of its output is kept.
const TAIL_BYTES: usize = 300;
/// The capacity of a pipe: one read empties it.
const READ_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub struct Hook {
    /// Its name in messages.
    pub name: String,
    pub program: PathBuf,
    /// The whole environment besides PATH, `NAME=value` each.
    pub env: Vec<String>,
    pub timeout: Duration,
}

impl Hook {
    /// # Errors
    /// How it failed, with the last line of its output.
    pub fn run(&self) -> Result<(), String> {
        let mut tail = Vec::new();
        let how = match self.supervise(&mut tail) {
            Ok(Some(End::Exited(0))) => return Ok(()),
            Ok(Some(End::Exited(status))) => format!("exit status {status}"),
            Ok(Some(End::Signalled(signal))) => format!("killed by signal {signal}"),
            Ok(None) => format!("killed after {} s (hook_timeout)", self.timeout.as_secs_f64()),
            Err(error) => format!("cannot run {:.300}: {error}", shown(&self.program).to_string()),
        };
        let tail = String::from_utf8_lossy(&tail);
        let last = tail.trim_end().lines().last().map(|line| format!(": {}", shown(line)));
        Err(format!("{}: {how}{}", self.name, last.unwrap_or_default()))
    }

    /// `None`: the deadline passed.
    fn supervise(&self, tail: &mut Vec<u8>) -> io::Result<Option<End>> {
        let (mut output, input) = io::pipe()?;
        let argv = [CString::new(self.program.as_os_str().as_bytes())?];
        let env = self.env.iter().map(String::as_str).chain([PATH]).map(CString::new);
        let null = File::open("/dev/null")?;
        let launched = Launcher::new()?.launch(&Plan {
            program: &argv[0],
            argv: [&argv, &[]],
            env: [&env.collect::<Result<Vec<_>, _>>()?, &[]],
            cwd: Some(c"/"),
            groups: &[],
            cpus: &CpuSet::new(),
            numa: None,
            stdin: Some(null.as_fd()),
            stdout: input.as_fd(),
            stderr: input.as_fd(),
            mask: &SigSet::empty(),
            files_max: None,
            pmi: None,
        });
        let pid = launched.map_err(|refused| io::Error::from_raw_os_error(refused.errno))?.pid;
        let end = self.wait(pid, &mut output, tail);
        if !matches!(end, Ok(Some(_))) {
            let _ = signal_group(pid, Signal::SIGKILL as u8);
            // A process that hangs on a file system may never end, and must not delay the report.
            let _ = std::thread::Builder::new().spawn(move || reap_blocking(pid));
        }
        end
    }

    fn wait(&self, pid: Pid, output: &mut PipeReader, tail: &mut Vec<u8>) -> io::Result<Option<End>> {
        let (process, deadline) = (PidFd::open(pid)?, Instant::now() + self.timeout);
        let mut bytes = vec![0; READ_BYTES];
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            let mut fds = [process.as_fd(), output.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            // After an error nothing is ready, and the loop goes on.
            let _ = poll(&mut fds, PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX));
            let [has_ended, has_output] = fds.map(|fd| fd.any() == Some(true));
            if has_output {
                let count = output.read(&mut bytes)?;
                tail.extend_from_slice(&bytes[..count]);
                tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
            }
            if has_ended {
                return Ok(reap(Whose::Pid(pid))?.map(|(_, end)| end));
            }
        }
        Ok(None)
    }
}
