//! A starter inside a job of Slurm: Slurm's signals, its control groups, and its variables of this node.

use super::Starter;
use crate::attempt::state_machine::AttemptState;
use dc_host::process::syscalls::ProcessTermination;
use dc_model::exit::SIGNAL_BASE;
use dc_model::slurm::DC_JOB_ID_VARIABLE;
use dc_model::wire::{StarterHello, StarterPlacement};
use nix::libc::{SIGCHLD, SIGCONT, SIGTERM};
use nix::unistd::Pid;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// Longest time between the SIGCONT and the SIGTERM that Slurm sends to all processes of a job to end it.
const SIGTERM_AFTER_SIGCONT_MAX: Duration = Duration::from_millis(200);
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Longest time that dcd takes to forward to the starter a signal that Slurm sent to the step.
const FORWARDED_SIGNAL_WINDOW: Duration = Duration::from_secs(2);
/// How long the starter waits for its own SIGTERM after a rank has died of one: Slurm may signal a rank before its
/// starter.
const SIGTERM_WAIT_AFTER_KILL: Duration = Duration::from_secs(1);
/// Bounds on how long the starter waits for its own SIGTERM after a rank exits, since a rank that catches SIGTERM may
/// exit with any status. The wait is a hundredth of the rank's run time; ranks for which that is below the lower bound
/// do not wait.
const SIGTERM_WAIT_AFTER_EXIT: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(50)];

const SLURM_NODE_VARS: [&str; 3] = ["SLURMD_NODENAME", "SLURM_CPUS_ON_NODE", "SLURM_TOPOLOGY_ADDR"];
const SLURM_GPU_VARS: [&str; 5] = [
    "SLURM_GPUS_ON_NODE",
    "CUDA_VISIBLE_DEVICES",
    "ROCR_VISIBLE_DEVICES",
    "ZE_AFFINITY_MASK",
    "GPU_DEVICE_ORDINAL",
];

static IS_INSIDE_SLURM: LazyLock<bool> =
    LazyLock::new(|| std::env::var_os("SLURMD_NODENAME").is_some() && !dc_cli::slurm::is_in_dc_job());

thread_local! {
    /// When the starter itself last received each signal.
    static RECEIVED: RefCell<BTreeMap<i32, Instant>> = const { RefCell::new(BTreeMap::new()) };
}

