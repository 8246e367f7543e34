//! Processes that cannot be killed, file systems that hang or are full, and what jobs leave in /dev/shm.

use dc_integration::cluster::{ClusterSpec, TestCluster, field};
use dc_integration::until;
use std::fs;
use std::path::{Path, PathBuf};

fn one_node(node_keys: &str) -> ClusterSpec {
    ClusterSpec { node: node_keys.to_owned(), ..ClusterSpec::new(1, 2).lease_ms(60_000) }
}

const SHORT_CHECKS: &str = "hook_timeout = '1s'\nhealth_interval = '100ms'\nhealth_resume = true\n";

#[track_caller]
fn wait_for_drain(cluster: &TestCluster, reason: &str) {
    until(reason, || field(cluster.nodes()?.first()?, "reason").contains(reason).then_some(()));
}

/// A host with a frozen process cannot be powered off.
struct FrozenGroup(PathBuf);

impl Drop for FrozenGroup {
    fn drop(&mut self) {
        let _ = fs::write(self.0.join("freezer.state"), "THAWED");
    }
}

#[test]
fn an_unkillable_process_drains_its_node_while_it_lasts() {
    const GROUP: &str = "/sys/fs/cgroup/freezer/stuck";
    if !Path::new("/sys/fs/cgroup/freezer/tasks").exists() {
        return dc_test_support::skip!("only the freezer of cgroup version 1 delays SIGKILL");
    }
    let plan = one_node(&format!("{SHORT_CHECKS}kill = 'subreaper'"));
    let Some(cluster) = TestCluster::start("a process that cannot be killed", plan) else { return };
    for (pid, is_cancelled) in [("$$", true), ("$!", false)] {
        let frozen = FrozenGroup(cluster.host(0).outside_path(GROUP));
        let script = format!(
            "sleep 1000 >/dev/null 2>&1 & mkdir -p {GROUP}; echo {pid} >{GROUP}/cgroup.procs; \
             echo FROZEN >{GROUP}/freezer.state"
        );
        let job =
            cluster.command(0, "dcrun").env("DC_GRACE", "1").args("--detach -n 1 sh -c").arg(script).run();
        let id = job.assert_status(0).stdout;
        let is_frozen =
            || fs::read_to_string(frozen.0.join("freezer.state")).is_ok_and(|it| it == "FROZEN\n");
        until("the frozen process", || is_frozen().then_some(()));
        if is_cancelled {
            cluster.command(0, "dccancel").arg(id.trim()).run().assert_status(0);
        }
        wait_for_drain(&cluster, "unkillable process: ");
        drop(frozen);
        cluster.wait_until_up(&[0]);
    }
    cluster.assert_clean_shutdown();
}

#[test]
fn a_hung_mount_drains_its_node_and_is_no_hang_of_dcd_or_a_job() {
    if !Path::new("/dev/fuse").exists() {
        return dc_test_support::skip!("there is no /dev/fuse");
    }
    let plan = one_node(&format!("{SHORT_CHECKS}health_mounts = ['/mnt']"));
    let Some(mut cluster) = TestCluster::start("a mount that never answers", plan) else { return };
    let mount = "exec 3<>/dev/fuse; mount -it fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 x /mnt";
    let server = cluster.host(0).sh(&format!("{mount}; exec sleep 1000")).start();
    wait_for_drain(&cluster, "file system: /mnt does not answer");
    let reader = cluster.command(0, "dcrun").args("--local --stall 2s --restarts 0 ls /mnt/input").start();
    cluster.restart_dcd(0);
    cluster.dcd(0).wait_for_stderr("/mnt does not answer");
    std::thread::sleep(std::time::Duration::from_secs(5));
    server.kill();
    let said = reader.finish().stderr;
    assert!(said.contains("/mnt/input") && !said.contains("silen"), "{said}");
    cluster.host(0).sh("umount -lc /mnt").run().assert_status(0);
    cluster.wait_until_up(&[0]);
    cluster.assert_clean_shutdown();
}

fn fill_disk(cluster: &TestCluster) {
    for host in cluster.net.hosts() {
        host.sh("cat /dev/zero >big").run().assert_status(1);
    }
}

