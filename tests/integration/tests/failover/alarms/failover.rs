//! Alarms and backups on three heads.

use super::command::COMMAND;
use super::offsite::{BACKUP, back_up, start_vault, vault_listing};
use super::{is_installed, text};
use dc_integration::cluster::{HEADS, rows};
use dc_integration::hosts::HostOptions;
use dc_integration::{ClusterSpec, FailoverCluster};
use std::fs;

/// Waits until the command has run for exactly these lines since the last call, in any order, and is not running.
#[track_caller]
fn wait_for_alarm_lines(heads: &FailoverCluster, wanted: &[&str]) {
    let path = heads.net.shared_dir().join("alarms");
    let mut lines = heads.wait_for(&format!("{wanted:?}"), || {
        let lines: Vec<_> = text(&path).lines().map(str::to_owned).collect();
        (lines.len() >= wanted.len()).then_some(lines)
    });
    lines.sort();
    assert_eq!(lines, wanted);
    fs::remove_file(path).unwrap();
    heads.wait_for("the end of the command", || {
        let listed = heads.command(0, "dcctl").args("alarms --json").run().assert_status(0).stdout;
        rows(&listed, "alarms").iter().all(|row| row["reported"] == true).then_some(())
    });
}

fn edit_config(heads: &FailoverCluster, from: &str, to: &str) {
    fs::write(heads.config_path(), text(heads.config_path()).replace(from, to)).unwrap();
    heads.command(0, "dcctl").arg("reload").run().assert_status(0);
}

#[test]
#[ignore = "three heads; tools/trust runs it"]
fn alarms_and_backups_follow_the_leader() {
    if !is_installed("/usr/sbin/sshd", "backups by ssh") {
        return;
    }
    let tables =
        format!("[alarms]\n{COMMAND}\nhold = \"1s\"\nstandby_lag = \"1h\"\nbackup_age = \"0s\"\n{BACKUP}");
    let plan = ClusterSpec { tables, ..ClusterSpec::with_heads(1, 1).disk(3, 300 << 20) };
    let Some(mut heads) = FailoverCluster::start("alarms with fail-over", plan) else { return };
    let new = heads.net.add_host(&HostOptions::default());
    let (vault, _sshd) = start_vault(&mut heads, &[1, 2, 3, new]);
    heads.command(0, "dcctl").args("drain n5").run().assert_status(0);
    wait_for_alarm_lines(&heads, &["begin node-drained n5"]);
    heads.command(0, "dcbatch").args("-J kept --wrap true").run().assert_status(0);

    // A standby's disk, and a standby's backup.
    heads
        .host(3)
        .sh("fallocate -l $(($(df --output=avail . | tail -n 1) - 20000))K filler")
        .run()
        .assert_status(0);
    wait_for_alarm_lines(&heads, &["begin disk-full n4:books n4:state"]);
    edit_config(&heads, "backup_age = \"0s\"", "backup_age = \"1s\"");
    wait_for_alarm_lines(&heads, &["begin backup-old cluster"]);
    back_up(&heads, 2).assert_status(0);
    heads.wait_for("the leader's note of the backup", || {
        let journal = heads.command(1, "dcsched").args("dump --json").arg(heads.state_dir()).run().stdout;
        (journal.matches("\"name\":\"backup\"").count() == 2).then_some(())
    });
    edit_config(&heads, "backup_age = \"1s\"", "backup_age = \"1h\"");
    wait_for_alarm_lines(&heads, &["end backup-old cluster"]);
    for head in HEADS {
        back_up(&heads, head).assert_status(0);
    }
    assert_eq!(vault_listing(&heads, vault).lines().count(), 3);

    // The new leader repeats neither the node's alarm nor the disk's, and ends them.
    heads.command(0, "dcctl").args("drain n5").run().assert_status(0);
    heads.erase_state(1);
    let leader = heads.wait_for_new_leader(1);
    let name = heads.host(leader).name().to_owned();
    wait_for_alarm_lines(&heads, &[&format!("begin new-leader {name}"), &format!("end new-leader {name}")]);
    assert!(text(heads.net.shared_dir().join("input")).contains("it has taken over from n2"));
    edit_config(&heads, "standby_lag = \"1h\"", "standby_lag = \"8s\"");
    wait_for_alarm_lines(&heads, &["begin standby-lags n2"]);
    heads.add_member(1, leader);
    heads.host(3).sh("rm filler").run().assert_status(0);
    heads.command(0, "dcctl").args("resume n5").run().assert_status(0);
    wait_for_alarm_lines(
        &heads,
        &["end disk-full n4:books n4:state", "end node-drained n5", "end standby-lags n2"],
    );

    // All heads are lost: a standby's archive makes a single scheduler.
    HEADS.iter().for_each(|head| heads.host(*head).power_off());
    heads.configure(false);
    let restore = "ssh vault 'cat dc*/n4-*.tar' | dcsched restore -";
    heads.command(new, "sh").arg("-c").arg(restore).run().assert_status(0);
    let _dcsched = heads.command(new, "dcsched").start();
    heads.host(new).wait_until_listening(7100);
    assert_eq!(heads.command(new, "dcqueue").args("-h -o name").run().assert_status(0).stdout, "kept\n");
    println!("trust: alarms across a fail-over: 1");
}
