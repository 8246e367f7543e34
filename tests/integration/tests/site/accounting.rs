//! Accounting, recurring jobs, `--notify` and monitoring, in a cluster of two nodes with two cores each.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{TestDir, built_path, until};
use dc_model::cluster::query::accounting::{AccountingEntry, JOBS_PER_PAGE};
use serde_json::{Value, json};
use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

const WAIT_FOR_GO: &str = "while [ ! -e go ]; do sleep 0.05; done";

/// Runs a command that must succeed, and returns its output.
fn output_of(cluster: &OneHostCluster, name: &str, args: &[&str]) -> String {
    let (status, out, err) = cluster.run_captured(name, args);
    assert_eq!(status, 0, "{name} {args:?}: {err}");
    out
}

fn accounting_rows(cluster: &OneHostCluster, args: &[&str]) -> Vec<Value> {
    cluster.json_rows("dcacct", &[&["-S", "now-1hour"], args].concat(), "jobs")
}

fn number(row: &Value, name: &str) -> u64 {
    row[name].as_u64().unwrap_or_else(|| panic!("{name}: {row}"))
}

fn fields(row: &Value, names: &str) -> Value {
    names.split(' ').map(|name| row[name].clone()).collect()
}

fn restart_dcsched(cluster: &mut OneHostCluster) {
    cluster.kill_dcsched();
    cluster.start_dcsched();
}

