//! Lists and reads the objects of a store such as S3, by `run_rclone` of stages.sh.

use super::{BASH_PATH, STAGES_SCRIPT};
use std::collections::BTreeSet;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::{Command, Stdio};

const STORE_PREFIXES: [&str; 3] = ["s3://", "gs://", "rclone:"];
/// rclone's status for a directory that does not exist, and the shell's for a missing program.
const NO_DIRECTORY_STATUS: i32 = 3;
const NO_PROGRAM_STATUS: i32 = 127;
/// A read after a seek fetches this much, and each further one four times as much, up to the most.
const FIRST_READ_BYTES: u64 = 256 << 10;
const READ_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct StoredObject {
    pub name: String,
    /// The length is negative if the store does not know it.
    pub size: i64,
    mod_time: String,
    pub is_dir: bool,
}

impl StoredObject {
    /// The time of the last change in whole seconds, since a store may give fractions only in its listings.
    pub fn version(&self) -> String {
        self.mod_time.chars().take("2000-01-01T00:00:00".len()).collect()
    }
}

/// The text of a name that is an address in a store.
pub(crate) fn as_address(name: &Path) -> Option<&str> {
    name.to_str().filter(|text| STORE_PREFIXES.iter().any(|prefix| text.starts_with(prefix)))
}

fn rclone(address: &str, words: &[&str]) -> io::Result<Vec<u8>> {
    let mut command = Command::new(BASH_PATH);
    command.args(["-c", &format!("{STAGES_SCRIPT}run_rclone \"$@\""), "dc", address]).args(words);
    let ended = command.stdin(Stdio::null()).output()?;
    let said = String::from_utf8_lossy(&ended.stderr);
    let last_line = said.lines().next_back().unwrap_or("rclone has failed");
    match ended.status.code() {
        Some(0) => Ok(ended.stdout),
        Some(NO_DIRECTORY_STATUS) => {
            Err(io::Error::new(io::ErrorKind::NotFound, "the store has no such object"))
        }
        Some(NO_PROGRAM_STATUS) => Err(io::Error::other("rclone is not on PATH: install it")),
        _ => Err(io::Error::other(dc_model::syntax::escape::escaped(last_line).to_string())),
    }
}

pub(super) fn describe(address: &str) -> io::Result<StoredObject> {
    Ok(serde_json::from_slice(&rclone(address, &["lsjson", "--stat", "--no-mimetype"])?)?)
}

pub(super) fn list(address: &str) -> io::Result<Vec<StoredObject>> {
    match rclone(address, &["lsjson", "--no-mimetype"]) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => Ok(serde_json::from_slice(&listed?)?),
    }
}

/// The objects of a directory by name. As in Hadoop, names that begin with a dot or an underscore are no data.
pub(super) fn list_inputs(address: &str) -> io::Result<Vec<StoredObject>> {
    let mut objects = list(address)?;
    objects.retain(|object| !object.name.starts_with(['.', '_']));
    objects.sort_by(|one, other| one.name.cmp(&other.name));
    if objects.is_empty() {
        return Err(io::Error::other("the store has no such object, and none below that name"));
    }
    if objects.iter().any(|object| object.is_dir) {
        return Err(io::Error::other("it has directories of its own: name those"));
    }
    let names = BTreeSet::from_iter(objects.iter().map(|object| object.name.as_str()));
    let count_of = |name: &&str| name.strip_prefix("part-")?.split_once("-of-")?.1.parse::<u32>().ok();
    for count in BTreeSet::from_iter(names.iter().filter_map(count_of)) {
        let mut parts = (0..count).map(|number| format!("part-{number:07}-of-{count:07}"));
        let is_of_dc = names.iter().any(|name| name.ends_with(&format!("-of-{count:07}")));
        if is_of_dc && let Some(missing) = parts.find(|part| !names.contains(part.as_str())) {
            return Err(io::Error::other(format!(
                "it lacks {missing}: let the job that writes it finish, or resume that"
            )));
        }
    }
    Ok(objects)
}

/// Refuses a directory for output that has objects, since parts of two jobs would pass for those of one.
pub(crate) fn check_empty(address: &str) -> io::Result<()> {
    if list(address)?.is_empty() {
        return Ok(());
    }
    Err(io::Error::other("it is not empty: name another directory, or remove this one"))
}

/// Reads an object in ranges, so that the ends of its lines are found without fetching all of it.
pub(super) struct ObjectReader<'a> {
    address: &'a str,
    length: u64,
    position: u64,
    /// The bytes of the last read, and their offset.
    fetched: Vec<u8>,
    fetched_at: u64,
}

impl<'a> ObjectReader<'a> {
    pub fn new(address: &'a str, length: u64) -> Self {
        Self { address, length, position: 0, fetched: Vec::new(), fetched_at: 0 }
    }
}

impl Read for ObjectReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.length {
            return Ok(0);
        }
        let fetched_end = self.fetched_at + self.fetched.len() as u64;
        if !(self.fetched_at..fetched_end).contains(&self.position) {
            let grown = if self.position == fetched_end { 4 * self.fetched.len() as u64 } else { 0 };
            let count = grown.clamp(FIRST_READ_BYTES, READ_BYTES_MAX).min(self.length - self.position);
            self.fetched = rclone(
                self.address,
                &["cat", &format!("--offset={}", self.position), &format!("--count={count}")],
            )?;
            self.fetched_at = self.position;
            if self.fetched.len() as u64 != count {
                return Err(io::Error::other("it has changed while it was read"));
            }
        }
        let count = (&self.fetched[(self.position - self.fetched_at) as usize..]).read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for ObjectReader<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = super::records::position_after(to, self.position)?;
        Ok(self.position)
    }
}
