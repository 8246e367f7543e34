//! A dcsched and its dcds as processes of one user on this host, without a network.

use crate::wait::within;
use crate::{DEADLINE, built_path, until};
use nix::unistd::Pid;
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use tempfile::TempDir;

/// A single-user cluster whose daemons all run on this host, without a network.
pub struct OneHostCluster {
    dir: TempDir,
    daemons: Vec<(String, Child)>,
    /// Variables for all commands and daemons that are started later.
    pub env: Vec<(&'static str, PathBuf)>,
}

impl OneHostCluster {
    pub fn start() -> Self {
        let mut cluster = Self::without_nodes();
        for name in ["n1", "n2"] {
            cluster.spawn("dcd", &["--name", name]);
        }
        until("two nodes", || (cluster.json_rows("dcinfo", &["-t", "up"], "nodes").len() == 2).then_some(()));
        cluster
    }

    pub fn without_nodes() -> Self {
        let dir = tempfile::Builder::new().prefix("dc-test-").tempdir().unwrap();
        let mut cluster = Self { dir, daemons: Vec::new(), env: Vec::new() };
        // Ranks must outlive a restart of dcsched, which takes many seconds on a busy machine.
        cluster.configure("lease = \"60s\"");
        cluster.start_dcsched();
        cluster
    }

    /// Starts dcsched, and waits until it answers.
    pub fn start_dcsched(&mut self) {
        self.spawn("dcsched", &[]);
        until("dcsched's answer", || self.run("dcctl", &["ping"]).status.success().then_some(()));
    }

    /// Kills dcsched; nodes and ranks continue.
    pub fn kill_dcsched(&mut self) {
        self.kill("dcsched");
    }

    /// Kills the first daemon of this program.
    pub fn kill(&mut self, program: &str) {
        let at = self.daemons.iter().position(|(name, _)| name == program).unwrap();
        let (_, mut daemon) = self.daemons.remove(at);
        daemon.kill().unwrap();
        daemon.wait().unwrap();
    }

    /// Writes dc.toml, with these lines in `[scheduler]`.
    pub fn configure(&self, scheduler: &str) {
        let dir = self.dir.path().display();
        let text = format!(
            "[scheduler]\nstate = \"{dir}/scheduler\"\nsocket = \"{dir}/socket\"\n{scheduler}\n\
             [node]\nstate = \"{dir}/node-%n\"\ntopology = \"synthetic:package:1 core:2 pu:1\"\n"
        );
        fs::write(self.path("dc.toml"), text).unwrap();
    }

    /// Returns the path of a file in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Builds a command that uses this cluster's configuration and runs in its directory.
    pub fn command(&self, name: &str, args: &[&str]) -> Command {
        let mut command = Command::new(built_path(name));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DC_")) {
            command.env_remove(name);
        }
        command.args(args).current_dir(self.dir.path()).stdin(Stdio::null());
        command.envs(self.env.iter().cloned());
        command.env("DC_CONFIG", self.path("dc.toml")).env("XDG_STATE_HOME", self.path("state"));
        command
    }

    pub fn spawn(&mut self, name: &str, args: &[&str]) {
        let log = fs::File::create(self.path(&format!("{name}{}.log", args.concat()))).unwrap();
        let daemon = self.command(name, args).stderr(log).spawn().unwrap();
        self.daemons.push((name.to_owned(), daemon));
    }

    /// Runs a command to completion.
    pub fn run(&self, name: &str, args: &[&str]) -> Output {
        self.command(name, args).output().unwrap()
    }

    /// Runs a command, and returns its exit status, standard output and standard error.
    pub fn run_captured(&self, name: &str, args: &[&str]) -> (i32, String, String) {
        let Output { status, stdout, stderr } = self.run(name, args);
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (status.code().unwrap(), text(stdout), text(stderr))
    }

    /// Runs a command with `--json`, and returns the rows of its list `what`.
    pub fn json_rows(&self, name: &str, args: &[&str], what: &str) -> Vec<Value> {
        let (status, out, err) = self.run_captured(name, &[args, &["--json"]].concat());
        assert_eq!((status, err.as_str()), (0, ""), "{name} {args:?}: {out}");
        let document: Value = serde_json::from_str(&out).unwrap();
        assert_eq!(document["v"], 1);
        document[what].as_array().unwrap().clone()
    }

    /// Starts a job of `count` subtasks, and returns its dcrun and job id. The ranks exit once the file `go` exists.
    pub fn start_job(&self, name: &str, count: u32) -> (Child, String) {
        let list: String = (1..=count).map(|n| format!("s{n} {}\n", n * 100)).collect();
        fs::write(self.path("subtasks"), list).unwrap();
        let kernel = "while [ ! -e go ]; do sleep 0.05; done";
        let args =
            ["-n", "2", "--restarts=3", "-J", name, "--subtasks", "subtasks", "--", "sh", "-c", kernel];
        let log = fs::File::create(self.path(name)).unwrap();
        let child = self.command("dcrun", &args).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let id = until("the job", || {
            let rows = self.json_rows("dcqueue", &["-a", "-n", name], "jobs");
            rows.first().map(|row| row["id"].to_string())
        });
        (child, id)
    }

    /// Waits until two ranks of a job are computing, and returns their subtasks.
    pub fn wait_for_two_ranks(&self, id: &str) -> Vec<Value> {
        until("two ranks", || {
            let rows = self.json_rows("dcqueue", &["-s", id, "-t", "computing"], "subtasks");
            (rows.len() == 2).then_some(rows)
        })
    }

    pub fn dcsched_log(&self) -> String {
        fs::read_to_string(self.path("dcsched.log")).unwrap()
    }

    pub fn pids(&self) -> Vec<Pid> {
        self.daemons.iter().map(|(_, daemon)| Pid::from_raw(daemon.id() as i32)).collect()
    }
}

impl Drop for OneHostCluster {
    fn drop(&mut self) {
        // Ends the ranks of all jobs.
        let _ = fs::write(self.path("go"), "");
        let _ = self.run("dccancel", &["--me"]);
        let is_idle = || {
            let nodes = self.run("dcinfo", &["-h", "-o", "ranks"]).stdout;
            String::from_utf8_lossy(&nodes).split_whitespace().all(|ranks| ranks == "0").then_some(())
        };
        within(DEADLINE, is_idle);
        for (_, daemon) in &mut self.daemons {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        if std::thread::panicking() {
            eprintln!("{}", self.dcsched_log());
        }
    }
}
