//! A time of day and a boot of its own for a real daemon, by a preloaded library. The machine's clock is not touched.

use crate::fixtures::library_fixture;
use std::fs;
use std::path::PathBuf;

/// A clock that is right until it is set.
pub struct WrongClock {
    dir: PathBuf,
}

impl WrongClock {
    /// The clock whose files are in this directory, which is made if it is missing.
    #[must_use]
    pub fn at(dir: PathBuf) -> Self {
        fs::create_dir_all(&dir).unwrap();
        Self { dir }
    }

    /// The variables of a process that has this clock.
    #[must_use]
    pub fn env(&self) -> [(&'static str, PathBuf); 2] {
        [("LD_PRELOAD", library_fixture("wrong_clock")), ("WRONG_CLOCK", self.dir.clone())]
    }

    /// Puts it so many seconds ahead of the true time, also for running processes. 0 corrects it.
    pub fn set(&self, ahead_s: i64) {
        self.replace("ahead", &ahead_s.to_string());
    }

    /// The next process that starts finds another boot ID, as after a reboot.
    pub fn reboot(&self) {
        self.replace("boot", &fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap());
    }

    fn replace(&self, name: &str, text: &str) {
        fs::write(self.dir.join("new"), text).unwrap();
        fs::rename(self.dir.join("new"), self.dir.join(name)).unwrap();
    }
}
