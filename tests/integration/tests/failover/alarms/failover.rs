//! Alarms and backups on three heads.

use super::command::COMMAND;
use super::offsite::{BACKUP, back_up, start_vault, stored};
use super::{has, text};
use dc_integration::cluster::{HEADS, rows};
use dc_integration::hosts::Options;
use dc_integration::{Heads, Plan};
use std::fs;

/// Waits until the command has run for exactly these lines since the last call, in any order, and is not running.
#[track_caller]
fn reported(heads: &Heads, wanted: &[&str]) {
    let path = heads.net.shared().join("alarms");
    let mut lines = heads.until(&format!("{wanted:?}"), || {
        let lines: Vec<_> = text(&path).lines().map(str::to_owned).collect();
        (lines.len() >= wanted.len()).then_some(lines)
    });
    lines.sort();
    assert_eq!(lines, wanted);
    fs::remove_file(path).unwrap();
    heads.until("the end of the command", || {
        let listed = heads.ask(0, "dcctl").words("alarms --json").run().ends_with(0).out;
        rows(&listed, "alarms").iter().all(|row| row["reported"] == true).then_some(())
    });
}

fn set(heads: &Heads, from: &str, to: &str) {
    fs::write(heads.config(), text(heads.config()).replace(from, to)).unwrap();
    heads.ask(0, "dcctl").arg("reload").run().ends_with(0);
}

#[test]
#[ignore = "three heads; tools/trust runs it"]
fn alarms_and_backups_follow_the_leader() {
    if !has("/usr/sbin/sshd", "backups by ssh") {
        return;
    }
    let tables =
        format!("[alarms]\n{COMMAND}\nhold = \"1s\"\nstandby_lag = \"1h\"\nbackup_age = \"0s\"\n{BACKUP}");
    let plan = Plan { tables, ..Plan::with_heads(1, 1).disk(3, 300 << 20) };
    let Some(mut heads) = Heads::start("alarms with fail-over", plan) else { return };
    let new = heads.net.add(&Options::default());
    let (vault, _sshd) = start_vault(&mut heads, &[1, 2, 3, new]);
    heads.ask(0, "dcctl").words("drain n5").run().ends_with(0);
    reported(&heads, &["begin node-drained n5"]);
    heads.ask(0, "dcbatch").words("-J kept --wrap true").run().ends_with(0);

    // A standby's disk, and a standby's backup.
    heads
        .host(3)
        .sh("fallocate -l $(($(df --output=avail . | tail -n 1) - 20000))K filler")
        .run()
        .ends_with(0);
    reported(&heads, &["begin disk-full n4:books n4:state"]);
    set(&heads, "backup_age = \"0s\"", "backup_age = \"1s\"");
    reported(&heads, &["begin backup-old cluster"]);
    back_up(&heads, 2).ends_with(0);
    heads.until("the leader's note of the backup", || {
        let journal = heads.ask(1, "dcsched").words("dump --json").arg(heads.state()).run().out;
        (journal.matches("\"name\":\"backup\"").count() == 2).then_some(())
    });
    set(&heads, "backup_age = \"1s\"", "backup_age = \"1h\"");
    reported(&heads, &["end backup-old cluster"]);
    for head in HEADS {
        back_up(&heads, head).ends_with(0);
    }
    assert_eq!(stored(&heads, vault).lines().count(), 3);

    // The new leader repeats neither the node's alarm nor the disk's, and ends them.
    heads.ask(0, "dcctl").words("drain n5").run().ends_with(0);
    heads.erase(1);
    let leader = heads.until_leader_is_not(1);
    let name = heads.host(leader).name().to_owned();
    reported(&heads, &[&format!("begin new-leader {name}"), &format!("end new-leader {name}")]);
    assert!(text(heads.net.shared().join("input")).contains("it has taken over from n2"));
    set(&heads, "standby_lag = \"1h\"", "standby_lag = \"8s\"");
    reported(&heads, &["begin standby-lags n2"]);
    heads.add_member(1, leader);
    heads.host(3).sh("rm filler").run().ends_with(0);
    heads.ask(0, "dcctl").words("resume n5").run().ends_with(0);
    reported(&heads, &["end disk-full n4:books n4:state", "end node-drained n5", "end standby-lags n2"]);

    // All heads are lost: a standby's archive makes a single scheduler.
    HEADS.iter().for_each(|head| heads.host(*head).power_off());
    heads.configure(false);
    let restore = "ssh vault 'cat dc*/n4-*.tar' | dcsched restore -";
    heads.ask(new, "sh").arg("-c").arg(restore).run().ends_with(0);
    let _dcsched = heads.ask(new, "dcsched").start();
    heads.host(new).listens(7100);
    assert_eq!(heads.ask(new, "dcqueue").words("-h -o name").run().ends_with(0).out, "kept\n");
    println!("trust: alarms across a fail-over: 1");
}
