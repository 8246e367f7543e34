//! Says why a script has no shape on the nodes that are offered.

use super::choose::choose_shape;
use super::limits::ShapeLimits;
use super::need::{NodeOffer, ShapeDemand};
use crate::amounts::or_unlimited;
use crate::wording::{count, there_are};
use dc_model::cluster::MemoryRequest;
use dc_model::syntax::size::format_size;

impl ShapeDemand {
    /// Describes what a job asks for, such as "4 tasks of 2 cores and gpu:1 on a node".
    pub fn describe(&self) -> String {
        let request = &self.request;
        let cpu = if request.counts_threads { "CPU" } else { "core" };
        let tasks = request.task_count_on(request.nodes_min);
        let mut parts =
            vec![format!("{} of {}", count(tasks, "task"), count(request.cpus_per_task.max(1), cpu))];
        for (gres, scope) in [
            (&request.gres_per_node, " on a node"),
            (&request.gres_per_task, " for a task"),
            (&request.gpus, ""),
        ] {
            if !gres.is_empty() {
                parts.push(format!("{gres}{scope}"));
            }
        }
        if request.cpus_per_gpu > 0 {
            parts.push(format!("{} for a GPU", count(request.cpus_per_gpu, cpu)));
        }
        if request.cpus_per_node_min > 0 {
            parts.push(format!("{} on a node", count(request.cpus_per_node_min, cpu)));
        }
        match request.memory {
            MemoryRequest::PerNode(bytes) => parts.push(format!("{} on a node", format_size(bytes))),
            MemoryRequest::PerCpu(bytes) => parts.push(format!("{} for a {cpu}", format_size(bytes))),
            MemoryRequest::PerGpu(bytes) => parts.push(format!("{} for a GPU", format_size(bytes))),
            MemoryRequest::All => parts.push("all memory".to_owned()),
            MemoryRequest::Default => {}
        }
        let nodes = match (request.nodes_min, request.nodes_max) {
            (1, 0) => String::new(),
            (least, most) if least == most => format!(" on {}", count(least, "node")),
            (least, 0) => format!(" on {least} or more nodes"),
            (least, most) => format!(" on {least} to {most} nodes"),
        };
        parts.join(" and ") + &nodes
    }

    /// The most nodes that the job can need, even if each has room for only one task or GPU.
    pub fn usable_node_count(&self) -> u32 {
        let request = &self.request;
        let needed = request.tasks.max(self.gpu_total).min(or_unlimited(request.nodes_max));
        needed.max(request.nodes_min).max(request.required_nodes.len() as u32)
    }

    fn memory_max_text(&self) -> String {
        format!(
            "{}: that is more memory than its queue allows (memory_max in dc.toml); ask for less, or choose another queue with -p",
            self.describe()
        )
    }

    /// The queue's rule that alone keeps the job off these idle nodes, if one does: Slurm's reason code, and a text.
    pub fn broken_rule(&self, offers: &[NodeOffer]) -> Option<(&'static str, String)> {
        let fits = |demand: Self| choose_shape(&demand, offers, &ShapeLimits::NONE).is_some();
        if fits(self.without_memory_max()) {
            return Some(("MaxMemPerLimit", self.memory_max_text()));
        }
        let mut whole_nodes = offers.to_vec();
        for offer in &mut whole_nodes {
            offer.cores = offer.all_cores;
        }
        if choose_shape(self, &whole_nodes, &ShapeLimits::NONE).is_some() {
            let text = format!(
                "{}: its queue or reservation may not use so many cores of a node (cores_per_node, cores_kept_per_gpu or cores in dc.toml); \
                 ask for less, or choose another queue with -p",
                self.describe()
            );
            return Some(("PartitionConfig", text));
        }
        if fits(self.without_queue_nodes_max()) {
            let text = format!(
                "{}: its queue allows a job {} (nodes_max in dc.toml); ask for less, or choose another queue with -p",
                self.describe(),
                count(self.queue_nodes_max(), "node")
            );
            return Some(("PartitionNodeLimit", text));
        }
        None
    }

    /// Why no shape was found on these idle nodes.
    pub fn refusal(&self, offers: &[NodeOffer], scope: &str) -> String {
        const HINT: &str = "see dcinfo -o name,cores,memory,resources";
        let request = &self.request;
        if offers.is_empty() {
            return format!("there is no node for it{scope}: see dcinfo -o name,features and dcctl queues");
        }
        if let Some((_, text)) = self.broken_rule(offers) {
            return text;
        }
        if request.nodes_min as usize > offers.len() {
            return format!(
                "it wants {} (-N), and {}{scope}: lower -N; dcinfo lists the nodes",
                count(request.nodes_min, "node"),
                there_are(offers.len() as u64)
            );
        }
        let required: Vec<_> =
            offers.iter().filter(|offer| offer.required_tasks.is_some()).cloned().collect();
        let nodes_max =
            or_unlimited(request.nodes_max).min(request.tasks.max(request.nodes_min).max(self.gpu_total));
        let (offers, scope) =
            if required.len() >= nodes_max as usize { (&required[..], " (-w)") } else { (offers, scope) };
        let most = |of: fn(&NodeOffer) -> u64| offers.iter().map(of).max().unwrap_or(0);
        let gpus = count(most(|offer| offer.all_gpus.into()), "GPU");
        let gpus = if request.has_gres() { format!(" and {gpus}") } else { String::new() };
        format!(
            "{} {} not fit: it may use {}{scope}, with up to {} and {}{gpus}; ask for less, or {HINT}",
            self.describe(),
            if request.task_count_on(request.nodes_min) == 1 { "does" } else { "do" },
            count(offers.len() as u64, "node"),
            count(most(|offer| offer.all_cores.into()), "core"),
            format_size(most(|offer| offer.all_mem_bytes)),
        )
    }
}
