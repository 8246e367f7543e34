//! Launches per second: `dcrun -n 10000 /bin/true`, journal included, compared with the bare loop. The runs
//! alternate, so that a machine that slows down slows both, and each ratio is of neighbouring runs.

use crate::error::BenchError;
use crate::runner;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, floor, machine, table};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

const LAUNCH_COUNT: usize = 10_000;
const LAUNCH_RATE_TARGET: BenchTarget =
    BenchTarget::at_least("launches a second, of the floor's (median of pairs)", 0.9);
const DEADLINE: Duration = Duration::from_secs(300);

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let concurrency = machine::allowed_cpus();
    let repeats = settings.repeats(7);
    println!(
        "dcrun -n {LAUNCH_COUNT} /bin/true beside posix_spawn and wait, {concurrency} in flight, {repeats} pairs:"
    );
    let mut command = Command::new(settings.dcrun()?);
    command.args(["-q", "-n", &LAUNCH_COUNT.to_string(), "/bin/true"]).env("XDG_STATE_HOME", &settings.dir);

    // Warms up both before the first pair.
    floor::run(LAUNCH_COUNT / 10, concurrency)?;
    runner::run(&mut command, DEADLINE)?;
    let (mut floor_rates, mut rates, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..repeats {
        let floor_rate = LAUNCH_COUNT as f64 / floor::run(LAUNCH_COUNT, concurrency)?.as_secs_f64();
        let rate = LAUNCH_COUNT as f64 / runner::took(&mut command, DEADLINE)?.as_secs_f64();
        floor_rates.push(floor_rate);
        rates.push(rate);
        ratios.push(rate / floor_rate);
    }
    let (floor, dcrun, ratio) =
        (SortedSample::new(floor_rates), SortedSample::new(rates), SortedSample::new(ratios));
    table::print(
        &["", "median (range)"],
        &[
            vec!["posix_spawn + wait, launches/s".into(), floor.shown(0)],
            vec!["dcrun, launches/s".into(), dcrun.shown(0)],
            vec!["ratio".into(), ratio.shown(3)],
        ],
    );
    let target = LAUNCH_RATE_TARGET.check_and_print(ratio.median(), 3);
    Ok(json!({
        "targets": [target],
        "count": LAUNCH_COUNT,
        "in_flight": concurrency,
        "floor_per_s": floor.to_json(),
        "dcrun_per_s": dcrun.to_json(),
        "ratio": ratio.to_json(),
    }))
}
