//! dcsched and dcd are killed at every system call of a scripted session, and restarted: the start, a node's
//! registration, jobs that are submitted, run, merged, fail and are cancelled, the shutdown. No other part
//! may be affected: each command succeeds, each subtask is computed once, no rank is disturbed, every end is
//! recorded, and no process is left.
//!
//! A usual test run takes only every `DC_EVERY`-th (211) call, beginning at a random one; `make trust` takes
//! all.

use dc_integration::cluster::{field, rows};
use dc_integration::strace::{self, SyscallFault, SyscallSweep};
use dc_integration::wait::within;
use dc_integration::{DEADLINE, FinishedCommand, TestDir, built_path, process, until};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::process::Child;

const SYSCALL_STRIDE: u64 = 211;
const SUBTASKS: usize = 4;

const CONFIG: &str = r#"
[cluster]
name = "test"
[scheduler]
lease = "20s"
[node]
retry_max = "200ms"
[[nodes]]
name = "n1"
topology = "synthetic:numa:1 core:4 pu:1"
"#;

/// A daemon that is restarted when it was killed.
struct SupervisedDaemon<'a> {
    test_dir: &'a TestDir,
    program: &'a str,
    words: &'a str,
    child: Child,
    kills: usize,
}

impl<'a> SupervisedDaemon<'a> {
    /// Starts the daemon, under strace with these arguments unless they are empty.
    fn start(test_dir: &'a TestDir, program: &'a str, words: &'a str, strace: &[String]) -> Self {
        Self { test_dir, program, words, child: spawn(test_dir, program, words, strace), kills: 0 }
    }

    /// Restarts the daemon if it was killed, as a service manager does. Any other exit fails the test, unless the lock
    /// was in use: a child of the killed daemon holds it until its exec.
    fn restart_if_killed(&mut self) {
        let Some(status) = self.child.try_wait().unwrap() else { return };
        let is_held = status.code() == Some(125)
            && self.kills > 0
            && daemon_logs(self.test_dir).contains("is in use by");
        assert!(
            status.code().is_none() || is_held,
            "{} has ended with {status}\n{}",
            self.program,
            daemon_logs(self.test_dir)
        );
        self.child = spawn(self.test_dir, self.program, self.words, &[]);
        self.kills += 1;
    }

    /// Whether the daemon responds. A dcsched that is shutting down has no nodes, so none are required.
    fn is_responding(&self) -> bool {
        if self.program == "dcd" { is_up(self.test_dir) } else { nodes(self.test_dir).code() == 0 }
    }

    /// Stops the daemon with SIGTERM. If it is killed meanwhile, restarts it and tries again.
    fn stop(&mut self) {
        loop {
            process::signal(self.child.id() as i32, Signal::SIGTERM);
            let status = until("the end of a daemon", || self.child.try_wait().unwrap());
            if status.code() == Some(0) {
                return;
            }
            let kills = self.kills;
            self.restart_if_killed();
            assert!(self.kills > kills);
            // The daemon handles SIGTERM only once it is running.
            until("a daemon", || self.is_responding().then_some(()));
        }
    }
}

impl Drop for SupervisedDaemon<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn(test_dir: &TestDir, program: &str, words: &str, strace: &[String]) -> Child {
    let ask = match strace {
        [] => test_dir.command(built_path(program)),
        strace => strace::ask(test_dir, strace, &built_path(program)),
    };
    let log =
        File::options().create(true).append(true).open(test_dir.path(format!("{program}.log"))).unwrap();
    let mut ask = ask.args(words).env("DC_CONFIG", test_dir.path("dc.toml"));
    ask.command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
}

fn daemon_logs(test_dir: &TestDir) -> String {
    let log = |name| fs::read_to_string(test_dir.path(name)).unwrap_or_default();
    format!("--- dcsched\n{}--- dcd\n{}---", log("dcsched.log"), log("dcd.log"))
}

fn nodes(test_dir: &TestDir) -> FinishedCommand {
    test_dir.command(built_path("dcinfo")).env("DC_CONFIG", test_dir.path("dc.toml")).args("-h -t up").run()
}

/// Whether dcsched is running, and knows the node.
fn is_up(test_dir: &TestDir) -> bool {
    let nodes = nodes(test_dir);
    nodes.code() == 0 && nodes.stdout_text().contains("n1")
}

