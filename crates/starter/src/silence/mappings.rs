//! Signs of life in mapped files, whose pages a process reads and writes without a system call.

use super::process::read_proc_file;
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{DefaultHasher, Hasher};
use std::os::unix::fs::FileExt;

const SAMPLE_BYTES: usize = 4096;
/// A larger file is sampled at this many places.
const SAMPLES_MAX: u64 = 64;
const SAMPLED_FILES_MAX: usize = 16;

/// What a process has done with its mapped files so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct MappedFiles {
    page_faults: u64,
    /// The pages of files and of shared memory that the process has touched.
    resident_pages: u64,
    /// A hash of samples from the files that are mapped for writing.
    content: u64,
}

impl MappedFiles {
    pub fn of(pid: Pid) -> Option<Self> {
        let stat = read_proc_file(format!("/proc/{pid}/stat"));
        // proc(5) has the minor faults as the eighth field after the name.
        let page_faults = stat.rsplit_once(") ")?.1.split(' ').nth(7)?.parse().ok()?;
        let resident_pages = read_proc_file(format!("/proc/{pid}/statm")).split(' ').nth(2)?.parse().ok()?;
        let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        let mut hasher = DefaultHasher::new();
        for path in writable_files(&maps).into_iter().take(SAMPLED_FILES_MAX) {
            hash_samples(path, &mut hasher);
        }
        Some(Self { page_faults, resident_pages, content: hasher.finish() })
    }

    /// Whether the process has reached new pages, or changed a file. A debugger adds pages too, but no faults.
    pub fn shows_io_since(self, earlier: Self) -> bool {
        let has_new_pages =
            self.resident_pages > earlier.resident_pages && self.page_faults > earlier.page_faults;
        has_new_pages || self.content != earlier.content
    }
}

/// The files with a shared, writable mapping. Devices, shared memory and deleted files carry messages, not results.
fn writable_files(maps: &str) -> BTreeSet<&str> {
    let mut paths = BTreeSet::new();
    for line in maps.lines().filter(|line| line.split(' ').nth(1) == Some("rw-s")) {
        let Some(start) = line.find('/') else { continue };
        let path = &line[start..];
        if !path.starts_with("/dev/") && !path.starts_with("/sys/") && !path.ends_with(" (deleted)") {
            paths.insert(path);
        }
    }
    paths
}

fn hash_samples(path: &str, hasher: &mut DefaultHasher) -> Option<()> {
    let len = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?.len();
    let file = File::open(path).ok()?;
    let distance = len.div_ceil(SAMPLES_MAX).next_multiple_of(SAMPLE_BYTES as u64);
    let mut sample = [0; SAMPLE_BYTES];
    for offset in (0..len).step_by(distance.max(1) as usize) {
        let count = file.read_at(&mut sample, offset).ok()?;
        hasher.write(&sample[..count]);
    }
    Some(())
}
