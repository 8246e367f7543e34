//! dcinfo, dcqueue, dccancel and dcctl with a dcsched and two dcds of one user on this host; and reloading
//! dc.toml during a job.

mod family;
mod queues;

use dc_integration::{OneHostCluster, built_path, until, workspace_root};
use nix::sys::signal::{Signal, kill};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

/// The field names in a page's section JSON: the words after `Cm`.
fn names_in_page(page: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(workspace_root().join("man").join(page)).unwrap();
    let lines = text.lines().skip_while(|line| *line != ".Sh JSON").skip(1);
    let lines = lines.take_while(|line| !line.starts_with(".Sh "));
    let macros = lines.filter_map(|line| line.strip_prefix(".Cm "));
    macros.flat_map(str::split_whitespace).filter(|word| word.len() > 1).map(str::to_owned).collect()
}

fn keys(rows: &[Value]) -> BTreeSet<String> {
    rows[0].as_object().unwrap().keys().cloned().collect()
}

#[test]
fn listings_show_current_nodes_jobs_and_subtasks() {
    let cluster = OneHostCluster::start();
    let (mut job, _) = cluster.start_job("first", 6);
    let running = cluster.wait_for_two_ranks("1");
    for row in &running {
        assert!(row["node"].as_str().unwrap().starts_with('n') && row["rank"].is_u64(), "{row}");
        assert!(row["started"].as_str().unwrap().ends_with('Z') && row["cells_done"] == 0, "{row}");
    }
    // The most expensive subtasks start first.
    let cells: BTreeSet<u64> = running.iter().map(|row| row["cells"].as_u64().unwrap()).collect();
    assert_eq!(cells, BTreeSet::from([500, 600]));

    let jobs = cluster.json_rows("dcqueue", &["--me"], "jobs");
    assert_eq!(
        (&jobs[0]["name"], &jobs[0]["state"], &jobs[0]["cells"]),
        (&"first".into(), &"running".into(), &2100.into())
    );
    let (status, out, err) =
        cluster.run_captured("dcqueue", &["-h", "-o", "id,name,state,ranks,cells,subtasks"]);
    assert_eq!((status, out.as_str(), err.as_str()), (0, "1  first  running  2  0/2100  0/6\n", ""));
    // Nodes report their ranks with heartbeats.
    let nodes = until("ranks of nodes", || {
        let nodes = cluster.json_rows("dcinfo", &[], "nodes");
        let sum = |key: &str| nodes.iter().map(|node| node[key].as_u64().unwrap()).sum::<u64>();
        assert_eq!((sum("cores"), sum("cores_used")), (4, 2));
        (sum("ranks") == 2).then_some(nodes)
    });
    let (_, out, _) = cluster.run_captured("dcinfo", &[]);
    assert!(out.starts_with("NAME  STATE  ADDRESS"), "{out}");
    assert!(out.contains("2 nodes: 2 up; 2 of 4 cores used, 2 ranks run"), "{out}");

    let (status, out, err) = cluster.run_captured("dcqueue", &["-s", "77"]);
    assert!(status == 1 && out.ends_with("0 subtasks\n") && err.contains("77"), "{out}{err}");

    // The pages name exactly the fields of the JSON output.
    assert_eq!(names_in_page("dcinfo.1"), &keys(&nodes) | &BTreeSet::from(["nodes".to_owned()]));
    let lists = BTreeSet::from(["jobs".to_owned(), "subtasks".to_owned()]);
    assert_eq!(names_in_page("dcqueue.1"), &(&keys(&jobs) | &keys(&running)) | &lists);

    fs::write(cluster.path("go"), "").unwrap();
    assert!(job.wait().unwrap().success());
    assert!(cluster.json_rows("dcqueue", &[], "jobs").is_empty());
    let ended = cluster.json_rows("dcqueue", &["-t", "all"], "jobs");
    assert_eq!((&ended[0]["state"], &ended[0]["status"]), (&"completed".into(), &0.into()));
    let named = cluster.json_rows("dcqueue", &["-j", "1"], "jobs");
    assert!(ended[0]["uuid"] == named[0]["uuid"] && ended[0]["cells_done"] == 2100, "{ended:?}");
    let done: u64 = cluster
        .json_rows("dcinfo", &[], "nodes")
        .iter()
        .map(|node| node["subtasks_done"].as_u64().unwrap())
        .sum();
    assert_eq!(done, 6);
    assert!(cluster.json_rows("dcqueue", &["-u", "4294967294", "-a"], "jobs").is_empty());
}

