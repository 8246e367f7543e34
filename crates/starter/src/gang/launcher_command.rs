//! The MPI launcher's command line and environment: one launcher process for all ranks on this host, with its own CPU
//! binding and remote launching turned off.

use crate::shim::protocol::PRTE_LAUNCHER_VARS;
use dc_model::{JobUuid, MpiFamily};
use dc_sys::files::shared;
use nix::sys::statvfs::statvfs;
use std::ffi::{CStr, CString, NulError};
use std::io;
use std::path::{Path, PathBuf};

/// Shared memory of Open MPI 4 for all ranks (8 MiB), and for each (4 MiB at most), with some reserve.
const SHM_BASE_BYTES: u64 = 12 << 20;
const SHM_PER_RANK_BYTES: u64 = 5 << 20;
/// Variables inherited from Slurm that mislead Intel MPI: it guesses the ranks' nodes from `SLURM_TASKS_PER_NODE`, and
/// looks for srun because of `I_MPI_PMI_LIBRARY`.
const MISLEADING_SLURM_VARS: [&CStr; 2] = [c"SLURM_TASKS_PER_NODE", c"I_MPI_PMI_LIBRARY"];
/// Settings that stop Intel MPI and MVAPICH from binding ranks in the library.
pub const DISABLE_MPI_BINDING_VARS: [(&str, &str); 2] = [("I_MPI_PIN", "0"), ("MV2_ENABLE_AFFINITY", "0")];

/// The argv of the launcher `path`, from argv\[0\] on; the program to start comes last. `programs`: the number of
/// each rank's program.
pub fn launcher_argv(
    path: &[u8],
    family: MpiFamily,
    programs: &[u32],
    directory: Option<&Path>,
    shim: &[&[u8]],
) -> Result<Vec<CString>, NulError> {
    let mut args: Vec<Vec<u8>> = Vec::new();
    let mut add = |list: &[&str]| args.extend(list.iter().map(|word| word.as_bytes().to_vec()));
    let mut counts = programs.chunk_by(|a, b| a == b).map(|ranks| ranks.len().to_string());
    let count = counts.next().unwrap_or_default();
    match family {
        MpiFamily::OpenMpi => {
            // A bare name: an absolute path implies --prefix.
            add(&["mpirun", "-n", &count, "--bind-to", "none", "--oversubscribe"]);
            // Use this host only, even inside another batch system's job. Components are excluded, not chosen: each
            // release has others, and reports those that it lacks.
            add(&["--mca", "plm", "^rsh,ssh,slurm,tm,lsf,alps,pals"]);
            add(&["--mca", "ras", "^slurm,tm,pbs,lsf,gridengine,alps,flux"]);
            // Where FLUX_JOB_ID is set, 4.1 would take Flux's PMI, and crash.
            add(&["--mca", "pmix", "^flux", "--mca", "orte_default_hostfile", "none"]);
            if let Some(directory) = directory {
                let directory = directory.to_string_lossy();
                add(&["--mca", "orte_tmpdir_base", &directory]);
                add(&["--mca", "btl_vader_backing_directory", &directory]);
            }
        }
        MpiFamily::Mpich => {
            // Hydra starts the proxy next to argv[0], or else one from PATH, which may be of another release.
            add(&["", "-n", &count, "-bind-to", "none", "-launcher", "fork"]);
            add(&["-rmk", "user", "-hosts", "localhost"]);
            args[0] = path.to_vec();
        }
        MpiFamily::Pmi | MpiFamily::Pmix => {}
    }
    args.extend(shim.iter().map(|word| word.to_vec()));
    // Each program's ranks are a separate application to the launcher, so that MPI_APPNUM is right.
    for count in counts {
        args.extend([":", "-n", &count].map(|word| word.as_bytes().to_vec()));
        args.extend(shim.iter().map(|word| word.to_vec()));
    }
    args.into_iter().map(CString::new).collect()
}

