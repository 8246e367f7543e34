//! The timer's backup goes to another host by ssh, the head is destroyed, and a new one takes its place.

use super::{as_backup_unit, is_installed, text};
use dc_integration::hosts::{HostOptions, HostOutput, HostProcess};
use dc_integration::{ClusterSpec, TestCluster, until};
use std::fs;

/// A kernel that saves a checkpoint and waits, or resumes from one, and logs which it did.
const KERNEL: &str = r#"
    if from=$(dcspool restore); then echo "$DC_SUBTASK goes on from $from" >>ran; exit; fi
    echo "state$DC_SUBTASK" | dcspool save --step 1; echo "$DC_SUBTASK begins" >>ran
    until [ -e go ]; do sleep 0.1; done"#;

#[track_caller]
fn sh(cluster: &TestCluster, host: usize, script: &str) -> String {
    cluster.command(host, "sh").arg("-ec").arg(script).run().assert_status(0).stdout.trim().to_owned()
}

/// Starts sshd on a new host, for the user of the hosts `from`. The file `cut` ends a connection's input early.
pub fn start_vault(cluster: &mut TestCluster, from: &[usize]) -> (usize, HostProcess) {
    let vault = cluster.net.add_host(&HostOptions { disk_bytes: Some(8 << 20), ..HostOptions::default() });
    let (shared, own) = (cluster.net.shared_dir(), cluster.host(vault).private_dir());
    let (at, own, name) = (shared.display(), own.display(), cluster.host(vault).name());
    let server = format!(
        "HostKey {at}/host.key\nAuthorizedKeysFile {at}/user.key.pub\nStrictModes no\nPidFile none\n\
         ForceCommand cd {own}; head -c $(cat cut 2>/dev/null || echo 1G) | sh -c \"$SSH_ORIGINAL_COMMAND\"\n"
    );
    let client = format!(
        "Host vault\nHostName {name}\nIdentityFile {at}/user.key\nUserKnownHostsFile {at}/known\n\
         KexAlgorithms curve25519-sha256\n"
    );
    fs::write(shared.join("sshd.conf"), server).unwrap();
    fs::write(shared.join("ssh.conf"), client).unwrap();
    let keys = "for key in host user; do ssh-keygen -qN '' -t ed25519 -f $key.key; done";
    sh(
        cluster,
        vault,
        &format!("{keys}; echo {name} $(cat host.key.pub) >known; mkdir \"{own}/dc's saves\""),
    );
    for host in from {
        sh(cluster, *host, "mount --bind ssh.conf /etc/ssh/ssh_config");
    }
    let sshd = cluster
        .command(vault, "sh")
        .arg("-ec")
        .arg("mkdir /run/sshd; exec /usr/sbin/sshd -D -f sshd.conf")
        .start();
    cluster.host(vault).wait_until_listening(22);
    (vault, sshd)
}

pub const BACKUP: &str = "[backup]\nssh = \"vault:dc's saves\"\n";

pub fn back_up(cluster: &TestCluster, host: usize) -> HostOutput {
    as_backup_unit(
        cluster.command(host, "dcsched"),
        &cluster.config_path(),
        &cluster.host(host).private_dir(),
    )
    .run()
}

/// Names, modes and checksums of all files in the vault.
pub fn vault_listing(cluster: &TestCluster, vault: usize) -> String {
    let list = "cd dc*; find . -type f -printf '%m ' -exec cksum {} ';'";
    cluster.host(vault).sh(list).run().assert_status(0).stdout
}

fn failed_transfers_keep_the_good_archive(cluster: &TestCluster, vault: usize) {
    let good = vault_listing(cluster, vault);
    assert!(good.starts_with("600 ") && good.contains(" ./n1-") && good.lines().count() == 1, "{good}");
    let stamp = cluster.host(0).outside_path(cluster.host(0).private_dir().join("scheduler/backed-up"));
    fs::remove_file(&stamp).unwrap();
    for (fault, words) in
        [("echo 9000 >cut", "incomplete"), ("rm cut; ! cat /dev/zero >filler", "No space left")]
    {
        cluster.host(vault).sh(fault).run().assert_status(0);
        let err = back_up(cluster, 0).assert_status(125).stderr;
        assert!(err.contains(words) && err.contains("on this host only"), "{err}");
        assert_eq!((vault_listing(cluster, vault), stamp.exists()), (good.clone(), false));
    }
    cluster.host(vault).sh("rm filler").run().assert_status(0);
}

