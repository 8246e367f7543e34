//! Scripts that end while their node's dcd is stopped, so that every stop request comes too late for them.

use super::one_host::OneHostPreemptionSite;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::path::Path;

/// Resumes a stopped dcd on drop, also after a panic.
struct StoppedDaemon(Pid);

impl Drop for StoppedDaemon {
    fn drop(&mut self) {
        let _ = kill(self.0, Signal::SIGCONT);
    }
}

struct LateStopCase {
    options: &'static str,
    /// The rest of the script's first run; a later run does nothing.
    script: &'static str,
    /// The command that stops job J; none in a queue that is preempted.
    stop: &'static str,
    /// State, preemptions and restarts.
    accounting: &'static str,
}

const fn case(
    options: &'static str,
    script: &'static str,
    stop: &'static str,
    accounting: &'static str,
) -> LateStopCase {
    LateStopCase { options, script, stop, accounting }
}

/// Scripts that end before they are stopped.
const FINISHED: &[LateStopCase] = &[
    case("", "true", "", "completed|0|0"),
    case("", "exit 3", "", "failed|0|0"),
    case("--no-requeue", "true", "", "completed|0|0"),
    case("-a 1", "true", "", "completed|0|0"),
    case("-a 1 --no-requeue", "true", "", "completed|0|0"),
    case("-p safe -t 60", "true", "dcctl update J time=0:01", "completed|0|0"),
    case("-p safe -t 60", "exit 3", "dcctl update J time=0:01", "failed|0|0"),
    case("-p safe", "exit 3", "dcctl requeue J", "failed|0|0"),
    case("-p safe", "true", "dccancel J", "completed|0|0"),
    case("-p safe -a 1", "true", "dccancel J", "completed|0|0"),
    case("-p safe -a 1", "exit 3", "dccancel J_1", "failed|0|0"),
    case("-p safe -a 1", "exit 3", "dcctl requeue J_1", "failed|0|0"),
    // These scripts stop themselves.
    case("-p safe", "dccancel $DC_JOB_ID", "", "cancelled|0|0"),
    case("-p safe", "dcctl requeue $DC_JOB_ID", "", "completed|0|1"),
    case("-p safe -a 1", "dccancel ${DC_JOB_ID}_1", "", "cancelled|0|0"),
];

/// Scripts that exit with 0 after the stop has killed one of their steps, and before their own signal.
const CUT_SHORT: &[LateStopCase] = &[
    case("-N 2", "srun -N 1 -n 1 -w n2 sh -c 'echo >>steps; exec sleep 999'; true", "", "completed|1|1"),
    case(
        "-N 2 --no-requeue",
        "until [ -e stopped ]; do sleep 0.1; done; srun true; true",
        "",
        "preempted|1|0",
    ),
    case(
        "-p safe -N 2 -t 60",
        "srun -N 1 -n 1 -w n2 sh -c 'echo >>steps; exec sleep 999'; true",
        "dcctl update J time=0:01",
        "timeout|0|0",
    ),
];

fn check_late_stops(is_restarted: bool) {
    let cases: Vec<_> = FINISHED.iter().chain(CUT_SHORT).collect();
    let mut site = OneHostPreemptionSite::start(2, cases.len(), "");
    let submit = |(at, case): (usize, &&LateStopCase)| {
        let script = format!(
            "echo $$ >>runs-{at}; [ $(wc -l <runs-{at}) = 1 ] || exit 0\nuntil [ -e go ]; do sleep 0.1; done\n{}",
            case.script
        );
        let nodes = if case.options.contains("-N 2") { "n1,n2" } else { "n1" };
        site.submit(&format!("-w {nodes} {}", case.options), &script)
    };
    let jobs: Vec<_> = cases.iter().enumerate().map(submit).collect();
    let after = site.submit(&format!("-p safe -w n2 -d afterok:{}:{}", jobs[2], jobs[8]), "true");
    let runs = |site: &OneHostPreemptionSite, at: usize| site.lines(&format!("runs-{at}"));
    let has_ended =
        |site: &OneHostPreemptionSite, at: usize| !Path::new("/proc").join(&runs(site, at)[0]).exists();
    site.wait_for("all starts", || (0..jobs.len()).all(|at| runs(&site, at).len() == 1));

    let dcd = StoppedDaemon(site.0.pids()[1]);
    kill(dcd.0, Signal::SIGSTOP).unwrap();
    site.touch("go");
    site.wait_for("the first ends", || (0..FINISHED.len()).all(|at| has_ended(&site, at)));
    site.wait_for("the steps", || site.lines("steps").len() == 2);
    let is_victim = |case: &LateStopCase| !case.options.contains("safe");
    let cores = cases.iter().filter(|case| is_victim(case)).count();
    let urgent = site.submit(&format!("-p urgent -w n1 -c {cores}"), "true");
    for (case, job) in cases.iter().zip(&jobs) {
        if !case.stop.is_empty() {
            site.run_line(&case.stop.replace('J', job));
        }
        if case.stop.contains("time=") {
            site.wait_for("the time limit", || {
                site.run_line(&format!("dcqueue -h -j {job} -o state")) == "stopping"
            });
        }
    }
    site.wait_for("the preemption", || {
        site.run_line(&format!("dcctl explain {urgent}")).contains("there to stop")
    });
    site.touch("stopped");
    site.wait_for("all ends", || (0..jobs.len()).all(|at| has_ended(&site, at)));
    if is_restarted {
        site.0.kill_dcsched();
        site.0.start_dcsched();
    }
    drop(dcd);

    for (at, (case, job)) in cases.iter().zip(&jobs).enumerate() {
        let (what, books) =
            ((case.options, case.script, case.stop), site.accounting(job, "state,preemptions,restarts"));
        assert!(!books.is_empty() && books.lines().all(|line| line == case.accounting), "{what:?}: {books}");
        assert_eq!(runs(&site, at).len(), if case.accounting.ends_with('1') { 2 } else { 1 }, "{what:?}");
    }
    assert_eq!(site.lines(&format!("dc-{}.out", jobs[0])), [""; 0], "no line says that it was preempted");
    assert_eq!([&after, &urgent].map(|job| site.accounting(job, "state")), ["completed"; 2]);
}

#[test]
fn a_script_that_ended_before_any_signal_keeps_its_status() {
    check_late_stops(false);
}

#[test]
fn a_restarted_scheduler_knows_which_scripts_ended_before_any_signal() {
    check_late_stops(true);
}

#[test]
fn stop_reaches_script_leftovers_only_if_they_are_busy() {
    let mut site = OneHostPreemptionSite::start(1, 2, "");
    site.0.env.push(("DC_GRACE", "100".into()));
    for (name, left, state) in [
        ("monitor", "while sleep 0.9; do :; done", "completed"),
        ("worker", "while :; do :; done", "cancelled"),
    ] {
        let job = site.submit("", &format!("({left}) & echo $$ >{name}"));
        site.wait_for("the script's end", || {
            site.lines(name).first().is_some_and(|pid| !Path::new("/proc").join(pid).exists())
        });
        site.run_line(&format!("dccancel {job}"));
        assert_eq!(site.accounting(&job, "state"), state);
    }
}
