//! The programs of the last release, in the directory `DC_RELEASED`, are replaced under running jobs.

use crate::work::{CORES, JobsOfEachKind};
use crate::{read, script, submit};
use dc_integration::cluster::{field, rows};
use dc_integration::wait::within;
use dc_integration::{ClusterSpec, DEADLINE, TestCluster, built_path, until};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const HOSTS: [usize; 3] = [0, 1, 2];

fn is_running_program(pid: i32, program: &Path) -> bool {
    fs::read(format!("/proc/{pid}/exe")).unwrap() == fs::read(program).unwrap()
}

fn upgrade_scheduler(cluster: &mut TestCluster) {
    assert!(!is_running_program(cluster.dcsched_pid(), &built_path("dcsched")));
    cluster.install(0, &built_path("dcsched"));
    cluster.restart_dcsched();
    assert!(is_running_program(cluster.dcsched_pid(), &built_path("dcsched")));
    cluster.wait_until_up(&HOSTS);
}

fn upgrade_nodes(cluster: &mut TestCluster) {
    for host in HOSTS {
        assert!(!is_running_program(cluster.dcd(host).pid().unwrap(), &built_path("dcd")));
        cluster.install(host, &built_path("dcd"));
        cluster.install(host, &built_path("dc-starter"));
        cluster.restart_dcd(host);
        assert!(is_running_program(cluster.dcd(host).pid().unwrap(), &built_path("dcd")));
        cluster.wait_until_up(&HOSTS);
    }
}

/// Old commands cancel a job, and list it beside one whose node was lost.
fn old_commands_see_other_ends(cluster: &TestCluster, old: &Path) {
    let cancelled = submit(cluster, "cancelled", "-H", "true");
    cluster.command(1, old.join("dccancel")).arg(cancelled.to_string()).run().assert_status(0);
    submit(cluster, "lost", "--no-requeue -w n3", "begin lost; work_until never");
    until("the script", || cluster.ledger.entries().into_iter().find(|entry| entry.job == "lost"));
    cluster.host(2).power_off();
    let ended = cluster.wait_for_all_jobs(0, DEADLINE);
    assert_eq!(ended.len(), 2, "{ended:?}");
    for (program, options) in [("dcqueue", "--all --json"), ("dcacct", "-S now-1days --json")] {
        let listed =
            rows(&cluster.command(1, old.join(program)).args(options).run().assert_status(0).stdout, "jobs");
        for (name, state) in [("cancelled", "cancelled"), ("lost", "node-failed")] {
            assert_eq!(listed.iter().find(|row| row["name"] == name).unwrap()["state"], state, "{program}");
        }
    }
}

/// dcqueue must ask an old scheduler for the jobs' requests in another way.
fn new_dcqueue_shows_requests(cluster: &TestCluster) {
    let listed = cluster.command(1, built_path("dcqueue")).arg("--json").run().assert_status(0);
    let jobs = rows(&listed.stdout, "jobs");
    assert!(!jobs.is_empty());
    for job in jobs {
        assert!(job["submitted_ms"].is_u64() && job["requested"]["cores"].is_u64(), "{job}");
    }
}

fn released_dir() -> PathBuf {
    std::env::var_os("DC_RELEASED").expect("DC_RELEASED, which tools/trust sets").into()
}

fn upgrade(what: &str, first: fn(&mut TestCluster), second: fn(&mut TestCluster)) {
    let old = released_dir();
    let plan =
        ClusterSpec { release_dir: Some(old.clone()), ..ClusterSpec::new(3, 2 * CORES).lease_ms(15_000) };
    let Some(mut cluster) = TestCluster::start(what, plan) else { return };
    let throughout = JobsOfEachKind::start(&cluster, "throughout");
    let before = JobsOfEachKind::start(&cluster, "before");
    new_dcqueue_shows_requests(&cluster);
    first(&mut cluster);
    let mut processes = before.finish(&cluster);
    let between = JobsOfEachKind::start(&cluster, "between");
    second(&mut cluster);
    processes += between.finish(&cluster);
    processes += JobsOfEachKind::start(&cluster, "old-commands").finish(&cluster);
    for command in ["dcrun", "dcbatch", "dcqueue", "dcinfo", "dccancel", "dcctl", "dcacct"] {
        HOSTS.into_iter().for_each(|host| cluster.install(host, &built_path(command)));
    }
    processes += throughout.finish(&cluster);
    old_commands_see_other_ends(&cluster, &old);
    cluster.power_on(2);
    cluster.wait_until_up(&HOSTS);
    cluster.assert_clean_shutdown();
    println!("trust: {what}: {processes} processes, none repeated");
}

