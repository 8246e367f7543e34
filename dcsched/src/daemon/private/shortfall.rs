//! Compares what the nodes of an allocation have reported with what Slurm has allocated.

use super::allocation::SlurmJobComponent;
use super::{ExpectedNodeState, PrivateScheduler};
use dc_model::node::gres::GPU_KIND;
use dc_net::private::discovery::AllocationReady;

impl PrivateScheduler {
    /// Compares the nodes that came up with the Slurm allocation, and builds the reply to clients, with warnings about
    /// missing resources. Call once no node is awaited. `allocated` has the same nodes in the same order.
    ///
    /// # Errors
    /// Fails with the reason if none of the allocation's nodes has started.
    pub(super) fn compare_with_allocation(
        &self,
        allocated: &[SlurmJobComponent],
    ) -> Result<AllocationReady, String> {
        let socket = self.daemon.settings.socket.clone();
        let mut ready = AllocationReady { socket, warnings: Vec::new(), cores: 0, threads: 0 };
        let mut up = 0;
        let mut missing_cpus = 0u32;
        let mut failure = None;
        let mut idle_cpus = 0u32;
        let mut example = None;
        let mut gpus = 0u32;
        let mut all_gpus = 0u32;
        let cpus = allocated
            .iter()
            .flat_map(|component| component.nodes.iter().map(|(_, cpus)| (*cpus, component.hides_threads)));
        for (index, (node, (cpus, hides_threads))) in self.nodes.iter().zip(cpus).enumerate() {
            let view = self.registered_node(index).filter(|_| node.state == ExpectedNodeState::Up);
            let Some(view) = view else {
                if let ExpectedNodeState::Failed(why) = &node.state {
                    failure.get_or_insert_with(|| format!("{}: {why}", node.identity.host));
                }
                missing_cpus = missing_cpus.saturating_add(cpus);
                continue;
            };
            let threads = self.daemon.links.threads(view.id);
            up += 1;
            ready.cores = ready.cores.saturating_add(view.total_and_used_cores().0);
            ready.threads = ready.threads.saturating_add(threads);
            gpus = gpus.saturating_add(view.resources().0.get(GPU_KIND).unwrap_or(0));
            if threads < cpus && !(hides_threads && cpus.checked_rem(threads) == Some(0)) {
                idle_cpus = idle_cpus.saturating_add(cpus - threads);
                example.get_or_insert_with(|| format!("{} has {threads} of {cpus}", node.identity.host));
            }
        }
        if let Some(why) = failure {
            if up == 0 {
                return Err(why);
            }
            let all = self.nodes.len();
            ready.warnings.push(format!(
                "only {up} of the allocation's {all} nodes are used, and {missing_cpus} CPUs stay idle: {why}"
            ));
        } else {
            all_gpus = allocated.iter().fold(0, |sum, component| sum.saturating_add(component.gpus));
        }
        ready.warnings.extend(example.map(|example| {
            format!(
                "{idle_cpus} of the allocation's CPUs stay idle: dc's step does not have them ({example})"
            )
        }));
        if gpus < all_gpus {
            ready.warnings.push(format!(
                "only {gpus} of the allocation's {all_gpus} GPUs are found on its nodes; --gpus gives out no others"
            ));
        }
        Ok(ready)
    }
}