fn make_room(cluster: &TestCluster) {
    for host in cluster.net.hosts() {
        host.sh("rm big").run().assert_status(0);
    }
}

#[test]
fn a_scheduler_without_any_room_says_so_and_waits() {
    let plan = one_node("").disk(0, 100 << 20);
    let Some(cluster) = TestCluster::create("a first start on a full disk", plan) else { return };
    fill_disk(&cluster);
    let _dcsched = cluster.command(0, "dcsched").start();
    let ping = || cluster.command(0, "dcctl").env("DC_SCHED", "/run/dc/socket").args("ping").run();
    until("the reason", || format!("{:?}", ping()).contains("disk is full").then_some(()));
    make_room(&cluster);
    until("the start", || (ping().code == 0).then_some(()));
}

#[test]
fn daemons_restart_on_a_full_disk_and_go_on_when_there_is_room() {
    let plan = ClusterSpec { first_node: 1, ..ClusterSpec::new(2, 1).lease_ms(60_000) };
    let plan = plan.disk(0, 100 << 20).disk(1, 8 << 20);
    let Some(mut cluster) = TestCluster::start("daemons that start on a full disk", plan) else { return };
    let script = "echo begins; until [ -e go ]; do sleep 0.05; done; echo ends";
    let job = cluster.command(0, "dcrun").args("-n 1 sh -c").arg(script).start();
    job.wait_for_stdout("begins");
    cluster.kill_dcsched();
    cluster.kill_dcd(1);
    fill_disk(&cluster);
    cluster.start_dcsched();
    cluster.start_dcd(1);
    wait_for_drain(&cluster, "disk full: no room in");
    make_room(&cluster);
    cluster.wait_until_up(&[1]);
    fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    assert_eq!(job.finish().assert_status(0).stdout, "begins\nends\n");
}

#[test]
fn only_a_jobs_own_files_in_dev_shm_go_with_it() {
    let Some(cluster) = TestCluster::start("files in /dev/shm", one_node("")) else { return };
    let sh = |script: &str| cluster.host(0).sh(script).dir("/dev/shm");
    let wait_for_files = |names: &str| {
        until(names, || (sh("echo $(ls)").run().stdout.trim() == names).then_some(()));
    };
    // A starter that is slow to look proves nothing, so the job tries until its file is listed.
    let create = |name: &str| {
        format!(
            "cd /dev/shm; until ls -l .dc-*/ | grep -q {name}; do rm -f {name}; exec 3>{name}; sleep 0.2; done"
        )
    };
    let wait = |name: &str| format!("echo waits; until [ -e /run/{name} ]; do sleep 0.05; done");
    let job = |script: String| cluster.command(0, "dcrun").args("-n 1 sh -c").arg(script).start();
    sh(": >old").run().assert_status(0);
    let other = job(format!("{}; {}", create("other"), wait("last")));
    other.wait_for_stdout("waits");
    let first = job(format!("{}; exec 4>>old 5>>other; {}; exec 6>>login", create("first"), wait("go")));
    first.wait_for_stdout("waits");
    let login = sh("exec 3>login; touch /run/go; exec sleep 1000").start();
    first.finish().assert_status(0);
    wait_for_files("login old other");
    login.kill();
    sh("touch /run/last").run().assert_status(0);
    other.finish().assert_status(0);
    wait_for_files("login old");

    let script = format!("dcrun -n 1 sh -c '{}'; ls /dev/shm/step", create("step"));
    cluster.command(0, "dcbatch").args("-W --wrap").arg(script).run().assert_status(0);
    wait_for_files("login old");
    let steps = format!("./srun sh -c '{}'; ./srun ls /dev/shm/held", create("held"));
    let links = "for name in srun salloc; do ln -s $(command -v dcrun) $name; done; ./salloc sh -ec \"$0\"";
    cluster.command(0, "sh").arg("-c").arg(links).arg(steps).run().assert_status(0);
    wait_for_files("login old");
    until("no list", || (sh("ls -A").run().stdout == "login\nold\n").then_some(()));
}
