//! The starter's side of the PMIx server (`crate::pmix`), by which ranks of Open MPI find each other.

use super::exchanges::ExchangeWaiter;
use super::requests::MpiRequester;
use super::{NativeGang, rank_exit};
use crate::gang::launcher::{GangLauncher, LauncherCommand};
use crate::gang::open_mpi::{self, OpenMpiContext};
use crate::gang::pmi::{MpiRankPhase, fence_group_number};
use crate::gang::ranks::GangRanks;
use crate::gang::services::MpiServicePost;
use crate::gang::{GangEffects, launcher_command, launcher_failure, own_executable_path};
use crate::job::StarterJob;
use crate::launch::gpu_env;
use crate::pmix::protocol;
use crate::pmix::protocol::{
    FromPmixServer, JOB_WORLD_NUMBER, Member, PMIX_ROLE_ARG, PmixJobInfo, PmixWorldInfo, SESSION_DIR,
    ToPmixServer,
};
use crate::spawn::STARTER_ROLE_ARG;
use dc_model::wire::{FrameBuffer, MpiFence};
use dc_model::{CpuSet, Outcome};
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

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
pub(super) struct PmixServerConnection {
    socket: UnixStream,
    frames: FrameBuffer,
    is_working: bool,
    /// The environment variables that all ranks get, as `NAME=value`.
    pub settings: Vec<String>,
}

/// The names under which Open MPI knows the gang's nodes. libpmix may cut a name at its first dot, and takes equal names
/// for one host. So the other nodes get numbered names if the `listed` ones would not tell them apart.
fn host_names(listed: &[Vec<u8>], own_name: &[u8], own_index: u32, count: u32) -> Vec<Vec<u8>> {
    let short_names: BTreeSet<_> =
        listed.iter().map(|name| name.split(|byte| *byte == b'.').next()).collect();
    if listed.len() == count as usize && short_names.len() == listed.len() {
        return listed.to_vec();
    }
    let name =
        |index| if index == own_index { own_name.to_vec() } else { format!("dc-node{index}").into_bytes() };
    (0..count).map(name).collect()
}

