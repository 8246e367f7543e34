//! Batch scripts in a cluster of one user: two nodes with two cores each.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{PtySession, TestCommand, built_path, until};
use dc_model::cluster::ToClient;
use serde_json::Value;
use std::fs;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};

/// Waits until a job has ended; returns its row.
fn wait_for_job_end(cluster: &OneHostCluster, id: &str) -> Value {
    until("the end of a job", || {
        let rows = cluster.json_rows("dcqueue", &["-a", "-j", id], "jobs");
        rows.into_iter().find(|row| !row["status"].is_null())
    })
}

/// Submits a job with dcbatch, and returns its id.
fn submit(cluster: &OneHostCluster, args: &[&str]) -> String {
    let (status, out, err) = cluster.run_captured("dcbatch", &[&["--parsable"], args].concat());
    assert_eq!((status, err.as_str()), (0, ""), "{out}");
    out.trim().to_owned()
}

#[test]
fn a_script_runs_once_with_cores_for_its_dcruns() {
    let cluster = OneHostCluster::start();
    let dcrun = built_path("dcrun").display().to_string();
    let text = format!(
        "#!/bin/bash\n#SBATCH -n 4 --power=x\n#DC -J from-script -c 1\n\
         echo \"$1 $DC_NTASKS ${{DC_ALLOCATION:-none}} $GIVEN $PWD\"\n\
         cd /\n\
         {dcrun} -q -n 4 -- sh -c 'echo $DC_RANK of $DC_NNODES ${{DC_ALLOCATION:-none}}' | sort\n\
         for i in 1 2; do {dcrun} -q -n 2 -- sh -c 'echo both' & done; wait\n\
         exit 3\n"
    );
    fs::write(cluster.path("job.sh"), text).unwrap();
    let mut command = cluster.command("dcbatch", &["-J", "named", "job.sh", "first word"]);
    let done = command.env("GIVEN", "given").output().unwrap();
    fs::write(cluster.path("job.sh"), "changed").unwrap();
    let (out, err) = (String::from_utf8(done.stdout).unwrap(), String::from_utf8(done.stderr).unwrap());
    assert_eq!(out, "Submitted batch job 1\n", "{err}");
    assert_eq!(err, "dcbatch: job.sh: ignored, dc has no such options: --power=x\n");
    let row = wait_for_job_end(&cluster, "1");
    let said = fs::read_to_string(cluster.path("dc-1.out")).unwrap();
    let here = cluster.path("").canonicalize().unwrap().display().to_string();
    let first = format!("first word 4 1 given {}\n", here.trim_end_matches('/'));
    let ranks = (0..4).map(|rank| format!("{rank} of 2 none\n")).collect::<String>();
    assert_eq!(said, format!("{first}{ranks}{}", "both\n".repeat(4)));
    assert_eq!((&row["status"], &row["name"]), (&3.into(), &"named".into()), "{row}");
    until("free cores", || {
        let nodes = cluster.json_rows("dcinfo", &[], "nodes");
        nodes.iter().all(|node| node["cores_used"] == 0).then_some(())
    });
}

#[test]
fn dcrun_in_multi_node_task_uses_its_nodes_and_ends_with_it() {
    let mut cluster = OneHostCluster::start();
    ["n3", "n4"].into_iter().for_each(|name| cluster.spawn("dcd", &["--name", name]));
    until("four nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 4).then_some(()));
    let dcrun = built_path("dcrun").display().to_string();
    let text = format!(
        "task=$DC_ARRAY_TASK_ID
         {dcrun} -q -N 3 -n 3 true 2>refused.$task
         {dcrun} -q --detach -J left$task -- sleep 600
         until [ -e end.$task ]; do sleep 0.05; done"
    );
    let array = submit(&cluster, &["-N", "2", "-n", "4", "-a", "1-3%2", "--wrap", &text]);
    let [first, second] = ["left1", "left2"].map(|name| {
        until("the job of a task", || {
            let rows = cluster.json_rows("dcqueue", &["-t", "running"], "jobs");
            rows.iter().find(|row| row["name"] == name).map(|row| row["id"].to_string())
        })
    });
    assert!(
        fs::read_to_string(cluster.path("refused.1")).unwrap().contains("this job can have only 2 nodes")
    );
    // The third task needs other nodes, which must not be reserved for the second.
    assert_eq!(cluster.run_captured("dcctl", &["drain", "n4"]).0, 0);
    ["end.1", "end.3"].into_iter().for_each(|name| fs::write(cluster.path(name), "").unwrap());
    assert_eq!(wait_for_job_end(&cluster, &first)["status"], 137);
    assert_eq!(cluster.json_rows("dcqueue", &["-j", &second], "jobs")[0]["state"], "running");
    fs::write(cluster.path("end.2"), "").unwrap();
    assert_eq!(wait_for_job_end(&cluster, &array)["status"], 125, "each task has left a step running");
    let books = cluster.json_rows("dcacct", &["-j", &array], "jobs");
    let of_both = books.iter().filter(|row| row["tasks"] == "1" || row["tasks"] == "2");
    let mut nodes: Vec<_> = of_both.flat_map(|row| row["nodelist"].as_str().unwrap().split(',')).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["n1", "n2", "n3", "n4"], "{books:?}");
    let cores = books.iter().find(|row| row["tasks"] == "1").map(|row| &row["cores"]);
    assert_eq!(cores, Some(&4.into()), "a task has the cores of all its nodes");
}

