//! Ranks of an MPI job that the starter launches itself. Each speaks PMI-1 with it over a socket.

use super::interfaces::Interfaces;
use super::pmi::{Act, Server, group_number};
use super::pmix::Pmix;
use super::requests::{Client, Requests};
use super::spawned::{Place, Spawned};
use super::{Deadline, Refused, Starter, command};
use crate::compat;
use crate::lookups::PickedSet;
use crate::pmix::protocol::{JOB, Member, Program, Reply, ToServer};
use crate::table::AttemptKey;
use crate::timers::Timer;
use dc_host::launch::{PMI, Plan};
use dc_host::process::calls::affinity;
use dc_model::codec::{DecodeError, Reader, Writer};
use dc_model::job::NodeMpi;
use dc_model::wire::{self, Fence, Hello};
use dc_model::{Attempt, LaunchStage, MpiFamily, Restart};
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socketpair};
use nix::unistd::Pid;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

/// How long ranks wait for others in MPI_Finalize over several nodes, before they continue alone.
const LAST_BARRIER: Duration = Duration::from_millis(250);
/// The default checkpoint budget for MPI jobs: all ranks wait for the slowest checkpoint, and write to the disks at the
/// same time.
const CHECKPOINT_BUDGET: (&str, &str) = ("DC_CHECKPOINT_PERCENT", "1");
const LIBFABRIC_INTERFACE: [&str; 2] = ["FI_TCP_IFACE", "FI_SOCKETS_IFACE"];
const ORTED_DIRECTORIES: [&str; 2] = ["OMPI_MCA_orte_tmpdir_base", "OMPI_MCA_btl_vader_backing_directory"];
const READ_BYTES: usize = 4096;

/// An `MPI_COMM_WORLD`: that of the job's ranks, or a spawned one.
#[derive(Debug)]
pub struct World {
    pub server: Server,
    /// The node of each rank.
    pub nodes: Vec<u32>,
    /// Indexed by slot, like the next two fields.
    sockets: Vec<Option<OwnedFd>>,
    pub pmix_variables: Vec<Vec<Vec<u8>>>,
    pub unlaunched: Vec<(Program, Place)>,
}

impl World {
    #[must_use]
    pub fn new(server: Server, nodes: Vec<u32>) -> Self {
        let sockets = (0..server.seats()).map(|_| None).collect();
        Self { server, nodes, sockets, pmix_variables: Vec::new(), unlaunched: Vec::new() }
    }
}

/// The receiver of an exchange's answer.
#[derive(Debug)]
pub enum Waiter {
    /// The choice of checkpoints, with the sets on this node.
    Sets(Vec<PickedSet>),
    Pmi {
        world: u32,
        group: u64,
    },
    Pmix {
        ticket: u32,
    },
    Round,
    SafeSet,
}

#[derive(Debug)]
pub struct Native {
    /// A name that no other gang has.
    pub(super) name: String,
    pub(super) attempt: Attempt,
    /// This node's index in the gang, and the number of nodes.
    pub(super) node: u32,
    pub(super) nodes: u32,
    /// `MPI_UNIVERSE_SIZE`: the job's cores.
    pub(super) universe: u32,
    pub(super) hint: NodeMpi,
    /// Set if the ranks must avoid some network interfaces of this host.
    pub(super) interfaces: Option<Interfaces>,
    pub(super) worlds: BTreeMap<u32, World>,
    /// The spawned processes on this node, until they are reaped.
    pub(super) spawned: Vec<Spawned>,
    pub(super) requests: Requests,
    pub(super) pmix: Option<Pmix>,
    /// The receivers of pending exchanges, by group.
    pub(super) waiters: BTreeMap<u64, Waiter>,
    /// The slots of ranks that were killed after MPI_Abort, or because they were stranded.
    pub(super) aborts_ended: BTreeSet<usize>,
    /// Why there is no PMIx server, until that is reported.
    pub(super) pmix_error: Option<String>,
}