/// Destroys the head and the nodes `lost`, and only reboots the other nodes. Returns the lines that the kernel logs
/// afterwards.
fn lose_site(keep: &'static str, lost: &[usize], has_faults: bool) -> Option<Vec<String>> {
    is_installed("/usr/sbin/sshd", "backups by ssh").then_some(())?;
    let plan = ClusterSpec { first_node: 1, tables: BACKUP.to_owned(), ..ClusterSpec::new(3, 1).keep(keep) };
    let mut cluster = TestCluster::start("a restore on new hosts", plan)?;
    let head = cluster.net.add_host(&HostOptions::default());
    let (vault, _sshd) = start_vault(&mut cluster, &[0, head]);
    let ran = cluster.net.shared_dir().join("ran");
    sh(&cluster, 0, "dcbatch -W -J booked --wrap true; echo '@yearly true' | dccron -");
    let job = cluster.command(0, "dcrun").args("--detach -n 2 -J saves sh -c").arg(KERNEL);
    job.run().assert_status(0);
    until("two checkpoints", || (text(&ran).lines().count() == 2).then_some(()));
    if keep == "partner" {
        let has_copy =
            |node| !cluster.host(node).sh("find node/copies -type f -size +0").run().stdout.is_empty();
        until("the copies", || (has_copy(1) && has_copy(2)).then_some(()));
    }
    sh(&cluster, 0, "dcbatch -J waits --wrap 'echo script ran >>ran'");
    let facts = "dcsched peers; dccron -l; dcacct -bnP -j 1; dcqueue -h -o id,name | sort";
    let before = sh(&cluster, 0, facts);
    back_up(&cluster, 0).assert_status(0);
    if has_faults {
        failed_transfers_keep_the_good_archive(&cluster, vault);
    }

    (0..3).for_each(|host| cluster.host(host).power_off());
    fs::remove_file(cluster.config_path()).unwrap();
    fs::write(&ran, "").unwrap();
    let (name, own) = (cluster.host(head).name().to_owned(), cluster.host(head).private_dir());
    let restore = format!(
        "cd {}; ssh vault 'cat dc*/n1-*.tar' >scheduler.tar
         tar -xOf scheduler.tar dc.toml | sed '/^address/s/n1:/{name}:/' >$DC_CONFIG; dcsched restore scheduler.tar",
        own.display()
    );
    sh(&cluster, head, &restore);
    let _dcsched = cluster.command(head, "dcsched").start();
    cluster.host(head).wait_until_listening(7100);
    assert_eq!(sh(&cluster, head, facts), before);
    // Surviving nodes have their keys, and need only the new address. The others are replaced.
    let mut dcds = Vec::new();
    for node in [1, 2] {
        let node = if lost.contains(&node) {
            let (new, token) =
                (cluster.net.add_host(&HostOptions::default()), sh(&cluster, head, "dcsched token"));
            sh(&cluster, new, &format!("dcd join {token}"));
            new
        } else {
            cluster.net.power_on(node);
            node
        };
        dcds.push(cluster.command(node, "dcd").start());
    }
    until("two nodes", || (sh(&cluster, head, "dcinfo -h -t up | wc -l") == "2").then_some(()));
    assert_eq!(text(&ran), "");
    // One subtask has to move, and to fetch its checkpoint.
    sh(&cluster, head, "dcctl drain $(dcinfo -h -t up -o name | head -n 1)");
    sh(&cluster, head, "touch go; dcctl release $(dcqueue -h -o id)");
    until("the end of the jobs", || sh(&cluster, head, "dcqueue -h").is_empty().then_some(()));
    // The new head's archive does not replace the old one's.
    back_up(&cluster, head).assert_status(0);
    assert_eq!(vault_listing(&cluster, vault).lines().count(), 2);
    let mut lines: Vec<_> = text(&ran).lines().map(str::to_owned).collect();
    lines.sort();
    assert_eq!(lines.pop().unwrap(), "script ran");
    Some(lines)
}

const BOTH_RESUMED: [&str; 2] = ["0 goes on from state0", "1 goes on from state1"];

#[test]
fn new_head_recovers_from_archive_and_node_checkpoints() {
    let Some(lines) = lose_site("local", &[], true) else { return };
    assert_eq!(lines, BOTH_RESUMED);
}

#[test]
#[ignore = "four clusters; tools/trust runs it"]
fn surviving_checkpoints_are_used_after_site_loss() {
    let cases =
        [("shared", &[1, 2][..], 2), ("partner", &[1], 2), ("local", &[1], 1), ("partner", &[1, 2], 0)];
    for (keep, lost, going_on) in cases {
        let Some(lines) = lose_site(keep, lost, false) else { return };
        let count = lines.iter().filter(|line| BOTH_RESUMED.contains(&line.as_str())).count();
        assert_eq!((lines.len(), count), (2, going_on), "{keep} without {lost:?}: {lines:?}");
    }
    println!("trust: restores on new hosts: {}", cases.len());
}
