//! At random moments a random process of the ranks, starter and dcrun is killed, until the job is done: the
//! digest is that of an undisturbed run, and no more steps are repeated than the checkpoint interval allows.
//! Prints its seed.

use dc_integration::command::RunningCommand;
use dc_integration::random::TestRng;
use dc_integration::{TestDir, linked_fixture, process, wait};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

const SUBTASKS: u64 = 8;
const KILLS: usize = 20;

fn sum(subtask: u64) -> u64 {
    (1..=20).map(|step| step * step * (subtask + 1)).sum()
}

enum KillVictim {
    Rank,
    Starter,
    Dcrun,
}

fn kill_one(test_dir: &TestDir, run: RunningCommand, random: &mut TestRng) -> Option<RunningCommand> {
    let victim = match random.below(6) {
        0 => KillVictim::Dcrun,
        1 => KillVictim::Starter,
        _ => KillVictim::Rank,
    };
    let starter = process::children(run.pid()).into_iter().find(|child| child.name == "dc-starter");
    let Some(starter) = starter else { return Some(run) };
    match victim {
        KillVictim::Rank => {
            let ranks: Vec<_> =
                process::children(starter.pid).into_iter().filter(|rank| rank.name == "counter").collect();
            if let Some(rank) = ranks.get(random.below(ranks.len().max(1) as u64) as usize) {
                eprintln!("killing rank {}", rank.pid);
                process::signal(rank.pid, Signal::SIGKILL);
            }
            Some(run)
        }
        KillVictim::Starter => {
            eprintln!("killing the starter {}", starter.pid);
            process::signal(starter.pid, Signal::SIGKILL);
            Some(run)
        }
        KillVictim::Dcrun => {
            eprintln!("killing dcrun {}", run.pid());
            run.kill();
            test_dir.assert_no_processes();
            None
        }
    }
}

#[test]
fn random_kills_do_not_change_the_digest() {
    let mut random = TestRng::for_test("random_kills");
    let test_dir = TestDir::new();
    test_dir.write("list", (0..SUBTASKS).map(|i| format!("s{i} {}\n", 50 + i)).collect::<String>());
    let first = || {
        let options = "-n 2 --oversubscribe --restarts 100 --subtasks list --spool job --merge concat:out";
        test_dir.dcrun(options).env("STEP_US", "10000").arg(linked_fixture("counter")).start()
    };
    let mut run = first();
    let (mut kills, mut whole_runs) = (0, 1);
    while kills < KILLS {
        // Waits for the next kill: after some more steps, unless the job ends before.
        let steps = test_dir.logged("step").len() + 1 + random.below(8) as usize;
        let more = wait::within(Duration::from_secs(20), || {
            let ended = !process::is_alive(run.pid());
            (ended || test_dir.logged("step").len() >= steps).then_some(!ended)
        });
        match more {
            Some(true) => {}
            Some(false) => break,
            None => panic!("no step for long\n{}", run.diagnostics()),
        }
        kills += 1;
        run = match kill_one(&test_dir, run, &mut random) {
            Some(run) => run,
            None if test_dir.path("job/job").exists() => test_dir.dcrun("--resume job").start(),
            None => {
                // A dcrun that is killed after it has merged and removed its job leaves nothing to resume.
                whole_runs += usize::from(fs::remove_file(test_dir.path("out")).is_ok());
                first()
            }
        };
    }
    let done = run.finish().assert_status(0);
    let expected: Vec<u8> = (0..SUBTASKS).flat_map(|i| sum(i).to_le_bytes()).collect();
    assert_eq!(fs::read(test_dir.path("out")).unwrap(), expected, "{done}");
    assert!(!test_dir.path("job").exists());
    test_dir.assert_no_processes();
    println!("trust: killed at a random moment, the digest equal: {kills} kills, seed {}", random.seed());
    // A checkpoint after every second step: a kill costs at most two steps of each of the two ranks.
    let mut counts = BTreeMap::<String, usize>::new();
    for line in test_dir.logged("step") {
        *counts.entry(line[1].clone()).or_default() += 1;
    }
    let twice = test_dir.logged("step").len() - whole_runs * 20 * SUBTASKS as usize;
    assert!(twice <= kills * 2 * 2 + 20, "{twice} steps were computed again after {kills} kills: {counts:?}");
}
