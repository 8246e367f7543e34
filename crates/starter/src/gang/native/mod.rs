//! Ranks of an MPI job that the starter launches itself. Each speaks PMI-1 with it over a socket, or PMIx with its
//! server (`pmix`). Name and spawn requests go through `requests` to the gang's `services`; `spawned` manages the new
//! processes.

mod exchanges;
mod launch;
mod pmix;
mod rank_exit;
mod requests;
mod spawned;

pub use launch::NativeRankLaunch;
pub use rank_exit::STEP_FAILED_NOTICE;
pub use requests::SPAWN_FAILED_NOTICE;

use super::GangEffects;
use super::interfaces::MpiInterfaces;
use super::pmi::{PmiAction, PmiServer, fence_group_number};
use super::ranks::GangRanks;
use super::torch::TorchRendezvous;
use crate::launch::compat_env;
use crate::pmix::protocol::{JOB_WORLD_NUMBER, Member, SpawnProgram};
use crate::timers::GangDeadline;
use dc_host::process::syscalls::cpu_affinity;
use dc_model::Attempt;
use dc_model::args::SubtaskArgEntry;
use dc_model::job::NodeMpiHint;
use dc_model::wire::{AttemptLaunch, GangLaunch, StarterHello};
use exchanges::ExchangeWaiter;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, send};
use nix::unistd::Pid;
use pmix::PmixServerConnection;
use requests::{GangRequests, MpiRequester};
use spawned::{SpawnPlacement, SpawnedProcess};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

/// How long ranks wait for others in MPI_Finalize over several nodes, before they continue alone.
const FINALIZE_BARRIER_TIMEOUT: Duration = Duration::from_millis(250);
const PMI_READ_BYTES: usize = 4096;

/// An `MPI_COMM_WORLD`: that of the job's ranks, or a spawned one.
#[derive(Debug)]
struct MpiWorld {
    pmi_server: PmiServer,
    /// The node of each rank.
    rank_nodes: Vec<u32>,
    /// The starter's end of each local process's PMI socket. Indexed by slot, like the next two fields.
    sockets: Vec<Option<OwnedFd>>,
    pmix_variables: Vec<Vec<Vec<u8>>>,
    unlaunched: Vec<(SpawnProgram, SpawnPlacement)>,
}

impl MpiWorld {
    fn new(pmi_server: PmiServer, rank_nodes: Vec<u32>) -> Self {
        let sockets = (0..pmi_server.slot_count()).map(|_| None).collect();
        Self { pmi_server, rank_nodes, sockets, pmix_variables: Vec::new(), unlaunched: Vec::new() }
    }
}

#[derive(Debug)]
pub struct NativeGang {
    /// A name that no other gang has.
    name: String,
    attempt: Attempt,
    /// This node's index in the gang, and the number of nodes.
    node: u32,
    node_count: u32,
    /// `MPI_UNIVERSE_SIZE`: the job's cores.
    universe_size: u32,
    mpi_mode: NodeMpiHint,
    /// Empty unless the ranks are the tasks of an srun step.
    cpu_binding_vars: Vec<CString>,
    /// The variables that the rank in each slot has beyond the job's, such as those of one program's `-x`.
    own_variables: Vec<Vec<CString>>,
    /// Set if the ranks must avoid some network interfaces of this host.
    interfaces: Option<MpiInterfaces>,
    worlds: BTreeMap<u32, MpiWorld>,
    /// The spawned processes on this node, until they are reaped.
    spawned: Vec<SpawnedProcess>,
    requests: GangRequests,
    pmix: Option<PmixServerConnection>,
    /// The receivers of pending exchanges, by group.
    waiters: BTreeMap<u64, ExchangeWaiter>,
    /// The slots of ranks that were killed after MPI_Abort, or because they were stranded.
    killed_slots: BTreeSet<usize>,
    /// Why there is no PMIx server, until that is reported.
    pmix_error: Option<String>,
    torch: Option<TorchRendezvous>,
}

