//! Ranks of an MPI job that the starter launches itself. Each speaks PMI-1 with it over a socket.

use super::interfaces::MpiInterfaces;
use super::pmi::{PmiAction, PmiServer, fence_group_number};
use super::pmix::PmixServerConnection;
use super::requests::{GangRequests, MpiRequester};
use super::spawned::{SpawnPlacement, SpawnedProcess};
use super::torch::{self, TorchRank, TorchRendezvous};
use super::{GangDeadline, ProcessLaunchError, Starter, launcher_command};
use crate::attempt::table::AttemptKey;
use crate::checkpoint::lookups::PickedCheckpointSet;
use crate::launch::compat_env;
use crate::pmix::protocol::{JOB_WORLD_NUMBER, Member, MpiServiceReply, SpawnProgram, ToPmixServer};
use crate::timers::StarterTimer;
use dc_host::launch::{PMI_FD, ProcessLaunchPlan};
use dc_host::process::syscalls::cpu_affinity;
use dc_model::args::SubtaskArgEntry;
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::job::NodeMpiHint;
use dc_model::wire::{self, MpiFence, StarterHello};
use dc_model::{Attempt, LaunchStage, MpiFamily, Restart};
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socketpair};
use nix::unistd::Pid;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

/// How long ranks wait for others in MPI_Finalize over several nodes, before they continue alone.
const FINALIZE_BARRIER_TIMEOUT: Duration = Duration::from_millis(250);
/// The default checkpoint budget for MPI jobs: all ranks wait for the slowest checkpoint, and write to the disks at the
/// same time.
const DEFAULT_CHECKPOINT_BUDGET_VAR: (&str, &str) = ("DC_CHECKPOINT_PERCENT", "1");
const LIBFABRIC_INTERFACE_VARS: [&str; 2] = ["FI_TCP_IFACE", "FI_SOCKETS_IFACE"];
const ORTED_DIRECTORY_VARS: [&str; 2] = ["OMPI_MCA_orte_tmpdir_base", "OMPI_MCA_btl_vader_backing_directory"];
const PMI_READ_BYTES: usize = 4096;

/// An `MPI_COMM_WORLD`: that of the job's ranks, or a spawned one.
#[derive(Debug)]
pub struct MpiWorld {
    pub pmi_server: PmiServer,
    /// The node of each rank.
    pub rank_nodes: Vec<u32>,
    /// The starter's end of each local process's PMI socket. Indexed by slot, like the next two fields.
    sockets: Vec<Option<OwnedFd>>,
    pub pmix_variables: Vec<Vec<Vec<u8>>>,
    pub unlaunched: Vec<(SpawnProgram, SpawnPlacement)>,
}

impl MpiWorld {
    #[must_use]
    pub fn new(pmi_server: PmiServer, rank_nodes: Vec<u32>) -> Self {
        let sockets = (0..pmi_server.slot_count()).map(|_| None).collect();
        Self { pmi_server, rank_nodes, sockets, pmix_variables: Vec::new(), unlaunched: Vec::new() }
    }
}

/// What waits for the answer to an exchange of data between a gang's nodes.
#[derive(Debug)]
pub enum ExchangeWaiter {
    /// The choice of checkpoints, with the sets on this node.
    CheckpointSets(Vec<PickedCheckpointSet>),
    Pmi {
        world: u32,
        group: u64,
    },
    Pmix {
        ticket: u32,
    },
    ServiceRound,
    SafeSet,
    RestartFiles,
    Torch,
}

