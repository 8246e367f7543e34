//! The names of jobs in dc's own commands, `dcrun --report` of each kind of job, and `dcctl wait`.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{TestDir, built_path, until};
use serde_json::Value;
use std::fs;

const WAITS: &str = "while [ ! -e go ]; do sleep 0.02; done";

#[track_caller]
fn output_of(cluster: &OneHostCluster, line: &str) -> String {
    let words: Vec<_> = line.split(' ').collect();
    let (status, out, err) = cluster.run_captured(words[0], &words[1..]);
    assert_eq!(status, 0, "{line}: {err}");
    out
}

#[track_caller]
fn assert_fails(cluster: &OneHostCluster, line: &str, wanted: i32, why: &str) {
    let words: Vec<_> = line.split(' ').collect();
    let (status, _, err) = cluster.run_captured(words[0], &words[1..]);
    assert!(status == wanted && err.contains(why), "{line}: {status} {err}");
}

fn submit(cluster: &OneHostCluster, options: &str, script: &str) -> String {
    let args: Vec<_> = options.split_whitespace().chain(["--parsable", "--wrap", script]).collect();
    let (status, id, errors) = cluster.run_captured("dcbatch", &args);
    assert_eq!(status, 0, "{errors}");
    id.trim().to_owned()
}

fn cluster_with_srun() -> OneHostCluster {
    let cluster = OneHostCluster::start();
    std::os::unix::fs::symlink(built_path("dcrun"), cluster.path("srun")).unwrap();
    cluster
}

#[test]
fn a_name_means_one_job_and_a_number_comes_first() {
    let cluster = OneHostCluster::start();
    for name in ["twin", "twin", "1", "sea"] {
        submit(&cluster, &format!("-H -J {name}"), "true");
    }
    for line in ["dccancel sea twin", "dcctl release twin", "dcqueue -j twin", "dcrun --report twin"] {
        assert_fails(
            &cluster,
            line,
            125,
            "2 of your jobs are called twin: name one by its number or id (2, 1)",
        );
    }
    assert_fails(&cluster, "dccancel sea nobody", 125, "nobody is not the number");
    assert_eq!(cluster.json_rows("dcqueue", &["-t", "waiting"], "jobs").len(), 4);
    assert_eq!(output_of(&cluster, "dcqueue -h -o id -P -j sea,last"), "4\n");
    assert_eq!(output_of(&cluster, "dcacct -nP -o jobid -j sea"), "4\n");
    assert!(output_of(&cluster, "dcctl explain sea").starts_with("job 4 "));
    assert_eq!(output_of(&cluster, "dccancel 1"), "job 1 is being stopped\n");
    assert_fails(&cluster, "dcctl wait 1", 143, "job 1: cancelled");
    // An ended job cannot be meant by a cancel, but by a report.
    assert_fails(&cluster, "dcrun --report twin", 125, "2 of your jobs");
    assert_eq!(output_of(&cluster, "dccancel twin"), "job 2 is being stopped\n");
    output_of(&cluster, "dcctl update sea name=lake");
    output_of(&cluster, "dcctl release lake");
    output_of(&cluster, "dcctl wait lake");
}

#[test]
fn last_is_the_latest_job_that_was_started_in_this_directory() {
    let cluster = OneHostCluster::start();
    let other = cluster.path("other");
    fs::create_dir(&other).unwrap();
    assert_fails(&cluster, "dccancel last", 125, "no job of yours that was started in");
    submit(&cluster, "-H", "true");
    submit(&cluster, "-H -D other", "true");
    let here = cluster.path("").canonicalize().unwrap().display().to_string();
    let mut elsewhere = cluster.command("dcbatch", &["-H", "-D", &here, "--wrap", "true"]);
    assert!(elsewhere.current_dir(&other).output().unwrap().status.success());
    assert_eq!(output_of(&cluster, "dccancel last"), "job 2 is being stopped\n");
    output_of(&cluster, "dcrun --local -n1 true");
    assert_fails(&cluster, "dccancel last", 1, "has ended already, with status 0");
    assert_fails(&cluster, "dcctl hold last", 125, "has no scheduler");
    // Without the notes of this host, the scheduler knows where jobs work.
    fs::remove_dir_all(cluster.path("state")).unwrap();
    assert_eq!(output_of(&cluster, "dcqueue -h -o id -P -j last"), "3\n");
}

#[test]
fn wait_and_report_take_scripts_tasks_and_steps() {
    let cluster = cluster_with_srun();
    let dir = cluster.path("").canonicalize().unwrap().display().to_string();
    let script = format!("{WAITS}; ./srun sh -c 'exit 2'; exit $SLURM_ARRAY_TASK_ID");
    let id = submit(&cluster, "-J sweep -a 0,5 -o o%a", &script);
    let report = |job: &str| output_of(&cluster, &format!("dcrun --report {job}"));
    let running =
        until("a task's node", || Some(report(&format!("{id}_5"))).filter(|it| it.contains("\nnodes: n")));
    for line in [format!("command: {script}\n"), format!("directory: {dir}\n"), format!("output: {dir}/o5\n")]
    {
        assert!(running.contains(&line), "{line}{running}");
    }
    assert!(report("sweep").contains("/o0 and others\n"));
    let mut waiting = cluster.command("dcctl", &["wait", &format!("{id}_5.0")]).spawn().unwrap();
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(until("the end of dcctl wait", || waiting.try_wait().unwrap()).code(), Some(2));
    output_of(&cluster, &format!("dcctl wait {id}_0"));
    assert_fails(&cluster, &format!("dcctl wait {id}_[0,5]"), 5, "_5: failed, with status 5");
    assert_fails(&cluster, "dcctl wait 99", 125, "there is no job 99");
    let event: Value = serde_json::from_str(&report(&format!("{id}_5.0 --json"))).unwrap();
    assert!(event["job"]["command"].as_str().unwrap().contains("exit 2"), "{event}");
}

