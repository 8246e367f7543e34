//! The lines that `scontrol --details` adds to the records of jobs and nodes.

use super::job::SlurmJobRow;
use super::node_fields::{SinfoNode, SinfoNodeGroup};
use super::show::{self, ScontrolRecord};
use super::values::{NULL_TEXT, format_host_list, text_or};
use dc_model::cluster::query::detail::HeldNode;
use dc_model::syntax::hostlist::natural_sort_key;
use dcrun_commands::cancel::number_ranges;
use std::collections::BTreeMap;

/// A job's record, with what it holds on each node if that was fetched.
pub(super) fn job_record(job: &SlurmJobRow) -> ScontrolRecord {
    let mut record = show::job_record(job);
    if !job.run.held_nodes.is_empty() {
        insert_after(&mut record, "TRES=", held_node_lines(&job.run.held_nodes));
    }
    record
}

pub(super) fn node_record(
    node: &SinfoNode,
    partitions: &[SinfoNodeGroup],
    has_details: bool,
) -> ScontrolRecord {
    let mut record = show::node_record(node, partitions);
    if has_details {
        insert_after(&mut record, "Gres=", vec![format!("GresUsed={}", node.gres_used())]);
    }
    record
}

fn insert_after(record: &mut ScontrolRecord, key: &str, lines: Vec<String>) {
    let at = match record.iter().position(|line| line.starts_with(key)) {
        Some(index) => index + 1,
        None => record.len(),
    };
    record.splice(at..at, lines);
}

/// Consecutive nodes get one line if the job holds the same resources on each.
fn held_node_lines(nodes: &[HeldNode]) -> Vec<String> {
    let mut totals = BTreeMap::<&str, usize>::new();
    for (name, _) in nodes.iter().flat_map(|node| &node.devices) {
        *totals.entry(name).or_default() += 1;
    }
    let totals: Vec<_> = totals.iter().map(|(name, count)| format!("{name}:{count}")).collect();
    let mut lines = vec![format!("JOB_GRES={}", text_or(&totals.join(","), NULL_TEXT))];
    let mut shares: Vec<_> = nodes.iter().map(|node| (node.name.as_str(), format_share(node))).collect();
    shares.sort_by_key(|(name, _)| natural_sort_key(name));
    for equal in shares.chunk_by(|a, b| a.1 == b.1) {
        let names = format_host_list(equal.iter().map(|(name, _)| *name));
        lines.push(format!("  Nodes={names} {}", equal[0].1));
    }
    lines
}

/// The devices with their indices, such as `gpu:a100:2(IDX:0,3)`.
pub(super) fn format_held_devices(node: &HeldNode) -> String {
    let mut devices = Vec::new();
    for same in node.devices.chunk_by(|a, b| a.0 == b.0) {
        let indices = number_ranges(same.iter().map(|(_, index)| u64::from(*index)));
        devices.push(format!("{}:{}(IDX:{indices})", same[0].0, same.len()));
    }
    devices.join(",")
}

fn format_share(node: &HeldNode) -> String {
    let cpus = number_ranges(node.cpu_ids.iter().map(u64::from));
    format!("CPU_IDs={cpus} Mem={} GRES={}", node.mem_bytes >> 20, format_held_devices(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_neighbours_share_a_line() {
        let node = |name: &str, gpus: &[u32]| HeldNode {
            name: name.to_owned(),
            cpu_ids: [0, 1, 4].into_iter().collect(),
            mem_bytes: 10 << 20,
            devices: gpus.iter().map(|index| ("gpu:a100".to_owned(), *index)).collect(),
        };
        assert_eq!(
            held_node_lines(&[node("n10", &[0, 3]), node("n1", &[]), node("n2", &[])]),
            [
                "JOB_GRES=gpu:a100:2",
                "  Nodes=n[1-2] CPU_IDs=0-1,4 Mem=10 GRES=",
                "  Nodes=n10 CPU_IDs=0-1,4 Mem=10 GRES=gpu:a100:2(IDX:0,3)"
            ]
        );
    }
}
