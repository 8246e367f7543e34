//! dcinfo, dcqueue, dccancel and dcctl with a dcsched and two dcds of one user on this host; and reloading
//! dc.toml during a job.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

mod queues;

use dc_integration::{Small, built, root, until};
use nix::sys::signal::{Signal, kill};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

/// The field names in a page's section JSON: the words after `Cm`.
fn names_in_page(page: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join("man").join(page)).unwrap();
    let lines = text.lines().skip_while(|line| *line != ".Sh JSON").skip(1);
    let lines = lines.take_while(|line| !line.starts_with(".Sh "));
    let macros = lines.filter_map(|line| line.strip_prefix(".Cm "));
    macros.flat_map(str::split_whitespace).filter(|word| word.len() > 1).map(str::to_owned).collect()
}

fn keys(rows: &[Value]) -> BTreeSet<String> {
    rows[0].as_object().unwrap().keys().cloned().collect()
}

#[test]
fn nodes_jobs_and_subtasks_as_they_are() {
    let small = Small::start();
    let (mut job, _) = small.job("first", 6);
    let running = small.two_compute("1");
    for row in &running {
        assert!(row["node"].as_str().unwrap().starts_with('n') && row["rank"].is_u64(), "{row}");
        assert!(row["started"].as_str().unwrap().ends_with('Z') && row["cells_done"] == 0, "{row}");
    }
    // The most expensive subtasks start first.
    let cells: BTreeSet<u64> = running.iter().map(|row| row["cells"].as_u64().unwrap()).collect();
    assert_eq!(cells, BTreeSet::from([500, 600]));

    let jobs = small.rows("dcqueue", &["--me"], "jobs");
    assert_eq!(
        (&jobs[0]["name"], &jobs[0]["state"], &jobs[0]["cells"]),
        (&"first".into(), &"running".into(), &2100.into())
    );
    let (status, out, err) = small.said("dcqueue", &["-h", "-o", "id,name,state,ranks,cells,subtasks"]);
    assert_eq!((status, out.as_str(), err.as_str()), (0, "1  first  running  2  0/2100  0/6\n", ""));
    // Nodes report their ranks with heartbeats.
    let nodes = until("ranks of nodes", || {
        let nodes = small.rows("dcinfo", &[], "nodes");
        let sum = |key: &str| nodes.iter().map(|node| node[key].as_u64().unwrap()).sum::<u64>();
        assert_eq!((sum("cores"), sum("cores_used")), (4, 2));
        (sum("ranks") == 2).then_some(nodes)
    });
    let (_, out, _) = small.said("dcinfo", &[]);
    assert!(out.starts_with("NAME  STATE  ADDRESS"), "{out}");
    assert!(out.contains("2 nodes: 2 up; 2 of 4 cores used, 2 ranks run"), "{out}");

    let (status, out, err) = small.said("dcqueue", &["-s", "77"]);
    assert!(status == 1 && out.ends_with("0 subtasks\n") && err.contains("77"), "{out}{err}");

    // The pages name exactly the fields of the JSON output.
    assert_eq!(names_in_page("dcinfo.1"), &keys(&nodes) | &BTreeSet::from(["nodes".to_owned()]));
    let lists = BTreeSet::from(["jobs".to_owned(), "subtasks".to_owned()]);
    assert_eq!(names_in_page("dcqueue.1"), &(&keys(&jobs) | &keys(&running)) | &lists);

    fs::write(small.path("go"), "").unwrap();
    assert!(job.wait().unwrap().success());
    assert!(small.rows("dcqueue", &[], "jobs").is_empty());
    let ended = small.rows("dcqueue", &["-t", "all"], "jobs");
    assert_eq!((&ended[0]["state"], &ended[0]["status"]), (&"completed".into(), &0.into()));
    assert!(
        ended == small.rows("dcqueue", &["-j", "1"], "jobs") && ended[0]["cells_done"] == 2100,
        "{ended:?}"
    );
    let done: u64 =
        small.rows("dcinfo", &[], "nodes").iter().map(|node| node["subtasks_done"].as_u64().unwrap()).sum();
    assert_eq!(done, 6);
    assert!(small.rows("dcqueue", &["-u", "4294967294", "-a"], "jobs").is_empty());
}

