//! Gathering results over MPI, with the dcgather that `tools/gather --debug` has built for each MPI.

use dc_integration::cluster::field;
use dc_integration::commands::directory;
use dc_integration::hosts::{HostCommand, HostProcess};
use dc_integration::random::{TestRng, count_from_env};
use dc_integration::wait::until;
use dc_integration::{ClusterSpec, TestCluster, mpi_fixture, process};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FALLBACK: &str = "results cannot be gathered by MPI, and are fetched from their nodes";
/// Four results, of which one on each host is not empty. As a gang the ranks have fixed hosts.
const KERNEL: &str =
    "echo on $(hostname) $DC_SUBTASK >&2; yes $DC_SUBTASK | head -c $((DC_SUBTASK % 2 ? 0 : BYTES))";
const BYTES: usize = 9_000_000;

fn start(what: &str) -> Option<(TestCluster, [PathBuf; 2])> {
    start_hosts(what, 2, 2)
}

fn start_hosts(what: &str, hosts: usize, cores: usize) -> Option<(TestCluster, [PathBuf; 2])> {
    let programs = ["mpich", "openmpi"].map(|mpi| directory().join(format!("dcgather-{mpi}")));
    if programs.iter().any(|program| !program.exists()) {
        dc_test_support::skip!("{what}: tools/gather --debug builds dcgather");
        return None;
    }
    // From a shared directory the receiver would read all results itself.
    Some((TestCluster::start(what, ClusterSpec::new(hosts, cores).keep("local").lease_ms(60_000))?, programs))
}

fn job<'a>(cluster: &'a TestCluster, program: &Path, bytes: usize) -> HostCommand<'a> {
    job_of(cluster, program, bytes, KERNEL)
}

fn job_of<'a>(cluster: &'a TestCluster, program: &Path, bytes: usize, kernel: &str) -> HostCommand<'a> {
    let options = "--mpi=native -n 4 -N 2 -m block --gather=mpi --result=stdout --merge concat:merged sh -c";
    cluster
        .command(0, "dcrun")
        .args(options)
        .arg(kernel)
        .env("DC_GATHER", program)
        .env("BYTES", bytes.to_string())
}

/// Checks the merged file, and returns dcrun's messages.
fn finish(cluster: &TestCluster, dcrun: HostProcess) -> String {
    let has_ended = dcrun.wait_timeout(Duration::from_secs(60)).is_some();
    assert!(has_ended, "{}\n{:?}\n{}", dcrun.diagnostics(), cluster.jobs(), cluster.daemon_logs());
    let said = dcrun.finish().assert_status(0).stderr;
    let merged = cluster.net.shared_dir().join("merged");
    assert!(
        fs::read_to_string(&merged).unwrap() == ["0\n", "2\n"].map(|line| line.repeat(BYTES / 2)).concat(),
        "{said}"
    );
    fs::remove_file(merged).unwrap();
    assert!(!said.contains("computed again"), "{said}");
    assert_both_hosts_had_data(&said);
    said
}

/// Asserts that both hosts had data; otherwise the root might have read all of it itself.
fn assert_both_hosts_had_data(said: &str) {
    for host in ["n1", "n2"] {
        assert!([0, 2].iter().any(|subtask| said.contains(&format!("on {host} {subtask}"))), "{said}");
    }
}

/// The event `gathered` of the last run with `--json=events`.
fn gathered(cluster: &TestCluster) -> Value {
    let events = fs::read_to_string(cluster.net.shared_dir().join("events")).unwrap();
    let mut events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    events.find(|event| event["event"] == "gathered").unwrap()
}

/// Waits until the latest job of this name is in this state, and returns its id.
fn wait_for_job_state(cluster: &TestCluster, name: &str, state: &str) -> String {
    until(&format!("{name} is {state}"), || {
        let job = cluster
            .jobs()?
            .into_iter()
            .filter(|job| job["name"] == name)
            .max_by_key(|job| job["id"].as_u64());
        job.filter(|job| job["state"] == state).map(|job| field(&job, "id"))
    })
}