impl Native {
    #[must_use]
    pub fn new(hello: &Hello, gang: &wire::Gang, ranks: &[Vec<wire::Launch>], programs: &[u32]) -> Self {
        let first = ranks.iter().flatten().next();
        let of_seat = |launches: &Vec<wire::Launch>| launches.first().map_or(0, |launch| launch.rank.0);
        let here: Vec<u32> = ranks.iter().map(of_seat).collect();
        let node = here.first().and_then(|rank| gang.nodes.get(*rank as usize)).copied();
        let attempt = first.map_or(Attempt(0), |launch| launch.attempt);
        let may_oversubscribe = hello.options.mpi == NodeMpi::Oversubscribed;
        // Ranks on other nodes are taken to have as many cores as those here.
        let cores: usize = ranks.iter().filter_map(|list| Some(list.first()?.cores.max(1) as usize)).sum();
        let mut universe = cores * gang.nodes.len() / ranks.len().max(1);
        if may_oversubscribe && hello.place.is_none() {
            universe = universe.max(affinity(Pid::from_raw(0)).unwrap_or_default().len());
        }
        let (name, universe) = (format!("dc-{}-{attempt}", hello.job), universe as u32);
        let mut server = Server::new(name.clone(), here, programs.to_vec(), &gang.nodes);
        server.set_universe(universe);
        let nodes = gang.nodes.iter().max().map_or(1, |last| last + 1);
        Self {
            name,
            attempt,
            node: node.unwrap_or(0),
            nodes,
            interfaces: (nodes > 1).then(Interfaces::find).flatten(),
            universe,
            hint: hello.options.mpi,
            worlds: [(JOB, World::new(server, gang.nodes.clone()))].into(),
            spawned: Vec::new(),
            requests: Requests::new(may_oversubscribe),
            pmix: None,
            waiters: BTreeMap::new(),
            aborts_ended: BTreeSet::new(),
            pmix_error: None,
        }
    }

    /// The server of the job's own ranks.
    pub(super) fn server(&self) -> &Server {
        &self.worlds[&JOB].server
    }

    /// Whether this node can have spawned processes.
    pub(super) fn may_spawn(&self) -> bool {
        match self.hint {
            NodeMpi::Oversubscribed => true,
            NodeMpi::WithoutSpawn | NodeMpi::Step | NodeMpi::StepWithoutPmi => false,
            NodeMpi::Nothing | NodeMpi::Unexpected => self.universe as usize > self.worlds[&JOB].nodes.len(),
        }
    }

    pub(super) fn with_seat(&mut self, who: Member, change: impl FnOnce(&mut Server, usize)) {
        if let Some(World { server, .. }) = self.worlds.get_mut(&who.world)
            && let Some(seat) = server.seat_of(who.rank)
        {
            change(server, seat);
        }
    }

    pub(super) fn answer(&mut self, world: u32, seat: usize, text: &str) {
        let Some(socket) = self.worlds.get_mut(&world).and_then(|world| world.sockets.get_mut(seat)) else {
            return;
        };
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        // The rank waits for this answer alone, so that its socket has room.
        socket.take_if(|socket| send(socket.as_raw_fd(), text.as_bytes(), flags) != Ok(text.len()));
    }

    fn variables(&self, world: &World, seat: usize, family: MpiFamily) -> Vec<Vec<u8>> {
        let (mut variables, here) = (world.server.variables(seat), world.server.seats());
        variables.extend([
            format!("PMI_FD={PMI}"),
            format!("DC_NODEID={}", self.node),
            format!("DC_NNODES={}", self.nodes),
            format!("DC_LOCALID={seat}"),
            format!("DC_LOCAL_NTASKS={here}"),
            format!("MPI_LOCALRANKID={seat}"),
            format!("MPI_LOCALNRANKS={here}"),
        ]);
        if self.hint.is_step() {
            // A step's task may call an mpirun, which would mistake itself for a rank.
            let has_pmi = self.hint == NodeMpi::Step;
            variables.retain(|it| it.starts_with("DC_") || has_pmi && it.starts_with("PMI_"));
        } else if family == MpiFamily::Pmix {
            variables.extend([
                format!("OMPI_COMM_WORLD_RANK={}", world.server.rank_at(seat)),
                format!("OMPI_COMM_WORLD_SIZE={}", world.nodes.len()),
                format!("OMPI_UNIVERSE_SIZE={}", world.server.universe()),
                format!("OMPI_COMM_WORLD_LOCAL_RANK={seat}"),
                format!("OMPI_COMM_WORLD_NODE_RANK={seat}"),
                format!("OMPI_COMM_WORLD_LOCAL_SIZE={here}"),
            ]);
        }
        variables.extend(self.pmix.iter().flat_map(|pmix| pmix.settings.clone()));
        let pmix = world.pmix_variables.get(seat).cloned().unwrap_or_default();
        variables.into_iter().map(String::into_bytes).chain(pmix).collect()
    }
}

fn refused(errno: Errno) -> Refused {
    Refused { stage: LaunchStage::Launcher, errno: errno as i32 }
}

