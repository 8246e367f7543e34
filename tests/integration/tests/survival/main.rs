//! Running work survives outages, faults and upgrades, and finished work is not repeated. The evidence is a
//! ledger that the jobs write themselves, on hosts in namespaces.

mod audit;
mod bindings;
mod faults;
mod outage;
mod reboot;
mod signals;
mod site;
mod steps;
mod work;

use dc_integration::{TestCluster, workspace_root};
use std::fs;

/// Writes the script `NAME.sh`, which has the functions of `fixtures/ledger.sh`; returns the file's name.
fn script(cluster: &TestCluster, name: &str, text: &str) -> String {
    let (file, functions) =
        (format!("{name}.sh"), workspace_root().join("tests/integration/fixtures/ledger.sh"));
    let text = format!("#!/bin/sh\nset -eu\n. '{}'\n{text}\n", functions.display());
    fs::write(cluster.net.shared_dir().join(&file), text).unwrap();
    file
}

/// Submits a script whose output goes to `NAME.TASK.out`; returns the job's number.
fn submit(cluster: &TestCluster, name: &str, options: &str, text: &str) -> u64 {
    let task = if options.starts_with("-a ") { "%a" } else { "0" };
    let dcbatch =
        cluster.command(0, "dcbatch").args(&format!("--parsable -J {name} -o {name}.{task}.out {options}"));
    dcbatch.arg(script(cluster, name, text)).run().assert_status(0).stdout.trim().parse().unwrap()
}

/// The arguments of a dcrun of two ranks of this script, whose results are merged into `NAME.merged`.
fn two_ranks(cluster: &TestCluster, name: &str, text: &str) -> String {
    format!(
        "-q -n 2 -J {name} --result stdout --merge concat:{name}.merged sh {}",
        script(cluster, name, text)
    )
}

/// What these ranks or tasks print at their ends.
fn results(name: &str, tasks: impl IntoIterator<Item = u32>) -> String {
    tasks.into_iter().map(|task| format!("result of {name} {task}\n")).collect()
}

/// A file of the shared directory; empty if it is missing.
fn read(cluster: &TestCluster, file: &str) -> String {
    fs::read_to_string(cluster.net.shared_dir().join(file)).unwrap_or_default()
}
