//! The measured usage of known loads, and the history of jobs.

use dc_client::job_history::RecordedJob;
use dc_client::report::JobEfficiency;
use dc_client::{SchedulerAddressSource, SchedulerConnection, SchedulerTarget};
use dc_integration::fixtures::library_fixture;
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::{fixture, until};
use dc_model::cluster::RunId;
use dc_model::cluster::query::history::{JobHistory, JobUsageFilter};
use dc_model::usage::Usage;
use dc_model::{JobId, Record};
use std::fs;

const MIB: u64 = 1 << 20;

fn connect(cluster: &OneHostCluster) -> SchedulerConnection {
    let config = cluster.path("dc.toml");
    let var = |name: &str| (name == "DC_CONFIG").then(|| config.clone().into_os_string());
    let dirs = dc_config::UserDirs::from_variables(var);
    let target =
        SchedulerTarget::find(SchedulerAddressSource::FromEnvOrConfig, &dirs, var, &cluster.path(""));
    SchedulerConnection::connect(&target.unwrap().unwrap()).unwrap()
}

fn submit(cluster: &OneHostCluster, name: &str, args: &[&str]) -> RunId {
    let (status, out, err) = cluster.run_captured(name, args);
    assert_eq!(status, 0, "{err}");
    RunId::of_job(JobId(out.trim().parse().unwrap()))
}

fn running_usage(connection: &mut SchedulerConnection, of: RunId, is_seen: impl Fn(&Usage) -> bool) -> Usage {
    until("a sample of the load", || {
        let rows = connection.job_usage(JobUsageFilter::default()).unwrap();
        rows.into_iter().find(|row| row.of == of).map(|row| row.usage).filter(&is_seen)
    })
}

fn ended_history(cluster: &OneHostCluster, of: RunId) -> JobHistory {
    let mut connection = connect(cluster);
    let has_ended =
        |history: &JobHistory| history.entry.ended_ms < dc_model::cluster::query::accounting::NOT_ENDED_MS;
    until("the job's end", || connection.job_history(of, true).unwrap().filter(has_ended))
}

/// Within 5 %, and what a shell and the C library take beside the load.
#[track_caller]
fn assert_near(found: u64, expected: u64, overhead: u64) {
    assert!((expected / 20 * 19..=expected / 20 * 21 + overhead).contains(&found), "{found}, not {expected}");
}

#[test]
fn processes_of_a_script_and_its_step_are_added_up() {
    let cluster = OneHostCluster::start();
    let load = fixture("load").display().to_string();
    let script = format!("{load} 2 50 100 20 & dcrun -n 1 {load} 2 50 100 20; wait");
    let job = submit(&cluster, "dcbatch", &["--parsable", "-c", "2", "--mem", "1G", "--wrap", &script]);
    let mut connection = connect(&cluster);
    let is_whole = |it: &Usage| it.totals.written_bytes >= 80 * MIB && it.totals.peak_bytes >= 200 * MIB;
    assert_near(running_usage(&mut connection, job, is_whole).current.mem_bytes, 200 * MIB, 50 * MIB);
    let nodes = connection.node_usage(Vec::new(), true).unwrap();
    assert!(
        nodes.iter().any(|node| node.current.mem_bytes >= 190 * MIB && !node.series.is_empty()),
        "{nodes:?}"
    );
    fs::write(cluster.path("go"), "").unwrap();

    let history = ended_history(&cluster, job);
    assert_near(history.entry.peak_bytes, 200 * MIB, 50 * MIB);
    assert_near(history.entry.rank_peak_bytes, 100 * MIB, 50 * MIB);
    assert_near(history.usage.totals.written_bytes, 80 * MIB, 0);
    assert_near(history.entry.written_bytes, 40 * MIB, 0);
    assert_near(history.entry.steps_written_bytes, 40 * MIB, 0);
    assert!(history.usage.totals.cpu_us / 1000 >= history.entry.cpu_ms + 200 && history.entry.cpu_ms >= 200);
    let advice = JobEfficiency::from_history(&history).advice(dc_model::JobEndState::Completed);
    assert!(advice[0].starts_with("--mem=2") || advice[0].starts_with("--mem=3"), "{advice:?}");
    assert!(connection.node_usage(Vec::new(), false).unwrap().iter().all(|node| node.current.mem_bytes == 0));
}

