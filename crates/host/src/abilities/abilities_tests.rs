//! Tests of capability detection, on simulated hosts and on this one.

use super::*;
use std::path::PathBuf;

fn v2(controllers: &[&str]) -> CgroupV2Probe {
    CgroupV2Probe {
        dir: PathBuf::from("/sys/fs/cgroup/x"),
        can_create: true,
        has_kill: true,
        controllers: controllers.iter().map(|word| (*word).to_owned()).collect(),
        can_enable_controllers: true,
        ..CgroupV2Probe::default()
    }
}

fn v1(controllers: &[&'static str]) -> Vec<CgroupV1Probe> {
    let one = |controller: &&'static str| CgroupV1Probe { controller, dir: PathBuf::new(), can_create: true };
    controllers.iter().map(one).collect()
}

fn capabilities_for(v2: Option<CgroupV2Probe>, v1: Vec<CgroupV1Probe>) -> (KillMode, [bool; 3]) {
    let found = HostCapabilities::from_probe(&CgroupProbe { v2, v1 });
    (found.kill, [found.limits.memory, found.limits.pids, found.limits.cpuset])
}

#[test]
fn capabilities_follow_cgroup_setup() {
    let all = [MEMORY_CONTROLLER, PIDS_CONTROLLER, CPUSET_CONTROLLER];
    // Version 2 only: fully delegated, then partly, as systemd does for users.
    assert_eq!(capabilities_for(Some(v2(&all)), vec![]), (KillMode::Cgroup2, [true; 3]));
    assert_eq!(
        capabilities_for(Some(v2(&[MEMORY_CONTROLLER, PIDS_CONTROLLER])), vec![]),
        (KillMode::Cgroup2, [true, true, false])
    );
    // Not delegated: the group belongs to root.
    let foreign = CgroupV2Probe { can_create: false, can_enable_controllers: false, ..v2(&all) };
    assert_eq!(capabilities_for(Some(foreign), vec![]), (KillMode::Subreaper, [false; 3]));
    // Groups can be created, but only the pids controller is enabled for them.
    let some = CgroupV2Probe {
        can_enable_controllers: false,
        subtree_controllers: [PIDS_CONTROLLER.to_owned()].into(),
        ..v2(&all)
    };
    assert_eq!(capabilities_for(Some(some), vec![]), (KillMode::Cgroup2, [false, true, false]));
    // A kernel before 5.14.
    assert_eq!(
        capabilities_for(Some(CgroupV2Probe { has_kill: false, ..v2(&[]) }), vec![]),
        (KillMode::Cgroup1, [false; 3])
    );
    // Hybrid: version 2 without controllers, which are in version 1.
    assert_eq!(
        capabilities_for(Some(v2(&[])), v1(&[MEMORY_CONTROLLER, PIDS_CONTROLLER, FREEZER_CONTROLLER])),
        (KillMode::Cgroup2, [true, true, false])
    );
    // Version 1 only, with and without the freezer; then no control groups at all.
    assert_eq!(
        capabilities_for(None, v1(&[MEMORY_CONTROLLER, FREEZER_CONTROLLER, CPUSET_CONTROLLER])),
        (KillMode::Cgroup1, [true, false, true])
    );
    assert_eq!(capabilities_for(None, v1(&[MEMORY_CONTROLLER])), (KillMode::Subreaper, [true, false, false]));
    assert_eq!(capabilities_for(None, vec![]), (KillMode::Subreaper, [false; 3]));
}

#[test]
fn configured_kill_mode_must_be_available() {
    let best = HostCapabilities { kill: KillMode::Cgroup2, limits: CgroupLimitSupport::default() };
    assert_eq!(best.choose_kill_mode(KillSetting::Auto), Ok(KillMode::Cgroup2));
    assert_eq!(best.choose_kill_mode(KillSetting::Subreaper), Ok(KillMode::Subreaper));
    assert!(best.choose_kill_mode(KillSetting::Cgroup1).is_err());
    let least = HostCapabilities::default();
    assert_eq!(least.choose_kill_mode(KillSetting::Auto), Ok(KillMode::Subreaper));
    let error = least.choose_kill_mode(KillSetting::Cgroup2).unwrap_err().to_string();
    assert!(error.contains("only \"subreaper\"") && error.contains("dcd doctor"), "{error}");
}

#[test]
fn cgroup_probe_leaves_nothing_behind() {
    let facts = probe_cgroups();
    for dir in facts.v2.iter().map(|v2| &v2.dir).chain(facts.v1.iter().map(|v1| &v1.dir)) {
        assert!(!dir.join(format!("dc-probe-{}", std::process::id())).exists(), "{}", dir.display());
    }
    assert_eq!(HostCapabilities::from_probe(&facts), HostCapabilities::from_probe(&probe_cgroups()));
}
