//! Formats and parses the file names in a job's directory. A name parses only if formatting it again yields the same
//! bytes, so every file has exactly one valid name.

use dc_model::{Attempt, Restart, SubtaskId};
use std::ffi::OsStr;

/// The name of the job record file; a job exists as long as this file does.
pub const JOB_FILE: &str = "job";
/// The name of the file that the dcrun which owns the job keeps locked.
pub const LOCK_FILE: &str = "lock";
/// The directory of checkpoints, with one directory per subtask.
pub const CHECKPOINT_DIR: &str = "ckpt";
/// The name of the file that lists the checkpoints which must not be pruned, among a subtask's checkpoint copies on
/// another node.
pub const HELD_LIST_FILE: &str = "held";
pub const RESULT_DIR: &str = "result";
/// The name of the file that holds a copy of a domain that came from a pipe, for ranks and resumes to read.
pub const DOMAIN_FILE: &str = "domain";
/// The directory that holds the copies of the files given to `--bcast`.
pub const BCAST_DIR: &str = "bcast";
/// Input of `--map` from pipes, and the mappers' sorted output for `--reducers`.
pub const MAP_DIR: &str = "map";
/// In the job that merges a detached one: a directory like a job's own, with copies of the results.
pub const MERGE_DIR: &str = "merge";
/// The directory with the snapshots of named arrays, and with the list of their checkpoints.
pub const ARRAY_DIR: &str = "arrays";
pub const SNAPSHOTS_PREFIX: &str = "snapshots-";
pub const SAVED_SETS_FILE: &str = "sets";
/// The file that describes the others in a directory of `--save-state`.
pub const STATE_FILE: &str = "dc-state";
/// The directory of symlinks through which a script finds the Slurm commands where dc is not installed.
pub const SLURM_COMMANDS_DIR: &str = "slurm-commands";
/// The Unix socket in dcd's state directory that serves as the peer port if the node has no key.
pub const PEER_SOCKET_FILE: &str = "peer.sock";
/// Mode of every directory of a job.
pub const DIR_MODE: u32 = 0o700;
/// Mode of every file of a job.
pub const FILE_MODE: u32 = 0o600;

/// Returns the file name of an epoch's journal segment, such as `journal.000001`. Epochs count from 1.
#[must_use]
pub fn journal(epoch: u32) -> String {
    format!("journal.{epoch:06}")
}

/// Parses the epoch from the file name of a journal segment.
#[must_use]
pub fn parse_journal_file_name(name: &OsStr) -> Option<u32> {
    let text = name.to_str()?;
    let epoch = parse_digits(text.strip_prefix("journal.")?)?;
    (epoch > 0 && journal(epoch) == text).then_some(epoch)
}

/// Returns the file name of a segment of the log of answers to items, such as `answers.000001`. There is one segment
/// per run, from 1 on.
#[must_use]
pub fn answer_log_file_name(segment: u32) -> String {
    format!("answers.{segment:06}")
}

/// Parses the segment number from the name of an answer log.
#[must_use]
pub fn parse_answer_log_file_name(name: &OsStr) -> Option<u32> {
    let text = name.to_str()?;
    parse_digits(text.strip_prefix("answers.")?).filter(|segment| answer_log_file_name(*segment) == text)
}

/// Returns the name of a subtask's checkpoint directory in [`CHECKPOINT_DIR`], such as `00000007`.
#[must_use]
pub fn subtask_dir_name(subtask: SubtaskId) -> String {
    format!("{:08}", subtask.0)
}

/// Parses the subtask from the name of its checkpoint directory.
#[must_use]
pub fn parse_subtask_dir(name: &OsStr) -> Option<SubtaskId> {
    let text = name.to_str()?;
    let subtask = SubtaskId(parse_digits(text)?);
    (subtask_dir_name(subtask) == text).then_some(subtask)
}

/// Returns the file name of a checkpoint in its subtask's directory, such as `a000002-s00000000000000000120.ckpt`.
#[must_use]
pub fn checkpoint(at: Restart) -> String {
    format!("a{:06}-s{:020}.ckpt", at.attempt.0, at.step)
}

