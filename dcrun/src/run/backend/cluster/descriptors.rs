//! Descriptors for connections to nodes: one for each node, of which there may be more than a shell's usual limit allows.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Raises the soft limit of open files to the hard one. Gives the previous limits: processes started for the
/// user get them back, because programs that use select(2) rely on small numbers.
pub fn raise() -> Option<(u64, u64)> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).ok().filter(|()| soft < hard).map(|()| (soft, hard))
}

/// How many connections to nodes may be open at once: a quarter of all descriptors is left for other uses,
/// such as merging and the scheduler.
#[must_use]
pub fn room() -> usize {
    let Ok((soft, _)) = getrlimit(Resource::RLIMIT_NOFILE) else { return 1 };
    let soft = usize::try_from(soft).unwrap_or(usize::MAX);
    let used = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    (soft - soft / 4).saturating_sub(used).max(1)
}
