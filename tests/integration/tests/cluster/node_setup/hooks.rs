//! Prolog, epilog and health check.

use super::{add_node, dcrun, read, wait_for_node_state};
use dc_integration::{OneHostCluster, until};
use std::fs;
use std::process::Command;

/// Installs a script that runs in the cluster's directory; returns its line for dc.toml.
fn hook(cluster: &OneHostCluster, name: &str, script: &str) -> String {
    fs::write(cluster.path("text"), format!("#!/bin/sh\ncd {}\n{script}\n", cluster.path("").display()))
        .unwrap();
    // Copied by another process: a file that a thread of this one has written may be busy at exec.
    assert!(
        Command::new("install").args([cluster.path("text"), cluster.path(name)]).status().unwrap().success()
    );
    format!("{name} = \"{name}\"\n")
}

#[test]
fn prolog_and_epilog_surround_a_job_across_a_restart_of_dcd() {
    let mut cluster = OneHostCluster::without_nodes();
    let note = r#"echo "${0##*/} $DC_JOB_ID $DC_JOB_UID $DC_NODELIST$DC_CONFIG" >>notes"#;
    let lines =
        hook(&cluster, "prolog", note) + &hook(&cluster, "epilog", &format!("{note}; echo dirty; exit 3"));
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(
        dcrun(&cluster, "-n 2 --detach", "echo rank >>notes; until [ -e go ]; do sleep 0.05; done").0,
        0
    );
    until("both ranks", || read(&cluster, "notes").ends_with("rank\nrank\n").then_some(()));
    cluster.kill("dcd");
    cluster.spawn("dcd", &["--name", "n1"]);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(
        wait_for_node_state(&cluster, "n1", "drained")["reason"],
        "epilog of job 1: exit status 3: dirty"
    );
    let uid = nix::unistd::getuid();
    assert_eq!(read(&cluster, "notes"), format!("prolog 1 {uid} n1\nrank\nrank\nepilog 1 {uid} n1\n"));
    assert_eq!(fs::read_dir(cluster.path("node-n1/epilogs")).unwrap().count(), 0);
}

#[test]
fn a_prolog_that_hangs_drains_its_node_and_the_job_runs_elsewhere() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines = hook(&cluster, "prolog", "sleep 1000") + "hook_timeout = \"200ms\"";
    add_node(&mut cluster, "n1", &lines);
    assert_eq!(dcrun(&cluster, "--detach --restarts 0 -o on-%N", "echo ran").0, 0);
    assert_eq!(
        wait_for_node_state(&cluster, "n1", "drained")["reason"],
        "prolog of job 1: killed after 0.2 s (hook_timeout)"
    );
    add_node(&mut cluster, "n2", "");
    until("the job's output", || (read(&cluster, "on-n2") == "ran\n").then_some(()));
    assert_eq!(read(&cluster, "on-n1"), "");
}

#[test]
fn unhealthy_node_gets_no_work_and_is_rechecked() {
    let mut cluster = OneHostCluster::without_nodes();
    let lines =
        hook(&cluster, "health", "echo >>checks; seq 30000; ! cat sick") + "health_interval = \"100ms\"";
    fs::write(cluster.path("sick"), "disk full\n").unwrap();
    assert_eq!(dcrun(&cluster, "--detach", "echo ran >ran").0, 0);
    add_node(&mut cluster, "n1", &lines);
    add_node(&mut cluster, "n2", "health = \"missing\"");
    assert_eq!(
        wait_for_node_state(&cluster, "n1", "drained")["reason"],
        "health check: exit status 1: disk full"
    );
    assert!(
        wait_for_node_state(&cluster, "n2", "drained")["reason"]
            .to_string()
            .contains("missing: No such file")
    );
    fs::remove_file(cluster.path("sick")).unwrap();
    let checks = read(&cluster, "checks").len();
    until("good checks", || (read(&cluster, "checks").len() > checks + 1).then_some(()));
    assert_eq!(read(&cluster, "ran"), "");
    assert_eq!(cluster.run_captured("dcctl", &["resume", "n1"]).0, 0);
    until("the job", || (read(&cluster, "ran") == "ran\n").then_some(()));
    fs::write(cluster.path("sick"), "").unwrap();
    wait_for_node_state(&cluster, "n1", "drained");
}
