//! Exec sessions in a running job: `dcctl stacks`, `dcrun --overlap` and `srun --x11`. For each the starter launches a
//! helper process and passes it the connection.
//!
//! As the starter's child the helper has the job's user and limits, ends with the job,
//! and may attach to the ranks where Yama restricts ptrace (`crates/host/src/launch/child.rs`).
//!
//! On a cluster node dcd supplies the connection. On a single machine the starter listens on an abstract socket named
//! after the job, which leaves no file behind.

mod command;
mod debugger;
mod helper;
mod python;
mod stacks;
mod x11;

pub(super) use helper::main;

use super::{STARTER_ROLE_ARG, Starter, transfer};
use crate::launch::env::RankEnvironment;
use dc_host::cgroup::ranks::RankCgroup;
use dc_host::launch::ProcessLaunchPlan;
use dc_model::wire::{AttemptLaunch, StarterHello};
use dc_model::{CpuSet, JobUuid, Rank, SubtaskId};
use dc_net::LinkConn;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{Pid, geteuid};
use std::collections::{BTreeSet, HashMap};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use x11::ForwardedDisplay;

/// The argument that makes the starter's program act as the helper of an exec session.
pub(super) const EXEC_SESSION_ROLE_ARG: &str = "visit";
/// The reason given when an exec session's connection ends early.
pub const JOB_ENDED_MESSAGE: &str = "the job has ended there";
/// Prefixes of the rank variables that also apply to all ranks of a node together.
const NODE_WIDE_VAR_PREFIXES: [&str; 4] = ["DC_NODELIST=", "DC_NNODES=", "DC_CPUS=", "DC_GRES_"];

#[derive(Debug, Default)]
pub(super) struct ExecSessions {
    listener: Option<UnixListener>,
    /// The control groups of the helpers that run.
    groups: HashMap<Pid, RankCgroup>,
    display: Option<ForwardedDisplay>,
}

impl ExecSessions {
    pub(super) fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.listener.as_ref().map(AsFd::as_fd)
    }

    /// Gives the ranks a forwarded display, if the job asks for one on this node. Its other nodes get none: the user's
    /// own means nothing there.
    pub(super) fn open_display(&mut self, hello: &StarterHello, env: &mut RankEnvironment) -> io::Result<()> {
        let Some(node) = &hello.options.x11_node else { return Ok(()) };
        ["DISPLAY", "XAUTHORITY"].iter().for_each(|name| env.set_shared_path_var(name, None));
        if node.is_empty() || node.as_bytes() == env.node_name() {
            let display = self.display.insert(ForwardedDisplay::create()?);
            env.set_shared_path_var("DISPLAY", Some(Path::new(&display.name())));
            env.set_shared_path_var("XAUTHORITY", Some(display.authority()));
        }
        Ok(())
    }

    pub(super) fn close_display(&mut self) {
        self.display = None;
    }

    /// Releases the cgroup of a child that has ended, if it was a helper.
    pub(super) fn forget(&mut self, pid: Pid) {
        self.groups.remove(&pid);
    }
}

fn socket_name(job: JobUuid) -> String {
    format!("dc-starter-{job}")
}

fn socket_address(job: JobUuid) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(socket_name(job))
}

/// Whether dcrun runs this job on this machine.
#[must_use]
pub fn is_running_locally(job: JobUuid) -> bool {
    // Reads the socket table, because connecting would start a helper.
    let sockets = std::fs::read("/proc/net/unix").unwrap_or_default();
    String::from_utf8_lossy(&sockets).contains(&format!("@{}", socket_name(job)))
}

/// Connects to the starter of a job on this machine; `None` if there is none. Root may inspect any job, but runs
/// commands only in its own.
///
/// # Errors
/// When the job belongs to another user, or the connection fails.
pub fn connect(job: JobUuid, runs_command: bool) -> io::Result<Option<LinkConn>> {
    let socket = match UnixStream::connect_addr(&socket_address(job)?) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Ok(None),
        socket => socket?,
    };
    let me = geteuid();
    if getsockopt(&socket, PeerCredentials)?.uid() != me.as_raw() && (runs_command || !me.is_root()) {
        return Err(io::Error::other("the job belongs to another user"));
    }
    transfer::client_connection(socket).map(Some).map_err(io::Error::other)
}

impl Starter {
    /// Listens for exec sessions. The job runs even if that fails.
    pub(super) fn listen_for_exec_sessions(&mut self, job: JobUuid) {
        if !self.is_serving() {
            let listener = socket_address(job).and_then(|address| UnixListener::bind_addr(&address)).ok();
            self.exec_sessions.listener = listener.filter(|listener| listener.set_nonblocking(true).is_ok());
        }
    }

