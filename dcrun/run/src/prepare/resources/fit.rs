//! Whether a job fits on this machine: its cores, its memory, the CPUs given by number. Checked before
//! anything is made, and again at a resume, perhaps on another machine.

use dc_host::devices::DeviceInventory;
use dc_job::job::JobSpec;
use dc_job::slots::{UnplaceableReason, check_job_fits};
use dc_model::job::JobRecord;
use dc_model::node::gres;
use dc_model::syntax::size;
use dc_model::wire::{EnforcedLimits, StarterHost};
use dc_model::{CpuBind, CpuSet, GresCounts, Rank, SubtaskId};
use thiserror::Error;

/// Why a job does not fit on this machine.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum MachineFitError {
    /// A subtask needs more cores than are allowed.
    #[error(
        "subtask {subtask} needs {wanted} {what}, but this process may use {allowed}; ask for fewer with -c"
    )]
    Cores { subtask: String, wanted: u32, what: &'static str, allowed: u32 },
    /// A subtask needs more memory than the host has.
    #[error("subtask {subtask} needs {} of memory, and {host} has {}; ask for less with --mem", size::format_size(*wanted), size::format_size(*node >> 20 << 20))]
    Memory {
        subtask: String,
        /// Requested memory, in bytes.
        wanted: u64,
        host: String,
        /// The host's memory, in bytes.
        node: u64,
    },
    #[error("{what} {wanted}, and this process may use {found}; see GPUS in dc-placement(7)")]
    Resources { what: String, wanted: GresCounts, found: GresCounts },
    #[error("{name}={}: wanted {wanted}", given.escape_debug())]
    Variable { name: &'static str, given: String, wanted: &'static str },
    /// `--bind` names a CPU that is not allowed.
    #[error("--bind: entry {entry} names CPU {cpu}, and this process may use CPUs {allowed}")]
    Cpu {
        /// The position of the entry in the CPU list of `--bind`, counted from 0.
        entry: u32,
        cpu: u32,
        /// The CPUs that this process may use.
        allowed: CpuSet,
    },
    /// `--bind` gives two ranks the same CPUs.
    #[error(
        "--bind: ranks {first} and {second} would both have CPUs {cpus}: give each its own, or let them share with --oversubscribe"
    )]
    Overlap { first: Rank, second: Rank, cpus: CpuSet },
    /// A rank is bound to fewer CPUs than its subtask needs.
    #[error(
        "--bind: rank {rank} has CPUs {cpus}, and subtask {subtask} needs {wanted}: give the rank more with mask_cpu, or ask for fewer with -c"
    )]
    Entry { rank: Rank, cpus: CpuSet, subtask: String, wanted: u32 },
}

/// Whether the job asks for memory or for CPUs by number, which was not checked when its subtasks were built.
#[must_use]
pub(crate) fn needs_fit_check(record: &JobRecord) -> bool {
    matches!(record.options.bind, Some(CpuBind::Fixed(_))) || needs_memory(record)
}

pub(crate) fn needs_memory(record: &JobRecord) -> bool {
    record.subtasks.iter().any(|subtask| subtask.mem_bytes > 0)
}

/// dcrun's own memory limit, for all ranks; `None` for another machine, or if no subtask gives its memory.
#[must_use]
pub(crate) fn memory_max_bytes(record: &JobRecord, is_here: bool) -> Option<u64> {
    if !is_here || !needs_memory(record) {
        return None;
    }
    let own_limit = dc_host::memory_limit::own_memory_limit_bytes();
    own_limit.into_iter().chain(crate::slurm_job::memory_bytes()).min()
}

fn parse_env_var<T: Default>(
    name: &'static str,
    wanted: &'static str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, MachineFitError> {
    let given = std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned();
    if given.is_empty() {
        Ok(T::default())
    } else {
        parse(&given).ok_or(MachineFitError::Variable { name, given, wanted })
    }
}

/// Discovers this machine's counted resources, if the job asks for any, and checks that they suffice. Also returns
/// which limits are enforced here.
///
/// # Errors
/// If the machine has too few of them.
pub(crate) fn check_device_inventory(record: &JobRecord) -> Result<DeviceInventory, MachineFitError> {
    let (options, wanted) = (&record.options, &record.options.resources);
    let of_word =
        |given: &str| EnforcedLimits::KEYWORDS.iter().find(|(word, _)| *word == given).map(|(_, it)| *it);
    let mut enforced = parse_env_var("DC_ENFORCE", "all, cores, memory or none", of_word)?;
    enforced.memory |= options.failure.growth.grows_memory();
    let DeviceInventory { devices, host } = match wanted.is_empty() {
        true => DeviceInventory::default(),
        false => dc_host::devices::discover_devices(&parse_env_var(
            "DC_RESOURCES",
            gres::GRES_SYNTAX,
            GresCounts::parse,
        )?),
    };
    let ranks = if options.mpi.is_some() { options.ranks_min.unwrap_or(options.ranks) } else { 1 };
    if wanted.times_fitting_in(&devices) < ranks {
        let what =
            if ranks > 1 { format!("each of {ranks} MPI ranks needs") } else { "a subtask needs".to_owned() };
        return Err(MachineFitError::Resources {
            what,
            wanted: wanted.clone(),
            found: GresCounts::from_devices(&devices),
        });
    }
    Ok(DeviceInventory { devices, host: StarterHost { enforced, reports_usage: true, ..host } })
}

/// Sets the memory limit in the job's spec, and checks that every subtask would fit on the idle machine.
///
/// # Errors
/// If a need can never be met.
pub(crate) fn check_fits_machine(
    spec: &mut JobSpec,
    record: &JobRecord,
    is_here: bool,
) -> Result<(), MachineFitError> {
    spec.memory_max_bytes = memory_max_bytes(record, is_here);
    let shown = |id: SubtaskId| match record.subtasks.get(id) {
        Some(subtask) => subtask.display_name(id),
        None => id.to_string(),
    };
    check_job_fits(spec).map_err(|problem| match problem {
        UnplaceableReason::Cores { subtask, wanted, allowed } => {
            let what = if *spec.bind() == CpuBind::Thread { "hardware threads" } else { "cores" };
            MachineFitError::Cores { subtask: shown(subtask), wanted, what, allowed }
        }
        UnplaceableReason::Memory { subtask, wanted, node } => {
            let host = spec.topology.host.escape_debug().to_string();
            MachineFitError::Memory { subtask: shown(subtask), wanted, host, node }
        }
        UnplaceableReason::Cpu { entry, cpu, allowed } => MachineFitError::Cpu { entry, cpu, allowed },
        UnplaceableReason::Overlap { first, second, cpus } => {
            MachineFitError::Overlap { first, second, cpus }
        }
        UnplaceableReason::CpuMapEntry { rank, cpus, subtask, wanted } => {
            MachineFitError::Entry { rank, cpus, subtask: shown(subtask), wanted }
        }
    })
}
