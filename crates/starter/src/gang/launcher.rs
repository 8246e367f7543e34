//! The extra process that a gang needs: its MPI's own launcher, or the PMIx server. The output of that process does not
//! affect a rank's state, and each of its steps has a deadline.

use super::{
    GangDeadline, GangStage, Starter, launch_failure, launcher_command, launcher_failure, own_executable_path,
};
use crate::STARTER_ROLE_ARG;
use crate::job::nul_byte_error;
use crate::shim::protocol::{GANG_VARIABLE, SHIM_ROLE_ARG};
use crate::timers::StarterTimer;
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan};
use dc_host::process::syscalls::{ProcessTermination, WaitTarget, reap, signal_group, signal_process};
use dc_model::{CpuSet, LaunchStage, Outcome};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc::SIGKILL;
use nix::unistd::{Pid, pipe2, read};
use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

/// How long ranks may take to exit after their launcher.
const RANK_EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes of the launcher's output that are kept.
const LAUNCHER_OUTPUT_BYTES_MAX: usize = 16 << 10;

impl Starter {
    pub(super) fn start_launcher(&mut self) -> Result<(), Outcome> {
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Ok(()) };
        gang.stage = GangStage::Assembling;
        if gang.spec.family == dc_model::MpiFamily::OpenMpi {
            gang.directory = Some(
                launcher_command::create_private_directory(job.uuid, 0, gang.slots.len())
                    .map_err(launcher_failure)?,
            );
        }
        let shim = own_executable_path().map_err(launcher_failure)?;
        let words = [shim.as_os_str().as_bytes(), STARTER_ROLE_ARG.as_bytes(), SHIM_ROLE_ARG.as_bytes()];
        let of_string = |e| {
            let ProcessLaunchError { stage, errno } = nul_byte_error(e);
            Outcome::NotLaunched { stage, errno }
        };
        let (what, directory) = (&gang.spec, gang.directory.as_deref());
        let argv =
            launcher_command::launcher_argv(&what.launcher, what.family, &gang.programs, directory, &words)
                .map_err(of_string)?;
        let shared = job.env.shared_vars();
        let has = |name: &str| launcher_command::is_env_var_set(shared, name);
        let mut env = launcher_command::launcher_env_vars(gang.spec.family, gang.directory.as_deref(), has);
        env.push(format!("{GANG_VARIABLE}={}", gang.listener.address()));
        let env: Vec<CString> =
            env.into_iter().map(CString::new).collect::<Result<_, _>>().map_err(of_string)?;
        let program = CString::new(&gang.spec.launcher[..]).map_err(of_string)?;
        let (pipe, output) = pipe2(OFlag::O_CLOEXEC).map_err(launcher_failure)?;
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(launcher_failure)?;
        gang.listener.watch_launcher_output(&pipe).map_err(launcher_failure)?;
        gang.launcher_output_pipe = Some(pipe);
        self.spawn_launcher(&program, &argv, &env, output.as_fd(), None)
    }

    /// Starts the launcher or the PMIx server, unbound; `env` overrides the job's variables.
    pub(super) fn spawn_launcher(
        &mut self,
        program: &CStr,
        argv: &[CString],
        env: &[CString],
        output: BorrowedFd<'_>,
        pmi: Option<BorrowedFd<'_>>,
    ) -> Result<(), Outcome> {
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Ok(()) };
        let plan = ProcessLaunchPlan {
            program,
            argv: [argv, &[]],
            env: [&launcher_command::without_overridden(job.env.shared_vars(), env), env],
            // The server needs no directory; if the job's is missing, the ranks report that.
            pid_variable: None,
            cwd: job.cwd.as_deref().filter(|_| pmi.is_none()),
            cgroup_join_files: &[],
            cpus: &CpuSet::new(),
            numa: None,
            stdin: None,
            stdout: output,
            stderr: output,
            signal_mask: &self.rank_mask,
            files_max: job.rank_nofile_limits,
            pmi,
        };
        let launched = self.launcher.launch(&plan).map_err(|e| launcher_failure(Errno::from_raw(e.errno)))?;
        gang.launcher = Some(launched.pid);
        let deadline = Instant::now() + Duration::from_millis(gang.spec.timeout_ms);
        self.timers.set(deadline, StarterTimer::Gang(gang.serial, GangDeadline::Assembled));
        Ok(())
    }

    pub(super) fn kill_launcher(&mut self) {
        if let Some(pid) = self.gang.as_ref().and_then(|gang| gang.launcher) {
            let _ = signal_group(pid, SIGKILL as u8);
            let _ = signal_process(pid, SIGKILL as u8);
        }
    }

    /// Handles the end of a child if it is the launcher; returns whether it was.
    pub(crate) fn on_launcher_exited(&mut self, pid: Pid, end: ProcessTermination) -> bool {
        let Some(gang) = self.gang.as_mut().filter(|gang| gang.launcher == Some(pid)) else { return false };
        let _ = signal_group(pid, SIGKILL as u8);
        let _ = reap(WaitTarget::Pid(pid));
        self.launcher.release_context(pid);
        self.orphans.request_scan();
        gang.launcher = None;
        match gang.stage {
            GangStage::Picking | GangStage::Assembling => {
                let how = match end {
                    ProcessTermination::Exited(status) => format!("ended with status {status}"),
                    ProcessTermination::Signalled(signal) => format!("was killed by signal {signal}"),
                };
                let received = gang.slots.iter().filter(|slot| slot.shim.is_some()).count();
                let count = gang.slots.len();
                self.control.send_notice(format!(
                    "the MPI launcher {how} when {received} of {count} ranks had started"
                ));
                self.fail_gang(launch_failure(LaunchStage::Launcher, Errno::ECHILD), false);
            }
            GangStage::Running if gang.slots.iter().any(|slot| !slot.is_over) => {
                // The shims' messages may still be on their way.
                self.timers.set(
                    Instant::now() + RANK_EXIT_TIMEOUT,
                    StarterTimer::Gang(gang.serial, GangDeadline::RanksExit),
                );
            }
            GangStage::Running | GangStage::Over => {}
        }
        self.finish_gang_if_done();
        true
    }

    pub(super) fn read_launcher_output(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        let Some(pipe) = &gang.launcher_output_pipe else { return };
        let mut bytes = [0; 4096];
        loop {
            match read(pipe, &mut bytes) {
                Ok(len) if len > 0 => {
                    let room = LAUNCHER_OUTPUT_BYTES_MAX.saturating_sub(gang.launcher_output.len());
                    gang.launcher_output.extend_from_slice(&bytes[..len.min(room)]);
                }
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return,
                _ => break,
            }
        }
        gang.listener.unwatch_launcher_output(pipe);
        gang.launcher_output_pipe = None;
    }
}
