//! Checks of the node's files: the spool, the state directory, the key.

use super::{DoctorFinding, DoctorHostFacts};
use dc_model::format::format_memory;
use dc_sys::files::escaped;

/// Free space in the spool below which `dcd doctor` warns, in bytes: results and checkpoints need room.
const SPOOL_FREE_BYTES_MIN: u64 = 1 << 30;

pub(super) fn check_spool(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "spool";
    let disk = &facts.spool;
    let there = match disk.path == disk.probed_dir {
        true => String::new(),
        false => format!(" (not there yet; looked at {})", escaped(&disk.probed_dir)),
    };
    let location = format!("{}{there}: {}", escaped(&disk.path), escaped(&disk.kind));
    if let Err(why) = &disk.write_test {
        let remedy = match &disk.exec {
            Some(exec) => format!("fix it, then run `{} check`", escaped(exec)),
            None => "name a directory of a local disk that this user may write: spool of [node] in dc.toml"
                .to_owned(),
        };
        return DoctorFinding::bad(CHECK, format!("{location}: {why}"), remedy);
    }
    let Some(space) = disk.space else {
        return DoctorFinding::weak(
            CHECK,
            format!("{location}: its free space cannot be read"),
            "look at it with df",
        );
    };
    let workers = if disk.exec.is_some() { "dc-exec works" } else { "sync and rename work" };
    let message = format!(
        "{location}, {} free of {}; {workers}",
        format_memory(space.free_bytes),
        format_memory(space.total_bytes)
    );
    if space.free_bytes < SPOOL_FREE_BYTES_MIN {
        return DoctorFinding::weak(
            CHECK,
            message,
            "free disk space, or name another directory: spool of [node] in dc.toml",
        );
    }
    if disk.is_network {
        let message = format!("{message}; it is a shared file system, and ranks stall if it hangs");
        return DoctorFinding::weak(
            CHECK,
            message,
            "name a directory of a local disk: spool of [node] in dc.toml",
        );
    }
    if disk.is_memory {
        let message = format!("{message}; it is in memory, and lost at a reboot");
        return DoctorFinding::weak(CHECK, message, "name a directory of a disk: spool of [node] in dc.toml");
    }
    DoctorFinding::good(CHECK, message)
}

pub(super) fn check_state_dir(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "state";
    let path = escaped(&facts.state_path);
    let Some(owned) = facts.state else {
        return DoctorFinding::good(
            CHECK,
            format!("{path} is not there yet, and will be made with mode 0700"),
        );
    };
    if !owned.is_dir {
        return DoctorFinding::bad(
            CHECK,
            format!("{path} is not a directory"),
            "move it away, or name another: state of [node]",
        );
    }
    if owned.uid != facts.uid {
        let message = format!("{path} belongs to user {}, and dcd runs as user {}", owned.uid, facts.uid);
        return DoctorFinding::bad(
            CHECK,
            message,
            format!("chown it to user {}, or name another: state of [node]", facts.uid),
        );
    }
    if owned.mode & 0o022 != 0 {
        let message = format!("{path} has mode {:04o}: others may put files into it", owned.mode);
        return DoctorFinding::bad(CHECK, message, format!("chmod 700 {path}"));
    }
    DoctorFinding::good(CHECK, format!("{path}, mode {:04o}", owned.mode))
}

pub(super) fn check_key(facts: &DoctorHostFacts) -> DoctorFinding {
    const CHECK: &str = "key";
    match &facts.key {
        Ok(Some(fingerprint)) => DoctorFinding::good(CHECK, fingerprint.clone()),
        Ok(None) => DoctorFinding::weak(
            CHECK,
            "there is none yet: without one only a scheduler of this host can be reached, at its socket",
            "dcd keygen makes it; dcd join makes it and joins a cluster",
        ),
        Err(why) => DoctorFinding::bad(CHECK, why.clone(), "fix that, or move it away and run dcd keygen"),
    }
}
