//! Control groups under dc-exec, of the version that this machine has.

use super::set_up::{GPUS, OPENS};
use super::site::MultiUserSite;
use dc_host::cgroup::parents;
use dc_integration::hosts::VirtualHost;
use dc_integration::{until, workspace_root};
use std::fs;

/// Leaves a process that only its control group can find, and kills the starter. The next attempt asks for all CPUs.
const WIDEN: &str = r#"if [ $DC_ATTEMPT = 1 ]; then
    env -i setsid sh -c 'touch hidden; exec sleep 600' >/dev/null 2>&1 &
    until [ -e hidden ]; do sleep 0.05; done; kill -9 $PPID
else unset OMP_NUM_THREADS; echo $(id -un) $(($(taskset -c 0-1023 nproc) - $(nproc))); fi"#;
const TAKE_40M: &str = "dd if=/dev/zero of=/dev/null bs=40M count=1 status=none";
/// Holds 40M until all ranks do, or until one of them was killed.
const HOLD_40M: &str = r#"set -o pipefail
dd if=/dev/zero bs=40M count=1 status=none | { head -c 1; touch has$DC_RANK
    until [ -e has0 -a -e has1 ]; do sleep 0.05; done; cat; } >/dev/null"#;

/// Makes groups within the host's own, as an operator or systemd would; returns their key in exec.conf and their paths.
fn make_groups(site: &MultiUserSite, is_v2: bool) -> (&'static str, &'static str) {
    make_groups_on(site.host(), is_v2)
}

pub fn make_groups_on(host: &VirtualHost, is_v2: bool) -> (&'static str, &'static str) {
    if !is_v2 {
        let _ = host
            .command(workspace_root().join("contrib/systemd/dc-setup"))
            .arg("groups")
            .run()
            .assert_status(0);
        return ("cgroups_v1", "/sys/fs/cgroup/cpuset/dc /sys/fs/cgroup/memory/dc");
    }
    let _ = host.sh("cd /sys/fs/cgroup && mkdir rest dc && chown -R dc dc").run().assert_status(0);
    let top = host.outside_path("/sys/fs/cgroup");
    for pid in fs::read_to_string(top.join("cgroup.procs")).unwrap().lines() {
        // Fails for a process that has ended meanwhile.
        let _ = fs::write(top.join("rest/cgroup.procs"), pid);
    }
    fs::write(top.join("cgroup.subtree_control"), "+cpuset +memory").unwrap();
    ("cgroup", "/sys/fs/cgroup/dc")
}

/// Whether the groups with limits are of version 2. Reports a skip if there are none.
pub fn has_version_2() -> Option<bool> {
    let homes = parents::prepare_parent_cgroups(&["cpuset", "memory"], None);
    match &homes[..] {
        [both] if both.is_v2 && both.controllers.len() == 2 && !both.dir.join("cgroup.type").exists() => {
            Some(true)
        }
        [cpuset, memory] if !cpuset.is_v2 && !memory.is_v2 => Some(false),
        _ => {
            dc_test_support::skip!("no control groups with limits can be made here");
            None
        }
    }
}

#[test]
fn steps_of_another_user_share_memory_on_a_node_without_the_script() {
    let Some(is_v2) = has_version_2() else { return };
    let Some(mut site) = MultiUserSite::start_two("a script's memory on two nodes") else { return };
    let (key, dirs) = make_groups(&site, is_v2);
    let _ = site.host().sh(&format!("echo '{key} = {dirs}' >>/etc/dc/exec-n2.conf")).run().assert_status(0);
    site.kill_dcd("n2");
    site.start_dcd("n2");
    until("the node's limits", || {
        site.as_user("ann", "dcinfo").args("-o enforced").run().stdout.contains("all").then_some(())
    });
    let srun = "srun --overlap -N 1 -n 1 -w n2";
    let script = format!(
        "{srun} bash -o pipefail -c 'dd if=/dev/zero bs=50M count=1 | {{ head -c 1; {srun} {TAKE_40M} </dev/null; cat; }} >/dev/null'"
    );
    for (options, status) in [("-W -N 2 --mem 150M --wrap", 0), ("-W -N 2 --mem 80M --wrap", 253)] {
        let _ = site.as_user("ann", "dcbatch").args(options).arg(&script).run().assert_status(status);
    }
    let left = || site.host().sh(&format!("find {dirs} -mindepth 1 -type d")).run().stdout;
    until("the groups' removal", || left().is_empty().then_some(()));
}

