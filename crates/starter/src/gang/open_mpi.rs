//! The settings that Open MPI's ranks get in place of mpirun's. They are variables, which would override Open MPI's
//! parameter files, so what the user has chosen there is left out.

use super::interfaces::MpiInterfaces;
use super::launcher_command;
use crate::pmix::protocol::SESSION_DIR;
use dc_model::{Attempt, JobUuid};
use std::collections::BTreeSet;
use std::ffi::{CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const TCP_INTERFACE_MCA_PARAMS: [&str; 2] = ["btl_tcp_if_include", "btl_tcp_if_exclude"];
const TRANSPORT_MCA_PARAMS: [&str; 3] = ["pml", "mtl", "btl"];
/// The parameter's name in Open MPI 4.1, and its name in 5.
const BACKING_DIRECTORY_MCA_PARAMS: [&str; 2] = ["btl_vader_backing_directory", "btl_sm_backing_directory"];
/// The components for networks, which dc's choice for one host leaves out.
const NETWORK_COMPONENTS: [&str; 8] = ["ucx", "cm", "ofi", "psm", "psm2", "uct", "openib", "usnic"];
/// The variables that name further parameter files.
const FILE_LIST_VARS: [&str; 4] = [
    "OMPI_MCA_mca_base_param_files=",
    "OMPI_MCA_mca_param_files=",
    "OMPI_MCA_mca_base_param_file_prefix=",
    "OMPI_MCA_mca_base_envar_file_prefix=",
];

#[derive(Debug)]
pub struct OpenMpiContext<'a> {
    pub job: JobUuid,
    pub attempt: Attempt,
    /// The job's environment, then the ranks' own variables: transports that one program chooses concern all.
    pub env: &'a [CString],
    /// The gang's private directory.
    pub directory: &'a Path,
    /// The libpmix of the ranks' MPI, or empty.
    pub library: &'a [u8],
    pub interfaces: Option<&'a MpiInterfaces>,
    pub is_on_one_node: bool,
    pub may_spawn: bool,
    pub are_cpus_shared: bool,
    /// Open MPI may reach the memory of GPUs only through UCX, so it chooses its transports itself.
    pub may_use_gpus: bool,
}

pub fn open_mpi_env_vars(context: &OpenMpiContext<'_>) -> Vec<String> {
    let in_files = parameters_in_files(context);
    let is_in_file = |name: &str| in_files.contains(name);
    let has = |names: &[&str]| {
        let is_in_env = |name| launcher_command::is_env_var_set(context.env, &format!("OMPI_MCA_{name}"));
        names.iter().any(|name| is_in_file(name) || is_in_env(name))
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
    // Variables do not count for the directories: they may be those of an outer job.
    if !BACKING_DIRECTORY_MCA_PARAMS.into_iter().any(is_in_file) {
        BACKING_DIRECTORY_MCA_PARAMS.iter().for_each(|name| set(&format!("{name}={directory}")));
    }
    if !is_in_file("orte_tmpdir_base") {
        // A rank that ends removes its session's files, while others still need their shared memory.
        set(&format!("orte_tmpdir_base={directory}/{SESSION_DIR}"));
    }
    // The job's key, without which Omni-Path refuses to start.
    set(&format!("orte_precondition_transports={:016x}-{:016x}", (key >> 64) as u64, key as u64));
    if context.are_cpus_shared && !has(&["mpi_yield_when_idle"]) {
        // Otherwise each message takes a time slice, in which its receiver spins.
        set("mpi_yield_when_idle=1");
    }
    // Open MPI turns TCP off if interfaces are both included and excluded.
    let may_choose_interfaces = !has(&TCP_INTERFACE_MCA_PARAMS);
    if !context.is_on_one_node {
        if let Some(interfaces) = context.interfaces.filter(|_| may_choose_interfaces) {
            set(&format!("btl_tcp_if_exclude=127.0.0.1/8,sppp,{}", interfaces.host_only.join(",")));
        }
    } else if !context.may_use_gpus && !has(&TRANSPORT_MCA_PARAMS) {
        // Without probing for networks Open MPI starts in half the time. Spawned processes are reachable only by TCP.
        set("pml=ob1");
        set(if context.may_spawn { "btl=^uct,openib,ofi,usnic" } else { "btl=^tcp,uct,openib,ofi,usnic" });
        if context.may_spawn && may_choose_interfaces {
            set("btl_tcp_if_include=lo");
        }
    }
    settings
}

/// The parameters that are set in the user's files, or in those of the installations that the ranks may use.
fn parameters_in_files(context: &OpenMpiContext<'_>) -> BTreeSet<String> {
    let as_path = |bytes| Path::new(OsStr::from_bytes(bytes));
    let variable = |name: &str| context.env.iter().find_map(|it| it.to_bytes().strip_prefix(name.as_bytes()));
    let list =
        |name| variable(name).into_iter().flat_map(|all| all.split(|byte| b":,".contains(byte))).map(as_path);
    let directories = list("PATH=").chain(list("LD_LIBRARY_PATH=")).chain(as_path(context.library).parent());
    let installed = directories.map(|directory| directory.join("../etc/openmpi-mca-params.conf"));
    let installed = installed.chain(["/etc/openmpi/openmpi-mca-params.conf".into()]);
    let home = variable("HOME=").map(|home| as_path(home).join(".openmpi/mca-params.conf"));
    let users = FILE_LIST_VARS.into_iter().flat_map(list).map(Path::to_owned).chain(home);
    // Distributions exclude networks by default, which is no choice against dc's.
    let is_choice = |(name, value): &(String, String)| {
        let excluded = value.strip_prefix('^').filter(|_| TRANSPORT_MCA_PARAMS.contains(&name.as_str()));
        match excluded {
            Some(names) => !names.split(',').all(|name| NETWORK_COMPONENTS.contains(&name.trim())),
            None => true,
        }
    };
    let of_sites = installed.flat_map(|file| read_parameters(&file)).filter(is_choice);
    of_sites.chain(users.flat_map(|file| read_parameters(&file))).map(|(name, _)| name).collect()
}

/// The names and values in a parameter file, whose lines are `NAME = VALUE` or `--mca NAME VALUE`.
#[must_use]
pub fn read_parameters(file: &Path) -> Vec<(String, String)> {
    let bytes = if file.is_file() { std::fs::read(file).unwrap_or_default() } else { Vec::new() };
    let mut found = Vec::new();
    for line in String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.split('#').next()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let options =
            words.windows(3).filter(|it| matches!(it[0], "-mca" | "--mca")).map(|it| (it[1], it[2]));
        let pairs = options.chain(line.split_once('='));
        found.extend(pairs.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())));
    }
    found
}
