//! What Slurm gives out and enforces on all nodes: SelectType, TaskPlugin and cgroup.conf.

use super::nodes::{SlurmCpuUnit, SlurmNodes};
use super::slurm_conf::SlurmConf;

#[derive(Clone, Copy, Debug)]
pub struct ResourceRules {
    pub has_whole_nodes: bool,
    pub counts_memory: bool,
    pub counts_threads: bool,
    confines_cores: bool,
    pub confines_memory: bool,
}

/// Decides whether dc's CPU is a thread, and remarks on the nodes for which that is wrong.
fn choose_threads(nodes: &SlurmNodes<'_>, has_core_per_task: bool) -> bool {
    use SlurmCpuUnit::{Core, Thread, Unknown};
    let count = |unit| nodes.all.iter().filter(|it| it.cpu_unit == unit).count();
    // A bare number of CPUs is usually that of nproc, which counts threads.
    let counts_threads = !has_core_per_task && count(Thread) + count(Unknown) > count(Core);
    for node in nodes.all.iter().filter(|_| !has_core_per_task) {
        let Some(setting) = node.line.settings.get("CPUs Procs").or(node.line.settings.get("ThreadsPerCore"))
        else {
            continue;
        };
        match (node.cpu_unit, counts_threads) {
            (Core, true) | (Thread, false) => setting.lost(
                "A CPU is a thread on some nodes and a core on others. dc has one rule, cpu in [scheduler], which \
                 follows most nodes but not these.",
            ),
            (Unknown, true) => setting.to_do(
                "Jobs get all cores that a node has, and a CPU is taken to be a hardware thread. If this is the number \
                 of cores, set cpu = \"core\" in [scheduler].",
            ),
            _ => {}
        }
    }
    counts_threads
}

impl ResourceRules {
    pub fn new(conf: &SlurmConf<'_>, nodes: &SlurmNodes<'_>) -> Self {
        // The default is linear until Slurm 23.02, and cons_tres after it.
        let has_parameters =
            conf.global.has("SelectTypeParameters", "CR_CPU CR_CPU_Memory CR_Core CR_Core_Memory");
        let select =
            conf.global_or("SelectType", if has_parameters { "select/cons_tres" } else { "select/linear" });
        let has_whole_nodes = select.is("select/linear");
        if has_whole_nodes && select.line.is_none() {
            select.to_do("Scripts get whole nodes, as before Slurm 23.11. With a later one remove allocate from [[queues]].");
        }
        let parameters =
            conf.global_or("SelectTypeParameters", if has_whole_nodes { "" } else { "CR_Core_Memory" });
        let counts_memory = parameters.has("CR_Memory CR_CPU_Memory CR_Core_Memory CR_Socket_Memory");
        if !counts_memory && !has_whole_nodes {
            parameters
                .lost("dc counts memory too: a job that asks for memory waits until that much is free.");
        }
        let has_threads = nodes.all.iter().any(|it| it.cpu_unit == SlurmCpuUnit::Thread);
        if has_threads && parameters.has("CR_CPU CR_CPU_Memory") {
            parameters.lost("Jobs never share a core: their CPUs are rounded up to whole cores.");
        }
        let has_core_per_task = parameters.has("CR_ONE_TASK_PER_CORE");
        if has_threads && has_core_per_task {
            parameters.lost(
                "Each task gets a core, but -c and the memory for each CPU count cores too, and not threads.",
            );
        }
        parameters.lose_items_except(
            "CR_CPU CR_CPU_Memory CR_Core CR_Core_Memory CR_Memory CR_ONE_TASK_PER_CORE CR_CORE_DEFAULT_DIST_BLOCK",
            "dc gives out cores, and places jobs by its own rules; see RESOURCES in dc-queues(7).",
        );

        let has_cgroups = conf.global.has("TaskPlugin", "task/cgroup cgroup");
        let [cores, memory, devices] = ["ConstrainCores", "ConstrainRAMSpace", "ConstrainDevices"]
            .map(|key| conf.cgroup.is_yes(key) && has_cgroups);
        if !devices && nodes.all.iter().any(|it| it.gres.has_gpus()) {
            let why =
                "Without ConstrainDevices a job could use GPUs that it had not asked for. In dc it must ask.";
            conf.global_or("TaskPlugin", "task/none").lost(why);
        }
        Self {
            has_whole_nodes,
            counts_memory,
            counts_threads: choose_threads(nodes, has_core_per_task),
            confines_cores: cores || conf.global.has("TaskPlugin", "task/affinity affinity"),
            confines_memory: memory || conf.global.mentions("JobAcctGatherParams", "OverMemoryKill"),
        }
    }

    /// The value of `enforce`.
    pub fn enforced_limits(self) -> &'static str {
        match (self.confines_cores, self.confines_memory) {
            (true, true) => "all",
            (true, false) => "cores",
            (false, true) => "memory",
            (false, false) => "none",
        }
    }
}
