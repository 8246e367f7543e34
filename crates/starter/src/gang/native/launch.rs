//! The PMI socket and the MPI variables of a process that the starter launches itself.

use super::{MpiWorld, NativeGang, to_cstrings};
use crate::gang::launcher_command::{
    DISABLE_MPI_BINDING_VARS, create_private_directory, is_env_var_set, without_misleading_vars,
    without_overridden,
};
use crate::gang::launcher_error;
use crate::gang::ranks::GangRanks;
use crate::gang::torch::TorchRank;
use crate::job::StarterJob;
use crate::launch::compat_env;
use crate::pmix::protocol::JOB_WORLD_NUMBER;
use dc_host::launch::{LaunchedProcess, PMI_FD, ProcessLaunchError, ProcessLaunchPlan, ProcessLauncher};
use dc_model::MpiFamily;
use dc_model::job::NodeMpiHint;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use std::ffi::CString;
use std::os::fd::{AsFd, OwnedFd};

/// The default checkpoint budget for MPI jobs: all ranks wait for the slowest checkpoint, and write to the disks at the
/// same time.
const DEFAULT_CHECKPOINT_BUDGET_VAR: (&str, &str) = ("DC_CHECKPOINT_PERCENT", "1");
const LIBFABRIC_INTERFACE_VARS: [&str; 2] = ["FI_TCP_IFACE", "FI_SOCKETS_IFACE"];
const ORTED_DIRECTORY_VARS: [&str; 2] = ["OMPI_MCA_orte_tmpdir_base", "OMPI_MCA_btl_vader_backing_directory"];

/// What MPI adds to the launch of a rank.
#[derive(Debug)]
pub struct NativeRankLaunch {
    /// The rank's end of its PMI socket.
    socket: OwnedFd,
    /// These variables override those of the plan.
    variables: Vec<CString>,
    mpi_mode: NodeMpiHint,
}

impl NativeRankLaunch {
    pub fn launch(
        &self,
        launcher: &mut ProcessLauncher,
        plan: &ProcessLaunchPlan<'_>,
    ) -> Result<LaunchedProcess, ProcessLaunchError> {
        let mut own = without_overridden(plan.env[1], &self.variables);
        own.extend_from_slice(&self.variables);
        let mut shared = without_overridden(plan.env[0], &own);
        let mut pid_variable = None;
        if self.mpi_mode.is_step() {
            pid_variable = Some("SLURM_TASK_PID");
        } else {
            shared = without_misleading_vars(&shared);
        }
        let pmi = match self.mpi_mode {
            NodeMpiHint::StepWithoutPmi => None,
            _ => Some(self.socket.as_fd()),
        };
        launcher.launch(&ProcessLaunchPlan { env: [&shared, &own], pid_variable, pmi, ..*plan })
    }
}

impl NativeGang {
    /// Prepares the launch of the rank in a slot. `list_variable` is the `DC_SUBTASK_FILE` of a rank with several
    /// subtasks, or empty.
    pub(in crate::gang) fn prepare_rank(
        &mut self,
        slot: usize,
        list_variable: Vec<u8>,
        ranks: &mut GangRanks,
        job: &StarterJob,
    ) -> Result<NativeRankLaunch, ProcessLaunchError> {
        let (socket, mpi_variables) = self.connect_rank(JOB_WORLD_NUMBER, slot, ranks, job)?;
        let mut compat = Vec::new();
        if job.env.sets_compat_vars() {
            compat = to_cstrings(compat_env::gang_vars(self.node, slot as u32, &ranks.spec.nodes));
        }
        let mut variables = without_overridden(&mpi_variables, &compat);
        variables.extend(compat);
        variables.extend_from_slice(&self.cpu_binding_vars);
        variables.extend(to_cstrings([list_variable]));
        Ok(NativeRankLaunch { socket, variables, mpi_mode: self.mpi_mode })
    }

    /// Creates the PMI socket of a process that is about to be launched. Returns the process's end, and its MPI
    /// variables.
    pub(super) fn connect_rank(
        &mut self,
        number: u32,
        slot: usize,
        ranks: &mut GangRanks,
        job: &StarterJob,
    ) -> Result<(OwnedFd, Vec<CString>), ProcessLaunchError> {
        let (ours, peer_end) =
            socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)
                .map_err(launcher_error)?;
        ranks.listener.watch_rank_socket(number, slot, &ours).map_err(launcher_error)?;
        let world = self.worlds.get_mut(&number).ok_or(launcher_error(Errno::ECHILD))?;
        world.sockets[slot] = Some(ours);
        let mut variables = self.rank_variables(&self.worlds[&number], slot, ranks.spec.family);
        if self.mpi_mode != NodeMpiHint::StepWithoutPmi {
            variables.extend(self.default_variables(number, slot, job));
        } else if job.program.to_bytes().ends_with(b"/orted") && ranks.directory.is_none() {
            // Open MPI names its files by the host, which several nodes may share.
            ranks.directory =
                create_private_directory(job.uuid, self.node, job.env.allowed_cpus().len()).ok();
            for name in ORTED_DIRECTORY_VARS {
                if let Some(directory) = &ranks.directory
                    && !is_env_var_set(job.env.shared_vars(), name)
                {
                    variables.push(format!("{name}={}", directory.display()).into_bytes());
                }
            }
        }
        Ok((peer_end, to_cstrings(variables)))
    }

    /// dc's settings for MPI, except those that the user has made for the job or for this rank.
    fn default_variables(&self, world: u32, slot: usize, job: &StarterJob) -> Vec<Vec<u8>> {
        let mut defaults = Vec::new();
        // On one host MPICH's transport needs no port. But if one program chooses transports, the others must be able
        // to reach it.
        if self.node_count == 1
            && !self.is_step()
            && !self.own_variables.iter().any(|own| is_env_var_set(own, "UCX_TLS"))
        {
            defaults.push(("UCX_TLS", "^tcp"));
        }
        if let Some(interfaces) = &self.interfaces {
            defaults.extend(LIBFABRIC_INTERFACE_VARS.map(|name| (name, &*interfaces.fastest)));
        }
        defaults.extend(DISABLE_MPI_BINDING_VARS);
        defaults.push(DEFAULT_CHECKPOINT_BUDGET_VAR);
        if let Some(torch) = &self.torch {
            defaults.extend(torch.defaults());
        }
        let of_rank: &[CString] = match self.own_variables.get(slot) {
            Some(own) if world == JOB_WORLD_NUMBER => own,
            _ => &[],
        };
        let mut variables = Vec::new();
        for (name, value) in defaults {
            if !is_env_var_set(job.env.shared_vars(), name) && !is_env_var_set(of_rank, name) {
                variables.push(format!("{name}={value}").into_bytes());
            }
        }
        variables
    }

    fn rank_variables(&self, world: &MpiWorld, slot: usize, family: MpiFamily) -> Vec<Vec<u8>> {
        let mut variables = world.pmi_server.pmi_env_vars(slot);
        let here = world.pmi_server.slot_count();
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
            variables
                .retain(|variable| variable.starts_with("DC_") || has_pmi && variable.starts_with("PMI_"));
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
