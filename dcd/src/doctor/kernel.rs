//! Checks of kernel features: killing, limits, namespaces, system calls, clocks.

use super::{DoctorFinding, DoctorHostFacts, NamespaceSupport};
use dc_host::abilities::{
    CPUSET_CONTROLLER, FREEZER_CONTROLLER, HostCapabilities, MEMORY_CONTROLLER, PIDS_CONTROLLER,
};
use dc_model::cluster::node::KillMode;

/// The remedy for a user who has no control group of their own.
const DELEGATE_REMEDY: &str = "start dcd by systemd with Delegate=yes (contrib/systemd), or by `systemd-run --user --scope -p Delegate=yes`";

const EXEC_CONF_REMEDY: &str = "see cgroup, cgroups_v1 and processes in dc-exec(8)";

pub(super) fn check_kill_mode(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "kill";
    let abilities = HostCapabilities::from_probe(&facts.groups);
    if let Err(why) = abilities.choose_kill_mode(facts.kill) {
        return DoctorFinding::bad(
            CHECK,
            why.to_string(),
            "set kill = \"auto\" for this node in dc.toml, or see below what is missing",
        );
    }
    let v2 = facts.groups.v2.as_ref();
    match abilities.kill {
        KillMode::Cgroup2 => {
            DoctorFinding::good(CHECK, "cgroup2: all that a job has started is killed in one go")
        }
        KillMode::Cgroup1 if v2.is_some_and(|v2| v2.can_create) => DoctorFinding::weak(
            CHECK,
            format!(
                "cgroup1: Linux {} has no cgroup.kill, so groups are held and killed one process after another",
                facts.kernel
            ),
            "use Linux 5.14 or newer",
        ),
        KillMode::Cgroup1 => DoctorFinding::weak(
            CHECK,
            "cgroup1: the freezer holds a group while its processes are killed one after another",
            "mount control groups of version 2 too (systemd.unified_cgroup_hierarchy=1 on the kernel's command line)",
        ),
        KillMode::Subreaper => {
            let (why, remedy) = match v2 {
                _ if facts.service.is_some() => ("exec.conf names no group of version 2", EXEC_CONF_REMEDY),
                Some(_) => ("this user cannot create child cgroups", DELEGATE_REMEDY),
                None if facts.groups.v1.iter().any(|v1| v1.controller == FREEZER_CONTROLLER) => (
                    "this user cannot create freezer cgroups",
                    "have root give a group of each controller to this user",
                ),
                None => ("no control groups are mounted", "mount cgroup2 at /sys/fs/cgroup"),
            };
            DoctorFinding::weak(
                CHECK,
                format!(
                    "subreaper: ranks are found as descendants, and one that forks fast enough may escape ({why})"
                ),
                remedy,
            )
        }
    }
}

pub(super) fn check_memory_limit(facts: &DoctorHostFacts) -> DoctorFinding {
    check_controller(
        facts,
        "memory",
        MEMORY_CONTROLLER,
        "a rank over its --mem is not stopped, and out of memory may hit any process of the host",
    )
}

pub(super) fn check_pids_limit(facts: &DoctorHostFacts) -> DoctorFinding {
    check_controller(
        facts,
        "pids",
        PIDS_CONTROLLER,
        "a rank that forks without end is limited only by ulimit -u",
    )
}

pub(super) fn check_cpuset_limit(facts: &DoctorHostFacts) -> DoctorFinding {
    check_controller(
        facts,
        "cpuset",
        CPUSET_CONTROLLER,
        "ranks are bound by their affinity, which they could change",
    )
}

fn check_controller(
    facts: &DoctorHostFacts,
    check: &'static str,
    controller: &str,
    without: &str,
) -> DoctorFinding {
    let groups = &facts.groups;
    let v2 = groups.v2.as_ref();
    if v2.is_some_and(|v2| v2.can_limit(controller)) {
        return DoctorFinding::good(check, "limited by control groups of version 2");
    }
    if groups.can_create_v1(controller) {
        return DoctorFinding::good(check, "limited by control groups of version 1");
    }
    let v1 = groups.v1.iter().any(|v1| v1.controller == controller);
    let (why, remedy) = match v2 {
        _ if facts.service.is_some() => ("dc-exec sets none".to_owned(), EXEC_CONF_REMEDY.to_owned()),
        _ if v1 => {
            let remedy = format!("have root give a group of {controller} to this user");
            (format!("version 1 has {controller}, and this user cannot create cgroups there"), remedy)
        }
        Some(v2) if !v2.controllers.contains(controller) => (
            format!("{controller} is not delegated to this process's group"),
            format!("{DELEGATE_REMEDY}; for a user also Delegate={controller} in user@.service"),
        ),
        Some(_) => {
            (format!("{controller} is there, and this user may not use it"), DELEGATE_REMEDY.to_owned())
        }
        None => ("no control groups are mounted".to_owned(), "mount cgroup2 at /sys/fs/cgroup".to_owned()),
    };
    DoctorFinding::weak(check, format!("no limit ({why}): {without}"), remedy)
}

pub(super) fn check_namespaces(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "namespaces";
    match facts.namespaces {
        NamespaceSupport::Allowed => DoctorFinding::good(CHECK, "user and process namespaces can be made"),
        NamespaceSupport::Forbidden(setting) => DoctorFinding::weak(
            CHECK,
            format!("no user or process namespace can be made ({setting}): containers may need one"),
            format!("have root change {setting}"),
        ),
    }
}

pub(super) fn check_pidfd(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "pidfd";
    if facts.has_pidfd {
        return DoctorFinding::good(CHECK, "processes are tracked by pidfd, so a reused pid does no harm");
    }
    let message =
        format!("Linux {} has no pidfd_open, so ends of processes are polled for in /proc", facts.kernel);
    DoctorFinding::weak(
        CHECK,
        message,
        "use Linux 5.3 or newer; in a container allow pidfd_open in its seccomp profile",
    )
}

pub(super) fn check_clone3(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "clone3";
    if facts.has_clone3 {
        return DoctorFinding::good(CHECK, "a process can be made in its control group");
    }
    let message = "a process is moved into its control group after it was made (no clone3)";
    DoctorFinding::weak(
        CHECK,
        message,
        "use Linux 5.7 or newer; in a container allow clone3 in its seccomp profile",
    )
}

pub(super) fn check_boottime_clock(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "clock";
    if facts.has_boottime {
        return DoctorFinding::good(
            CHECK,
            "leases end by CLOCK_BOOTTIME, which goes on while the host sleeps",
        );
    }
    DoctorFinding::bad(
        CHECK,
        "no timer of CLOCK_BOOTTIME can be made",
        "use Linux 3.15 or newer, and allow timerfd_create",
    )
}
