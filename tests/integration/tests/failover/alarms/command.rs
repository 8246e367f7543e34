//! `[alarms]` with a single scheduler.

use super::text;
use dc_integration::{Cluster, Plan, Small, until};
use std::fs;

/// An alarm command that logs its summary and input. It then hangs while the file `hang` exists, and fails if `fail`
/// exists.
pub const COMMAND: &str = r#"command = '''
    cat >>input; echo "$DC_ALARM_EVENT $DC_ALARM_CONDITION $DC_ALARM_SUBJECTS" >>alarms; echo "$DC_ALARM_SUMMARY" >summary
    while [ -e hang ]; do sleep 0.05; done; [ ! -e fail ]'''"#;

#[track_caller]
fn ok(small: &Small, program: &str, args: &[&str]) -> String {
    let (status, out, err) = small.said(program, args);
    assert_eq!(status, 0, "{program} {args:?}: {err}");
    out
}

/// The machine's own disk may be nearly full, so only a full one counts.
fn configure(small: &Small, scheduler: &str, more: &str) -> String {
    small.configure(&format!(
        "{scheduler}\n[alarms]\n{COMMAND}\nhold = \"300ms\"\ndisk_percent = 100\n{more}"
    ));
    ok(small, "dcctl", &["reload"])
}

/// Waits until the command has run for exactly these lines since the last call, and that is on disk.
#[track_caller]
fn reported(small: &Small, wanted: &[&str]) {
    let lines = || text(small.path("alarms")).lines().map(str::to_owned).collect::<Vec<_>>();
    until("the command", || (lines().len() >= wanted.len()).then_some(()));
    assert_eq!(lines(), wanted);
    fs::remove_file(small.path("alarms")).unwrap();
}

fn until_listed(small: &Small, conditions: &[&str]) {
    until("the list of alarms", || {
        let rows = small.rows("dcctl", &["alarms"], "alarms");
        let listed = rows.iter().map(|row| row["condition"].as_str().filter(|_| row["reported"] == true));
        listed.eq(conditions.iter().copied().map(Some)).then_some(())
    });
}

#[test]
fn each_begin_and_end_is_reported_once_also_across_a_restart() {
    let mut small = Small::start();
    let (status, _, err) = small.said("dcctl", &["alarms"]);
    assert!(status == 125 && err.contains("alarms are off"), "{err}");
    assert!(configure(&small, "lease = \"60s\"", "idle_wait = \"1s\"").contains("alarms.command"));

    let reason = "$(touch injected) `touch injected` '\"; \u{202e}x";
    ok(&small, "dcctl", &["drain", "n[1-2]", "--reason", reason]);
    reported(&small, &["begin node-drained n1 n2"]);
    until_listed(&small, &["node-drained"; 2]);
    assert_eq!(text(small.path("summary")), "dc: node-drained begins: n[1-2]\n");
    let input = text(small.path("input"));
    assert!(
        input.starts_with("n1 20") && input.contains("Z $(touch injected) `") && input.is_ascii(),
        "{input}"
    );
    assert!(
        !small.path("injected").exists() && ok(&small, "dcctl", &["alarms"]).contains("node-drained  n2")
    );

    // The reply to a drain implies that all earlier records are on disk.
    ok(&small, "dcctl", &["drain", "n1"]);
    small.kill_dcsched();
    small.start_dcsched();
    ok(&small, "dcbatch", &["--hold", "--wrap", "true"]);
    let job = ok(&small, "dcbatch", &["--parsable", "-w", "n2", "--wrap", "true"]);
    ok(&small, "dcctl", &["resume", "n1"]);
    reported(&small, &["end node-drained n1", "begin idle-cores cluster"]);
    assert!(text(small.path("input")).contains(&format!("job {} has waited", job.trim())));
    ok(&small, "dccancel", &[job.trim()]);
    reported(&small, &["end idle-cores cluster"]);

    ok(&small, "dcctl", &["resume", "n2"]);
    reported(&small, &["end node-drained n2"]);
    until_listed(&small, &[]);
}

#[test]
fn a_lost_node_is_reported_until_it_is_back() {
    let mut small = Small::without_nodes();
    configure(&small, "lease = \"2s\"", "");
    small.spawn("dcd", &["--name", "n1"]);
    until("the node", || small.rows("dcinfo", &["-t", "up"], "nodes").pop());
    small.kill("dcd");
    reported(&small, &["begin node-lost n1"]);
    configure(&small, "lease = \"60s\"", "");
    small.spawn("dcd", &["--name", "n1"]);
    reported(&small, &["end node-lost n1"]);
}

#[test]
fn a_command_that_hangs_or_fails_stops_nothing_and_a_crash_loses_no_alarm() {
    let mut small = Small::start();
    configure(&small, "lease = \"60s\"", "");
    fs::write(small.path("hang"), "").unwrap();
    ok(&small, "dcctl", &["drain", "n1"]);
    reported(&small, &["begin node-drained n1"]);
    ok(&small, "dcbatch", &["-W", "--wrap", "true"]);
    small.kill_dcsched();
    fs::rename(small.path("hang"), small.path("fail")).unwrap();
    small.start_dcsched();
    reported(&small, &["begin node-drained n1"]);
    let input = text(small.path("input"));
    assert_eq!(input.lines().next(), input.lines().nth(1));
    until_listed(&small, &["node-drained"]);
    assert!(small.log().contains("failed for dc: node-drained begins: n1: /bin/sh ended with status 1"));
    ok(&small, "dcctl", &["resume", "n1"]);
    reported(&small, &["end node-drained n1"]);
}

#[test]
fn only_a_backup_that_has_arrived_counts() {
    let small = Small::without_nodes();
    let send = "[backup]\ncommand = '[ -e vault ] && cat >vault/$DC_BACKUP_NAME && [ $(cat vault/* | wc -c) = $DC_BACKUP_BYTES ]'";
    configure(&small, "", &format!("backup_age = \"1s\"\n{send}"));
    reported(&small, &["begin backup-old cluster"]);
    let (status, _, err) = small.said("dcsched", &["backup", "--send", "saved"]);
    assert!(status == 125 && err.contains("on this host only") && small.path("saved").exists(), "{err}");
    ok(&small, "dcsched", &["backup", "saved"]);
    assert!(small.run("dcsched", &["backup", "-"]).status.success());
    assert!(!small.path("scheduler/backed-up").exists());
    assert_eq!(small.said("dcsched", &["backup", "--send", "-"]).0, 125);

    fs::create_dir(small.path("vault")).unwrap();
    ok(&small, "dcsched", &["backup", "--send", "saved"]);
    until("the note of the backup", || {
        let journal = ok(&small, "dcsched", &["dump", "--json", "scheduler"]);
        (journal.matches("\"name\":\"backup\"").count() == 2).then_some(())
    });
    configure(&small, "", "backup_age = \"1h\"");
    reported(&small, &["end backup-old cluster"]);
    configure(&small, "", "backup_age = \"1s\"");
    reported(&small, &["begin backup-old cluster"]);
    assert!(text(small.path("input")).contains("the last good backup is 00:00:"));
}

#[test]
fn disks_that_are_full_to_the_last_block_are_reported() {
    let tables = format!("[alarms]\n{COMMAND}\nhold = \"0s\"\n");
    let plan = Plan { tables, ..Plan::new(1, 1).lease_ms(30_000).disk(0, 64 << 20) };
    let Some(cluster) = Cluster::start("alarms for full disks", plan) else { return };
    let subjects = |event: &str| {
        let all = text(cluster.net.shared().join("alarms"));
        let lines = all.lines().filter_map(|line| line.strip_prefix(event));
        let mut subjects: Vec<_> = lines.flat_map(str::split_whitespace).collect();
        subjects.sort_unstable();
        (subjects == ["n1:spool", "scheduler:books", "scheduler:state"]).then_some(())
    };
    cluster.host(0).sh("! cat /dev/zero >filler").run().ends_with(0);
    until("the alarms", || subjects("begin disk-full"));
    cluster.host(0).sh("rm filler").run().ends_with(0);
    until("their ends", || subjects("end disk-full"));
}
