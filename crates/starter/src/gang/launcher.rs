//! The extra process that a gang needs: its MPI's own launcher, or the PMIx server. The output of that process does not
//! affect a rank's state, and each of its steps has a deadline.

use super::listener::GangListener;
use super::ranks::{GangRanks, GangStage};
use super::{GangEffects, LocalGang, launcher_command, launcher_failure, own_executable_path};
use crate::control::socket::ControlSocket;
use crate::job::nul_byte_error;
use crate::shim::protocol::{GANG_VARIABLE, SHIM_ROLE_ARG};
use crate::spawn::STARTER_ROLE_ARG;
use crate::table::launch_failure;
use crate::timers::GangDeadline;
use dc_host::launch::ProcessLauncher;
use dc_host::process::syscalls::{
    ProcessTermination, WaitTarget, reap, reap_blocking, signal_group, signal_process,
};
use dc_model::{MpiFamily, Outcome};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc::SIGKILL;
use nix::unistd::{Pid, pipe2, read};
use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// How long ranks may take to exit after their launcher.
const RANK_EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes of the launcher's output that are kept.
const LAUNCHER_OUTPUT_BYTES_MAX: usize = 16 << 10;

/// The command that starts a gang's launcher or PMIx server.
#[derive(Clone, Copy, Debug)]
pub(super) struct LauncherCommand<'a> {
    pub program: &'a CStr,
    pub argv: &'a [CString],
    /// These variables override the job's.
    pub env: &'a [CString],
    pub output: BorrowedFd<'a>,
    /// The PMIx server's end of its connection to the starter.
    pub pmi: Option<BorrowedFd<'a>>,
}

#[derive(Default, Debug)]
pub(super) struct GangLauncher {
    /// `None` before the launch, and once the process is reaped.
    pid: Option<Pid>,
    output_pipe: Option<OwnedFd>,
    output: Vec<u8>,
    /// The launcher failed, so that its output is shown.
    has_failed: bool,
}