/// Parses the attempt and step from a checkpoint's file name.
#[must_use]
pub fn parse_checkpoint_file_name(name: &OsStr) -> Option<Restart> {
    let text = name.to_str()?;
    let (attempt, step) = text.strip_prefix('a')?.strip_suffix(".ckpt")?.split_once("-s")?;
    let at = Restart { attempt: Attempt(parse_digits(attempt)?), step: parse_digits(step)? };
    (checkpoint(at) == text).then_some(at)
}

/// Returns the file name of a result in [`RESULT_DIR`], such as `00000007-a000002.result`.
#[must_use]
pub fn result(subtask: SubtaskId, attempt: Attempt) -> String {
    format!("{:08}-a{:06}.result", subtask.0, attempt.0)
}

/// The name of the empty file which says that an attempt of a subtask has printed a part of a result, and has not succeeded.
#[must_use]
pub fn printed_mark(subtask: SubtaskId) -> String {
    format!("{:08}.printed", subtask.0)
}

#[must_use]
pub fn is_printed_mark(name: &OsStr) -> bool {
    name.to_str().and_then(|text| parse_subtask_dir(text.strip_suffix(".printed")?.as_ref())).is_some()
}

/// Parses the subtask and attempt from a result's file name.
#[must_use]
pub fn parse_result_file_name(name: &OsStr) -> Option<(SubtaskId, Attempt)> {
    let text = name.to_str()?;
    let (subtask, attempt) = text.strip_suffix(".result")?.split_once("-a")?;
    let (subtask, attempt) = (SubtaskId(parse_digits(subtask)?), Attempt(parse_digits(attempt)?));
    (result(subtask, attempt) == text).then_some((subtask, attempt))
}

/// Parses digits only: no sign, no space, no overflow.
fn parse_digits<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn file_names_have_the_documented_form() {
        assert_eq!(journal(1), "journal.000001");
        assert_eq!(subtask_dir_name(SubtaskId(7)), "00000007");
        let at = Restart { attempt: Attempt(2), step: 120 };
        assert_eq!(checkpoint(at), "a000002-s00000000000000000120.ckpt");
        assert_eq!(result(SubtaskId(7), Attempt(2)), "00000007-a000002.result");
    }

    #[test]
    fn non_canonical_names_are_rejected() {
        for bad in [
            "journal.1",
            "journal.000000",
            "journal.+00001",
            "journal.0000001",
            "journal.99999999999",
            "a2-s120.ckpt",
            "a000002-s120.ckpt",
            "a000002-s00000000000000000120.ckpt~",
            "a000002-s99999999999999999999.ckpt",
            "0000007",
            "00000007 ",
            "000000007",
            "7-a2.result",
            "00000007-a000002.result.1",
            "",
            "journal.",
            ".tmp-1",
        ] {
            let name = OsStr::new(bad);
            assert_eq!(parse_journal_file_name(name), None, "{bad:?}");
            assert_eq!(parse_checkpoint_file_name(name), None, "{bad:?}");
            assert_eq!(parse_subtask_dir(name), None, "{bad:?}");
            assert_eq!(parse_result_file_name(name), None, "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn every_file_name_round_trips(a in any::<u32>(), b in any::<u32>(), step in any::<u64>()) {
            let at = Restart { attempt: Attempt(b), step };
            prop_assert_eq!(parse_checkpoint_file_name(OsStr::new(&checkpoint(at))), Some(at));
            let (subtask, attempt) = (SubtaskId(a), Attempt(b));
            prop_assert_eq!(parse_result_file_name(OsStr::new(&result(subtask, attempt))), Some((subtask, attempt)));
            prop_assert_eq!(parse_subtask_dir(OsStr::new(&subtask_dir_name(subtask))), Some(subtask));
            prop_assert_eq!(parse_journal_file_name(OsStr::new(&journal(a.max(1)))), Some(a.max(1)));
        }
    }
}
