//! Batch scripts in a cluster of one user: two nodes with two cores each.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

use dc_integration::small::Small;
use dc_integration::{Ask, Terminal, built, until};
use serde_json::Value;
use std::fs;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};

/// Waits until a job has ended; returns its row.
fn ended(small: &Small, id: &str) -> Value {
    until("the end of a job", || {
        let rows = small.rows("dcqueue", &["-a", "-j", id], "jobs");
        rows.into_iter().find(|row| !row["status"].is_null())
    })
}

/// Submits a job with dcbatch, and returns its id.
fn submit(small: &Small, args: &[&str]) -> String {
    let (status, out, err) = small.said("dcbatch", &[&["--parsable"], args].concat());
    assert_eq!((status, err.as_str()), (0, ""), "{out}");
    out.trim().to_owned()
}

#[test]
fn a_script_runs_once_with_cores_for_its_dcruns() {
    let small = Small::start();
    let dcrun = built("dcrun").display().to_string();
    let text = format!(
        "#!/bin/bash\n#SBATCH -n 4 --nice=5\n#DC -J from-script -c 1\n\
         echo \"$1 $DC_NTASKS ${{DC_ALLOCATION:-none}} $GIVEN $PWD\"\n\
         cd /\n\
         {dcrun} -q -n 4 -- sh -c 'echo $DC_RANK of $DC_NNODES ${{DC_ALLOCATION:-none}}' | sort\n\
         for i in 1 2; do {dcrun} -q -n 2 -- sh -c 'echo both' & done; wait\n\
         exit 3\n"
    );
    fs::write(small.path("job.sh"), text).unwrap();
    let mut command = small.command("dcbatch", &["-J", "named", "job.sh", "first word"]);
    let done = command.env("GIVEN", "given").output().unwrap();
    fs::write(small.path("job.sh"), "changed").unwrap();
    let (out, err) = (String::from_utf8(done.stdout).unwrap(), String::from_utf8(done.stderr).unwrap());
    assert_eq!(out, "Submitted batch job 1\n", "{err}");
    assert_eq!(err, "dcbatch: job.sh: ignored, dc has no such options: --nice=5\n");
    let row = ended(&small, "1");
    let said = fs::read_to_string(small.path("dc-1.out")).unwrap();
    let here = small.path("").canonicalize().unwrap().display().to_string();
    let first = format!("first word 4 1 given {}\n", here.trim_end_matches('/'));
    let ranks = (0..4).map(|rank| format!("{rank} of 2 none\n")).collect::<String>();
    assert_eq!(said, format!("{first}{ranks}{}", "both\n".repeat(4)));
    assert_eq!((&row["status"], &row["name"]), (&3.into(), &"named".into()), "{row}");
    until("free cores", || {
        let nodes = small.rows("dcinfo", &[], "nodes");
        nodes.iter().all(|node| node["cores_used"] == 0).then_some(())
    });
}

#[test]
fn a_dcrun_in_a_task_of_several_nodes_has_its_nodes_and_ends_with_it() {
    let mut small = Small::start();
    ["n3", "n4"].into_iter().for_each(|name| small.spawn("dcd", &["--name", name]));
    until("four nodes", || (small.rows("dcinfo", &["-t", "up"], "nodes").len() == 4).then_some(()));
    let dcrun = built("dcrun").display().to_string();
    let text = format!(
        "task=$DC_ARRAY_TASK_ID
         {dcrun} -q -N 3 -n 3 true 2>refused.$task
         {dcrun} -q --detach -J left$task -- sleep 600
         until [ -e end.$task ]; do sleep 0.05; done"
    );
    let array = submit(&small, &["-N", "2", "-n", "2", "-a", "1-3%2", "--wrap", &text]);
    let [first, second] = ["left1", "left2"].map(|name| {
        until("the job of a task", || {
            let rows = small.rows("dcqueue", &["-t", "running"], "jobs");
            rows.iter().find(|row| row["name"] == name).map(|row| row["id"].to_string())
        })
    });
    assert!(fs::read_to_string(small.path("refused.1")).unwrap().contains("there are 2 nodes for this job"));
    // The third task needs other nodes, which must not be reserved for the second.
    assert_eq!(small.said("dcctl", &["drain", "n4"]).0, 0);
    ["end.1", "end.3"].into_iter().for_each(|name| fs::write(small.path(name), "").unwrap());
    assert_eq!(ended(&small, &first)["status"], 137);
    assert_eq!(small.rows("dcqueue", &["-j", &second], "jobs")[0]["state"], "running");
    fs::write(small.path("end.2"), "").unwrap();
    assert_eq!(ended(&small, &array)["status"], 0);
    let books = small.rows("dcacct", &["-j", &array], "jobs");
    let lists =
        ["1", "2"].map(|task| books.iter().find(|row| row["tasks"] == task).map(|row| &row["nodelist"]));
    assert_eq!(lists, [Some(&"n1,n3".into()), Some(&"n2,n4".into())], "{books:?}");
}

