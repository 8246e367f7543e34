//! Batch scripts on a cluster whose scheduler, nodes and rules fail or change.

mod changes;
mod clocks;
mod failures;
mod limits;
mod operators;
mod states;

use dc_integration::{OneHostCluster, until};
use std::fs;

/// A script that logs its pid, and runs until the file `go` exists.
const WAITS: &str = "echo $$ >>began; until [ -e go ]; do sleep 0.05; done; echo $$ >>ended";

/// One node of two cores, with these lines in `[scheduler]`.
fn cluster(scheduler: &str) -> OneHostCluster {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.configure(scheduler);
    run_ok(&cluster, "dcctl", "reload");
    add_node(&mut cluster, "n1");
    cluster
}

fn add_node(cluster: &mut OneHostCluster, name: &str) {
    cluster.spawn("dcd", &["--name", name]);
    wait_for_node_state(cluster, name, "up");
}

fn wait_for_node_state(cluster: &OneHostCluster, name: &str, state: &str) {
    until(state, || {
        cluster.json_rows("dcinfo", &["-t", state], "nodes").into_iter().find(|row| row["name"] == name)
    });
}

/// Runs a command, asserts success, and returns its output.
fn run_ok(cluster: &OneHostCluster, command: &str, args: &str) -> String {
    let (status, out, err) = cluster.run_captured(command, &args.split_whitespace().collect::<Vec<_>>());
    assert_eq!(status, 0, "{command} {args}: {err}");
    out.trim().to_owned()
}

fn submit(cluster: &OneHostCluster, options: &str, script: &str) -> String {
    let args: Vec<_> = options.split_whitespace().chain(["--parsable", "--wrap", script]).collect();
    let (status, out, err) = cluster.run_captured("dcbatch", &args);
    assert_eq!((status, &*err), (0, ""));
    out.trim().to_owned()
}

/// Waits for a job to end, and returns `state|restarts` of its accounting rows.
fn wait_for_job_end(cluster: &OneHostCluster, job: &str) -> String {
    let row = until("the end", || {
        cluster.json_rows("dcqueue", &["-j", job], "jobs").pop().filter(|row| !row["status"].is_null())
    });
    let accounted_values = run_ok(cluster, "dcacct", &format!("-nPX -j {job} -o state,restarts"));
    assert!(accounted_values.starts_with(row["state"].as_str().unwrap()), "{row} {accounted_values}");
    accounted_values.replace('\n', " ")
}

/// Returns a numeric field of each of a job's accounting rows.
fn accounted_values(cluster: &OneHostCluster, job: &str, field: &str) -> Vec<u64> {
    let rows = cluster.json_rows("dcacct", &["-j", job], "jobs");
    rows.iter().map(|row| row[field].as_u64().unwrap_or_else(|| panic!("no {field} in {row}"))).collect()
}

fn read(cluster: &OneHostCluster, name: &str) -> String {
    fs::read_to_string(cluster.path(name)).unwrap_or_default()
}

/// Waits until a file has `count` pids, and returns the last.
fn wait_for_pid(cluster: &OneHostCluster, name: &str, count: usize) -> i32 {
    until(name, || read(cluster, name).lines().nth(count - 1)?.parse().ok())
}

fn release_jobs(cluster: &OneHostCluster) {
    fs::write(cluster.path("go"), "").unwrap();
}
