//! dcweb's REST interface, as programs use it.

mod cluster;
mod guard;
mod history;
mod lists;
mod local;
mod openapi;
mod outside;

use dc_integration::http::WebServer;
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::wait::within;
use dc_integration::{DEADLINE, workspace_root};
use serde_json::Value;

const WAITS: &str = "while [ ! -e go ]; do sleep 0.05; done";
const MASK: &str = "P1\n4 4\n1 1 0 0\n1 1 1 0\n0 1 1 1\n0 0 1 1\n";

#[track_caller]
fn get(web: &WebServer, route: &str) -> Value {
    let answer = web.request("GET", route, "").unwrap();
    assert_eq!(answer.status, 200, "{route}: {}", answer.json());
    answer.json()
}

/// Polls a route until the JSON at `pointer` has this value, and returns the response.
#[track_caller]
fn wait_for_value(web: &WebServer, route: &str, pointer: &str, wanted: impl Into<Value>) -> Value {
    let (wanted, mut last) = (wanted.into(), Value::Null);
    within(DEADLINE, || {
        last = web.request("GET", route, "").unwrap().json();
        (last.pointer(pointer) == Some(&wanted)).then_some(())
    });
    assert_eq!(last.pointer(pointer), Some(&wanted), "{route}: {last}");
    last
}

/// All routes of the OpenAPI description, as method and path.
fn routes(web: &WebServer) -> Vec<(String, String)> {
    let description = get(web, "openapi.json");
    let paths = description["paths"].as_object().unwrap().iter();
    paths
        .flat_map(|(path, it)| {
            it.as_object().unwrap().keys().map(|method| (method.to_uppercase(), path.clone()))
        })
        .collect()
}

/// Submits job 1: four blocks, two at a time, that wait for the file `go`.
fn submit_blocks(cluster: &OneHostCluster, options: &[&str]) {
    std::fs::write(cluster.path("mask.pbm"), MASK).unwrap();
    let job = ["--detach", "-n", "2", "--domain", "mask.pbm", "--split", "4"];
    let (status, out, err) = cluster
        .run_captured("dcrun", &[&job, options, &["sh", "-c", &format!("echo block; {WAITS}")]].concat());
    assert_eq!((status, out.as_str()), (0, "1\n"), "{err}");
    cluster.wait_for_two_ranks("1");
}

#[test]
fn only_dcweb_has_an_async_runtime() {
    // Cargo.lock cannot tell: it also lists optional dependencies that are not built, such as lettre's on tokio.
    let mut cargo = std::process::Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args("tree --locked --workspace --invert tokio --prefix none".split(' '));
    let tree = cargo.current_dir(workspace_root()).output().unwrap();
    let users = String::from_utf8_lossy(&tree.stdout);
    let mut own: Vec<_> =
        users.lines().filter(|it| it.contains(" (/")).filter_map(|it| it.split(' ').next()).collect();
    own.dedup();
    assert_eq!(own, ["dcweb"], "{}", String::from_utf8_lossy(&tree.stderr));
}
