//! Truncates output files that several nodes write, on the submitting host, as a shell's `>` does. No node could know
//! whether another has written already.

use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::wire::{OutputSink, StreamPlan};
use dc_model::{Rank, SubtaskArgs, SubtaskId};
use nix::libc;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Assumed limit on clock skew between a node and this host, used when no file gives the time.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);

/// Creates or truncates the output files that several nodes write to. Returns a time in ns since 1970: data written
/// before it is not this job's. `row` is a row that runs, for files that are named by columns.
#[must_use]
pub(crate) fn truncate_shared_outputs(plan: &StreamPlan, cwd: &Path, row: SubtaskArgs) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let unseen = u64::try_from(now.saturating_sub(CLOCK_SKEW_MAX).as_nanos()).unwrap_or(0);
    let files = [&plan.stdout, &plan.stderr].into_iter().filter_map(|sink| match sink {
        OutputSink::File(pattern) => FilePattern::parse(pattern).ok(),
        _ => None,
    });
    // Of ranks' files the first is enough: all of them are in one place.
    let names =
        PatternValues { name: plan.name.clone(), user: plan.user.clone(), row, ..PatternValues::default() };
    let is_subtasks = |pattern: &FilePattern| {
        pattern.is_per_subtask() || (pattern.is_per_rank() && plan.ranks_are_subtasks)
    };
    let of_nodes =
        files.filter(|pattern| !is_subtasks(pattern) && !pattern.is_per_node() && !pattern.is_per_job());
    let of_nodes = of_nodes.filter(|pattern| !pattern.is_per_step());
    let begun = of_nodes.map(|pattern| {
        let name = pattern.expand(&names, Rank(0), SubtaskId(0)).ok();
        // The directory may exist on the nodes only.
        name.and_then(|name| truncate_file(&cwd.join(OsStr::from_bytes(&name)))).unwrap_or(unseen)
    });
    begun.min().unwrap_or(unseen)
}

/// Creates or truncates a file. Returns its modification time, by its file system's clock.
fn truncate_file(path: &Path) -> Option<u64> {
    let mut options = File::options();
    let options = options.write(true).create(true).truncate(true);
    // Without waiting for a named pipe's reader.
    let file = dc_sys::files::open_after_lease(|| {
        options.custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path)
    })
    .ok()?;
    let meta = file.metadata().ok().filter(std::fs::Metadata::is_file)?;
    let ns = i128::from(meta.mtime()) * 1_000_000_000 + i128::from(meta.mtime_nsec());
    u64::try_from(ns).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str) -> OutputSink {
        OutputSink::File(name.as_bytes().to_vec())
    }

    #[test]
    fn outputs_shared_by_nodes_are_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let old = |name: &str| std::fs::write(dir.path().join(name), "old").unwrap();
        let len = |name: &str| std::fs::metadata(dir.path().join(name)).ok().map(|meta| meta.len());
        for name in ["all.k", "out.0", "out.1", "sub.0", "n.", "j.0"] {
            old(name);
        }
        let plan =
            |stdout, stderr| StreamPlan { stdout, stderr, name: b"k".to_vec(), ..StreamPlan::default() };
        let since = truncate_shared_outputs(
            &plan(file("all.%x"), file("out.%t")),
            dir.path(),
            SubtaskArgs::default(),
        );
        assert_eq!((len("all.k"), len("out.0"), len("out.1")), (Some(0), Some(0), Some(3)));
        let meta = std::fs::metadata(dir.path().join("all.k")).unwrap();
        assert!(
            since > 0
                && i128::from(since)
                    <= i128::from(meta.mtime()) * 1_000_000_000 + i128::from(meta.mtime_nsec())
        );
        for (stdout, stderr) in [("sub.%T", "n.%N"), ("j.%j", "no/such")] {
            assert!(
                truncate_shared_outputs(
                    &plan(file(stdout), file(stderr)),
                    dir.path(),
                    SubtaskArgs::default()
                ) > 0
            );
        }
        assert_eq!((len("sub.0"), len("n."), len("j.0"), len("no")), (Some(3), Some(3), Some(3), None));
    }
}