#[test]
fn cancelling_a_script_ends_all_that_runs_in_it() {
    let small = Small::start();
    let dcrun = built("dcrun").display().to_string();
    let inside = format!("{dcrun} -q -n 2 -- sh -c 'while [ ! -e go ]; do sleep 0.05; done'");
    let script = submit(&small, &["--exclusive", "-o", "out.%j", "--wrap", &inside]);
    let job = until("the job in it", || {
        let rows = small.rows("dcqueue", &["-t", "running"], "jobs");
        rows.iter().map(|row| row["id"].to_string()).find(|id| *id != script)
    });
    let waiting = submit(&small, &["-N", "2", "--wrap", "echo here"]);
    assert_eq!(small.rows("dcqueue", &["-j", &waiting], "jobs")[0]["state"], "waiting");
    assert_eq!(small.said("dccancel", &[&script]).0, 0);
    assert_eq!(ended(&small, &script)["status"], 143);
    assert_eq!(ended(&small, &job)["status"], 143);
    assert_eq!(ended(&small, &waiting)["status"], 0);
    assert_eq!(fs::read_to_string(small.path(&format!("dc-{waiting}.out"))).unwrap(), "here\n");
}

#[test]
fn waiting_for_a_script_gives_its_status() {
    let small = Small::start();
    let (status, out, err) = small.said("dcbatch", &["-W", "-o", "out", "--wrap", "echo in; exit 7"]);
    assert_eq!((status, out.as_str(), err.as_str()), (7, "Submitted batch job 1\n", ""));
    assert_eq!(fs::read_to_string(small.path("out")).unwrap(), "in\n");
    let (status, out, _) = small.said("dcbatch", &["--test-only", "-n", "4", "--wrap", "true"]);
    assert_eq!((status, out.as_str()), (0, "4 tasks would get 2 nodes with 2 cores each\n"));
    assert_eq!(small.rows("dcqueue", &["-a"], "jobs").len(), 1);
}

#[test]
fn what_cannot_run_is_refused_at_once() {
    let small = Small::start();
    fs::write(small.path("data"), "1 2 3\n").unwrap();
    fs::write(small.path("long"), format!("#!/bin/sh\n#{}\n", "x".repeat(200_000))).unwrap();
    for (args, wanted, status) in [
        (&["none.sh"][..], "none.sh", 127),
        (&["data"], "#!/bin/bash", 125),
        (&["--nonsense", "data"], "--nonsense", 125),
        (&["long"], "bytes", 125),
        (&["-n", "5", "--wrap", "true"], "5 tasks", 125),
        (&["-o", "%q", "--wrap", "true"], "%q", 125),
        (&["-w", "n9", "--wrap", "true"], "n9", 125),
        (&["-d", "afterok:9", "--wrap", "true"], "there is no job 9", 125),
        (&["-a", "5-1", "--wrap", "true"], "-a 5-1: wanted", 125),
        (&["-a", "0-4000000000", "--wrap", "true"], "at most", 125),
        (&["-a", "@none", "--wrap", "true"], "-a @none: ", 125),
        (&["-d", "afterok", "--wrap", "true"], "afterok:ID", 125),
    ] {
        let (is, out, err) = small.said("dcbatch", args);
        assert_eq!((is, out.as_str(), err.lines().count()), (status, "", 1), "{args:?}: {err}");
        assert!(err.starts_with("dcbatch: ") && err.contains(wanted), "{args:?}: {err}");
    }
    assert!(small.rows("dcqueue", &["-a"], "jobs").is_empty());
}

