//! dc-queues(7) through the real commands.

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::until;

fn reload(cluster: &OneHostCluster, tables: &str) -> String {
    cluster.configure(&format!("lease = \"60s\"\n{tables}"));
    let (status, out, err) = cluster.run_captured("dcctl", &["reload"]);
    assert_eq!(status, 0, "{err}");
    out
}

fn assert_refused(cluster: &OneHostCluster, command: &str, line: &str, why: &str) {
    let (status, _, err) = cluster.run_captured(command, &line.split(' ').collect::<Vec<_>>());
    assert!(status == 125 && err.contains(why) && err.lines().count() == 1, "{line}: {status} {err}");
}

#[test]
fn queues_man_page_example_holds_across_restart() {
    let page = include_str!("../../../../../man/dc-queues.7");
    let (_, examples) = page.split_once(".Sh EXAMPLES").unwrap();
    let example = examples.split(".Bd -literal").nth(1).and_then(|rest| rest.split(".Ed").next()).unwrap();
    let mut cluster = OneHostCluster::start();
    let changed = reload(&cluster, &example.replace("n[1-16]", "n2").replace("ann", "no-such-user"));
    assert!(
        changed.contains("changed: queues accounts maintenance") && changed.contains("no-such-user"),
        "{changed}"
    );
    assert!(changed.contains("nodes that have not joined: desk1 and 15 more"), "{changed}");
    assert_refused(&cluster, "dcrun", "-p night true", "use one of: main");
    assert_refused(&cluster, "dcrun", "-w n1 true", "queue main has no node n1");
    assert_refused(&cluster, "dcbatch", "-A ocean --wrap true", "use one of: guests");
    assert_refused(&cluster, "dcbatch", "--test-only -a 1-9 -t 3d --wrap true", "time_max");
    assert_refused(&cluster, "dcbatch", "--test-only -t 3d --wrap true", "time_max");
    assert_eq!(cluster.run_captured("dcbatch", &["--test-only", "-x", "n1", "--wrap", "true"]).0, 0);
    assert_eq!(
        cluster.run_captured("dcrun", &["-q", "-n", "4", "printenv", "DC_NODELIST"]).1,
        "n2\n".repeat(4)
    );

    // The script's run time is the subject: it is charged, and predicts the next run.
    std::fs::write(cluster.path("job.sh"), "#!/bin/sh\n#SBATCH -p main --account=guests\nsleep 1.1\n")
        .unwrap();
    assert_eq!(cluster.run_captured("dcbatch", &["-W", "job.sh"]).0, 0);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    let guests = &cluster.json_rows("dcctl", &["shares"], "shares")[1];
    assert!(guests["budget"] == 5000 && guests["total"].as_f64().unwrap() >= 1.0 / 3600.0, "{guests}");
    until("both nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
    let (_, id, warning) = cluster.run_captured("dcbatch", &["--parsable", "-H", "-t", "1s", "job.sh"]);
    assert!(warning.contains("its time limit is 00:00:01: raise -t"), "{warning}");
    let explained = cluster.run_captured("dcctl", &["explain", id.trim()]).1;
    assert!(explained.contains("  fair share 10000  0.0 recent core-hours in account guests"), "{explained}");
    assert!(cluster.run_captured("dcctl", &["update", id.trim(), "time=3d"]).2.contains("time_max"));
    assert_eq!(
        cluster.run_captured("dcqueue", &["-h", "-p", "main", "-o", "queue,account"]).1,
        "main  guests\n"
    );
    assert!(cluster.json_rows("dcqueue", &["-A", "ocean"], "jobs").is_empty());
    assert_eq!(cluster.json_rows("dcctl", &["queues"], "queues")[0]["jobs"], 1);

    let id = id.trim();
    let (status, _, err) = cluster.run_captured("dcctl", &["update", id, "queue=night"]);
    assert!(status == 1 && err.contains("use one of: main"), "{status} {err}");
    reload(&cluster, &example.replace(r#"["ann", "bob"]"#, "'all'"));
    assert_eq!(cluster.run_captured("dcctl", &["update", id, "queue=night", "account=ocean"]).0, 0);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_eq!(cluster.run_captured("dcqueue", &["-h", "-o", "queue,account"]).1, "night  ocean\n");
}

#[test]
fn refusals_name_limits_and_maintenance() {
    let cluster = OneHostCluster::start();
    reload(&cluster, "[limits]\nbytes = '1K'");
    assert_refused(&cluster, "dcrun", &format!("echo {}", "x".repeat(2000)), "limits.bytes");
    let closed = "[[maintenance]]\nname = 'disks'\nfrom = 2020-01-01\nuntil = 2120-01-01";
    reload(&cluster, closed);
    let (mut dcrun, id) = cluster.start_job("waits", 1);
    assert!(cluster.run_captured("dcctl", &["explain", &id]).1.contains("waits for maintenance disks"));
    assert!(cluster.run_captured("dcinfo", &["-l"]).1.contains("maintenance disks is over in"));
    for (tables, key) in [
        ("[limits]\nconnections = 1", "limits.connections"),
        ("connections_from_one_max = 3", "connections_from_one_max"),
    ] {
        reload(&cluster, &format!("{tables}\n{closed}"));
        assert_refused(&cluster, "dcctl", "ping", key);
        cluster.configure(&format!("lease = \"60s\"\n{closed}"));
        nix::sys::signal::kill(cluster.pids()[0], nix::sys::signal::SIGHUP).unwrap();
        until("the reload", || cluster.run("dcctl", &["ping"]).status.success().then_some(()));
    }
    std::fs::write(cluster.path("go"), "").unwrap();
    reload(&cluster, "");
    assert!(until("the job's end", || dcrun.try_wait().unwrap()).success());
}

#[test]
fn default_time_limit_applies_per_array_task() {
    let cluster = OneHostCluster::start();
    reload(&cluster, "[[queues]]\nname = 'short'\ntime_max = '1s'");
    let (status, _, err) = cluster
        .run_captured("dcbatch", &["-W", "-a", "1-2%1", "--wrap", "touch ran$DC_SUBTASK; exec sleep 600"]);
    assert!(status != 0 && cluster.path("ran1").exists(), "{status} {err}");
}

#[test]
fn two_sweeps_share_the_cores_and_lose_no_result() {
    let cluster = OneHostCluster::start();
    reload(&cluster, "[[accounts]]\nname = 'a'\nusers = 'all'\n[[accounts]]\nname = 'b'\nusers = 'all'");
    let sweep = |account: &str, count: &str, script: &str| {
        let line = format!("-q -A {account} -n {count} --result stdout --merge concat:{account} sh -c");
        cluster.command("dcrun", &line.split(' ').collect::<Vec<_>>()).arg(script).spawn().unwrap()
    };
    // The first sweep has enough work for all cores until the second has ended.
    let first = sweep("a", "200", "touch began$DC_SUBTASK; test -e b || sleep 1; echo $DC_SUBTASK");
    until("the first sweep", || cluster.path("began0").exists().then_some(()));
    let second = sweep("b", "8", "test ! -e began199 && echo $DC_SUBTASK");
    for (mut dcrun, name, count) in [(second, "b", 8), (first, "a", 200)] {
        assert!(until("a sweep's end", || dcrun.try_wait().unwrap()).success());
        let wanted: String = (0..count).map(|n| format!("{n}\n")).collect();
        assert_eq!(std::fs::read_to_string(cluster.path(name)).unwrap(), wanted);
    }
}