#[test]
fn jobs_survive_upgrade_with_scheduler_first() {
    if std::env::var_os("DC_RELEASED").is_none() {
        return dc_test_support::skip!("the upgrade needs DC_RELEASED=$(tools/released)");
    }
    upgrade("an upgrade, the scheduler first", upgrade_scheduler, upgrade_nodes);
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn jobs_survive_upgrade_with_nodes_first() {
    upgrade("an upgrade, the nodes first", upgrade_nodes, upgrade_scheduler);
}

/// Options that the last release lacks, each with the words that follow it on the command line.
const NEW_OPTIONS: [(&str, &str); 4] = [
    ("--stall", "1h"),
    ("--mpi=torch", "--restarts 0"),
    ("--checkpoint-done", "a.done --checkpoint-files a.chk"),
    ("--test-restart", "--checkpoint-files b.chk"),
];

#[test]
#[ignore = "slow; a part of tools/trust"]
fn new_options_wait_for_the_upgrade() {
    let plan = ClusterSpec { release_dir: Some(released_dir()), ..ClusterSpec::new(3, 1).lease_ms(30_000) };
    let Some(mut cluster) = TestCluster::start("new options and an old release", plan) else { return };
    let start = |cluster: &TestCluster, option: &str, rest: &str| {
        let program = script(cluster, &format!("note{option}"), &format!("echo $DC_ATTEMPT >ran{option}"));
        cluster.command(0, built_path("dcrun")).args(&format!("-n 1 {option} {rest} sh {program}")).start()
    };
    let has_run =
        |cluster: &TestCluster, option: &str| cluster.net.shared_dir().join(format!("ran{option}")).exists();
    for (option, rest) in NEW_OPTIONS {
        let refusal = start(&cluster, option, rest).finish().assert_status(125).stderr;
        assert!(refusal.contains(&format!("the scheduler must be upgraded for {option}")), "{refusal}");
    }
    upgrade_scheduler(&mut cluster);
    let mut waiting = Vec::new();
    for (option, rest) in NEW_OPTIONS {
        let dcrun = start(&cluster, option, rest);
        dcrun.wait_for_stderr(&format!("its dcd must be upgraded for {option}"));
        assert!(!has_run(&cluster, option), "{option}");
        waiting.push((option, dcrun));
    }
    upgrade_nodes(&mut cluster);
    for (option, dcrun) in waiting {
        dcrun.finish().assert_status(0);
        assert_eq!(read(&cluster, &format!("ran{option}")), "1\n", "{option}");
    }
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn a_script_does_not_keep_old_nodes_while_it_waits_for_their_upgrade() {
    let plan = ClusterSpec { release_dir: Some(released_dir()), ..ClusterSpec::new(3, 1).lease_ms(30_000) };
    let Some(mut cluster) = TestCluster::start("new options in a script on old nodes", plan) else { return };
    upgrade_scheduler(&mut cluster);
    let dcrun = built_path("dcrun");
    for (option, rest) in NEW_OPTIONS {
        let file =
            script(&cluster, "nested", &format!("'{}' -n 1 {option} {rest} touch ran", dcrun.display()));
        let words = format!("-W -o nested.out {file}");
        cluster.command(0, built_path("dcbatch")).args(&words).run().assert_status(125);
        let output = read(&cluster, "nested.out");
        assert!(output.contains(&format!("its allocation must be upgraded for {option}")), "{output}");
    }
    assert!(!cluster.net.shared_dir().join("ran").exists());
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn an_old_scancel_fails_with_the_job_number_of_a_task() {
    let plan = ClusterSpec { release_dir: Some(released_dir()), ..ClusterSpec::new(3, 1).lease_ms(30_000) };
    let Some(mut cluster) = TestCluster::start("task numbers and an old scancel", plan) else { return };
    upgrade_scheduler(&mut cluster);
    let array = submit(&cluster, "array", "-a 4-6 -H", "true");
    let scancel = cluster.net.shared_dir().join("scancel");
    std::os::unix::fs::symlink(released_dir().join("dcrun"), &scancel).unwrap();
    let refusal = cluster.command(0, &scancel).arg("1000000001").run().assert_status(1).stderr;
    assert!(refusal.contains(&format!("write {array}_5")), "{refusal}");
    cluster.command(0, &scancel).arg(format!("{array}_5")).run().assert_status(0);
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn an_old_scheduler_runs_a_job_without_its_nice_value() {
    let plan = ClusterSpec { release_dir: Some(released_dir()), ..ClusterSpec::new(1, 1).lease_ms(30_000) };
    let Some(cluster) = TestCluster::start("--nice and an old release", plan) else { return };
    for (program, words) in [("dcrun", "-n 1 --nice=3 true"), ("dcbatch", "--nice=3 -W --wrap true")] {
        let warning = cluster.command(0, built_path(program)).args(words).run().assert_status(0).stderr;
        assert!(warning.contains("--nice has no effect"), "{program}: {warning}");
    }
    cluster.command(0, built_path("dcbatch")).args("--nice=3 --test-only --wrap true").run().assert_status(0);
    fs::write(cluster.net.shared_dir().join("table"), "#DC --nice=3\n0 0 * * * true\n").unwrap();
    let refusal = cluster.command(0, built_path("dccron")).arg("table").run().assert_status(125).stderr;
    assert!(refusal.contains("the scheduler must be upgraded for --nice"), "{refusal}");
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn an_old_starter_gets_each_signal_once() {
    let plan = ClusterSpec { release_dir: Some(released_dir()), ..ClusterSpec::new(3, 1).lease_ms(30_000) };
    let Some(mut cluster) = TestCluster::start("signals and an old release", plan) else { return };
    let rank = "for name in USR1 USR2 HUP; do trap \"echo $name >>notes\" $name; done
                echo begun >>notes; until [ -e go ]; do sleep 0.1 || :; done";
    let rank = script(&cluster, "rank", rank);
    let dcrun = cluster.command(0, "dcrun").args(&format!("-n 1 sh {rank}")).start();
    let mut notes = "begun\n".to_owned();
    until("the rank", || (read(&cluster, "notes") == notes).then_some(()));
    let changes: [fn(&mut TestCluster); 3] = [upgrade_scheduler, upgrade_nodes, TestCluster::restart_dcsched];
    for (change, signal) in changes.into_iter().zip(["USR1", "USR2", "HUP"]) {
        change(&mut cluster);
        cluster.command(0, "dccancel").args(&format!("--signal {signal} 1")).run().assert_status(0);
        notes += &format!("{signal}\n");
        until(&notes, || (read(&cluster, "notes") == notes).then_some(()));
        // This job is durable after the starter's answer, so that the next scheduler knows of it.
        cluster.command(0, "dcrun").args("-n 1 true").run().assert_status(0);
    }
    fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    dcrun.finish().assert_status(0);
    assert_eq!(read(&cluster, "notes"), notes);
}

/// n1 and n2 have 8 cores and 16 GiB, and n2 two GPUs; n3 has 8 cores and 64 GiB.
const UNEQUAL_NODES: &str = r#"
[[nodes]]
name = "n2"
resources = "gpu:2"
[[nodes]]
name = "n3"
topology = "synthetic:[numa(memory=64GiB)] core:8 pu:1"
[[queues]]
name = "small"
nodes = "n[1-2]"
[[queues]]
name = "large"
nodes = "n3"
"#;

/// Scripts that run until the file `NAME.end` or `all.end` exists. Then each runs a step on all its nodes.
struct HoldingScripts<'a>(&'a TestCluster);

impl HoldingScripts<'_> {
    fn submit(&self, dcbatch: &Path, name: &str, options: &str) -> String {
        let text = format!(
            "begin {name}; until [ -e {name}.end ] || [ -e all.end ]; do work 1; done
             echo \"${{CUDA_VISIBLE_DEVICES-}}\" >{name}.gpus
             '{}' -q -N $SLURM_NNODES -n $SLURM_NNODES hostname >{name}.$task.hosts; end",
            dcbatch.with_file_name("dcrun").display()
        );
        let command = self
            .0
            .command(0, dcbatch)
            .args(&format!("--parsable -J {name} -o log --open-mode=append {options}"));
        command.arg(script(self.0, name, &text)).run().assert_status(0).stdout.trim().to_owned()
    }

    fn end(&self, name: &str) {
        fs::write(self.0.net.shared_dir().join(format!("{name}.end")), "").unwrap();
    }

    /// Waits until exactly these run, by the scheduler's word and by their own.
    #[track_caller]
    fn expect_running(&self, names: &str) {
        let wanted: BTreeSet<_> = names.split_whitespace().map(str::to_owned).collect();
        let found = within(DEADLINE, || {
            let listed = self.0.jobs()?.into_iter().filter(|row| row["state"] == "running");
            let alive = self.0.ledger.entries().into_iter().filter(|entry| !entry.has_ended);
            (wanted == listed.map(|row| field(&row, "name")).collect()
                && wanted == alive.map(|it| it.job).collect())
            .then_some(())
        });
        assert!(found.is_some(), "waited for {names}\n{}", self.diagnostics());
    }

    fn diagnostics(&self) -> String {
        self.0.command(0, "dcqueue").arg("--all").run().stdout + &read(self.0, "log") + &self.0.daemon_logs()
    }

    /// Lets all end, and checks that so many scripts and tasks have each run once.
    fn finish(&self, count: usize) {
        self.end("all");
        let ended = || self.0.ledger.entries().iter().filter(|entry| entry.has_ended).count();
        assert!(within(DEADLINE, || (ended() == count).then_some(())).is_some(), "{}", self.diagnostics());
        self.expect_running("");
        assert_eq!(self.0.ledger.entries().len(), count);
    }
}

fn unequal_cluster(what: &str) -> Option<TestCluster> {
    let plan = ClusterSpec {
        release_dir: Some(released_dir()),
        topology: "[numa(memory=16GiB)] core:8 pu:1".to_owned(),
        tables: UNEQUAL_NODES.to_owned(),
        ..ClusterSpec::new(3, 8).lease_ms(30_000)
    };
    TestCluster::start(what, plan)
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn allocations_survive_upgrade_with_either_client() {
    let Some(mut cluster) = unequal_cluster("allocations across an upgrade") else { return };
    let (old, new) = (released_dir().join("dcbatch"), built_path("dcbatch"));
    let scripts = HoldingScripts(&cluster);
    scripts.submit(&old, "booked", "-c 2");
    scripts.end("booked");
    scripts.submit(&old, "whole", "-p large --exclusive");
    scripts.submit(&old, "gpu-old", "--gres=gpu:1");
    scripts.submit(&new, "gpu-new", "--gres=gpu:1");
    scripts.submit(&new, "wide", "-N 2 --mem=4G");
    scripts.submit(&old, "array", "-a 0-2 -N 2");
    let running = "whole gpu-old gpu-new wide array";
    scripts.expect_running(running);
    let waiting = [
        ("whole", "-p large --exclusive"),
        ("gpus", "--gres=gpu:2"),
        ("wide", "-N 2 --mem=13G"),
        ("array", "-a 0-1 -N 2 --mem=13G"),
    ];
    let rounds = ["before-old", "before-new", "after-old", "after-new"];
    let submit_waiting = |cluster: &TestCluster, rounds: &[&str]| {
        for (round, dcbatch) in rounds.iter().zip([&old, &new]) {
            for (name, options) in waiting {
                HoldingScripts(cluster).submit(dcbatch, &format!("{round}-{name}"), options);
            }
            for (program, options) in [("dcctl", "queues"), ("dcctl", "shares"), ("dcacct", "--by user -l")] {
                cluster.command(0, dcbatch.with_file_name(program)).args(options).run().assert_status(0);
            }
        }
        HoldingScripts(cluster).expect_running(running);
    };
    submit_waiting(&cluster, &rounds[..2]);
    upgrade_scheduler(&mut cluster);
    submit_waiting(&cluster, &rounds[2..]);
    upgrade_nodes(&mut cluster);
    cluster.restart_dcsched();
    cluster.wait_until_up(&HOSTS);
    HoldingScripts(&cluster).expect_running(running);
    HoldingScripts(&cluster).finish(8 + 5 * rounds.len());

    for entry in
        cluster.ledger.entries().iter().filter(|it| it.job.ends_with("wide") || it.job.ends_with("array"))
    {
        let hosts = read(&cluster, &format!("{}.{}.hosts", entry.job, entry.subtask));
        assert!(hosts.contains("n1") && hosts.contains("n2"), "{}: {hosts}", entry.job);
    }
    assert_ne!(read(&cluster, "gpu-old.gpus"), read(&cluster, "gpu-new.gpus"));
    rounds.iter().for_each(|round| assert_eq!(read(&cluster, &format!("{round}-gpus.gpus")), "0,1\n"));
    let listed =
        cluster.command(0, built_path("dcacct")).args("-X -S now-1days --json").run().assert_status(0);
    let listed = rows(&listed.stdout, "jobs");
    assert!(listed[0]["name"] == "booked" && listed[2]["gpu_ms"] == listed[2]["elapsed_ms"], "{listed:?}");
    for row in listed {
        assert!(row["restarts"] == 0 && row["billing_ms"] == row["core_ms"], "{row}");
    }
    cluster.assert_clean_shutdown();
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn memory_is_not_promised_twice_after_upgrade() {
    let Some(mut cluster) = unequal_cluster("memory across an upgrade") else { return };
    let (old, new) = (released_dir().join("dcbatch"), built_path("dcbatch"));
    let move_to_n1 = |cluster: &TestCluster, job: &str| {
        for words in [format!("update {job} queue=small"), format!("release {job}")] {
            cluster.command(0, "dcctl").args(&words).run().assert_status(0);
        }
    };
    // The last release pays for 10 GiB with two cores of n3, whose share of n1 is 4 GiB.
    let options = "-H -p large -x n2 --mem=10G";
    let [first, second] =
        ["first", "second"].map(|name| HoldingScripts(&cluster).submit(&old, name, options));
    move_to_n1(&cluster, &first);
    HoldingScripts(&cluster).expect_running("first");
    upgrade_scheduler(&mut cluster);
    move_to_n1(&cluster, &second);
    move_to_n1(&cluster, &HoldingScripts(&cluster).submit(&old, "third", options));
    move_to_n1(&cluster, &HoldingScripts(&cluster).submit(&new, "fourth", options));
    HoldingScripts(&cluster).submit(&old, "array", "-a 0-1 -x n2 --mem=10G");
    for name in ["first", "second", "third", "fourth"] {
        HoldingScripts(&cluster).expect_running(name);
        cluster.restart_dcsched();
        cluster.wait_until_up(&HOSTS);
        HoldingScripts(&cluster).expect_running(name);
        HoldingScripts(&cluster).end(name);
    }
    HoldingScripts(&cluster).finish(6);
    cluster.assert_clean_shutdown();
}