#[derive(Debug)]
pub struct NativeGang {
    /// A name that no other gang has.
    pub(super) name: String,
    pub(super) attempt: Attempt,
    /// This node's index in the gang, and the number of nodes.
    pub(super) node: u32,
    pub(super) node_count: u32,
    /// `MPI_UNIVERSE_SIZE`: the job's cores.
    pub(super) universe_size: u32,
    pub(super) mpi_mode: NodeMpiHint,
    /// Empty unless the ranks are the tasks of an srun step.
    cpu_binding_vars: Vec<CString>,
    /// The variables that the rank in each slot has beyond the job's, such as those of one program's `-x`.
    pub(super) own_variables: Vec<Vec<CString>>,
    /// Set if the ranks must avoid some network interfaces of this host.
    pub(super) interfaces: Option<MpiInterfaces>,
    pub(super) worlds: BTreeMap<u32, MpiWorld>,
    /// The spawned processes on this node, until they are reaped.
    pub(super) spawned: Vec<SpawnedProcess>,
    pub(super) requests: GangRequests,
    pub(super) pmix: Option<PmixServerConnection>,
    /// The receivers of pending exchanges, by group.
    pub(super) waiters: BTreeMap<u64, ExchangeWaiter>,
    /// The slots of ranks that were killed after MPI_Abort, or because they were stranded.
    pub(super) killed_slots: BTreeSet<usize>,
    /// Why there is no PMIx server, until that is reported.
    pub(super) pmix_error: Option<String>,
    pub(super) torch: Option<TorchRendezvous>,
}

impl NativeGang {
    #[must_use]
    pub fn new(
        hello: &StarterHello,
        gang: &wire::GangLaunch,
        ranks: &[Vec<wire::AttemptLaunch>],
        programs: &[u32],
    ) -> Self {
        let first = ranks.iter().flatten().next();
        let rank_of_slot =
            |launches: &Vec<wire::AttemptLaunch>| launches.first().map_or(0, |launch| launch.rank.0);
        let here: Vec<u32> = ranks.iter().map(rank_of_slot).collect();
        let node = here.first().and_then(|rank| gang.nodes.get(*rank as usize)).copied();
        let attempt = first.map_or(Attempt(0), |launch| launch.attempt);
        let may_oversubscribe = hello.options.mpi == NodeMpiHint::Oversubscribed;
        // Ranks on other nodes are taken to have as many cores as those here.
        let cores: usize = ranks.iter().filter_map(|list| Some(list.first()?.cores.max(1) as usize)).sum();
        let mut universe_size = cores * gang.nodes.len() / ranks.len().max(1);
        if may_oversubscribe && hello.placement.is_none() {
            universe_size = universe_size.max(cpu_affinity(Pid::from_raw(0)).unwrap_or_default().len());
        }
        let (name, universe_size) = (format!("dc-{}-{attempt}", hello.job), universe_size as u32);
        let mut server = PmiServer::new(name.clone(), here, programs.to_vec(), &gang.nodes);
        server.set_universe_size(universe_size);
        let node_count = gang.nodes.iter().max().map_or(1, |last| last + 1);
        let cpus = ranks.iter().filter_map(|launches| Some(&launches.first()?.cpus));
        let cpu_binding_vars = hello.options.mpi.is_step().then(|| compat_env::cpu_binding_vars(cpus));
        let own_variables = |launches: &Vec<wire::AttemptLaunch>| {
            let entries = launches.iter().take(1).flat_map(|launch| &launch.args);
            to_cstrings(entries.filter_map(|entry| match SubtaskArgEntry::from(&entry[..]) {
                SubtaskArgEntry::Variable(text) => Some(text),
                _ => None,
            }))
        };
        Self {
            name,
            own_variables: ranks.iter().map(own_variables).collect(),
            cpu_binding_vars: to_cstrings(cpu_binding_vars.unwrap_or_default()),
            attempt,
            node: node.unwrap_or(0),
            node_count,
            interfaces: (node_count > 1).then(MpiInterfaces::find).flatten(),
            universe_size,
            mpi_mode: hello.options.mpi,
            worlds: [(JOB_WORLD_NUMBER, MpiWorld::new(server, gang.nodes.clone()))].into(),
            spawned: Vec::new(),
            requests: GangRequests::new(may_oversubscribe),
            pmix: None,
            waiters: BTreeMap::new(),
            killed_slots: BTreeSet::new(),
            pmix_error: None,
            torch: TorchRendezvous::new(hello),
        }
    }

    /// The PMI server of the job's own ranks, as opposed to spawned ones.
    pub(super) fn job_pmi_server(&self) -> &PmiServer {
        &self.worlds[&JOB_WORLD_NUMBER].pmi_server
    }