impl NativeGang {
    /// Starts the PMIx server; ranks are launched when it is ready.
    pub(in crate::gang) fn start_pmix_server(
        &mut self,
        launcher: &mut GangLauncher,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> Result<(), Outcome> {
        let job = effects.job;
        let directory = launcher_command::create_private_directory(job.uuid, self.node, ranks.slots.len())
            .map_err(launcher_failure)?;
        ranks.directory = Some(directory.clone());
        std::fs::create_dir(directory.join(SESSION_DIR)).map_err(launcher_failure)?;
        let (ours, peer_end) = UnixStream::pair().map_err(launcher_failure)?;
        ours.set_nonblocking(true).map_err(launcher_failure)?;
        ranks.listener.watch_pmix_socket(&ours).map_err(launcher_failure)?;
        let mut all_cpus = CpuSet::new();
        let mut bindings = Vec::new();
        let mut may_use_gpus = false;
        for lead in ranks.slots.iter().filter_map(|slot| slot.lead(effects.table)) {
            all_cpus = all_cpus.union(job.env.cpus(&lead.launch));
            may_use_gpus |= gpu_env::may_use_gpus(&job.hello, &lead.launch);
            bindings.push(if job.binds_cpus { lead.launch.cpus.clone() } else { CpuSet::new() });
        }
        let settings = open_mpi::open_mpi_env_vars(&OpenMpiContext {
            job: job.uuid,
            attempt: self.attempt,
            env: &[job.env.shared_vars(), &self.own_variables.concat()].concat(),
            directory: &directory,
            library: &ranks.spec.launcher,
            interfaces: self.interfaces.as_ref(),
            is_on_one_node: self.node_count == 1,
            may_spawn: self.may_spawn(),
            are_cpus_shared: all_cpus.len() < ranks.slots.len(),
            may_use_gpus,
        });
        let job_info = self.pmix_job_info(directory, ranks, job);
        let program = own_executable_path().map_err(launcher_failure)?;
        let word = |word: &[u8]| CString::new(word).map_err(launcher_failure);
        let argv = [
            word(program.as_os_str().as_bytes())?,
            word(STARTER_ROLE_ARG.as_bytes())?,
            word(PMIX_ROLE_ARG.as_bytes())?,
        ];
        let frames = FrameBuffer::default();
        self.pmix = Some(PmixServerConnection { socket: ours, frames, is_working: true, settings });
        let stderr = std::io::stderr();
        let command = LauncherCommand {
            program: &argv[0],
            argv: &argv,
            env: &self.pmix_server_variables(job),
            output: stderr.as_fd(),
            pmi: Some(peer_end.as_fd()),
        };
        launcher.spawn(command, ranks, effects)?;
        drop(peer_end);
        self.send_to_pmix(&ToPmixServer::PmixJobInfo(job_info));
        self.register_world_with_pmix(
            JOB_WORLD_NUMBER,
            ranks.programs.iter().copied().zip(bindings).collect(),
        );
        Ok(())
    }

    fn pmix_job_info(&self, directory: PathBuf, ranks: &GangRanks, job: &StarterJob) -> PmixJobInfo {
        PmixJobInfo {
            nspace: self.name.clone(),
            hosts: host_names(job.env.node_names(), job.env.node_name(), self.node, self.node_count),
            node: self.node,
            directory,
            library: ranks.spec.launcher.clone(),
            are_ranks_root: matches!(&job.hello.options.container, Some(container) if container.remaps_root),
        }
    }

    fn pmix_server_variables(&self, job: &StarterJob) -> Vec<CString> {
        let mut variables = Vec::from(PMIX_SERVER_HWLOC_VARS.map(CString::from));
        if launcher_command::is_env_var_set(job.env.shared_vars(), "PMIX_MCA_gds") {
            return variables;
        }
        // An image's libpmix may not read the store of this one.
        if self.job_size() < PMIX_SHARED_STORE_RANKS_MIN || job.container.is_some() {
            variables.push(PMIX_HASH_STORE_SETTING.into());
        } else {
            variables.push(PMIX_SHARED_STORE_SETTING.into());
        }
        variables
    }

    /// Registers an `MPI_COMM_WORLD` with the PMIx server, with the program and CPUs of each local rank. Returns
    /// whether there is a server, whose reply launches the world.
    pub(super) fn register_world_with_pmix(&mut self, number: u32, here: Vec<(u32, CpuSet)>) -> bool {
        if !matches!(self.pmix, Some(PmixServerConnection { is_working: true, .. })) {
            return false;
        }
        let world = &self.worlds[&number];
        let nodes = world.rank_nodes.clone();
        let universe = world.pmi_server.universe_size();
        self.send_to_pmix(&ToPmixServer::PmixWorldInfo(PmixWorldInfo { number, nodes, here, universe }));
        true
    }

    /// Handles the messages of the PMIx server.
    pub(in crate::gang) fn read_pmix_messages(
        &mut self,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let mut bytes = vec![0; PMIX_READ_BYTES];
        let stage = ranks.stage;
        // Once the gang has assembled, its kernels start before more is read: they need the connection's settings, also
        // if a server that has failed is gone by then.
        while ranks.stage == stage
            && let Some(pmix) = &mut self.pmix
        {
            match pmix.socket.read(&mut bytes) {
                Ok(count) if count > 0 => pmix.frames.push(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The server is gone: handled when its process's end is noticed.
                _ => self.pmix = None,
            }
            while let Some(pmix) = &mut self.pmix
                && let Ok(Some((_, body))) = pmix.frames.next_frame()
                && let Ok(message) = protocol::decode(body)
            {
                self.on_pmix_message(message, ranks, effects);
            }
        }
    }

    fn on_pmix_message(
        &mut self,
        message: FromPmixServer,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        match message {
            FromPmixServer::Ready { world, variables } => {
                if let Some(world) = self.worlds.get_mut(&world) {
                    world.pmix_variables = variables;
                }
                match world {
                    JOB_WORLD_NUMBER => ranks.on_assembled(effects),
                    _ => self.launch_world(world, ranks, effects),
                }
            }
            // The kernel may be a script in front of a program that speaks PMI-1.
            FromPmixServer::Failed { world: JOB_WORLD_NUMBER, why } => {
                self.pmix_error = Some(why);
                if let Some(pmix) = &mut self.pmix {
                    pmix.is_working = false;
                    pmix.settings = vec![NO_PMIX_SERVER_SETTING.to_owned()];
                }
                ranks.on_assembled(effects);
            }
            FromPmixServer::Failed { world, why } => {
                self.post_to_services(MpiServicePost::Started { world, error: why }, ranks, effects)
            }
            FromPmixServer::Collective { ticket, name, mut members, bytes } => {
                members.sort_unstable();
                let nodes: BTreeSet<_> = members.iter().flat_map(|member| self.nodes_of(*member)).collect();
                let node_count = nodes.len() as u32;
                let is_of_job =
                    name.is_empty() && members == [Member { world: JOB_WORLD_NUMBER, rank: Member::ALL }];
                let group = if is_of_job {
                    MpiFence::ALL_RANKS_GROUP
                } else {
                    fence_group_number(&format!("{name} {members:?}"))
                };
                self.start_exchange(
                    ExchangeWaiter::Pmix { ticket },
                    group,
                    node_count,
                    bytes,
                    ranks,
                    effects,
                );
            }
            FromPmixServer::MpiServiceRequest { ticket, request } => {
                self.submit_mpi_request(MpiRequester::Pmix { ticket }, request, ranks, effects)
            }
            FromPmixServer::Addresses { of, reply } => {
                self.post_to_services(MpiServicePost::Addresses { of, reply }, ranks, effects)
            }
            FromPmixServer::Connected(who) => {
                self.with_member_pmi_slot(who, |server, slot| {
                    server.set_phase(slot, MpiRankPhase::Initialized)
                });
                self.kill_stranded_ranks(ranks, effects);
            }
            FromPmixServer::Finalized(who) => {
                self.with_member_pmi_slot(who, |server, slot| server.set_phase(slot, MpiRankPhase::Finalized))
            }
            FromPmixServer::Aborted { who, code } => {
                self.with_member_pmi_slot(who, |server, slot| server.set_aborted(slot, code));
                rank_exit::schedule_abort(ranks, effects);
            }
        }
    }

    /// The node of one rank, or that of each rank of a world.
    fn nodes_of(&self, member: Member) -> &[u32] {
        let Some(world) = self.worlds.get(&member.world) else { return &[] };
        if member.rank == Member::ALL {
            return &world.rank_nodes;
        }
        let rank = member.rank as usize;
        world.rank_nodes.get(rank..=rank).unwrap_or_default()
    }

    /// Sends a message to the PMIx server. That fails only if the server has ended, which is handled when it is reaped.
    pub(super) fn send_to_pmix(&mut self, message: &ToPmixServer) {
        let Some(pmix) = &mut self.pmix else { return };
        // The server reads while another of its threads writes, so that a blocking write does not hang.
        let _ = pmix.socket.set_nonblocking(false);
        let _ = pmix.socket.write_all(&protocol::encode(message));
        let _ = pmix.socket.set_nonblocking(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_have_their_real_names_if_those_differ() {
        for (listed, expected) in
            [("a.x,b.x", "a.x,b.x"), ("a.x,a.y", "a.x,dc-node1"), ("a.x", "a.x,dc-node1")]
        {
            let listed: Vec<Vec<u8>> = listed.split(',').map(Vec::from).collect();
            assert_eq!(host_names(&listed, b"a.x", 0, 2).join(&b','), expected.as_bytes());
        }
    }
}
