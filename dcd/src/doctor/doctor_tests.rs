//! Tests of the checks on simulated hosts with one problem each, and on this host.

use super::*;
use dc_config::KillSetting;
use dc_host::abilities::{
    CPUSET_CONTROLLER, CgroupProbe, CgroupV1Probe, CgroupV2Probe, FREEZER_CONTROLLER, MEMORY_CONTROLLER,
    PIDS_CONTROLLER,
};
use dc_model::CpuSet;
use std::path::PathBuf;

/// A host without problems.
fn healthy_host() -> DoctorHostFacts {
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    let v2 = CgroupV2Probe {
        dir: PathBuf::from("/sys/fs/cgroup/dc"),
        can_create: true,
        has_kill: true,
        controllers: words(&[MEMORY_CONTROLLER, PIDS_CONTROLLER, CPUSET_CONTROLLER]),
        subtree_controllers: words(&[]),
        can_enable_controllers: true,
    };
    let space = FileSystemSpace { total_bytes: 1 << 40, free_bytes: 1 << 39 };
    DoctorHostFacts {
        uid: 1000,
        kernel: "6.1.0".to_owned(),
        service: None,
        groups: CgroupProbe { v2: Some(v2), v1: Vec::new() },
        kill: KillSetting::Auto,
        namespaces: NamespaceSupport::Allowed,
        has_pidfd: true,
        has_clone3: true,
        has_boottime: true,
        files_max: 4096,
        processes_max: Some(4096),
        processes: 10,
        shm: Ok(space),
        overcommit: Some(0),
        spool: SpoolDiskFacts {
            path: PathBuf::from("/scratch/dc"),
            probed_dir: PathBuf::from("/scratch/dc"),
            kind: "xfs".to_owned(),
            is_network: false,
            is_memory: false,
            space: Some(space),
            write_test: Ok(()),
            exec: None,
        },
        state: Some(DirOwnership { is_dir: true, uid: 1000, mode: 0o700 }),
        state_path: PathBuf::from("/var/lib/dc/node"),
        key: Ok(Some("dc:abcd".to_owned())),
        port: PortAvailability::Free("*:7701".to_owned()),
        launchers: vec![PathBuf::from("/usr/bin/mpirun")],
        cores: Ok(CoreFacts {
            cores: 64,
            threads: 128,
            left_out: CpuSet::new(),
            is_hybrid: false,
            domains_without_memory: 0,
            is_synthetic: false,
        }),
    }
}

fn v1(controller: &'static str, can_create: bool) -> CgroupV1Probe {
    CgroupV1Probe { controller, dir: PathBuf::from("/sys/fs/cgroup").join(controller), can_create }
}

#[test]
fn healthy_host_passes_all_checks() {
    let findings = run_checks(&healthy_host());
    assert!(is_fit(&findings));
    for finding in &findings {
        assert_eq!((finding.level, &finding.remedy), (FindingLevel::Good, &None), "{finding:?}");
    }
    let mut names: Vec<_> = findings.iter().map(|finding| finding.check).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), findings.len(), "each check has a name of its own");
}

/// Applies a change to a good host; returns the finding of `check`, and asserts that no other check changed.
fn finding_after(check: &str, change: impl FnOnce(&mut DoctorHostFacts)) -> DoctorFinding {
    let mut facts = healthy_host();
    change(&mut facts);
    let findings = run_checks(&facts);
    for finding in findings.iter().filter(|finding| finding.check != check) {
        assert_eq!(finding.level, FindingLevel::Good, "a change for {check}: {finding:?}");
    }
    let found = findings.into_iter().find(|finding| finding.check == check).unwrap();
    assert_eq!(found.remedy.is_some(), found.level > FindingLevel::Good, "{found:?}");
    for line in [&found.message, found.remedy.as_ref().unwrap_or(&String::new())] {
        assert!(!line.contains('\n'), "{line}");
    }
    found
}

