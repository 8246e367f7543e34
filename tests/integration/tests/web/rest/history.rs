//! The use and the history of jobs, also of those that the scheduler has forgotten.

use super::{get, submit_blocks, wait_for_value};
use dc_integration::http::WebServer;
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::until;
use serde_json::json;
use std::fs;

const SCRIPT: &str = "#!/bin/sh\necho \"$1\"\ndcrun -q -n 1 sh -c 'echo step; until [ -e stop ]; do sleep 0.05; done'\nexit 3\n";

#[test]
fn a_forgotten_job_keeps_map_timeline_script_cause_and_output() {
    let mut cluster = OneHostCluster::start();
    cluster.kill_dcsched();
    cluster.configure("ended_jobs_max = 0");
    cluster.start_dcsched();
    submit_blocks(&cluster, &[]);
    fs::write(cluster.path("go"), "").unwrap();
    fs::write(cluster.path("job.sh"), SCRIPT).unwrap();
    assert_eq!(cluster.run_captured("dcbatch", &["-t", "60", "job.sh", "a b"]).0, 0);

    let live = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    wait_for_value(&live, "jobs/2/steps", "/steps/0/state", "running");
    assert_eq!(wait_for_value(&live, "jobs/3/output", "/files/0/bytes", 5)["files"][0]["path"], "");
    until("a sample", || get(&live, "jobs/2")["used"]["memory_bytes"].as_u64().filter(|bytes| *bytes > 0));
    let node = get(&live, "jobs/2/use")["nodes"][0]["node"].as_str().unwrap().to_owned();
    assert!(get(&live, &format!("nodes/{node}"))["memory_resident_bytes"].as_u64() > Some(0));
    assert!(get(&live, &format!("nodes/{node}/use"))["series"]["unix_ms"][0].is_u64());
    fs::write(cluster.path("stop"), "").unwrap();
    wait_for_value(&live, "jobs", "/total", 0);

    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    assert_eq!([get(&web, "jobs?days=1"), get(&web, "jobs?search=2")].map(|it| it["total"].clone()), [2, 1]);
    let job = get(&web, "jobs/2");
    assert_eq!(
        json!([job["kind"], job["command"], job["requested"]["cores"]]),
        json!(["script", "job.sh 'a b'", 1])
    );
    assert!(job["reason"].as_str().unwrap().contains("status 3"), "{job}");
    assert_eq!(get(&web, "jobs/2/history")["script"], SCRIPT);
    assert_eq!(get(&web, "jobs/2/output/0")["text"], "a b\nstep\n");
    assert!(
        get(&web, "jobs/2/use")["series"]["memory_bytes"].as_array().unwrap().iter().any(|it| it.is_u64())
    );
    assert_eq!(get(&web, "jobs/2/steps")["steps"][0]["state"], "completed");
    assert_eq!(get(&web, "jobs/1/layout")["blocks"].as_array().unwrap().len(), 16);
    let timeline = get(&web, "jobs/1/timeline?width=20000");
    assert_eq!(json!([timeline["bars"]["kind"], timeline["partial"]]), json!([[1, 1, 1, 1], false]));
    for route in ["jobs/9/history", "jobs/2/use?task=1", "jobs/18446744073709551615"] {
        assert_eq!(web.request("GET", route, "").unwrap().status, 404, "{route}");
    }
}

#[test]
fn a_job_is_listed_alike_before_and_after_it_is_forgotten() {
    let mut cluster = OneHostCluster::start();
    let submit = |args: &[&str]| assert_eq!(cluster.run_captured("dcbatch", args).0, 0);
    let web = WebServer::start(&mut cluster.command("dcweb", &[])).unwrap();
    submit(&["--wrap", "[ -e once ] || { touch once; exec sleep 600; }; kill -SEGV $$"]);
    submit(&["-a", "1-3", "-t", "1s", "--wrap", "[ $DC_ARRAY_TASK_ID != 2 ] || exec sleep 600"]);
    until("the first run", || cluster.path("once").exists().then_some(()));
    assert_eq!(cluster.run_captured("dcctl", &["requeue", "1"]).0, 0);
    assert_eq!(cluster.run_captured("dcrun", &["-n", "2", "sh", "-c", "exit $DC_SUBTASK"]).0, 1);
    wait_for_value(&web, "jobs?state=ended", "/total", 3);
    assert_eq!(get(&web, "jobs/2/subtasks?task=2")["subtasks"][0]["ran_ms"], 1000.0);

    let list = |web: &WebServer| {
        let mut jobs = get(web, "jobs?days=1&sort=id")["jobs"].clone();
        // The scheduler counts the nodes that a job still has, and takes the date of submission from another clock.
        for job in jobs.as_array_mut().unwrap() {
            (job["nodes"], job["submitted_unix_ms"]) = (json!(0), json!(0));
        }
        jobs
    };
    let known = list(&web);
    assert_eq!(
        json!([known[0]["restarts"], known[1]["subtasks_done"], known[1]["limit_ms"]]),
        json!([1, 2, 1000])
    );
    assert!(known[0]["reason"].as_str().unwrap().contains("signal 11"), "{known}");
    cluster.kill_dcsched();
    cluster.configure("ended_jobs_max = 0");
    cluster.start_dcsched();
    wait_for_value(&web, "jobs", "/counts", json!({}));
    assert_eq!(list(&web), known);
}
