//! Unmodified workflow tools from PyPI with their Slurm back ends. Each script in `tools/` prints the outcomes that it has checked.

use dc_integration::site::BatchSite;
use dc_integration::{fixtures, workspace_root};
use std::time::Duration;

const TOOL_TIMEOUT: Duration = Duration::from_secs(900);

/// `DC_PEER=1` runs the script on a real Slurm, to check the script itself.
fn check_tool_outcomes(tool: &str, setup: &str) {
    let site = if std::env::var_os("DC_PEER").is_some() {
        BatchSite::start_slurm(tool)
    } else {
        BatchSite::start_dc(tool)
    };
    let Some(site) = site else { return };
    let line = format!(
        "export USER=root PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$SOURCE/tests/integration/tests/slurm/from_slurm/tools\n\
         {setup}\n\"$python\" ${{PYTHONPATH%%:*}}/with_{tool}.py 2>stderr ||\n\
         {{ tail -n 30 logs/*.err .snakemake/slurm_logs/*/* stderr >&2; exit 1; }}"
    );
    let ended = site.sh(&line).start().finish_within(TOOL_TIMEOUT).assert_status(0);
    assert_eq!(ended.stdout, "success\nfailure\ntime-out\ncancel\n", "{}", ended.stderr);
    println!("trust: {tool}: 4 outcomes");
}

/// Checks a tool in the Python environment of tools/workflow-tools.
fn check_pypi_tool(tool: &str) {
    let Ok(environment) = std::env::var("DC_WORKFLOW_TOOLS") else {
        dc_test_support::skip!("{tool} is not installed (tools/workflow-tools)");
        return;
    };
    check_tool_outcomes(tool, &format!("PATH={environment:?}/bin:$PATH python=python3"));
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn submitit() {
    let wheels = workspace_root().join("target/wheels");
    if !wheels.join("submitit").exists() {
        dc_test_support::skip!("submitit is not installed (tools/wheels)");
        return;
    }
    check_tool_outcomes("submitit", &format!("PYTHONPATH+=:{wheels:?} python={}", fixtures::python()));
}

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn dask_jobqueue() {
    check_pypi_tool("dask");
}

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn snakemake() {
    check_pypi_tool("snakemake");
}

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn parsl() {
    check_pypi_tool("parsl");
}

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn psij() {
    check_pypi_tool("psij");
}
