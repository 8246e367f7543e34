//! The scheduler's memory with many held scripts that differ in one variable, after a restart, and when all are cancelled.

use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::submitter::{BenchSubmitter, record};
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_model::cluster::{AllocationRequest, Hold, NodeRequest};
use dc_model::job::JobRecord;
use serde_json::{Value, json};

const JOBS: u64 = 100_000;
const PEAK_MEMORY_TARGET: BenchTarget =
    BenchTarget::at_most("peak memory with 100,000 held scripts, MB", 300.0);

/// A job script's record, with an environment of about 9 kB.
fn script_record(number: u64) -> JobRecord {
    let variables = (0..150u64).map(|i| {
        format!("PACKAGE_{i}_ROOT=/opt/software/{:016x}/share/doc", i.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    });
    JobRecord {
        env: variables.chain([format!("SAMPLE={number}")]).map(String::into_bytes).collect(),
        ..record(number)
    }
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let jobs = if settings.quick { JOBS / 10 } else { JOBS };
    let mut cluster = BenchCluster::start(settings, 0, 1, 60)?;
    let mut submitter = BenchSubmitter::connect(&cluster.socket())?;
    let nodes = NodeRequest { nodes_min: 1, ..NodeRequest::default() };
    submitter.wants.own_allocation =
        Some(std::sync::Arc::new(AllocationRequest { nodes, cores: 1, ..AllocationRequest::default() }));
    (submitter.wants.waits.held, submitter.record) = (Hold::ByUser, script_record);
    submitter.submit(0..jobs, 64)?;
    let held = cluster.scheduler_peak_mb();
    cluster.start_scheduler()?;
    let restarted = cluster.scheduler_peak_mb();
    // The second command is answered after the ends are handled.
    for (program, word) in [("dccancel", "--me"), ("dcctl", "ping")] {
        let done = cluster
            .command(program)?
            .arg(word)
            .output()
            .map_err(BenchError::io("start", program.as_ref()))?;
        if !done.status.success() {
            let words = String::from_utf8_lossy(&done.stderr).into_owned();
            return Err(BenchError::Failed {
                program: program.to_owned(),
                how: "has failed".to_owned(),
                words,
            });
        }
    }
    let cancelled = cluster.scheduler_peak_mb();
    let submitted = (dc_spool::job::encode(&script_record(0)).len() as u64 * jobs) as f64 / 1e6;
    let row = [submitted, held, restarted, cancelled].map(|mb| format!("{mb:.0}"));
    table::print(&["submitted MB", "peak: held", "restarted", "cancelled"], &[row.to_vec()]);
    let targets = [PEAK_MEMORY_TARGET.check_and_print(held.max(cancelled), 0)];
    Ok(
        json!({ "targets": targets, "submitted_mb": submitted, "held_mb": held, "restarted_mb": restarted, "cancelled_mb": cancelled }),
    )
}
