//! Checks of resources that ranks use up: open files, processes, shared memory, overcommitted memory.

use super::{DoctorFinding, DoctorHostFacts};
use dc_model::format::{count_with_noun, format_count, format_memory};

/// How many open files a starter needs at most, besides those for its ranks.
const STARTER_OPEN_FILES: u64 = 64;
/// How many open files a starter needs for each rank: for its streams, its process and its progress.
const FILES_PER_RANK: u64 = 8;
/// Threads of dcd and the starter together, at most.
const DAEMON_THREADS: u64 = 32;
/// Free space in /dev/shm for each rank below which `dcd doctor` warns, in bytes: MPI needs more.
const SHM_BYTES_PER_RANK: u64 = 16 << 20;

/// Number of ranks that can run at once: one for each hardware thread.
fn concurrent_ranks_max(facts: &DoctorHostFacts) -> u64 {
    facts.cores.as_ref().map_or(1, |cores| u64::from(cores.threads.max(1)))
}

pub(super) fn check_open_files(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "open files";
    let (ranks, most) =
        (concurrent_ranks_max(facts), facts.files_max.saturating_sub(STARTER_OPEN_FILES) / FILES_PER_RANK);
    let enough_for = format!(
        "{} descriptors are enough for {}",
        format_count(facts.files_max),
        count_with_noun(most, "rank", "ranks")
    );
    if facts.files_max == u64::MAX {
        return DoctorFinding::good(CHECK, "without a limit");
    }
    if most >= ranks {
        return DoctorFinding::good(CHECK, enough_for);
    }
    let wanted = STARTER_OPEN_FILES + ranks * FILES_PER_RANK;
    let message = format!("{enough_for}, and {ranks} could run");
    DoctorFinding::bad(
        CHECK,
        message,
        format!("raise it: ulimit -n {wanted}, or LimitNOFILE={wanted} in the unit"),
    )
}

pub(super) fn check_processes(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "processes";
    let Some(most) = facts.processes_max else {
        return DoctorFinding::good(CHECK, "without a limit for this user");
    };
    let (ranks, left) = (concurrent_ranks_max(facts), most.saturating_sub(facts.processes + DAEMON_THREADS));
    let has = format!("this user may have {} and has {}", format_count(most), format_count(facts.processes));
    if left >= ranks {
        return DoctorFinding::good(
            CHECK,
            format!("{has}: enough for {}", count_with_noun(left, "rank", "ranks")),
        );
    }
    let wanted = facts.processes + DAEMON_THREADS + ranks;
    let message =
        format!("{has}: enough for {}, and {ranks} could run", count_with_noun(left, "rank", "ranks"));
    DoctorFinding::bad(
        CHECK,
        message,
        format!("raise it: ulimit -u {wanted}, or TasksMax= and LimitNPROC={wanted} in the unit"),
    )
}

pub(super) fn check_shared_memory(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "shared memory";
    let remedy = "mount a tmpfs there: mount -t tmpfs -o size=50% tmpfs /dev/shm (containers: --shm-size)";
    match &facts.shm {
        Err(why) => DoctorFinding::weak(
            CHECK,
            format!("/dev/shm: {why}; MPIs fall back to slower ways, or fail"),
            remedy,
        ),
        Ok(space) if space.free_bytes < concurrent_ranks_max(facts) * SHM_BYTES_PER_RANK => {
            let message = format!(
                "/dev/shm has {} free of {}: little for MPI programs of {}",
                format_memory(space.free_bytes),
                format_memory(space.total_bytes),
                count_with_noun(concurrent_ranks_max(facts), "rank", "ranks")
            );
            DoctorFinding::weak(CHECK, message, remedy)
        }
        Ok(space) => {
            let (free, all) = (format_memory(space.free_bytes), format_memory(space.total_bytes));
            DoctorFinding::good(CHECK, format!("/dev/shm has {free} free of {all}"))
        }
    }
}

pub(super) fn check_overcommit(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "overcommit";
    match facts.overcommit {
        Some(2) => DoctorFinding::weak(
            CHECK,
            "vm.overcommit_memory is 2: programs that reserve much more than they use fail to start",
            "sysctl vm.overcommit_memory=0, unless this is wanted",
        ),
        Some(mode) => DoctorFinding::good(CHECK, format!("vm.overcommit_memory is {mode}")),
        None => DoctorFinding::weak(CHECK, "vm.overcommit_memory cannot be read", "mount /proc"),
    }
}
