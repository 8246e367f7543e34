//! dcsched and dcd are killed at every system call of a scripted session, and restarted: the start, a node's
//! registration, jobs that are submitted, run, merged, fail and are cancelled, the shutdown. No other part
//! may be affected: each command succeeds, each subtask is computed once, no rank is disturbed, every end is
//! recorded, and no process is left.
//!
//! A usual test run takes only every `DC_EVERY`-th (211) call, beginning at a random one; `make trust` takes
//! all.

use dc_integration::cluster::{field, rows};
use dc_integration::strace::{self, Each, Inject};
use dc_integration::wait::within;
use dc_integration::{DEADLINE, Finished, Scratch, built, process, until};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::process::Child;

const EVERY: u64 = 211;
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
struct Daemon<'a> {
    place: &'a Scratch,
    program: &'a str,
    words: &'a str,
    child: Child,
    kills: usize,
}

impl<'a> Daemon<'a> {
    /// Starts the daemon, under strace with these arguments unless they are empty.
    fn start(place: &'a Scratch, program: &'a str, words: &'a str, strace: &[String]) -> Self {
        Self { place, program, words, child: spawn(place, program, words, strace), kills: 0 }
    }

    /// Restarts the daemon if it was killed, as a service manager does. Any other exit fails the test, unless the lock
    /// was in use: a child of the killed daemon holds it until its exec.
    fn keep(&mut self) {
        let Some(status) = self.child.try_wait().unwrap() else { return };
        let is_held =
            status.code() == Some(125) && self.kills > 0 && said(self.place).contains("is in use by");
        assert!(
            status.code().is_none() || is_held,
            "{} has ended with {status}\n{}",
            self.program,
            said(self.place)
        );
        self.child = spawn(self.place, self.program, self.words, &[]);
        self.kills += 1;
    }

    /// Whether the daemon responds. A dcsched that is shutting down has no nodes, so none are required.
    fn is_there(&self) -> bool {
        if self.program == "dcd" { is_up(self.place) } else { nodes(self.place).code() == 0 }
    }

    /// Stops the daemon with SIGTERM. If it is killed meanwhile, restarts it and tries again.
    fn end(&mut self) {
        loop {
            process::signal(self.child.id() as i32, Signal::SIGTERM);
            let status = until("the end of a daemon", || self.child.try_wait().unwrap());
            if status.code() == Some(0) {
                return;
            }
            let kills = self.kills;
            self.keep();
            assert!(self.kills > kills);
            // The daemon handles SIGTERM only once it is running.
            until("a daemon", || self.is_there().then_some(()));
        }
    }
}

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn(place: &Scratch, program: &str, words: &str, strace: &[String]) -> Child {
    let ask = match strace {
        [] => place.ask(built(program)),
        strace => strace::ask(place, strace, &built(program)),
    };
    let log = File::options().create(true).append(true).open(place.path(format!("{program}.log"))).unwrap();
    let mut ask = ask.words(words).env("DC_CONFIG", place.path("dc.toml"));
    ask.command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
}

fn said(place: &Scratch) -> String {
    let log = |name| fs::read_to_string(place.path(name)).unwrap_or_default();
    format!("--- dcsched\n{}--- dcd\n{}---", log("dcsched.log"), log("dcd.log"))
}

fn nodes(place: &Scratch) -> Finished {
    place.ask(built("dcinfo")).env("DC_CONFIG", place.path("dc.toml")).words("-h -t up").run()
}

/// Whether dcsched is running, and knows the node.
fn is_up(place: &Scratch) -> bool {
    let nodes = nodes(place);
    nodes.code() == 0 && nodes.out().contains("n1")
}

