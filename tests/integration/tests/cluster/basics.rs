//! A cluster of four hosts without failures: each job ends, each result is there once and correct, no process
//! is left, no CPU is assigned twice.

use dc_integration::cluster::field;
use dc_integration::hosts::{VirtualNetwork, cpu_affinity, find_cpu_overlap};
use dc_integration::{ClusterSpec, LedgerJob, TestCluster, rank_environment, until};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

#[test]
fn harness_writes_valid_dc_toml() {
    let Some(net) = VirtualNetwork::with_host_count("the dc.toml of the cluster tests", 2) else { return };
    for plan in [
        ClusterSpec::new(2, 4),
        ClusterSpec::new(2, 4).keep("partner"),
        ClusterSpec::new(2, 1).on_cpus(&[0, 1]),
    ] {
        let text = plan.to_toml(&net);
        let config = dc_config::SiteConfig::parse(
            Path::new("dc.toml"),
            text.as_bytes(),
            &dc_config::UserDirs::default(),
        );
        assert!(config.is_ok(), "{text}\n{}", config.unwrap_err());
    }
}

/// A host that joined by a token knows only the scheduler's key: the scheduler vouches for all others. A
/// removed key is refused by the scheduler and by the nodes, and the subtasks of a node that lost its trust
/// run elsewhere.
#[test]
fn enrolled_hosts_cooperate_until_their_keys_are_removed() {
    let plan = ClusterSpec { scheduler: "outage_max = \"5s\"".to_owned(), ..ClusterSpec::new(3, 2) };
    let Some(cluster) = TestCluster::start("hosts that joined by tokens", plan) else { return };
    for (index, dir) in [(0, "node"), (1, "node"), (1, "state/dc/client")] {
        let dir = cluster.net.path().join("hosts").join(cluster.host(index).name()).join(dir);
        let peers = dc_net::PeersFile::open(&dir.join("peers")).unwrap().peers();
        let roles: Vec<_> = peers.iter().map(|peer| peer.role).collect();
        assert_eq!(roles, [dc_net::PeerRole::Scheduler]);
    }
    // Each host can fetch output from each node, and files are broadcast to all nodes.
    fs::write(cluster.net.shared_dir().join("data"), "handed out\n").unwrap();
    for (host, node) in (0..3).flat_map(|host| (0..3).map(move |node| (host, format!("n{}", node + 1)))) {
        let line = format!("-n 1 -w {node} --bcast data -- sh -c");
        let script = "echo $(hostname) $(cat $DC_BCAST_DIR/data)";
        let ended = cluster.command(host, "dcrun").args(&line).arg(script).run().assert_status(0);
        assert_eq!(ended.stdout, format!("{node} handed out\n"), "{}", ended.stderr);
    }
    // A client whose key is removed is refused soon.
    let untrust =
        |words: &str| cluster.command(0, "dcsched").args("untrust").args(words).run().assert_status(0);
    let _ = untrust("client root.n3");
    until("the client's end", || {
        let ended = cluster.command(2, "dcinfo").run();
        (ended.code != 0)
            .then(|| assert!(ended.stderr.contains("does not accept this side's key"), "{ended:?}"))
    });
    // A node whose key is removed is refused too, together with its ranks.
    let dcrun = cluster
        .command(0, "dcrun")
        .args("-n 1 -w n2,n3 -- sh -c")
        .arg("hostname; test $DC_ATTEMPT = 2 || sleep 1000");
    let dcrun = dcrun.start();
    let lost = until("a rank", || {
        let out = fs::read_to_string(dcrun.stdout_path()).ok()?;
        out.strip_suffix('\n').map(str::to_owned)
    });
    let _ = untrust(&format!("node {lost}"));
    let other = if lost == "n2" { "n3" } else { "n2" };
    let ended = dcrun.finish_within(Duration::from_secs(60)).assert_status(0);
    assert_eq!(ended.stdout, format!("{lost}\n{other}\n"), "{}", ended.stderr);
    cluster.assert_clean_shutdown();
}

#[test]
fn four_hosts_run_one_job() {
    let Some(cluster) = TestCluster::start("four hosts that run one job", ClusterSpec::new(4, 4)) else {
        return;
    };
    let job = LedgerJob::new("four", 64, 40);
    let dcrun = job.start(&cluster, 0, "-n 16");
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    let entries = cluster.ledger.entries();
    assert_eq!(entries.len(), 64);
    let hosts: BTreeSet<_> = entries.iter().map(|entry| entry.host.as_str()).collect();
    assert_eq!(hosts, BTreeSet::from(["n1", "n2", "n3", "n4"]));
    assert!(
        entries.iter().all(|entry| entry.has_ended && entry.attempt == 1 && entry.cpus.len() == 1),
        "{entries:?}"
    );
    // A client on another host, over TLS.
    let job = LedgerJob::new("remote", 8, 10);
    let dcrun = job.start(&cluster, 2, "-n 8");
    job.assert_completes(&cluster, dcrun);
    for node in cluster.nodes().unwrap() {
        assert_eq!(field(&node, "state"), "up", "{node}");
        assert_eq!(field(&node, "cores"), "4", "{node}");
    }
    cluster.assert_clean_shutdown();
}

