//! Unpacks an archive into a temporary directory inside the state directory, and moves the files to their
//! places once they are ready. After an error all that was created is removed.

use super::Failed;
use super::archive::{self, BOOKS, CONFIG, KEY, PEERS, TOKENS, Unreadable};
use super::backup::{copy_file, create, exists, names_in};
use super::place::Place;
use dc_spool::layout::LOCK;
use dc_spool::lock::Lock;
use dc_sys::files::{Dir, FileError, Op, shown};
use dcsched_store::CLUSTER;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The staging directory is inside the state directory, because that may be a mount point or have a root-owned parent.
const STAGE: &str = ".tmp-restore";
/// Name under which the archive's dc.toml is saved in the state directory. Nothing reads it there.
const SAVED_CONFIG: &str = "dc.toml.restored";

/// Paths that are removed when this is dropped.
#[derive(Default)]
struct Created {
    /// Paths that are removed recursively.
    trees: Vec<PathBuf>,
    /// Directories that are removed if they are empty; parents come first.
    dirs: Vec<PathBuf>,
}

impl Created {
    fn make_dirs(&mut self, path: &Path) -> Result<(), FileError> {
        let missing: Vec<_> = path.ancestors().take_while(|dir| !dir.exists()).map(Path::to_owned).collect();
        self.dirs.extend(missing.into_iter().rev());
        dc_net::make_dirs(path)
    }
}

impl Drop for Created {
    fn drop(&mut self) {
        // Failures are ignored: the error that led here is the one to report.
        for path in self.trees.iter().rev() {
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
        }
        self.dirs.iter().rev().for_each(|dir| _ = fs::remove_dir(dir));
    }
}

pub struct Unpacked<'a> {
    /// The backup's time, in seconds since 1970.
    pub taken_s: u64,
    place: &'a Place,
    state: Dir,
    stage: Dir,
    created: Created,
    _lock: Lock,
}

impl<'a> Unpacked<'a> {
    /// Reads a whole archive. The state directory must be missing or empty.
    pub fn read(place: &'a Place, name: &str, source: impl Read) -> Result<Self, Failed> {
        let mut created = Created::default();
        created.make_dirs(&place.state)?;
        let state = Dir::open(&place.state)?;
        check_empty(&state)?;
        let lock = dcsched_store::lock(&state)?;
        // Another restore or an init may have had the lock meanwhile.
        check_empty(&state)?;
        created.trees.extend([LOCK, STAGE].map(|name| state.path_of(name)));
        remove_stage(&state)?;
        let stage = state.make_subdir(STAGE, 0o700)?;
        match archive::read(source, |name, content| create(&stage.path_of(name), content)) {
            Ok(taken_s) => Ok(Self { taken_s, place, state, stage, created, _lock: lock }),
            Err(Unreadable::File(error)) => Err(error.into()),
            Err(why) => Err(Failed::own(format!("{name}: {why}"))),
        }
    }

    /// Returns the paths that the scheduler will use. Files that survived outside the state directory are newer than
    /// the archive's, and are kept.
    pub fn files(&self) -> Result<Place, FileError> {
        let (mut files, place) = (Place::below(self.stage.path()), self.place);
        for (file, own) in
            [(&mut files.key, &place.key), (&mut files.peers, &place.peers), (&mut files.books, &place.books)]
        {
            if exists(own)? {
                file.clone_from(own);
            }
        }
        Ok(files)
    }

    /// Moves the files into place and returns warnings. Only a standby gets the tokens, since the etcd log records
    /// which were used.
    pub fn install(mut self, is_standby: bool) -> Result<Vec<String>, FileError> {
        let (place, mut warnings) = (self.place, Vec::new());
        for name in names_in(&self.stage)? {
            let to = match &*name {
                LOCK | CLUSTER => continue,
                TOKENS if !is_standby => continue,
                TOKENS => place.tokens.clone(),
                KEY => place.key.clone(),
                PEERS => place.peers.clone(),
                BOOKS => place.books.clone(),
                CONFIG => self.state.path_of(SAVED_CONFIG),
                name => self.state.path_of(name),
            };
            if exists(&to)? {
                warnings.push(format!("{} exists, and is kept instead of the archive's {name}", shown(&to)));
                continue;
            }
            self.put(&name, &to)?;
            if name == CONFIG
                && place.config.as_ref().is_some_and(|it| fs::read(it).ok() != fs::read(&to).ok())
            {
                warnings.push(format!("the backup was taken with another dc.toml: compare {}", shown(&to)));
            }
        }
        // This file makes it a state directory, so all others are durable before it.
        self.state.sync()?;
        self.put(CLUSTER, &self.state.path_of(CLUSTER))?;
        remove_stage(&self.state)?;
        self.state.sync()?;
        self.created.trees.clear();
        self.created.dirs.clear();
        Ok(warnings)
    }

    fn put(&mut self, name: &str, to: &Path) -> Result<(), FileError> {
        let from = self.stage.path_of(name);
        match to.parent().filter(|dir| *dir != self.state.path()) {
            Some(dir) => self.created.make_dirs(dir).and_then(|()| copy_file(&from, to))?,
            None => fs::rename(from, to).map_err(|error| FileError::io(Op::Rename, to, error))?,
        }
        self.created.trees.push(to.to_owned());
        Ok(())
    }
}

/// Fails unless the state directory is empty, apart from leftovers of a killed restore.
fn check_empty(state: &Dir) -> Result<(), Failed> {
    if names_in(state)?.iter().all(|name| [LOCK, STAGE, "lost+found"].contains(&name.as_str())) {
        return Ok(());
    }
    let state = shown(state.path());
    Err(Failed::own(format!("{state} is not empty: stop its scheduler, move its files away, then restore")))
}

fn remove_stage(state: &Dir) -> Result<(), FileError> {
    let path = state.path_of(STAGE);
    match fs::remove_dir_all(&path).map_err(|error| FileError::io(Op::RemoveDir, &path, error)) {
        Err(error) if error.is_not_found() => Ok(()),
        other => other,
    }
}
