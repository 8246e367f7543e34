//! Store of files by content: `blobs/SHA-256` in the state directory, or `blobs/UID-SHA-256` if jobs belong
//! to several users. Files are verified on arrival; the user who has most loses the least recently used
//! when space runs out. Jobs get hard links or copies, so eviction does not affect them.

use dc_model::cluster::files::hash_to_hex;
use dc_spool::Spool;
use dc_starter::transfer::job_files::JOB_FILE_MODE;
use dc_sys::files::{AtomicFile, FileError, OpenDir, ReadOnlyFile, probe_disk};
use nix::errno::Errno;
use nix::unistd::geteuid;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Clone, Debug)]
pub(crate) struct BlobStore {
    root: PathBuf,
    bytes_max: u64,
    /// The user whose files these are; `None` if files are not separated by user.
    user: Option<u32>,
}

impl BlobStore {
    /// Returns the content-addressed file store of a state directory; creates nothing on disk. `is_multi_user`: jobs
    /// belong to several users.
    pub fn new(state: &Path, bytes_max: u64, is_multi_user: bool) -> Self {
        Self { root: state.join("blobs"), bytes_max, user: is_multi_user.then_some(0) }
    }

    /// Restricts the store to one user's files, if they are separated by user: knowing a file's hash is not enough to
    /// get another user's file.
    pub fn for_user(&self, uid: u32) -> Self {
        Self { user: self.user.map(|_| uid), ..self.clone() }
    }

    /// The uid that owns the files of this store, as named in requests to other nodes.
    pub fn uid(&self) -> u32 {
        self.user.unwrap_or_else(|| geteuid().as_raw())
    }

    fn name(&self, hash: &[u8; 32]) -> String {
        self.user.map_or_else(|| hash_to_hex(hash), |uid| format!("{uid}-{}", hash_to_hex(hash)))
    }

    /// Size limit of the store, in bytes.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Opens the file with this hash.
    pub fn open(&self, hash: &[u8; 32]) -> Option<ReadOnlyFile> {
        let file = OpenDir::open(&self.root).ok()?.open_file(self.name(hash)).ok()?;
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
    pub fn create_file(&self, bytes: u64) -> Result<AtomicFile, FileError> {
        Spool::make_parents(&self.root.join("x"))?;
        self.evict_to_fit(bytes);
        let mut file = OpenDir::open(&self.root)?.new_file(JOB_FILE_MODE)?;
        file.allocate(bytes)?;
        Ok(file)
    }

    /// Moves a verified file to its place. A crash may truncate or damage it; readers detect that by its
    /// length or content.
    pub fn commit_file(&self, file: AtomicFile, hash: &[u8; 32]) -> Result<(), FileError> {
        file.commit(self.name(hash))
    }

    /// Evicts the oldest files while the disk is full, since that drains the node.
    pub fn evict_while_full(&self) {
        for (_, _, _, path) in self.list_by_age() {
            if probe_disk(&self.root) != Err(Errno::ENOSPC) {
                return;
            }
            let _ = std::fs::remove_file(path);
        }
    }

    /// The time of each file's last use, its length, its user and its path.
    fn list_by_age(&self) -> Vec<(SystemTime, u64, Option<u32>, PathBuf)> {
        let mut all = Vec::new();
        for entry in std::fs::read_dir(&self.root).into_iter().flatten().flatten() {
            let Ok(stat) = entry.metadata() else { continue };
            let name = entry.file_name();
            let user = name.to_str().and_then(|name| name.split_once('-')?.0.parse().ok());
            all.push((stat.modified().unwrap_or(SystemTime::UNIX_EPOCH), stat.len(), user, entry.path()));
        }
        all.sort();
        all
    }

    /// Evicts files until `bytes` more of this user fit. Also removes files left by killed writers.
    fn evict_to_fit(&self, bytes: u64) {
        let mut all = self.list_by_age();
        let mut taken = BTreeMap::from([(self.user, bytes)]);
        for (_, len, user, _) in &all {
            *taken.entry(*user).or_default() += len;
        }
        while taken.values().sum::<u64>() > self.bytes_max
            && let Some(oldest) = (0..all.len()).rev().max_by_key(|position| taken[&all[*position].2])
        {
            let (_, len, user, path) = all.remove(oldest);
            // This may hit a file that is being written: its writer gets an error on commit.
            if std::fs::remove_file(&path).is_ok() {
                *taken.entry(user).or_default() -= len;
            }
        }
    }

    /// Links the file with this hash into a job's directory, under `name`.
    pub fn link(&self, hash: &[u8; 32], dir: &OpenDir, name: &str) -> Result<(), FileError> {
        let from = self.root.join(self.name(hash));
        dir.remove(name)?;
        if std::fs::hard_link(&from, dir.path_of(name)).is_ok() {
            return Ok(());
        }
        // The job is on another file system: copy.
        let file = OpenDir::open(&self.root)?.open_file(self.name(hash))?;
        let mut copy = dir.new_file(JOB_FILE_MODE)?;
        let mut at = 0;
        while at < file.len_bytes() {
            let left = usize::try_from(file.len_bytes() - at).unwrap_or(usize::MAX);
            let mut chunk = vec![0; left.min(1 << 18)];
            file.read_exact_at(&mut chunk, at)?;
            copy.append(&chunk)?;
            at += chunk.len() as u64;
        }
        copy.commit_unsynced(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_with_most_blobs_loses_them() {
        let tmp = tempfile::tempdir().unwrap();
        let blobs = BlobStore::new(tmp.path(), 100, true);
        for (number, uid) in (0..).zip([1, 2, 2, 2, 2, 2]) {
            let own = blobs.for_user(uid);
            let mut file = own.create_file(30).unwrap();
            file.append(&[0; 30]).unwrap();
            own.commit_file(file, &[number; 32]).unwrap();
        }
        assert!(blobs.for_user(1).open(&[0; 32]).is_some());
        assert_eq!(std::fs::read_dir(tmp.path().join("blobs")).unwrap().count(), 3);
    }

    #[test]
    fn hash_does_not_open_another_users_blob() {
        let tmp = tempfile::tempdir().unwrap();
        let hash = [7; 32];
        for (is_multi_user, others) in [(true, false), (false, true)] {
            let blobs = BlobStore::new(&tmp.path().join(is_multi_user.to_string()), 1 << 20, is_multi_user);
            let ann = blobs.for_user(4201);
            let mut file = ann.create_file(3).unwrap();
            file.append(b"abc").unwrap();
            ann.commit_file(file, &hash).unwrap();
            assert!(ann.open(&hash).is_some());
            assert_eq!(blobs.for_user(4202).open(&hash).is_some(), others);
        }
    }
}