#[test]
fn an_mpi_job_gathers_by_its_mpi_while_the_next_job_has_all_cores() {
    let Some((cluster, programs)) = start_hosts("a gather on a full cluster", 2, 1) else { return };
    let endless = |name: &str| {
        let dcrun =
            cluster.command(0, "dcrun").args("-q --detach -n 2 -o /dev/null -e /dev/null -J").arg(name);
        dcrun.args("tail -f /dev/null").run().assert_status(0);
    };
    let cancel = |name: &str| {
        cluster
            .command(0, "dccancel")
            .arg(wait_for_job_state(&cluster, name, "running"))
            .run()
            .assert_status(0);
    };
    let mut before = "first";
    endless(before);
    for (mpicc, program) in ["mpicc.mpich", "mpicc.openmpi"].into_iter().zip(programs) {
        let Some(kernel) = mpi_fixture("mpi_ring", mpicc) else { continue };
        let options = "-v --json=events -J ring -n 2 --result=stdout --merge concat:merged";
        let dcrun = cluster.command(0, "dcrun").args(options).arg(kernel).start();
        wait_for_job_state(&cluster, "ring", "waiting");
        endless(mpicc);
        cancel(std::mem::replace(&mut before, mpicc));
        let said = dcrun.finish().assert_status(0).stderr;
        assert!(said.contains(&format!("came from 2 nodes by MPI ({})", program.display())), "{said}");
        let event = gathered(&cluster);
        assert!(event["how"] == "mpi" && event["results"] == 2 && event["why"].is_null(), "{event}");
        assert!(fs::read_to_string(cluster.net.shared_dir().join("merged")).unwrap().contains("total"));
    }
    cancel(before);
    until("the end of all jobs", || {
        cluster.jobs()?.iter().all(|job| job["state"] != "running").then_some(())
    });
    let listed = cluster.command(0, "dcrun").arg("--list").run().assert_status(0).stdout;
    assert!(!listed.contains("dcgather"), "--resume would take it for the latest job: {listed}");
}

/// dcrun's host has no results, and only it sees dcrun's directory.
#[test]
fn results_of_all_sizes_are_gathered_via_a_node_or_directly() {
    let Some((cluster, _)) = start_hosts("a gather to a node without results", 3, 1) else { return };
    // The first result of each node ends within the head of the next, at the end of a round.
    let kernel = "yes $DC_SUBTASK | head -c $((DC_SUBTASK < 2 ? 1048576 - 8 - 3 : DC_SUBTASK % 5 * 30011))";
    let length = |at: usize| if at < 2 { 1_048_576 - 8 - 3 } else { at % 5 * 30_011 };
    let result = |at| format!("{at}\n").into_bytes().into_iter().cycle().take(length(at));
    let run = |options: &str, subtasks: usize| {
        let options = format!(
            "-q --json=events -w n2,n3 -N 2 -n {subtasks} --result=stdout --merge concat:merged {options}"
        );
        let said = cluster
            .command(0, "dcrun")
            .args(options.trim())
            .args("sh -c")
            .arg(kernel)
            .run()
            .assert_status(0)
            .stderr;
        let merged = fs::read(cluster.net.shared_dir().join("merged")).unwrap();
        assert!(
            merged.into_iter().eq((0..subtasks).flat_map(result)) && said.is_empty(),
            "{options}: {said}"
        );
        let event = gathered(&cluster);
        [field(&event, "how"), event["why"].as_str().unwrap_or_default().to_owned()]
    };
    assert_eq!(run("--gather=mpi", 40), ["mpi", ""]);
    assert_eq!(run("", 2), ["direct", ""], "small results of a job without MPI");
    assert_eq!(run("--mpi=native --gather=direct", 2), ["direct", ""]);
    cluster.command(0, "dcctl").args("drain n1").run().assert_status(0);
    let [how, why] = run("--mpi=native", 2);
    assert!(how == "direct" && why.contains("no node sees"), "{how}: {why}");
    cluster.assert_clean_shutdown();
}

/// Starts a job whose ranks wait for the file `go`, and waits until its gather sleeps.
fn start_with_sleeping_gather(cluster: &TestCluster, program: &Path) -> HostProcess {
    let _ = fs::remove_file(cluster.net.shared_dir().join("go"));
    let kernel = format!("until [ -e go ]; do sleep 0.05; done; {KERNEL}");
    let dcrun = job_of(cluster, program, BYTES, &kernel).start();
    until("a sleeping gather", || (sleeping_gathers(cluster).len() == 2).then_some(()));
    dcrun
}

/// The processes of dcgather that wait for their signal, outside MPI.
fn sleeping_gathers(cluster: &TestCluster) -> Vec<i32> {
    let waits = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/wchan")).is_ok_and(|at| at.contains("sigtimedwait"))
    };
    gather_processes(cluster).into_iter().filter(waits).collect()
}

fn gather_processes(cluster: &TestCluster) -> Vec<i32> {
    let all = cluster.net.hosts().iter().flat_map(|host| host.processes());
    all.filter(|one| one.name.starts_with("dcgather")).map(|one| one.pid).collect()
}

fn let_ranks_end(cluster: &TestCluster) {
    fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
}