#[test]
fn jobs_are_cancelled_and_signalled() {
    let cluster = OneHostCluster::start();
    let (mut one, first) = cluster.start_job("one", 2);
    let (mut two, second) = cluster.start_job("two", 2);
    assert_eq!((first.as_str(), second.as_str()), ("1", "2"));
    cluster.wait_for_two_ranks("1");
    cluster.wait_for_two_ranks("2");
    let (status, out, err) = cluster.run_captured("dccancel", &["99", "1"]);
    assert_eq!((status, out.as_str()), (1, "job 1 is being stopped\n"));
    assert_eq!(err, "dccancel: there is no job 99 in the queue: dcqueue lists them\n");
    assert_eq!(one.wait().unwrap().code(), Some(143));
    let (status, out, err) = cluster.run_captured("dccancel", &["1"]);
    assert_eq!((status, out.as_str()), (1, ""));
    assert_eq!(err, "dccancel: job 1 has ended already, with status 143\n");
    assert_eq!(cluster.json_rows("dcqueue", &["-t", "cancelled"], "jobs").len(), 1);

    // A signal does not cancel the job: this one terminates the ranks, which are then restarted.
    let (status, out, err) = cluster.run_captured("dccancel", &["-s", "USR1", "2"]);
    assert_eq!((status, err.as_str()), (0, ""), "{out}");
    assert!(out.starts_with("signal 10 is sent to job 2 on "), "{out}");
    until("second attempts", || {
        let rows = cluster.json_rows("dcqueue", &["-s", "2", "-t", "computing"], "subtasks");
        (rows.len() == 2 && rows.iter().all(|row| row["attempt"] == 2)).then_some(())
    });
    assert_eq!(cluster.run_captured("dccancel", &["-s", "NONE", "2"]).0, 125);
    assert_eq!(cluster.run_captured("dccancel", &[]).0, 125);
    let (status, _, err) = cluster.run_captured("dccancel", &["-n", "three"]);
    assert_eq!(
        (status, err.as_str()),
        (1, "dccancel: no job matches: nothing was done; dcqueue lists the jobs\n")
    );
    assert_eq!(
        cluster.run_captured("dccancel", &["--me"]),
        (0, "job 2 is being stopped\n".into(), String::new())
    );
    assert_eq!(two.wait().unwrap().code(), Some(143));
}

#[test]
fn nodes_are_drained_and_explained() {
    let cluster = OneHostCluster::start();
    assert_eq!(cluster.run_captured("dcctl", &["drain", "n[1-2],n9"]).0, 1);
    assert_eq!(cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len(), 2, "nothing was changed");
    let drained = cluster.run_captured("dcctl", &["drain", "n[1-2]", "--reason", "a new\u{1b}[2J disk"]);
    assert_eq!(drained, (0, "nothing new starts on n1 n2\n".into(), String::new()));
    let nodes = cluster.json_rows("dcinfo", &["-t", "drained"], "nodes");
    assert_eq!((nodes.len(), &nodes[0]["reason"]), (2, &"a new [2J disk".into()));
    let (mut job, _) = cluster.start_job("waits", 2);
    until("a job that waits", || {
        cluster
            .json_rows("dcqueue", &["-t", "waiting"], "jobs")
            .iter()
            .any(|job| job["reason"] != "")
            .then_some(())
    });
    let (status, out, _) = cluster.run_captured("dcctl", &["explain", "1"]);
    assert!(status == 0 && out.contains("no node is up"), "{out}");
    let (status, out, err) = cluster.run_captured("dcctl", &["explain", "n1", "n9"]);
    assert!(status == 1 && out.contains("n1 is drained") && err.contains("n9 is neither"), "{out}{err}");
    // A reason that is too long is refused with a message.
    let (status, _, err) = cluster.run_captured("dcctl", &["drain", "n1", "-r", &"x".repeat(100_000)]);
    assert_eq!(
        (status, err.as_str()),
        (125, "dcctl: --reason: the text has 100000 bytes; 1000 is the most\n")
    );
    for command in [&["drain"][..], &["forget"], &["explain"]] {
        let (status, _, err) =
            cluster.run_captured("dcctl", &[command, &["x".repeat(100_000).as_str()]].concat());
        assert!(status == 125 && err.contains("give shorter names"), "{command:?}: {err}");
    }
    let (status, _, err) = cluster.run_captured("dcctl", &["forget", "n[1-2]"]);
    assert_eq!(
        (status, err.as_str()),
        (1, "dcctl: n1 is connected: stop its dcd first; nothing was changed\n")
    );
    assert_eq!(
        cluster.run_captured("dcctl", &["resume", "n1"]),
        (0, "jobs are started again on n1\n".into(), String::new())
    );
    fs::write(cluster.path("go"), "").unwrap();
    assert!(job.wait().unwrap().success());
    let (status, out, err) = cluster.run_captured("dcinfo", &["-n", "n2,n3", "-h", "-o", "name,state"]);
    assert_eq!(
        (status, out.as_str(), err.as_str()),
        (1, "n2  drained\n", "dcinfo: no node is called n3: dcinfo lists them\n")
    );
}

