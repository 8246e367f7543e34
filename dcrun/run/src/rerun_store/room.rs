//! The room that sweeps' results take in the store. A result is there once, with the latest rerun that keeps it, and
//! the results of all sweeps have a bound. Nothing is taken from a sweep that runs or has failed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The bound on the files of the sweeps that have succeeded. The others get no more results beyond the same amount.
pub(crate) const STORE_BYTES_MAX: u64 = 1 << 30;
/// The store is measured about once for each this many bytes that it gains, since that reads all its directories.
const MEASURE_INTERVAL_BYTES: u64 = 1 << 20;
/// A smaller sweep goes last: its rows would be computed again for next to no room.
const SMALL_BYTES: u64 = 64 << 10;
/// The extension of the file that marks a sweep until it succeeds. It has the uuid of the job that the sweep reruns.
pub(crate) const UNFINISHED: &str = "unfinished";

struct StoredSweep {
    rows_file: PathBuf,
    bytes: u64,
    written_at: SystemTime,
    has_succeeded: bool,
}

fn is_measure_due(rows_file: &Path, added_bytes: u64) -> bool {
    // The name has the job's uuid, so its hash serves as a random number.
    dc_sys::hash::hash64(rows_file.as_os_str().as_encoded_bytes()) % MEASURE_INTERVAL_BYTES < added_bytes
}

/// All sweeps of the store that has this file.
fn stored_sweeps(rows_file: &Path) -> Vec<StoredSweep> {
    let list = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    let mut sweeps = BTreeMap::new();
    let days = rows_file.ancestors().nth(2).into_iter().flat_map(list);
    for path in days.flat_map(|day| list(&day.path())).map(|entry| entry.path()) {
        if !matches!(path.extension(), Some(extension) if extension == "rows" || extension == "done") {
            continue;
        }
        let Ok(found) = path.metadata() else { continue };
        let sweep = sweeps.entry(path.with_extension("rows")).or_insert_with(|| StoredSweep {
            rows_file: path.with_extension("rows"),
            bytes: 0,
            written_at: SystemTime::UNIX_EPOCH,
            has_succeeded: !path.with_extension(UNFINISHED).exists(),
        });
        sweep.bytes += found.len();
        sweep.written_at = found.modified().unwrap_or(sweep.written_at).max(sweep.written_at);
    }
    sweeps.into_values().collect()
}

/// Returns whether the sweep had rows. What cannot be removed expires with its day.
fn remove_sweep(rows_file: &Path) -> bool {
    // The file of rows goes first, since the other means nothing without it.
    let had_rows = fs::remove_file(rows_file).is_ok();
    for extension in ["done", crate::reuse::MADE_FILES_EXTENSION, UNFINISHED] {
        let _ = fs::remove_file(rows_file.with_extension(extension));
    }
    had_rows
}

/// Whether a sweep that has failed may add its results.
pub(crate) fn has_room_for_failure(rows_file: &Path, bytes: u64, bytes_max: u64) -> bool {
    if !is_measure_due(rows_file, bytes) {
        return true;
    }
    let sweeps = stored_sweeps(rows_file);
    let taken: u64 = sweeps.iter().filter(|sweep| !sweep.has_succeeded).map(|sweep| sweep.bytes).sum();
    taken + bytes <= bytes_max
}

/// Removes the rows of a job whose rerun has all that is still wanted of them, and those of the jobs before it.
pub(crate) fn release_replaced(uuid: &str) {
    let mut next = super::find(uuid);
    while let Some(job) = next.filter(|job| remove_sweep(&job.file("rows"))) {
        next = job.replaces.as_deref().and_then(super::find);
    }
}

/// Notes that a sweep has succeeded, and removes the oldest such sweeps until the rest fits.
pub(crate) fn on_succeeded(rows_file: &Path, bytes_max: u64) {
    let marker = rows_file.with_extension(UNFINISHED);
    let Ok(replaced) = fs::read_to_string(&marker) else { return };
    if !replaced.is_empty() {
        release_replaced(&replaced);
    }
    let _ = fs::remove_file(marker);
    let own_files = ["rows", "done"].map(|extension| rows_file.with_extension(extension).metadata());
    if !is_measure_due(rows_file, own_files.iter().flatten().map(fs::Metadata::len).sum()) {
        return;
    }
    let mut sweeps = stored_sweeps(rows_file);
    sweeps.retain(|sweep| sweep.has_succeeded);
    // A sweep that cannot fit must not take the others with it.
    sweeps.sort_by_key(|sweep| (sweep.bytes <= bytes_max, sweep.bytes < SMALL_BYTES, sweep.written_at));
    let mut taken: u64 = sweeps.iter().map(|sweep| sweep.bytes).sum();
    for sweep in sweeps {
        if taken <= bytes_max {
            break;
        }
        remove_sweep(&sweep.rows_file);
        taken -= sweep.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_store_is_bounded_and_keeps_the_sweeps_that_have_failed() {
        const MIB: u64 = 1 << 20;
        let store = tempfile::tempdir().unwrap();
        let rows_file = |number: u64| store.path().join(format!("{}/{number}.rows", number % 2));
        // The sweep 1 fails, and the sweep 6 is too large.
        for (number, bytes) in (0..).zip([100, 3 * MIB, 2 * MIB, 2 * MIB, 2 * MIB, 2 * MIB, 9 * MIB]) {
            let path = rows_file(number);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path.with_extension(UNFINISHED), "").unwrap();
            let file = fs::File::create(&path).unwrap();
            file.set_len(bytes).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(number)).unwrap();
            if number != 1 {
                on_succeeded(&path, 5 * MIB);
            }
        }
        assert_eq!(Vec::from_iter((0..7).filter(|number| rows_file(*number).exists())), [0, 1, 4, 5]);
        assert!(has_room_for_failure(&rows_file(7), 2 * MIB, 5 * MIB));
        assert!(!has_room_for_failure(&rows_file(7), 3 * MIB, 5 * MIB));
    }
}