#[test]
fn the_gather_that_sleeps_beside_the_ranks_brings_their_results() {
    let Some((cluster, programs)) = start("an early gather") else { return };
    for program in &programs {
        let dcrun = start_with_sleeping_gather(&cluster, program);
        let early = wait_for_job_state(&cluster, "dcgather", "running");
        let_ranks_end(&cluster);
        let said = finish(&cluster, dcrun);
        assert!(!said.contains(FALLBACK), "{said}");
        let newest = until("the end of the gather", || {
            cluster
                .jobs()?
                .into_iter()
                .max_by_key(|job| job["id"].as_u64())
                .filter(|job| job["state"] != "running")
        });
        assert_eq!(field(&newest, "id"), early, "no other gather was started");
    }
    cluster.assert_clean_shutdown();
}

#[test]
fn a_sleeping_gather_is_replaced_if_it_ends_and_goes_with_its_job() {
    let Some((mut cluster, [program, _])) = start("an early gather that ends") else { return };
    let dcrun = start_with_sleeping_gather(&cluster, &program);
    let before = sleeping_gathers(&cluster);
    cluster.restart_dcsched();
    let others = until("another gather", || {
        Some(sleeping_gathers(&cluster))
            .filter(|now| now.len() == 2 && now.iter().all(|pid| !before.contains(pid)))
    });
    process::signal(others[0], Signal::SIGKILL);
    let_ranks_end(&cluster);
    finish(&cluster, dcrun);

    let dcrun = start_with_sleeping_gather(&cluster, &program);
    cluster.command(0, "dccancel").arg(wait_for_job_state(&cluster, "sh", "running")).run().assert_status(0);
    dcrun.finish().assert_status(143);
    until("the end of the gather", || gather_processes(&cluster).is_empty().then_some(()));
    cluster.assert_clean_shutdown();
}

#[test]
fn a_site_switches_the_gather_by_mpi_off() {
    let spec = ClusterSpec { scheduler: "gather = \"direct\"".to_owned(), ..ClusterSpec::new(2, 1) };
    let Some(cluster) = TestCluster::start("a site without the gather by MPI", spec) else { return };
    let run = |gather: &str| {
        let options = "--json=events --mpi=native -n 2 --result=stdout --merge concat:merged echo result";
        cluster.command(0, "dcrun").arg(gather).args(options).env("DC_GATHER", "/bin/false").run()
    };
    let said = run("--gather=mpi").assert_status(125).stderr;
    assert!(said.lines().count() == 1 && said.contains("gather in dc.toml"), "{said}");
    let said = run("--gather=auto").assert_status(0).stderr;
    assert!(!said.contains("gather"), "{said}");
    let event = gathered(&cluster);
    assert!(event["how"] == "direct" && field(&event, "why").contains("gather in dc.toml"), "{event}");
    assert_eq!(fs::read_to_string(cluster.net.shared_dir().join("merged")).unwrap(), "result\nresult\n");
    cluster.assert_clean_shutdown();
}

#[test]
fn large_batch_script_results_are_gathered_by_mpi() {
    let Some((cluster, _)) = start_hosts("a gather in a batch script", 2, 1) else { return };
    let dcrun = "dcrun --json=events -N 2 -n 2 --result=stdout --merge 'exec:wc -c' head -c 128M /dev/zero";
    cluster.command(0, "dcbatch").args("-W -N 2 --exclusive -o out --wrap").arg(dcrun).run().assert_status(0);
    let (event, out) =
        (gathered(&cluster), fs::read_to_string(cluster.net.shared_dir().join("out")).unwrap());
    assert!(event["how"] == "mpi" && out.contains(&format!("{}\n", 256 << 20)), "{event}: {out}");
    cluster.assert_clean_shutdown();
}

/// A gather that never ends. It creates the file NAME.awake when the merge starts or wakes it.
const HANGING_GATHER: &str = r#"#!/bin/sh
    trap '' TERM
    trap ': >"$0.awake"' URG
    [ "$3" = --sleep ] || : >"$0.awake"
    sleep 1000 &
    until wait; do :; done"#;

