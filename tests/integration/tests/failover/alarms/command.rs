//! `[alarms]` with a single scheduler.

use super::text;
use dc_integration::{ClusterSpec, OneHostCluster, TestCluster, until};
use std::fs;

/// An alarm command that logs its summary and input. It then hangs while the file `hang` exists, and fails if `fail`
/// exists.
pub const COMMAND: &str = r#"command = '''
    cat >>input; echo "$DC_ALARM_EVENT $DC_ALARM_CONDITION $DC_ALARM_SUBJECTS" >>alarms; echo "$DC_ALARM_SUMMARY" >summary
    while [ -e hang ]; do sleep 0.05; done; [ ! -e fail ]'''"#;

#[track_caller]
fn run_ok(cluster: &OneHostCluster, program: &str, args: &[&str]) -> String {
    let (status, out, err) = cluster.run_captured(program, args);
    assert_eq!(status, 0, "{program} {args:?}: {err}");
    out
}

/// The machine's own disk may be nearly full, so only a full one counts.
fn configure(cluster: &OneHostCluster, scheduler: &str, more: &str) -> String {
    cluster.configure(&format!(
        "{scheduler}\n[alarms]\n{COMMAND}\nhold = \"300ms\"\ndisk_percent = 100\n{more}"
    ));
    run_ok(cluster, "dcctl", &["reload"])
}

/// Waits until the command has run for exactly these lines since the last call, and that is on disk.
#[track_caller]
fn wait_for_alarm_lines(cluster: &OneHostCluster, wanted: &[&str]) {
    let lines = || text(cluster.path("alarms")).lines().map(str::to_owned).collect::<Vec<_>>();
    until("the command", || (lines().len() >= wanted.len()).then_some(()));
    assert_eq!(lines(), wanted);
    fs::remove_file(cluster.path("alarms")).unwrap();
}

fn wait_for_listed_alarms(cluster: &OneHostCluster, conditions: &[&str]) {
    until("the list of alarms", || {
        let rows = cluster.json_rows("dcctl", &["alarms"], "alarms");
        let listed = rows.iter().map(|row| row["condition"].as_str().filter(|_| row["reported"] == true));
        listed.eq(conditions.iter().copied().map(Some)).then_some(())
    });
}

#[test]
fn alarm_start_and_end_are_reported_once_across_restart() {
    let mut cluster = OneHostCluster::start();
    let (status, _, err) = cluster.run_captured("dcctl", &["alarms"]);
    assert!(status == 125 && err.contains("alarms are off"), "{err}");
    assert!(configure(&cluster, "lease = \"60s\"", "idle_wait = \"1s\"").contains("alarms.command"));

    let reason = "$(touch injected) `touch injected` '\"; \u{202e}x";
    run_ok(&cluster, "dcctl", &["drain", "n[1-2]", "--reason", reason]);
    wait_for_alarm_lines(&cluster, &["begin node-drained n1 n2"]);
    wait_for_listed_alarms(&cluster, &["node-drained"; 2]);
    assert_eq!(text(cluster.path("summary")), "dc: node-drained begins: n[1-2]\n");
    let input = text(cluster.path("input"));
    assert!(
        input.starts_with("n1 20") && input.contains("Z $(touch injected) `") && input.is_ascii(),
        "{input}"
    );
    assert!(
        !cluster.path("injected").exists()
            && run_ok(&cluster, "dcctl", &["alarms"]).contains("node-drained  n2")
    );

    // The reply to a drain implies that all earlier records are on disk.
    run_ok(&cluster, "dcctl", &["drain", "n1"]);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    run_ok(&cluster, "dcbatch", &["--hold", "--wrap", "true"]);
    let job = run_ok(&cluster, "dcbatch", &["--parsable", "-w", "n2", "--wrap", "true"]);
    run_ok(&cluster, "dcctl", &["resume", "n1"]);
    wait_for_alarm_lines(&cluster, &["end node-drained n1", "begin idle-cores cluster"]);
    assert!(text(cluster.path("input")).contains(&format!("job {} has waited", job.trim())));
    run_ok(&cluster, "dccancel", &[job.trim()]);
    wait_for_alarm_lines(&cluster, &["end idle-cores cluster"]);

    run_ok(&cluster, "dcctl", &["resume", "n2"]);
    wait_for_alarm_lines(&cluster, &["end node-drained n2"]);
    wait_for_listed_alarms(&cluster, &[]);
}

#[test]
fn a_lost_node_is_reported_until_it_is_back() {
    let mut cluster = OneHostCluster::without_nodes();
    configure(&cluster, "lease = \"2s\"", "");
    cluster.spawn("dcd", &["--name", "n1"]);
    until("the node", || cluster.json_rows("dcinfo", &["-t", "up"], "nodes").pop());
    cluster.kill("dcd");
    wait_for_alarm_lines(&cluster, &["begin node-lost n1"]);
    configure(&cluster, "lease = \"60s\"", "");
    cluster.spawn("dcd", &["--name", "n1"]);
    wait_for_alarm_lines(&cluster, &["end node-lost n1"]);
}

#[test]
fn alarms_survive_hanging_or_failing_command_and_crash() {
    let mut cluster = OneHostCluster::start();
    configure(&cluster, "lease = \"60s\"", "");
    fs::write(cluster.path("hang"), "").unwrap();
    run_ok(&cluster, "dcctl", &["drain", "n1"]);
    wait_for_alarm_lines(&cluster, &["begin node-drained n1"]);
    run_ok(&cluster, "dcbatch", &["-W", "--wrap", "true"]);
    cluster.kill_dcsched();
    fs::rename(cluster.path("hang"), cluster.path("fail")).unwrap();
    cluster.start_dcsched();
    wait_for_alarm_lines(&cluster, &["begin node-drained n1"]);
    let input = text(cluster.path("input"));
    assert_eq!(input.lines().next(), input.lines().nth(1));
    wait_for_listed_alarms(&cluster, &["node-drained"]);
    assert!(
        cluster.dcsched_log().contains("failed for dc: node-drained begins: n1: /bin/sh ended with status 1")
    );
    run_ok(&cluster, "dcctl", &["resume", "n1"]);
    wait_for_alarm_lines(&cluster, &["end node-drained n1"]);
}

#[test]
fn backup_alarm_counts_only_completed_transfers() {
    let cluster = OneHostCluster::without_nodes();
    let send = "[backup]\ncommand = '[ -e vault ] && cat >vault/$DC_BACKUP_NAME && [ $(cat vault/* | wc -c) = $DC_BACKUP_BYTES ]'";
    configure(&cluster, "", &format!("backup_age = \"1s\"\n{send}"));
    wait_for_alarm_lines(&cluster, &["begin backup-old cluster"]);
    let (status, _, err) = cluster.run_captured("dcsched", &["backup", "--send", "saved"]);
    assert!(status == 125 && err.contains("on this host only") && cluster.path("saved").exists(), "{err}");
    run_ok(&cluster, "dcsched", &["backup", "saved"]);
    assert!(cluster.run("dcsched", &["backup", "-"]).status.success());
    assert!(!cluster.path("scheduler/backed-up").exists());
    assert_eq!(cluster.run_captured("dcsched", &["backup", "--send", "-"]).0, 125);

    fs::create_dir(cluster.path("vault")).unwrap();
    run_ok(&cluster, "dcsched", &["backup", "--send", "saved"]);
    until("the note of the backup", || {
        let journal = run_ok(&cluster, "dcsched", &["dump", "--json", "scheduler"]);
        (journal.matches("\"name\":\"backup\"").count() == 2).then_some(())
    });
    configure(&cluster, "", "backup_age = \"1h\"");
    wait_for_alarm_lines(&cluster, &["end backup-old cluster"]);
    configure(&cluster, "", "backup_age = \"1s\"");
    wait_for_alarm_lines(&cluster, &["begin backup-old cluster"]);
    assert!(text(cluster.path("input")).contains("the last good backup is 00:00:"));
}

#[test]
fn disks_that_are_full_to_the_last_block_are_reported() {
    let tables = format!("[alarms]\n{COMMAND}\nhold = \"0s\"\n");
    let plan = ClusterSpec { tables, ..ClusterSpec::new(1, 1).lease_ms(30_000).disk(0, 64 << 20) };
    let Some(cluster) = TestCluster::start("alarms for full disks", plan) else { return };
    let subjects = |event: &str| {
        let all = text(cluster.net.shared_dir().join("alarms"));
        let lines = all.lines().filter_map(|line| line.strip_prefix(event));
        let mut subjects: Vec<_> = lines.flat_map(str::split_whitespace).collect();
        subjects.sort_unstable();
        (subjects == ["n1:spool", "scheduler:books", "scheduler:state"]).then_some(())
    };
    cluster.host(0).sh("! cat /dev/zero >filler").run().assert_status(0);
    until("the alarms", || subjects("begin disk-full"));
    cluster.host(0).sh("rm filler").run().assert_status(0);
    until("their ends", || subjects("end disk-full"));
}