    /// Whether MPI_Comm_spawn may start processes on this node.
    pub(super) fn may_spawn(&self) -> bool {
        match self.mpi_mode {
            NodeMpiHint::Oversubscribed => true,
            NodeMpiHint::WithoutSpawn | NodeMpiHint::Step | NodeMpiHint::StepWithoutPmi => false,
            NodeMpiHint::Unspecified | NodeMpiHint::Unexpected => {
                self.universe_size as usize > self.worlds[&JOB_WORLD_NUMBER].rank_nodes.len()
            }
        }
    }

    pub(super) fn with_member_pmi_slot(&mut self, who: Member, change: impl FnOnce(&mut PmiServer, usize)) {
        if let Some(MpiWorld { pmi_server, .. }) = self.worlds.get_mut(&who.world)
            && let Some(slot) = pmi_server.slot_of_rank(who.rank)
        {
            change(pmi_server, slot);
        }
    }

    pub(super) fn send_pmi_reply(&mut self, world: u32, slot: usize, text: &str) {
        let Some(socket) = self.worlds.get_mut(&world).and_then(|world| world.sockets.get_mut(slot)) else {
            return;
        };
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        // The rank waits for this answer alone, so that its socket has room.
        socket.take_if(|socket| send(socket.as_raw_fd(), text.as_bytes(), flags) != Ok(text.len()));
    }

    fn rank_variables(&self, world: &MpiWorld, slot: usize, family: MpiFamily) -> Vec<Vec<u8>> {
        let (mut variables, here) = (world.pmi_server.pmi_env_vars(slot), world.pmi_server.slot_count());
        variables.extend([
            format!("PMI_FD={PMI_FD}"),
            format!("DC_NODEID={}", self.node),
            format!("DC_NNODES={}", self.node_count),
            format!("DC_LOCALID={slot}"),
            format!("DC_LOCAL_NTASKS={here}"),
            format!("MPI_LOCALRANKID={slot}"),
            format!("MPI_LOCALNRANKS={here}"),
        ]);
        if self.mpi_mode.is_step() {
            // A step's task may call an mpirun, which would mistake itself for a rank.
            let has_pmi = self.mpi_mode == NodeMpiHint::Step;
            variables.retain(|it| it.starts_with("DC_") || has_pmi && it.starts_with("PMI_"));
        } else if family == MpiFamily::Pmix {
            variables.extend([
                format!("OMPI_COMM_WORLD_RANK={}", world.pmi_server.rank_at(slot)),
                format!("OMPI_COMM_WORLD_SIZE={}", world.rank_nodes.len()),
                format!("OMPI_UNIVERSE_SIZE={}", world.pmi_server.universe_size()),
                format!("OMPI_COMM_WORLD_LOCAL_RANK={slot}"),
                format!("OMPI_COMM_WORLD_NODE_RANK={slot}"),
                format!("OMPI_COMM_WORLD_LOCAL_SIZE={here}"),
            ]);
        }
        if let Some(torch) = &self.torch {
            variables.extend(torch.variables(TorchRank {
                rank: world.pmi_server.rank_at(slot),
                world_size: world.rank_nodes.len(),
                local_rank: slot,
                local_size: here,
                node: self.node,
                node_count: self.node_count,
                attempt: self.attempt.0,
            }));
        }
        variables.extend(self.pmix.iter().flat_map(|pmix| pmix.settings.clone()));
        let pmix = world.pmix_variables.get(slot).cloned().unwrap_or_default();
        variables.into_iter().map(String::into_bytes).chain(pmix).collect()
    }
}

fn launcher_error(errno: Errno) -> ProcessLaunchError {
    ProcessLaunchError { stage: LaunchStage::Launcher, errno: errno as i32 }
}

