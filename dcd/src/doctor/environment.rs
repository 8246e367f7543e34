//! Checks of things outside dcd itself: its port, the machine's cores, installed MPI launchers.

use super::{DoctorFinding, DoctorHostFacts, PortAvailability};
use dc_model::format::count_with_noun;
use dc_sys::files::escaped;

pub(super) fn check_port(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "port";
    match &facts.port {
        PortAvailability::Free(location) => DoctorFinding::good(CHECK, format!("can listen at {location}")),
        PortAvailability::OfService(location) => {
            DoctorFinding::good(CHECK, format!("dcd listens at {location}"))
        }
        PortAvailability::InUse(location) => {
            let message = format!("a process listens at {location}: dcd itself, if it runs");
            DoctorFinding::weak(
                CHECK,
                message,
                "if that is not dcd, name another port: listen of [node] in dc.toml",
            )
        }
        PortAvailability::Unavailable(location, why) => DoctorFinding::bad(
            CHECK,
            format!("cannot listen at {location}: {why}"),
            "name an address of this host and a port from 1024 on: listen of [node] in dc.toml",
        ),
    }
}

pub(super) fn check_topology(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "topology";
    let cores = match &facts.cores {
        Ok(cores) => cores,
        Err(why) => {
            return DoctorFinding::bad(
                CHECK,
                why.clone(),
                "dcd --print-topology shows what is seen; compare with lstopo",
            );
        }
    };
    let message = format!(
        "{} with {}",
        count_with_noun(cores.cores.into(), "core", "cores"),
        count_with_noun(cores.threads.into(), "hardware thread", "hardware threads")
    );
    if cores.is_synthetic {
        let message = format!("{message}, of a synthetic machine: bindings are recorded and not applied");
        return DoctorFinding::weak(
            CHECK,
            message,
            "set topology = \"auto\" for this node in dc.toml, unless this is wanted",
        );
    }
    if cores.domains_without_memory > 0 {
        let message = format!(
            "{message}; the memory of {} is not known",
            count_with_noun(cores.domains_without_memory.into(), "domain", "domains")
        );
        return DoctorFinding::weak(CHECK, message, "mount /sys; or say memory of [node] in dc.toml");
    }
    if cores.is_hybrid {
        let message = format!("{message}, of two kinds: subtasks on the slow ones end later");
        return DoctorFinding::weak(
            CHECK,
            message,
            "give jobs the CPUs of one kind: cpus of [node] in dc.toml (/sys/devices/cpu_core/cpus)",
        );
    }
    if !cores.left_out.is_empty() {
        let message = format!("{message}; CPUs {} are offline or not allowed", cores.left_out);
        return DoctorFinding::weak(
            CHECK,
            message,
            "look at /sys/devices/system/cpu/online and `taskset -cp $$`, unless this is wanted",
        );
    }
    DoctorFinding::good(CHECK, message)
}

pub(super) fn check_mpi_launchers(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "MPI";
    if facts.launchers.is_empty() && facts.service.is_some() {
        return DoctorFinding::good(CHECK, "none is in this PATH; jobs bring their own");
    }
    if facts.launchers.is_empty() {
        let message = "no MPI launcher is in PATH: MPI kernels cannot be run on this node";
        return DoctorFinding::weak(
            CHECK,
            message,
            "install Open MPI or MPICH, or put its bin directory into PATH of dcd",
        );
    }
    let names: Vec<String> = facts.launchers.iter().map(|path| escaped(path).to_string()).collect();
    DoctorFinding::good(CHECK, names.join(", "))
}
