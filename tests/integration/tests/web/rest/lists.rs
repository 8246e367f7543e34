//! Paging, sorting, and the tasks of arrays.

use super::{get, wait_for_value};
use dc_integration::http::WebServer;
use dc_integration::one_host_cluster::OneHostCluster;
use serde_json::{Value, json};

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[test]
fn pages_skip_no_job_while_others_end() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.spawn("dcd", &["--name", "n1"]);
    let web = WebServer::start(&mut cluster.command("dcweb", &["--allow-submit"])).unwrap();
    wait_for_value(&web, "nodes?sort=load", "/nodes/0/state", "up");
    for name in ["b10", "b9", "c", "a", "e", "d"] {
        let body = json!({"script": "#!/bin/sh\n#DC -t 5\n#PBS -l nodes=1\ntrue\n", "options": ["-H", "-J", name, "--array=1"]});
        let answer = web.request("POST", "jobs", &body.to_string()).unwrap().json();
        assert!(answer["warnings"].to_string().contains("#PBS"), "{answer}");
    }
    let names = |route| column(&get(&web, route)["jobs"], "name");
    assert_eq!(names("jobs?sort=name"), json!(["a", "b9", "b10", "c", "d", "e"]));
    assert_eq!(names("jobs?sort=id&descending=true&limit=2"), json!(["d", "e"]));

    let cancel = |id: u32| {
        assert_eq!(web.request("POST", &format!("jobs/{id}/cancel"), "").unwrap().status, 200);
        wait_for_value(&web, "jobs?state=ended", "/total", id);
    };
    let first = get(&web, "jobs?limit=2");
    cancel(1);
    assert_eq!(names("jobs?limit=2&offset=2"), json!(["c", "a"]));
    cancel(2);
    let again = format!("jobs?limit=4&offset=1&listing={}", first["listing"].as_str().unwrap());
    assert_eq!(
        column(&get(&web, &again)["jobs"], "state"),
        json!(["cancelled", "waiting", "waiting", "waiting"])
    );
    for (route, status) in [("jobs?listing=0", 404), ("jobs?sort=colour", 400), ("nodes?sort=colour", 400)] {
        assert_eq!(web.request("GET", route, "").unwrap().status, status, "{route}");
    }
}

#[test]
fn array_tasks_are_selected_by_their_indices() {
    let cluster = OneHostCluster::start();
    let script = r"printf '\377 %s' $DC_ARRAY_TASK_ID; case $DC_ARRAY_TASK_ID in 20) exit 3;; 30) exec sleep 600;; esac";
    assert_eq!(cluster.run_captured("dcbatch", &["--array=10-30:10", "--wrap", script]).0, 0);
    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    let failed = wait_for_value(&web, "jobs/1/subtasks?task=20", "/subtasks/0/cause", "exit status 3");
    assert_eq!(
        (&failed["total"], &failed["subtasks"][0]["subtask"], &failed["subtasks"][0]["task"]),
        (&json!(1), &json!(1), &json!(20))
    );
    assert_eq!(get(&web, "jobs/1/layout")["tasks"], json!([10, 20, 30]));
    let files = wait_for_value(&web, "jobs/1/output?task=1,30", "/files/0/bytes", 4)["files"].clone();
    assert_eq!((column(&files, "task"), column(&files, "index")), (json!([30]), json!([4])));
    assert_eq!(web.request("GET", "jobs/1/output/4/raw", "").unwrap().body, b"\xff 30");

    for (route, body) in [
        ("jobs/1/hold?task=30", ""),
        ("jobs/1/release?task=30", ""),
        ("jobs/1/requeue?task=30", ""),
        ("jobs/1/rerun?task=30", ""),
        ("jobs/1/signal?task=30", r#"{"signal": "KILL"}"#),
        ("jobs/1/requeue", r#"{"task": "30"}"#),
        ("jobs/1/cancel", r#"{"task": "30"}"#),
    ] {
        assert_eq!(web.request("POST", route, body).unwrap().status, 400, "{route}");
    }
    for (route, status) in
        [("jobs/1/cancel?task=", 400), ("jobs/1/cancel?tasks=30", 400), ("jobs/1/cancel?task=30", 200)]
    {
        assert_eq!(web.request("POST", route, "").unwrap().status, status, "{route}");
    }
    assert_eq!(wait_for_value(&web, "jobs/1", "/state", "cancelled")["kind"], "array");

    assert_eq!(
        [get(&web, "jobs?search=1_20"), get(&web, "jobs?search=1_21")].map(|it| it["total"].clone()),
        [1, 0]
    );
    for (route, hint) in [("jobs/1_20", "jobs/1/history?task=20"), ("jobs/1.0", "jobs?search=1.0")] {
        assert!(web.request("GET", route, "").unwrap().json().to_string().contains(hint), "{route}");
    }
}

#[test]
fn jobs_are_sorted_by_the_figures_that_they_show() {
    let cluster = OneHostCluster::start();
    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    let large = "x=$(head -c 30000000 /dev/zero | tr '\\0' x)";
    for job in [["-n2", "-Jwide", "true"], ["-n1", "-Jlarge", large], ["--local", "-Jlocal", "true"]] {
        assert_eq!(cluster.run_captured("dcrun", &[job[0], job[1], "sh", "-c", job[2]]).0, 0);
    }
    assert_eq!(cluster.run_captured("dcbatch", &["-H", "-n3", "-Jheld", "--wrap", "true"]).0, 0);
    let names = |query: &str| column(&get(&web, &format!("jobs?descending=true&{query}"))["jobs"], "name");
    assert_eq!(names("source=cluster&sort=cores"), json!(["held", "wide", "large"]));
    assert_eq!(names("sort=peak_bytes")[0], "large");
    let submitted = column(&get(&web, "jobs?sort=submitted_unix_ms")["jobs"], "submitted_unix_ms");
    assert!(submitted.as_array().unwrap().iter().map(|ms| ms.as_u64().unwrap()).is_sorted(), "{submitted}");
}
