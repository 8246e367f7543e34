//! A directory for one test, with its own home and state directory. Processes started in it are found by its
//! path in their XDG_STATE_HOME, and are killed with it.

use crate::command::TestCommand;
use crate::commands::{built_path, directory};
use crate::process::{self, ProcessSnapshot};
use crate::wait::{DEADLINE, until, within};
use nix::sys::signal::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

pub struct TestDir {
    dir: TempDir,
}

impl Default for TestDir {
    fn default() -> Self {
        Self::new()
    }
}

impl TestDir {
    #[must_use]
    pub fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("dc-test-").tempdir().unwrap();
        for name in ["home", "state", "work"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        Self { dir }
    }

    /// Returns a path in the working directory of the test's commands.
    #[must_use]
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join("work").join(name)
    }

    pub fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, bytes).unwrap();
        path
    }

    /// Writes an executable script in the directory.
    pub fn write_script(&self, name: &str, text: &str) -> PathBuf {
        use std::os::unix::fs::PermissionsExt;
        let path = self.write(name, format!("#!/bin/sh\n{text}\n"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    #[must_use]
    pub fn state_dir(&self) -> PathBuf {
        self.dir.path().join("state")
    }

    /// Path of the file to which kernels append one line per action.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// The complete lines that kernels have logged so far, split into words.
    #[must_use]
    pub fn log(&self) -> Vec<Vec<String>> {
        let text = fs::read(self.log_path()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        whole.map(|line| line.split_whitespace().map(str::to_owned).collect()).collect()
    }

    /// Returns the logged lines that start with `word`.
    #[must_use]
    pub fn logged(&self, word: &str) -> Vec<Vec<String>> {
        self.log().into_iter().filter(|line| line.first().is_some_and(|first| first == word)).collect()
    }

    /// Waits until `count` logged lines start with `word`, and returns them.
    #[must_use]
    pub fn wait_for_logged(&self, word: &str, count: usize) -> Vec<Vec<String>> {
        let enough = || Some(self.logged(word)).filter(|lines| lines.len() >= count);
        match within(DEADLINE, enough) {
            Some(lines) => lines,
            None => panic!("waited for {count} notes of {word:?}; there are {:?}", self.log()),
        }
    }

    /// Builds a command that runs in this directory, isolated to its home, state and log, with the built commands in
    /// `PATH`.
    #[must_use]
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> TestCommand {
        let mut ask = TestCommand::new(program).dir(self.path(""));
        let removed_prefixes = ["DC_", "SLURM", "PMI", "OMPI_", "OMP_", "XDG_", "RUST_", "CARGO"];
        for (name, _) in std::env::vars_os() {
            if removed_prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                ask.command.env_remove(name);
            }
        }
        let mut path = directory().as_os_str().to_owned();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let home = self.dir.path().join("home");
        ask.env("PATH", path)
            .env("HOME", home)
            .env("XDG_STATE_HOME", self.state_dir())
            .env("XDG_CACHE_HOME", self.dir.path().join("cache"))
            .env("DC_CLAIMS", "/nonexistent") // Tests that run side by side share CPUs, and do not say so.
            .env("NOTES", self.log_path())
    }

    /// Builds a `dcrun` command with the words of `line` as arguments.
    #[must_use]
    pub fn dcrun(&self, line: &str) -> TestCommand {
        self.command(built_path("dcrun")).args(line)
    }

    /// Builds a `dcspool` command with the words of `line` as arguments.
    #[must_use]
    pub fn dcspool(&self, line: &str) -> TestCommand {
        self.command(built_path("dcspool")).args(line)
    }

    /// Returns the running processes that were started in this test directory.
    #[must_use]
    pub fn live_processes(&self) -> Vec<ProcessSnapshot> {
        process::with_env_variable("XDG_STATE_HOME", self.state_dir())
    }

    /// Waits until all processes started in this test directory have exited.
    #[track_caller]
    pub fn assert_no_processes(&self) {
        let found = within(DEADLINE, || self.live_processes().is_empty().then_some(()));
        assert!(found.is_some(), "still running: {:?}", self.live_processes());
    }

    /// Returns the job directories in the state directory.
    #[must_use]
    pub fn job_dirs(&self) -> Vec<PathBuf> {
        let entries =
            fs::read_dir(self.state_dir().join("dc")).into_iter().flatten().map(|e| e.unwrap().path());
        let is_job = |path: &PathBuf| {
            !["cost", "jobs", "rerun", "submissions", "usage"].iter().any(|kept| path.ends_with(kept))
        };
        let mut jobs: Vec<_> = entries.filter(is_job).collect();
        jobs.sort();
        jobs
    }

    /// Waits for a job directory to appear in the state directory, and returns it.
    #[must_use]
    pub fn wait_for_job_dir(&self) -> PathBuf {
        until("a job in the state directory", || {
            self.job_dirs().into_iter().find(|job| job.join("job").exists())
        })
    }

    /// Asserts that nothing is left in the state directory or the home.
    #[track_caller]
    pub fn assert_no_leftovers(&self) {
        let left = self.job_dirs();
        assert!(left.is_empty(), "left behind: {left:?}");
        let home: Vec<_> = fs::read_dir(self.dir.path().join("home")).unwrap().flatten().collect();
        assert!(home.is_empty(), "left behind: {home:?}");
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        // Processes that fork while they are killed need several rounds.
        for _ in 0..100 {
            let left = self.live_processes();
            if left.is_empty() {
                return;
            }
            left.iter().for_each(|process| {
                process::signal(process.pid, Signal::SIGKILL);
            });
        }
    }
}
