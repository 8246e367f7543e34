//! The extra process that a gang needs: its MPI's own launcher, or the PMIx server. The output of that process does not
//! affect a rank's state, and each of its steps has a deadline.

use super::{Deadline, Stage, Starter, command, no_launcher, own_program, refused};
use crate::ROLE_WORD;
use crate::job::not_a_string;
use crate::shim::protocol::{GANG_VARIABLE, SHIM_WORD};
use crate::timers::Timer;
use dc_host::launch::{Plan, Refused};
use dc_host::process::calls::{End, Whose, reap, signal_group, signal_process};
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
const ORPHANED: Duration = Duration::from_secs(2);
/// Bytes of the launcher's output that are kept.
const CHATTER_BYTES_MAX: usize = 16 << 10;

impl Starter {
    pub(super) fn start_launcher(&mut self) -> Result<(), Outcome> {
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Ok(()) };
        gang.stage = Stage::Assembling;
        if gang.what.family == dc_model::MpiFamily::OpenMpi {
            gang.directory =
                Some(command::private_directory(job.uuid, 0, gang.seats.len()).map_err(no_launcher)?);
        }
        let shim = own_program().map_err(no_launcher)?;
        let words = [shim.as_os_str().as_bytes(), ROLE_WORD.as_bytes(), SHIM_WORD.as_bytes()];
        let of_string = |e| {
            let Refused { stage, errno } = not_a_string(e);
            Outcome::NotLaunched { stage, errno }
        };
        let (what, directory) = (&gang.what, gang.directory.as_deref());
        let argv = command::arguments(&what.launcher, what.family, &gang.programs, directory, &words)
            .map_err(of_string)?;
        let shared = job.env.shared();
        let has = |name: &str| command::is_set(shared, name);
        let mut env = command::variables(gang.what.family, gang.directory.as_deref(), has);
        env.push(format!("{GANG_VARIABLE}={}", gang.listener.address()));
        let env: Vec<CString> =
            env.into_iter().map(CString::new).collect::<Result<_, _>>().map_err(of_string)?;
        let program = CString::new(&gang.what.launcher[..]).map_err(of_string)?;
        let (pipe, said) = pipe2(OFlag::O_CLOEXEC).map_err(no_launcher)?;
        fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(no_launcher)?;
        gang.listener.add_chatter(&pipe).map_err(no_launcher)?;
        gang.chatter_pipe = Some(pipe);
        self.spawn_launcher(&program, &argv, &env, said.as_fd(), None)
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
        let plan = Plan {
            program,
            argv: [argv, &[]],
            env: [&command::without(job.env.shared(), env), env],
            // The server needs no directory; if the job's is missing, the ranks report that.
            cwd: job.cwd.as_deref().filter(|_| pmi.is_none()),
            groups: &[],
            cpus: &CpuSet::new(),
            numa: None,
            stdin: None,
            stdout: output,
            stderr: output,
            mask: &self.rank_mask,
            files_max: job.files_max,
            pmi,
        };
        let launched = self.launcher.launch(&plan).map_err(|e| no_launcher(Errno::from_raw(e.errno)))?;
        gang.launcher = Some(launched.pid);
        let deadline = Instant::now() + Duration::from_millis(gang.what.timeout_ms);
        self.timers.set(deadline, Timer::Gang(gang.serial, Deadline::Assembled));
        Ok(())
    }

    pub(super) fn kill_launcher(&mut self) {
        if let Some(pid) = self.gang.as_ref().and_then(|gang| gang.launcher) {
            let _ = signal_group(pid, SIGKILL as u8);
            let _ = signal_process(pid, SIGKILL as u8);
        }
    }

    /// Handles the end of a child if it is the launcher; returns whether it was.
    pub(crate) fn on_launcher_exited(&mut self, pid: Pid, end: End) -> bool {
        let Some(gang) = self.gang.as_mut().filter(|gang| gang.launcher == Some(pid)) else { return false };
        let _ = signal_group(pid, SIGKILL as u8);
        let _ = reap(Whose::Pid(pid));
        self.launcher.forget(pid);
        self.orphans.want_look();
        gang.launcher = None;
        match gang.stage {
            Stage::Picking | Stage::Assembling => {
                let how = match end {
                    End::Exited(status) => format!("ended with status {status}"),
                    End::Signalled(signal) => format!("was killed by signal {signal}"),
                };
                let came = gang.seats.iter().filter(|seat| seat.shim.is_some()).count();
                let count = gang.seats.len();
                self.control
                    .notice(format!("the MPI launcher {how} when {came} of {count} ranks had started"));
                self.fail_gang(refused(LaunchStage::Launcher, Errno::ECHILD), false);
            }
            Stage::Running if gang.seats.iter().any(|seat| !seat.is_over) => {
                // The shims' messages may still be on their way.
                self.timers.set(Instant::now() + ORPHANED, Timer::Gang(gang.serial, Deadline::Orphaned));
            }
            Stage::Running | Stage::Over => {}
        }
        self.maybe_gang_over();
        true
    }

    pub(super) fn on_chatter(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        let Some(pipe) = &gang.chatter_pipe else { return };
        let mut bytes = [0; 4096];
        loop {
            match read(pipe, &mut bytes) {
                Ok(len) if len > 0 => {
                    let room = CHATTER_BYTES_MAX.saturating_sub(gang.chatter.len());
                    gang.chatter.extend_from_slice(&bytes[..len.min(room)]);
                }
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return,
                _ => break,
            }
        }
        gang.listener.remove_chatter(pipe);
        gang.chatter_pipe = None;
    }
}