fn write_script(cluster: &TestCluster, name: &str, text: &str) -> PathBuf {
    let path = cluster.net.shared_dir().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

#[test]
fn a_gather_that_fails_or_hangs_costs_no_result() {
    let Some((mut cluster, _)) = start("a gather that fails") else { return };
    let said = finish(&cluster, job(&cluster, Path::new("/bin/false"), BYTES).start());
    assert!(said.contains(FALLBACK), "{said}");
    let hangs = write_script(&cluster, "hangs", HANGING_GATHER);
    let said = finish(&cluster, job(&cluster, &hangs, BYTES).env("DC_MPI_TIMEOUT", "1").start());
    assert!(said.contains(FALLBACK) && said.contains("DC_MPI_TIMEOUT"), "{said}");
    let hangs = write_script(&cluster, "hangs-again", HANGING_GATHER);
    let dcrun = job(&cluster, &hangs, BYTES).start();
    // A gather that the restart finds asleep would be followed by another.
    until("a gather that the merge waits for", || hangs.with_extension("awake").exists().then_some(()));
    cluster.restart_dcsched();
    let said = finish(&cluster, dcrun);
    assert!(said.contains(FALLBACK) && !said.contains("DC_MPI_TIMEOUT"), "{said}");
    until("the end of the gather", || {
        cluster.net.hosts().iter().all(|host| host.processes_named("sleep").is_empty()).then_some(())
    });
    cluster.assert_clean_shutdown();
}

/// A script in front of dcgather damages a result on the sender's host, as soon as it is there.
#[test]
fn a_result_that_arrives_damaged_is_fetched_again() {
    let Some((cluster, [program, _])) = start("a damaged result") else { return };
    let script = format!(
        r#"#!/bin/sh -e
        until [ $(find "$(dirname $DC_SPOOL)/$2" -name '*.result' | wc -l) = 2 ]; do sleep 0.05; done
        mkdir -p copy$DC_RANK && cp -r "$(dirname $DC_SPOOL)/$2" copy$DC_RANK
        for file in $(find copy$DC_RANK -name '*.result' -size +1M); do
            [ $DC_RANK = 0 ] || printf x | dd of=$file bs=1 seek=500000 conv=notrunc status=none
        done
        DC_SPOOL=copy$DC_RANK/own exec {} "$@""#,
        program.display()
    );
    let damages = write_script(&cluster, "damages", &script);
    let said = finish(&cluster, job(&cluster, &damages, BYTES).start());
    assert!(said.contains(FALLBACK) && said.contains("wrong checksum"), "{said}");
    cluster.assert_clean_shutdown();
}

/// The first gather with each MPI is undisturbed; in `DC_KILLS` more a process is killed at a random moment.
#[test]
#[ignore = "slow; a part of tools/trust"]
fn gather_completes_despite_a_killed_process() {
    let Some((cluster, programs)) = start("results that come by MPI") else { return };
    let mut random = TestRng::for_test("killed gathers");
    let running = || gather_processes(&cluster);
    for program in &programs {
        let gathering = || {
            let dcrun = job(&cluster, program, BYTES).start();
            until("dcgather", || (!running().is_empty() || dcrun.status().is_some()).then_some(()));
            dcrun
        };
        let (dcrun, began) = (gathering(), Instant::now());
        until("the end of dcgather", || running().is_empty().then_some(()));
        let mut lasts = began.elapsed();
        let said = finish(&cluster, dcrun);
        assert!(!said.contains(FALLBACK), "{said}");
        let (mut kills, mut fallbacks) = (0, 0);
        while kills < count_from_env("DC_KILLS", 1) {
            let dcrun = gathering();
            let _ = dcrun.wait_timeout(lasts * random.below(1000) as u32 / 1000);
            let victims = running();
            match victims.get(random.below(victims.len().max(1) as u64) as usize) {
                Some(pid) => kills += u64::from(process::signal(*pid, Signal::SIGKILL)),
                None => lasts = lasts * 19 / 20,
            }
            let said = finish(&cluster, dcrun);
            if let Some(why) = said.lines().find(|line| line.contains(FALLBACK)) {
                println!("{why}");
                fallbacks += 1;
            }
        }
        let name = program.file_name().unwrap().display();
        println!("trust: {name} killed: {kills} times, {fallbacks} of them not repeated by MPI");
        // A peer of the killed process may fail first; then the results are fetched directly.
        assert!(fallbacks <= kills.div_ceil(10), "a killed gather is tried again");
    }
    cluster.assert_clean_shutdown();
}

#[test]
#[ignore = "writes 13 GiB for each MPI; a part of tools/trust"]
fn a_process_sends_more_than_2_gib() {
    let Some((cluster, programs)) = start("large results by MPI") else { return };
    let (bytes, limit) = ((2 << 30) + 1000, Duration::from_secs(900));
    for program in &programs {
        let said = job(&cluster, program, bytes).start().finish_within(limit).assert_status(0).stderr;
        assert!(!said.contains(FALLBACK), "{said}");
        assert_both_hosts_had_data(&said);
        let same = format!("for i in 0 2; do yes $i | head -c {bytes}; done | cmp - merged && rm merged");
        cluster.command(0, "sh").arg("-c").arg(same).start().finish_within(limit).assert_status(0);
    }
    println!("trust: a result sent by MPI to another host: {bytes} bytes");
    cluster.assert_clean_shutdown();
}