fn strings(variables: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Vec<CString> {
    variables
        .into_iter()
        .filter_map(|variable| CString::new(variable).ok())
        .filter(|it| !it.is_empty())
        .collect()
}

impl Starter {
    pub(super) fn native(&mut self) -> Option<&mut Native> {
        self.gang.as_mut()?.native.as_mut()
    }

    /// Creates the PMI socket of a process that is about to be launched. Returns the process's end, and its MPI
    /// variables.
    pub(super) fn connect_rank(
        &mut self,
        world: u32,
        seat: usize,
    ) -> Result<(OwnedFd, Vec<CString>), Refused> {
        let (ours, theirs) = socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)
            .map_err(refused)?;
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Err(refused(Errno::ECHILD)) };
        let native = gang.native.as_mut().ok_or(refused(Errno::ECHILD))?;
        gang.listener.add_rank(world, seat, &ours).map_err(refused)?;
        native.worlds.get_mut(&world).ok_or(refused(Errno::ECHILD))?.sockets[seat] = Some(ours);
        // On one host MPICH's transport needs no port.
        let is_mpi = native.hint != NodeMpi::StepWithoutPmi;
        let transports = (native.nodes == 1 && !native.hint.is_step()).then_some(("UCX_TLS", "^tcp"));
        let defaults = transports
            .into_iter()
            .chain(native.interfaces.iter().flat_map(|it| LIBFABRIC_INTERFACE.map(|name| (name, &*it.best))))
            .chain(command::NO_OWN_BINDING)
            .chain([CHECKPOINT_BUDGET])
            .filter(|(name, _)| is_mpi && !command::is_set(job.env.shared(), name));
        let defaults = defaults.map(|(name, value)| format!("{name}={value}").into_bytes());
        let mut own = native.variables(&native.worlds[&world], seat, gang.what.family);
        // Open MPI names its files by the host, which several nodes may share.
        if !is_mpi && job.program.to_bytes().ends_with(b"/orted") && gang.directory.is_none() {
            gang.directory = command::private_directory(job.uuid, native.node, job.env.allowed().len()).ok();
            let unset = ORTED_DIRECTORIES.into_iter().filter(|name| !command::is_set(job.env.shared(), name));
            own.extend(
                unset
                    .filter_map(|name| Some(format!("{name}={}", gang.directory.as_ref()?.display()).into())),
            );
        }
        Ok((theirs, strings(own.into_iter().chain(defaults))))
    }

    /// Launches the rank of a slot; `list` is an additional variable, or empty.
    pub(super) fn launch_rank(
        &mut self,
        seat: usize,
        lead: AttemptKey,
        list: Vec<u8>,
    ) -> Result<(), Refused> {
        let (socket, own) = self.connect_rank(JOB, seat)?;
        let (Some(gang), Some(job)) = (&self.gang, &self.job) else { return Err(refused(Errno::ECHILD)) };
        let native = gang.native.as_ref().ok_or(refused(Errno::ECHILD))?;
        let (may_spawn, hint) = (native.may_spawn(), native.hint);
        let compat = job.env.is_compat().then(|| compat::of_gang(native.node, seat as u32, &gang.what.nodes));
        let compat = strings(compat.unwrap_or_default());
        let own = [command::without(&own, &compat), compat, strings([list])].concat();
        let made = self.make(lead, |launcher, plan| {
            let own = [command::without(plan.env[1], &own), own].concat();
            let others = command::without(plan.env[0], &own);
            let others = if hint.is_step() { others } else { command::without_misleading(&others) };
            let pmi = (hint != NodeMpi::StepWithoutPmi).then(|| socket.as_fd());
            launcher.launch(&Plan { env: [&others, &own], pmi, ..*plan })
        })?;
        if let Some(gang) = &mut self.gang {
            let copy =
                || Some([made.ends.stdout(), made.ends.stderr()].map(|end| end.try_clone_to_owned().ok()));
            if let Some([Some(stdout), Some(stderr)]) = may_spawn.then(copy).flatten() {
                gang.seats[seat].output = Some([stdout, stderr]);
            }
            gang.seats[seat].streams = made.ends.streams;
        }
        if let Some(entry) = self.table.get_mut(lead) {
            entry.own_files = made.ends.own;
        }
        self.want_first_input(lead);
        self.on_kernel_started(seat, &made.it);
        Ok(())
    }

    /// Handles a rank's PMI messages, or the end of its socket.
    pub(super) fn on_rank_said(&mut self, number: u32, seat: usize) {
        let mut acts = Vec::new();
        while let Some(world) = self.native().and_then(|native| native.worlds.get_mut(&number))
            && let Some(socket) = world.sockets.get(seat).and_then(Option::as_ref)
        {
            let mut bytes = [0; READ_BYTES];
            let said = match recv(socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Ok(count) if count > 0 => world.server.on_bytes(seat, &bytes[..count]),
                Err(Errno::EINTR) => continue,
                Err(Errno::EAGAIN) => break,
                _ => None,
            };
            match said {
                Some(more) => acts.extend(more),
                None => world.sockets[seat] = None,
            }
        }
        self.act_on_pmi(number, acts);
    }

    fn act_on_pmi(&mut self, world: u32, acts: Vec<Act>) {
        for act in acts {
            let Some(native) = self.native() else { return };
            match act {
                Act::Answer(seat, text) => native.answer(world, seat, &text),
                Act::Fence { group, nodes, bytes } => {
                    let of_gang = if world == JOB { group } else { group_number(&format!("{world} {group}")) };
                    let bytes = if nodes == 1 { Vec::new() } else { bytes };
                    self.exchange(Waiter::Pmi { world, group }, of_gang, nodes, bytes);
                }
                Act::Abort(..) => self.on_abort(),
                Act::Init => self.end_stranded(),
                Act::Request(seat, request) => self.request(Client::Pmi { world, seat }, request),
                Act::OtherVersion => self.control.notice(
                    "the ranks want PMI-2, which dc does not serve: link them without Slurm's libpmi2, or use --mpi=exec",
                ),
            }
        }
        let Some(gang) = &self.gang else { return };
        if gang.native.as_ref().is_some_and(|native| native.nodes > 1 && native.server().is_at_its_end()) {
            self.timers.set(Instant::now() + LAST_BARRIER, Timer::Gang(gang.serial, Deadline::LastBarrier));
        }
    }

    /// Sends bytes to the nodes of a group, this one included. The waiter gets the bytes of all.
    pub(super) fn exchange(&mut self, waiter: Waiter, group: u64, nodes: u32, bytes: Vec<u8>) {
        if nodes <= 1 {
            return self.on_exchanged(waiter, &bytes);
        }
        if let Some(native) = self.native() {
            native.waiters.insert(group, waiter);
            self.fence_of(group, Some(nodes), bytes);
        }
    }

    pub(crate) fn on_fenced(&mut self, fence: &Fence) {
        if self.fence_parts.on_answer(fence.id)
            && let Some(waiter) = self.native().and_then(|native| native.waiters.remove(&fence.id.group))
        {
            self.on_exchanged(waiter, &fence.bytes);
        }
    }

    fn on_exchanged(&mut self, waiter: Waiter, bytes: &[u8]) {
        let Some(native) = self.native() else { return };
        match waiter {
            Waiter::Sets(sets) => {
                let common = common_sets(bytes).unwrap_or_default();
                let set = sets.into_iter().find(|(restart, _)| common.get(restart) == Some(&native.nodes));
                self.on_set_picked(set.map(|(_, origins)| origins).unwrap_or_default());
            }
            Waiter::Pmi { world, group } => {
                let mut acts = Vec::new();
                match native.worlds.get_mut(&world).map(|it| it.server.on_fenced(group, bytes, &mut acts)) {
                    Some(Err(error)) => self.on_bad_exchange(error),
                    _ => self.act_on_pmi(world, acts),
                }
            }
            Waiter::Pmix { ticket } => {
                self.tell_pmix(&ToServer::Reply { ticket, reply: Reply::Done(bytes.to_vec()) })
            }
            Waiter::Round => self.on_round(bytes),
            Waiter::SafeSet => self.on_set_parts(bytes),
        }
    }

    pub(super) fn on_bad_exchange(&mut self, error: DecodeError) {
        self.control.notice(format!("another node's message about its MPI ranks {error}"));
        self.fail_job();
    }

    /// Chooses the set of checkpoints: with several nodes, the newest that all of them have.
    pub(crate) fn on_sets_picked(&mut self, sets: Vec<PickedSet>) {
        let Some(nodes) = self.native().map(|native| native.nodes).filter(|nodes| *nodes > 1) else {
            return self
                .on_set_picked(sets.into_iter().next().map(|(_, origins)| origins).unwrap_or_default());
        };
        let mut w = Writer::new();
        w.u32(sets.len() as u32);
        for (restart, _) in &sets {
            w.u32(restart.attempt.0);
            w.u64(restart.step);
        }
        self.exchange(Waiter::Sets(sets), Fence::ALL, nodes, w.bytes);
    }

    pub(super) fn give_up_last_barrier(&mut self) {
        let mut acts = Vec::new();
        if let Some(world) = self.native().and_then(|native| native.worlds.get_mut(&JOB)) {
            world.server.give_up_last_barrier(&mut acts);
        }
        self.act_on_pmi(JOB, acts);
    }
}

/// How many nodes have each set of checkpoints, from the combined answers of all nodes.
fn common_sets(bytes: &[u8]) -> Result<BTreeMap<Restart, u32>, DecodeError> {
    let (r, mut nodes) = (&mut Reader::new(bytes), BTreeMap::new());
    while !r.rest().is_empty() {
        for _ in 0..r.count(12)? {
            *nodes.entry(Restart { attempt: Attempt(r.u32()?), step: r.u64()? }).or_default() += 1;
        }
    }
    Ok(nodes)
}