#[test]
fn missing_requirements_are_bad_and_other_problems_weak() {
    type FactsChangeFn = fn(&mut DoctorHostFacts);
    let cases: [(&str, FindingLevel, &str, FactsChangeFn); 30] = [
        ("kill", FindingLevel::Bad, "only \"cgroup2\"", |f| f.kill = KillSetting::Cgroup1),
        ("kill", FindingLevel::Weak, "no cgroup.kill", |f| {
            f.kernel = "5.10.0".to_owned();
            f.groups.v2.as_mut().unwrap().has_kill = false;
        }),
        ("memory", FindingLevel::Weak, "not delegated", |f| {
            f.groups.v2.as_mut().unwrap().controllers.remove(MEMORY_CONTROLLER);
        }),
        ("pids", FindingLevel::Weak, "not delegated", |f| {
            f.groups.v2.as_mut().unwrap().controllers.remove(PIDS_CONTROLLER);
        }),
        ("cpuset", FindingLevel::Weak, "not delegated", |f| {
            f.groups.v2.as_mut().unwrap().controllers.remove(CPUSET_CONTROLLER);
        }),
        ("namespaces", FindingLevel::Weak, "user.max_user_namespaces", |f| {
            f.namespaces = NamespaceSupport::Forbidden("user.max_user_namespaces");
        }),
        ("pidfd", FindingLevel::Weak, "pidfd_open", |f| f.has_pidfd = false),
        ("clone3", FindingLevel::Weak, "no clone3", |f| f.has_clone3 = false),
        ("clock", FindingLevel::Bad, "CLOCK_BOOTTIME", |f| f.has_boottime = false),
        // 64 for itself and 8 for each of 128 ranks: 1088.
        (
            "open files",
            FindingLevel::Bad,
            "1,087 descriptors are enough for 127 ranks, and 128 could run",
            |f| {
                f.files_max = 1087;
            },
        ),
        ("open files", FindingLevel::Good, "enough for 128 ranks", |f| f.files_max = 1088),
        ("open files", FindingLevel::Good, "without a limit", |f| f.files_max = u64::MAX),
        ("processes", FindingLevel::Bad, "enough for 127 ranks", |f| f.processes_max = Some(10 + 32 + 127)),
        ("processes", FindingLevel::Good, "enough for 128 ranks", |f| f.processes_max = Some(10 + 32 + 128)),
        ("shared memory", FindingLevel::Weak, "2.0 GiB free", |f| {
            f.shm = Ok(FileSystemSpace { total_bytes: 2 << 30, free_bytes: (2 << 30) - 1 });
        }),
        ("shared memory", FindingLevel::Weak, "No such file", |f| f.shm = Err("No such file".to_owned())),
        ("overcommit", FindingLevel::Weak, "is 2", |f| f.overcommit = Some(2)),
        ("spool", FindingLevel::Bad, "cannot sync", |f| f.spool.write_test = Err("cannot sync".to_owned())),
        ("spool", FindingLevel::Good, "dc-exec works", |f| f.spool.exec = Some("/opt/dc-exec".into())),
        ("spool", FindingLevel::Weak, "a shared file system", |f| f.spool.is_network = true),
        ("spool", FindingLevel::Weak, "lost at a reboot", |f| f.spool.is_memory = true),
        ("spool", FindingLevel::Weak, "1023 MiB free", |f| {
            f.spool.space = Some(FileSystemSpace { total_bytes: 1 << 40, free_bytes: 1023 << 20 });
        }),
        ("state", FindingLevel::Bad, "belongs to user 0", |f| f.state.as_mut().unwrap().uid = 0),
        ("state", FindingLevel::Bad, "mode 0770", |f| f.state.as_mut().unwrap().mode = 0o770),
        ("key", FindingLevel::Weak, "none yet", |f| f.key = Ok(None)),
        ("key", FindingLevel::Bad, "mode 0644", |f| f.key = Err("it has mode 0644".to_owned())),
        ("port", FindingLevel::Weak, "a process listens", |f| {
            f.port = PortAvailability::InUse("*:1".to_owned())
        }),
        ("port", FindingLevel::Bad, "Permission denied", |f| {
            f.port = PortAvailability::Unavailable("*:1".to_owned(), "Permission denied".to_owned());
        }),
        ("topology", FindingLevel::Weak, "CPUs 7 are offline", |f| {
            f.cores.as_mut().unwrap().left_out = CpuSet::from_iter([7]);
        }),
        ("MPI", FindingLevel::Weak, "no MPI launcher", |f| f.launchers.clear()),
    ];
    for (check, level, message, change) in cases {
        let finding = finding_after(check, change);
        assert_eq!(finding.level, level, "{finding:?}");
        assert!(finding.message.contains(message), "{message}: {finding:?}");
    }
    let odd: [(&str, FactsChangeFn); 3] = [
        ("of two kinds", |f| f.cores.as_mut().unwrap().is_hybrid = true),
        ("synthetic machine", |f| f.cores.as_mut().unwrap().is_synthetic = true),
        ("memory of 1 domain", |f| f.cores.as_mut().unwrap().domains_without_memory = 1),
    ];
    for (message, change) in odd {
        let finding = finding_after("topology", change);
        assert!(finding.message.contains(message) && finding.level == FindingLevel::Weak, "{finding:?}");
    }
}

