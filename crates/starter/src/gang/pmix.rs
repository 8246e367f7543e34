//! The starter's side of the PMIx server (`crate::starter::pmix`), by which ranks of Open MPI find each other.

use super::native::ExchangeWaiter;
use super::open_mpi::{self, OpenMpiContext};
use super::pmi::{MpiRankPhase, fence_group_number};
use super::requests::MpiRequester;
use super::services::MpiServicePost;
use super::{GangStage, Starter, launcher_command, launcher_failure};
use crate::STARTER_ROLE_ARG;
use crate::pmix::protocol;
use crate::pmix::protocol::{
    FromPmixServer, JOB_WORLD_NUMBER, Member, PMIX_ROLE_ARG, PmixJobInfo, PmixWorldInfo, SESSION_DIR,
    ToPmixServer,
};
use dc_model::wire::{FrameBuffer, MpiFence};
use dc_model::{CpuSet, Outcome};
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;

const PMIX_READ_BYTES: usize = 64 << 10;
/// Environment variables that turn hwloc's discovery off in the PMIx server. libpmix has hwloc discover the machine,
/// for devices that dc never asks it about; that would be most of its start.
const PMIX_SERVER_HWLOC_VARS: [&CStr; 2] = [c"HWLOC_PLUGINS_PATH=/dev/null", c"HWLOC_COMPONENTS=no_os,stop"];
/// The number of ranks from which a job uses libpmix's shared-memory store. The store nearly halves the start of 64
/// ranks, but keeps 8 MiB for each spawned world until the job ends.
const PMIX_SHARED_STORE_RANKS_MIN: usize = 16;
/// The setting that lets libpmix use its shared-memory store, but excludes the stores of libpmix 5 and later, which
/// Open MPI 4.1 does not know.
const PMIX_SHARED_STORE_SETTING: &CStr = c"PMIX_MCA_gds=^shmem,shmem2,shmem3";
const PMIX_HASH_STORE_SETTING: &CStr = c"PMIX_MCA_gds=hash";
/// The setting that makes MPI_Init of Open MPI fail when there is no PMIx server, by naming a component that does not
/// exist. Without a server each rank would be 0 of 1.
const NO_PMIX_SERVER_SETTING: &str = "OMPI_MCA_pml=dc_has_no_pmix_server";

/// The connection to this node's PMIx server.
#[derive(Debug)]
pub struct PmixServerConnection {
    socket: UnixStream,
    frames: FrameBuffer,
    is_working: bool,
    /// Variables for all ranks.
    pub settings: Vec<String>,
}

