//! A Slurm allocation of several nodes: dcrun uses all of them through a private scheduler, which all commands of the
//! allocation share.

use crate::slurm_job;
use crate::{messages, signals};
use dc_net::private::discovery;
use dc_net::private::discovery::{AllocationReady, SchedulerStartError};
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use thiserror::Error;

#[derive(Debug, Error)]
#[error("dc's daemons do not start in this allocation: {0}")]
pub struct AllocationStartError(SchedulerStartError);

/// The connection to the dc daemons in the Slurm allocation. They keep running as long as any process holds such a
/// connection.
static ALLOCATION_CONNECTION: OnceLock<(UnixStream, AllocationReady)> = OnceLock::new();

/// Whether this process runs in a Slurm allocation that has cores on other hosts, and may use the whole allocation.
pub(crate) fn has_other_hosts() -> bool {
    slurm_job::node_count().is_some_and(|nodes| nodes > 1 || std::env::var_os("SLURMD_NODENAME").is_none())
}

/// Connects to dc's scheduler in the Slurm allocation, starting it if necessary.
pub(crate) fn connect_or_start() -> Result<&'static AllocationReady, AllocationStartError> {
    if let Some((_, ready)) = ALLOCATION_CONNECTION.get() {
        return Ok(ready);
    }
    let entered = signals::with_signals_unblocked(discovery::connect_or_start_scheduler);
    let entered = entered.map_err(AllocationStartError)?;
    Ok(&ALLOCATION_CONNECTION.get_or_init(|| entered).1)
}

/// Returns the socket of dc's scheduler in the Slurm allocation, to run a job there. `None` outside an allocation, or
/// if this process has just its own node.
pub(crate) fn scheduler_socket() -> Result<Option<String>, String> {
    if !has_other_hosts() {
        return Ok(None);
    }
    let ready =
        connect_or_start().map_err(|why| format!("{why}; --local runs the job on this host alone"))?;
    ready.warnings.iter().for_each(|note| messages::print_message(note));
    Ok(Some(ready.socket.to_string_lossy().into_owned()))
}

/// The total numbers of cores and hardware threads in the Slurm allocation, if this process uses dc's scheduler there.
pub(crate) fn cores_and_threads() -> Option<(u32, u32)> {
    ALLOCATION_CONNECTION.get().map(|(_, ready)| (ready.cores, ready.threads))
}

/// Stops dc's daemons in the Slurm allocation if this process is the batch script (`exec dcrun`). Slurm kills all
/// processes of the job when the script ends, and killed daemons leave their files behind.
pub(crate) fn leave_allocation() {
    if ALLOCATION_CONNECTION.get().is_some() && slurm_job::is_slurm_task() {
        discovery::stop_scheduler();
    }
}