#[test]
fn cancelling_a_script_ends_all_its_processes() {
    let cluster = OneHostCluster::start();
    let dcrun = built_path("dcrun").display().to_string();
    let inside = format!("{dcrun} -q -n 2 -- sh -c 'while [ ! -e go ]; do sleep 0.05; done'");
    let script = submit(&cluster, &["--exclusive", "-o", "out.%j", "--wrap", &inside]);
    let job = until("the job in it", || {
        let rows = cluster.json_rows("dcqueue", &["-t", "running"], "jobs");
        rows.iter().map(|row| row["id"].to_string()).find(|id| *id != script)
    });
    let waiting = submit(&cluster, &["-N", "2", "--wrap", "echo here"]);
    assert_eq!(cluster.json_rows("dcqueue", &["-j", &waiting], "jobs")[0]["state"], "waiting");
    assert_eq!(cluster.run_captured("dccancel", &[&script]).0, 0);
    assert_eq!(wait_for_job_end(&cluster, &script)["status"], 143);
    assert_eq!(wait_for_job_end(&cluster, &job)["status"], 143);
    assert_eq!(wait_for_job_end(&cluster, &waiting)["status"], 0);
    assert_eq!(fs::read_to_string(cluster.path(&format!("dc-{waiting}.out"))).unwrap(), "here\n");
}

#[test]
fn dcbatch_wait_returns_script_exit_status() {
    let cluster = OneHostCluster::start();
    let (status, out, err) =
        cluster.run_captured("dcbatch", &["-W", "-o", "out", "--wrap", "echo in; exit 7"]);
    assert_eq!((status, out.as_str(), err.as_str()), (7, "Submitted batch job 1\n", ""));
    assert_eq!(fs::read_to_string(cluster.path("out")).unwrap(), "in\n");
    let (status, out, _) = cluster.run_captured("dcbatch", &["--test-only", "-n", "4", "--wrap", "true"]);
    assert_eq!((status, out.as_str()), (0, "4 tasks would get 2 nodes with 2 cores each\n"));
    assert_eq!(cluster.json_rows("dcqueue", &["-a"], "jobs").len(), 1);
}

#[test]
fn unrunnable_batch_job_is_refused_at_submission() {
    let cluster = OneHostCluster::start();
    fs::write(cluster.path("data"), "1 2 3\n").unwrap();
    fs::write(cluster.path("long"), format!("#!/bin/sh\n#{}\n", "x".repeat(200_000))).unwrap();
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
        let (is, out, err) = cluster.run_captured("dcbatch", args);
        assert_eq!((is, out.as_str(), err.lines().count()), (status, "", 1), "{args:?}: {err}");
        assert!(err.starts_with("dcbatch: ") && err.contains(wanted), "{args:?}: {err}");
    }
    assert!(cluster.json_rows("dcqueue", &["-a"], "jobs").is_empty());
}