impl NativeGang {
    pub fn new(
        hello: &StarterHello,
        gang: &GangLaunch,
        lists: &[Vec<AttemptLaunch>],
        programs: &[u32],
    ) -> Self {
        let leads = || lists.iter().filter_map(|list| list.first());
        let rank_of_slot = |list: &Vec<AttemptLaunch>| match list.first() {
            Some(launch) => launch.rank.0,
            None => 0,
        };
        let here: Vec<u32> = lists.iter().map(rank_of_slot).collect();
        let node = here.first().and_then(|rank| gang.nodes.get(*rank as usize)).copied();
        let attempt = match leads().next() {
            Some(launch) => launch.attempt,
            None => Attempt(0),
        };
        let may_oversubscribe = hello.options.mpi == NodeMpiHint::Oversubscribed;
        // Ranks on other nodes are taken to have as many cores as those here.
        let cores: usize = leads().map(|launch| launch.cores.max(1) as usize).sum();
        let mut universe_size = cores * gang.nodes.len() / lists.len().max(1);
        if may_oversubscribe && hello.placement.is_none() {
            universe_size = universe_size.max(cpu_affinity(Pid::from_raw(0)).unwrap_or_default().len());
        }
        let universe_size = universe_size as u32;
        let name = format!("dc-{}-{attempt}", hello.job);
        let mut server = PmiServer::new(name.clone(), here, programs.to_vec(), &gang.nodes);
        server.set_universe_size(universe_size);
        let node_count = gang.nodes.iter().copied().max().unwrap_or(0) + 1;
        let mut cpu_binding_vars = Vec::new();
        if hello.options.mpi.is_step() {
            cpu_binding_vars = to_cstrings(compat_env::cpu_binding_vars(leads().map(|launch| &launch.cpus)));
        }
        Self {
            name,
            own_variables: lists.iter().map(|list| own_variables(list)).collect(),
            cpu_binding_vars,
            attempt,
            node: node.unwrap_or(0),
            node_count,
            interfaces: if node_count > 1 { MpiInterfaces::find() } else { None },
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

    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    pub fn node_count(&self) -> u32 {
        self.node_count
    }

    /// Whether the ranks are the tasks of an srun step.
    pub fn is_step(&self) -> bool {
        self.mpi_mode.is_step()
    }

    pub fn is_torch(&self) -> bool {
        self.torch.is_some()
    }

    /// The PMI server of the job's own ranks, as opposed to spawned ones.
    fn job_pmi_server(&self) -> &PmiServer {
        &self.worlds[&JOB_WORLD_NUMBER].pmi_server
    }

    /// The number of the job's own ranks on all nodes.
    fn job_size(&self) -> usize {
        self.worlds[&JOB_WORLD_NUMBER].rank_nodes.len()
    }

    /// Whether MPI_Comm_spawn may start processes on this node.
    pub fn may_spawn(&self) -> bool {
        match self.mpi_mode {
            NodeMpiHint::Oversubscribed => true,
            NodeMpiHint::WithoutSpawn | NodeMpiHint::Step | NodeMpiHint::StepWithoutPmi => false,
            NodeMpiHint::Unspecified | NodeMpiHint::Unexpected => {
                self.universe_size as usize > self.job_size()
            }
        }
    }

    fn with_member_pmi_slot(&mut self, who: Member, change: impl FnOnce(&mut PmiServer, usize)) {
        if let Some(MpiWorld { pmi_server, .. }) = self.worlds.get_mut(&who.world)
            && let Some(slot) = pmi_server.slot_of_rank(who.rank)
        {
            change(pmi_server, slot);
        }
    }

    fn send_pmi_reply(&mut self, world: u32, slot: usize, text: &str) {
        let Some(socket) = self.worlds.get_mut(&world).and_then(|world| world.sockets.get_mut(slot)) else {
            return;
        };
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        // The rank waits for this answer alone, so that its socket has room.
        socket.take_if(|socket| send(socket.as_raw_fd(), text.as_bytes(), flags) != Ok(text.len()));
    }

    /// Handles a rank's PMI messages, or the end of its socket.
    pub(super) fn read_pmi_messages(
        &mut self,
        number: u32,
        slot: usize,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let mut actions = Vec::new();
        while let Some(world) = self.worlds.get_mut(&number)
            && let Some(Some(socket)) = world.sockets.get(slot)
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
        self.perform_pmi_actions(number, actions, ranks, effects);
    }

    fn perform_pmi_actions(
        &mut self,
        world: u32,
        actions: Vec<PmiAction>,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        for action in actions {
            match action {
                PmiAction::Reply(slot, text) => self.send_pmi_reply(world, slot, &text),
                PmiAction::Fence { group, nodes, bytes } => {
                    let gang_group = match world {
                        JOB_WORLD_NUMBER => group,
                        _ => fence_group_number(&format!("{world} {group}")),
                    };
                    let bytes = if nodes == 1 { Vec::new() } else { bytes };
                    let waiter = ExchangeWaiter::Pmi { world, group };
                    self.start_exchange(waiter, gang_group, nodes, bytes, ranks, effects);
                }
                PmiAction::Abort(..) => rank_exit::schedule_abort(ranks, effects),
                PmiAction::Init => self.kill_stranded_ranks(ranks, effects),
                PmiAction::Request(slot, request) => {
                    self.submit_mpi_request(MpiRequester::Pmi { world, slot }, request, ranks, effects)
                }
                PmiAction::UnsupportedVersion => effects.control.send_notice(
                    "the ranks want PMI-2, which dc does not serve: link them without Slurm's libpmi2, or use \
                     --mpi=exec",
                ),
            }
        }
        if self.node_count > 1 && self.job_pmi_server().has_ranks_in_finalize_barrier() {
            ranks.set_deadline(FINALIZE_BARRIER_TIMEOUT, GangDeadline::FinalizeBarrier, effects.timers);
        }
    }

    pub(super) fn abandon_finalize_barrier(&mut self, ranks: &mut GangRanks, effects: &mut GangEffects<'_>) {
        let mut actions = Vec::new();
        if let Some(world) = self.worlds.get_mut(&JOB_WORLD_NUMBER) {
            world.pmi_server.abandon_finalize_barrier(&mut actions);
        }
        self.perform_pmi_actions(JOB_WORLD_NUMBER, actions, ranks, effects);
    }
}

/// The variables that a rank with these subtasks has beyond the job's.
fn own_variables(list: &[AttemptLaunch]) -> Vec<CString> {
    let Some(launch) = list.first() else { return Vec::new() };
    let mut variables = Vec::new();
    for entry in &launch.args {
        if let SubtaskArgEntry::Variable(text) = SubtaskArgEntry::from(&entry[..]) {
            variables.push(text);
        }
    }
    to_cstrings(variables)
}

fn to_cstrings(variables: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Vec<CString> {
    variables
        .into_iter()
        .filter_map(|variable| CString::new(variable).ok())
        .filter(|variable| !variable.is_empty())
        .collect()
}
