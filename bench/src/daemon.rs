//! Starts daemons for a figure, and a cluster of them on this machine; they are killed when dropped.

use crate::BenchSettings;
use crate::error::BenchError;
use nix::unistd::Pid;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub struct BenchDaemon {
    child: Child,
}

impl BenchDaemon {
    /// Starts a daemon and waits until it logs `ready_text`. Returns it with the time that took.
    pub fn start(command: &mut Command, ready_text: &str) -> Result<(Self, Duration), BenchError> {
        let (started_at, program) = (Instant::now(), PathBuf::from(command.get_program()));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(BenchError::io("start", &program))?;
        let Some(stderr) = child.stderr.take() else { return Err(BenchError::NotBuilt(program)) };
        let (this, mut lines) = (Self { child }, BufReader::new(stderr));
        let mut log = String::new();
        loop {
            let before = log.len();
            let read = lines.read_line(&mut log).map_err(BenchError::io("read what is said by", &program))?;
            if read == 0 {
                let (program, how) = (program.display().to_string(), "did not begin".to_owned());
                return Err(BenchError::Failed { program, how, words: log });
            }
            if log.get(before..).is_some_and(|line| line.contains(ready_text)) {
                let took = started_at.elapsed();
                // Drains the rest of its log.
                std::thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
                return Ok((this, took));
            }
        }
    }
}

impl Drop for BenchDaemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A scheduler and nodes on this machine. The nodes have synthetic topologies, so that none binds its ranks:
/// they share the real cores.
pub struct BenchCluster {
    nodes: Vec<Option<BenchDaemon>>,
    scheduler: Option<BenchDaemon>,
    bin: PathBuf,
    /// The cluster's files, below a short path, because socket paths are limited.
    dir: TempDir,
}

impl BenchCluster {
    /// Starts a cluster of `nodes` nodes with `cores` cores each, and a lease of `lease_s` seconds.
    pub fn start(
        settings: &BenchSettings,
        nodes: usize,
        cores: u32,
        lease_s: u32,
    ) -> Result<Self, BenchError> {
        Self::start_with(settings, (nodes, cores), lease_s, "")
    }

    /// Like [`Self::start`], with further keys of `[node]` or further tables in dc.toml.
    pub fn start_with(
        settings: &BenchSettings,
        (nodes, cores): (usize, u32),
        lease_s: u32,
        tables: &str,
    ) -> Result<Self, BenchError> {
        let dir = tempfile::Builder::new()
            .prefix("c")
            .tempdir_in(&settings.dir)
            .map_err(BenchError::io("make a directory in", &settings.dir))?;
        let mut this = Self { nodes: Vec::new(), scheduler: None, bin: settings.bin.clone(), dir };
        let text = format!(
            "[scheduler]\nstate = \"{0}/s\"\nlease = \"{lease_s}s\"\n[node]\nstate = \"{0}/%n\"\nspool = \"{0}/%n/j\"\n\
             topology = \"synthetic:core:{cores} pu:1\"\n{tables}",
            this.dir.path().display()
        );
        fs::write(this.config(), text).map_err(BenchError::io("write", &this.config()))?;
        this.start_scheduler()?;
        for number in 0..nodes {
            this.nodes.push(None);
            this.start_node(number)?;
        }
        Ok(this)
    }

    /// Starts the scheduler, killing a running one first.
    pub fn start_scheduler(&mut self) -> Result<(), BenchError> {
        self.scheduler = None;
        self.scheduler = Some(BenchDaemon::start(&mut self.daemon_command("dcsched")?, "listens at")?.0);
        Ok(())
    }

    pub fn scheduler_peak_mb(&self) -> f64 {
        let bytes = self.scheduler.as_ref().and_then(|it| crate::usage::peak_bytes(it.child.id() as i32));
        bytes.map_or(f64::NAN, |bytes| bytes as f64 / 1e6)
    }