#[test]
fn dependent_job_starts_or_reports_why_not() {
    let mut cluster = OneHostCluster::start();
    let first =
        submit(&cluster, &["--wrap", "while [ ! -e go ]; do sleep 0.05; done; echo first >>all; exit 3"]);
    let any =
        submit(&cluster, &["-J", "same", "-d", &format!("afterany:{first}"), "--wrap", "echo second >>all"]);
    let same = submit(&cluster, &["-J", "same", "-d", "singleton", "--wrap", "echo third >>all"]);
    let after = format!("afterok:{same},afternotok:{first}");
    let (status, dcrun, err) =
        cluster.run_captured("dcrun", &["-q", "--detach", "-d", &after, "sh", "-c", "echo fourth >>all"]);
    assert_eq!((status, err.as_str()), (0, ""));
    let never = submit(&cluster, &["-d", &format!("afterok:{first}"), "--wrap", "echo never >>all"]);
    let reason = |id: &str| cluster.json_rows("dcqueue", &["-a", "-j", id], "jobs")[0]["reason"].clone();
    assert_eq!(reason(&never), format!("waits for job {first} (afterok:{first})"));
    assert_eq!(reason(&same), format!("waits for job {any}, which has the same name (singleton)"));
    cluster.kill_dcsched();
    fs::write(cluster.path("go"), "").unwrap();
    cluster.start_dcsched();
    assert_eq!(wait_for_job_end(&cluster, dcrun.trim())["status"], 0);
    assert_eq!(fs::read_to_string(cluster.path("all")).unwrap(), "first\nsecond\nthird\nfourth\n");
    let row = wait_for_job_end(&cluster, &never);
    let why = format!("dependency afterok:{first} cannot be met: job {first} has ended with status 3");
    assert_eq!(
        (&row["status"], &row["state"], &row["reason"]),
        (&125.into(), &"failed".into(), &why.clone().into())
    );
    let (_, explained, _) = cluster.run_captured("dcctl", &["explain", &never]);
    assert!(explained.contains(&why), "{explained}");
}

/// A line for scripts: waits until the test creates the file `go`.
const UNTIL_GO: &str = "while [ ! -e go ]; do sleep 0.05; done";

fn wait_for_file_text(cluster: &OneHostCluster, file: &str, wanted: &str) {
    until(wanted, || fs::read_to_string(cluster.path(file)).ok().filter(|text| text == wanted));
}

#[test]
fn jobs_are_held_changed_and_requeued() {
    let mut cluster = OneHostCluster::start();
    let dcctl = |cluster: &OneHostCluster, line: &str| {
        cluster.run_captured("dcctl", &line.split(' ').collect::<Vec<_>>())
    };
    let reason = |cluster: &OneHostCluster| {
        cluster.json_rows("dcqueue", &["-j", "1"], "jobs")[0]["reason"].to_string()
    };
    let script = format!("echo $DC_JOB_NAME $DC_ATTEMPT >>runs; {UNTIL_GO}");
    submit(&cluster, &["-H", "--begin", "now+1hour", "-n", "4", "--wrap", &script]);
    assert!(reason(&cluster).contains("held: dcctl release 1"));
    assert_eq!(dcctl(&cluster, "update 1 name=ocean time=1h").1, "job 1 is changed\n");
    assert_eq!(dcctl(&cluster, "release 1 9").0, 1);
    assert_eq!(dcctl(&cluster, "update 1 colour=red").0, 125);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert!(reason(&cluster).contains("held"));
    assert_eq!(dcctl(&cluster, "release 1").1, "job 1 is released\n");
    assert!(reason(&cluster).contains("--begin"));
    assert_eq!(dcctl(&cluster, "update 1 begin=now").0, 0);
    wait_for_file_text(&cluster, "runs", "ocean 1\n");
    assert!(dcctl(&cluster, "update 1 name=sea").2.contains("only a waiting job"));
    assert_eq!(dcctl(&cluster, "requeue --hold 1").0, 0);
    submit(&cluster, &["-W", "-n", "4", "--wrap", "echo other >>runs; touch go"]);
    assert_eq!(dcctl(&cluster, "release 1").0, 0);
    assert_eq!(wait_for_job_end(&cluster, "1")["status"], 0);
    wait_for_file_text(&cluster, "runs", "ocean 1\nother\nocean 2\n");
}