/// A job's environment, with this node's values of the variables by which Slurm describes a node.
pub fn with_local_slurm_vars(
    env: &[Vec<u8>],
    hello: &StarterHello,
    place: &StarterPlacement,
) -> Vec<Vec<u8>> {
    let mut env = env.to_vec();
    let value = |name: &str| env.iter().find_map(|var| var.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    let is_in_script =
        value(DC_JOB_ID_VARIABLE).is_some() && value(DC_JOB_ID_VARIABLE) == value("SLURM_JOB_ID");
    // In a script the variables describe dc's job, also if this node is part of a job of Slurm.
    let is_own = |name: &&&str| (is_in_script || hello.host.is_script) && name.starts_with("SLURM");
    if is_in_script {
        let names = env.iter_mut().filter(|var| var.starts_with(b"SLURMD_NODENAME="));
        names.for_each(|var| *var = [b"SLURMD_NODENAME=", &place.host[..]].concat());
    }
    let has_gpus = std::env::var_os("SLURM_STEP_GPUS").is_some();
    for name in
        SLURM_NODE_VARS.iter().chain(SLURM_GPU_VARS.iter().filter(|_| has_gpus)).filter(|name| !is_own(name))
    {
        let Some(value) = std::env::var_os(name) else { continue };
        let prefix = format!("{name}=").into_bytes();
        env.retain(|var| !var.starts_with(&prefix));
        env.push([&prefix, value.as_bytes()].concat());
    }
    env
}

/// Whether Slurm tracks this process by a cgroup. Slurm cannot remove its cgroup while that contains another one.
pub fn is_in_slurm_cgroup() -> bool {
    *IS_INSIDE_SLURM
        && std::fs::read_to_string("/proc/self/cgroup").is_ok_and(|groups| groups.contains("/step_"))
}

impl Starter {
    /// Reads pending signals. Where Slurm signals all processes of a job, ranks get SIGTERM before dcrun has
    /// stopped them: their ends are neither failures nor successes.
    pub(super) fn read_signals(&mut self) {
        if !*IS_INSIDE_SLURM {
            // One read is enough: all children are reaped, however many signals are pending.
            let signal = self.signals.read_signal().ok().flatten();
            if signal.is_some_and(|info| info.ssi_signo as i32 == nix::libc::SIGIO) {
                self.shm_watch.iter_mut().for_each(crate::shm_files::ShmFileWatch::on_sigio);
            }
            if signal.is_some_and(|info| info.ssi_signo as i32 == SIGTERM) && self.record_sigterm() {
                self.stop_all_attempts(SIGTERM as u8);
            }
            return;
        }
        let mut until = None;
        loop {
            match self.signals.read_signal().ok().flatten().map(|info| info.ssi_signo as i32) {
                Some(SIGTERM) => return self.on_slurm_sigterm(),
                Some(SIGCONT) => until = until.or(Some(Instant::now() + SIGTERM_AFTER_SIGCONT_MAX)),
                Some(SIGCHLD) => {}
                Some(nix::libc::SIGIO) => {
                    self.shm_watch.iter_mut().for_each(crate::shm_files::ShmFileWatch::on_sigio)
                }
                Some(signal) => drop(RECEIVED.with_borrow_mut(|all| all.insert(signal, Instant::now()))),
                None if until.is_some_and(|until| Instant::now() < until) => {
                    std::thread::sleep(SIGNAL_POLL_INTERVAL)
                }
                None => return,
            }
        }
    }

    /// Whether Slurm has just sent this signal to all processes of the step, including the ranks. Where Slurm tracks
    /// processes by cgroups it signals only dcd, and dcd cannot tell the difference.
    pub(super) fn has_slurm_signalled_ranks(&mut self, signal: u8) -> bool {
        if !*IS_INSIDE_SLURM {
            return false;
        }
        self.reap_exited_children();
        let received = RECEIVED.with_borrow_mut(|all| all.remove(&signal.into()));
        received.is_some_and(|at| at.elapsed() < FORWARDED_SIGNAL_WINDOW)
    }

    /// How long to delay handling a child's exit, in case Slurm is sending SIGTERM to all processes of the step.
    pub(super) fn reap_delay(&self, pid: Pid, end: ProcessTermination) -> Option<Duration> {
        const TERM: u8 = SIGTERM as u8;
        let entry = self.table.get(IS_INSIDE_SLURM.then(|| self.table.find_by_pid(pid))??)?;
        let ran = entry.process.filter(|_| entry.state == AttemptState::Running)?.started_at.elapsed();
        if end == ProcessTermination::Signalled(TERM) || end == ProcessTermination::Exited(SIGNAL_BASE + TERM)
        {
            return Some(SIGTERM_WAIT_AFTER_KILL);
        }
        let [least, most] = SIGTERM_WAIT_AFTER_EXIT;
        Some((ran / 100).min(most)).filter(|wait| *wait >= least)
    }

    /// Handles a SIGTERM from Slurm: delays reporting the ranks' exits until dcd or dcrun sends `Stop`. A scheduler
    /// that saw the exits first would relaunch the ranks.
    fn on_slurm_sigterm(&mut self) {
        self.record_sigterm();
        for key in self.table.keys() {
            if self
                .table
                .get(key)
                .is_some_and(|entry| matches!(entry.state, AttemptState::Running | AttemptState::Held))
            {
                // The rank has its SIGTERM already.
                self.stop_with_signal(key, SIGCONT as u8);
                self.table.get_mut(key).into_iter().for_each(|entry| entry.stop_signal = SIGTERM as u8);
                self.reap_at = Some(Instant::now() + FORWARDED_SIGNAL_WINDOW);
            }
        }
    }
}