/// The environment variables that dc sets for the MPI launcher, which override the job's.
pub fn launcher_env_vars(
    family: MpiFamily,
    directory: Option<&Path>,
    has: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut variables = Vec::new();
    match family {
        MpiFamily::OpenMpi => {
            if nix::unistd::geteuid().is_root() {
                // mpirun refuses to run as root otherwise; whoever runs dc as root has decided that already.
                variables.push("OMPI_ALLOW_RUN_AS_ROOT=1".to_owned());
                variables.push("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1".to_owned());
            }
            let [directory_of, hostfile] = PRTE_LAUNCHER_VARS;
            variables.extend(directory.map(|path| format!("{directory_of}={}", path.display())));
            variables.push(format!("{hostfile}=none"));
        }
        MpiFamily::Pmi | MpiFamily::Pmix => {}
        MpiFamily::Mpich => {
            for (name, value) in DISABLE_MPI_BINDING_VARS {
                if !has(name) {
                    variables.push(format!("{name}={value}"));
                }
            }
        }
    }
    variables
}

fn env_var_name(variable: &CString) -> &[u8] {
    variable.to_bytes().split(|byte| *byte == b'=').next().unwrap_or_default()
}

pub fn is_env_var_set(variables: &[CString], requested: &str) -> bool {
    variables.iter().any(|variable| env_var_name(variable) == requested.as_bytes())
}

/// The variables whose names are not in `overrides`.
pub fn without_overridden(variables: &[CString], overrides: &[CString]) -> Vec<CString> {
    let names: Vec<_> = overrides.iter().map(env_var_name).collect();
    variables.iter().filter(|variable| !names.contains(&env_var_name(variable))).cloned().collect()
}

pub fn without_misleading_vars(variables: &[CString]) -> Vec<CString> {
    without_overridden(variables, &MISLEADING_SLURM_VARS.map(CString::from))
}

/// Creates a private directory for MPI's temporary files, which is removed with the gang. It is named after the job, so
/// that a later starter removes what a killed one has left. It is in /dev/shm, or in the temporary directory if that
/// has too little space.
pub fn create_private_directory(job: JobUuid, node: u32, ranks: usize) -> io::Result<PathBuf> {
    let in_memory = Path::new("/dev/shm");
    let free_bytes = match statvfs(in_memory) {
        Ok(space) => space.blocks_available() * space.fragment_size(),
        Err(_) => 0,
    };
    let has_room = free_bytes >= SHM_BASE_BYTES + ranks as u64 * SHM_PER_RANK_BYTES;
    let base = if has_room { in_memory.to_owned() } else { std::env::temp_dir() };
    // Two nodes of a cluster may be on one host.
    let stem = base.join(format!("dc-mpi-{job}-{node}"));
    shared::find_own(&stem).into_iter().for_each(|left| drop(std::fs::remove_dir_all(left)));
    Ok(shared::create_unforeseen(&stem, shared::new_private_dir)?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(family: MpiFamily, programs: &[u32]) -> String {
        let args =
            launcher_argv(b"/bin/x", family, programs, Some(Path::new("/d")), &[b"/s", b"rank"]).unwrap();
        args.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn launcher_argv_disables_binding_and_remote_launch() {
        assert_eq!(
            line(MpiFamily::OpenMpi, &[0; 3]),
            "mpirun -n 3 --bind-to none --oversubscribe --mca plm ^rsh,ssh,slurm,tm,lsf,alps,pals \
             --mca ras ^slurm,tm,pbs,lsf,gridengine,alps,flux --mca pmix ^flux --mca orte_default_hostfile none \
             --mca orte_tmpdir_base /d --mca btl_vader_backing_directory /d /s rank"
        );
        assert_eq!(
            line(MpiFamily::Mpich, &[0, 0, 1]),
            "/bin/x -n 2 -bind-to none -launcher fork -rmk user -hosts localhost /s rank : -n 1 /s rank"
        );
        assert_eq!(
            launcher_env_vars(MpiFamily::Mpich, None, |name| name == "I_MPI_PIN"),
            ["MV2_ENABLE_AFFINITY=0"]
        );
    }
}
