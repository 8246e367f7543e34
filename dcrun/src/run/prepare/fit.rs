//! Whether a job fits on this machine: its cores, its memory, the CPUs given by number. Checked before
//! anything is made, and again at a resume, perhaps on another machine.

use dc_host::devices::Inventory;
use dc_model::job::JobRecord;
use dc_model::wire::{Enforced, Host};
use dc_model::{Bind, Counts, CpuSet, Rank, Subtask, SubtaskId, resources, size};
use dcsched_core::job::JobSpec;
use dcsched_core::seats::{Misfit, check};
use thiserror::Error;

/// Why a job does not fit on this machine.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FitError {
    /// A subtask needs more cores than are allowed.
    #[error(
        "subtask {subtask} needs {wanted} {what}, but this process may use {allowed}; ask for fewer with -c"
    )]
    Cores { subtask: String, wanted: u32, what: &'static str, allowed: u32 },
    /// A subtask needs more memory than the host has.
    #[error("subtask {subtask} needs {} of memory, and {host} has {}; ask for less with --mem", size::shown(*wanted), size::shown(*node >> 20 << 20))]
    Memory {
        subtask: String,
        /// Requested memory, in bytes.
        wanted: u64,
        host: String,
        /// The host's memory, in bytes.
        node: u64,
    },
    #[error("{what} {wanted}, and this process may use {found}; see GPUS in dc-placement(7)")]
    Resources { what: String, wanted: Counts, found: Counts },
    #[error("{name}={}: wanted {wanted}", given.escape_debug())]
    Variable { name: &'static str, given: String, wanted: &'static str },
    /// `--bind` names a CPU that is not allowed.
    #[error("--bind: entry {entry} names CPU {cpu}, and this process may use CPUs {allowed}")]
    Cpu {
        /// The entry, counted from 0.
        entry: u32,
        cpu: u32,
        /// The CPUs that this process may use.
        allowed: CpuSet,
    },
    /// Two ranks on the same CPUs.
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

/// Whether the job has needs that were not checked when its subtasks were made.
#[must_use]
pub fn is_asked_for(record: &JobRecord) -> bool {
    matches!(record.options.bind, Some(Bind::Fixed(_))) || needs_memory(record)
}

fn needs_memory(record: &JobRecord) -> bool {
    record.subtasks.iter().any(|subtask| subtask.mem_bytes > 0)
}

/// dcrun's own memory limit, for all ranks; `None` for another machine, or if no subtask gives its memory.
#[must_use]
pub fn memory_max_bytes(record: &JobRecord, is_here: bool) -> Option<u64> {
    let least =
        || dc_host::memory_limit::own_bytes().into_iter().chain(crate::run::slurm::memory_bytes()).min();
    (is_here && needs_memory(record)).then(least).flatten()
}

fn variable<T: Default>(
    name: &'static str,
    wanted: &'static str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<T, FitError> {
    let given = std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned();
    if given.is_empty() {
        Ok(T::default())
    } else {
        parse(&given).ok_or(FitError::Variable { name, given, wanted })
    }
}

/// This machine's counted resources, if the job asks for any, and what is enforced here.
///
/// # Errors
/// If the machine has too few of them.
pub fn inventory(record: &JobRecord) -> Result<Inventory, FitError> {
    let (options, wanted) = (&record.options, &record.options.resources);
    let of_word = |given: &str| Enforced::WORDS.iter().find(|(word, _)| *word == given).map(|(_, it)| *it);
    let mut enforced = variable("DC_ENFORCE", "all, cores, memory or none", of_word)?;
    enforced.memory |= options.failure.growth.of_memory();
    let Inventory { devices, host } = match wanted.is_empty() {
        true => Inventory::default(),
        false => dc_host::devices::find(&variable("DC_RESOURCES", resources::FORM, Counts::parse)?),
    };
    let ranks = if options.mpi.is_some() { options.ranks_min.unwrap_or(options.ranks) } else { 1 };
    if wanted.times_in(&devices) < ranks {
        let what =
            if ranks > 1 { format!("each of {ranks} MPI ranks needs") } else { "a rank needs".to_owned() };
        return Err(FitError::Resources { what, wanted: wanted.clone(), found: Counts::of(&devices) });
    }
    Ok(Inventory { devices, host: Host { enforced, ..host } })
}

/// Sets the core's memory limit, and checks all needs against the idle machine.
///
/// # Errors
/// If a need can never be met.
pub fn fit(spec: &mut JobSpec, record: &JobRecord, is_here: bool) -> Result<(), FitError> {
    spec.memory_max_bytes = memory_max_bytes(record, is_here);
    let shown =
        |id: SubtaskId| record.subtasks.get(id).map_or_else(|| id.to_string(), |s: &Subtask| s.shown(id));
    check(spec).map_err(|misfit| match misfit {
        Misfit::Cores { subtask, wanted, allowed } => {
            let what = if *spec.bind() == Bind::Thread { "hardware threads" } else { "cores" };
            FitError::Cores { subtask: shown(subtask), wanted, what, allowed }
        }
        Misfit::Memory { subtask, wanted, node } => {
            let host = spec.topology.host.escape_debug().to_string();
            FitError::Memory { subtask: shown(subtask), wanted, host, node }
        }
        Misfit::Cpu { entry, cpu, allowed } => FitError::Cpu { entry, cpu, allowed },
        Misfit::Overlap { first, second, cpus } => FitError::Overlap { first, second, cpus },
        Misfit::Entry { rank, cpus, subtask, wanted } => {
            FitError::Entry { rank, cpus, subtask: shown(subtask), wanted }
        }
    })
}
