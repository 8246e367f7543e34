//! Runs one of the operator's hook programs until it exits or times out.

use dc_host::launch::{ProcessLaunchPlan, ProcessLauncher};
use dc_host::process::syscalls::{
    PidFd, ProcessTermination, WaitTarget, bytes_readable, reap, reap_blocking, signal_group,
};
use dc_model::CpuSet;
use dc_model::syntax::escape::escaped;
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

const HOOK_PATH_ENV: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// How many trailing bytes of a hook's output are kept.
const OUTPUT_TAIL_BYTES: usize = 300;

#[derive(Debug)]
pub struct HookCommand {
    /// The hook's name in messages.
    pub name: String,
    pub program: PathBuf,
    /// The whole environment besides PATH, `NAME=value` each.
    pub env: Vec<String>,
    pub timeout: Duration,
}

impl HookCommand {
    /// # Errors
    /// How the hook failed, with the last line of its output.
    pub fn run(&self) -> Result<(), String> {
        let mut tail = Vec::new();
        let how = match self.launch_and_wait(&mut tail) {
            Ok(Some(ProcessTermination::Exited(0))) => return Ok(()),
            Ok(Some(ProcessTermination::Exited(status))) => format!("exit status {status}"),
            Ok(Some(ProcessTermination::Signalled(signal))) => format!("killed by signal {signal}"),
            Ok(None) => format!("killed after {} s (hook_timeout)", self.timeout.as_secs_f64()),
            Err(error) => format!("cannot run {:.300}: {error}", escaped(&self.program).to_string()),
        };
        let tail = String::from_utf8_lossy(&tail);
        let last = tail.trim_end().lines().last().map(|line| format!(": {}", escaped(line)));
        Err(format!("{}: {how}{}", self.name, last.unwrap_or_default()))
    }

    /// Launches the hook and waits for it. Returns `None` on timeout.
    fn launch_and_wait(&self, tail: &mut Vec<u8>) -> io::Result<Option<ProcessTermination>> {
        let (mut output, input) = io::pipe()?;
        let argv = [CString::new(self.program.as_os_str().as_bytes())?];
        let env = self.env.iter().map(String::as_str).chain([HOOK_PATH_ENV]).map(CString::new);
        let null = File::open("/dev/null")?;
        let launched = ProcessLauncher::new()?.launch(&ProcessLaunchPlan {
            program: &argv[0],
            argv: [&argv, &[]],
            env: [&env.collect::<Result<Vec<_>, _>>()?, &[]],
            pid_variable: None,
            cwd: Some(c"/"),
            cgroup_join_files: &[],
            cpus: &CpuSet::new(),
            numa: None,
            stdin: Some(null.as_fd()),
            stdout: input.as_fd(),
            stderr: input.as_fd(),
            signal_mask: &SigSet::empty(),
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

    fn wait(
        &self,
        pid: Pid,
        output: &mut PipeReader,
        tail: &mut Vec<u8>,
    ) -> io::Result<Option<ProcessTermination>> {
        let (process, deadline) = (PidFd::open(pid)?, Instant::now() + self.timeout);
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            let mut fds = [process.as_fd(), output.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            // After an error nothing is ready, and the loop continues.
            let _ = poll(&mut fds, PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX));
            let [has_ended, has_output] = fds.map(|fd| fd.any() == Some(true));
            if has_output {
                read_output_tail(output, tail)?;
            }
            if has_ended {
                return Ok(reap(WaitTarget::Pid(pid))?.map(|(_, end)| end));
            }
        }
        Ok(None)
    }
}

/// Reads all that waits in a hook's output pipe, whose capacity depends on the host's page size, and keeps only the
/// last bytes in `tail`.
fn read_output_tail(output: &mut PipeReader, tail: &mut Vec<u8>) -> io::Result<()> {
    let waiting = bytes_readable(&*output)?;
    output.take(waiting as u64).read_to_end(tail)?;
    tail.drain(..tail.len().saturating_sub(OUTPUT_TAIL_BYTES));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::fcntl::{FcntlArg, fcntl};
    use std::io::Write;

    #[test]
    fn the_last_line_is_found_in_a_large_pipe() {
        let (mut output, mut input) = io::pipe().unwrap();
        // The usual capacity with pages of 64 KiB.
        fcntl(&input, FcntlArg::F_SETPIPE_SZ(1 << 20)).unwrap();
        input.write_all(("early\n".repeat(100_000) + "last\n").as_bytes()).unwrap();
        let mut tail = Vec::new();
        read_output_tail(&mut output, &mut tail).unwrap();
        assert!(tail.len() == OUTPUT_TAIL_BYTES && tail.ends_with(b"early\nlast\n"));
    }
}