#[test]
fn ranks_of_another_user_are_confined_to_cores_and_memory() {
    let Some(is_v2) = has_version_2() else { return };
    let Some(mut site) = MultiUserSite::start("control groups under dc-exec") else { return };
    let info = |site: &MultiUserSite, column| {
        site.as_user("ann", "dcinfo").args("-h -o").arg(column).run().stdout.trim().to_owned()
    };
    assert_eq!(info(&site, "enforced"), "none");
    let (key, dirs) = make_groups(&site, is_v2);
    let config = site.host().outside_path("/etc/dc/exec.conf");
    fs::write(&config, fs::read_to_string(&config).unwrap() + &format!("{key} = {dirs}\n")).unwrap();
    site.kill_dcd("node");
    site.start_dcd("node");
    until("the node's limits", || (info(&site, "enforced") == "all").then_some(()));

    let run = |program, options, script: &str| site.as_user("ann", program).args(options).arg(script).run();
    assert_eq!(run("dcrun", "--restarts 1 sh -c", WIDEN).assert_status(0).stdout, "ann 0\n");
    let _ = run("dcrun", "--mem 20M sh -c", TAKE_40M).assert_status(253);
    let grown = run("dcrun", "--mem 20M --retry-mem 3 sh -c", &format!("{TAKE_40M} && echo $DC_MEM"));
    assert_eq!(grown.assert_status(0).stdout, "60\n");
    let _ = run("dcbatch", "-W --mem 20M --wrap", TAKE_40M).assert_status(253);
    let _ = run("dcbatch", "-W -a 1 --mem 20M --wrap", TAKE_40M).assert_status(253);
    let _ = run("dcbatch", "-W --mem 70M --wrap", &format!("dcrun --mem 20M {TAKE_40M}")).assert_status(253);
    if !info(&site, "cores").ends_with("/1") {
        let step = format!("dcrun -n 2 --restarts 0 bash -c '{HOLD_40M}'");
        let _ = run("dcbatch", "-W -n 2 --mem 70M --wrap", &step).assert_status(253);
    } else {
        dc_test_support::skip!("a step of two ranks: there is one core");
    }
    let beside = |step: &str| {
        format!(
            "dd if=/dev/zero bs=50M count=1 status=none | {{ head -c 1; {step} {TAKE_40M} </dev/null; }} >/dev/null"
        )
    };
    let _ = run("dcbatch", "-W --mem 150M --wrap", &beside("srun")).assert_status(0);
    let _ = run("dcbatch", "-W -a 3 --mem 80M --wrap", &beside("dcrun --restarts 0")).assert_status(253);
    let _ = run("dcbatch", "-W --mem 30M --wrap", &format!("srun {TAKE_40M}; true")).assert_status(253);
    let _ = run(
        "dcbatch",
        "-W --mem 80M --wrap",
        "dcrun --restarts 1 sh -c '[ $DC_ATTEMPT = 2 ] || kill -9 $PPID'",
    )
    .assert_status(0);
    let late = beside("touch began; until [ -e go ]; do sleep 0.05; done; srun");
    let job = site.as_user("ann", "dcbatch").args("-W --mem 80M --wrap").arg(late).start();
    until("the script", || site.host().outside_path("/home/ann/began").exists().then_some(()));
    site.kill_dcd("node");
    site.start_dcd("node");
    fs::write(site.host().outside_path("/home/ann/go"), "").unwrap();
    let _ = job.finish().assert_status(253);
    let left = || site.host().sh(&format!("find {dirs} -mindepth 1 -type d")).run().stdout;
    until("the groups' removal", || left().is_empty().then_some(()));
    site.assert_clean_shutdown();
}

#[test]
fn gpu_numbers_of_another_user_match_the_confinement() {
    let Some(is_v2) = has_version_2() else { return };
    let Some(mut site) = MultiUserSite::start("GPUs under dc-exec") else { return };
    let (key, dirs) = make_groups(&site, is_v2);
    let dirs = if is_v2 { dirs } else { &format!("{dirs} /sys/fs/cgroup/devices/dc") };
    let _ =
        site.host().sh(&format!("{GPUS}echo '{key} = {dirs}' >>/etc/dc/exec.conf")).run().assert_status(0);
    site.kill_dcd("node");
    let _dcd = site.as_user("dc", "env").args("DC_GPU_ROOT=/run/gpus dcd").start();
    until("the GPUs", || {
        site.as_user("ann", "dcinfo").args("-o resources").run().stdout.contains("gpu").then_some(())
    });
    let file = |name: &str| site.host().outside_path(format!("/home/ann/{name}"));
    if site.as_user("ann", "dcinfo").args("-h -o cores").run().stdout.trim().ends_with("/1") {
        return dc_test_support::skip!("two tasks with a GPU each: there is one core");
    }
    let show = format!("echo $CUDA_VISIBLE_DEVICES is $({OPENS})");
    let batch = |options, script: String| {
        let command = site.as_user("ann", "env").args("DC_GPU_IDS=number dcbatch -W").args(options);
        let _ = command.arg("--wrap").arg(script).run().assert_status(0);
    };
    let read = |name| fs::read_to_string(file(name)).unwrap();
    let meet = "touch at$DC_GRES_GPU; until [ -e at0 -a -e at1 ]; do sleep 0.05; done";
    batch("-a 1-2 -G 1 --mem 80M", format!("{meet}; exec >task$DC_GRES_GPU; {show}; srun sh -c '{show}'"));
    assert_eq!([read("task0"), read("task1")], ["0 is 0: 0\n", "0 is 1: 1\n"].map(|it| it.repeat(2)));
    batch("-n 2 -G 2 -o step", format!("srun --gpus-per-task 1 sh -c '{show}' | sort"));
    assert_eq!(read("step"), "0 is 0: 0 1\n1 is 1: 0 1\n");
    let greedy = site.as_user("ann", "dcbatch").args("-W -a 1 -G 1 --mem 20M --wrap").arg(TAKE_40M);
    let _ = greedy.run().assert_status(253);
    until("the jobs' removal", || site.job_dirs("node").is_empty().then_some(()));
}
