//! The starter's side of the PMIx server (`crate::starter::pmix`), by which ranks of Open MPI find each other.

use super::native::Waiter;
use super::open_mpi::{self, Situation};
use super::pmi::{Phase, group_number};
use super::requests::Client;
use super::services::Post;
use super::{Stage, Starter, command, no_launcher};
use crate::ROLE_WORD;
use crate::pmix::protocol;
use crate::pmix::protocol::{Begin, FromServer, JOB, Member, PMIX_WORD, SESSION, ToServer, World};
use dc_model::wire::{Fence, FrameBuffer};
use dc_model::{CpuSet, Outcome};
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;

const PMIX_READ_BYTES: usize = 64 << 10;
/// libpmix has hwloc discover the machine, for devices that dc never asks it about. That would be most of its start.
const SERVER_VARIABLES: [&CStr; 2] = [c"HWLOC_PLUGINS_PATH=/dev/null", c"HWLOC_COMPONENTS=no_os,stop"];
/// libpmix's shared-memory store nearly halves the start of 64 ranks, but keeps 8 MiB for each spawned world until the
/// job ends. Jobs with fewer ranks than this do without it.
const SHARED_STORE_RANKS: usize = 16;
/// Excludes the stores of libpmix 5 and later, which Open MPI 4.1 does not know.
const SHARED_STORE: &CStr = c"PMIX_MCA_gds=^shmem,shmem2,shmem3";
const PLAIN_STORE: &CStr = c"PMIX_MCA_gds=hash";
/// Makes MPI_Init of Open MPI fail, by a component that does not exist. Without a server each rank would be 0 of 1.
const WITHOUT_SERVER: &str = "OMPI_MCA_pml=dc_has_no_pmix_server";

/// The connection to this node's PMIx server.
#[derive(Debug)]
pub struct Pmix {
    socket: UnixStream,
    frames: FrameBuffer,
    is_working: bool,
    /// Variables for all ranks.
    pub settings: Vec<String>,
}