#[test]
fn ranks_on_two_hosts_are_bound_to_disjoint_cpus() {
    let allowed = rank_environment::allowed_cpus();
    let [first, second, ..] = allowed[..] else {
        dc_test_support::skip!("two hosts bound to CPUs of their own: there is one CPU");
        return;
    };
    let plan = ClusterSpec::new(2, 1).on_cpus(&[first, second]);
    let Some(cluster) = TestCluster::start("two hosts bound to CPUs of their own", plan) else { return };
    let job = LedgerJob::new("bound", 6, 100);
    let dcrun = job.start(&cluster, 0, "-n 2");
    cluster.wait_for_ranks_on(&[0, 1]);
    let ranks: Vec<i32> = (0..2).map(|host| cluster.host(host).wait_for_process("ledger").pid).collect();
    assert_eq!(find_cpu_overlap(&ranks), None);
    for (host, cpu) in [(0, first), (1, second)] {
        for process in cluster.host(host).processes() {
            let cpus = cpu_affinity(process.pid).unwrap_or_else(|| BTreeSet::from([cpu]));
            assert_eq!(cpus, BTreeSet::from([cpu]), "{process:?}");
        }
    }
    job.assert_completes(&cluster, dcrun);
    cluster.ledger.assert_consistent();
    let entries = cluster.ledger.entries();
    assert!(
        entries.iter().all(|entry| entry.cpus == entry.bound_cpus && entry.bound_cpus.len() == 1),
        "{entries:?}"
    );
    cluster.assert_clean_shutdown();
}

#[test]
fn only_a_job_that_starts_truncates_its_output_file() {
    let Some(cluster) = TestCluster::start("an earlier job's output", ClusterSpec::new(2, 1)) else { return };
    let path = cluster.net.shared_dir().join("out");
    let dcrun = |words: &str| cluster.command(0, "dcrun").args(&format!("-o out {words}")).run();
    fs::write(&path, "old\n").unwrap();
    dcrun("--gpus 1 true").assert_status(125);
    assert_eq!(fs::read_to_string(&path).unwrap(), "old\n");
    dcrun("-N 2 -n 2 echo new").assert_status(0);
    assert_eq!(fs::read_to_string(&path).unwrap(), "new\nnew\n");
    let held = cluster.command(0, "dcbatch").args("--parsable -H --wrap true").run().assert_status(0).stdout;
    dcrun(&format!("--detach -d afterok:{} true", held.trim())).assert_status(0);
    assert_eq!(fs::read_to_string(&path).unwrap(), "new\nnew\n");
    fs::write(&path, "written while the job waits\n").unwrap();
    cluster.command(0, "dcctl").args(&format!("release {}", held.trim())).run().assert_status(0);
    until("the waiting job has truncated its file", || fs::read(&path).unwrap().is_empty().then_some(()));
}

#[test]
fn a_shared_file_keeps_its_lines_when_its_date_is_set_back() {
    let mut cluster = dc_integration::OneHostCluster::without_nodes();
    cluster.spawn("dcd", &["--name", "n1"]);
    fs::write(cluster.path("out"), "old\n").unwrap();
    // The first task keeps its node, so the second one needs another.
    let script = "echo task $DC_ARRAY_TASK_ID; until [ -e go ]; do sleep 0.05; done";
    assert_eq!(
        cluster.run_captured("dcbatch", &["--exclusive", "-a", "1-2", "-o", "out", "--wrap", script]).0,
        0
    );
    let path = cluster.path("out");
    let text_with = |line| until(line, || fs::read_to_string(&path).ok().filter(|text| text.contains(line)));
    text_with("task 1");
    fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    cluster.spawn("dcd", &["--name", "n2"]);
    assert_eq!(text_with("task 2"), "task 1\ntask 2\n");
    fs::write(cluster.path("go"), "").unwrap();
}

#[test]
fn subtasks_that_wait_across_a_restart_of_dcsched_truncate_their_files() {
    let Some(mut cluster) = TestCluster::start("waiting subtasks' output", ClusterSpec::new(2, 1)) else {
        return;
    };
    let dir = cluster.net.shared_dir().to_owned();
    let paths: Vec<_> = (0..6).map(|subtask| dir.join(format!("out.{subtask}"))).collect();
    for path in &paths {
        fs::write(path, "old\n").unwrap();
        let a_minute_ago = std::time::SystemTime::now() - std::time::Duration::from_mins(1);
        fs::File::open(path).unwrap().set_modified(a_minute_ago).unwrap();
    }
    let kernel = "touch up; until test -e go; do sleep 0.05; done; echo new";
    cluster.command(0, "dcrun").args("--detach -n 6 -o out.%T sh -c").arg(kernel).run().assert_status(0);
    until("a subtask runs", || dir.join("up").exists().then_some(()));
    cluster.restart_dcsched();
    fs::write(dir.join("go"), "").unwrap();
    for path in &paths {
        let output =
            until("a subtask's end", || fs::read_to_string(path).ok().filter(|text| text.contains("new")));
        assert_eq!(output, "new\n", "{}", path.display());
    }
}
