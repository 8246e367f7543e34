//! The variables of prolog and epilog that only the scheduler knows.

use crate::daemon::Daemon;
use dc_model::SubtaskId;
use dc_model::cluster::ToNode;
use dc_model::cluster::occupancy::{Occupancy, OccupancyOrder};
use dc_model::slurm::{DEFAULT_PARTITION, format_per_node_counts, job_id};
use dc_model::syntax::hostlist;
use dcsched_core::cluster::NodeId;

impl Daemon {
    pub(crate) fn send_occupancy_order(&mut self, node: NodeId, mut order: OccupancyOrder) {
        if let OccupancyOrder::Begin(record) = &mut order {
            record.variables = self.hook_variables(node, &record.occupancy);
        }
        self.send_to_node(node, &ToNode::Occupancy(order));
    }

    fn hook_variables(
        &mut self,
        node: NodeId,
        &Occupancy { job, task, uuid, .. }: &Occupancy,
    ) -> Vec<String> {
        let described = self.job_cache.decoded_job(&self.core, job);
        let Some((view, described)) = self.core.jobs().get(job).zip(described) else { return Vec::new() };
        let (request, record) = (view.resource_request(), &described.record);
        let mut nodes: Vec<(NodeId, u32)> = match view.is_script() {
            true => self
                .core
                .allocations()
                .nodes_of_script(job, task, node)
                .iter()
                .map(|it| (it.node, it.cpus))
                .collect(),
            false => self.core.allocations().nodes_in_use(job),
        };
        nodes.sort_by_cached_key(|it| {
            self.core.nodes().get(it.0).map(|it| hostlist::natural_sort_key(it.name()))
        });
        let list = hostlist::compress(nodes.iter().map(|it| self.node_name(it.0)));
        let subtask = task.and_then(|index| record.options.array.as_ref()?.subtask(index));
        // A script gets its nodes before the launch that counts as its rerun.
        let interruption = view.interruption(subtask.unwrap_or(SubtaskId(0)));
        let reruns = interruption.map_or(0, |it| it.reruns + u32::from(it.attempt.is_some()));
        let queue = Some(&*request.scheduling.queue).filter(|it| !it.is_empty());
        let comment = request.annotations.as_ref().map(|it| it.comment.clone());
        let variables = [
            ("SLURM_JOB_ID", job_id(job, task).to_string()),
            ("SLURM_JOBID", job_id(job, task).to_string()),
            ("SLURM_ARRAY_JOB_ID", task.map(|_| job.to_string()).unwrap_or_default()),
            ("SLURM_ARRAY_TASK_ID", task.map(|index| index.to_string()).unwrap_or_default()),
            ("SLURM_CLUSTER_NAME", self.settings.name.clone()),
            ("SLURM_JOB_PARTITION", queue.unwrap_or(DEFAULT_PARTITION).to_owned()),
            ("SLURM_JOB_ACCOUNT", request.scheduling.account.clone()),
            ("SLURM_JOB_QOS", request.policy().qos_name().to_owned()),
            ("SLURM_JOB_RESERVATION", request.policy().reservation.clone()),
            ("SLURM_JOB_CONSTRAINTS", request.policy().constraint.to_string()),
            ("SLURM_JOB_RESTART_COUNT", reruns.to_string()),
            ("SLURM_JOB_NUM_NODES", nodes.len().to_string()),
            (
                "SLURM_JOB_NAME",
                Some(self.job_cache.name(uuid))
                    .filter(|it| !it.is_empty())
                    .unwrap_or(&record.name)
                    .to_owned(),
            ),
            ("SLURM_JOB_COMMENT", comment.unwrap_or_default()),
            ("SLURM_JOB_WORK_DIR", record.work_dir(request.is_interactive())),
            ("SLURM_JOB_NODELIST", list.clone()),
            ("SLURM_NODELIST", list),
            ("SLURM_JOB_CPUS_PER_NODE", format_per_node_counts(nodes.iter().map(|it| it.1))),
        ];
        let set = variables.into_iter().filter(|(_, value)| !value.is_empty());
        set.map(|(name, value)| format!("{name}={value}")).collect()
    }
}
