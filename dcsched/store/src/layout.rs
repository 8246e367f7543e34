//! File names in a state directory. A name is accepted only if encoding its number again gives the same
//! bytes.

use std::ffi::OsStr;

/// The file that holds the cluster's id. A directory with this file is a state directory.
pub const CLUSTER_FILE: &str = "cluster";
/// The file that exists in the state directory from the start of a scheduler to its clean stop.
pub(crate) const RUNNING_FILE: &str = "running";
pub(crate) const FAILOVER_MEMBER_FILE: &str = "member";
pub(crate) const DIR_MODE: u32 = 0o700;
/// Mode of every file in a state directory.
pub(crate) const FILE_MODE: u32 = 0o600;

/// Returns the file name of a journal segment, such as `journal.000001`.
pub(crate) fn segment_name(number: u32) -> String {
    format!("journal.{number:06}")
}

/// Returns the file name of a snapshot, such as `snapshot.000001`.
pub(crate) fn snapshot_name(number: u32) -> String {
    format!("snapshot.{number:06}")
}

/// Parses the number from a segment's file name.
pub(crate) fn parse_segment_number(name: &OsStr) -> Option<u32> {
    parse(name, "journal.", segment_name)
}

/// Parses the number from a snapshot's file name.
pub(crate) fn parse_snapshot_number(name: &OsStr) -> Option<u32> {
    parse(name, "snapshot.", snapshot_name)
}

fn parse(name: &OsStr, prefix: &str, write: fn(u32) -> String) -> Option<u32> {
    let text = name.to_str()?;
    let number = text.strip_prefix(prefix)?.parse().ok()?;
    (number > 0 && write(number) == text).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_file_names_are_parsed() {
        for number in [1, 7, 999_999, 1_000_000, u32::MAX] {
            assert_eq!(parse_segment_number(OsStr::new(&segment_name(number))), Some(number));
            assert_eq!(parse_snapshot_number(OsStr::new(&snapshot_name(number))), Some(number));
        }
        for name in [
            "journal.000000",
            "journal.1",
            "journal.+00001",
            "journal.0000001",
            "journal.",
            "snapshot.000001",
        ] {
            assert_eq!(parse_segment_number(OsStr::new(name)), None, "{name}");
        }
    }
}