#[test]
fn jobs_are_cancelled_and_signalled() {
    let small = Small::start();
    let (mut one, first) = small.job("one", 2);
    let (mut two, second) = small.job("two", 2);
    assert_eq!((first.as_str(), second.as_str()), ("1", "2"));
    small.two_compute("1");
    small.two_compute("2");
    let (status, out, err) = small.said("dccancel", &["99", "1"]);
    assert_eq!((status, out.as_str()), (1, "job 1 is being stopped\n"));
    assert_eq!(err, "dccancel: there is no job 99\n");
    assert_eq!(one.wait().unwrap().code(), Some(143));
    let (status, out, err) = small.said("dccancel", &["1"]);
    assert_eq!((status, out.as_str()), (1, ""));
    assert_eq!(err, "dccancel: job 1 has ended already, with status 143\n");
    assert_eq!(small.rows("dcqueue", &["-t", "cancelled"], "jobs").len(), 1);

    // A signal does not cancel the job: this one terminates the ranks, which are then restarted.
    let (status, out, err) = small.said("dccancel", &["-s", "USR1", "2"]);
    assert_eq!((status, err.as_str()), (0, ""), "{out}");
    assert!(out.starts_with("signal 10 is sent to job 2 on "), "{out}");
    until("second attempts", || {
        let rows = small.rows("dcqueue", &["-s", "2", "-t", "computing"], "subtasks");
        (rows.len() == 2 && rows.iter().all(|row| row["attempt"] == 2)).then_some(())
    });
    assert_eq!(small.said("dccancel", &["-s", "NONE", "2"]).0, 125);
    assert_eq!(small.said("dccancel", &[]).0, 125);
    let (status, _, err) = small.said("dccancel", &["-n", "three"]);
    assert_eq!((status, err.as_str()), (1, "dccancel: no job matches: nothing was done\n"));
    assert_eq!(small.said("dccancel", &["--me"]), (0, "job 2 is being stopped\n".into(), String::new()));
    assert_eq!(two.wait().unwrap().code(), Some(143));
}

#[test]
fn nodes_are_drained_and_explained() {
    let small = Small::start();
    assert_eq!(small.said("dcctl", &["drain", "n[1-2],n9"]).0, 1);
    assert_eq!(small.rows("dcinfo", &["-t", "up"], "nodes").len(), 2, "nothing was changed");
    let drained = small.said("dcctl", &["drain", "n[1-2]", "--reason", "a new\u{1b}[2J disk"]);
    assert_eq!(drained, (0, "nothing new starts on n1 n2\n".into(), String::new()));
    let nodes = small.rows("dcinfo", &["-t", "drained"], "nodes");
    assert_eq!((nodes.len(), &nodes[0]["reason"]), (2, &"a new [2J disk".into()));
    let (mut job, _) = small.job("waits", 2);
    until("a job that waits", || {
        small.rows("dcqueue", &["-t", "waiting"], "jobs").iter().any(|job| job["reason"] != "").then_some(())
    });
    let (status, out, _) = small.said("dcctl", &["explain", "1"]);
    assert!(status == 0 && out.contains("no node is up"), "{out}");
    let (status, out, err) = small.said("dcctl", &["explain", "n1", "n9"]);
    assert!(status == 1 && out.contains("n1 is drained") && err.contains("n9 is neither"), "{out}{err}");
    // A reason that is too long is refused with a message.
    let (status, _, err) = small.said("dcctl", &["drain", "n1", "-r", &"x".repeat(100_000)]);
    assert_eq!(
        (status, err.as_str()),
        (125, "dcctl: --reason: the text has 100000 bytes; 1000 is the most\n")
    );
    for command in [&["drain"][..], &["forget"], &["explain"]] {
        let (status, _, err) = small.said("dcctl", &[command, &["x".repeat(100_000).as_str()]].concat());
        assert!(status == 125 && err.contains("give shorter names"), "{command:?}: {err}");
    }
    let (status, _, err) = small.said("dcctl", &["forget", "n[1-2]"]);
    assert_eq!(
        (status, err.as_str()),
        (1, "dcctl: n1 is connected: stop its dcd first; nothing was changed\n")
    );
    assert_eq!(
        small.said("dcctl", &["resume", "n1"]),
        (0, "jobs are started again on n1\n".into(), String::new())
    );
    fs::write(small.path("go"), "").unwrap();
    assert!(job.wait().unwrap().success());
    let (status, out, err) = small.said("dcinfo", &["-n", "n2,n3", "-h", "-o", "name,state"]);
    assert_eq!((status, out.as_str(), err.as_str()), (1, "n2  drained\n", "dcinfo: no node is called n3\n"));
}