fn to_cstrings(variables: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Vec<CString> {
    variables
        .into_iter()
        .filter_map(|variable| CString::new(variable).ok())
        .filter(|it| !it.is_empty())
        .collect()
}

impl Starter {
    pub(super) fn native_gang(&mut self) -> Option<&mut NativeGang> {
        self.gang.as_mut()?.native.as_mut()
    }

    /// Creates the PMI socket of a process that is about to be launched. Returns the process's end, and its MPI
    /// variables.
    pub(super) fn connect_rank(
        &mut self,
        world: u32,
        slot: usize,
    ) -> Result<(OwnedFd, Vec<CString>), ProcessLaunchError> {
        let (ours, peer_end) =
            socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)
                .map_err(launcher_error)?;
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else {
            return Err(launcher_error(Errno::ECHILD));
        };
        let native = gang.native.as_mut().ok_or(launcher_error(Errno::ECHILD))?;
        gang.listener.watch_rank_socket(world, slot, &ours).map_err(launcher_error)?;
        native.worlds.get_mut(&world).ok_or(launcher_error(Errno::ECHILD))?.sockets[slot] = Some(ours);
        // On one host MPICH's transport needs no port.
        let is_mpi = native.mpi_mode != NodeMpiHint::StepWithoutPmi;
        let transports =
            (native.node_count == 1 && !native.mpi_mode.is_step()).then_some(("UCX_TLS", "^tcp"));
        // If one program chooses transports, the others must be able to reach it.
        let transports = transports.filter(|(name, _)| {
            !native.own_variables.iter().any(|own| launcher_command::is_env_var_set(own, name))
        });
        let of_rank = native.own_variables.get(slot).filter(|_| world == JOB_WORLD_NUMBER);
        let defaults = transports
            .into_iter()
            .chain(
                native
                    .interfaces
                    .iter()
                    .flat_map(|it| LIBFABRIC_INTERFACE_VARS.map(|name| (name, &*it.fastest))),
            )
            .chain(launcher_command::DISABLE_MPI_BINDING_VARS)
            .chain([DEFAULT_CHECKPOINT_BUDGET_VAR])
            .chain(native.torch.iter().flat_map(TorchRendezvous::defaults))
            .filter(|(name, _)| is_mpi && !launcher_command::is_env_var_set(job.env.shared_vars(), name))
            .filter(|(name, _)| !of_rank.is_some_and(|own| launcher_command::is_env_var_set(own, name)));
        let defaults = defaults.map(|(name, value)| format!("{name}={value}").into_bytes());
        let mut own = native.rank_variables(&native.worlds[&world], slot, gang.spec.family);
        // Open MPI names its files by the host, which several nodes may share.
        if !is_mpi && job.program.to_bytes().ends_with(b"/orted") && gang.directory.is_none() {
            gang.directory = launcher_command::create_private_directory(
                job.uuid,
                native.node,
                job.env.allowed_cpus().len(),
            )
            .ok();
            let unset = ORTED_DIRECTORY_VARS
                .into_iter()
                .filter(|name| !launcher_command::is_env_var_set(job.env.shared_vars(), name));
            own.extend(
                unset
                    .filter_map(|name| Some(format!("{name}={}", gang.directory.as_ref()?.display()).into())),
            );
        }
        Ok((peer_end, to_cstrings(own.into_iter().chain(defaults))))
    }

    /// Launches the MPI rank of a slot. `list` is the `DC_SUBTASK_FILE` variable of a rank with several subtasks, or
    /// empty.
    pub(super) fn launch_rank(
        &mut self,
        slot: usize,
        lead_key: AttemptKey,
        list: Vec<u8>,
    ) -> Result<(), ProcessLaunchError> {
        let (socket, own) = self.connect_rank(JOB_WORLD_NUMBER, slot)?;
        let (Some(gang), Some(job)) = (&self.gang, &self.job) else {
            return Err(launcher_error(Errno::ECHILD));
        };
        let native = gang.native.as_ref().ok_or(launcher_error(Errno::ECHILD))?;
        let (may_spawn, hint) = (native.may_spawn(), native.mpi_mode);
        let compat = job
            .env
            .sets_compat_vars()
            .then(|| compat_env::gang_vars(native.node, slot as u32, &gang.spec.nodes));
        let compat = to_cstrings(compat.unwrap_or_default());
        let further = [native.cpu_binding_vars.clone(), to_cstrings([list])].concat();
        let own = [launcher_command::without_overridden(&own, &compat), compat, further].concat();
        let made = self.prepare_and_launch(lead_key, |launcher, plan| {
            let own = [launcher_command::without_overridden(plan.env[1], &own), own].concat();
            let others = launcher_command::without_overridden(plan.env[0], &own);
            let others =
                if hint.is_step() { others } else { launcher_command::without_misleading_vars(&others) };
            let pmi = (hint != NodeMpiHint::StepWithoutPmi).then(|| socket.as_fd());
            let pid_variable = hint.is_step().then_some("SLURM_TASK_PID");
            launcher.launch(&ProcessLaunchPlan { env: [&others, &own], pid_variable, pmi, ..*plan })
        })?;
        if let Some(gang) = &mut self.gang {
            let copy =
                || Some([made.stdio.stdout(), made.stdio.stderr()].map(|end| end.try_clone_to_owned().ok()));
            if let Some([Some(stdout), Some(stderr)]) = may_spawn.then(copy).flatten() {
                gang.slots[slot].output = Some([stdout, stderr]);
            }
            gang.slots[slot].streams = made.stdio.streams;
        }
        if let Some(entry) = self.table.get_mut(lead_key) {
            entry.direct_files = made.stdio.direct_files;
        }
        self.request_first_input(lead_key);
        self.on_kernel_started(slot, &made.process);
        Ok(())
    }

    /// Handles a rank's PMI messages, or the end of its socket.
    pub(super) fn read_pmi_messages(&mut self, number: u32, slot: usize) {
        let mut actions = Vec::new();
        while let Some(world) = self.native_gang().and_then(|native| native.worlds.get_mut(&number))
            && let Some(socket) = world.sockets.get(slot).and_then(Option::as_ref)
        {
            let mut bytes = [0; PMI_READ_BYTES];
            let output = match recv(socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Ok(count) if count > 0 => world.pmi_server.on_bytes(slot, &bytes[..count]),
                Err(Errno::EINTR) => continue,
                Err(Errno::EAGAIN) => break,
                _ => None,
            };
            match output {
                Some(more) => actions.extend(more),
                None => world.sockets[slot] = None,
            }
        }
        self.perform_pmi_actions(number, actions);
    }

    fn perform_pmi_actions(&mut self, world: u32, actions: Vec<PmiAction>) {
        for action in actions {
            let Some(native) = self.native_gang() else { return };
            match action {
                PmiAction::Reply(slot, text) => native.send_pmi_reply(world, slot, &text),
                PmiAction::Fence { group, nodes, bytes } => {
                    let of_gang = if world == JOB_WORLD_NUMBER { group } else { fence_group_number(&format!("{world} {group}")) };
                    let bytes = if nodes == 1 { Vec::new() } else { bytes };
                    self.start_exchange(ExchangeWaiter::Pmi { world, group }, of_gang, nodes, bytes);
                }
                PmiAction::Abort(..) => self.on_mpi_abort(),
                PmiAction::Init => self.kill_stranded_ranks(),
                PmiAction::Request(slot, request) => self.submit_mpi_request(MpiRequester::Pmi { world, slot }, request),
                PmiAction::UnsupportedVersion => self.control.send_notice(
                    "the ranks want PMI-2, which dc does not serve: link them without Slurm's libpmi2, or use --mpi=exec",
                ),
            }
        }
        let Some(gang) = &self.gang else { return };
        if gang.native.as_ref().is_some_and(|native| {
            native.node_count > 1 && native.job_pmi_server().has_ranks_in_finalize_barrier()
        }) {
            self.timers.set(
                Instant::now() + FINALIZE_BARRIER_TIMEOUT,
                StarterTimer::Gang(gang.serial, GangDeadline::FinalizeBarrier),
            );
        }
    }

    /// Starts an all-gather of bytes between the nodes of a group, this one included. The waiter gets the bytes of all.
    pub(crate) fn start_exchange(&mut self, waiter: ExchangeWaiter, group: u64, nodes: u32, bytes: Vec<u8>) {
        if nodes <= 1 {
            return self.on_exchange_complete(waiter, &bytes);
        }
        if let Some(native) = self.native_gang() {
            native.waiters.insert(group, waiter);
            self.start_fence(group, Some(nodes), bytes);
        }
    }

    pub(crate) fn on_fenced(&mut self, fence: &MpiFence) {
        if self.fence_parts.on_answer(fence.id)
            && let Some(waiter) = self.native_gang().and_then(|native| native.waiters.remove(&fence.id.group))
        {
            self.on_exchange_complete(waiter, &fence.bytes);
        }
    }

    fn on_exchange_complete(&mut self, waiter: ExchangeWaiter, bytes: &[u8]) {
        let Some(native) = self.native_gang() else { return };
        match waiter {
            ExchangeWaiter::CheckpointSets(sets) => {
                let common = count_nodes_per_set(bytes).unwrap_or_default();
                let set =
                    sets.into_iter().find(|(restart, _)| common.get(restart) == Some(&native.node_count));
                self.on_checkpoint_set_chosen(set.map(|(_, origins)| origins).unwrap_or_default());
            }
            ExchangeWaiter::Pmi { world, group } => {
                let mut actions = Vec::new();
                match native
                    .worlds
                    .get_mut(&world)
                    .map(|it| it.pmi_server.on_fenced(group, bytes, &mut actions))
                {
                    Some(Err(error)) => self.on_bad_exchange(error),
                    _ => self.perform_pmi_actions(world, actions),
                }
            }
            ExchangeWaiter::Pmix { ticket } => self.send_to_pmix(&ToPmixServer::MpiServiceReply {
                ticket,
                reply: MpiServiceReply::Done(bytes.to_vec()),
            }),
            ExchangeWaiter::ServiceRound => self.on_service_round_complete(bytes),
            ExchangeWaiter::RestartFiles => self.file_watches.on_exchanged(bytes),
            ExchangeWaiter::Torch => torch::finish_rendezvous(self, bytes),
            ExchangeWaiter::SafeSet => self.on_safe_set_exchanged(bytes),
        }
    }

    pub(super) fn on_bad_exchange(&mut self, error: DecodeError) {
        self.control.send_notice(format!("another node's message about its MPI ranks {error}"));
        self.fail_job();
    }

    /// Chooses the checkpoint set from which the gang restarts: with several nodes, the newest that all of them have.
    pub(crate) fn on_restart_sets_found(&mut self, sets: Vec<PickedCheckpointSet>) {
        let Some(nodes) = self.native_gang().map(|native| native.node_count).filter(|nodes| *nodes > 1)
        else {
            return self.on_checkpoint_set_chosen(
                sets.into_iter().next().map(|(_, origins)| origins).unwrap_or_default(),
            );
        };
        let mut w = ByteWriter::new();
        w.u32(sets.len() as u32);
        for (restart, _) in &sets {
            w.u32(restart.attempt.0);
            w.u64(restart.step);
        }
        self.start_exchange(ExchangeWaiter::CheckpointSets(sets), MpiFence::ALL_RANKS_GROUP, nodes, w.bytes);
    }

    pub(super) fn abandon_finalize_barrier(&mut self) {
        let mut actions = Vec::new();
        if let Some(world) = self.native_gang().and_then(|native| native.worlds.get_mut(&JOB_WORLD_NUMBER)) {
            world.pmi_server.abandon_finalize_barrier(&mut actions);
        }
        self.perform_pmi_actions(JOB_WORLD_NUMBER, actions);
    }
}

/// How many nodes have each set of checkpoints, from the combined answers of all nodes.
fn count_nodes_per_set(bytes: &[u8]) -> Result<BTreeMap<Restart, u32>, DecodeError> {
    let (r, mut nodes) = (&mut ByteReader::new(bytes), BTreeMap::new());
    while !r.rest().is_empty() {
        for _ in 0..r.count(12)? {
            *nodes.entry(Restart { attempt: Attempt(r.u32()?), step: r.u64()? }).or_default() += 1;
        }
    }
    Ok(nodes)
}