/// Runs the user's commands of the session, whose outcome must always be the same.
fn run_user_commands(test_dir: &TestDir) {
    let ask = |program: &str, words: &str| {
        test_dir.command(built_path(program)).env("DC_CONFIG", test_dir.path("dc.toml")).args(words)
    };
    until("the node", || is_up(test_dir).then_some(()));
    let kernel = "echo start $DC_SUBTASK $DC_ATTEMPT >>$NOTES; sleep 0.02
                  echo end $DC_SUBTASK $DC_ATTEMPT >>$NOTES; echo of $DC_SUBTASK";
    let merged = ask("dcrun", "-n 2 -J merged --subtasks list --result stdout --merge concat:out");
    let merged = merged.shell_kernel(kernel).start();
    let fails = ask("dcrun", "--detach -o none -n 1 -J fails")
        .shell_kernel("exit 7")
        .run()
        .assert_status(0)
        .stdout_text();
    let sleeps =
        ask("dcrun", "--detach -o none -n 1 -J sleeps sleep 1000").run().assert_status(0).stdout_text();
    until("a cancel that is taken", || {
        let done = ask("dccancel", sleeps.trim()).run();
        (done.code() == 0 || done.stderr_text().contains("has ended already, with status 143")).then_some(())
    });
    let _ = merged.finish().assert_status(0);
    let wanted = [("merged", "1", "0"), ("fails", fails.trim(), "7"), ("sleeps", sleeps.trim(), "143")];
    let wanted = wanted.map(|(name, id, status)| [name, id, status].map(str::to_owned));
    until(&format!("all to end as {wanted:?}"), || {
        let listed = ask("dcqueue", "--all --json").run();
        let jobs = if listed.code() == 0 { rows(&listed.stdout_text(), "jobs") } else { return None };
        let jobs: Vec<_> =
            jobs.iter().map(|job| ["name", "id", "status"].map(|name| field(job, name))).collect();
        assert!(jobs.len() <= wanted.len(), "{jobs:?}");
        wanted
            .iter()
            .all(|job| jobs.iter().any(|listed| listed[0] == job[0] && listed[2] == job[2]))
            .then_some(())
    });
}

/// Runs the session, with one daemon under strace at first; returns whether that was killed.
fn run_session(victim: &str, words: &[String], what: &str) -> bool {
    let test_dir = TestDir::new();
    let config = test_dir.write("dc.toml", CONFIG);
    test_dir.write("list", (0..SUBTASKS).map(|i| format!("s{i} 1\n")).collect::<String>());
    let _ =
        test_dir.command(built_path("dcsched")).env("DC_CONFIG", &config).args("init").run().assert_status(0);
    let traced = |program: &str| if program == victim { words } else { &[] };
    let mut dcsched = SupervisedDaemon::start(&test_dir, "dcsched", "run", traced("dcsched"));
    let mut dcd = SupervisedDaemon::start(&test_dir, "dcd", "run --name n1", traced("dcd"));
    std::thread::scope(|scope| {
        let script = scope.spawn(|| run_user_commands(&test_dir));
        while !script.is_finished() {
            dcsched.restart_if_killed();
            dcd.restart_if_killed();
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        assert!(script.join().is_ok(), "{what}\n{}", daemon_logs(&test_dir));
    });
    let merged: String = (0..SUBTASKS).map(|subtask| format!("of {subtask}\n")).collect();
    assert_eq!(fs::read_to_string(test_dir.path("out")).unwrap(), merged);
    let noted = |word: &str| {
        let mut lines: Vec<_> = test_dir.logged(word).into_iter().map(|line| line[1..].join(" ")).collect();
        lines.sort();
        lines
    };
    let (started, ended) = (noted("start"), noted("end"));
    assert!(started == ended && ended.len() == SUBTASKS, "{started:?} {ended:?}\n{}", daemon_logs(&test_dir));
    let is_clean = within(DEADLINE, || {
        // The kill may come while the ended jobs are closed, which takes both daemons.
        dcsched.restart_if_killed();
        dcd.restart_if_killed();
        let alive = test_dir.live_processes();
        alive.iter().all(|one| ["dcsched", "dcd", "strace"].contains(&one.name.as_str())).then_some(())
    });
    assert!(
        is_clean.is_some(),
        "{what}: processes are left: {:?}\n{}",
        test_dir.live_processes(),
        daemon_logs(&test_dir)
    );
    dcd.stop();
    dcsched.stop();
    test_dir.assert_no_processes();
    dcsched.kills + dcd.kills > 0
}

fn sweep_kills(victim: &str) {
    if !strace::is_available(&TestDir::new()) {
        return;
    }
    let name = format!("{victim} of a cluster killed");
    let each = SyscallSweep { name: &name, fault: SyscallFault::Kill, calls: "", every: SYSCALL_STRIDE };
    each.run(|words, what| run_session(victim, words, what));
}

#[test]
fn cluster_survives_dcsched_kill_at_any_syscall() {
    sweep_kills("dcsched");
}

#[test]
fn cluster_survives_dcd_kill_at_any_syscall() {
    sweep_kills("dcd");
}
