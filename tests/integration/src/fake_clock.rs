//! Fakes the time of day and the boot id of a real daemon with a preloaded library. The machine's clock is not touched.

use crate::fixtures::library_fixture;
use std::fs;
use std::path::PathBuf;

/// A daemon's time of day, which is correct until the test sets an offset.
pub struct FakeWallClock {
    dir: PathBuf,
}

impl FakeWallClock {
    /// Creates a clock whose control files are in this directory, creating the directory if needed.
    #[must_use]
    pub fn new(dir: PathBuf) -> Self {
        fs::create_dir_all(&dir).unwrap();
        Self { dir }
    }

    /// Returns the environment variables that make a process use this clock.
    #[must_use]
    pub fn env(&self) -> [(&'static str, PathBuf); 2] {
        [("LD_PRELOAD", library_fixture("wrong_clock")), ("WRONG_CLOCK", self.dir.clone())]
    }

    /// Sets the clock this many seconds ahead of the true time, also for running processes. 0 resets it.
    pub fn set_offset(&self, ahead_s: i64) {
        self.replace_file("ahead", &ahead_s.to_string());
    }

    /// Changes the boot id that processes started later see, as a reboot does.
    pub fn reboot(&self) {
        self.replace_file("boot", &fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap());
    }

    fn replace_file(&self, name: &str, text: &str) {
        fs::write(self.dir.join("new"), text).unwrap();
        fs::rename(self.dir.join("new"), self.dir.join(name)).unwrap();
    }
}
