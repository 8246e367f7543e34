//! Store of files by content: `blobs/SHA-256` in the state directory, or `blobs/UID-SHA-256` if jobs belong
//! to several users. Files are verified on arrival; the least recently used are evicted when space runs out.
//! Jobs get hard links or copies, so eviction does not affect them.

use dc_model::cluster::files::hex;
use dc_spool::Spool;
use dc_starter::transfer::job_files::JOB_FILE_MODE;
use dc_sys::files::{Dir, FileError, NewFile, ReadFile};
use nix::unistd::geteuid;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Clone, Debug)]
pub(crate) struct Blobs {
    root: PathBuf,
    bytes_max: u64,
    /// The user whose files these are; `None` if files are not separated by user.
    user: Option<u32>,
}

impl Blobs {
    /// The store in a state directory; creates nothing. `is_multi_user`: jobs belong to several users.
    pub fn new(state: &Path, bytes_max: u64, is_by_user: bool) -> Self {
        Self { root: state.join("blobs"), bytes_max, user: is_by_user.then_some(0) }
    }

    /// The files of one user, if they are separated by user: knowing a file's hash is not enough to get
    /// another user's file.
    pub fn of(&self, uid: u32) -> Self {
        Self { user: self.user.map(|_| uid), ..self.clone() }
    }

    /// The owner of these files, for other nodes.
    pub fn uid(&self) -> u32 {
        self.user.unwrap_or_else(|| geteuid().as_raw())
    }

    fn name(&self, hash: &[u8; 32]) -> String {
        self.user.map_or_else(|| hex(hash), |uid| format!("{uid}-{}", hex(hash)))
    }

    /// Size limit of the store, in bytes.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Opens the file with this hash.
    pub fn open(&self, hash: &[u8; 32]) -> Option<ReadFile> {
        let file = Dir::open(&self.root).ok()?.open_file(self.name(hash)).ok()?;
        self.touch(hash);
        Some(file)
    }

    fn touch(&self, hash: &[u8; 32]) {
        if let Ok(file) = File::open(self.root.join(self.name(hash))) {
            // On failure the file is only evicted sooner.
            let _ = file.set_modified(SystemTime::now());
        }
    }

    /// Starts a new file of this size, after making room for it.
    pub fn begin(&self, bytes: u64) -> Result<NewFile, FileError> {
        Spool::make_parents(&self.root.join("x"))?;
        self.make_room(bytes);
        let mut file = Dir::open(&self.root)?.new_file(JOB_FILE_MODE)?;
        file.allocate(bytes)?;
        Ok(file)
    }

    /// Moves a verified file to its place. A crash may truncate or damage it; readers detect that by its
    /// length or content.
    pub fn finish(&self, file: NewFile, hash: &[u8; 32]) -> Result<(), FileError> {
        file.commit(self.name(hash))
    }

    /// Evicts the least recently used files until `bytes` more fit. Also removes files left by killed
    /// writers.
    fn make_room(&self, bytes: u64) {
        let mut all: Vec<(SystemTime, u64, PathBuf)> = Vec::new();
        for entry in std::fs::read_dir(&self.root).into_iter().flatten().flatten() {
            let Ok(stat) = entry.metadata() else { continue };
            all.push((stat.modified().unwrap_or(SystemTime::UNIX_EPOCH), stat.len(), entry.path()));
        }
        all.sort();
        let mut total: u64 = all.iter().map(|(_, len, _)| *len).sum();
        for (_, len, path) in all {
            if total.saturating_add(bytes) <= self.bytes_max {
                return;
            }
            // This may hit a file that is being written: its writer gets an error on commit.
            if std::fs::remove_file(&path).is_ok() {
                total = total.saturating_sub(len);
            }
        }
    }

    /// Links the file with this hash into a job's directory, under `name`.
    pub fn link(&self, hash: &[u8; 32], dir: &Dir, name: &str) -> Result<(), FileError> {
        let from = self.root.join(self.name(hash));
        dir.remove(name)?;
        if std::fs::hard_link(&from, dir.path_of(name)).is_ok() {
            return Ok(());
        }
        // The job is on another file system: copy.
        let file = Dir::open(&self.root)?.open_file(self.name(hash))?;
        let mut copy = dir.new_file(JOB_FILE_MODE)?;
        let mut at = 0;
        while at < file.len_bytes() {
            let left = usize::try_from(file.len_bytes() - at).unwrap_or(usize::MAX);
            let mut piece = vec![0; left.min(1 << 18)];
            file.read_exact_at(&mut piece, at)?;
            copy.append(&piece)?;
            at += piece.len() as u64;
        }
        copy.commit_hint(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_has_anothers_by_its_name() {
        let tmp = tempfile::tempdir().unwrap();
        let hash = [7; 32];
        for (is_by_user, others) in [(true, false), (false, true)] {
            let blobs = Blobs::new(&tmp.path().join(is_by_user.to_string()), 1 << 20, is_by_user);
            let ann = blobs.of(4201);
            let mut file = ann.begin(3).unwrap();
            file.append(b"abc").unwrap();
            ann.finish(file, &hash).unwrap();
            assert!(ann.open(&hash).is_some());
            assert_eq!(blobs.of(4202).open(&hash).is_some(), others);
        }
    }
}
