//! A benchmark, not a test of correctness: launches per second, beside posix_spawn in the same run.
//! `cargo test --release -p dcd --test starter -- --ignored --nocapture rate::`

use crate::harness::{StarterHarness, shell_launch};
use dc_model::wire::{AttemptLaunch, EndReport, FromStarter, ToStarter};
use dc_model::{Outcome, SubtaskId};
use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, posix_spawn};
use std::time::Instant;

const LAUNCHES: u32 = 6000;
const IN_FLIGHT: u32 = 16;

#[test]
#[ignore = "measures, and judges nothing"]
fn measure_launches_per_second() {
    for _ in 0..3 {
        let floor = posix_spawn_rate();
        let starter = starter_rate();
        println!("posix_spawn {floor:.0}/s, starter {starter:.0}/s, ratio {:.2}", starter / floor);
    }
}

#[test]
#[ignore = "measures, and judges nothing"]
fn measure_single_launch_latency() {
    let mut best = [std::time::Duration::MAX; 3];
    for _ in 0..200 {
        let start = Instant::now();
        let mut job = StarterHarness::with(|hello| {
            hello.program = b"/bin/true".to_vec();
            hello.argv = vec![b"true".to_vec()];
        });
        let ready = start.elapsed();
        job.launch(AttemptLaunch { args: Vec::new(), ..shell_launch(0, "") });
        job.wait_for_end(0);
        let ended = start.elapsed();
        // The last frames of both streams.
        assert!(job.frame().is_some() && job.frame().is_some());
        job.bye();
        for (best, now) in best.iter_mut().zip([ready, ended, start.elapsed()]) {
            *best = now.min(*best);
        }
    }
    println!("best of 200: ready {:?}, rank ended {:?}, starter ended {:?}", best[0], best[1], best[2]);
}

fn posix_spawn_rate() -> f64 {
    let start = Instant::now();
    let (mut launched, mut ended) = (0, 0);
    let env = [c"PATH=/bin"; 1];
    while ended < LAUNCHES {
        while launched < LAUNCHES && launched - ended < IN_FLIGHT {
            let actions = PosixSpawnFileActions::init().unwrap();
            let attributes = PosixSpawnAttr::init().unwrap();
            posix_spawn(c"/bin/true", &actions, &attributes, &[c"true"], &env).unwrap();
            launched += 1;
        }
        nix::sys::wait::wait().unwrap();
        ended += 1;
    }
    f64::from(LAUNCHES) / start.elapsed().as_secs_f64()
}

fn starter_rate() -> f64 {
    let mut job = StarterHarness::with(|hello| {
        hello.program = b"/bin/true".to_vec();
        hello.argv = vec![b"true".to_vec()];
    });
    let mut output = job.starter.output.try_clone().unwrap();
    let reader = std::thread::spawn(move || std::io::copy(&mut output, &mut std::io::sink()));
    let launch = |i: u32| {
        let launch =
            AttemptLaunch { subtask: SubtaskId(i), args: Vec::new(), ..shell_launch(i % IN_FLIGHT, "") };
        ToStarter::Launch(Box::new(launch))
    };
    let start = Instant::now();
    (0..IN_FLIGHT).for_each(|i| job.send(&launch(i)));
    let (mut launched, mut ended) = (IN_FLIGHT, 0);
    while ended < LAUNCHES {
        if let FromStarter::Ended(EndReport { outcome, .. }) = job.message() {
            assert_eq!(outcome, Outcome::Exited(0));
            ended += 1;
            if launched < LAUNCHES {
                job.send(&launch(launched));
                launched += 1;
            }
        }
    }
    let rate = f64::from(LAUNCHES) / start.elapsed().as_secs_f64();
    drop(job);
    reader.join().unwrap().unwrap();
    rate
}
