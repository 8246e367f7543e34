//! Turns a step's `--mem-bind` into the memory policy of each task on this node.

use dc_host::launch::MemoryPolicy;
use dc_model::CpuSet;
use dc_model::node::tmpdir::env_value;
use dc_model::syntax::mem_bind::{MEM_BIND_VARIABLE, MemBind, MemBindNodes};
use dc_model::wire::StarterHello;

const NUMA_DIRECTORY: &str = "/sys/devices/system/node";

#[derive(Debug)]
pub struct MemoryBinding {
    asked: MemBind,
    /// The bit and the CPUs of each NUMA node that has memory.
    numa_nodes: Vec<(u64, CpuSet)>,
}

fn read_list(file: &str) -> CpuSet {
    let text = std::fs::read_to_string(format!("{NUMA_DIRECTORY}/{file}")).unwrap_or_default();
    CpuSet::parse(text.trim()).unwrap_or_default()
}

impl MemoryBinding {
    /// Returns `None` unless the job is a step with the option.
    pub fn of_step(hello: &StarterHello) -> Option<Self> {
        if !hello.options.mpi.is_step() {
            return None;
        }
        let asked = MemBind::parse(std::str::from_utf8(env_value(&hello.env, MEM_BIND_VARIABLE)?).ok()?)?;
        let mut numa_nodes = Vec::new();
        for node in read_list("has_memory").iter().filter(|node| *node < u64::BITS) {
            numa_nodes.push((1 << node, read_list(&format!("node{node}/cpulist"))));
        }
        Some(Self { asked, numa_nodes })
    }

    /// The policy of the task with this number on the node.
    pub fn policy_of(&self, task: usize, cpus: &CpuSet) -> Option<MemoryPolicy> {
        let nodes = match &self.asked.nodes {
            MemBindNodes::Unbound => 0,
            MemBindNodes::Rank => self.numa_nodes[task.checked_rem(self.numa_nodes.len())?].0,
            MemBindNodes::Masks(masks) => masks[task % masks.len()],
            MemBindNodes::Local => {
                let near = self.numa_nodes.iter().filter(|(_, own)| cpus.iter().any(|cpu| own.contains(cpu)));
                near.map(|(bit, _)| bit).sum()
            }
        };
        match nodes {
            0 => None,
            _ if self.asked.is_preference => Some(MemoryPolicy::Prefer(nodes.trailing_zeros())),
            _ => Some(MemoryPolicy::Bind(nodes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_get_the_nodes_that_the_option_names() {
        let policy = |text, task, cpus: &str| {
            let numa_nodes = vec![(1, CpuSet::parse("0-1").unwrap()), (4, CpuSet::parse("2-3").unwrap())];
            MemoryBinding { asked: MemBind::parse(text).unwrap(), numa_nodes }
                .policy_of(task, &CpuSet::parse(cpus).unwrap())
        };
        assert_eq!(policy("local", 0, "1-2"), Some(MemoryPolicy::Bind(5)));
        assert_eq!(policy("prefer,local", 0, "3"), Some(MemoryPolicy::Prefer(2)));
        assert_eq!(policy("rank", 3, "0"), Some(MemoryPolicy::Bind(4)));
        assert_eq!(policy("map_mem:2,0", 2, "0"), Some(MemoryPolicy::Bind(4)));
        assert_eq!(policy("none", 0, "0"), None);
    }
}