#[test]
fn dc_toml_is_read_again_in_the_middle_of_a_job() {
    let small = Small::start();
    let (mut job, _) = small.job("long", 4);
    small.two_compute("1");

    assert_eq!(small.said("dcctl", &["reload"]), (0, "nothing has changed\n".into(), String::new()));
    // An invalid dc.toml changes nothing, and is reported with line and column: to the caller and in the log.
    small.configure("lease = \"7s\"\nleese = 3");
    let (status, _, err) = small.said("dcctl", &["reload"]);
    assert!(status == 125 && err.contains("dc.toml:5:1: "), "{err}");
    kill(small.pids()[0], Signal::SIGHUP).unwrap();
    until("the log of it", || {
        (small.log().contains("dc.toml:5:1: ") && small.log().contains("configuration was not reloaded"))
            .then_some(())
    });
    // With another lease nodes register again, and ranks are not affected. Paths change only at a restart.
    let elsewhere = small.path("elsewhere").display().to_string();
    small.configure(&format!("lease = \"8s\"\ntokens = \"{elsewhere}\""));
    let changed =
        "changed: scheduler.lease\ntakes effect when dcsched is started again: scheduler.tokens\n".to_owned();
    assert_eq!(small.said("dcctl", &["reload"]), (0, changed, String::new()));
    until("both nodes again", || {
        (small.log().matches("scheduler.lease").count() == 1
            && small.rows("dcinfo", &["-t", "up"], "nodes").len() == 2)
            .then_some(())
    });
    // SIGHUP reloads too, in all daemons; settings that need a restart are reported again.
    small.pids().into_iter().for_each(|pid| kill(pid, Signal::SIGHUP).unwrap());
    until("the signal's work", || {
        (small.log().matches("takes effect when dcsched is started again: scheduler.tokens").count() == 2)
            .then_some(())
    });
    let rows = small.two_compute("1");
    assert!(rows.iter().all(|row| row["attempt"] == 1), "{rows:?}");
    fs::write(small.path("go"), "").unwrap();
    assert!(job.wait().unwrap().success());
    let all = small.rows("dcqueue", &["-s", "1"], "subtasks");
    // Subtasks that ran during the reload are still in their first attempt. A changed lease makes nodes
    // register again: an order sent to a node at that moment is dropped, and repeated as the next attempt.
    let is_right = |row: &Value| row["state"] == "completed" && row["attempt"].as_u64() <= Some(2);
    let of_before = rows.iter().map(|row| &row["subtask"]);
    let is_first = |subtask: &Value| all.iter().any(|row| row["subtask"] == *subtask && row["attempt"] == 1);
    assert!(all.len() == 4 && all.iter().all(is_right), "{all:?}");
    assert!(of_before.into_iter().all(is_first), "{all:?}");
}

#[test]
fn without_a_scheduler_it_is_said_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["dcinfo", "dcqueue"] {
        let mut command = Command::new(built(name));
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
fn a_plan_says_that_a_number_was_taken_for_cores() {
    let place = dc_integration::Scratch::new();
    place.write("list", "a 9 '12'\nb 5 12 x\n");
    let plan = place.dcrun("--plan --subtasks list true").env("HWLOC_SYNTHETIC", "core:16 pu:1");
    plan.run().ends_with(0).says_in_a_line(&["subtask b", "5 cells", "12 cores", "1 argument"]);
}
