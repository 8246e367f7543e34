//! Runs the programs of a hook until one fails or the time is over: as root those that exec.conf names, the others as dcd's
//! user.

use super::programs::hook_programs;
use dc_exec::{HOOK_BYTES_MAX, Stage, is_allowed_hook_variable, user_variables};
use dc_host::launch::{ProcessLaunchPlan, ProcessLauncher};
use dc_host::process::syscalls::{
    PidFd, ProcessTermination, WaitTarget, bytes_readable, reap, reap_blocking, signal_group,
};
use dc_model::CpuSet;
use dc_model::syntax::escape::escaped;
use dc_starter::client::dc_exec_client::{DcExecClient, DcExecClientError};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Pid, User};
use std::ffi::CString;
use std::fs::File;
use std::io::{self, PipeReader, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How many trailing bytes of a hook's output are kept.
const OUTPUT_TAIL_BYTES: usize = 300;

#[derive(Debug)]
pub struct HookCommand {
    /// The hook's name in messages.
    pub name: String,
    pub program: PathBuf,
    /// The user of the hook's job.
    pub uid: Option<u32>,
    pub exec: Option<PathBuf>,
    /// The environment except for the variables of the job's user, `NAME=value` each.
    pub env: Vec<String>,
    pub timeout: Duration,
}

impl HookCommand {
    /// # Errors
    /// How the hook failed, with the last line of its output.
    pub fn run(&self) -> Result<(), String> {
        let deadline = Instant::now() + self.timeout;
        let programs = hook_programs(&self.program).map_err(|error| {
            format!("{}: cannot list {:.300}: {error}", self.name, escaped(&self.program).to_string())
        })?;
        programs.iter().try_for_each(|program| self.run_program(program, deadline))
    }

    fn run_program(&self, program: &Path, deadline: Instant) -> Result<(), String> {
        let mut tail = Vec::new();
        let how = match self.launch_and_wait(program, deadline, &mut tail) {
            Ok(Some(ProcessTermination::Exited(0))) => return Ok(()),
            Ok(Some(ProcessTermination::Exited(status))) => format!("exit status {status}"),
            Ok(Some(ProcessTermination::Signalled(signal))) => format!("killed by signal {signal}"),
            Ok(None) => format!("killed after {} s (hook_timeout)", self.timeout.as_secs_f64()),
            Err(error) => format!("cannot run {:.300}: {error}", escaped(program).to_string()),
        };
        let which =
            program.file_name().filter(|_| program != self.program).map(|it| format!(" {}:", escaped(it)));
        let tail = String::from_utf8_lossy(&tail);
        let last = tail.trim_end().lines().last().map(|line| format!(": {}", escaped(line)));
        Err(format!("{}:{} {how}{}", self.name, which.unwrap_or_default(), last.unwrap_or_default()))
    }

    /// Returns `None` on timeout.
    fn launch_and_wait(
        &self,
        program: &Path,
        deadline: Instant,
        tail: &mut Vec<u8>,
    ) -> io::Result<Option<ProcessTermination>> {
        let (mut output, input) = io::pipe()?;
        let pid = match self.launch_as_root(program, deadline, input.as_fd()) {
            Ok(Some(pid)) => pid,
            Ok(None) => self.launch(program, input.as_fd())?,
            // The user's jobs are refused too, which is no fault of the node.
            Err(error @ DcExecClientError::Refused { stage: Stage::Account, errno: 0, .. }) => {
                tracing::warn!("{} is left out: {error}", self.name);
                return Ok(Some(ProcessTermination::Exited(0)));
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        let end = wait(pid, deadline, &mut output, tail);
        if !matches!(end, Ok(Some(_))) {
            // dc-exec kills root's hook at the same time.
            let _ = signal_group(pid, Signal::SIGKILL as u8);
            // A process that hangs on a file system may never end, and must not delay the report.
            let _ = std::thread::Builder::new().spawn(move || reap_blocking(pid));
        }
        end
    }

    /// Returns `None` if the program is not to run as root. A variable that is too long for dc-exec is left out.
    fn launch_as_root(
        &self,
        program: &Path,
        deadline: Instant,
        output: BorrowedFd<'_>,
    ) -> Result<Option<Pid>, DcExecClientError> {
        let named = program.to_str().filter(|it| it.starts_with('/') && !it.contains('\n'));
        let Some((exec, named)) = self.exec.as_ref().zip(named) else { return Ok(None) };
        let is_allowed =
            |it: &&String| it.split_once('=').is_some_and(|it| is_allowed_hook_variable(it.0, it.1));
        let mut variables: Vec<&String> = self.env.iter().filter(is_allowed).collect();
        variables.sort_by_key(|it| it.len());
        let mut name = named.to_owned();
        for variable in variables {
            if name.len() + variable.len() < HOOK_BYTES_MAX {
                name.extend(["\n", variable]);
            }
        }
        let left = deadline.saturating_duration_since(Instant::now());
        DcExecClient::new(exec).run_hook(name, self.uid.unwrap_or(0), left, output)
    }

    fn launch(&self, program: &Path, output: BorrowedFd<'_>) -> io::Result<Pid> {
        let argv = [CString::new(program.as_os_str().as_bytes())?];
        let of_user = self.uid.into_iter().flat_map(|uid| match User::from_uid(uid.into()) {
            Ok(Some(user)) => user_variables(uid, user.gid.as_raw(), &user.name),
            _ => user_variables(uid, uid, &uid.to_string()),
        });
        let env = self.env.iter().cloned().chain(of_user.map(|(name, value)| format!("{name}={value}")));
        let env = env.map(CString::new);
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
            stdout: output,
            stderr: output,
            signal_mask: &SigSet::empty(),
            files_max: None,
            pmi: None,
        });
        Ok(launched.map_err(|refused| io::Error::from_raw_os_error(refused.errno))?.pid)
    }
}

fn wait(
    pid: Pid,
    deadline: Instant,
    output: &mut PipeReader,
    tail: &mut Vec<u8>,
) -> io::Result<Option<ProcessTermination>> {
    let process = PidFd::open(pid)?;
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
