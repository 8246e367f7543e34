//! `dcsched simulate` with exports of sacct. `fixtures/sacct` is a seeded workload as Slurm 22.05 with slurmdbd ran it.

use dc_integration::command::{FinishedCommand, TestCommand};
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{TestDir, built_path, until, workspace_root};
use serde_json::{Value, json};
use std::fs;

/// 2026-01-01, a Thursday.
const ORIGIN: u64 = 1_767_225_600;
const HEADER: &str =
    "JobID|User|Partition|Eligible|Start|End|Timelimit|State|ReqTRES|AllocTRES|NodeList|Constraints";
const NODE: &str = "[[nodes]]\nname = 'n1'\ncpus = '0-3'\nmemory = '4000M'\nfeatures = ['old']\n";

fn simulate(dir: &TestDir, options: &str) -> FinishedCommand {
    let command = TestCommand::new(built_path("dcsched")).dir(dir.path("")).env("TZ", "UTC");
    command.args("simulate jobs.txt --config dc.toml").args(options).run()
}

fn report(dir: &TestDir, options: &str) -> Value {
    serde_json::from_str(&simulate(dir, &format!("--json {options}")).assert_status(0).stdout_text()).unwrap()
}

/// A job of ada's with a limit of an hour, whose times count from [`ORIGIN`]. Its queue has its id as the name.
fn job(id: &str, times: [u64; 3], tres: &str) -> String {
    let [eligible, start, end] = times.map(|it| ORIGIN + it);
    let queue = id.split('_').next().unwrap();
    format!("{id}|ada|{queue}|{eligible}|{start}|{end}|01:00:00|COMPLETED|{tres}|{tres}|n1|")
}

fn site(config: &str, jobs: &[String]) -> TestDir {
    let dir = TestDir::new();
    dir.write("dc.toml", config);
    dir.write("jobs.txt", format!("{HEADER}\n{}\n", jobs.join("\n")));
    dir
}

/// The mean wait of each queue in a replay.
fn waits(report: &Value, replay: usize) -> Vec<f64> {
    let groups = report["waits"].as_array().unwrap().iter();
    let queues = groups.filter(|it| !it["queue"].is_null() && it["cpus_min"].is_null());
    queues.map(|it| it["replays"][replay]["mean_s"].as_f64().unwrap()).collect()
}

fn replayed_waits(config: &str, jobs: &[String]) -> Vec<f64> {
    waits(&report(&site(config, jobs), "--from 2026-01-01"), 0)
}

#[test]
fn a_real_slurms_waits_are_close_to_the_replayed_ones() {
    let fixture =
        |name: &str| fs::read(workspace_root().join("tests/integration/fixtures/sacct").join(name)).unwrap();
    let dir = site("[[queues]]\nname = 'cpu'\nnodes = 'n[1-3]'\n[[queues]]\nname = 'gpu'\nnodes = 'g1'", &[]);
    dir.write("jobs.txt", fixture("jobs.txt"));
    dir.write("scontrol", fixture("nodes.txt"));
    let found = report(&dir, "--nodes scontrol");
    assert_eq!(
        found["jobs"],
        json!({"started": 46, "never_started": 5, "running_at_first": 3, "compared": 43})
    );
    let (all, replay) = (&found["waits"][0], &found["replays"][0]);
    assert_eq!((&replay["refused"], &replay["cpus"], &replay["gpus"]), (&json!([]), &json!(16), &json!(2)));
    let [recorded, replayed] =
        [&all["recorded"], &all["replays"][0]].map(|it| it["mean_s"].as_f64().unwrap());
    assert!((0.7 * recorded..recorded).contains(&replayed), "{all}");

    dir.write(
        "sinfo",
        "NODELIST|CPUS|S:C:T|MEMORY|GRES\nn[1-3]|4|1:4:2|4000|(null)\ng1|4|1:4:1|4000|gpu:a100:2(S:0,1)\n",
    );
    assert_eq!(report(&dir, "--nodes sinfo"), found);
    // Exports that overlap were joined.
    dir.write("jobs.txt", fixture("jobs.txt").repeat(2));
    assert_eq!(report(&dir, "--nodes scontrol")["waits"], found["waits"]);
    let text = simulate(&dir, "--nodes scontrol").assert_status(0).stdout_text();
    assert!(text.lines().any(|line| line.starts_with("gpu ") && line.contains(" 13 ")), "{text}");
}