#[test]
fn config_is_reloaded_during_a_job() {
    let cluster = OneHostCluster::start();
    let (mut job, _) = cluster.start_job("long", 4);
    cluster.wait_for_two_ranks("1");

    assert_eq!(
        cluster.run_captured("dcctl", &["reload"]),
        (0, "nothing has changed\n".into(), String::new())
    );
    // An invalid dc.toml changes nothing, and is reported with line and column: to the caller and in the log.
    cluster.configure("lease = \"7s\"\nleese = 3");
    let (status, _, err) = cluster.run_captured("dcctl", &["reload"]);
    assert!(status == 125 && err.contains("dc.toml:5:1: "), "{err}");
    kill(cluster.pids()[0], Signal::SIGHUP).unwrap();
    until("the log of it", || {
        (cluster.dcsched_log().contains("dc.toml:5:1: ")
            && cluster.dcsched_log().contains("configuration was not reloaded"))
        .then_some(())
    });
    // With another lease nodes register again, and ranks are not affected. Paths change only at a restart.
    let elsewhere = cluster.path("elsewhere").display().to_string();
    cluster.configure(&format!("lease = \"8s\"\ntokens = \"{elsewhere}\""));
    let changed =
        "changed: scheduler.lease\ntakes effect when dcsched is started again: scheduler.tokens\n".to_owned();
    assert_eq!(cluster.run_captured("dcctl", &["reload"]), (0, changed, String::new()));
    until("both nodes again", || {
        (cluster.dcsched_log().matches("scheduler.lease").count() == 1
            && cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2)
            .then_some(())
    });
    // SIGHUP reloads too, in all daemons; settings that need a restart are reported again.
    cluster.pids().into_iter().for_each(|pid| kill(pid, Signal::SIGHUP).unwrap());
    until("the signal's work", || {
        (cluster
            .dcsched_log()
            .matches("takes effect when dcsched is started again: scheduler.tokens")
            .count()
            == 2)
            .then_some(())
    });
    let rows = cluster.wait_for_two_ranks("1");
    assert!(rows.iter().all(|row| row["attempt"] == 1), "{rows:?}");
    fs::write(cluster.path("go"), "").unwrap();
    assert!(job.wait().unwrap().success());
    let all = cluster.json_rows("dcqueue", &["-s", "1"], "subtasks");
    // Subtasks that ran during the reload are still in their first attempt. A changed lease makes nodes
    // register again: an order sent to a node at that moment is dropped, and repeated as the next attempt.
    let is_right = |row: &Value| row["state"] == "completed" && row["attempt"].as_u64() <= Some(2);
    let of_before = rows.iter().map(|row| &row["subtask"]);
    let is_first = |subtask: &Value| all.iter().any(|row| row["subtask"] == *subtask && row["attempt"] == 1);
    assert!(all.len() == 4 && all.iter().all(is_right), "{all:?}");
    assert!(of_before.into_iter().all(is_first), "{all:?}");
}

#[test]
fn commands_without_scheduler_print_advice() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["dcinfo", "dcqueue"] {
        let mut command = Command::new(built_path(name));
        command.current_dir(dir.path()).env_clear().env("HOME", dir.path());
        let output = command.output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(125), "{text}");
        // The machine may have a dc.toml of its own, but no scheduler runs there.
        assert!(text.starts_with(&format!("{name}: ")) && text.lines().count() == 1, "{text}");
        let output = command.env("DC_SCHED", dir.path().join("socket")).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(125), "{text}");
        assert!(text.contains("socket") && text.lines().count() == 1, "{text}");
    }
}

#[test]
fn plan_notes_when_a_number_is_read_as_cores() {
    let test_dir = dc_integration::TestDir::new();
    test_dir.write("list", "a 9 '12'\nb 5 12 x\n");
    let plan = test_dir.dcrun("--plan --subtasks list true").env("HWLOC_SYNTHETIC", "core:16 pu:1");
    plan.run().assert_status(0).assert_stderr_line(&["subtask b", "5 cells", "12 cores", "1 argument"]);
}
