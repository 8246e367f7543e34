//! The settings that Open MPI's ranks get in place of mpirun's.

use super::interfaces::MpiInterfaces;
use super::launcher_command;
use crate::pmix::protocol::SESSION_DIR;
use dc_model::{Attempt, JobUuid};
use std::ffi::{CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const TCP_INTERFACE_MCA_PARAMS: [&str; 2] = ["btl_tcp_if_include", "btl_tcp_if_exclude"];

#[derive(Debug)]
pub struct OpenMpiContext<'a> {
    pub job: JobUuid,
    pub attempt: Attempt,
    /// The job's environment.
    pub env: &'a [CString],
    /// The gang's private directory.
    pub directory: &'a Path,
    /// The libpmix of the ranks' MPI, or empty.
    pub library: &'a [u8],
    pub interfaces: Option<&'a MpiInterfaces>,
    pub is_on_one_node: bool,
    pub may_spawn: bool,
    pub are_cpus_shared: bool,
}

pub fn open_mpi_env_vars(context: &OpenMpiContext<'_>) -> Vec<String> {
    let has = |names: &[&str]| {
        names.iter().any(|name| launcher_command::is_env_var_set(context.env, &format!("OMPI_MCA_{name}")))
    };
    let directory = context.directory.display();
    let key = u128::from_le_bytes(context.job.0) ^ u128::from(context.attempt.0);
    let mut settings = vec![
        // Open MPI 4.1 looks for PMIx only if it finds the variables of a launcher it knows.
        "JSM_JSRUN_PORT=1".to_owned(),
        // MPICH 5 refuses to choose where there is a server for each protocol.
        "MPIR_CVAR_PMI_VERSION=1".to_owned(),
    ];
    let mut set = |setting: &str| settings.push(format!("OMPI_MCA_{setting}"));
    // The parameter's name in Open MPI 4.1, and its name in 5.
    set(&format!("btl_vader_backing_directory={directory}"));
    set(&format!("btl_sm_backing_directory={directory}"));
    // A rank that ends removes its session's files, while others still need their shared memory.
    set(&format!("orte_tmpdir_base={directory}/{SESSION_DIR}"));
    // The job's key, without which Omni-Path refuses to start.
    set(&format!("orte_precondition_transports={:016x}-{:016x}", (key >> 64) as u64, key as u64));
    if context.are_cpus_shared && !has(&["mpi_yield_when_idle"]) {
        // Otherwise each message takes a time slice, in which its receiver spins.
        set("mpi_yield_when_idle=1");
    }
    let may_choose_interfaces =
        || !has(&TCP_INTERFACE_MCA_PARAMS) && !parameter_files(context).any(|it| selects_interfaces(&it));
    if !context.is_on_one_node {
        if let Some(interfaces) = context.interfaces.filter(|_| may_choose_interfaces()) {
            set(&format!("btl_tcp_if_exclude=127.0.0.1/8,sppp,{}", interfaces.host_only.join(",")));
        }
    } else if !has(&["pml", "mtl", "btl"]) {
        // Without probing for networks Open MPI starts in half the time. Spawned processes are reachable only by TCP.
        set("pml=ob1");
        set(if context.may_spawn { "btl=^uct,openib,ofi,usnic" } else { "btl=^tcp,uct,openib,ofi,usnic" });
        if context.may_spawn && may_choose_interfaces() {
            set("btl_tcp_if_include=lo");
        }
    }
    settings
}

/// Open MPI's parameter files: the user's, and those of the installations that the ranks may use.
fn parameter_files(context: &OpenMpiContext<'_>) -> impl Iterator<Item = PathBuf> {
    let as_path = |bytes| Path::new(OsStr::from_bytes(bytes));
    let variable = |name: &str| context.env.iter().find_map(|it| it.to_bytes().strip_prefix(name.as_bytes()));
    let list = |name| variable(name).unwrap_or_default().split(|byte| *byte == b':').map(as_path);
    let directories = list("PATH=").chain(list("LD_LIBRARY_PATH=")).chain(as_path(context.library).parent());
    let own = directories.map(|directory| directory.join("../etc/openmpi-mca-params.conf"));
    let user = variable("HOME=").map(|home| as_path(home).join(".openmpi/mca-params.conf"));
    own.chain(user).chain([PathBuf::from("/etc/openmpi/openmpi-mca-params.conf")])
}

/// Whether a parameter file selects interfaces. Open MPI turns TCP off if interfaces are both included and excluded.
fn selects_interfaces(file: &Path) -> bool {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().any(|line| TCP_INTERFACE_MCA_PARAMS.iter().any(|name| line.trim_start().starts_with(name)))
}