#[test]
fn ranks_are_added_up_and_pages_shared_by_forks_count_once() {
    let cluster = OneHostCluster::start();
    let load = fixture("load").display().to_string();
    let ranks = submit(&cluster, "dcrun", &["--detach", "-n", "2", "-N", "1", &load, "2", "50", "200", "0"]);
    let forks = submit(
        &cluster,
        "dcbatch",
        &["--parsable", "-a", "5", "--wrap", &format!("{load} 4 100 100 0 shared")],
    );
    let (task, mut connection) = (RunId { task: Some(5), ..forks }, connect(&cluster));
    running_usage(&mut connection, ranks, |it| {
        it.totals.cpu_us >= 700_000 && it.totals.peak_bytes >= 190 * MIB
    });
    running_usage(&mut connection, task, |it| it.totals.cpu_us >= 300_000);
    fs::write(cluster.path("go"), "").unwrap();

    let entry = ended_history(&cluster, ranks).entry;
    assert_near(entry.peak_bytes, 200 * MIB, 0);
    assert_near(entry.rank_peak_bytes, 100 * MIB, 0);
    assert_near(entry.cpu_ms, 800, 100);
    for of in [task, forks] {
        let history = ended_history(&cluster, of);
        assert_near(history.entry.peak_bytes, 100 * MIB, 2 * MIB);
        assert!(!history.series.is_empty());
    }
}

#[test]
fn a_script_that_ran_again_has_the_nodes_of_its_last_run() {
    for (count, later_nodes) in [("1", 1), ("2", 2)] {
        let cluster = OneHostCluster::start();
        let script =
            "[ -n \"$SLURM_RESTART_COUNT\" ] && exit; echo $SLURMD_NODENAME >new; mv new node; exec sleep 60";
        let job = submit(&cluster, "dcbatch", &["--parsable", "-N", count, "--wrap", script]);
        let first = until("the first run", || fs::read_to_string(cluster.path("node")).ok());
        assert!(later_nodes == 2 || cluster.run("dcctl", &["drain", first.trim()]).status.success());
        assert!(cluster.run("dcctl", &["requeue", &job.job.to_string()]).status.success());
        let entry = ended_history(&cluster, job).entry;
        assert_eq!((entry.nodes, entry.nodelist.contains(first.trim())), (later_nodes, later_nodes == 2));
    }
}

#[test]
fn gpu_without_a_known_load_is_not_called_idle() {
    let mut cluster = OneHostCluster::without_nodes();
    let config = fs::read_to_string(cluster.path("dc.toml")).unwrap() + "resources = 'gpu:1'\n";
    fs::write(cluster.path("dc.toml"), config).unwrap();
    cluster.env = vec![("DC_NVML_LIBRARY", library_fixture("nvml")), ("NVML_MIG", "1".into())];
    cluster.spawn("dcd", &["--name", "n1"]);
    until("the node", || cluster.json_rows("dcinfo", &["-t", "up"], "nodes").pop());
    let wait = "while [ ! -e go ]; do sleep 0.05; done";
    let job = submit(&cluster, "dcbatch", &["--parsable", "--gres", "gpu:1", "--wrap", wait]);
    let usage = running_usage(&mut connect(&cluster), job, |it| it.current.mem_bytes > 0);
    assert_eq!(usage.current.known_gpus_milli(), None);
    fs::write(cluster.path("go"), "").unwrap();
    assert_eq!(ended_history(&cluster, job).entry.gpu_peak_bytes, 0);
}

#[test]
fn gpus_are_measured_whole_or_by_process() {
    let mut cluster = OneHostCluster::without_nodes();
    let config = fs::read_to_string(cluster.path("dc.toml")).unwrap() + "resources = 'gpu:2,shard:4'\n";
    fs::write(cluster.path("dc.toml"), config).unwrap();
    cluster.env = vec![("DC_NVML_LIBRARY", library_fixture("nvml")), ("NVML_PID_FILE", cluster.path("pid"))];
    cluster.spawn("dcd", &["--name", "n1"]);
    until("the node", || cluster.json_rows("dcinfo", &["-t", "up"], "nodes").pop());
    let wait = "while [ ! -e go ]; do sleep 0.05; done";
    let whole = submit(&cluster, "dcbatch", &["--parsable", "--gres", "gpu:1", "--wrap", wait]);
    let shard = submit(
        &cluster,
        "dcbatch",
        &["--parsable", "--gres", "shard:1", "--wrap", &format!("echo $$ >pid; {wait}")],
    );
    for (job, expected) in [(whole, (600, 3 << 30)), (shard, (200, 1 << 30))] {
        let current = running_usage(&mut connect(&cluster), job, |it| it.current.gpu_bytes > 0).current;
        assert_eq!((current.gpus_milli, current.gpu_bytes), expected);
    }
    fs::write(cluster.path("go"), "").unwrap();
    let entry = ended_history(&cluster, whole).entry;
    assert!(entry.gpu_busy_ms > 0 && entry.gpu_peak_bytes == 3 << 30, "{entry:?}");
    ended_history(&cluster, shard);
}