#[test]
fn the_step_of_a_requeued_script_is_that_of_its_next_run() {
    let cluster = cluster_with_srun();
    let id = submit(&cluster, "", "./srun sh -c '[ -e again ] && exit 3; touch again; exit 2'");
    assert_fails(&cluster, &format!("dcctl wait {id}.0"), 2, &format!("job {id}.0: failed"));
    assert_fails(&cluster, &format!("dcctl wait {id}"), 2, "failed");
    output_of(&cluster, "dcctl drain n1");
    output_of(&cluster, "dcctl drain n2");
    output_of(&cluster, &format!("dcctl requeue {id}"));
    assert_fails(&cluster, &format!("dcqueue -j {id}.0"), 125, "has not begun a step 0");
    output_of(&cluster, "dcctl resume n1");
    assert_fails(&cluster, &format!("dcctl wait {id}.0"), 3, "failed");
}

#[test]
fn dccancel_stops_a_step_and_leaves_its_script() {
    let cluster = cluster_with_srun();
    let id = submit(&cluster, "", "./srun sh -c 'touch begun; sleep 600'; exit 4");
    until("the step", || cluster.path("begun").exists().then_some(()));
    output_of(&cluster, &format!("dccancel {id}.0"));
    assert_fails(&cluster, "dcctl wait last", 4, "failed");
}

#[test]
fn an_srun_is_one_job() {
    let cluster = cluster_with_srun();
    let srun = cluster.path("srun").display().to_string();
    let mut command = std::process::Command::new(srun);
    let model = cluster.command("dcrun", &[]);
    for (name, value) in model.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    assert!(command.current_dir(cluster.path("")).args(["echo", "hello"]).output().unwrap().status.success());
    output_of(&cluster, "dcctl wait last");
    assert_eq!(output_of(&cluster, "dcqueue -a -h -P -o id"), "1\n");
    assert_eq!(output_of(&cluster, "dcacct -nP -o jobid,kernel"), "1|echo\n");
    assert_eq!(output_of(&cluster, "dcqueue -h -P -o id -j 1.0"), "2\n");
    assert_eq!(output_of(&cluster, "dclog last"), "hello\n");
    let report = output_of(&cluster, "dcrun --report echo");
    assert!(report.contains("echo hello\ndirectory: ") && !report.contains("trap"), "{report}");
}

#[test]
fn jobs_on_one_machine_have_the_same_names() {
    let dir = TestDir::new();
    let run = |program: &str, line: &str| dir.command(built_path(program)).args(line).run();
    let _ = dir.dcrun("-n 1 -J first -o out echo hello").run().assert_status(0);
    let _ = run("dcctl", "wait first").assert_status(0);
    assert_eq!(run("dclog", "last").assert_status(0).stdout_text(), "hello\n");
    let listed: Value = serde_json::from_str(&run("dcrun", "--list --json").stdout_text()).unwrap();
    let id = &listed["uuid"].as_str().unwrap()[..8];
    for word in ["first", "last", id, &u32::from_str_radix(id, 16).unwrap().to_string()] {
        let report = run("dcrun", &format!("--report {word}")).assert_status(0).stdout_text();
        assert!(report.contains("echo hello\ndirectory: ") && report.contains("/out\n"), "{report}");
    }

    let running =
        dir.dcrun("-n 1 -J second").shell_kernel("test -e go || { touch begun; sleep 600; }").start();
    until("the job's start", || dir.path("begun").exists().then_some(()));
    assert!(run("dcrun", "--report second").assert_status(0).stdout_text().starts_with("running"));
    let _ = run("dccancel", "second").assert_status(0);
    let _ = run("dcctl", "wait last").assert_status(143);
    let _ = running.finish().assert_status(143);
    dir.write("go", "");
    let _ = dir.dcrun("--resume second").run().assert_status(0);
    let _ = run("dcctl", "wait second").assert_status(0);
}

#[test]
fn dependencies_take_the_names_of_jobs() {
    let cluster = OneHostCluster::start();
    submit(&cluster, "-H -J Mesh", "echo mesh >>order");
    submit(&cluster, "-J solve -d Mesh", "echo solve >>order");
    fs::write(cluster.path("plot"), "echo plot >>order").unwrap();
    output_of(&cluster, "dcrun --detach -n 1 -J plot -d afterok:last sh plot");
    submit(&cluster, "-H -J mail", "echo mail >>order");
    output_of(&cluster, "dcctl update mail dependency=afterany:plot,after:1");
    assert_fails(&cluster, "dcbatch -d afterok:1:nobody --wrap true", 125, "nobody is not the number");
    output_of(&cluster, "dcctl release mail Mesh");
    output_of(&cluster, "dcctl wait mail");
    assert_eq!(fs::read_to_string(cluster.path("order")).unwrap(), "mesh\nsolve\nplot\nmail\n");
}

#[test]
fn the_list_shows_that_a_sweeps_command_goes_on() {
    let test_dir = dc_integration::TestDir::new();
    fs::write(test_dir.path("runs.csv"), "x\n2\n5\n").unwrap();
    let _ = test_dir.dcrun("--subtasks runs.csv expr 100 / {x}").run().assert_status(0);
    let listed = test_dir.dcrun("--list").run().assert_status(0).stdout_text();
    assert!(listed.contains("expr 100 / …"), "{listed}");
}
