//! Nodes, partitions, reservations, licenses and shares as sinfo, scontrol and sshare print them with `--json`.

use super::super::node_fields::{SinfoNode, SinfoNodeGroup, format_gres};
use super::super::show::{node_tres, node_tres_used, partition_tres, partitions_of};
use super::super::values;
use super::{date, infinite, limit_minutes, number, object, set, text, unset};
use dc_model::cluster::{LicenseRow, MemoryRequest, NodeRow, ReservationRow, ShareRow};
use serde_json::Value;

fn node_state(node: &SinfoNode) -> Vec<String> {
    node.complete_state().to_uppercase().split('+').map(str::to_owned).collect()
}

fn node_reason(node: &SinfoNode) -> String {
    if node.is_out_of_service() { node.reason() } else { String::new() }
}

pub(crate) fn node(node: &SinfoNode, partitions: &[SinfoNodeGroup], cluster: &str) -> Value {
    let (row, features) = (&node.row, node.features.split_terminator(',').collect::<Vec<_>>());
    object! {
        "active_features" => features,
        "address" => node.address(),
        "alloc_cpus" => row.cpus_used(),
        "alloc_idle_cpus" => row.cpus().saturating_sub(row.cpus_used()),
        "alloc_memory" => row.memory_used_bytes >> 20,
        "boards" => 1,
        "cluster_name" => cluster,
        "cores" => row.cores,
        "cpu_load" => row.load_centi,
        "cpus" => row.cpus(),
        "effective_cpus" => row.cpus(),
        "features" => features,
        "free_mem" => super::number(node.free_megabytes()),
        "gres" => text(format_gres(&row.resources)),
        "gres_used" => text(node.gres_used()),
        "hostname" => row.name,
        "name" => row.name,
        "next_state_after_reboot" => ["INVALID"],
        "partitions" => partitions_of(node, partitions),
        "real_memory" => row.memory_bytes >> 20,
        "reason" => node_reason(node),
        "sockets" => 1,
        "state" => node_state(node),
        "temporary_disk" => node.tmp_bytes >> 20,
        "threads" => row.cpus_per_core(),
        "tres" => node_tres(row),
        "tres_used" => node_tres_used(row),
        "version" => crate::slurm_release(),
        "weight" => row.weight.max(1),
        ..NODE
    }
}

/// A rule for memory in megabytes. Slurm sets the highest bit if it is for each CPU.
fn raw_memory(rule: MemoryRequest) -> i64 {
    match rule {
        MemoryRequest::PerCpu(bytes) => (bytes >> 20) as i64 | i64::MIN,
        MemoryRequest::PerNode(bytes) => (bytes >> 20) as i64,
        _ => 0,
    }
}

pub(crate) fn partition(partition: &SinfoNodeGroup) -> Value {
    let per_cpu =
        |rule| number(if let MemoryRequest::PerCpu(bytes) = rule { Some(bytes >> 20) } else { None });
    let per_node =
        |rule| number(if let MemoryRequest::PerNode(bytes) = rule { Some(bytes >> 20) } else { None });
    let [accounts, qos] = [&partition.rules.access.accounts, &partition.rules.access.qos]
        .map(|list| list.as_deref().unwrap_or_default().join(","));
    let default_time = match partition.queue.time_default_ms {
        Some(ms) => limit_minutes(ms),
        None => unset(),
    };
    let nodes_max = match partition.nodes_max() {
        Some(most) => set(most),
        None => infinite(),
    };
    object! {
        "accounts/allowed" => accounts,
        "cluster" => partition.setup.name,
        "cpus/total" => partition.counts_by_state(true)[3],
        "defaults/memory_per_cpu" => raw_memory(partition.rules.memory_default),
        "defaults/partition_memory_per_cpu" => per_cpu(partition.rules.memory_default),
        "defaults/partition_memory_per_node" => per_node(partition.rules.memory_default),
        "defaults/time" => default_time,
        "groups/allowed" => partition.allowed_groups().unwrap_or_default(),
        "maximums/cpus_per_node" => infinite(),
        "maximums/cpus_per_socket" => infinite(),
        "maximums/memory_per_cpu" => raw_memory(partition.rules.memory_max),
        "maximums/nodes" => nodes_max,
        "maximums/oversubscribe/jobs" => 1,
        "maximums/partition_memory_per_cpu" => per_cpu(partition.rules.memory_max),
        "maximums/partition_memory_per_node" => per_node(partition.rules.memory_max),
        "maximums/shares" => 1,
        "maximums/time" => limit_minutes(partition.queue.time_max_ms.unwrap_or(0)),
        "minimums/nodes" => 0,
        "name" => partition.partition_name(),
        "nodes/configured" => partition.node_list(),
        "nodes/total" => partition.nodes.len(),
        "partition/state" => [partition.state().as_str().to_uppercase()],
        "priority/job_factor" => partition.queue.priority,
        "priority/tier" => 1,
        "qos/allowed" => qos,
        "tres/configured" => partition_tres(partition),
        ..PARTITION
    }
}