#[test]
fn an_array_runs_each_task_with_its_index_and_its_file() {
    let cluster = OneHostCluster::start();
    let script = "#!/bin/bash\n#SBATCH --array=20261224,2-6:2\ncd $SLURM_SUBMIT_DIR\n\
        echo $SLURM_ARRAY_JOB_ID $SLURM_ARRAY_TASK_ID $DC_ARRAY_TASK_COUNT $DC_ARRAY_TASK_MIN $DC_ARRAY_TASK_MAX\n\
        dcrun -q -n 1 printenv DC_ARRAY_TASK_ID\n[ $DC_ARRAY_TASK_ID != 4 ] || exit 3\n";
    fs::write(cluster.path("job.sh"), script).unwrap();
    let (status, _, err) = cluster.run_captured("dcbatch", &["-W", "job.sh"]);
    assert!(status == 3 && err.starts_with("dcbatch: job 1 has failed: task 4 on n"), "{status} {err}");
    for task in [2, 4, 6, 20_261_224] {
        wait_for_file_text(
            &cluster,
            &format!("dc-1_{task}.out"),
            &format!("1 {task} 4 2 20261224\n{task}\n"),
        );
    }
    fs::write(cluster.path("lines"), "a  b\r\n\r\n$(exit) '\r\n").unwrap();
    submit(&cluster, &["-W", "-a", "@lines", "-o", "%A.%3a", "--wrap", "echo \"$DC_ARRAY_LINE\""]);
    wait_for_file_text(&cluster, "2.001", "a  b\n");
    wait_for_file_text(&cluster, "2.003", "$(exit) '\n");
    // Tasks on several nodes.
    let nodes = "dcrun -q -n 4 printenv DC_NODEID | sort -u";
    submit(&cluster, &["-W", "-a", "1-2%2", "-n", "4", "-o", "all", "--wrap", nodes]);
    wait_for_file_text(&cluster, "all", "0\n1\n0\n1\n");
    // The second task starts after the time limit of the first.
    let late = format!("[ $DC_ARRAY_TASK_ID = 2 ] || {UNTIL_GO}; echo done");
    assert_eq!(
        cluster
            .run_captured("dcbatch", &["-W", "-a", "1-2%1", "-t", "1s", "-o", "late%a", "--wrap", &late])
            .0,
        124
    );
    wait_for_file_text(&cluster, "late2", "done\n");
    for jobs in ["node-n1/jobs", "node-n2/jobs"] {
        until("the removal of the script", || {
            (fs::read_dir(cluster.path(jobs)).unwrap().count() == 0).then_some(())
        });
    }
}

#[test]
fn array_tasks_obey_throttle_and_are_cancelled_singly() {
    let mut cluster = OneHostCluster::start();
    submit(&cluster, &["-a", "10-40000%2", "--wrap", &format!("{UNTIL_GO}; echo $DC_ARRAY_TASK_ID >>done")]);
    let after = submit(&cluster, &["-d", "afternotok:1", "--wrap", "sort -n done"]);
    let running = |cluster: &OneHostCluster| {
        cluster.wait_for_two_ranks("1").iter().map(|row| row["subtask"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(running(&cluster), [10, 11]);
    let waits = cluster.command("dcbatch", &["-W", "-d", "afterok:1", "--wrap", "true"]).spawn();
    assert_eq!(
        cluster.run_captured("dccancel", &["1_[10,12-39998]"]).1,
        "39988 tasks of job 1 are cancelled\n"
    );
    assert_eq!(running(&cluster), [11, 39_999]);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    for (task, why) in [("1_10", "no such task"), ("1_9", "no such task"), ("2_0", "not an array")] {
        let (status, _, err) = cluster.run_captured("dccancel", &[task]);
        assert!(status == 1 && err.contains(why), "{task}: {err}");
    }
    fs::write(cluster.path("go"), "").unwrap();
    wait_for_file_text(&cluster, &format!("dc-{after}.out"), "11\n39999\n40000\n");
    assert_eq!(waits.unwrap().wait().unwrap().code(), Some(125));
}

/// Forwards a connection to the scheduler. If `loses`, closes it instead of delivering the reply to a submission.
fn forward(socket: &std::path::Path, mut client: &UnixStream, loses: bool) {
    let mut scheduler = &UnixStream::connect(socket).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || io::copy(&mut client, &mut scheduler));
        loop {
            let mut length = [0; 4];
            scheduler.read_exact(&mut length).unwrap();
            let mut frame = vec![0; u32::from_le_bytes(length) as usize];
            scheduler.read_exact(&mut frame).unwrap();
            let is_accepted =
                matches!(ToClient::decode(frame[0], &frame[1..]), Ok(ToClient::Accepted { .. }));
            if !is_accepted || !loses {
                client.write_all(&[&length[..], &frame].concat()).unwrap();
            }
            if is_accepted {
                break;
            }
        }
        if loses {
            client.shutdown(Shutdown::Both).unwrap();
        }
    });
}