impl Starter {
    /// Starts the PMIx server; ranks are launched when it is ready.
    pub(super) fn start_pmix_server(&mut self) -> Result<(), Outcome> {
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Ok(()) };
        let Some(native) = &mut gang.native else { return Ok(()) };
        gang.stage = GangStage::Assembling;
        let directory = launcher_command::create_private_directory(job.uuid, native.node, gang.slots.len())
            .map_err(launcher_failure)?;
        gang.directory = Some(directory.clone());
        std::fs::create_dir(directory.join(SESSION_DIR)).map_err(launcher_failure)?;
        let (ours, peer_end) = UnixStream::pair().map_err(launcher_failure)?;
        ours.set_nonblocking(true).map_err(launcher_failure)?;
        gang.listener.watch_pmix_socket(&ours).map_err(launcher_failure)?;
        let leads = gang.slots.iter().filter_map(|slot| self.table.get(*slot.keys.first()?));
        let cpus =
            leads.clone().fold(CpuSet::new(), |all, lead_key| all.union(job.env.cpus(&lead_key.launch)));
        let bound =
            leads.map(|lead_key| if self.binds_cpus { lead_key.launch.cpus.clone() } else { CpuSet::new() });
        let here = gang.programs.iter().copied().zip(bound).collect();
        let settings = open_mpi::open_mpi_env_vars(&OpenMpiContext {
            job: job.uuid,
            attempt: native.attempt,
            env: &[job.env.shared_vars(), &native.own_variables.concat()].concat(),
            directory: &directory,
            library: &gang.spec.launcher,
            interfaces: native.interfaces.as_ref(),
            is_on_one_node: native.node_count == 1,
            may_spawn: native.may_spawn(),
            are_cpus_shared: cpus.len() < gang.slots.len(),
        });
        let name = |node| match node == native.node {
            true => job.env.node_name().to_vec(),
            false => format!("dc-node{node}").into_bytes(),
        };
        let begin = PmixJobInfo {
            nspace: native.name.clone(),
            hosts: (0..native.node_count).map(name).collect(),
            node: native.node,
            directory,
            library: gang.spec.launcher.clone(),
            are_ranks_root: self
                .hello
                .iter()
                .flat_map(|hello| &hello.options.container)
                .any(|it| it.remaps_root),
        };
        let program = super::own_executable_path().map_err(launcher_failure)?;
        let word = |word: &[u8]| CString::new(word).map_err(launcher_failure);
        let argv = [
            word(program.as_os_str().as_bytes())?,
            word(STARTER_ROLE_ARG.as_bytes())?,
            word(PMIX_ROLE_ARG.as_bytes())?,
        ];
        native.pmix = Some(PmixServerConnection {
            socket: ours,
            frames: FrameBuffer::default(),
            is_working: true,
            settings,
        });
        // An image's libpmix may not read the store of this one.
        let store = if native.worlds[&JOB_WORLD_NUMBER].rank_nodes.len() < PMIX_SHARED_STORE_RANKS_MIN
            || self.container.is_some()
        {
            PMIX_HASH_STORE_SETTING
        } else {
            PMIX_SHARED_STORE_SETTING
        };
        let store =
            (!launcher_command::is_env_var_set(job.env.shared_vars(), "PMIX_MCA_gds")).then_some(store);
        let env: Vec<_> = PMIX_SERVER_HWLOC_VARS.into_iter().chain(store).map(CString::from).collect();
        self.spawn_launcher(&argv[0], &argv, &env, std::io::stderr().as_fd(), Some(peer_end.as_fd()))?;
        drop(peer_end);
        self.send_to_pmix(&ToPmixServer::PmixJobInfo(begin));
        self.register_world_with_pmix(JOB_WORLD_NUMBER, here);
        Ok(())
    }

    /// Registers an `MPI_COMM_WORLD` with the PMIx server, with the program and CPUs of each local rank. Returns
    /// whether there is a server, whose reply launches the world.
    pub(super) fn register_world_with_pmix(&mut self, number: u32, here: Vec<(u32, CpuSet)>) -> bool {
        let Some(native) =
            self.native_gang().filter(|it| it.pmix.as_ref().is_some_and(|pmix| pmix.is_working))
        else {
            return false;
        };
        let (nodes, universe) =
            (native.worlds[&number].rank_nodes.clone(), native.worlds[&number].pmi_server.universe_size());
        self.send_to_pmix(&ToPmixServer::PmixWorldInfo(PmixWorldInfo { number, nodes, here, universe }));
        true
    }

    /// Handles the messages of the PMIx server.
    pub(super) fn read_pmix_messages(&mut self) {
        let mut bytes = vec![0; PMIX_READ_BYTES];
        while let Some(native) = self.native_gang()
            && let Some(pmix) = &mut native.pmix
        {
            match pmix.socket.read(&mut bytes) {
                Ok(count) if count > 0 => pmix.frames.push(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The server is gone: handled when its process's end is noticed.
                _ => native.pmix = None,
            }
            while let Some(pmix) = self.native_gang().and_then(|native| native.pmix.as_mut())
                && let Ok(Some((_, body))) = pmix.frames.next_frame()
                && let Ok(message) = protocol::decode(body)
            {
                self.on_pmix_message(message);
            }
        }
    }

    fn on_pmix_message(&mut self, message: FromPmixServer) {
        let Some(native) = self.native_gang() else { return };
        match message {
            FromPmixServer::Ready { world, variables } => {
                if let Some(world) = native.worlds.get_mut(&world) {
                    world.pmix_variables = variables;
                }
                if world == JOB_WORLD_NUMBER { self.start_ranks() } else { self.launch_world(world) }
            }
            // The kernel may be a script in front of a program that speaks PMI-1.
            FromPmixServer::Failed { world: JOB_WORLD_NUMBER, why } => {
                native.pmix_error = Some(why);
                if let Some(pmix) = &mut native.pmix {
                    (pmix.is_working, pmix.settings) = (false, vec![NO_PMIX_SERVER_SETTING.to_owned()]);
                }
                self.start_ranks();
            }
            FromPmixServer::Failed { world, why } => {
                self.post_to_services(MpiServicePost::Started { world, error: why })
            }
            FromPmixServer::Collective { ticket, name, mut members, bytes } => {
                members.sort_unstable();
                let nodes_of = |member: &Member| {
                    let nodes = native.worlds.get(&member.world).map_or(&[][..], |world| &world.rank_nodes);
                    let rank = member.rank as usize;
                    if member.rank == Member::ALL {
                        nodes
                    } else {
                        nodes.get(rank..=rank).unwrap_or_default()
                    }
                };
                let nodes = members.iter().flat_map(nodes_of).collect::<BTreeSet<_>>().len() as u32;
                let is_of_job =
                    name.is_empty() && members == [Member { world: JOB_WORLD_NUMBER, rank: Member::ALL }];
                let group = if is_of_job {
                    MpiFence::ALL_RANKS_GROUP
                } else {
                    fence_group_number(&format!("{name} {members:?}"))
                };
                self.start_exchange(ExchangeWaiter::Pmix { ticket }, group, nodes, bytes);
            }
            FromPmixServer::MpiServiceRequest { ticket, request } => {
                self.submit_mpi_request(MpiRequester::Pmix { ticket }, request)
            }
            FromPmixServer::Addresses { of, reply } => {
                self.post_to_services(MpiServicePost::Addresses { of, reply })
            }
            FromPmixServer::Connected(who) => {
                native.with_member_pmi_slot(who, |server, slot| {
                    server.set_phase(slot, MpiRankPhase::Initialized)
                });
                self.kill_stranded_ranks();
            }
            FromPmixServer::Finalized(who) => {
                native.with_member_pmi_slot(who, |it, slot| it.set_phase(slot, MpiRankPhase::Finalized))
            }
            FromPmixServer::Aborted { who, code } => {
                native.with_member_pmi_slot(who, |server, slot| server.set_aborted(slot, code));
                self.on_mpi_abort();
            }
        }
    }

    fn start_ranks(&mut self) {
        if let Some(gang) = self.gang.as_mut().filter(|gang| gang.stage == GangStage::Assembling) {
            gang.stage = GangStage::Running;
            self.start_kernels();
        }
    }

    /// Sends a message to the PMIx server. That fails only if the server has ended, which is handled when it is reaped.
    pub(super) fn send_to_pmix(&mut self, message: &ToPmixServer) {
        let Some(pmix) = self.native_gang().and_then(|native| native.pmix.as_mut()) else { return };
        // The server reads while another of its threads writes, so that a blocking write does not hang.
        let _ = pmix.socket.set_nonblocking(false);
        let _ = pmix.socket.write_all(&protocol::encode(message));
        let _ = pmix.socket.set_nonblocking(true);
    }
}
