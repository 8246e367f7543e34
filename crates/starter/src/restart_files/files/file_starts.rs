//! Tells a file that is written anew, and gets longer each time, from one that is appended to: by its first bytes.

use crate::restart_files::rules::matched_file::{FileStamp, MatchedFile};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

const START_BYTES: u64 = 1024;
/// Only the newest files are read, so that a large save costs a file server little.
const FILES_MAX: usize = 16;

#[derive(Default, Debug)]
pub struct FileStarts {
    by_path: BTreeMap<String, (FileStamp, Vec<u8>)>,
}

impl FileStarts {
    /// Sets `has_new_start` in the files of a listing.
    pub fn find_new_starts(&mut self, cwd: &Path, listing: &mut [MatchedFile]) {
        let mut before = std::mem::take(&mut self.by_path);
        let mut newest: Vec<&mut MatchedFile> = listing.iter_mut().collect();
        newest.sort_by_key(|file| std::cmp::Reverse(file.stamp.modified_ns));
        for file in newest.into_iter().take(FILES_MAX) {
            let start = match before.remove(&file.path) {
                Some((stamp, start)) if stamp == file.stamp => start,
                earlier => {
                    let path = cwd.join(&file.path);
                    let start = read_start(&path);
                    file.has_new_start =
                        matches!(&earlier, Some((_, earlier)) if !start.starts_with(earlier));
                    // Bytes that were read after the next write are not those of the listed version.
                    if let Some(earlier) = earlier
                        && !has_stamp(&path, file.stamp)
                    {
                        self.by_path.insert(file.path.clone(), earlier);
                        continue;
                    }
                    start
                }
            };
            self.by_path.insert(file.path.clone(), (file.stamp, start));
        }
    }
}

/// A file that cannot be read has no start.
fn read_start(path: &Path) -> Vec<u8> {
    let mut start = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(START_BYTES).read_to_end(&mut start));
    start
}

fn has_stamp(path: &Path, stamp: FileStamp) -> bool {
    matches!(path.metadata(), Ok(found) if FileStamp::from(&found) == stamp)
}
