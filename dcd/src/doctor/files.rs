//! Checks of the node's files: the spool, the state directory, the key.

use super::{Facts, Finding};
use dc_host::draw::amount::memory;
use dc_sys::files::shown;

/// Free space below which the check warns, in bytes: results and checkpoints need room.
const SPOOL_FREE_BYTES: u64 = 1 << 30;

pub(super) fn spool(facts: &Facts) -> Finding {
    const CHECK: &str = "spool";
    let disk = &facts.spool;
    let there = match disk.path == disk.found {
        true => String::new(),
        false => format!(" (not there yet; looked at {})", shown(&disk.found)),
    };
    let place = format!("{}{there}: {}", shown(&disk.path), shown(&disk.kind));
    if let Err(why) = &disk.rules {
        let remedy = match &disk.exec {
            Some(exec) => format!("fix it, then run `{} check`", shown(exec)),
            None => "name a directory of a local disk that this user may write: spool of [node] in dc.toml"
                .to_owned(),
        };
        return Finding::bad(CHECK, format!("{place}: {why}"), remedy);
    }
    let Some(space) = disk.space else {
        return Finding::weak(CHECK, format!("{place}: its free space cannot be read"), "look at it with df");
    };
    let workers = if disk.exec.is_some() { "dc-exec works" } else { "sync and rename work" };
    let says =
        format!("{place}, {} free of {}; {workers}", memory(space.free_bytes), memory(space.total_bytes));
    if space.free_bytes < SPOOL_FREE_BYTES {
        return Finding::weak(
            CHECK,
            says,
            "free disk space, or name another directory: spool of [node] in dc.toml",
        );
    }
    if disk.is_network {
        let says = format!("{says}; it is a shared file system, and ranks stall if it hangs");
        return Finding::weak(CHECK, says, "name a directory of a local disk: spool of [node] in dc.toml");
    }
    if disk.is_memory {
        let says = format!("{says}; it is in memory, and lost at a reboot");
        return Finding::weak(CHECK, says, "name a directory of a disk: spool of [node] in dc.toml");
    }
    Finding::good(CHECK, says)
}

pub(super) fn state(facts: &Facts) -> Finding {
    const CHECK: &str = "state";
    let path = shown(&facts.state_path);
    let Some(owned) = facts.state else {
        return Finding::good(CHECK, format!("{path} is not there yet, and will be made with mode 0700"));
    };
    if !owned.is_dir {
        return Finding::bad(
            CHECK,
            format!("{path} is not a directory"),
            "move it away, or name another: state of [node]",
        );
    }
    if owned.uid != facts.uid {
        let says = format!("{path} belongs to user {}, and dcd runs as user {}", owned.uid, facts.uid);
        return Finding::bad(
            CHECK,
            says,
            format!("chown it to user {}, or name another: state of [node]", facts.uid),
        );
    }
    if owned.mode & 0o022 != 0 {
        let says = format!("{path} has mode {:04o}: others may put files into it", owned.mode);
        return Finding::bad(CHECK, says, format!("chmod 700 {path}"));
    }
    Finding::good(CHECK, format!("{path}, mode {:04o}", owned.mode))
}

pub(super) fn key(facts: &Facts) -> Finding {
    const CHECK: &str = "key";
    match &facts.key {
        Ok(Some(fingerprint)) => Finding::good(CHECK, fingerprint.clone()),
        Ok(None) => Finding::weak(
            CHECK,
            "there is none yet: without one only a scheduler of this host can be reached, at its socket",
            "dcd keygen makes it; dcd join makes it and joins a cluster",
        ),
        Err(why) => Finding::bad(CHECK, why.clone(), "fix that, or move it away and run dcd keygen"),
    }
}
