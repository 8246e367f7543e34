//! The files that a job's nodes need. They are listed in the job's record, so that nodes
//! that join the job later know of them too.
//!
//! An entry is `HASH:KIND:NAME`, and `/` separates entries: SHA-256 in 64 lower-case hexadecimal digits, `f`
//! for a file or `k` for the kernel itself, and a name without a slash.

use data_encoding::HEXLOWER;

/// File name for a job's domain that came from a pipe. No user file has this name.
pub const PIPED_DOMAIN_FILE_NAME: &str = ".dc-domain";
/// The maximum number of files that a job sends to its nodes.
pub const JOB_FILES_MAX: usize = 1024;

/// A file that a job's nodes need.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobFile {
    /// SHA-256 of the file's content.
    pub hash: [u8; 32],
    /// Whether the file is the job's kernel.
    pub is_kernel: bool,
    /// The file's name, without a directory.
    pub name: String,
}

#[must_use]
pub fn hash_to_hex(hash: &[u8; 32]) -> String {
    HEXLOWER.encode(hash)
}

fn hash_from_hex(text: &str) -> Option<[u8; 32]> {
    HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}

/// Whether a file may have this name: a single path component that is not a temporary name.
#[must_use]
pub fn is_valid_file_name(name: &str) -> bool {
    let is_dots = name == "." || name == "..";
    !name.is_empty()
        && name.len() <= 255
        && !is_dots
        && !name.contains(['/', '\0'])
        && !name.starts_with(".tmp-")
}

#[must_use]
pub fn format_file_list(files: &[JobFile]) -> String {
    let one = |file: &JobFile| {
        format!("{}:{}:{}", hash_to_hex(&file.hash), if file.is_kernel { 'k' } else { 'f' }, file.name)
    };
    files.iter().map(one).collect::<Vec<_>>().join("/")
}

/// Parses the list of a job's files; `None` if it is malformed.
#[must_use]
pub fn parse_file_list(text: &str) -> Option<Vec<JobFile>> {
    let files: Vec<JobFile> = text
        .split('/')
        .map(|one| {
            let (hash, rest) = one.split_once(':')?;
            let (kind, name) = rest.split_once(':')?;
            let is_kernel = match kind {
                "k" => true,
                "f" => false,
                _ => return None,
            };
            is_valid_file_name(name).then_some(())?;
            Some(JobFile { hash: hash_from_hex(hash)?, is_kernel, name: name.to_owned() })
        })
        .take(JOB_FILES_MAX + 1)
        .collect::<Option<_>>()?;
    (files.len() <= JOB_FILES_MAX).then_some(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_list_round_trips_and_rejects_malformed() {
        let file = |name: &str, is_kernel| JobFile { hash: [0xa7; 32], is_kernel, name: name.to_owned() };
        let files = vec![file("mask: v2.nc", false), file("k", true)];
        assert_eq!(parse_file_list(&format_file_list(&files)), Some(files));
        let hash = "a7".repeat(32);
        for bad in [
            String::new(),
            format!("{hash}:f:"),
            format!("{hash}:f:.."),
            format!("{hash}:f:../../etc/passwd"),
            format!("{hash}:x:a"),
            format!("{hash}:f"),
            format!("{}:f:a", &hash[1..]),
            format!("{}:f:a", hash.to_uppercase()),
            format!("{hash}:f:.tmp-1"),
            format!("{hash}:f:{}", "n".repeat(256)),
            format!("{hash}:f:a/"),
            vec![format!("{hash}:f:a"); JOB_FILES_MAX + 1].join("/"),
        ] {
            assert_eq!(parse_file_list(&bad), None, "{bad}");
        }
    }
}
