//! Unpacks an archive into a temporary directory inside the state directory, and moves the files to their
//! places once they are ready. After an error all that was created is removed.

use super::archive::{
    self, ACCOUNTING_DB_FILE, ArchiveReadError, CONFIG_FILE, KEY_FILE, PEERS_FILE, TOKENS_FILE,
};
use super::{copy_file, create_private_file, exists, list_file_names};
use crate::cli::CliError;
use crate::cli::state_paths::StatePaths;
use dc_spool::layout::LOCK_FILE;
use dc_spool::lock::JobLock;
use dc_sys::files::{FileError, FileOp, OpenDir, escaped};
use dcsched_store::CLUSTER_FILE;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The directory into which a backup is unpacked. It is inside the state directory, because that may be a mount point
/// or have a root-owned parent.
const STAGING_DIR: &str = ".tmp-restore";
/// Name under which the archive's dc.toml is saved in the state directory. Nothing reads it there.
const RESTORED_CONFIG_FILE: &str = "dc.toml.restored";

/// Paths that are removed when this is dropped.
#[derive(Default)]
struct CleanupGuard {
    /// Paths that are removed recursively.
    trees: Vec<PathBuf>,
    /// Directories that are removed if they are empty; parents come first.
    dirs: Vec<PathBuf>,
}

impl CleanupGuard {
    fn make_dirs(&mut self, path: &Path) -> Result<(), FileError> {
        let missing: Vec<_> = path.ancestors().take_while(|dir| !dir.exists()).map(Path::to_owned).collect();
        self.dirs.extend(missing.into_iter().rev());
        dc_net::make_dirs(path)
    }
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        // Failures are ignored: the error that led here is the one to report.
        for path in self.trees.iter().rev() {
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
        }
        self.dirs.iter().rev().for_each(|dir| _ = fs::remove_dir(dir));
    }
}

pub struct UnpackedBackup<'a> {
    /// The backup's time, in seconds since 1970.
    pub taken_s: u64,
    place: &'a StatePaths,
    state: OpenDir,
    staging_dir: OpenDir,
    created: CleanupGuard,
    _lock: JobLock,
}

impl<'a> UnpackedBackup<'a> {
    /// Unpacks a whole backup archive into the staging directory. The state directory must be missing or empty.
    pub fn read(place: &'a StatePaths, name: &str, source: impl Read) -> Result<Self, CliError> {
        let mut created = CleanupGuard::default();
        created.make_dirs(&place.state)?;
        let state = OpenDir::open(&place.state)?;
        check_state_dir_is_empty(&state)?;
        let lock = dcsched_store::lock_state_dir(&state)?;
        // Another restore or an init may have had the lock meanwhile.
        check_state_dir_is_empty(&state)?;
        created.trees.extend([LOCK_FILE, STAGING_DIR].map(|name| state.path_of(name)));
        remove_staging_dir(&state)?;
        let staging_dir = state.create_subdir(STAGING_DIR, 0o700)?;
        match archive::read(source, |name, content| create_private_file(&staging_dir.path_of(name), content))
        {
            Ok(taken_s) => Ok(Self { taken_s, place, state, staging_dir, created, _lock: lock }),
            Err(ArchiveReadError::File(error)) => Err(error.into()),
            Err(why) => Err(CliError::message(format!("{name}: {why}"))),
        }
    }

    /// Returns the paths that the scheduler will use. Files that survived outside the state directory are newer than
    /// the archive's, and are kept.
    pub fn effective_paths(&self) -> Result<StatePaths, FileError> {
        let mut files = StatePaths::in_dir(self.staging_dir.path());
        let place = self.place;
        for (file, own) in [
            (&mut files.key, &place.key),
            (&mut files.peers, &place.peers),
            (&mut files.accounting_db, &place.accounting_db),
        ] {
            if exists(own)? {
                file.clone_from(own);
            }
        }
        Ok(files)
    }

    /// Moves the unpacked files into place and returns warnings. Only a standby gets the join tokens, since the etcd
    /// log records which were used.
    pub fn install(mut self, is_standby: bool) -> Result<Vec<String>, FileError> {
        let place = self.place;
        let mut warnings = Vec::new();
        for name in list_file_names(&self.staging_dir)? {
            let to = match &*name {
                LOCK_FILE | CLUSTER_FILE => continue,
                TOKENS_FILE if !is_standby => continue,
                TOKENS_FILE => place.tokens.clone(),
                KEY_FILE => place.key.clone(),
                PEERS_FILE => place.peers.clone(),
                ACCOUNTING_DB_FILE => place.accounting_db.clone(),
                CONFIG_FILE => self.state.path_of(RESTORED_CONFIG_FILE),
                name => self.state.path_of(name),
            };
            if exists(&to)? {
                warnings
                    .push(format!("{} exists, and is kept instead of the archive's {name}", escaped(&to)));
                continue;
            }
            self.install_file(&name, &to)?;
            if name == CONFIG_FILE
                && let Some(config) = &place.config
                && fs::read(config).ok() != fs::read(&to).ok()
            {
                warnings.push(format!("the backup was taken with another dc.toml: compare {}", escaped(&to)));
            }
        }
        // This file makes it a state directory, so all others are durable before it.
        self.state.sync()?;
        self.install_file(CLUSTER_FILE, &self.state.path_of(CLUSTER_FILE))?;
        remove_staging_dir(&self.state)?;
        self.state.sync()?;
        self.created.trees.clear();
        self.created.dirs.clear();
        Ok(warnings)
    }

    fn install_file(&mut self, name: &str, to: &Path) -> Result<(), FileError> {
        let from = self.staging_dir.path_of(name);
        match to.parent().filter(|dir| *dir != self.state.path()) {
            Some(dir) => self.created.make_dirs(dir).and_then(|()| copy_file(&from, to))?,
            None => fs::rename(from, to).map_err(|error| FileError::io(FileOp::Rename, to, error))?,
        }
        self.created.trees.push(to.to_owned());
        Ok(())
    }
}

/// Fails unless the state directory is empty, apart from leftovers of a killed restore.
fn check_state_dir_is_empty(state: &OpenDir) -> Result<(), CliError> {
    if list_file_names(state)?
        .iter()
        .all(|name| [LOCK_FILE, STAGING_DIR, "lost+found"].contains(&name.as_str()))
    {
        return Ok(());
    }
    let state = escaped(state.path());
    Err(CliError::message(format!(
        "{state} is not empty: stop its scheduler, move its files away, then restore"
    )))
}

fn remove_staging_dir(state: &OpenDir) -> Result<(), FileError> {
    let path = state.path_of(STAGING_DIR);
    match fs::remove_dir_all(&path).map_err(|error| FileError::io(FileOp::RemoveDir, &path, error)) {
        Err(error) if error.is_not_found() => Ok(()),
        other => other,
    }
}
