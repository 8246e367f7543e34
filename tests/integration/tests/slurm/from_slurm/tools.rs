//! Unmodified workflow tools from PyPI with their Slurm back ends. Each script in `tools/` prints the outcomes that it has checked.

use dc_integration::site::Site;
use dc_integration::{fixtures, root};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(900);

/// `DC_PEER=1` runs the script on a real Slurm, to check the script itself.
fn goes_through_all_outcomes(tool: &str, setup: &str) {
    let site = if std::env::var_os("DC_PEER").is_some() { Site::slurm(tool) } else { Site::dc(tool) };
    let Some(site) = site else { return };
    let line = format!(
        "export USER=root PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$SOURCE/tests/integration/tests/from_slurm/tools\n\
         {setup}\n\"$python\" ${{PYTHONPATH%%:*}}/with_{tool}.py 2>stderr ||\n\
         {{ tail -n 30 logs/*.err .snakemake/slurm_logs/*/* stderr >&2; exit 1; }}"
    );
    let ended = site.sh(&line).start().finish_within(PATIENCE).ends_with(0);
    assert_eq!(ended.out, "success\nfailure\ntime-out\ncancel\n", "{}", ended.err);
    println!("trust: {tool}: 4 outcomes");
}

/// Checks a tool in the Python environment of tools/workflow-tools.
fn from_pypi(tool: &str) {
    let Ok(environment) = std::env::var("DC_WORKFLOW_TOOLS") else {
        dc_test_support::skip!("{tool} is not installed (tools/workflow-tools)");
        return;
    };
    goes_through_all_outcomes(tool, &format!("PATH={environment:?}/bin:$PATH python=python3"));
}

#[test]
fn submitit() {
    let wheels = root().join("target/wheels");
    if !wheels.join("submitit").exists() {
        dc_test_support::skip!("submitit is not installed (tools/wheels)");
        return;
    }
    goes_through_all_outcomes("submitit", &format!("PYTHONPATH+=:{wheels:?} python={}", fixtures::python()));
}

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn dask_jobqueue() {
    from_pypi("dask");
}

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn snakemake() {
    from_pypi("snakemake");
}

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn parsl() {
    from_pypi("parsl");
}

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn psij() {
    from_pypi("psij");
}