/// A group of equal nodes of the partition `whole`.
pub(crate) fn node_group(group: &SinfoNodeGroup, whole: &SinfoNodeGroup) -> Value {
    let range = |value: fn(&NodeRow) -> u64| {
        let (minimum, maximum) = group.min_and_max(value);
        object! { "minimum" => minimum, "maximum" => maximum }
    };
    let of_first =
        |value: fn(&SinfoNode) -> String| group.nodes.first().map(|it| text(value(it))).unwrap_or_default();
    let (nodes, cpus) = (group.counts_by_state(false), group.counts_by_state(true));
    let names: Vec<_> = group.nodes.iter().map(|it| &it.row.name).collect();
    object! {
        "cluster" => group.setup.name,
        "cores" => range(|row| row.cores.into()),
        "cpus" => range(|row| row.cpus().into()),
        "cpus/allocated" => cpus[0],
        "cpus/idle" => cpus[1],
        "cpus/other" => cpus[2],
        "cpus/per_node/max" => infinite(),
        "cpus/total" => cpus[3],
        "cpus/load" => range(|row| row.load_centi.into()),
        "disk" => range(|_| 0),
        "features/active" => of_first(|it| it.features.clone()),
        "features/total" => of_first(|it| it.features.clone()),
        "gres/total" => of_first(|it| format_gres(&it.row.resources)),
        "gres/used" => of_first(SinfoNode::gres_used),
        "memory" => range(|row| row.memory_bytes >> 20),
        "memory/allocated" => group.min_and_max(|row| row.memory_used_bytes >> 20).0,
        "memory/free/minimum" => super::number(group.free_memory_range().0),
        "memory/free/maximum" => super::number(group.free_memory_range().1),
        "node/state" => group.nodes.first().map(|it| node_state(it)).unwrap_or_default(),
        "nodes/addresses" => group.nodes.iter().map(|it| it.address()).collect::<Vec<_>>(),
        "nodes/allocated" => nodes[0],
        "nodes/hostnames" => names,
        "nodes/idle" => nodes[1],
        "nodes/nodes" => names,
        "nodes/other" => nodes[2],
        "nodes/total" => nodes[3],
        "partition" => partition(whole),
        "reason/description" => of_first(node_reason),
        "sockets" => range(|_| 1),
        "threads" => range(|row| row.cpus_per_core().into()),
        "weight" => range(|row| row.weight.max(1).into()),
        ..NODE_GROUP
    }
}

pub(crate) fn reservation(it: &ReservationRow) -> Value {
    object! {
        "accounts" => it.accounts.join(","),
        "end_time" => date(it.until_ms),
        "flags" => crate::query::show::reservation_flags(it),
        "name" => it.name,
        "node_count" => it.nodes.len(),
        "node_list" => values::format_host_list(it.nodes.iter().map(String::as_str)),
        "start_time" => date(it.from_ms),
        "users" => it.users.join(","),
        ..RESERVATION
    }
}

pub(crate) fn license(it: &LicenseRow) -> Value {
    object! {
        "LicenseName" => it.name,
        "Total" => it.total,
        "Used" => it.used,
        "Free" => it.total.saturating_sub(it.used),
        "Remote" => false,
        "Reserved" => 0,
        ..LICENSE
    }
}

pub(crate) fn ping(place: &str, state: &str) -> Value {
    object! {
        "hostname" => place,
        "latency" => 0,
        "mode" => "primary",
        "pinged" => state,
        "primary" => true,
        "responding" => state == "UP",
    }
}

/// The shares of `rows`, which are among `all`.
pub(crate) fn shares(rows: &[ShareRow], all: &[ShareRow], cluster: &str) -> Value {
    let usage: u64 = all.iter().filter(|row| row.user.is_some()).map(|row| row.recent_ms).sum();
    let share = |row: &ShareRow| {
        let (name, parent, kind) = match row.user {
            Some((uid, _)) => (values::look_up_user(uid).name, &row.account, "USER"),
            None => (row.account.clone(), &row.parent, "ASSOCIATION"),
        };
        object! {
            "cluster" => cluster,
            "fairshare/factor" => number(crate::query::sshare::fair_share(row)),
            "name" => name,
            "parent" => values::text_or(parent, "root"),
            "shares" => set(row.shares),
            "type" => [kind],
            "usage" => row.recent_ms / 1000,
            "usage_normalized" => set(row.recent_ms as f64 / usage.max(1) as f64),
            ..SHARE
        }
    };
    object! {
        "shares" => rows.iter().map(share).collect::<Vec<_>>(),
        "total_shares" => all.iter().map(|row| row.shares).sum::<u64>(),
    }
}
