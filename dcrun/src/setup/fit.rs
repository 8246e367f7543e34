//! Whether a job fits on this machine: its cores, its memory, the CPUs given by number. Checked before
//! anything is made, and again at a resume, perhaps on another machine.

use dc_model::job::JobRecord;
use dc_model::{Bind, CpuSet, Rank, Subtask, SubtaskId, size};
use dcsched_core::job::JobSpec;
use dcsched_core::seats::{Misfit, check};
use thiserror::Error;

/// Why it does not fit.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FitError {
    /// More cores than there are.
    #[error(
        "subtask {subtask} needs {wanted} {what}, but this process may use {allowed}; ask for fewer with -c"
    )]
    Cores { subtask: String, wanted: u32, what: &'static str, allowed: u32 },
    /// More memory than there is.
    #[error("subtask {subtask} needs {} of memory, and {host} has {}; ask for less with --mem", size::shown(*wanted), size::shown(*node >> 20 << 20))]
    Memory {
        subtask: String,
        /// So much, in bytes.
        wanted: u64,
        host: String,
        /// It has so much, in bytes.
        node: u64,
    },
    /// A CPU that is not there.
    #[error("--bind: entry {entry} names CPU {cpu}, and this process may use CPUs {allowed}")]
    Cpu {
        /// The entry, counted from 0.
        entry: u32,
        cpu: u32,
        /// Those that may be used.
        allowed: CpuSet,
    },
    /// Two ranks on the same CPUs.
    #[error(
        "--bind: ranks {first} and {second} would both have CPUs {cpus}: give each its own, or let them share with --oversubscribe"
    )]
    Overlap { first: Rank, second: Rank, cpus: CpuSet },
    /// Fewer CPUs than cores are asked for.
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
    let least = || dcd::memory_limit::own_bytes().into_iter().chain(crate::slurm::memory_bytes()).min();
    (is_here && needs_memory(record)).then(least).flatten()
}

/// Sets the core's memory limit, and checks all needs against the idle machine.
///
/// # Errors
/// A need that can never be met.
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
