//! Hosts that reboot, and hosts that a site's commands start and stop. The programs leave notes, which the tests act on.

use dc_integration::wait::within;
use dc_integration::{ClusterSpec, DEADLINE, TestCluster, linked_fixture};
use std::fs;

fn sh(cluster: &TestCluster, line: &str) -> String {
    let command = cluster.command(0, "sh").arg("-c").arg(line).env("DC_CHECKPOINT_INTERVAL", "9999");
    command.run().assert_status(0).stdout.trim().to_owned()
}

fn read(cluster: &TestCluster, name: &str) -> String {
    fs::read_to_string(cluster.net.shared_dir().join(name)).unwrap_or_default()
}

#[track_caller]
fn wait_for<T>(cluster: &TestCluster, look: impl FnMut() -> Option<T>) -> T {
    let story = || sh(cluster, "dcinfo -l; dcqueue --all; true") + &cluster.daemon_logs();
    within(DEADLINE, look).unwrap_or_else(|| panic!("it did not happen\n{}", story()))
}

/// Starts a head and `nodes` nodes of two cores. `@` in dc.toml is the shared directory, where the programs `reboot`,
/// `start` and `stop` add their name and what they act on to the file `calls`.
fn start_cluster(what: &str, nodes: usize, node: &str, tables: &str) -> Option<TestCluster> {
    let spec = ClusterSpec::new(nodes + 1, 2).lease_ms(20_000).keep("");
    let mut cluster = TestCluster::create(
        what,
        ClusterSpec { first_node: 1, node: node.to_owned(), tables: tables.to_owned(), ..spec },
    )?;
    let dir = cluster.net.shared_dir().display().to_string();
    fs::write(cluster.config_path(), read(&cluster, "dc.toml").replace('@', &dir)).unwrap();
    let program = format!("#!/bin/sh\necho ${{0##*/}} ${{1:-$(hostname)}} >>{dir}/calls\n");
    fs::write(cluster.net.shared_dir().join("program"), program).unwrap();
    sh(&cluster, "for name in reboot start stop; do install program $name; done");
    cluster.start_dcsched();
    cluster.start_nodes();
    Some(cluster)
}

/// Waits for the call with this index, and returns the index of the host that it names.
#[track_caller]
fn wait_for_call(cluster: &TestCluster, index: usize, program: &str) -> usize {
    let call = wait_for(cluster, || read(cluster, "calls").lines().nth(index).map(str::to_owned));
    let number = call.strip_prefix(&format!("{program} n")).and_then(|it| it.parse::<usize>().ok());
    number.unwrap_or_else(|| panic!("{call}\n{}", cluster.daemon_logs())) - 1
}

#[test]
fn all_nodes_reboot_under_a_full_queue_and_no_checkpoint_is_lost() {
    let Some(mut cluster) = start_cluster("a reboot of all nodes", 3, "reboot = '@/reboot'", "") else {
        return;
    };
    fs::copy(linked_fixture("yielding"), cluster.net.shared_dir().join("kernel")).unwrap();
    let commands = ["dcrun --detach --restarts 0 -n 1 ./kernel", "dcbatch --requeue --wrap ./kernel"];
    for job in 0..8 {
        sh(&cluster, &format!("NOTE_STEPS=1 NOTES=$PWD/notes-{job} {}", commands[job % 2]));
    }
    wait_for(&cluster, || {
        (0..6).all(|job| read(&cluster, &format!("notes-{job}")).contains("start")).then_some(())
    });
    sh(&cluster, "dcctl reboot --all");
    let mut rebooted = Vec::new();
    for call in 0..3 {
        let host = wait_for_call(&cluster, call, "reboot");
        assert!(cluster.host(host).processes_named("kernel").is_empty());
        cluster.kill_dcd(host);
        cluster.host(host).power_off();
        cluster.power_on(host);
        rebooted.push(host);
    }
    rebooted.sort_unstable();
    assert_eq!(rebooted, [1, 2, 3]);
    wait_for(&cluster, || (sh(&cluster, "dcinfo -h -t up -o cores") == "2/2\n2/2\n2/2").then_some(()));
    sh(&cluster, "touch go");
    assert_eq!(cluster.wait_for_all_jobs(8, DEADLINE), Vec::<serde_json::Value>::new());

    let (mut computed, mut lost) = (0, 0);
    for job in 0..6 {
        let (mut saved, mut next) = (0, 0);
        for line in read(&cluster, &format!("notes-{job}")).lines() {
            let words: Vec<_> = line.split(' ').collect();
            let step: u64 = words[4].parse().unwrap();
            match words[0] {
                "saved" => saved = step,
                "step" if step != next => {
                    assert!(step == saved && step > 0, "job {job} starts at {step}, and has saved {saved}");
                    (lost, next) = (lost + next - step, step + 1);
                }
                "step" => (computed, next) = (computed + 1, step + 1),
                _ => {}
            }
        }
        assert!(saved > 0, "job {job} has not moved");
    }
    println!("trust: a reboot of all nodes has lost {lost} of {computed} steps");
    cluster.assert_clean_shutdown();
}

#[test]
fn node_is_stopped_when_idle_and_started_for_a_job() {
    let provider = "[[provider]]\nkind = 'command'\nnodes = 'n2'\nstart = '@/start'\nstop = '@/stop'\nidle = '2s'\nstop_timeout = '2s'\n";
    let Some(mut cluster) = start_cluster("power saving", 1, "", provider) else { return };
    assert_eq!(wait_for_call(&cluster, 0, "stop"), 1);
    cluster.kill_dcd(1);
    cluster.host(1).power_off();
    cluster.wait_for_node_state(&[1], "on-demand");
    cluster.restart_dcsched();
    let dcrun = cluster.command(0, "dcrun").args("-n 2 hostname").start();
    wait_for(&cluster, || read(&cluster, "calls").ends_with("start n2\n").then_some(()));
    cluster.wait_for_node_state(&[1], "requested");
    cluster.power_on(1);
    assert_eq!(dcrun.finish().assert_status(0).stdout, "n2\nn2\n");
    wait_for(&cluster, || read(&cluster, "calls").ends_with("stop n2\n").then_some(()));
}
