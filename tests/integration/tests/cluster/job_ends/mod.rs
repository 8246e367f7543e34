//! Detached jobs, from submission to the reports after their end: why one failed can be found out later.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

mod watchers;

use dc_integration::{Small, until};
use serde_json::Value;
use std::fs;

fn submitted(small: &Small, args: &[&str]) -> String {
    let (status, out, err) = small.said("dcrun", &[&["-q", "--detach"], args].concat());
    assert_eq!((status, err.as_str()), (0, ""), "{args:?}");
    out.trim().to_owned()
}

fn row(small: &Small, id: &str) -> Value {
    small.rows("dcqueue", &["-j", id], "jobs").remove(0)
}

fn ended(small: &Small, id: &str) -> Value {
    until("the job's end", || Some(row(small, id)).filter(|row| !row["status"].is_null()))
}

/// Asserts that every command reports the status and these words.
fn is_told(small: &Small, id: &str, status: i32, words: &[&str]) {
    let row = ended(small, id);
    assert_eq!(row["status"], status, "{row}");
    let list = small.said("dcqueue", &["-a", "-l"]).1;
    let explained = small.said("dcctl", &["explain", id]).1;
    let (attached, _, err) = small.said("dcrun", &["--attach", id]);
    assert_eq!(attached, status);
    for text in [row["reason"].as_str().unwrap(), &list, &explained, &err] {
        assert!(words.iter().all(|word| text.contains(word)), "{words:?}: {text}");
    }
}

#[test]
fn why_a_job_failed_is_told_to_who_asks_later() {
    let mut small = Small::start();
    let no_file = "No such file or directory";
    let output = submitted(&small, &["-o", "nowhere/%j.out", "-n", "1", "true"]);
    let status = submitted(&small, &["-o", "none", "-n", "1", "sh", "-c", "exit 7"]);
    is_told(&small, &output, 125, &["n", "nowhere/1.out", no_file]);
    is_told(&small, &status, 7, &["subtask 0", "exit status 7"]);

    // The kernel exists at the submission, but not at the launch.
    assert_eq!(small.said("dcctl", &["drain", "n[1-2]"]).0, 0);
    let kernel = |name: &str| {
        fs::copy("/bin/true", small.path(name)).unwrap();
        let path = format!("./{name}");
        submitted(&small, &["-o", "none", "-n", "1", &path])
    };
    let (gone, closed) = (kernel("gone"), kernel("closed"));
    fs::create_dir(small.path("place")).unwrap();
    let homeless = submitted(&small, &["-o", "none", "-n", "1", "-D", "place", "true"]);
    fs::remove_dir(small.path("place")).unwrap();
    fs::remove_file(small.path("gone")).unwrap();
    fs::write(small.path("closed"), "").unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    fs::set_permissions(small.path("closed"), mode).unwrap();
    assert_eq!(small.said("dcctl", &["resume", "n[1-2]"]).0, 0);
    is_told(&small, &gone, 127, &["cannot execute", "gone", no_file]);
    is_told(&small, &closed, 126, &["cannot execute", "closed", "Permission denied"]);
    is_told(&small, &homeless, 125, &["cannot enter", "place", no_file]);

    // The reason is on disk.
    small.kill_dcsched();
    small.start_dcsched();
    is_told(&small, &output, 125, &["n", "nowhere/1.out", no_file]);
    is_told(&small, &gone, 127, &["cannot execute", "gone", no_file]);
}

#[test]
fn a_detached_job_waits_for_the_first_node() {
    let mut small = Small::without_nodes();
    let id = submitted(&small, &["-o", "none", "-w", "n1", "-n", "2", "true"]);
    let waits = row(&small, &id);
    assert_eq!((&waits["state"], &waits["reason"]), (&"waiting".into(), &"no node is up".into()));
    fs::write(small.path("mask.pbm"), "P1\n2 1\n1 1\n").unwrap();
    let (status, _, err) = small.said("dcrun", &["--detach", "--domain", "mask.pbm", "true"]);
    assert!(status == 125 && err.contains("-n RANKS"), "{err}");
    small.spawn("dcd", &["--name", "n1"]);
    assert_eq!(ended(&small, &id)["status"], 0);
}

#[test]
fn time_goes_on_over_a_restart() {
    let mut small = Small::start();
    let wait = "while [ ! -e go ]; do sleep 0.05; done";
    let id = submitted(&small, &["-o", "none", "-n", "1", "sh", "-c", wait]);
    let ran_ms = |small: &Small| row(small, &id)["ran_ms"].as_u64();
    let before = until("a second", || ran_ms(&small).filter(|ms| *ms > 1000));
    small.kill_dcsched();
    small.start_dcsched();
    assert!(ran_ms(&small).unwrap() >= before);
    until("the nodes", || (row(&small, &id)["state"] == "running").then_some(()));
    fs::write(small.path("go"), "").unwrap();
    let ended = ended(&small, &id)["ran_ms"].clone();
    assert!(ended.as_u64().unwrap() >= before);
    small.kill_dcsched();
    small.start_dcsched();
    assert_eq!(row(&small, &id)["ran_ms"], ended);
}

#[test]
fn jobs_are_cancelled_together() {
    let small = Small::start();
    let begins = "echo >> begun; exec sleep 100";
    let ids: Vec<String> =
        (0..12).map(|_| submitted(&small, &["-o", "none", "-n", "1", "sh", "-c", begins])).collect();
    let begun = || fs::read_to_string(small.path("begun")).unwrap_or_default().lines().count();
    until("four ranks", || (begun() == 4).then_some(()));
    let (status, out, err) = small.said("dccancel", &[&ids[..10].join(","), "77", "78"]);
    assert_eq!((status, out.lines().count()), (1, 10));
    assert_eq!(err, "dccancel: there are no jobs 77-78\n");
    // The last two jobs were not cancelled, and get the cores.
    until("the last two", || (begun() == 6).then_some(()));
    assert_eq!(small.said("dccancel", &["--me"]).1.lines().count(), 2);
    ids.iter().for_each(|id| assert_eq!(ended(&small, id)["state"], "cancelled"));
    assert_eq!(begun(), 6);
}