impl Starter {
    /// Starts the PMIx server; ranks are launched when it is ready.
    pub(super) fn start_pmix(&mut self) -> Result<(), Outcome> {
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Ok(()) };
        let Some(native) = &mut gang.native else { return Ok(()) };
        gang.stage = Stage::Assembling;
        let directory =
            command::private_directory(job.uuid, native.node, gang.seats.len()).map_err(no_launcher)?;
        gang.directory = Some(directory.clone());
        std::fs::create_dir(directory.join(SESSION)).map_err(no_launcher)?;
        let (ours, theirs) = UnixStream::pair().map_err(no_launcher)?;
        ours.set_nonblocking(true).map_err(no_launcher)?;
        gang.listener.add_server(&ours).map_err(no_launcher)?;
        let leads = gang.seats.iter().filter_map(|seat| self.table.get(*seat.keys.first()?));
        let cpus = leads.clone().fold(CpuSet::new(), |all, lead| all.or(job.env.cpus(&lead.launch)));
        let bound = leads.map(|lead| if self.binds { lead.launch.cpus.clone() } else { CpuSet::new() });
        let here = gang.programs.iter().copied().zip(bound).collect();
        let settings = open_mpi::settings(&Situation {
            job: job.uuid,
            attempt: native.attempt,
            env: job.env.shared(),
            directory: &directory,
            library: &gang.what.launcher,
            interfaces: native.interfaces.as_ref(),
            is_on_one_node: native.nodes == 1,
            may_spawn: native.may_spawn(),
            are_cpus_shared: cpus.len() < gang.seats.len(),
        });
        let name = |node| match node == native.node {
            true => job.env.node_name().to_vec(),
            false => format!("dc-node{node}").into_bytes(),
        };
        let begin = Begin {
            nspace: native.name.clone(),
            hosts: (0..native.nodes).map(name).collect(),
            node: native.node,
            directory,
            library: gang.what.launcher.clone(),
        };
        let program = super::own_program().map_err(no_launcher)?;
        let word = |word: &[u8]| CString::new(word).map_err(no_launcher);
        let argv =
            [word(program.as_os_str().as_bytes())?, word(ROLE_WORD.as_bytes())?, word(PMIX_WORD.as_bytes())?];
        native.pmix = Some(Pmix { socket: ours, frames: FrameBuffer::default(), is_working: true, settings });
        let store =
            if native.worlds[&JOB].nodes.len() < SHARED_STORE_RANKS { PLAIN_STORE } else { SHARED_STORE };
        let store = (!command::is_set(job.env.shared(), "PMIX_MCA_gds")).then_some(store);
        let env: Vec<_> = SERVER_VARIABLES.into_iter().chain(store).map(CString::from).collect();
        self.spawn_launcher(&argv[0], &argv, &env, std::io::stderr().as_fd(), Some(theirs.as_fd()))?;
        drop(theirs);
        self.tell_pmix(&ToServer::Begin(begin));
        self.register_world(JOB, here);
        Ok(())
    }

    /// Registers a world with the PMIx server, with the program and CPUs of each local rank. Returns whether there is a
    /// server, whose reply launches the world.
    pub(super) fn register_world(&mut self, number: u32, here: Vec<(u32, CpuSet)>) -> bool {
        let Some(native) = self.native().filter(|it| it.pmix.as_ref().is_some_and(|pmix| pmix.is_working))
        else {
            return false;
        };
        let (nodes, universe) =
            (native.worlds[&number].nodes.clone(), native.worlds[&number].server.universe());
        self.tell_pmix(&ToServer::World(World { number, nodes, here, universe }));
        true
    }

    /// Handles the messages of the PMIx server.
    pub(super) fn on_pmix_said(&mut self) {
        let mut bytes = vec![0; PMIX_READ_BYTES];
        while let Some(native) = self.native()
            && let Some(pmix) = &mut native.pmix
        {
            match pmix.socket.read(&mut bytes) {
                Ok(count) if count > 0 => pmix.frames.push(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The server is gone: handled when its process's end is noticed.
                _ => native.pmix = None,
            }
            while let Some(pmix) = self.native().and_then(|native| native.pmix.as_mut())
                && let Ok(Some((_, body))) = pmix.frames.next_frame()
                && let Ok(said) = protocol::decode(body)
            {
                self.on_pmix(said);
            }
        }
    }

    fn on_pmix(&mut self, said: FromServer) {
        let Some(native) = self.native() else { return };
        match said {
            FromServer::Ready { world, variables } => {
                if let Some(world) = native.worlds.get_mut(&world) {
                    world.pmix_variables = variables;
                }
                if world == JOB { self.start_ranks() } else { self.launch_world(world) }
            }
            // The kernel may be a script in front of a program that speaks PMI-1.
            FromServer::Failed { world: JOB, why } => {
                native.pmix_error = Some(why);
                if let Some(pmix) = &mut native.pmix {
                    (pmix.is_working, pmix.settings) = (false, vec![WITHOUT_SERVER.to_owned()]);
                }
                self.start_ranks();
            }
            FromServer::Failed { world, why } => self.post(Post::Started { world, error: why }),
            FromServer::Collective { ticket, name, mut members, bytes } => {
                members.sort_unstable();
                let nodes_of = |member: &Member| {
                    let nodes = native.worlds.get(&member.world).map_or(&[][..], |world| &world.nodes);
                    let rank = member.rank as usize;
                    if member.rank == Member::ALL {
                        nodes
                    } else {
                        nodes.get(rank..=rank).unwrap_or_default()
                    }
                };
                let nodes = members.iter().flat_map(nodes_of).collect::<BTreeSet<_>>().len() as u32;
                let is_of_job = name.is_empty() && members == [Member { world: JOB, rank: Member::ALL }];
                let group = if is_of_job { Fence::ALL } else { group_number(&format!("{name} {members:?}")) };
                self.exchange(Waiter::Pmix { ticket }, group, nodes, bytes);
            }
            FromServer::Request { ticket, request } => self.request(Client::Pmix { ticket }, request),
            FromServer::Addresses { of, reply } => self.post(Post::Addresses { of, reply }),
            FromServer::Connected(who) => {
                native.with_seat(who, |server, seat| server.set_phase(seat, Phase::Inside));
                self.end_stranded();
            }
            FromServer::Finalized(who) => {
                native.with_seat(who, |it, seat| it.set_phase(seat, Phase::Finalized))
            }
            FromServer::Aborted { who, code } => {
                native.with_seat(who, |server, seat| server.set_aborted(seat, code));
                self.on_abort();
            }
        }
    }

    fn start_ranks(&mut self) {
        if let Some(gang) = self.gang.as_mut().filter(|gang| gang.stage == Stage::Assembling) {
            gang.stage = Stage::Running;
            self.start_kernels();
        }
    }

    /// Sends a message to the PMIx server. That fails only if the server has ended, which is handled when it is reaped.
    pub(super) fn tell_pmix(&mut self, message: &ToServer) {
        let Some(pmix) = self.native().and_then(|native| native.pmix.as_mut()) else { return };
        // The server reads while another of its threads writes, so that a blocking write does not hang.
        let _ = pmix.socket.set_nonblocking(false);
        let _ = pmix.socket.write_all(&protocol::encode(message));
        let _ = pmix.socket.set_nonblocking(true);
    }
}