#[test]
fn retried_submission_creates_one_job() {
    let cluster = OneHostCluster::without_nodes();
    let (path, socket) = (cluster.path("lossy"), cluster.path("socket"));
    let listener = UnixListener::bind(&path).unwrap();
    let proxy = std::thread::spawn(move || {
        for loses in [true, true, false] {
            let (client, _) = listener.accept().unwrap();
            forward(&socket, &client, loses);
        }
    });
    assert_eq!(submit(&cluster, &["--sched", path.to_str().unwrap(), "--wrap", "true"]), "1");
    proxy.join().unwrap();
    let once =
        ["monday", "tuesday", "monday"].map(|key| submit(&cluster, &["--once", key, "--wrap", "true"]));
    assert_eq!(once, ["2", "3", "2"]);
    assert_eq!(cluster.json_rows("dcqueue", &["-a"], "jobs").len(), 3);
}

#[test]
fn a_shell_on_a_node_has_a_terminal() {
    let cluster = OneHostCluster::start();
    for location in ["-w n2", "--local"] {
        let line = format!(
            "tty >tty; mode=$(stty -g); \"$0\" --pty {location} bash --norc; echo \"status $?\"; [ $(stty -g) = $mode ]"
        );
        let mut ask = TestCommand::new("sh");
        ask.command.args(["-c", &line]).arg(built_path("dcrun")).current_dir(cluster.path(""));
        ask.command.env("DC_CONFIG", cluster.path("dc.toml")).env("HOME", cluster.path(""));
        let mut terminal = PtySession::start(&ask);
        terminal.type_keys("echo rank $DC_RANK $(stty size); stty -F $(cat tty) rows 33; echo $((1+1))nd\r");
        terminal.wait_for_text("rank 0 40 200\r\n2nd");
        terminal.type_keys("sh -c 'stty size; exec sleep 1000'\r");
        terminal.wait_for_text("33 200");
        terminal.type_keys("\x1a");
        terminal.wait_for_text("Stopped");
        terminal.type_keys("kill -9 %1; exec sh -c 'echo $((1+2))rd; exec sleep 1000'\r");
        terminal.wait_for_text("3rd");
        terminal.type_keys("\x03");
        terminal.wait_for_text("status 130");
        assert_eq!(terminal.wait_for_exit(), 0, "the mode is restored");
    }
    let (status, _, err) = cluster.run_captured("dcrun", &["--pty", "bash"]);
    assert_eq!(
        (status, err.as_str()),
        (125, "dcrun: --pty needs a terminal as standard input: leave it out, or use ssh -t\n")
    );
}