    pub(super) fn accept_exec_session(&mut self) {
        let may = |socket: &UnixStream| {
            getsockopt(socket, PeerCredentials)
                .is_ok_and(|peer| [0, geteuid().as_raw()].contains(&peer.uid()))
        };
        match self.exec_sessions.listener.as_ref().map(UnixListener::accept) {
            Some(Ok((socket, _))) if may(&socket) => self.on_exec_session(&socket),
            // Without a free descriptor the listener would stay readable, and the loop would spin.
            Some(Err(error)) if error.raw_os_error() == Some(nix::libc::EMFILE) => {
                self.exec_sessions.listener = None
            }
            _ => {}
        }
    }

    pub(super) fn on_exec_session(&mut self, socket: &UnixStream) {
        if let Err(error) = self.launch_exec_session_helper(socket, None) {
            self.control
                .send_notice(format!("cannot start a process for dcctl stacks, --overlap or --x11: {error}"));
        }
    }

    /// Returns a launch that combines the cores, memory and devices of all ranks on this node: the memory is that of
    /// the largest.
    fn combined_rank_resources(&self) -> Option<AttemptLaunch> {
        let mut launches = self.table.values().map(|entry| &entry.launch);
        let mut all = AttemptLaunch::clone(launches.next()?);
        for launch in launches {
            let (sum, more) = (&mut all.resources, &launch.resources);
            all.cpus = all.cpus.union(&launch.cpus);
            sum.allowed_cpus = sum.allowed_cpus.union(&more.allowed_cpus);
            sum.mem_bytes = sum.mem_bytes.max(more.mem_bytes);
            sum.devices.extend(more.devices.iter().cloned());
        }
        all.resources.devices.sort_by(|a, b| (&a.kind, a.index).cmp(&(&b.kind, b.index)));
        all.resources.devices.dedup();
        Some(all)
    }

    /// The running processes with their rank and subtask. Those of MPI_Comm_spawn count for the rank whose cores they
    /// use.
    fn running_processes(&self) -> BTreeSet<(Rank, SubtaskId, Pid)> {
        let mut running = BTreeSet::new();
        for key in self.table.keys() {
            let Some(entry) = self.table.get(key).filter(|it| it.is_start_reported && it.state.holds_cores())
            else {
                continue;
            };
            let pids = entry.process.map(|process| process.pid).into_iter().chain(self.spawned_pids(key));
            running.extend(pids.map(|pid| (entry.launch.rank, entry.launch.subtask, pid)));
        }
        running
    }

    /// With `only`, the helper knows no other subtask.
    pub(super) fn launch_exec_session_helper(
        &mut self,
        socket: &UnixStream,
        only: Option<SubtaskId>,
    ) -> io::Result<()> {
        let all = self.combined_rank_resources();
        let Some(job) = &self.job else { return Ok(()) };
        // The helper's arguments: whether the job has cores here, and RANK:SUBTASK:PID of each process.
        let mut running = self.running_processes();
        running.retain(|(_, subtask, _)| only.is_none_or(|only| only == *subtask));
        let args = ["dc-starter", STARTER_ROLE_ARG, EXEC_SESSION_ROLE_ARG].map(str::to_owned).into_iter();
        let args = args.chain([all.is_some().to_string()]);
        let args = args.chain(running.iter().map(|(rank, subtask, pid)| format!("{rank}:{subtask}:{pid}")));
        let argv = args.map(CString::new).collect::<Result<Vec<_>, _>>()?;
        let mut own =
            all.as_ref().map(|all| job.env.launch_vars(all, 0, None)).transpose()?.unwrap_or_default();
        own.retain(|variable| {
            NODE_WIDE_VAR_PREFIXES.iter().any(|name| variable.to_bytes().starts_with(name.as_bytes()))
        });
        let confined = self.confinement.as_mut().zip(all.as_ref());
        // Like a rank, the helper runs without a cgroup if none can be created.
        let group =
            confined.and_then(|(it, all)| it.cgroup_for_exec_session(all, running.len().max(1) as u64).ok());
        own.extend(all.iter().flat_map(|all| job.env.gpus.vars(all, group.as_ref())));
        let (null, unbound) = (File::options().write(true).open("/dev/null")?, CpuSet::new());
        let launched = self.launcher.launch(&ProcessLaunchPlan {
            program: c"/proc/self/exe",
            argv: [&argv, &[]],
            env: [job.env.shared_vars(), &own],
            pid_variable: None,
            cwd: None,
            cgroup_join_files: group.as_ref().map_or(&[], |group| &group.join_files),
            cpus: all.as_ref().filter(|_| self.binds_cpus).map_or(&unbound, |all| &all.cpus),
            numa: None,
            stdin: Some(socket.as_fd()),
            stdout: self.exec_sessions.display.as_ref().map_or(null.as_fd(), ForwardedDisplay::listener),
            stderr: null.as_fd(),
            signal_mask: &self.rank_mask,
            files_max: job.rank_nofile_limits,
            pmi: None,
        });
        let pid = launched.map_err(|refused| io::Error::from_raw_os_error(refused.errno))?.pid;
        self.exec_sessions.groups.extend(group.map(|group| (pid, group)));
        Ok(())
    }
}
