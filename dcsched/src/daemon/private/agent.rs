//! A launch agent: the srun, ssh or PBS process that runs `dcd ephemeral` on other hosts.

use super::{PrivateEventMailbox, PrivateSchedulerEvent};
use dc_model::syntax::shell::quoted;
use dc_net::private::{self, AllowedTunnelPorts, NodeBootReport, StdioTunnel, TunnelSide, spawn_detached};
use nix::sys::signal::{SigSet, SigmaskHow};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use std::io::{self, BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tracing::info;

const LINE_BYTES_MAX: u64 = 4096;
/// How long to wait for the last line of stderr from a launch agent that has exited. The wait is bounded because ssh's
/// master process keeps that stream open.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(200);

pub struct LaunchAgent {
    child: Child,
    /// The agent's stdin and stdout.
    pub tunnel: StdioTunnel,
    has_ended: Arc<AtomicBool>,
}

/// Returns a shell line that executes dcd, from the same path as here or else from PATH. The shell's arguments are
/// passed on.
pub fn dcd_bootstrap_script() -> String {
    let dcd = private::find_dc_program("dcd");
    let failed = NodeBootReport {
        is_fatal: true,
        host: "${SLURMD_NODENAME-}".to_owned(),
        text: "dcd of this version is not installed there, neither at $dc_path nor on PATH: $dc_why"
            .to_owned(),
    };
    format!(
        "dc_path={}; dc_dcd=$dc_path; test -x \"$dc_dcd\" || dc_dcd=dcd; \
         dc_why=$(\"$dc_dcd\" ephemeral --help 2>&1 >/dev/null) && exec \"$dc_dcd\" ephemeral \"$@\"; \
         echo \"{failed}\" >&2; exit 1",
        quoted(&dcd)
    )
}

pub fn spawn_with_signals_unblocked(command: &mut Command) -> Result<Child, String> {
    let before = SigSet::empty().thread_swap_mask(SigmaskHow::SIG_SETMASK);
    let child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let _ = before.and_then(|before| before.thread_set_mask());
    child.map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))
}

/// Reads the non-empty lines of an agent's stderr. Long lines are split.
pub fn stderr_lines(stream: impl Read) -> impl Iterator<Item = String> {
    let mut stream = BufReader::new(stream);
    let next = move || {
        let mut line = Vec::new();
        let count = (&mut stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).ok()?;
        if count == 0 {
            return None;
        }
        Some(String::from_utf8_lossy(&line).trim().to_owned())
    };
    std::iter::from_fn(next).filter(|line| !line.is_empty())
}

impl LaunchAgent {
    /// Starts a launch agent whose events are tagged with `index`. Its stdout is served as a tunnel if `command` pipes
    /// it.
    pub fn start(
        command: &mut Command,
        index: usize,
        events: &PrivateEventMailbox,
        ports: &AllowedTunnelPorts,
    ) -> Result<Self, String> {
        let mut child = spawn_with_signals_unblocked(command)?;
        let input = child.stdin.take().ok_or("the agent has no standard input")?;
        let tunnel = StdioTunnel::new(TunnelSide::Scheduler, input, ports.clone());
        let mut agent = Self { child, tunnel, has_ended: Arc::default() };
        let silent = format!("{} exited without an error message", command.get_program().display());
        match agent.start_watcher_threads(index, events.clone(), silent) {
            Ok(()) => Ok(agent),
            Err(error) => {
                agent.kill();
                Err(format!("cannot start a thread: {error}"))
            }
        }
    }

    fn start_watcher_threads(
        &mut self,
        index: usize,
        events: PrivateEventMailbox,
        silent: String,
    ) -> io::Result<()> {
        if let Some(output) = self.child.stdout.take() {
            let tunnel = self.tunnel.clone();
            spawn_detached("tunnel", move || tunnel.serve(BufReader::new(output)))?;
        }
        let last = Arc::new(Mutex::new(silent));
        let (reading, read) = channel::<()>();
        let last_line = Arc::clone(&last);
        let reports = events.clone();
        let errors = self.child.stderr.take();
        spawn_detached("agent", move || {
            let _reading: Sender<()> = reading;
            for line in errors.into_iter().flat_map(stderr_lines) {
                info!(agent = index, "{}", line.escape_debug());
                match NodeBootReport::parse(&line) {
                    Some(report) => reports.push(PrivateSchedulerEvent::NodeReported(index, report)),
                    None => *last_line.lock().unwrap_or_else(PoisonError::into_inner) = line,
                }
            }
        })?;
        let pid = Pid::from_raw(self.child.id() as i32);
        let has_ended = Arc::clone(&self.has_ended);
        spawn_detached("agent", move || {
            // Only `kill` reaps the agent, so that its pid cannot be reused before then.
            let _ = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT);
            let _ = read.recv_timeout(LAST_LINE_TIMEOUT);
            has_ended.store(true, Ordering::SeqCst);
            events.push(PrivateSchedulerEvent::AgentEnded(
                index,
                last.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            ));
        })
    }

    /// Writes to the agent's stdin without blocking.
    pub fn write_stdin(&self, text: String) -> Result<(), String> {
        let tunnel = self.tunnel.clone();
        let sent = spawn_detached("agent", move || tunnel.write(text.as_bytes()));
        sent.map_err(|error| format!("cannot start a thread: {error}"))
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// Kills the launch agent without waiting for it. Its exit is reported later as an event.
    pub fn kill_without_waiting(&mut self) {
        let _ = self.child.kill();
    }

    pub fn kill(mut self) {
        self.kill_without_waiting();
        let _ = self.child.wait();
    }
}