#[test]
fn jobs_wait_for_cores_memory_and_typed_gpus() {
    let second_waits = |config: &str, tres: &str| {
        replayed_waits(config, &[job("1", [0, 0, 100], tres), job("2", [10, 500, 600], tres)])[1]
    };
    let with_gpus = format!("{NODE}resources = 'gpu:a100:1,gpu:v100:1'");
    for (tres, wait) in [
        ("cpu=2,mem=2000M,node=1,gres/gpu=1", 0.0),
        ("cpu=3,node=1", 90.0),
        ("cpu=1,mem=3.91G,node=1", 90.0),
        ("cpu=1,node=1,gres/gpu=1,gres/gpu:a100=1", 90.0),
        ("cpu=1,node=1,license/lab=1", 90.0),
    ] {
        assert_eq!(
            second_waits(&format!("{with_gpus}\n[[licenses]]\nname = 'lab'\ncount = 1"), tres),
            wait,
            "{tres}"
        );
    }
    let threads =
        "[scheduler]\ncpu = 'thread'\n[[nodes]]\nname = 'n1'\ntopology = 'synthetic:package:2 core:2 pu:2'";
    assert_eq!([second_waits(threads, "cpu=4,node=1"), second_waits(threads, "cpu=6,node=1")], [0.0, 90.0]);
}

#[test]
fn each_task_of_an_array_runs_its_own_time() {
    let tasks = [(1, 10), (2, 1000), (3, 30), (4, 5)];
    let mut jobs = tasks.map(|(task, time)| job(&format!("1_{task}"), [0, 0, time], "cpu=2,node=1")).to_vec();
    assert_eq!(replayed_waits(NODE, &jobs), [(10.0 + 40.0) / 4.0]);
    jobs.push(format!("1_[5-9%1]|ada|1|{ORIGIN}|Unknown|Unknown|01:00:00|PENDING|cpu=2||None assigned|"));
    assert_eq!(replayed_waits(NODE, &jobs), [(10.0 + 1010.0 + 1040.0) / 4.0]);
}

#[test]
fn jobs_that_ran_at_the_start_of_the_export_keep_their_time() {
    // Job 2 waited for a job that had ended before the export begins, at 1000.
    let jobs = [
        job("1", [0, 200, 1000], "cpu=1,node=1"),
        job("2", [100, 1200, 1300], "cpu=1,node=1"),
        job("3", [300, 400, 2000], "cpu=2,node=1"),
        job("4", [1500, 2000, 2100], "cpu=4,node=1"),
    ];
    let found = report(&site(NODE, &jobs), "");
    assert_eq!((waits(&found, 0), &found["jobs"]["running_at_first"]), (vec![900.0, 500.0], &json!(2)));
    assert_eq!(found["utilisation"]["cpus"], (100.0 + 2000.0 + 400.0) / 4400.0);
}

