//! From the death of the leader, or of Slurm's primary controller, to the next accepted submission.

use crate::random::XorShiftRng;
use crate::statistics::SortedSample;
use crate::submitter::BenchSubmitter;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_integration::hosts::HostCommand;
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::wait::within;
use dc_integration::{ClusterSpec, FailoverCluster};
use serde_json::{Map, Value};
use std::time::{Duration, Instant};

const DEADLINE: Duration = Duration::from_secs(240);
/// Jobs in the long queue.
const QUEUED: u64 = 100_000;
/// Slurm's timeouts as low as dc's `takeover`.
const TUNED_SLURM_CONF: &str = "SlurmctldTimeout=3\nMessageTimeout=2\nTCPTimeout=1";

/// Starts a submission four times a second, so that no command's own retries count, and ends all of them once one is
/// accepted.
const PROBES: &str =
    "while :; do ($0 -H -o /dev/null --wrap true >/dev/null && echo accepted && kill 0) & sleep 0.25; done";

const MEDIAN_TAKEOVER_TARGET: BenchTarget =
    BenchTarget::at_most("from the leader's death to the next submission, s (median)", 5.0);
const WORST_TAKEOVER_TARGET: BenchTarget = BenchTarget::at_most("the same, s (worst)", 10.0);

pub fn measure(settings: &BenchSettings, of_dc: bool, of_slurm: bool, targets: &mut Vec<Value>) -> Value {
    println!("from the controller's death to the next accepted submission, all hosts on this machine:");
    let slurm = |conf: &str, repeats: usize| (0..repeats).filter_map(|_| slurm(conf)).collect::<Vec<_>>();
    let queued = if settings.quick { 1000 } else { QUEUED };
    let ([killed, off], long, tuned, default) = std::thread::scope(|scope| {
        // Slurm with default timeouts waits two minutes and needs almost no CPU, so it runs in parallel.
        let default = scope.spawn(|| slurm("", usize::from(of_slurm && !settings.quick)));
        let short = of_dc.then(|| time_dc_takeovers(settings.repeats(6), 0)).flatten().unwrap_or_default();
        let long = of_dc
            .then(|| time_dc_takeovers(settings.repeats(2), queued))
            .flatten()
            .unwrap_or_default()
            .concat();
        let tuned = slurm(TUNED_SLURM_CONF, if of_slurm { settings.repeats(4) } else { 0 });
        (short, long, tuned, default.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });

    let both = SortedSample::new([&killed[..], &off].concat());
    let (mut rows, mut all) = (Vec::new(), Map::new());
    for (name, title, times) in [
        ("dc_killed", "dc, dcsched killed and its state erased", killed),
        ("dc_host_off", "dc, its host switched off with its etcd", off),
        ("dc_long_queue", &format!("dc, both faults with {queued} jobs queued"), long),
        ("slurm", "Slurm, slurmctld killed, SlurmctldTimeout=120 (default)", default),
        ("slurm_tuned", "Slurm, slurmctld killed, SlurmctldTimeout=3", tuned),
    ] {
        if !times.is_empty() {
            let (count, sample) = (times.len(), SortedSample::new(times));
            rows.push(vec![title.to_owned(), sample.shown(1), count.to_string()]);
            all.insert(name.to_owned(), sample.to_json());
        }
    }
    table::print(&["", "s, median (range)", "times"], &rows);
    if of_dc {
        targets.extend([
            MEDIAN_TAKEOVER_TARGET.check_and_print(both.median(), 1),
            WORST_TAKEOVER_TARGET.check_and_print(both.max(), 1),
        ]);
    }
    Value::Object(all)
}

/// Seconds from the call of `fault` until [`PROBES`] has an answer; infinite at the deadline.
fn time_outage(probes: HostCommand<'_>, fault: impl FnOnce()) -> f64 {
    let started_at = Instant::now();
    fault();
    let probes = probes.start();
    let accepted =
        within(DEADLINE, || probes.stdout_text().contains("accepted").then(|| started_at.elapsed()));
    accepted.map_or(f64::INFINITY, |took| took.as_secs_f64())
}

/// Waits for up to a second, so that faults hit any moment between two heartbeats.
fn sleep_random_fraction() {
    std::thread::sleep(Duration::from_millis(XorShiftRng::new(XorShiftRng::fresh_seed()).below(1000)));
}

/// The times after a kill of dcsched, and after a power cut of its host.
fn time_dc_takeovers(repeats: usize, queued: u64) -> Option<[Vec<f64>; 2]> {
    let mut heads = FailoverCluster::start("dc's fail-over", ClusterSpec::with_heads(2, 2))?;
    heads.command(0, "dcctl").args("drain n[5-6]").run().assert_status(0);
    let socket = heads.host(heads.wait_until_settled()).outside_path("/run/dc/socket");
    let filled = BenchSubmitter::connect(&socket).and_then(|mut it| it.submit(0..queued, 256));
    filled.inspect_err(|error| println!("the queue was not filled: {error}")).ok()?;
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..2 * repeats {
        let (old, is_host) = (heads.wait_until_settled(), round % 2 == 1);
        sleep_random_fraction();
        let fault = || if is_host { heads.host(old).power_off() } else { heads.erase_state(old) };
        times[round % 2]
            .push(time_outage(heads.command(0, "bash").arg("-c").arg(PROBES).arg("dcbatch"), fault));
        let new = heads.wait_for_new_leader(old);
        if is_host {
            heads.net.power_on(old);
            heads.start_etcd();
            heads.start_dcsched(old);
        } else {
            heads.add_member(old, new);
        }
    }
    Some(times)
}

/// Times Slurm's fail-over. The backup runs on the first node and shares the primary's state directory.
fn slurm(conf: &str) -> Option<f64> {
    let what = "Slurm's fail-over";
    let slurm = SlurmCluster::start(what, SlurmProctrack::Parents, 2, &format!("SlurmctldHost=n2\n{conf}"))?;
    slurm.start_backup(1);
    slurm.submit("-H --wrap true");
    sleep_random_fraction();
    Some(time_outage(slurm.sh(PROBES).arg("sbatch"), || {
        slurm.net.host(0).kill_named("slurmctld");
    }))
}
