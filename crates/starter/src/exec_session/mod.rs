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

use crate::gang::LocalGang;
use crate::job::StarterJob;
use crate::launch::env::RankEnvironment;
use crate::spawn::STARTER_ROLE_ARG;
use crate::table::AttemptTable;
use crate::transfer;
use dc_host::cgroup::ranks::RankCgroup;
use dc_host::launch::ProcessLauncher;
use dc_model::wire::{AttemptLaunch, StarterHello};
use dc_model::{JobUuid, Rank, SubtaskId};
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

    /// Listens for exec sessions on a single machine. The job runs even if that fails.
    pub(super) fn listen(&mut self, job: JobUuid) {
        let listener = socket_address(job).and_then(|address| UnixListener::bind_addr(&address)).ok();
        self.listener = listener.filter(|listener| listener.set_nonblocking(true).is_ok());
    }

    /// Accepts a connection from the job's user or from root.
    pub(super) fn accept(&mut self) -> Option<UnixStream> {
        match self.listener.as_ref()?.accept() {
            Ok((socket, _)) => {
                let peer = getsockopt(&socket, PeerCredentials).ok()?;
                if [0, geteuid().as_raw()].contains(&peer.uid()) { Some(socket) } else { None }
            }
            Err(error) => {
                // Without a free descriptor the listener would stay readable, and the loop would spin.
                if error.raw_os_error() == Some(nix::libc::EMFILE) {
                    self.listener = None;
                }
                None
            }
        }
    }

    /// Launches the helper that serves a connection, in the control group `group`.
    pub(super) fn launch_helper(
        &mut self,
        socket: &UnixStream,
        target: &SessionTarget,
        group: Option<RankCgroup>,
        job: &StarterJob,
        launcher: &mut ProcessLauncher,
    ) -> io::Result<()> {
        let argv = target.helper_argv()?;
        let mut variables = Vec::new();
        if let Some(all) = &target.resources {
            variables = job.env.launch_vars(all, 0, None)?;
            variables.retain(|variable| {
                NODE_WIDE_VAR_PREFIXES.iter().any(|name| variable.to_bytes().starts_with(name.as_bytes()))
            });
            variables.extend(job.env.gpus.vars(all, group.as_ref()));
        }
        variables.extend(target.variables.iter().cloned());
        let null = File::options().write(true).open("/dev/null")?;
        let mut plan = job.unbound_plan(c"/proc/self/exe", &argv, null.as_fd());
        plan.env[1] = &variables;
        plan.cwd = None;
        plan.stdin = Some(socket.as_fd());
        if let Some(group) = &group {
            plan.cgroup_join_files = &group.join_files;
        }
        if let Some(all) = &target.resources
            && job.binds_cpus
        {
            plan.cpus = &all.cpus;
        }
        if let Some(display) = &self.display {
            plan.stdout = display.listener();
        }
        let launched =
            launcher.launch(&plan).map_err(|refused| io::Error::from_raw_os_error(refused.errno))?;
        if let Some(group) = group {
            self.groups.insert(launched.pid, group);
        }
        Ok(())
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

/// What the helper of an exec session is told of the job's ranks on this node.
#[derive(Debug)]
pub(super) struct SessionTarget {
    /// The resources of all ranks together; `None` if the job has no cores here.
    pub resources: Option<AttemptLaunch>,
    /// The running processes with their rank and subtask. Those of MPI_Comm_spawn count for the rank whose cores they
    /// use.
    pub processes: BTreeSet<(Rank, SubtaskId, Pid)>,
    /// Further variables for the helper's command.
    pub variables: Vec<CString>,
}

impl SessionTarget {
    /// With `only`, the helper knows no other subtask.
    pub(super) fn new(table: &AttemptTable, gang: Option<&LocalGang>, only: Option<SubtaskId>) -> Self {
        let mut processes = BTreeSet::new();
        for key in table.keys() {
            let Some(entry) = table.get(key) else { continue };
            let AttemptLaunch { rank, subtask, .. } = *entry.launch;
            let is_wanted = only.is_none() || only == Some(subtask);
            if !is_wanted || !entry.is_start_reported || !entry.state.holds_cores() {
                continue;
            }
            if let Some(process) = entry.process {
                processes.insert((rank, subtask, process.pid));
            }
            if let Some(gang) = gang {
                processes.extend(gang.spawned_pids(key).into_iter().map(|pid| (rank, subtask, pid)));
            }
        }
        Self { resources: combined_rank_resources(table, only), processes, variables: Vec::new() }
    }

    /// The launch of the running process, if there is just one.
    pub(super) fn sole_launch<'a>(&self, table: &'a AttemptTable) -> Option<&'a AttemptLaunch> {
        if self.processes.len() != 1 {
            return None;
        }
        let (_, subtask, _) = self.processes.first()?;
        let key = table.find_by_subtask(*subtask)?;
        Some(&table.get(key)?.launch)
    }

    /// The helper's arguments: whether the job has cores here, and RANK:SUBTASK:PID of each process.
    fn helper_argv(&self) -> io::Result<Vec<CString>> {
        let mut argv = Vec::new();
        for word in ["dc-starter", STARTER_ROLE_ARG, EXEC_SESSION_ROLE_ARG] {
            argv.push(CString::new(word)?);
        }
        argv.push(CString::new(self.resources.is_some().to_string())?);
        for (rank, subtask, pid) in &self.processes {
            argv.push(CString::new(format!("{rank}:{subtask}:{pid}"))?);
        }
        Ok(argv)
    }
}

/// Returns a launch that combines the cores, memory and devices of all ranks on this node: the memory is that of the
/// largest.
fn combined_rank_resources(table: &AttemptTable, only: Option<SubtaskId>) -> Option<AttemptLaunch> {
    let launches = table.values().map(|entry| &entry.launch);
    let mut launches = launches.filter(|launch| only.is_none() || only == Some(launch.subtask));
    let mut all = AttemptLaunch::clone(launches.next()?);
    for launch in launches {
        all.cpus = all.cpus.union(&launch.cpus);
        let sum = &mut all.resources;
        sum.allowed_cpus = sum.allowed_cpus.union(&launch.resources.allowed_cpus);
        sum.mem_bytes = sum.mem_bytes.max(launch.resources.mem_bytes);
        sum.devices.extend(launch.resources.devices.iter().cloned());
    }
    all.resources.devices.sort_by(|a, b| (&a.kind, a.index).cmp(&(&b.kind, b.index)));
    all.resources.devices.dedup();
    Some(all)
}
