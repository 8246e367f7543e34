//! Times dcacct from start to exit, on an accounting database with a million jobs of 200 users over one year, compared
//! with awk on the same jobs as text.

use crate::daemon::BenchCluster;
use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_model::cluster::query::accounting::AccountingEntry;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

const JOBS: u64 = 1_000_000;
const USERS: u64 = 200;
/// The start and the length of 2025.
const YEAR_MS: (u64, u64) = (1_735_689_600_000, 365 * 86_400_000);

/// Each query for dcacct and for awk; both print the same lines.
const QUERIES: [(&str, BenchTarget, &str, &str); 2] = [
    (
        "user",
        BenchTarget::at_most("one user's jobs, s", 1.0),
        "-u 7 -S 2025-01 -o jobid,cputimeraw",
        r#"$2 == 7 { print $1 "|" $4 }"#,
    ),
    (
        "month",
        BenchTarget::at_most("one month's sums by user, s", 1.0),
        "--by user -S 2025-03 -E 2025-04 -o user,jobs,cells",
        r#"$3 >= 1740787200000 && $3 < 1743465600000 { n[$2]++; c[$2] += $5 }
           END { for (u in n) print "u" u "|" n[u] "|" c[u] }"#,
    ),
];

fn entry(id: u64, jobs: u64) -> AccountingEntry {
    let (uid, ended_ms, core_ms) = (id % USERS, YEAR_MS.0 + YEAR_MS.1 / jobs * id, id % 7919 * 1000);
    AccountingEntry {
        id,
        uid,
        submitted_ms: ended_ms - 2 * core_ms,
        started_ms: ended_ms - core_ms,
        ended_ms,
        elapsed_ms: core_ms,
        cells: id % 1009,
        cpu_ms: core_ms,
        peak_bytes: id << 10,
        core_ms,
        charged_ms: core_ms,
        name: format!("ensemble-{id}"),
        user: format!("u{uid}"),
        account: format!("project{}", uid / 10),
        kernel: format!("model{}", id % 37),
        state: "completed".to_owned(),
        nodelist: format!("node{}", id % 997),
        ..AccountingEntry::default()
    }
}

fn failed(program: &str, words: String) -> BenchError {
    BenchError::Failed { program: program.to_owned(), how: "failed".to_owned(), words }
}

/// The median time in seconds, and the sorted lines of output.
fn time_command(command: &mut Command, repeats: usize) -> Result<(f64, Vec<String>), BenchError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let (mut took, mut lines) = (Vec::new(), Vec::new());
    for _ in 0..repeats {
        let started_at = Instant::now();
        let output = command.output().map_err(BenchError::io("start", Path::new(&program)))?;
        took.push(started_at.elapsed().as_secs_f64());
        if !output.status.success() {
            return Err(failed(&program, String::from_utf8_lossy(&output.stderr).into_owned()));
        }
        lines = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
    }
    lines.sort_unstable();
    Ok((SortedSample::new(took).percentile(50.0), lines))
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let jobs = if settings.quick { JOBS / 10 } else { JOBS };
    let entries = || (1..=jobs).map(|id| entry(id, jobs));
    let cluster = BenchCluster::start(settings, 0, 1, 60)?;
    let [books, text] = ["books.sqlite", "books.txt"].map(|name| cluster.socket().with_file_name(name));
    dcsched_accounting::database::write_entries(&books, entries())
        .map_err(|error| failed("SQLite", error.to_string()))?;
    let line = |it: AccountingEntry| {
        format!("{} {} {} {} {}\n", it.id, it.uid, it.ended_ms, it.core_ms / 1000, it.cells)
    };
    std::fs::write(&text, entries().map(line).collect::<String>()).map_err(BenchError::io("write", &text))?;
    let bytes = books.metadata().map_err(BenchError::io("read", &books))?.len() / jobs;
    println!("dcacct with {jobs} jobs in the books, {bytes} bytes each:");

    let (mut all, mut rows, mut times) =
        (json!({ "jobs": jobs, "bytes_per_job": bytes }), Vec::new(), Vec::new());
    for (name, target, options, program) in QUERIES {
        let mut dcacct = cluster.command("dcacct")?;
        let (own_s, lines) =
            time_command(dcacct.env("TZ", "UTC").arg("-nP").args(options.split(' ')), settings.repeats(5))?;
        let (awk_s, wanted) = time_command(Command::new("awk").arg(program).arg(&text), settings.repeats(5))?;
        if lines != wanted || lines.is_empty() {
            return Err(failed("dcacct", format!("{options}: its output differs from awk's")));
        }
        let figures = [own_s, awk_s, own_s / awk_s].map(|figure| format!("{figure:.3}"));
        rows.push([name.to_owned(), lines.len().to_string()].into_iter().chain(figures).collect());
        all[name] = json!({ "rows": lines.len(), "dcacct_s": own_s, "awk_s": awk_s });
        times.push((target, own_s));
    }
    table::print(&["", "rows", "dcacct s", "awk s", "ratio"], &rows);
    all["targets"] = times.into_iter().map(|(target, s)| target.check_and_print(s, 3)).collect();
    Ok(all)
}