    pub fn scheduler_pid(&self) -> Option<Pid> {
        let scheduler = self.scheduler.as_ref()?;
        Some(Pid::from_raw(scheduler.child.id() as i32))
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn config(&self) -> PathBuf {
        self.dir.path().join("dc.toml")
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("s/socket")
    }

    /// One of dc's programs, configured for this cluster.
    pub fn command(&self, program: &str) -> Result<Command, BenchError> {
        Ok(self.configured(&self.find(program)?))
    }

    /// dc's version of one of Slurm's commands.
    pub fn slurm_command(&self, name: &str) -> Result<Command, BenchError> {
        let mut command = self.command("dcrun")?;
        command.arg0(name);
        Ok(command)
    }

    /// A daemon that ends with the calling thread, even if this program is killed.
    pub fn daemon_command(&self, program: &str) -> Result<Command, BenchError> {
        let mut command = self.configured(Path::new("setpriv"));
        command.args(["--pdeathsig", "KILL"]).arg(self.find(program)?);
        Ok(command)
    }

    fn find(&self, program: &str) -> Result<PathBuf, BenchError> {
        let path = self.bin.join(program);
        if path.is_file() { Ok(path) } else { Err(BenchError::NotBuilt(path)) }
    }

    fn configured(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env("DC_CONFIG", self.config()).env("XDG_STATE_HOME", self.dir.path());
        // It would send the commands, scancel among them, to the user's real cluster.
        command.env_remove("DC_SCHED");
        command
    }

    /// Starts a node, for the first time or again.
    pub fn start_node(&mut self, number: usize) -> Result<(), BenchError> {
        let mut command = self.daemon_command("dcd")?;
        command.args(["run", "--name", &format!("n{number}")]);
        self.nodes[number] = Some(BenchDaemon::start(&mut command, "registered")?.0);
        Ok(())
    }

    /// Kills a node as a power cut does: its daemon and its starters at once; the ranks die with those.
    /// Returns whether there was a starter.
    pub fn kill_node(&mut self, number: usize) -> Result<bool, BenchError> {
        let starters = self.starters(&self.dir.path().join(format!("n{number}")))?;
        self.nodes[number] = None;
        for pid in &starters {
            let _ = nix::sys::signal::kill(Pid::from_raw(*pid), nix::sys::signal::Signal::SIGKILL);
        }
        Ok(!starters.is_empty())
    }

    /// The pids of a node's dcd and of its starters.
    pub fn node_processes(&self, number: usize) -> Result<(i32, Vec<i32>), BenchError> {
        let dcd = self.nodes[number].as_ref().map_or(0, |it| it.child.id() as i32);
        Ok((dcd, self.starters(&self.dir.path().join(format!("n{number}")))?))
    }

    /// The node whose starter is the parent of this rank.
    pub fn node_of(&self, rank: i32) -> Result<Option<usize>, BenchError> {
        let stat = fs::read_to_string(format!("/proc/{rank}/stat")).unwrap_or_default();
        let parent = stat.rsplit(')').next().and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok());
        let Some(parent) = parent else { return Ok(None) };
        for number in 0..self.nodes.len() {
            if self.starters(&self.dir.path().join(format!("n{number}")))?.contains(&parent) {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    /// Starters whose job directory is below this one.
    fn starters(&self, below: &Path) -> Result<Vec<i32>, BenchError> {
        let proc = Path::new("/proc");
        let failed = || BenchError::io("read", proc);
        let mut found = Vec::new();
        for entry in fs::read_dir(proc).map_err(failed())? {
            let entry = entry.map_err(failed())?;
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            let words = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let mut words = words.split(|byte| *byte == 0);
            let is_starter = words.next().is_some_and(|program| program.ends_with(b"dc-starter"));
            let prefix = below.as_os_str().as_encoded_bytes();
            if is_starter && words.any(|word| word.starts_with(prefix)) {
                found.push(pid);
            }
        }
        Ok(found)
    }
}

impl Drop for BenchCluster {
    fn drop(&mut self) {
        self.scheduler = None;
        for number in 0..self.nodes.len() {
            let _ = self.kill_node(number);
        }
    }
}
