//! Notes the time of a submission by the clock of its output files. Content that is older is an earlier job's.
//!
//! For shared files the scheduler replaces this time by that of the job's start, unless the first node is too old or does not answer.

use dc_model::syntax::pattern::{FilePattern, PatternValues};
use dc_model::wire::{OutputSink, StreamPlan};
use dc_model::{Rank, SubtaskArgs, SubtaskId};
use dc_starter::stdio::old_output::{CLOCK_SKEW_MAX, OldOutput, epoch_ns, read_clock_beside};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::SystemTime;

/// Opens or creates the shared output files, and returns a time in ns since 1970 that is later than their content. `row` is
/// a row that runs, for files that are named by columns.
pub(crate) fn submission_time_ns(plan: &StreamPlan, cwd: &Path, row: SubtaskArgs) -> u64 {
    let unseen = SystemTime::now() - CLOCK_SKEW_MAX;
    let names =
        PatternValues { name: plan.name.clone(), user: plan.user.clone(), row, ..PatternValues::default() };
    let mut outputs = Vec::new();
    let mut times = Vec::new();
    // A subtask's first attempt truncates its own file anyway. Later ones do so only by a clock that was read.
    let mut unshared_time = SystemTime::UNIX_EPOCH;
    for sink in [&plan.stdout, &plan.stderr] {
        let OutputSink::File(text) = sink else { continue };
        let Ok(pattern) = FilePattern::parse(text) else { continue };
        // Of ranks' files the first tells the time: all of them are in one place.
        let path =
            pattern.expand(&names, Rank(0), SubtaskId(0)).map(|name| cwd.join(OsStr::from_bytes(&name)));
        if !pattern.is_shared_and_truncated(plan.ranks_are_subtasks, false) {
            if let Ok(path) = path
                && let Ok(now) = read_clock_beside(&path)
            {
                unshared_time = now - CLOCK_SKEW_MAX;
            }
        } else if !pattern.is_per_step()
            && let Ok(path) = path
            && let Ok((output, now)) = open_output(&path)
        {
            times.push(now);
            outputs.push(output);
        } else {
            // The scheduler numbers a step, and a directory may exist on the nodes only.
            times.push(unseen);
        }
    }
    let since = times.into_iter().min().unwrap_or(unshared_time);
    for output in outputs {
        if output.date_before(since).is_err() {
            let _ = output.truncate();
        }
    }
    epoch_ns(since)
}

/// Opens or creates an output file, and reads the clock of its file system.
fn open_output(path: &Path) -> io::Result<(OldOutput, SystemTime)> {
    let output = OldOutput::open(path)?;
    let now = match output.read_clock() {
        Ok(now) => now,
        // The nodes could not safely tell old content from each other's, so it has to go before the submission.
        Err(_) => output.truncate()?,
    };
    Ok((output, now))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes "old" into the files of these names, and returns the time at which a job named k is submitted.
    fn submit_over_old(dir: &Path, names: &[&str], stdout: &str, stderr: &str) -> u64 {
        for name in names {
            std::fs::write(dir.join(name), "old").unwrap();
        }
        let plan = StreamPlan {
            stdout: OutputSink::File(stdout.into()),
            stderr: OutputSink::File(stderr.into()),
            name: b"k".to_vec(),
            ..StreamPlan::default()
        };
        submission_time_ns(&plan, dir, SubtaskArgs::default())
    }

    fn modified_ns(path: &Path) -> u64 {
        epoch_ns(path.metadata().unwrap().modified().unwrap())
    }

    #[test]
    fn a_shared_output_is_kept_and_counts_as_old() {
        let dir = tempfile::tempdir().unwrap();
        let since_ns = submit_over_old(dir.path(), &["all.k", "out.0"], "all.%x", "out.%t");
        for name in ["all.k", "out.0"] {
            let path = dir.path().join(name);
            assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
            assert!(modified_ns(&path) < since_ns, "{name}");
        }
    }

    #[test]
    fn content_is_old_by_the_earlier_of_two_clocks() {
        let dir = tempfile::tempdir().unwrap();
        let since_ns = submit_over_old(dir.path(), &["all"], "all", "on/the/nodes");
        assert!(modified_ns(&dir.path().join("all")) < since_ns);
    }

    #[test]
    fn the_output_of_a_running_job_stays_new_for_its_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        std::fs::write(&path, "").unwrap();
        let began_ns = modified_ns(&path) - 100_000_000;
        submit_over_old(dir.path(), &["all"], "all", "all");
        assert!(modified_ns(&path) > began_ns);
    }

    #[test]
    fn other_outputs_are_left_to_the_nodes() {
        let dir = tempfile::tempdir().unwrap();
        for (stdout, stderr) in [("sub.%T", "n.%N"), ("j.%j", "no/such"), ("step.%s", "step.%s")] {
            assert!(submit_over_old(dir.path(), &[], stdout, stderr) > 0);
        }
        assert_eq!(submit_over_old(dir.path(), &[], "no/such.%T", "no/such.%T"), 0);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
