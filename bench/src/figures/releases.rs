//! This build beside earlier releases, which take turns in each measurement. A release is driven only by its own
//! commands, because it may not speak this build's protocol.

use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, runner, table};
use serde_json::{Value, json};
use std::process::{Command, Stdio};
use std::time::Duration;

const RELEASES_VAR: &str = "DC_BENCH_RELEASES";
const DEADLINE: Duration = Duration::from_secs(900);
const HOOKS: &str = "prolog = '/bin/true'\nepilog = '/bin/true'\n";
/// A ratio up to this one is level, given the noise.
const LEVEL_RATIO: f64 = 1.05;

/// One figure, of which less is better.
struct Comparison {
    key: &'static str,
    title: &'static str,
    /// This build's sample, then those of the earlier releases.
    samples: Vec<SortedSample>,
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let directories = std::env::var_os(RELEASES_VAR).unwrap_or_default();
    if directories.is_empty() {
        println!("skipped: earlier releases: {RELEASES_VAR} names no directory of commands");
        return Ok(Value::Null);
    }
    let mut releases = vec![settings.clone()];
    let mut names = vec!["this build".to_owned()];
    for bin in std::env::split_paths(&directories) {
        let release = BenchSettings { bin, ..settings.clone() };
        names.push(release.version()?);
        releases.push(release);
    }
    let tasks = if settings.quick { 8 } else { 1000 };
    let jobs = if settings.quick { 20 } else { 10_000 };
    let launches = if settings.quick { 100 } else { 10_000 };
    let rounds = settings.repeats(6);
    println!("arrays of {tasks} tasks, {jobs} held jobs and {launches} launches, in {rounds} rounds:");

    let array = take_turns(&releases, rounds, |release| time_array(release, tasks, ""))?;
    let hooks = take_turns(&releases, rounds, |release| time_array(release, tasks, HOOKS))?;
    let launch = take_turns(&releases, rounds, |release| time_launches(release, launches))?;
    let mut queues = Vec::new();
    for release in &releases {
        queues.push(start_with_held_jobs(release, jobs)?);
    }
    let memory = take_turns(&queues, 1, |cluster| Ok(cluster.scheduler_peak_mb()))?;
    let listing = take_turns(&queues, 3 * rounds, |cluster| {
        let took = runner::took(cluster.command("dcqueue")?.arg("--json"), DEADLINE)?;
        Ok(took.as_secs_f64() * 1e3)
    })?;

    let comparisons = [
        Comparison { key: "array_s", title: "an array, s", samples: array },
        Comparison { key: "hooks_s", title: "an array with a prolog and an epilog, s", samples: hooks },
        Comparison { key: "memory_mb", title: "the scheduler's peak memory, MB", samples: memory },
        Comparison { key: "dcqueue_ms", title: "dcqueue --json, ms", samples: listing },
        Comparison { key: "launches_s", title: "launches, s", samples: launch },
    ];
    print_table(&names, &comparisons);
    Ok(compare_with_best(&names, &comparisons))
}

/// Measures each subject once in each round. Each round begins with another subject.
fn take_turns<T>(
    subjects: &[T],
    rounds: usize,
    measure_one: impl Fn(&T) -> Result<f64, BenchError>,
) -> Result<Vec<SortedSample>, BenchError> {
    let mut values = vec![Vec::new(); subjects.len()];
    for round in 0..rounds {
        for turn in 0..subjects.len() {
            let index = (round + turn) % subjects.len();
            values[index].push(measure_one(&subjects[index])?);
        }
    }
    Ok(values.into_iter().map(SortedSample::new).collect())
}

/// The seconds of an array on a new cluster of four nodes with two cores and these keys of `[node]`.
fn time_array(release: &BenchSettings, tasks: u32, node_keys: &str) -> Result<f64, BenchError> {
    let cluster = BenchCluster::start_with(release, (4, 2), 60, node_keys)?;
    let mut dcbatch = cluster.command("dcbatch")?;
    dcbatch.args(["-W", "-a", &format!("1-{tasks}"), "-o", "/dev/null", "--wrap", "/bin/true"]);
    Ok(runner::took(&mut dcbatch, DEADLINE)?.as_secs_f64())
}

fn time_launches(release: &BenchSettings, launches: u32) -> Result<f64, BenchError> {
    let state =
        tempfile::tempdir_in(&release.dir).map_err(BenchError::io("make a directory in", &release.dir))?;
    let mut dcrun = Command::new(release.dcrun()?);
    dcrun.args(["-q", "--local", "-n", &launches.to_string(), "/bin/true"]);
    dcrun.env("XDG_STATE_HOME", state.path()).stdin(Stdio::null());
    Ok(runner::took(&mut dcrun, DEADLINE)?.as_secs_f64())
}

fn start_with_held_jobs(release: &BenchSettings, jobs: u32) -> Result<BenchCluster, BenchError> {
    let cluster = BenchCluster::start(release, 1, 1, 60)?;
    let mut dcbatch = cluster.command("dcbatch")?;
    dcbatch.args(["-H", "-o", "/dev/null", "--wrap", "/bin/true"]);
    for number in 0..jobs {
        runner::took(dcbatch.env("SAMPLE", number.to_string()), DEADLINE)?;
    }
    Ok(cluster)
}

fn print_table(names: &[String], comparisons: &[Comparison]) {
    let mut heading = vec!["median (range)"];
    heading.extend(names.iter().map(String::as_str));
    let mut rows = Vec::new();
    for comparison in comparisons {
        let mut row = vec![comparison.title.to_owned()];
        row.extend(comparison.samples.iter().map(|sample| sample.shown(2)));
        rows.push(row);
    }
    table::print(&heading, &rows);
}

fn compare_with_best(names: &[String], comparisons: &[Comparison]) -> Value {
    println!("this build / the best earlier release:");
    let mut all = json!({ "releases": names });
    let mut targets = Vec::new();
    for comparison in comparisons {
        let medians: Vec<f64> = comparison.samples.iter().map(SortedSample::median).collect();
        let best = (1..medians.len()).min_by(|a, b| medians[*a].total_cmp(&medians[*b])).unwrap_or(0);
        let target = BenchTarget::at_most(comparison.title, LEVEL_RATIO);
        targets.push(target.check_and_print(medians[0] / medians[best], 2));
        all[comparison.key] = json!({ "medians": medians, "best": medians[best], "release": names[best] });
    }
    all["targets"] = json!(targets);
    all
}