fn http(cluster: &OneHostCluster, request: &str) -> String {
    let mut stream = UnixStream::connect(cluster.path("metrics")).unwrap();
    stream.write_all(format!("{request} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn accounting_records_job_resource_usage() {
    let cluster = OneHostCluster::start();
    fs::write(cluster.path("list"), "a 100\nb 100\nc 200\n").unwrap();
    // Each subtask is killed once: all of its work before a checkpoint, or after it.
    let work = "dd if=/dev/zero of=/dev/null bs=64M count=4 2>/dev/null";
    let save = format!("echo state | {} save --step 1", built_path("dcspool").display());
    for (first, second) in [(work, &*save), (&*save, work)] {
        let kernel = format!("[ $DC_ATTEMPT = 2 ] || {{ {first}; {second}; kill -9 $$; }}");
        output_of(
            &cluster,
            "dcrun",
            &["-n", "2", "--restarts=1", "--subtasks", "list", "--", "sh", "-c", &kernel],
        );
    }
    let [kept, lost] = &accounting_rows(&cluster, &[])[..] else { panic!() };
    let facts = fields(kept, "state status subtasks cells restarts balance_permille cores");
    assert_eq!(facts, json!(["completed", 0, 3, 400, 3, 1500, 2]));
    // A sample may find both ranks with their buffers.
    assert!((64 << 20..192 << 20).contains(&number(kept, "peak_bytes")), "{kept}");
    assert!(number(kept, "cpu_ms") > 0 && number(lost, "lost_ms") > 0, "{kept} {lost}");
    let useful_ms = number(kept, "core_ms") - number(kept, "lost_ms");
    assert!(useful_ms > number(kept, "cpu_ms") / 2, "{kept}");
    assert_eq!(number(kept, "saved_ms"), useful_ms / 2);
    assert!(["submitted_ms", "started_ms", "ended_ms"].map(|name| number(kept, name)).is_sorted());

    output_of(&cluster, "dcbatch", &["-W", "-J", "=a|\"b", "--wrap", "true"]);
    let shown =
        |form| output_of(&cluster, "dcacct", &["-j", "3", "--format=JobIDRaw,JobName%30,ExitCode", form]);
    assert_eq!(shown("-nP"), "3|=a\\u{7c}\"b|0:0\n");
    assert_eq!(shown("--csv"), "jobid,jobname,exitcode\n3,\"'=a|\"\"b\",0:0\n");
    for other in [["-s", "F,TO"], ["-u", "54321"], ["-E", "now-30minutes"]] {
        assert!(accounting_rows(&cluster, &other).is_empty(), "{other:?}");
    }
    let (status, out, err) = cluster.run_captured("dcacct", &["-n", "-A", "other"]);
    assert!(status == 0 && out.is_empty() && err.contains("no account is called other"), "{out}{err}");
    assert_eq!([["-j", "9"], ["-S", "soon"]].map(|args| cluster.run_captured("dcacct", &args).0), [1, 125]);
}

#[test]
fn a_script_is_charged_once_across_a_kill_of_the_scheduler() {
    let mut cluster = OneHostCluster::start();
    let script =
        format!("{} -n 2 sleep 0.05; touch stepped; {WAIT_FOR_GO}; exit 3", built_path("dcrun").display());
    output_of(&cluster, "dcbatch", &["-n", "4", "-A", "sea", "--wrap", &script]);
    until("the step", || cluster.path("stepped").exists().then_some(()));
    assert_eq!(output_of(&cluster, "dcacct", &["-bnP", "-j", "1"]), "1|running|\n2|completed|0:0\n");
    restart_dcsched(&mut cluster);
    fs::write(cluster.path("go"), "").unwrap();
    let script = until("its end", || accounting_rows(&cluster, &["-X", "-s", "failed"]).pop());
    assert_eq!(fields(&script, "status cores nodes"), json!([3, 4, 2]));
    assert_eq!(number(&script, "core_ms") / 4, number(&script, "elapsed_ms"));
    let sums = cluster.json_rows("dcacct", &["--by", "user,account"], "sums");
    assert_eq!(fields(&sums[0], "account jobs failed core_ms"), json!(["sea", 2, 1, script["core_ms"]]));
    assert_eq!(
        output_of(&cluster, "dcacct", &["--by", "kernel", "-nPo", "kernel,jobs"]),
        "(script)|1\nsleep|1\n"
    );
}

const PRICED_SITE: &str = r#"lease = "60s"
[[nodes]]
name = "n1"
topology = "synthetic:[numa(memory=64GiB)] core:12 pu:1"
resources = "gpu:3,shard:12"
[[nodes]]
name = "n2"
topology = "synthetic:[numa(memory=64GiB)] core:6 pu:1"
resources = "gpu:1"
[[queues]]
name = "paid"
memory_default = "1G/cpu"
charge_per_gib = 0.5
charge_per_gpu = 20
[[accounts]]
name = "sea"
users = "all"
gpu_budget = 9
budget_period = "year""#;

#[test]
fn memory_and_gpus_are_charged_across_a_kill_of_the_scheduler() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.configure(PRICED_SITE);
    restart_dcsched(&mut cluster);
    ["n1", "n2"].into_iter().for_each(|name| cluster.spawn("dcd", &["--name", name]));
    until("two nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
    let slurm = |cluster: &OneHostCluster, name: &str, options: &str, last: &str| {
        let output =
            cluster.command("dcrun", &[]).arg0(name).args(options.split(' ')).arg(last).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let script = format!("echo >>started; {WAIT_FOR_GO}");
    for options in ["-N2 -n3 --gpus=3", "-a 0-1 -N2 --mem=6G", "-a 0-1 --mem=5G", "--gres=shard:1"] {
        slurm(&cluster, "sbatch", &format!("{options} --wrap"), &script);
    }
    until("all to run", || fs::read(cluster.path("started")).ok().filter(|lines| lines.len() == 6));
    restart_dcsched(&mut cluster);
    fs::write(cluster.path("go"), "").unwrap();
    let rows = until("the ends", || {
        Some(accounting_rows(&cluster, &["-s", "completed"])).filter(|it| it.len() == 8)
    });
    assert_eq!(
        output_of(&cluster, "dcacct", &["-j1,2,3,4", "-nPo", "jobid,ncpus,allocmem,gpus,billing"])
            .replace('\n', " "),
        "1|3|3.0G|3|60 2|4|24.0G|0|12 2_0|2|12.0G|0|6 2_1|2|12.0G|0|6 3|2|10.0G|0|5 3_0|1|5.0G|0|2.5 3_1|1|5.0G|0|2.5 4|1|1.0G|0|5 "
    );
    for row in &rows {
        let expected_ms = number(row, "core_ms") * number(row, "billing_milli") / 1000 / number(row, "cores");
        assert!(expected_ms > 0 && number(row, "billing_ms") == expected_ms, "{row}");
    }
    assert_eq!(number(&rows[7], "gpu_ms"), number(&rows[7], "core_ms") / 4);
    assert_eq!(
        slurm(&cluster, "sacct", "-XnP -j1 -o", "AllocTRES"),
        "billing=60,cpu=3,gres/gpu=3,mem=3G,node=2\n"
    );
    let sum = &cluster.json_rows("dcacct", &["--by", "account"], "sums")[0];
    for name in ["billing_ms", "gpu_ms"] {
        let of_jobs = rows.iter().filter(|row| row["tasks"].is_null()).map(|row| number(row, name));
        assert_eq!(number(sum, name), of_jobs.sum::<u64>());
    }
    let queues = output_of(&cluster, "dcctl", &["queues"]);
    assert!(queues.contains("1G/cpu") && queues.contains("1/core,0.5/GiB,20/gpu"), "{queues}");
    let account = &cluster.json_rows("dcctl", &["shares"], "shares")[0];
    assert_eq!(fields(account, "gpu_budget period"), json!([9, "year"]));
}

#[test]
fn a_reload_changes_the_price_of_a_running_script() {
    let cluster = OneHostCluster::start();
    output_of(&cluster, "dcbatch", &["-p", "a", "--wrap", WAIT_FOR_GO]);
    let after =
        |ms| until("time", || accounting_rows(&cluster, &[]).pop().filter(|it| number(it, "core_ms") > ms));
    after(20);
    cluster.configure("lease = '60s'\n[[queues]]\nname = 'a'\ncharge_per_core = 0");
    output_of(&cluster, "dcctl", &["reload"]);
    let charge_ms = number(&after(0), "billing_ms");
    assert!(charge_ms > 0 && number(&after(charge_ms + 100), "billing_ms") == charge_ms);
}

#[test]
fn each_task_of_an_array_has_its_state_and_exit_code() {
    let mut cluster = OneHostCluster::start();
    let task = format!("[ $DC_ARRAY_TASK_ID -lt 2 ] || {WAIT_FOR_GO}; exit $DC_ARRAY_TASK_ID");
    output_of(&cluster, "dcbatch", &["-H", "-a", "0-9%2", "--mem=90M", "--wrap", &task]);
    let shown = |cluster: &OneHostCluster, jobs| {
        output_of(cluster, "dcacct", &["-bnP", "-j", jobs]).replace('\n', " ")
    };
    assert_eq!(shown(&cluster, "1"), "1|waiting| 1_[0-9]|waiting| ");
    output_of(&cluster, "dcctl", &["release", "1"]);
    let first = "1_0|completed|0:0 1_1|failed|1:0";
    let wanted = format!("1|running| {first} 1_2|running| 1_3|running| 1_[4-9]|waiting| ");
    until("two running tasks", || (shown(&cluster, "1") == wanted).then_some(()));
    output_of(&cluster, "dccancel", &["1_[2,9]"]);
    until("the next task", || (shown(&cluster, "1_4") == "1_4|running| ").then_some(()));
    output_of(&cluster, "dccancel", &["1"]);
    until("the end", || shown(&cluster, "1").starts_with("1|cancelled").then_some(()));
    restart_dcsched(&mut cluster);
    let rest = ["2", "3", "4", "[5-8]", "[9]"].map(|tasks| format!("1_{tasks}|cancelled|0:15 ")).concat();
    assert_eq!(shown(&cluster, "1"), format!("1|cancelled|0:15 {first} {rest}"));
    assert_eq!(shown(&cluster, "1_[1,7]"), "1_1|failed|1:0 1_7|cancelled|0:15 ");
    let failed = accounting_rows(&cluster, &["-s", "failed"]).remove(0);
    assert!(
        failed["tasks"] == "1" && number(&failed, "peak_bytes") > 0 && failed["nodelist"] != "",
        "{failed}"
    );
    assert_eq!(output_of(&cluster, "dcacct", &["--by", "user", "-nPo", "jobs"]), "1\n");
    assert_eq!(failed["asked_bytes"], 90 << 20);
    assert_eq!(cluster.run_captured("dcacct", &["-j", "1_10"]).0, 1);
}

#[test]
fn a_cancelled_task_that_ends_in_an_outage_keeps_its_end() {
    let mut cluster = OneHostCluster::start();
    let task = format!("trap '' TERM; echo >began; {WAIT_FOR_GO}; echo >ended");
    output_of(&cluster, "dcbatch", &["-a", "1", "--wrap", &task]);
    until("the task's start", || cluster.path("began").exists().then_some(()));
    output_of(&cluster, "dccancel", &["1_1"]);
    cluster.kill_dcsched();
    std::fs::write(cluster.path("go"), "").unwrap();
    let ended_at = until("the task's end", || cluster.path("ended").metadata().ok()?.modified().ok());
    until("an outage of 4 s", || (ended_at.elapsed().ok()?.as_secs() >= 4).then_some(()));
    let restarted_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    cluster.start_dcsched();
    let is_cancelled_task = |row: &serde_json::Value| row["tasks"] == "1" && row["state"] == "cancelled";
    let task =
        until("the task's entry", || accounting_rows(&cluster, &[]).into_iter().find(is_cancelled_task));
    assert!(number(&task, "ended_ms") < restarted_ms, "{restarted_ms}: {task}");
}

#[test]
fn an_attempt_that_times_out_is_charged() {
    let cluster = OneHostCluster::start();
    assert_eq!(
        cluster
            .run_captured("dcrun", &["-c", "2", "--subtask-time", "1s", "--restarts", "0", "sleep", "60"])
            .0,
        124
    );
    let job = accounting_rows(&cluster, &[]).remove(0);
    assert!(number(&job, "core_ms") >= 2000 && number(&job, "peak_bytes") > 0, "{job}");
    assert_eq!(job["lost_ms"], job["core_ms"]);
}

#[test]
fn long_accounting_lists_and_reports_are_complete() {
    let cluster = OneHostCluster::without_nodes();
    let count = 2 * JOBS_PER_PAGE as u64;
    let entry = |id| AccountingEntry {
        id,
        ended_ms: (count - id) / 7,
        kernel: format!("{id:04}"),
        ..AccountingEntry::default()
    };
    dcsched_accounting::database::write_entries(
        &cluster.path("scheduler/books.sqlite"),
        (1..=count).map(entry),
    )
    .unwrap();
    let wanted: String = (1..=count).map(|id| format!("{id:04}\n")).collect();
    for [option, value] in [["-E", "now"], ["--by", "kernel"]] {
        assert_eq!(output_of(&cluster, "dcacct", &["-anPo", "kernel", option, value]), wanted);
    }
    let task = |position| AccountingEntry { id: count + 1, position, ..entry(position) };
    dcsched_accounting::database::write_entries(
        &cluster.path("scheduler/books.sqlite"),
        (1..=count).map(task),
    )
    .unwrap();
    assert_eq!(output_of(&cluster, "dcacct", &["-nPo", "kernel", "-j", &(count + 1).to_string()]), wanted);
}

/// A mounted file system.
struct MountedDisk(std::path::PathBuf);

impl Drop for MountedDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn job_accounting_survives_full_disk_and_kills() {
    let mut cluster = OneHostCluster::start();
    let (dir, filler) = (cluster.path("disk"), cluster.path("disk/filler"));
    fs::create_dir(&dir).unwrap();
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=256k", "tmpfs"]).arg(&dir).output();
    let disk = mounted.is_ok_and(|it| it.status.success()).then(|| MountedDisk(dir.clone()));
    if disk.is_some() {
        fs::write(&filler, vec![1; 1 << 20]).unwrap_err();
    } else {
        dc_test_support::skip!("no disk can be mounted here: a missing directory stands for the full one");
        fs::remove_dir(&dir).unwrap();
    }
    cluster.configure("books = \"./disk/books\"\nmetrics = \"./metrics\"\nended_jobs_max = 1");
    restart_dcsched(&mut cluster);
    (0..3).for_each(|_| drop(output_of(&cluster, "dcrun", &["true"])));
    let health =
        until("the failed write", || Some(http(&cluster, "GET /health")).filter(|it| it.contains(" 503 ")));
    assert!(health.contains("cannot write the accounting database"), "{health}");
    let before = accounting_rows(&cluster, &[]);
    assert_eq!(before.len(), 3);
    restart_dcsched(&mut cluster);
    assert_eq!(accounting_rows(&cluster, &[]), before);
    if disk.is_some() { fs::remove_file(filler) } else { fs::create_dir(dir) }.unwrap();
    until("the write", || {
        http(&cluster, "GET /metrics").contains("\ndc_books_pending_jobs 0\n").then_some(())
    });
    assert!(http(&cluster, "GET /health").starts_with("HTTP/1.1 200 OK\r\n"));
    restart_dcsched(&mut cluster);
    assert_eq!(accounting_rows(&cluster, &[]), before);
}

#[test]
fn metrics_count_jobs_nodes_and_cores() {
    let mut cluster = OneHostCluster::start();
    cluster.configure("metrics = \"0.0.0.0:9100\"");
    assert!(cluster.run_captured("dcsched", &["--check-config"]).2.contains("127.0.0.1:PORT"));
    cluster.configure("metrics = \"./metrics\"");
    restart_dcsched(&mut cluster);
    let _silent = UnixStream::connect(cluster.path("metrics")).unwrap();
    output_of(&cluster, "dcrun", &["-N", "2", "true"]);
    output_of(&cluster, "dcbatch", &["--wrap", WAIT_FOR_GO]);
    output_of(&cluster, "dcbatch", &["--hold", "--wrap", "true"]);
    let text = http(&cluster, "GET /metrics");
    assert!(text.contains("application/openmetrics-text") && text.ends_with("\n# EOF\n"), "{text}");
    let counts = [
        ("jobs", "running", 1),
        ("jobs", "waiting", 1),
        ("jobs_ended_total", "completed", 1),
        ("nodes", "up", 2),
        ("cores", "idle", 3),
    ];
    for (name, state, count) in counts {
        assert!(text.contains(&format!("\ndc_{name}{{state=\"{state}\"}} {count}\n")), "{name}: {text}");
    }
    let page = fs::read_to_string(dc_integration::workspace_root().join("man/dcsched.8")).unwrap();
    for name in
        text.lines().filter(|line| line.starts_with("dc_")).filter_map(|it| it.split([' ', '{']).next())
    {
        let mut items =
            page.lines().filter(|line| line.starts_with(".It Li ")).flat_map(|line| line.split(' '));
        assert!(items.any(|word| word == name), "{name}");
    }
    let statuses = ["GET /", "POST /health", "?"].map(|request| http(&cluster, request)[9..12].to_owned());
    assert_eq!(statuses, ["404", "405", "400"]);
}

const NOTIFY_COMMAND: &str =
    "echo \"$DC_NOTIFY_JOB $DC_NOTIFY_NAME $DC_NOTIFY_STATE $DC_NOTIFY_STATUS\" >>told";

#[test]
fn each_job_end_is_notified_once() {
    let mut cluster = OneHostCluster::without_nodes();
    output_of(
        &cluster,
        "dcbatch",
        &["-J", "$(id)", "--notify", &format!("{NOTIFY_COMMAND}; echo oops >&2"), "--wrap", "true"],
    );
    output_of(&cluster, "dccancel", &["1"]);
    // The command's usual time limit is more than this queue allows.
    cluster.configure("[[queues]]\nname = 'main'\ntime_max = '59s'");
    restart_dcsched(&mut cluster);
    cluster.spawn("dcd", &["--name", "n1"]);
    let settle =
        || until("an empty queue", || cluster.json_rows("dcqueue", &[], "jobs").is_empty().then_some(()));
    settle();
    output_of(&cluster, "dcrun", &["--notify", NOTIFY_COMMAND, "true"]);
    output_of(&cluster, "dcrun", &["--detach", "--notify", NOTIFY_COMMAND, "false"]);
    settle();
    let told = fs::read_to_string(cluster.path("told")).unwrap();
    assert_eq!(told, "1 $(id) cancelled 143\n3 true completed 0\n4 false failed 1\n");
    assert_eq!(fs::read_to_string(cluster.path("dc-1.notify")).unwrap(), "oops\n");
    assert!(!cluster.path("dc-4.notify").exists());
}

#[test]
fn dcrun_notifies_on_one_machine() {
    let scratch = TestDir::new();
    let run = scratch
        .dcrun("-J here --notify")
        .arg(format!("{NOTIFY_COMMAND}; exit 9"))
        .shell_kernel("exit 3")
        .run();
    run.assert_status(3).assert_stderr(&["--notify failed"]);
    assert_eq!(fs::read_to_string(scratch.path("told")).unwrap(), " here failed 3\n");
}

/// Installs a cron table whose jobs run in the cluster's directory. Returns dccron's status and messages.
fn install_cron_table(cluster: &OneHostCluster, text: &str) -> (i32, String) {
    fs::write(cluster.path("table"), text).unwrap();
    let done = cluster.command("dccron", &["table"]).env("HOME", cluster.path("")).output().unwrap();
    (done.status.code().unwrap(), String::from_utf8(done.stderr).unwrap())
}

#[test]
fn cron_table_is_edited_listed_and_removed() {
    let mut cluster = OneHostCluster::without_nodes();
    let text = "CRON_TZ=Asia/Tokyo\n#DC -J leap\n30 9 29 2 * true\n";
    assert_eq!(install_cron_table(&cluster, text), (0, String::new()));
    for (bad, why) in [
        ("\n61 * * * * true", "line 2: 61"),
        ("", "dccron -r"),
        ("* * * * true", "line 1: wanted five"),
        ("0 0 30 2 * true", "line 1: no date"),
        ("CRON_TZ=Nowhere\n@daily true", "time zone Nowhere"),
        ("#DC --overlap never\n@daily true", "line 1: --overlap"),
        ("#DC -t soon\n@daily true", "line 2: -t"),
        ("@daily true\n#DC -n 2", "line 2: no entry follows these options"),
    ] {
        let (status, err) = install_cron_table(&cluster, bad);
        assert!(status == 125 && err.contains(why) && err.lines().count() == 1, "{bad}: {err}");
    }
    let edit = |editor| {
        cluster
            .command("dccron", &["-e"])
            .env("VISUAL", editor)
            .env("TMPDIR", cluster.path(""))
            .output()
            .unwrap()
    };
    let err = String::from_utf8(edit("sed -i s/30/99/").stderr).unwrap();
    let kept = err.trim_end().rsplit_once("kept in ").unwrap().1;
    assert_eq!(fs::read_to_string(kept).unwrap(), text.replace("30", "99"));
    assert!(edit("sed -i s/30/45/").status.success());
    restart_dcsched(&mut cluster);
    assert_eq!(output_of(&cluster, "dccron", &["-l"]), text.replace("30", "45"));
    let runs = cluster.json_rows("dcqueue", &["--cron"], "runs");
    assert!(runs[0]["next"].as_str().unwrap().ends_with("-02-29T00:45:00Z"), "{runs:?}");
    assert!(output_of(&cluster, "dcqueue", &[]).contains("leap"));
    output_of(&cluster, "dccron", &["-r"]);
    assert_eq!(cluster.run_captured("dccron", &["-l"]).0, 1);
    assert!(cluster.json_rows("dcqueue", &["--cron"], "runs").is_empty());
}

#[test]
fn a_cron_table_is_in_the_zone_of_its_user() {
    let cluster = OneHostCluster::without_nodes();
    fs::write(cluster.path("table"), "30 12 4 7 * true\n").unwrap();
    let install = |zone: &str| {
        let done = cluster.command("dccron", &["table"]).env("TZ", zone).output().unwrap();
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stderr).unwrap()
    };
    for (zone, next_run) in [
        ("posix/Asia/Tokyo", "-07-04T03:30:00Z"),
        ("CET-1CEST", "-07-04T10:30:00Z"),
        ("AEST-10AEDT,M10.1.0,M4.1.0/3", "-07-04T02:30:00Z"),
        ("<+0545>-5:45", "-07-04T06:45:00Z"),
    ] {
        assert_eq!(install(zone), "");
        let runs = cluster.json_rows("dcqueue", &["--cron"], "runs");
        assert!(runs[0]["next"].as_str().unwrap().ends_with(next_run), "{zone}: {runs:?}");
    }
    assert!(install("No/Such").contains("the scheduler's zone is used"));
}

#[test]
fn overlapping_cron_runs_are_skipped_queued_or_replaced() {
    let cluster = OneHostCluster::start();
    let entry =
        |mode| format!("#DC -J {mode} --overlap {mode}\n@every 1s echo $GIVEN >>{mode}; {WAIT_FOR_GO}\n");
    assert_eq!(
        install_cron_table(
            &cluster,
            &format!("GIVEN='a b'\n{}", ["skip", "queue", "replace"].map(entry).concat())
        )
        .0,
        0
    );
    let states = |name| output_of(&cluster, "dcqueue", &["-a", "-n", name, "-h", "-o", "state"]);
    until("two replaced runs", || states("replace").starts_with("cancelled\ncancelled\n").then_some(()));
    assert_eq!([states("skip"), states("queue")], ["running\n", "running\nwaiting\n"]);
    assert!(output_of(&cluster, "dcqueue", &["--cron", "-n", "skip"]).contains("still running"));
    output_of(&cluster, "dccron", &["-r"]);
    fs::write(cluster.path("go"), "").unwrap();
    until("the queued run", || (states("queue") == "completed\ncompleted\n").then_some(()));
    assert_eq!(fs::read_to_string(cluster.path("queue")).unwrap(), "a b\na b\n");
}

#[test]
fn missed_cron_run_is_caught_up() {
    let mut cluster = OneHostCluster::without_nodes();
    let now_s = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    // The only multiple of this period in decades is a moment ahead.
    let due_s = now_s() + 4;
    let entry = |mode| format!("#DC -J {mode} --catch-up {mode}\n@every {due_s}s true\n");
    assert_eq!(install_cron_table(&cluster, &["once", "none"].map(entry).concat()), (0, String::new()));
    cluster.kill_dcsched();
    until("the time of the run", || (now_s() >= due_s).then_some(()));
    cluster.start_dcsched();
    restart_dcsched(&mut cluster);
    assert_eq!(output_of(&cluster, "dcqueue", &["-h", "-o", "name"]), "once\n");
    assert!(output_of(&cluster, "dcqueue", &["--cron", "-n", "none"]).contains("missed"));
}
