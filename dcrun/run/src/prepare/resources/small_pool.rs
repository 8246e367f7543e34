//! Lets a pool of fewer workers than cores use the rest of this machine for its tasks' threads.

use crate::prepare::new::OUTER_JOB_VARIABLES;
use crate::prepare::{JobSetupError, LocalMachine};
use crate::process_env::ProcessEnv;
use crate::request::{NewJobRequest, SubtaskMemory};
use dc_job::core_pool::count_units;
use dc_model::CpuBind;

/// Leaves the workers unbound, and gives each an equal share of the cores, which sets its number of OpenMP threads.
/// Inside another job nothing changes, because the idle cores may be meant for that job's other steps.
pub(crate) fn share_idle_cores(
    job: &mut NewJobRequest,
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<(), JobSetupError> {
    let Some(workers) = job.ranks else { return Ok(()) };
    let is_in_foreign_job = OUTER_JOB_VARIABLES.iter().any(|(_, name)| at.var(name).is_some());
    if is_in_foreign_job || at.var("DC_JOB_ID").is_some() {
        return Ok(());
    }
    let cores = count_units(&machine.topology()?, &CpuBind::Core);
    if workers >= cores {
        return Ok(());
    }
    // The user has asked for the memory of one core.
    if let SubtaskMemory::PerCore(bytes) = job.memory {
        job.memory = SubtaskMemory::PerSubtask(bytes);
    }
    job.options.bind = Some(CpuBind::None);
    job.options.cores = cores / workers.max(1);
    Ok(())
}
