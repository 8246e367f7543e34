//! Batch scripts on a cluster whose scheduler, nodes and rules fail or change.

mod changes;
mod clocks;
mod failures;
mod limits;
mod states;

use dc_integration::{Small, until};
use std::fs;

/// A script that logs its pid, and runs until the file `go` exists.
const WAITS: &str = "echo $$ >>began; until [ -e go ]; do sleep 0.05; done; echo $$ >>ended";

/// One node of two cores, with these lines in `[scheduler]`.
fn cluster(scheduler: &str) -> Small {
    let mut small = Small::without_nodes();
    small.configure(scheduler);
    ok(&small, "dcctl", "reload");
    add_node(&mut small, "n1");
    small
}

fn add_node(small: &mut Small, name: &str) {
    small.spawn("dcd", &["--name", name]);
    node_is(small, name, "up");
}

fn node_is(small: &Small, name: &str, state: &str) {
    until(state, || {
        small.rows("dcinfo", &["-t", state], "nodes").into_iter().find(|row| row["name"] == name)
    });
}

/// Runs a command, asserts success, and returns its output.
fn ok(small: &Small, command: &str, args: &str) -> String {
    let (status, out, err) = small.said(command, &args.split_whitespace().collect::<Vec<_>>());
    assert_eq!(status, 0, "{command} {args}: {err}");
    out.trim().to_owned()
}

fn submit(small: &Small, options: &str, script: &str) -> String {
    let args: Vec<_> = options.split_whitespace().chain(["--parsable", "--wrap", script]).collect();
    let (status, out, err) = small.said("dcbatch", &args);
    assert_eq!((status, &*err), (0, ""));
    out.trim().to_owned()
}

/// Waits for a job to end, and returns `state|restarts` of its accounting rows.
fn end_of(small: &Small, job: &str) -> String {
    let row = until("the end", || {
        small.rows("dcqueue", &["-j", job], "jobs").pop().filter(|row| !row["status"].is_null())
    });
    let booked = ok(small, "dcacct", &format!("-nPX -j {job} -o state,restarts"));
    assert!(booked.starts_with(row["state"].as_str().unwrap()), "{row} {booked}");
    booked.replace('\n', " ")
}

/// Returns a numeric field of each of a job's accounting rows.
fn booked(small: &Small, job: &str, field: &str) -> Vec<u64> {
    let rows = small.rows("dcacct", &["-j", job], "jobs");
    rows.iter().map(|row| row[field].as_u64().unwrap_or_else(|| panic!("no {field} in {row}"))).collect()
}

fn read(small: &Small, name: &str) -> String {
    fs::read_to_string(small.path(name)).unwrap_or_default()
}

/// Waits until a file has `count` pids, and returns the last.
fn pid_in(small: &Small, name: &str, count: usize) -> i32 {
    until(name, || read(small, name).lines().nth(count - 1)?.parse().ok())
}

fn go(small: &Small) {
    fs::write(small.path("go"), "").unwrap();
}
