//! Budgets file descriptors for node connections. One is needed per node, which may exceed a shell's usual limit.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit, and returns the previous limits. The user's processes get
/// those back, because select(2) needs small descriptor numbers.
pub(crate) fn raise_open_file_limit() -> Option<(u64, u64)> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).ok().filter(|()| soft < hard).map(|()| (soft, hard))
}

/// How many connections to nodes may be open at once: a quarter of all descriptors is left for other uses,
/// such as merging and the scheduler.
#[must_use]
pub(crate) fn node_connections_max() -> usize {
    let Ok((soft, _)) = getrlimit(Resource::RLIMIT_NOFILE) else { return 1 };
    let soft = usize::try_from(soft).unwrap_or(usize::MAX);
    let used = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    (soft - soft / 4).saturating_sub(used).max(1)
}
