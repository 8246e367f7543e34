//! The cost of the cluster scheduler's decisions, with a million queued subtasks and a thousand nodes of 128
//! cores: CPU time per decision and per subtask, and memory. As one job, and as ten thousand.

use crate::error::BenchError;
use crate::kernels::decisions::{CORES, NODES};
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use serde_json::{Value, json};
use std::process::Command;

/// Number of jobs, and subtasks of each.
const JOB_SHAPES: [(&str, u64, u64); 2] = [("one job", 1, 1_000_000), ("10,000 jobs", 10_000, 100)];

const DECISION_P99_TARGET: BenchTarget = BenchTarget::at_most("a decision, p99, CPU ms", 10.0);
const DECISION_MAX_TARGET: BenchTarget = BenchTarget::at_most("the longest one, CPU ms", 100.0);
const SUBTASK_CPU_TARGET: BenchTarget = BenchTarget::at_most("a subtask, CPU us", 10.0);
const SNAPSHOT_TARGET: BenchTarget = BenchTarget::at_most("the loop's share of a snapshot, CPU ms", 100.0);
const MEMORY_TARGET: BenchTarget = BenchTarget::at_most("memory, with all that has ended, MiB", 200.0);

const STAGES: [(&str, &str); 3] = [
    ("submitted", "a job is taken"),
    ("registered", "a node comes"),
    ("ran", "a subtask from launch to end"),
];

/// Runs the measurement in a process of its own.
fn run_decisions_process(jobs: u64, subtasks: u64) -> Result<Value, BenchError> {
    let this = std::env::current_exe().map_err(BenchError::io("find", "this program".as_ref()))?;
    let mut command = Command::new(&this);
    command.args(["decisions", &jobs.to_string(), &subtasks.to_string()]);
    let output = command.output().map_err(BenchError::io("start", &this))?;
    serde_json::from_slice(&output.stdout).map_err(|error| BenchError::Failed {
        program: "dc-bench decisions".into(),
        how: format!("ended with {} and printed no result: {error}", output.status),
        words: String::from_utf8_lossy(&output.stderr).trim().escape_debug().to_string(),
    })
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let mut all = serde_json::Map::new();
    for (name, jobs, subtasks) in JOB_SHAPES {
        let subtasks = if settings.quick { subtasks.div_ceil(10) } else { subtasks };
        println!("{name} with {} subtasks on {NODES} nodes of {CORES} cores:", jobs * subtasks);
        let mut results = run_decisions_process(jobs, subtasks)?;
        let number = |stage: &str, key: &str| results[stage][key].as_f64().unwrap_or(f64::NAN);
        let row = |(stage, what): (&str, &str)| {
            let times = ["p50_ms", "p99_ms", "p999_ms", "max_ms"].map(|key| number(stage, key));
            let mut row = vec![what.to_owned(), format!("{:.1}", number(stage, "us"))];
            row.extend(times.map(|ms| format!("{ms:.3}")));
            row.push(format!("{:.0}", number(stage, "mib")));
            row
        };
        let heading = ["", "CPU us each", "a decision: p50 ms", "p99", "p99.9", "most", "MiB then"];
        table::print(&heading, &STAGES.map(row));
        let snapshot_ms = [0, 1].map(|at| results["snapshot_ms"][at].as_f64().unwrap_or(f64::NAN));
        let most = |key: &str| STAGES.map(|(stage, _)| number(stage, key)).into_iter().fold(0.0, f64::max);
        let targets = [
            DECISION_P99_TARGET.check_and_print(most("p99_ms"), 2),
            DECISION_MAX_TARGET.check_and_print(most("max_ms"), 1),
            SNAPSHOT_TARGET.check_and_print(snapshot_ms.into_iter().fold(0.0, f64::max), 1),
            SUBTASK_CPU_TARGET.check_and_print(number("ran", "us"), 1),
            MEMORY_TARGET.check_and_print(most("mib"), 0),
        ];
        results["targets"] = json!(targets);
        all.insert(name.to_owned(), results);
    }
    Ok(Value::Object(all))
}
