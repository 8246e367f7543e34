//! Detached jobs, from submission to the reports after their end: why one failed can be found out later.

mod watchers;

use dc_integration::{OneHostCluster, until};
use serde_json::Value;
use std::fs;

fn submit_detached(cluster: &OneHostCluster, args: &[&str]) -> String {
    let (status, out, err) = cluster.run_captured("dcrun", &[&["-q", "--detach"], args].concat());
    assert!(
        status == 0 && err.lines().all(|line| line.contains("is a stream of this host")),
        "{args:?}: {err}"
    );
    out.trim().to_owned()
}

fn job_row(cluster: &OneHostCluster, id: &str) -> Value {
    cluster.json_rows("dcqueue", &["-j", id], "jobs").remove(0)
}

fn wait_for_job_end(cluster: &OneHostCluster, id: &str) -> Value {
    until("the job's end", || Some(job_row(cluster, id)).filter(|row| !row["status"].is_null()))
}

/// Asserts that every command reports the status and these words.
fn assert_reported(cluster: &OneHostCluster, id: &str, status: i32, words: &[&str]) {
    let job_row = wait_for_job_end(cluster, id);
    assert_eq!(job_row["status"], status, "{job_row}");
    let list = cluster.run_captured("dcqueue", &["-a", "-l"]).1;
    let explained = cluster.run_captured("dcctl", &["explain", id]).1;
    let (attached, _, err) = cluster.run_captured("dcrun", &["--attach", id]);
    assert_eq!(attached, status);
    for text in [job_row["reason"].as_str().unwrap(), &list, &explained, &err] {
        assert!(words.iter().all(|word| text.contains(word)), "{words:?}: {text}");
    }
}

#[test]
fn failure_reason_can_be_queried_after_job_end() {
    let mut cluster = OneHostCluster::start();
    let no_file = "No such file or directory";
    let output = submit_detached(&cluster, &["-o", "nowhere/%j.out", "-n", "1", "true"]);
    let status = submit_detached(&cluster, &["-o", "none", "-n", "1", "sh", "-c", "exit 7"]);
    assert_reported(&cluster, &output, 125, &["n", "nowhere/1.out", no_file]);
    assert_reported(&cluster, &status, 7, &["subtask 0", "exit status 7"]);

    // The kernel exists at the submission, but not at the launch.
    assert_eq!(cluster.run_captured("dcctl", &["drain", "n[1-2]"]).0, 0);
    let kernel = |name: &str| {
        fs::copy("/bin/true", cluster.path(name)).unwrap();
        let path = format!("./{name}");
        submit_detached(&cluster, &["-o", "none", "-n", "1", &path])
    };
    let (gone, closed) = (kernel("gone"), kernel("closed"));
    fs::create_dir(cluster.path("place")).unwrap();
    let homeless = submit_detached(&cluster, &["-o", "none", "-n", "1", "-D", "place", "true"]);
    fs::remove_dir(cluster.path("place")).unwrap();
    fs::remove_file(cluster.path("gone")).unwrap();
    fs::write(cluster.path("closed"), "").unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    fs::set_permissions(cluster.path("closed"), mode).unwrap();
    assert_eq!(cluster.run_captured("dcctl", &["resume", "n[1-2]"]).0, 0);
    assert_reported(&cluster, &gone, 127, &["cannot execute", "gone", no_file]);
    assert_reported(&cluster, &closed, 126, &["cannot execute", "closed", "Permission denied"]);
    assert_reported(&cluster, &homeless, 125, &["cannot enter", "place", no_file]);

    // The reason is on disk.
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_reported(&cluster, &output, 125, &["n", "nowhere/1.out", no_file]);
    assert_reported(&cluster, &gone, 127, &["cannot execute", "gone", no_file]);
}

#[test]
fn a_detached_job_waits_for_the_first_node() {
    let mut cluster = OneHostCluster::without_nodes();
    let id = submit_detached(&cluster, &["-o", "none", "-w", "n1", "-n", "2", "true"]);
    let waits = job_row(&cluster, &id);
    assert_eq!(
        (&waits["state"], &waits["reason"]),
        (&"waiting".into(), &"no node is up: dcinfo shows their states; dcd must run on each".into())
    );
    fs::write(cluster.path("mask.pbm"), "P1\n2 1\n1 1\n").unwrap();
    let (status, _, err) = cluster.run_captured("dcrun", &["--detach", "--domain", "mask.pbm", "true"]);
    assert!(status == 125 && err.contains("-n RANKS"), "{err}");
    cluster.spawn("dcd", &["--name", "n1"]);
    assert_eq!(wait_for_job_end(&cluster, &id)["status"], 0);
}

#[test]
fn job_time_keeps_counting_across_a_restart() {
    let mut cluster = OneHostCluster::start();
    let wait = "while [ ! -e go ]; do sleep 0.05; done";
    let id = submit_detached(&cluster, &["-o", "none", "-n", "1", "sh", "-c", wait]);
    let ran_ms = |cluster: &OneHostCluster| job_row(cluster, &id)["ran_ms"].as_u64();
    let before = until("a second", || ran_ms(&cluster).filter(|ms| *ms > 1000));
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert!(ran_ms(&cluster).unwrap() >= before);
    until("the nodes", || (job_row(&cluster, &id)["state"] == "running").then_some(()));
    fs::write(cluster.path("go"), "").unwrap();
    let ended = wait_for_job_end(&cluster, &id)["ran_ms"].clone();
    assert!(ended.as_u64().unwrap() >= before);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_eq!(job_row(&cluster, &id)["ran_ms"], ended);
}

#[test]
fn jobs_are_cancelled_together() {
    let cluster = OneHostCluster::start();
    let begins = "echo >> begun; exec sleep 100";
    let ids: Vec<String> =
        (0..12).map(|_| submit_detached(&cluster, &["-o", "none", "-n", "1", "sh", "-c", begins])).collect();
    let begun = || fs::read_to_string(cluster.path("begun")).unwrap_or_default().lines().count();
    until("four ranks", || (begun() == 4).then_some(()));
    let (status, out, err) = cluster.run_captured("dccancel", &[&ids[..10].join(","), "77", "78"]);
    assert_eq!((status, out.lines().count()), (1, 10));
    assert_eq!(err, "dccancel: there are no jobs 77-78 in the queue: dcqueue lists them\n");
    // The last two jobs were not cancelled, and get the cores.
    until("the last two", || (begun() == 6).then_some(()));
    assert_eq!(cluster.run_captured("dccancel", &["--me"]).1.lines().count(), 2);
    ids.iter().for_each(|id| assert_eq!(wait_for_job_end(&cluster, id)["state"], "cancelled"));
    assert_eq!(begun(), 6);
}