#[test]
fn two_configurations_are_compared_and_refusals_named() {
    let queues = |rules: &str| {
        format!("{NODE}[[queues]]\nname = '1'\nusers = ['ada']\n{rules}\n[[queues]]\nname = '2'\n")
    };
    let one = |id: &str, times| job("1", times, "cpu=1,node=1").replacen('1', id, 1);
    let jobs = [
        one("11", [0, 0, 100]) + "old|new",
        one("12", [0, 0, 100]),
        one("13", [0, 0, 100]).replace("ada", "bob"),
        job("2", [0, 0, 100], "cpu=5,node=1"),
    ];
    let dir = site(&(queues("") + "[node]\nfeatures = ['new']"), &jobs);
    dir.write(
        "new.toml",
        queues("cores_per_user = 1\nhours = ['Fri 00:00-12:00']") + "[node]\nfeatures = ['new']",
    );
    let found = report(&dir, "--compare new.toml");
    assert_eq!([waits(&found, 0), waits(&found, 1)], [[0.0], [86_450.0]], "{found}");
    let text = simulate(&dir, "--compare new.toml").assert_status(0).stdout_text();
    for part in
        ["new.toml refuses 2 jobs", "  13: -p 1: you have access to no queue", "  2: 1 task of 5 cores"]
    {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_preempted_job_runs_again_and_keeps_its_first_wait() {
    let config = format!("{NODE}[[queues]]\nname = '1'\n[[queues]]\nname = '2'\npreempts = ['1']");
    let jobs = [job("1", [0, 0, 1000], "cpu=4"), job("2", [100, 1000, 1200], "cpu=4")];
    let found = report(&site(&config, &jobs), "--from 2026-01-01");
    assert_eq!(
        (waits(&found, 0), &found["replays"][0]["utilisation"]["cpus"]),
        (vec![0.0, 0.0], &json!(1.0))
    );
}

#[test]
fn jobs_that_never_start_are_named() {
    let maintenance =
        "[[maintenance]]\nname = 'move'\nfrom = 2025-12-01T00:00:00\nuntil = 2027-01-01T00:00:00";
    let found = report(&site(&format!("{NODE}{maintenance}"), &[job("7", [0, 0, 9], "cpu=1")]), "");
    let stuck = &found["replays"][0]["stuck"][0];
    assert!(stuck["jobs"] == json!(["7"]) && stuck["reason"].as_str().unwrap().contains("move"), "{found}");
}

#[test]
fn bad_exports_give_one_line() {
    let good = job("1", [0, 0, 9], "cpu=1");
    for (jobs, config, parts) in [
        (
            good.replace(&format!("|{ORIGIN}|"), "|Ystday 14:00|"),
            NODE,
            ["line 2: Eligible Ystday", "SLURM_TIME_FORMAT"],
        ),
        (good.replace("cpu=1", "cpu=many"), NODE, ["line 2: ReqTRES cpu=many", "wanted a number"]),
        (good[..20].to_owned(), NODE, ["line 2: it has 5 fields", "dc-replay(7)"]),
        (String::new(), NODE, ["jobs.txt", "no job that ran"]),
        (
            good.clone(),
            "[[queues]]\nname = 'a'\nnodes = 'n[1-2]'",
            ["size of n[1-2] is not known", "--nodes"],
        ),
    ] {
        let ended = simulate(&site(config, &[jobs]), "").assert_status(125).assert_stderr_line(&parts);
        assert_eq!((ended.stderr_text().lines().count(), &*ended.stdout_text()), (1, ""));
    }
}

#[test]
fn the_manuals_commands_replay_dcs_own_jobs() {
    let cluster = OneHostCluster::start();
    for options in [&["-c2", "--mem=100M"][..], &["-a1-3"], &["-N2", "-t5"]] {
        let args = [options, &["--wait", "-o", "/dev/null", "--wrap", "true"]].concat();
        assert!(cluster.run("dcbatch", &args).status.success());
    }
    let page = fs::read_to_string(workspace_root().join("man/dc-replay.7")).unwrap();
    let commands = page.split(".Bd -literal -offset indent\n").nth(1).unwrap().split("\n.Ed").next().unwrap();
    let script = format!(
        "{:?} {:?} slurm; PATH=$PWD/slurm:{:?}:$PATH\n{} --json --from 2026-01-01\n\
         dcinfo --json >nodes.txt; dcsched simulate jobs.txt --nodes nodes.txt --json --from 2026-01-01",
        workspace_root().join("tools/slurm-links"),
        built_path("dcrun"),
        built_path("dcsched").parent().unwrap(),
        commands.replace("\\e", "\\")
    );
    until("all five runs in the report", || {
        let mut shell = std::process::Command::new("sh");
        let ended = shell
            .args(["-ec", &script])
            .current_dir(cluster.path(""))
            .env("DC_CONFIG", cluster.path("dc.toml"));
        let ended = ended.output().unwrap();
        assert!(ended.status.success(), "{ended:?}");
        let reports = serde_json::Deserializer::from_slice(&ended.stdout).into_iter::<Value>();
        let counts: Vec<_> = reports.map(|it| it.unwrap()["jobs"]["compared"].clone()).collect();
        (counts == [5, 5]).then_some(())
    });
}