#[test]
fn a_job_begins_after_others_or_says_why_not() {
    let mut small = Small::start();
    let first =
        submit(&small, &["--wrap", "while [ ! -e go ]; do sleep 0.05; done; echo first >>all; exit 3"]);
    let any =
        submit(&small, &["-J", "same", "-d", &format!("afterany:{first}"), "--wrap", "echo second >>all"]);
    let same = submit(&small, &["-J", "same", "-d", "singleton", "--wrap", "echo third >>all"]);
    let after = format!("afterok:{same},afternotok:{first}");
    let (status, dcrun, err) =
        small.said("dcrun", &["-q", "--detach", "-d", &after, "sh", "-c", "echo fourth >>all"]);
    assert_eq!((status, err.as_str()), (0, ""));
    let never = submit(&small, &["-d", &format!("afterok:{first}"), "--wrap", "echo never >>all"]);
    let reason = |id: &str| small.rows("dcqueue", &["-a", "-j", id], "jobs")[0]["reason"].clone();
    assert_eq!(reason(&never), format!("waits for job {first} (afterok:{first})"));
    assert_eq!(reason(&same), format!("waits for job {any}, which has the same name (singleton)"));
    small.kill_dcsched();
    fs::write(small.path("go"), "").unwrap();
    small.start_dcsched();
    assert_eq!(ended(&small, dcrun.trim())["status"], 0);
    assert_eq!(fs::read_to_string(small.path("all")).unwrap(), "first\nsecond\nthird\nfourth\n");
    let row = ended(&small, &never);
    let why = format!("dependency afterok:{first} cannot be met: job {first} has ended with status 3");
    assert_eq!(
        (&row["status"], &row["state"], &row["reason"]),
        (&125.into(), &"failed".into(), &why.clone().into())
    );
    let (_, explained, _) = small.said("dcctl", &["explain", &never]);
    assert!(explained.contains(&why), "{explained}");
}

/// A line for scripts: waits until the test creates the file `go`.
const UNTIL_GO: &str = "while [ ! -e go ]; do sleep 0.05; done";

fn has_text(small: &Small, file: &str, wanted: &str) {
    until(wanted, || fs::read_to_string(small.path(file)).ok().filter(|text| text == wanted));
}

#[test]
fn jobs_are_held_changed_and_requeued() {
    let mut small = Small::start();
    let dcctl = |small: &Small, line: &str| small.said("dcctl", &line.split(' ').collect::<Vec<_>>());
    let reason = |small: &Small| small.rows("dcqueue", &["-j", "1"], "jobs")[0]["reason"].to_string();
    let script = format!("echo $DC_JOB_NAME $DC_ATTEMPT >>runs; {UNTIL_GO}");
    submit(&small, &["-H", "--begin", "now+1hour", "-n", "4", "--wrap", &script]);
    assert!(reason(&small).contains("held: dcctl release 1"));
    assert_eq!(dcctl(&small, "update 1 name=ocean time=1h").1, "job 1 is changed\n");
    assert_eq!(dcctl(&small, "release 1 9").0, 1);
    assert_eq!(dcctl(&small, "update 1 colour=red").0, 125);
    small.kill_dcsched();
    small.start_dcsched();
    assert!(reason(&small).contains("held"));
    assert_eq!(dcctl(&small, "release 1").1, "job 1 is released\n");
    assert!(reason(&small).contains("--begin"));
    assert_eq!(dcctl(&small, "update 1 begin=now").0, 0);
    has_text(&small, "runs", "ocean 1\n");
    assert!(dcctl(&small, "update 1 name=sea").2.contains("runs already"));
    assert_eq!(dcctl(&small, "requeue --hold 1").0, 0);
    submit(&small, &["-W", "-n", "4", "--wrap", "echo other >>runs; touch go"]);
    assert_eq!(dcctl(&small, "release 1").0, 0);
    assert_eq!(ended(&small, "1")["status"], 0);
    has_text(&small, "runs", "ocean 1\nother\nocean 2\n");
}

