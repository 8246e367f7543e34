//! Options about cores and memory: `--bind`, `-m`, `--mem`, `--mem-per-cpu`.

use super::RequestError;
use dc_model::syntax::{bind, distribution, size};
use dc_model::{CpuBind, RankDistribution};

/// The memory that a subtask needs, in bytes; 0 if unspecified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SubtaskMemory {
    PerSubtask(u64),
    /// Bytes per core of the subtask.
    PerCore(u64),
}

impl SubtaskMemory {
    /// The memory of a subtask with this many cores; `None` on overflow.
    #[must_use]
    pub(crate) fn bytes_for(self, cores: u32) -> Option<u64> {
        match self {
            Self::PerSubtask(bytes) => Some(bytes),
            Self::PerCore(bytes) => bytes.checked_mul(u64::from(cores.max(1))),
        }
    }
}

/// Parses `--bind`: the binding, if given, and whether to report it.
pub(super) fn parse_bind_option(given: Option<&str>) -> Result<(Option<CpuBind>, bool), RequestError> {
    let Some(given) = given else { return Ok((None, false)) };
    let binding = bind::parse(given)
        .map_err(|error| RequestError::Bind { given: given.to_owned(), why: error.to_string() })?;
    Ok((Some(binding.bind), binding.verbose))
}

pub(super) fn parse_distribution_option(given: Option<&str>) -> Result<RankDistribution, RequestError> {
    let Some(given) = given else { return Ok(RankDistribution::Cost) };
    distribution::parse(given)
        .map_err(|error| RequestError::Distribution { given: given.to_owned(), why: error.to_string() })
}

pub(super) fn parse_memory(
    each: Option<&str>,
    each_core: Option<&str>,
) -> Result<SubtaskMemory, RequestError> {
    let bytes = |option: &'static str, given: &str| {
        size::parse(given).map_err(|error| RequestError::Memory {
            option,
            given: given.to_owned(),
            why: error.to_string(),
        })
    };
    match (each, each_core) {
        (Some(given), _) => Ok(SubtaskMemory::PerSubtask(bytes("--mem", given)?)),
        (None, Some(given)) => Ok(SubtaskMemory::PerCore(bytes("--mem-per-cpu", given)?)),
        (None, None) => Ok(SubtaskMemory::PerSubtask(0)),
    }
}