impl GangLauncher {
    /// Starts the MPI's own launcher, which starts a shim for each rank.
    pub fn start_mpirun(
        &mut self,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> Result<(), Outcome> {
        let job = effects.job;
        let family = ranks.spec.family;
        if family == MpiFamily::OpenMpi {
            let directory = launcher_command::create_private_directory(job.uuid, 0, ranks.slots.len());
            ranks.directory = Some(directory.map_err(launcher_failure)?);
        }
        let shim = own_executable_path().map_err(launcher_failure)?;
        let words = [shim.as_os_str().as_bytes(), STARTER_ROLE_ARG.as_bytes(), SHIM_ROLE_ARG.as_bytes()];
        let nul_failure = |error| launch_failure(nul_byte_error(error));
        let directory = ranks.directory.as_deref();
        let argv =
            launcher_command::launcher_argv(&ranks.spec.launcher, family, &ranks.programs, directory, &words)
                .map_err(nul_failure)?;
        let is_set = |name: &str| launcher_command::is_env_var_set(job.env.shared_vars(), name);
        let mut env = launcher_command::launcher_env_vars(family, directory, is_set);
        env.push(format!("{GANG_VARIABLE}={}", ranks.listener.address()));
        let env: Vec<CString> =
            env.into_iter().map(CString::new).collect::<Result<_, _>>().map_err(nul_failure)?;
        let program = CString::new(&ranks.spec.launcher[..]).map_err(nul_failure)?;
        let (pipe, output) = pipe2(OFlag::O_CLOEXEC).map_err(launcher_failure)?;
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(launcher_failure)?;
        ranks.listener.watch_launcher_output(&pipe).map_err(launcher_failure)?;
        self.output_pipe = Some(pipe);
        let command =
            LauncherCommand { program: &program, argv: &argv, env: &env, output: output.as_fd(), pmi: None };
        self.spawn(command, ranks, effects)
    }

    /// Starts the launcher or the PMIx server, unbound.
    pub fn spawn(
        &mut self,
        command: LauncherCommand<'_>,
        ranks: &GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> Result<(), Outcome> {
        let inherited = launcher_command::without_overridden(effects.job.env.shared_vars(), command.env);
        let mut plan = effects.job.unbound_plan(command.program, command.argv, command.output);
        plan.env = [&inherited, command.env];
        plan.pmi = command.pmi;
        if command.pmi.is_some() {
            // The server needs no directory; if the job's is missing, the ranks report that.
            plan.cwd = None;
        }
        let launched = effects.launcher.launch(&plan);
        self.pid = Some(launched.map_err(|error| launcher_failure(Errno::from_raw(error.errno)))?.pid);
        let timeout = Duration::from_millis(ranks.spec.timeout_ms);
        ranks.set_deadline(timeout, GangDeadline::Assembled, effects.timers);
        Ok(())
    }

    pub fn kill(&self) {
        if let Some(pid) = self.pid {
            let _ = signal_group(pid, SIGKILL as u8);
            let _ = signal_process(pid, SIGKILL as u8);
        }
    }

    pub fn mark_failed(&mut self) {
        self.has_failed = true;
    }

    pub fn read_output(&mut self, listener: &GangListener) {
        let Some(pipe) = &self.output_pipe else { return };
        let mut bytes = [0; 4096];
        loop {
            match read(pipe, &mut bytes) {
                Ok(len) if len > 0 => {
                    let room = LAUNCHER_OUTPUT_BYTES_MAX.saturating_sub(self.output.len());
                    self.output.extend_from_slice(&bytes[..len.min(room)]);
                }
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return,
                _ => break,
            }
        }
        listener.unwatch_launcher_output(pipe);
        self.output_pipe = None;
    }

    /// Shows the launcher's output, if it has failed or the user has asked for it.
    pub fn report_output(&self, is_verbose: bool, control: &mut ControlSocket) {
        if !self.has_failed && !is_verbose {
            return;
        }
        for line in String::from_utf8_lossy(&self.output).lines().filter(|line| !line.trim().is_empty()) {
            control.send_notice(format!("MPI launcher: {}", line.escape_debug()));
        }
    }
}

impl LocalGang {
    pub fn launcher_pid(&self) -> Option<Pid> {
        self.launcher.pid
    }

    /// Forgets the launcher after it was killed and reaped: its pid may be reused.
    pub fn on_all_killed(&mut self) {
        self.launcher.pid = None;
    }

    pub fn kill_and_reap_launcher(&mut self, launcher: &mut ProcessLauncher) {
        self.launcher.kill();
        if let Some(pid) = self.launcher.pid.take() {
            let _ = reap_blocking(pid);
            launcher.release_context(pid);
        }
    }

    pub(super) fn on_assembly_timeout(&mut self, effects: &mut GangEffects<'_>) {
        if self.ranks.stage != GangStage::Assembling {
            return;
        }
        let received = self.ranks.connected_shims();
        let count = self.ranks.slots.len();
        let seconds = self.ranks.spec.timeout_ms.div_ceil(1000);
        effects.control.send_notice(format!(
            "the MPI launcher has started {received} of {count} ranks in {seconds} s, and is killed (DC_MPI_TIMEOUT)"
        ));
        self.fail(launcher_failure(Errno::ETIMEDOUT), false, effects);
    }

    pub(super) fn on_launcher_exited(
        &mut self,
        pid: Pid,
        end: ProcessTermination,
        effects: &mut GangEffects<'_>,
    ) {
        let _ = signal_group(pid, SIGKILL as u8);
        let _ = reap(WaitTarget::Pid(pid));
        effects.launcher.release_context(pid);
        self.launcher.pid = None;
        match self.ranks.stage {
            GangStage::Picking | GangStage::Assembling => {
                let how = match end {
                    ProcessTermination::Exited(status) => format!("ended with status {status}"),
                    ProcessTermination::Signalled(signal) => format!("was killed by signal {signal}"),
                };
                let received = self.ranks.connected_shims();
                let count = self.ranks.slots.len();
                effects.control.send_notice(format!(
                    "the MPI launcher {how} when {received} of {count} ranks had started"
                ));
                self.fail(launcher_failure(Errno::ECHILD), false, effects);
            }
            GangStage::Running if !self.ranks.are_all_over() => {
                // The shims' messages may still be on their way.
                self.ranks.set_deadline(RANK_EXIT_TIMEOUT, GangDeadline::RanksExit, effects.timers);
            }
            GangStage::Running | GangStage::Over => {}
        }
    }
}
