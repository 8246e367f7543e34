//! Jobs and nodes of a cluster.

use super::{get, routes, submit_blocks, wait_for_value};
use dc_integration::http::WebServer;
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::wait::within;
use dc_integration::{DEADLINE, workspace_root};
use serde_json::json;
use std::fs;
use std::process::Command;

#[test]
fn every_route_has_a_working_man_page_example() {
    let cluster = OneHostCluster::start();
    // A join token needs the scheduler's key and peers file.
    assert_eq!(cluster.run_captured("dcsched", &["init", "keys"]).0, 0);
    for name in ["key", "peers"] {
        fs::rename(cluster.path("keys").join(name), cluster.path("scheduler").join(name)).unwrap();
    }
    submit_blocks(&cluster, &["-o", "out"]);
    let web = WebServer::start(&mut cluster.command("dcweb", &["--token-file", "token", "--allow-submit"]))
        .unwrap();
    let page = fs::read_to_string(workspace_root().join("man/dcweb.1")).unwrap().replace("\\e", "\\");
    let function = page.split_once("\napi() {").unwrap().1.split_once("\n.Ed").unwrap().0;
    let mut untried = routes(&web);
    for example in page.split("\n$ ").skip(1).map(|rest| rest.split("\n.Ed").next().unwrap()) {
        if example.contains("rerun") {
            wait_for_value(&web, "jobs/2", "/actions/0", "rerun");
        }
        if example.contains("signal") {
            wait_for_value(&web, "jobs/2/events", "/subtasks/state/0", 1);
        }
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("api() {{{function}\n{example} -w ' %{{method}} %{{http_code}}'"));
        shell
            .env("URL", format!("http://{}", web.address))
            .env("no_proxy", "*")
            .current_dir(cluster.path(""));
        let out = String::from_utf8(shell.output().unwrap().stdout).unwrap();
        let words: Vec<_> = out.rsplitn(3, ' ').collect();
        assert!(words[0].starts_with("20"), "{example}: {out}");
        let route = example.split([' ', '\'', '?']).filter(|word| !word.is_empty()).nth(1).unwrap();
        let is_it = |path: &str| {
            let (parts, given): (Vec<_>, Vec<_>) =
                (path[1..].split('/').collect(), route.split('/').collect());
            parts.len() == given.len()
                && parts.iter().zip(given).all(|(part, given)| part.starts_with('{') || *part == given)
        };
        untried.retain(|(method, path)| method != words[1] || !is_it(path));
    }
    assert_eq!(untried, []);
    wait_for_value(&web, "jobs/2", "/state", "cancelled");
    assert_eq!(web.request("POST", "jobs/2/rerun", r#"{"all":true}"#).unwrap().status, 400);
    assert_eq!(web.request("POST", "jobs/3/cancel", "").unwrap().status, 200, "the rerun of job 2");
    wait_for_value(&web, "jobs/3", "/state", "cancelled");

    let body = r##"{"script":"#!/bin/sh\necho \"$1\"","arguments":["a $b"],"options":["-H","-J","twice"]}"##;
    let headers = web.headers() + "Idempotency-Key: again\r\n";
    for _ in 0..2 {
        assert_eq!(web.send("POST /api/v1/jobs", &headers, body).unwrap().json()["id"], 4);
    }
    let list = get(&web, "jobs?offset=1&limit=1");
    assert_eq!(
        (&list["total"], &list["jobs"][0]["name"], &list["jobs"][0]["held"]),
        (&json!(4), &json!("twice"), &json!(true))
    );
    assert_eq!(get(&web, "jobs?user=nobody")["total"], 0);
    assert_eq!(web.request("POST", "jobs/4/release", "").unwrap().status, 200);
    wait_for_value(&web, "jobs/4/output/0", "/text", "a $b\n");
    let refused = web.request("POST", "jobs", r#"{"script":"true","options":["--colour"]}"#).unwrap();
    assert!(
        refused.status == 409 && refused.json()["error"]["message"].as_str().unwrap().contains("--colour")
    );
    let two_scripts = r#"{"script":"true","options":["--wrap=false"]}"#;
    assert_eq!(web.request("POST", "jobs", two_scripts).unwrap().status, 400);

    let node = get(&web, "jobs/1/subtasks?state=computing")["subtasks"][0]["node"].clone();
    let node = get(&web, &format!("nodes/{}", node.as_str().unwrap()));
    assert!(
        node["domains"][0]["cores"].as_array().unwrap().iter().any(|core| core["pinned"][0]["job"] == "1"),
        "{node}"
    );
}

#[test]
fn watched_job_survives_scheduler_restart_and_is_merged() {
    let mut cluster = OneHostCluster::start();
    submit_blocks(&cluster, &["--result", "stdout", "--merge", "concat:merged"]);
    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    let first = get(&web, "jobs/1/events");
    let route = format!("jobs/1/events?after={}", first["cursor"].as_str().unwrap());
    assert_eq!(
        (&first["whole"], get(&web, &route)["subtasks"]["id"].as_array().unwrap().len()),
        (&json!(true), 2)
    );

    cluster.kill_dcsched();
    wait_for_value(&web, "info", "/cluster/connected", false);
    assert!(within(DEADLINE, || get(&web, &route)["stale"].as_str().map(drop)).is_some());
    assert_eq!(web.request("GET", "nodes", "").unwrap().status, 503);
    cluster.start_dcsched();
    wait_for_value(&web, &route, "/stale", ());
    fs::write(cluster.path("go"), "").unwrap();
    // The watcher was there first: as an attached command it would be asked to merge, and the job would hang.
    wait_for_value(&web, "jobs/1/events", "/job/subtasks_done", 4);
    let mut dcrun = cluster.command("dcrun", &["--attach", "1", "-q"]).spawn().unwrap();
    let status = within(DEADLINE, || dcrun.try_wait().unwrap());
    let _ = (dcrun.kill(), dcrun.wait());
    assert!(status.is_some_and(|status| status.success()));
    assert_eq!(fs::read_to_string(cluster.path("merged")).unwrap(), "block\n".repeat(4));
    wait_for_value(&web, "jobs/1/events", "/subtasks/state", json!([4, 4, 4, 4]));
    assert_eq!(get(&web, "jobs/1/timeline?width=20000")["bars"]["kind"], json!([1, 1, 1, 1]));
}

#[test]
fn a_watcher_does_not_keep_a_job_without_its_dcrun_alive() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.kill_dcsched();
    cluster.configure("client_lost = \"1s\"");
    cluster.start_dcsched();
    cluster.spawn("dcd", &["--name", "n1"]);
    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    wait_for_value(&web, "nodes", "/nodes/0/state", "up");
    let (mut dcrun, id) = cluster.start_job("left", 2);
    wait_for_value(&web, &format!("jobs/{id}/events"), "/subtasks/state", json!([1, 1]));
    dcrun.kill().unwrap();
    dcrun.wait().unwrap();
    assert!(within(DEADLINE, || get(&web, &format!("jobs/{id}/events"))["job"]["status"].as_u64()).is_some());
}