#[test]
fn an_array_runs_each_task_with_its_index_and_its_file() {
    let small = Small::start();
    let script = "#!/bin/bash\n#SBATCH --array=20261224,2-6:2\ncd $SLURM_SUBMIT_DIR\n\
        echo $SLURM_ARRAY_JOB_ID $SLURM_ARRAY_TASK_ID $DC_ARRAY_TASK_COUNT $DC_ARRAY_TASK_MIN $DC_ARRAY_TASK_MAX\n\
        dcrun -q -n 1 printenv DC_ARRAY_TASK_ID\n[ $DC_ARRAY_TASK_ID != 4 ] || exit 3\n";
    fs::write(small.path("job.sh"), script).unwrap();
    let (status, _, err) = small.said("dcbatch", &["-W", "job.sh"]);
    assert!(status == 3 && err.starts_with("dcbatch: job 1 has failed: task 4 on n"), "{status} {err}");
    for task in [2, 4, 6, 20_261_224] {
        has_text(&small, &format!("dc-1_{task}.out"), &format!("1 {task} 4 2 20261224\n{task}\n"));
    }
    fs::write(small.path("lines"), "a  b\r\n\r\n$(exit) '\r\n").unwrap();
    submit(&small, &["-W", "-a", "@lines", "-o", "%A.%3a", "--wrap", "echo \"$DC_ARRAY_LINE\""]);
    has_text(&small, "2.001", "a  b\n");
    has_text(&small, "2.003", "$(exit) '\n");
    // Tasks on several nodes.
    let nodes = "dcrun -q -n 4 printenv DC_NODEID | sort -u";
    submit(&small, &["-W", "-a", "1-2%2", "-n", "4", "-o", "all", "--wrap", nodes]);
    has_text(&small, "all", "0\n1\n0\n1\n");
    // The second task starts after the time limit of the first.
    let late = format!("[ $DC_ARRAY_TASK_ID = 2 ] || {UNTIL_GO}; echo done");
    assert_eq!(
        small.said("dcbatch", &["-W", "-a", "1-2%1", "-t", "1s", "-o", "late%a", "--wrap", &late]).0,
        124
    );
    has_text(&small, "late2", "done\n");
    for jobs in ["node-n1/jobs", "node-n2/jobs"] {
        until("the removal of the script", || {
            (fs::read_dir(small.path(jobs)).unwrap().count() == 0).then_some(())
        });
    }
}

#[test]
fn tasks_keep_their_limit_and_are_cancelled_singly() {
    let mut small = Small::start();
    submit(&small, &["-a", "10-40000%2", "--wrap", &format!("{UNTIL_GO}; echo $DC_ARRAY_TASK_ID >>done")]);
    let after = submit(&small, &["-d", "afternotok:1", "--wrap", "sort -n done"]);
    let running =
        |small: &Small| small.two_compute("1").iter().map(|row| row["subtask"].clone()).collect::<Vec<_>>();
    assert_eq!(running(&small), [10, 11]);
    let waits = small.command("dcbatch", &["-W", "-d", "afterok:1", "--wrap", "true"]).spawn();
    assert_eq!(small.said("dccancel", &["1_[10,12-39998]"]).1, "39988 tasks of job 1 are cancelled\n");
    assert_eq!(running(&small), [11, 39_999]);
    small.kill_dcsched();
    small.start_dcsched();
    for (task, why) in [("1_10", "no such task"), ("1_9", "no such task"), ("2_0", "not an array")] {
        let (status, _, err) = small.said("dccancel", &[task]);
        assert!(status == 1 && err.contains(why), "{task}: {err}");
    }
    fs::write(small.path("go"), "").unwrap();
    has_text(&small, &format!("dc-{after}.out"), "11\n39999\n40000\n");
    assert_eq!(waits.unwrap().wait().unwrap().code(), Some(125));
}

/// Forwards a connection to the scheduler. If `loses`, closes it instead of delivering the reply to a submission.
fn forward(socket: &std::path::Path, mut client: &UnixStream, loses: bool) {
    const ACCEPTED: u8 = 0x60;
    let mut scheduler = &UnixStream::connect(socket).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || io::copy(&mut client, &mut scheduler));
        loop {
            let mut length = [0; 4];
            scheduler.read_exact(&mut length).unwrap();
            let mut frame = vec![0; u32::from_le_bytes(length) as usize];
            scheduler.read_exact(&mut frame).unwrap();
            if frame[0] != ACCEPTED || !loses {
                client.write_all(&[&length[..], &frame].concat()).unwrap();
            }
            if frame[0] == ACCEPTED {
                break;
            }
        }
        if loses {
            client.shutdown(Shutdown::Both).unwrap();
        }
    });
}

#[test]
fn a_repeated_submission_is_one_job() {
    let small = Small::without_nodes();
    let (path, socket) = (small.path("lossy"), small.path("socket"));
    let listener = UnixListener::bind(&path).unwrap();
    let proxy = std::thread::spawn(move || {
        for loses in [true, true, false] {
            let (client, _) = listener.accept().unwrap();
            forward(&socket, &client, loses);
        }
    });
    assert_eq!(submit(&small, &["--sched", path.to_str().unwrap(), "--wrap", "true"]), "1");
    proxy.join().unwrap();
    let once = ["monday", "tuesday", "monday"].map(|key| submit(&small, &["--once", key, "--wrap", "true"]));
    assert_eq!(once, ["2", "3", "2"]);
    assert_eq!(small.rows("dcqueue", &["-a"], "jobs").len(), 3);
}