#[test]
fn history_outlasts_the_schedulers_memory() {
    let mut cluster = OneHostCluster::start();
    cluster.configure("ended_jobs_max = 0");
    assert_eq!(cluster.run_captured("dcctl", &["reload"]).0, 0);
    let text = "#!/bin/sh\necho 'it''s' : dc-script; exit 3\n";
    fs::write(cluster.path("job.sh"), text).unwrap();
    fs::write(cluster.path("mask.pbm"), "P1 4 2\n1 1 0 1\n1 1 0 1\n").unwrap();
    let script = submit(&cluster, "dcbatch", &["--parsable", "-H", "job.sh", "a b"]);
    let after = format!("afterok:{}", script.job);
    let dependent = submit(&cluster, "dcbatch", &["--parsable", "-d", &after, "--wrap", "true"]);
    assert!(cluster.run("dcctl", &["release", &script.job.to_string()]).status.success());
    let array =
        submit(&cluster, "dcbatch", &["--parsable", "-a", "3,7", "--wrap", "exit $((DC_ARRAY_TASK_ID - 3))"]);
    let domain =
        submit(&cluster, "dcrun", &["--detach", "-n", "2", "--split", "3", "--domain", "mask.pbm", "true"]);
    let before = [script, array, domain].map(|of| ended_history(&cluster, of));
    until("the database", || {
        let (database, forgotten) =
            (cluster.path("scheduler/books.sqlite"), cluster.json_rows("dcqueue", &["-a"], "jobs"));
        let reader = dcsched_accounting::database::AccountingReader::open(&database, []).ok()?;
        let is_written = |of: &RunId| reader.history_of(*of).is_ok_and(|it| it.is_some());
        (forgotten.is_empty() && [script, array, domain, dependent].iter().all(is_written)).then_some(())
    });
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_eq!([script, array, domain].map(|of| ended_history(&cluster, of)), before);

    assert!(ended_history(&cluster, dependent).cause.contains(&after));
    let recorded = |of| RecordedJob::decode(*ended_history(&cluster, of).records.unwrap()).unwrap();
    let submitted = recorded(script).record.submitted_script().unwrap();
    assert_eq!((&submitted.text[..], &submitted.args[..]), (text.as_bytes(), &[b"a b".to_vec()][..]));
    assert!(
        before[0].cause.contains("status 3") && recorded(script).record.env.is_empty(),
        "{}",
        before[0].cause
    );
    let [good, bad] = [3, 7].map(|index| RunId { task: Some(index), ..array });
    assert_eq!(recorded(good).record.submitted_script().unwrap().text, b"exit $((DC_ARRAY_TASK_ID - 3))");
    assert!(
        ended_history(&cluster, good).cause.is_empty()
            && ended_history(&cluster, bad).cause.contains("status 4")
    );
    let RecordedJob { record, decisions, is_truncated, nodes, .. } = recorded(domain);
    assert_eq!(record.subtasks.iter().filter(|it| it.block.is_some()).count(), 3);
    assert_eq!(decisions.iter().filter(|it| matches!(it, Record::Measured { .. })).count(), 3);
    assert!(!is_truncated && !nodes.is_empty());
    for unknown in [RunId::of_job(JobId(99)), RunId { task: Some(4), ..array }] {
        assert_eq!(connect(&cluster).job_history(unknown, true).unwrap(), None);
    }
}

#[test]
fn report_has_cause_usage_and_advice_on_one_machine_and_in_a_cluster() {
    let cluster = OneHostCluster::start();
    fs::write(cluster.path("go"), "").unwrap();
    let load = fixture("load").display().to_string();
    let report = |args: &[&str]| {
        let (status, out, err) = cluster.run_captured("dcrun", &[&["--report"], args].concat());
        assert_eq!(status, 0, "{args:?}: {err}");
        out
    };
    for place in ["--local", "--detach", "-N1"] {
        let (status, out, err) =
            cluster.run_captured("dcrun", &[place, "-n", "2", "--mem", "500M", &load, "1", "80", "0", "3"]);
        assert_eq!(status, 0, "{err}");
        let named: Vec<_> = out.split_whitespace().collect();
        named.iter().for_each(|id| _ = ended_history(&cluster, RunId::of_job(JobId(id.parse().unwrap()))));
        let text = report(&named);
        assert!(
            text.contains("done, 2 subtasks\ntook ") && text.ends_with("next time ask for --mem=110M\n"),
            "{place}: {text}"
        );
        let event: serde_json::Value =
            serde_json::from_str(&report(&[&named[..], &["--json"]].concat())).unwrap();
        assert_near(event["usage"]["written_bytes"].as_u64().unwrap(), 6 * MIB, 0);
    }
    let job = submit(&cluster, "dcbatch", &["--parsable", "-J", "late", "-a", "4", "--wrap", "exit 7"]);
    ended_history(&cluster, job);
    let text = report(&[&format!("{}_4", job.job)]);
    assert!(
        text.starts_with(&format!("job {}_4 (late): failed: ", job.job)) && text.contains("status 7\nCPU: "),
        "{text}"
    );
    let (status, _, err) = cluster.run_captured("dcrun", &["--report", "99"]);
    assert!(status == 125 && err.contains("job 99 is unknown"), "{err}");
}