/// Runs the user's commands of the session, whose outcome must always be the same.
fn script(place: &Scratch) {
    let ask = |program: &str, words: &str| {
        place.ask(built(program)).env("DC_CONFIG", place.path("dc.toml")).words(words)
    };
    until("the node", || is_up(place).then_some(()));
    let kernel = "echo start $DC_SUBTASK $DC_ATTEMPT >>$NOTES; sleep 0.02
                  echo end $DC_SUBTASK $DC_ATTEMPT >>$NOTES; echo of $DC_SUBTASK";
    let merged = ask("dcrun", "-n 2 -J merged --subtasks list --result stdout --merge concat:out");
    let merged = merged.script(kernel).start();
    let fails = ask("dcrun", "--detach -o none -n 1 -J fails").script("exit 7").run().ends_with(0).out();
    let sleeps = ask("dcrun", "--detach -o none -n 1 -J sleeps sleep 1000").run().ends_with(0).out();
    until("a cancel that is taken", || {
        let done = ask("dccancel", sleeps.trim()).run();
        (done.code() == 0 || done.err().contains("has ended already, with status 143")).then_some(())
    });
    let _ = merged.finish().ends_with(0);
    let wanted = [("merged", "1", "0"), ("fails", fails.trim(), "7"), ("sleeps", sleeps.trim(), "143")];
    let wanted = wanted.map(|(name, id, status)| [name, id, status].map(str::to_owned));
    until(&format!("all to end as {wanted:?}"), || {
        let listed = ask("dcqueue", "--all --json").run();
        let jobs = if listed.code() == 0 { rows(&listed.out(), "jobs") } else { return None };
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
fn session(victim: &str, words: &[String], what: &str) -> bool {
    let place = Scratch::new();
    let config = place.write("dc.toml", CONFIG);
    place.write("list", (0..SUBTASKS).map(|i| format!("s{i} 1\n")).collect::<String>());
    let _ = place.ask(built("dcsched")).env("DC_CONFIG", &config).words("init").run().ends_with(0);
    let traced = |program: &str| if program == victim { words } else { &[] };
    let mut dcsched = Daemon::start(&place, "dcsched", "run", traced("dcsched"));
    let mut dcd = Daemon::start(&place, "dcd", "run --name n1", traced("dcd"));
    std::thread::scope(|scope| {
        let script = scope.spawn(|| script(&place));
        while !script.is_finished() {
            dcsched.keep();
            dcd.keep();
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        assert!(script.join().is_ok(), "{what}\n{}", said(&place));
    });
    let merged: String = (0..SUBTASKS).map(|subtask| format!("of {subtask}\n")).collect();
    assert_eq!(fs::read_to_string(place.path("out")).unwrap(), merged);
    let noted = |word: &str| {
        let mut lines: Vec<_> = place.noted(word).into_iter().map(|line| line[1..].join(" ")).collect();
        lines.sort();
        lines
    };
    let (started, ended) = (noted("start"), noted("end"));
    assert!(started == ended && ended.len() == SUBTASKS, "{started:?} {ended:?}\n{}", said(&place));
    let is_clean = within(DEADLINE, || {
        // The kill may come while the ended jobs are closed, which takes both daemons.
        dcsched.keep();
        dcd.keep();
        let alive = place.alive();
        alive.iter().all(|one| ["dcsched", "dcd", "strace"].contains(&one.name.as_str())).then_some(())
    });
    assert!(is_clean.is_some(), "{what}: processes are left: {:?}\n{}", place.alive(), said(&place));
    dcd.end();
    dcsched.end();
    place.nothing_runs();
    dcsched.kills + dcd.kills > 0
}

fn is_killed_at_every_call(victim: &str) {
    if !strace::is_there(&Scratch::new()) {
        return;
    }
    let name = format!("{victim} of a cluster killed");
    let each = Each { name: &name, inject: Inject::Kill, calls: "", every: EVERY };
    each.run(|words, what| session(victim, words, what));
}

#[test]
fn dcsched_is_killed_at_every_call() {
    is_killed_at_every_call("dcsched");
}

#[test]
fn dcd_is_killed_at_every_call() {
    is_killed_at_every_call("dcd");
}