#[test]
fn a_shell_on_a_node_has_a_terminal() {
    let small = Small::start();
    for place in ["-w n2", "--local"] {
        let line = format!(
            "tty >tty; mode=$(stty -g); \"$0\" --pty {place} bash --norc; echo \"status $?\"; [ $(stty -g) = $mode ]"
        );
        let mut ask = Ask::new("sh");
        ask.command.args(["-c", &line]).arg(built("dcrun")).current_dir(small.path(""));
        ask.command.env("DC_CONFIG", small.path("dc.toml")).env("HOME", small.path(""));
        let mut terminal = Terminal::start(&ask);
        terminal.types("echo rank $DC_RANK $(stty size); stty -F $(cat tty) rows 33; echo $((1+1))nd\r");
        terminal.shows("rank 0 40 200\r\n2nd");
        terminal.types("sh -c 'stty size; exec sleep 1000'\r");
        terminal.shows("33 200");
        terminal.types("\x1a");
        terminal.shows("Stopped");
        terminal.types("kill -9 %1; exec sh -c 'echo $((1+2))rd; exec sleep 1000'\r");
        terminal.shows("3rd");
        terminal.types("\x03");
        terminal.shows("status 130");
        assert_eq!(terminal.status(), 0, "the mode is restored");
    }
    let (status, _, err) = small.said("dcrun", &["--pty", "bash"]);
    assert_eq!((status, err.as_str()), (125, "dcrun: --pty needs a terminal as standard input\n"));
}