#[test]
fn hosts_without_cgroup_v2_are_still_fit() {
    let of = |v2: Option<CgroupV2Probe>, v1: Vec<CgroupV1Probe>| {
        let facts = DoctorHostFacts { groups: CgroupProbe { v2, v1 }, ..healthy_host() };
        let findings = run_checks(&facts);
        assert!(is_fit(&findings), "a host without control groups runs ranks all the same");
        findings
            .into_iter()
            .take(4)
            .map(|f| (f.level, f.message, f.remedy.unwrap_or_default()))
            .collect::<Vec<_>>()
    };
    // Version 1, as root.
    let first = of(
        None,
        [MEMORY_CONTROLLER, PIDS_CONTROLLER, CPUSET_CONTROLLER, FREEZER_CONTROLLER]
            .map(|name| v1(name, true))
            .to_vec(),
    );
    assert!(first[0].1.starts_with("cgroup1") && first[0].2.contains("version 2"), "{first:?}");
    assert!(
        first[1..]
            .iter()
            .all(|(level, message, _)| *level == FindingLevel::Good && message.contains("version 1"))
    );
    // Version 1, as a normal user.
    let user = of(
        None,
        [MEMORY_CONTROLLER, PIDS_CONTROLLER, CPUSET_CONTROLLER, FREEZER_CONTROLLER]
            .map(|name| v1(name, false))
            .to_vec(),
    );
    assert!(
        user[0].1.contains("cannot create freezer cgroups") && user[1].2.contains("group of memory"),
        "{user:?}"
    );
    // Hybrid: version 2 for killing, version 1 for limits.
    let empty = CgroupV2Probe { controllers: Default::default(), ..healthy_host().groups.v2.unwrap() };
    let hybrid = of(Some(empty), vec![v1(MEMORY_CONTROLLER, true)]);
    assert!(hybrid[0].1.starts_with("cgroup2") && hybrid[1].1.contains("version 1"), "{hybrid:?}");
    assert!(hybrid[2].1.contains("pids is not delegated"), "{hybrid:?}");
    // A user session whose group belongs to root.
    let foreign = CgroupV2Probe {
        can_create: false,
        can_enable_controllers: false,
        ..healthy_host().groups.v2.unwrap()
    };
    let foreign = of(Some(foreign), Vec::new());
    assert!(
        foreign.iter().all(|(level, _, remedy)| *level == FindingLevel::Weak && remedy.contains("Delegate")),
        "{foreign:?}"
    );
    // No control groups.
    let none = of(None, Vec::new());
    assert!(none.iter().all(|(_, message, _)| message.contains("no control groups are mounted")), "{none:?}");
}

#[test]
fn probing_this_host_leaves_no_files() {
    let tmp = tempfile::tempdir().unwrap();
    let process_env = dc_config::UserDirs { state_home: Some(tmp.path().to_owned()), ..Default::default() };
    let config = dc_config::SiteConfig::default_for(&process_env);
    let node = config.node_settings(&dc_net::PeerName::parse("n1").unwrap(), "localhost").unwrap();
    let facts = probe(&node, &dc_host::topology::TopologySource::from_environment(), None);
    assert_eq!((facts.spool.write_test.clone(), facts.key.clone()), (Ok(()), Ok(None)));
    assert!(facts.launchers.is_empty() && facts.processes > 0 && facts.spool.space.is_some());
    assert_eq!(std::fs::read_dir(tmp.path()).unwrap().count(), 0, "nothing is left behind");
    assert!(run_checks(&facts).len() > 10);
}