#[test]
fn a_job_that_ended_early_is_resumed_by_its_number() {
    let mut cluster = OneHostCluster::start();
    let files = |cluster: &OneHostCluster| {
        ["n1", "n2"].map(|node| fs::read_dir(cluster.path(&format!("node-{node}/jobs"))).unwrap().count())
    };
    // Subtask 0 is done at once. Subtask 1 saves a checkpoint and waits, unless it finds one.
    let kernel = format!(
        "[ $DC_SUBTASK = 0 ] || $0 restore || {{ echo saved | $0 save --step 1; echo >saved; {UNTIL_GO}; }}\necho $DC_SUBTASK $DC_ATTEMPT | $0 result"
    );
    let dcspool = built_path("dcspool").display().to_string();
    let interrupt = |cluster: &OneHostCluster, id: &str| {
        let args = ["-n", "2", "--merge", "concat:merged", "sh", "-c", &kernel, &dcspool];
        let dcrun = cluster.command("dcrun", &args).stderr(std::process::Stdio::piped()).spawn().unwrap();
        until("the checkpoint", || fs::remove_file(cluster.path("saved")).ok());
        until("a result", || cluster.json_rows("dcqueue", &["-s", id, "-t", "computed"], "subtasks").pop());
        assert_eq!(cluster.run_captured("dcrun", &["--resume", id]).0, 75);
        assert_eq!(cluster.run_captured("dccancel", &[id]).0, 0);
        let err = String::from_utf8(dcrun.wait_with_output().unwrap().stderr).unwrap();
        assert!(err.contains(&format!("resume with: dcrun --resume {id}\n")), "{err}");
    };
    assert_eq!(cluster.run_captured("dcctl", &["drain", "n2"]).0, 0);
    interrupt(&cluster, "1");
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_eq!(cluster.run_captured("dcctl", &["resume", "n2"]).0, 0);
    until("both nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
    assert_eq!(cluster.run_captured("dcctl", &["drain", "n1"]).0, 0);
    let (status, out, err) = cluster.run_captured("dcrun", &["--resume", "1", "-t", "1m"]);
    assert_eq!((status, out.as_str()), (0, "saved\n"), "{err}");
    wait_for_file_text(&cluster, "merged", "0 1\n1 2\n");
    assert_eq!(wait_for_job_end(&cluster, "2")["subtasks_done"], 2);
    until("the removal of the files", || (files(&cluster) == [0, 0]).then_some(()));

    let fails_once = "echo $DC_ARRAY_TASK_ID >>tasks; [ $DC_ARRAY_TASK_ID.$DC_ATTEMPT != 6.1 ]";
    assert_eq!(cluster.run_captured("dcbatch", &["-W", "-a", "5-7%1", "--wrap", fails_once]).0, 1);
    assert_eq!(
        cluster.run_captured("dcrun", &["-q", "--resume", "3", "--detach"]),
        (0, "4\n".into(), String::new())
    );
    assert_eq!(wait_for_job_end(&cluster, "4")["status"], 0);
    wait_for_file_text(&cluster, "tasks", "5\n6\n7\n6\n");
    assert_eq!(cluster.run_captured("dcrun", &["false"]).0, 1);
    assert!(cluster.run_captured("dcrun", &["--resume", "5"]).2.contains("has no saved state"));

    interrupt(&cluster, "6");
    assert_ne!(files(&cluster), [0, 0]);
    cluster.configure("lease = \"60s\"\nended_jobs_keep = \"0s\"");
    assert_eq!(cluster.run_captured("dcctl", &["reload"]).0, 0);
    until("the removal of a forgotten job's files", || (files(&cluster) == [0, 0]).then_some(()));
}

#[test]
fn a_requeue_is_no_failure_of_an_mpi_job() {
    let cluster = OneHostCluster::start();
    let kernel = format!("echo $DC_ATTEMPT >>runs; [ $DC_ATTEMPT = 2 ] || {UNTIL_GO}");
    let args = ["--detach", "--mpi=native", "--restarts=0", "-n", "3", "sh", "-c", &kernel];
    assert_eq!(cluster.run_captured("dcrun", &args).0, 0);
    wait_for_file_text(&cluster, "runs", "1\n1\n1\n");
    assert_eq!(cluster.run_captured("dcctl", &["requeue", "1"]).0, 0);
    assert_eq!(wait_for_job_end(&cluster, "1")["status"], 0);
    wait_for_file_text(&cluster, "runs", "1\n1\n1\n2\n2\n2\n");
}

#[test]
fn aftercorr_dependency_survives_scheduler_restart() {
    let mut cluster = OneHostCluster::start();
    let first = "case $DC_ARRAY_TASK_ID in 2) exit 3;; 3) until [ -e go ]; do sleep 0.05; done;; esac; \
                 echo made >$DC_ARRAY_TASK_ID";
    submit(&cluster, &["-H", "-a", "0-3", "--wrap", first]);
    let follow = |cluster: &OneHostCluster, after| {
        submit(cluster, &["-a", "1-4", "-d", after, "--wrap", "cat $DC_ARRAY_TASK_ID"])
    };
    let chain = [follow(&cluster, "aftercorr:1"), follow(&cluster, "aftercorr:2")];
    let single = submit(&cluster, &["-d", "aftercorr:1", "--wrap", "true"]);
    let freed = submit(&cluster, &["-a", "1-2", "-d", "aftercorr:1", "--wrap", "true"]);
    assert_eq!(cluster.run_captured("dcctl", &["update", &freed, "dependency=after:2_1"]).0, 0);
    assert_eq!(cluster.run_captured("dcctl", &["release", "1"]).0, 0);
    wait_for_file_text(&cluster, "dc-3_1.out", "made\n");
    assert_eq!(wait_for_job_end(&cluster, &freed)["status"], 0);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    let reason = || cluster.json_rows("dcqueue", &["-j", "2"], "jobs")[0]["reason"].clone();
    until("the reason", || (reason() == "waits for tasks of job 1 (aftercorr:1)").then_some(()));
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(wait_for_job_end(&cluster, &single)["status"], 125);
    for id in chain.into_iter().chain([follow(&cluster, "aftercorr:1")]) {
        assert_eq!(wait_for_job_end(&cluster, &id)["status"], 143);
        let output =
            |task| fs::read_to_string(cluster.path(&format!("dc-{id}_{task}.out"))).unwrap_or("-".into());
        assert_eq!([1, 2, 3, 4].map(output), ["made\n", "-", "made\n", "-"], "job {id}");
    }
}

#[test]
fn a_script_whose_options_or_files_would_be_lost_is_refused() {
    let cluster = OneHostCluster::without_nodes();
    fs::write(cluster.path("tasks"), "a\n").unwrap();
    for (lines, why) in [
        ("#SBATCH --dependancy=afterok:1", "line 2: dcbatch has no option --dependancy"),
        ("set -e\n#SBATCH -d afterok:1", "line 3 has options below"),
        ("#PBS -W depend=afterok:1", "#PBS"),
        ("#SBATCH -o job", "the job's script"),
        ("#SBATCH -a @tasks -e tasks", "the array's tasks"),
        ("#SBATCH -a 5-7 -i in.%a -o in.%a", "standard input"),
    ] {
        fs::write(cluster.path("job"), format!("#!/bin/sh\n{lines}\n")).unwrap();
        let (status, out, err) = cluster.run_captured("dcbatch", &["job"]);
        assert!(status == 125 && out.is_empty() && err.contains(why), "{lines}: {err}");
    }
}

#[test]
fn a_job_is_not_detached_from_its_input() {
    let cluster = OneHostCluster::without_nodes();
    let dir = dc_integration::TestDir::new();
    dir.write("lines", "1\n");
    for (line, status) in [
        ("dcrun --detach wc <lines", 125),
        ("cat lines | dcrun --detach wc", 125),
        ("cat lines | dcrun --detach -i all wc", 125),
        ("true | dcrun --detach wc", 0),
        ("dcrun --detach -i lines wc <lines", 0),
        ("dcrun --detach --commands - <lines", 0),
    ] {
        let shell = dir.command("sh").env("DC_CONFIG", cluster.path("dc.toml"));
        let done = shell.arg("-c").arg(line).run().assert_status(status);
        assert_eq!(done.stderr_text().contains("-i FILE"), status != 0, "{line}");
    }
}

#[test]
fn slurm_script_gets_slurm_variables_or_a_warning() {
    let mut cluster = OneHostCluster::start();
    cluster.env.extend([("A", "a".into()), ("B", "b".into())]);
    let text = "#!/bin/sh\n#SBATCH -c 2 --mem-per-cpu=100M --export=A,C=c -o out%j\n\
                echo $A$B$C $DC_MEM $SLURM_JOB_NAME ${SLURM_JOB_ID} ${SLURM_PROCID:-0} || srun true\n#PBS -q a\n";
    fs::write(cluster.path("job"), text).unwrap();
    let (status, _, err) = cluster.run_captured("dcbatch", &["-W", "job"]);
    assert!(status == 0 && err.contains("#PBS"), "{err}");
    wait_for_file_text(&cluster, "out1", "ac 200 job 1 0\n");
    assert_eq!(cluster.run_captured("dcbatch", &["--export=ALL,A=x=", "--mem=90M", "job"]).0, 0);
    wait_for_file_text(&cluster, "out2", "x=b 90 job 2 0\n");
    assert_eq!(cluster.run_captured("dcbatch", &["--export=A=1,2", "job"]).0, 125);
}

#[test]
fn a_link_of_another_name_to_dcbatch_is_dcbatch() {
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(built_path("dcrun"), dir.path().join("dcbatch")).unwrap();
    std::os::unix::fs::symlink("dcbatch", dir.path().join("submit")).unwrap();
    for program in [dir.path().join("submit"), "submit".into()] {
        let ended =
            std::process::Command::new(program).arg("--version").env("PATH", dir.path()).output().unwrap();
        assert!(ended.stdout.starts_with(b"dcbatch "), "{ended:?}");
    }
}
