//! Where a user's personal queue keeps its files. `dcctl personal` starts and stops it.

use dc_config::UserDirs;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const DIRECTORY_PREFIX: &str = "queue-";

#[derive(Debug)]
pub struct PersonalQueue {
    directory: PathBuf,
}

impl PersonalQueue {
    /// Hosts that share a home directory each have their own queue. One that runs stays this host's if its name changes, as
    /// a laptop's does.
    #[must_use]
    pub fn of_user(user_dirs: &UserDirs) -> Option<Self> {
        let state = user_dirs.state_home.as_ref()?.join("dc");
        let host = nix::unistd::gethostname().ok()?;
        let named = Self::at(state.join(format!("{DIRECTORY_PREFIX}{}", host.to_str()?.split('.').next()?)));
        let entries = state.read_dir().into_iter().flatten().flatten();
        let queues =
            entries.filter(|entry| entry.file_name().as_bytes().starts_with(DIRECTORY_PREFIX.as_bytes()));
        Some(queues.map(|entry| Self::at(entry.path())).find(Self::is_running).unwrap_or(named))
    }

    #[must_use]
    pub fn at(directory: PathBuf) -> Self {
        Self { directory }
    }

    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    #[must_use]
    pub fn config_file(&self) -> PathBuf {
        self.directory.join("dc.toml")
    }

    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.directory.join("socket")
    }

    /// The file with the process id of dcsched or dcd.
    #[must_use]
    pub fn pid_file(&self, daemon: &str) -> PathBuf {
        self.directory.join(format!("{daemon}.pid"))
    }

    /// The process id of dcsched or dcd, if it runs. After a reboot the noted id may be another process's.
    #[must_use]
    pub fn pid_of(&self, daemon: &str) -> Option<i32> {
        let pid = std::fs::read_to_string(self.pid_file(daemon)).ok()?.trim().parse().ok()?;
        let command_line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let mut words = command_line.split(|byte| *byte == 0);
        let is_daemon = words.any(|word| word.ends_with(daemon.as_bytes()))
            && words.any(|word| self.has_file(Path::new(OsStr::from_bytes(word))));
        if is_daemon { Some(pid) } else { None }
    }

    /// Whether a path leads into this queue's directory. Links and mounts may give that many paths.
    fn has_file(&self, path: &Path) -> bool {
        match (path.parent().map(Path::metadata), self.directory.metadata()) {
            (Some(Ok(found)), Ok(own)) => (found.dev(), found.ino()) == (own.dev(), own.ino()),
            _ => false,
        }
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        self.pid_of("dcsched").is_some()
    }
}