#[test]
fn a_job_that_ended_early_is_resumed_by_its_number() {
    let mut small = Small::start();
    let files = |small: &Small| {
        ["n1", "n2"].map(|node| fs::read_dir(small.path(&format!("node-{node}/jobs"))).unwrap().count())
    };
    // Subtask 0 is done at once. Subtask 1 saves a checkpoint and waits, unless it finds one.
    let kernel = format!(
        "[ $DC_SUBTASK = 0 ] || $0 restore || {{ echo saved | $0 save --step 1; echo >saved; {UNTIL_GO}; }}\necho $DC_SUBTASK $DC_ATTEMPT | $0 result"
    );
    let dcspool = built("dcspool").display().to_string();
    let interrupt = |small: &Small, id: &str| {
        let args = ["-n", "2", "--merge", "concat:merged", "sh", "-c", &kernel, &dcspool];
        let dcrun = small.command("dcrun", &args).stderr(std::process::Stdio::piped()).spawn().unwrap();
        until("the checkpoint", || fs::remove_file(small.path("saved")).ok());
        until("a result", || small.rows("dcqueue", &["-s", id, "-t", "computed"], "subtasks").pop());
        assert_eq!(small.said("dcrun", &["--resume", id]).0, 75);
        assert_eq!(small.said("dccancel", &[id]).0, 0);
        let err = String::from_utf8(dcrun.wait_with_output().unwrap().stderr).unwrap();
        assert!(err.contains(&format!("resume with: dcrun --resume {id}\n")), "{err}");
    };
    assert_eq!(small.said("dcctl", &["drain", "n2"]).0, 0);
    interrupt(&small, "1");
    small.kill_dcsched();
    small.start_dcsched();
    assert_eq!(small.said("dcctl", &["resume", "n2"]).0, 0);
    until("both nodes", || (small.rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
    assert_eq!(small.said("dcctl", &["drain", "n1"]).0, 0);
    let (status, out, err) = small.said("dcrun", &["--resume", "1", "-t", "1m"]);
    assert_eq!((status, out.as_str()), (0, "saved\n"), "{err}");
    has_text(&small, "merged", "0 1\n1 2\n");
    assert_eq!(ended(&small, "2")["subtasks_done"], 2);
    until("the removal of the files", || (files(&small) == [0, 0]).then_some(()));

    let fails_once = "echo $DC_ARRAY_TASK_ID >>tasks; [ $DC_ARRAY_TASK_ID.$DC_ATTEMPT != 6.1 ]";
    assert_eq!(small.said("dcbatch", &["-W", "-a", "5-7%1", "--wrap", fails_once]).0, 1);
    assert_eq!(small.said("dcrun", &["-q", "--resume", "3", "--detach"]), (0, "4\n".into(), String::new()));
    assert_eq!(ended(&small, "4")["status"], 0);
    has_text(&small, "tasks", "5\n6\n7\n6\n");
    assert_eq!(small.said("dcrun", &["false"]).0, 1);
    assert!(small.said("dcrun", &["--resume", "5"]).2.contains("has no saved state"));

    interrupt(&small, "6");
    assert_ne!(files(&small), [0, 0]);
    small.configure("lease = \"60s\"\nended_jobs_keep = \"0s\"");
    assert_eq!(small.said("dcctl", &["reload"]).0, 0);
    until("the removal of a forgotten job's files", || (files(&small) == [0, 0]).then_some(()));
}

#[test]
fn a_requeue_is_no_failure_of_an_mpi_job() {
    let small = Small::start();
    let kernel = format!("echo $DC_ATTEMPT >>runs; [ $DC_ATTEMPT = 2 ] || {UNTIL_GO}");
    let args = ["--detach", "--mpi=native", "--restarts=0", "-n", "3", "sh", "-c", &kernel];
    assert_eq!(small.said("dcrun", &args).0, 0);
    has_text(&small, "runs", "1\n1\n1\n");
    assert_eq!(small.said("dcctl", &["requeue", "1"]).0, 0);
    assert_eq!(ended(&small, "1")["status"], 0);
    has_text(&small, "runs", "1\n1\n1\n2\n2\n2\n");
}

#[test]
fn each_task_waits_for_its_counterpart_across_a_restart() {
    let mut small = Small::start();
    let first = "case $DC_ARRAY_TASK_ID in 2) exit 3;; 3) until [ -e go ]; do sleep 0.05; done;; esac; \
                 echo made >$DC_ARRAY_TASK_ID";
    submit(&small, &["-H", "-a", "0-3", "--wrap", first]);
    let follow =
        |small: &Small, after| submit(small, &["-a", "1-4", "-d", after, "--wrap", "cat $DC_ARRAY_TASK_ID"]);
    let chain = [follow(&small, "aftercorr:1"), follow(&small, "aftercorr:2")];
    let single = submit(&small, &["-d", "aftercorr:1", "--wrap", "true"]);
    let freed = submit(&small, &["-a", "1-2", "-d", "aftercorr:1", "--wrap", "true"]);
    assert_eq!(small.said("dcctl", &["update", &freed, "dependency=after:2"]).0, 0);
    assert_eq!(small.said("dcctl", &["release", "1"]).0, 0);
    has_text(&small, "dc-3_1.out", "made\n");
    assert_eq!(ended(&small, &freed)["status"], 0);
    small.kill_dcsched();
    small.start_dcsched();
    let reason = || small.rows("dcqueue", &["-j", "2"], "jobs")[0]["reason"].clone();
    until("the reason", || (reason() == "waits for tasks of job 1 (aftercorr:1)").then_some(()));
    fs::write(small.path("go"), "").unwrap();
    assert_eq!(ended(&small, &single)["status"], 125);
    for id in chain.into_iter().chain([follow(&small, "aftercorr:1")]) {
        assert_eq!(ended(&small, &id)["status"], 143);
        let output =
            |task| fs::read_to_string(small.path(&format!("dc-{id}_{task}.out"))).unwrap_or("-".into());
        assert_eq!([1, 2, 3, 4].map(output), ["made\n", "-", "made\n", "-"], "job {id}");
    }
}

#[test]
fn a_script_for_slurm_gets_its_variables_or_a_warning() {
    let mut small = Small::start();
    small.env.extend([("A", "a".into()), ("B", "b".into())]);
    let text = "#!/bin/sh\n#SBATCH -c 2 --mem-per-cpu=100M --export=A,C=c -o out%j\n\
                echo $A$B$C $DC_MEM $SLURM_JOB_NAME ${SLURM_JOB_ID} ${SLURM_PROCID:-0} || srun true\n#SBATCH -n 9\n#PBS -q a\n";
    fs::write(small.path("job"), text).unwrap();
    let (status, _, err) = small.said("dcbatch", &["-W", "job"]);
    let warnings = ["line 4 is ignored", "#PBS"];
    assert!(status == 0 && warnings.iter().all(|part| err.contains(part)), "{err}");
    has_text(&small, "out1", "ac 200 job 1 0\n");
    assert_eq!(small.said("dcbatch", &["--export=ALL,A=x=", "--mem=90M", "job"]).0, 0);
    has_text(&small, "out2", "x=b 90 job 2 0\n");
    assert_eq!(small.said("dcbatch", &["--export=A=1,2", "job"]).0, 125);
}
