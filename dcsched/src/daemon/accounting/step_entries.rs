//! The memory, GPUs and signal in the accounting entry of an srun step. A step that names no resources has its script's.

use super::entries::{EntryBuilder, highest_status_of_step};
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::node::gres::GPU_KIND;
use dc_model::{GresCounts, JobEndState, exit};
use dcsched_core::cluster::{JobView, NodeId};
use nix::libc::{SIGINT, SIGKILL};

fn requested_gpus(request: &GresCounts) -> u64 {
    request.get(GPU_KIND).unwrap_or(0).into()
}

impl EntryBuilder<'_> {
    /// Adds the signal of a step that Ctrl-C or the loss of a node has stopped. Stopped tasks leave no outcomes.
    pub(super) fn with_stop_signal(&self, entry: AccountingEntry, view: &JobView<'_>) -> AccountingEntry {
        let request = view.resource_request();
        if request.step.is_none()
            || entry.state != JobEndState::Failed.as_str()
            || highest_status_of_step(view).is_some()
        {
            return entry;
        }
        let has_lost_node =
            self.aux_state.ledger.nodes_used_by(view.id).any(|node| self.has_node_failed(node));
        let signal = match entry.status as u8 {
            exit::INTERRUPTED => SIGINT as u8,
            exit::DC_ERROR if has_lost_node && !request.no_kill => SIGKILL as u8,
            _ => return entry,
        };
        AccountingEntry { status: (exit::SIGNAL_BASE + signal).into(), signal: signal.into(), ..entry }
    }

    /// Other jobs' entries are returned unchanged.
    pub(super) fn with_step_resources(&self, entry: AccountingEntry, view: &JobView<'_>) -> AccountingEntry {
        let request = view.resource_request();
        let Some((script, step)) = request.allocation.zip(request.step.as_deref()) else { return entry };
        let nodes: Vec<NodeId> = self.aux_state.ledger.nodes_used_by(view.id).collect();
        let Some(first) = nodes.first() else { return entry };
        let mut of_script = self.core.tables().nodes_of_script(script, step.task, *first);
        of_script.retain(|held| nodes.binary_search(&held.node).is_ok());
        let by_node = match &request.step_layout {
            Some(layout) => &layout.resources[..],
            None => &[],
        };
        let gpus = match &step.resources {
            Some(_) if !by_node.is_empty() => by_node.iter().map(requested_gpus).sum(),
            Some(each) => requested_gpus(each) * entry.nodes,
            None if entry.gpus > 0 => entry.gpus,
            None => of_script.iter().map(|held| u64::from(held.gpu_count())).sum(),
        };
        let mem_bytes = match step.mem_bytes {
            0 => of_script.iter().map(|held| held.mem_bytes).sum(),
            each => each.saturating_mul(entry.nodes),
        };
        AccountingEntry { gpus, mem_bytes, ..entry }
    }
}
