//! Control groups under dc-exec, of the version that this machine has.

use super::site::MultiUserSite;
use dc_host::cgroup::parents;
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
    if !is_v2 {
        let _ = site
            .host()
            .command(workspace_root().join("contrib/systemd/dc-setup"))
            .arg("groups")
            .run()
            .assert_status(0);
        return ("cgroups_v1", "/sys/fs/cgroup/cpuset/dc /sys/fs/cgroup/memory/dc");
    }
    let _ = site.host().sh("cd /sys/fs/cgroup && mkdir rest dc && chown -R dc dc").run().assert_status(0);
    let top = site.host().outside_path("/sys/fs/cgroup");
    for pid in fs::read_to_string(top.join("cgroup.procs")).unwrap().lines() {
        // Fails for a process that has ended meanwhile.
        let _ = fs::write(top.join("rest/cgroup.procs"), pid);
    }
    fs::write(top.join("cgroup.subtree_control"), "+cpuset +memory").unwrap();
    ("cgroup", "/sys/fs/cgroup/dc")
}

#[test]
fn ranks_of_another_user_are_confined_to_cores_and_memory() {
    let homes = parents::prepare_parent_cgroups(&["cpuset", "memory"], None);
    let is_v2 = match &homes[..] {
        [both] if both.is_v2 && both.controllers.len() == 2 && !both.dir.join("cgroup.type").exists() => true,
        [cpuset, memory] if !cpuset.is_v2 && !memory.is_v2 => false,
        _ => return dc_test_support::skip!("no control groups with limits can be made here"),
    };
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
    until("the node's limits", || (info(&site, "enforced") == "batch").then_some(()));

    let run = |program, options, script: &str| site.as_user("ann", program).args(options).arg(script).run();
    assert_eq!(run("dcrun", "sh -c", WIDEN).assert_status(0).stdout, "ann 0\n");
    let _ = run("dcrun", "--mem 20M sh -c", TAKE_40M).assert_status(0);
    let grown = run("dcrun", "--mem 20M --retry-mem 3 sh -c", &format!("{TAKE_40M} && echo $DC_MEM"));
    assert_eq!(grown.assert_status(0).stdout, "60\n");
    let _ = run("dcbatch", "-W --mem 20M --wrap", TAKE_40M).assert_status(253);
    let _ = run("dcbatch", "-W -a 1 --mem 20M --wrap", TAKE_40M).assert_status(253);
    let _ = run("dcbatch", "-W --mem 70M --wrap", &format!("dcrun --mem 20M {TAKE_40M}")).assert_status(0);
    if !info(&site, "cores").ends_with("/1") {
        let step = format!("dcrun -n 2 --restarts 0 bash -c '{HOLD_40M}'");
        let _ = run("dcbatch", "-W -n 2 --mem 70M --wrap", &step).assert_status(253);
    } else {
        dc_test_support::skip!("a step of two ranks: there is one core");
    }
    let left = || site.host().sh(&format!("find {dirs} -mindepth 1 -type d")).run().stdout;
    until("the groups' removal", || left().is_empty().then_some(()));
    site.assert_clean_shutdown();
}
