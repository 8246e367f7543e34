//! `dcd doctor`: checks what this host can and cannot do as a node.

use super::CliError;
use super::node::NodeArgs;
use super::topology::prepare_topology_source;
use dc_host::abilities::HostCapabilities;
use dc_model::cluster::node::KillMode;
use dc_model::exit;
use dcd::doctor::{self, DoctorFinding, DoctorHostFacts};
use serde_json::json;
use std::io::Write;

/// Exit status of `dcd doctor` if the host does not meet a requirement.
const EXIT_UNFIT: u8 = 1;

#[derive(clap::Args, Debug)]
pub struct DcdDoctorArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs the checks and prints the findings. Must be called while the process has only one thread.
pub fn run(args: &DcdDoctorArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let node = args.node.node_config(&args.node.load_site_config()?)?;
    dc_net::switch_to_owner_of(&node.state)?;
    let source = prepare_topology_source(&node.topology);
    let path = std::env::var_os("PATH");
    let facts = doctor::probe(&node, &source, path.as_deref());
    let findings = doctor::run_checks(&facts);
    let is_fit = doctor::is_fit(&findings);
    if args.json {
        writeln!(out, "{}", findings_json(node.name.as_str(), &facts, &findings, is_fit))?;
    } else {
        let width = findings.iter().map(|finding| finding.check.len()).max().unwrap_or(0);
        for finding in &findings {
            writeln!(out, "{:<4}  {:<width$}  {}", finding.level.text(), finding.check, finding.message)?;
            if let Some(remedy) = &finding.remedy {
                writeln!(out, "      {:<width$}  -> {remedy}", "")?;
            }
        }
        let verdict = if is_fit { "all requirements are met" } else { "fix the checks that are marked bad" };
        writeln!(out, "node {}: {verdict}", node.name)?;
    }
    Ok(if is_fit { exit::OK } else { EXIT_UNFIT })
}

/// Formats the findings of `dcd doctor` as JSON; dcd(8) lists the fields.
fn findings_json(
    name: &str,
    facts: &DoctorHostFacts,
    findings: &[DoctorFinding],
    is_fit: bool,
) -> serde_json::Value {
    let abilities = HostCapabilities::from_probe(&facts.groups);
    let kill = match abilities.kill {
        KillMode::Subreaper => "subreaper",
        KillMode::Cgroup1 => "cgroup1",
        KillMode::Cgroup2 => "cgroup2",
    };
    let checks: Vec<_> = findings
        .iter()
        .map(|finding| {
            json!({
                "check": finding.check,
                "level": finding.level.text(),
                "says": finding.message,
                "remedy": finding.remedy,
            })
        })
        .collect();
    json!({
        "node": name,
        "fit": is_fit,
        "kill": kill,
        "limits": {
            "memory": abilities.limits.memory,
            "pids": abilities.limits.pids,
            "cpuset": abilities.limits.cpuset,
        },
        "checks": checks,
    })
}
