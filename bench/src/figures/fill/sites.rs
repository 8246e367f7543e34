//! The same site under dc and under Slurm: the nodes of the mixes as n2 to n7, and n8 with threads and shards.

use crate::job_mix::MIX_NODES;
use dc_integration::site::BatchSite;
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{ClusterSpec, TestCluster, built_path, workspace_root};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(600);
pub const FIRST_NODE: usize = 2;
const QUEUES: [(&str, &str); 5] =
    [("cpu", "n[2-4]"), ("bigmem", "n5"), ("gpu", "n[6-7]"), ("mixed", "n[2-7]"), ("shared", "n8")];
/// For each node: its threads per core, its counted resources, and the weight that only Slurm gets.
const NODE_DETAILS: [(u64, &str, u32); 7] = [
    (1, "", 1),
    (1, "", 1),
    (1, "", 1),
    (1, "", 2),
    (1, "gpu:a100:4", 4),
    (1, "gpu:t4:4", 3),
    (2, "gpu:4,shard:16", 5),
];

pub struct ComparedSites {
    pub dc: BatchSite,
    /// Slurm with its default interval of backfill, 30 s.
    pub slurm: BatchSite,
    /// Slurm with backfill every second.
    pub tuned_slurm: BatchSite,
}

impl ComparedSites {
    pub fn start() -> Option<Self> {
        let (mut toml, mut conf) = (String::new(), "GresTypes=gpu,shard\n".to_owned());
        let nodes = MIX_NODES.into_iter().chain([[32, 128, 4]]).zip(NODE_DETAILS);
        for (number, ([cores, gib, _], (threads, gres, weight))) in (FIRST_NODE..).zip(nodes) {
            toml += &format!("[[nodes]]\nname = 'n{number}'\n");
            toml += &format!("topology = 'synthetic:[numa(memory={gib}GiB)] core:{cores} pu:{threads}'\n");
            conf += &format!("NodeName=n{number} Sockets=1 CoresPerSocket={cores} ThreadsPerCore={threads}");
            if !gres.is_empty() {
                toml += &format!("resources = '{gres}'\n");
                conf += &format!(" Gres={gres}");
            }
            conf += &format!(" RealMemory={} Weight={weight}\n", gib << 10);
        }
        for (name, nodes) in QUEUES {
            toml += &format!("[[queues]]\nname = '{name}'\nnodes = '{nodes}'\n");
            conf += &format!("PartitionName={name} Nodes={nodes}\n");
        }
        let tuned = "SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,bf_interval=1";
        Some(Self {
            slurm: start_slurm(&conf)?,
            tuned_slurm: start_slurm(&(conf + tuned))?,
            dc: start_dc(toml)?,
        })
    }
}

fn start_slurm(conf: &str) -> Option<BatchSite> {
    // Slurm wants a device file for each GPU.
    let mut gres = String::new();
    for node in ["n6 Type=a100", "n7 Type=t4", "n8"] {
        gres.extend(
            ["null", "zero", "random", "urandom"]
                .map(|file| format!("NodeName={node} Name=gpu File=/dev/{file}\n")),
        );
    }
    gres += "NodeName=n8 Name=shard Count=16\n";
    let slurm = SlurmCluster::start_with(
        "unequal nodes",
        SlurmProctrack::Parents,
        NODE_DETAILS.len(),
        conf,
        &[("gres.conf", &gres)],
    );
    Some(BatchSite::Slurm(Box::new(slurm?)))
}

fn start_dc(tables: String) -> Option<BatchSite> {
    let plain = ClusterSpec::new(1 + NODE_DETAILS.len(), 1).lease_ms(60_000);
    let spec = ClusterSpec { first_node: 1, scheduler: "cpu = 'thread'".to_owned(), tables, ..plain };
    let cluster = TestCluster::start("unequal nodes under dc", spec)?;
    let links = cluster.command(0, workspace_root().join("tools/slurm-links")).arg(built_path("dcrun"));
    let _ = links.arg(cluster.net.shared_dir().join("slurm")).run().assert_status(0);
    Some(BatchSite::Dc(Box::new(cluster)))
}

/// Runs a script with the functions of `jobs.sh` on several sites at once, and returns its outputs.
pub fn run_on<const N: usize>(sites: [&BatchSite; N], script: &str) -> [String; N] {
    let script = format!("{}\n{script}", include_str!("jobs.sh"));
    sites.map(|site| site.sh(&script).start()).map(|it| it.finish_within(DEADLINE).assert_status(0).stdout)
}
