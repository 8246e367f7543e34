//! `--tmp` on two nodes, of which jobs prefer the one with less scratch.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::until;
use std::fs;
use std::os::unix::process::CommandExt;

const TABLES: &str = "lease = '60s'
[[nodes]]
name = 'n1'
tmp_disk = '1G'
[[nodes]]
name = 'n2'
tmp_disk = '10G'
weight = 5
";

/// Runs one of Slurm's commands, and checks its status and a part of its two streams.
#[track_caller]
fn assert_prints(cluster: &OneHostCluster, line: &str, status: i32, part: &str) {
    let words: Vec<_> = line.split(' ').collect();
    let done = cluster.command("dcrun", &words[1..]).arg0(words[0]).output().unwrap();
    let text = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
    assert_eq!(done.status.code(), Some(status), "{line}: {text}");
    assert!(text.contains(part), "{line}: {text}");
}

#[test]
fn tmp_selects_nodes_by_their_scratch() {
    let mut cluster = OneHostCluster::start();
    fs::write(cluster.path("job"), "#!/bin/sh\necho $SLURMD_NODENAME >> ran\n").unwrap();
    assert_prints(&cluster, "sbatch --tmp=1T --wrap true", 0, "without effect in dc: --tmp");

    cluster.configure(TABLES);
    assert!(cluster.run("dcctl", &["reload"]).status.success());
    assert_prints(&cluster, "sbatch -H --tmp=10G job", 0, "job 2");
    assert_prints(&cluster, "sbatch --tmp=11G job", 1, "ask for at most 10G");
    assert_prints(&cluster, "sbatch --tmp=2G -N2 job", 1, "within its --tmp");
    assert_prints(&cluster, "srun --tmp=2048 printenv SLURMD_NODENAME", 0, "n2");
    assert_prints(&cluster, "sinfo -h -o %d", 0, "1024+");
    assert_prints(&cluster, "scontrol show node n2", 0, "TmpDisk=10240");

    cluster.kill_dcsched();
    cluster.start_dcsched();
    until("two nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
    assert_prints(&cluster, "squeue -h -j 2 -o %d", 0, "10G");
    assert_prints(&cluster, "scontrol show job 2", 0, "MinTmpDiskNode=10G");
    assert_prints(&cluster, "scontrol release 2", 0, "");
    assert_prints(&cluster, "sbatch --tmp=2G -a 1-3 job", 0, "Submitted");
    let ran = until("the script and three tasks", || {
        fs::read_to_string(cluster.path("ran")).ok().filter(|text| text.lines().count() == 4)
    });
    assert_eq!(ran, "n2\n".repeat(4));
}
