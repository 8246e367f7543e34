//! A real JupyterHub with batchspawner's SlurmSpawner, which takes a job for dead on any answer of squeue that it does
//! not know.

use super::{cluster_spec, sh, write};
use dc_integration::cluster::HEADS;
use dc_integration::{FailoverCluster, built_path, workspace_root};
use std::time::Duration;

const HUB_TIMEOUT: Duration = Duration::from_secs(300);

#[test]
#[ignore = "needs packages from PyPI and minutes: make trust"]
fn a_notebook_server_outlives_its_scheduler() {
    let Ok(environment) = std::env::var("DC_WORKFLOW_TOOLS") else {
        dc_test_support::skip!("JupyterHub is not installed (tools/workflow-tools)");
        return;
    };
    let Some(mut heads) = FailoverCluster::start("jupyterhub", cluster_spec()) else { return };
    let links = heads.command(0, workspace_root().join("tools/slurm-links")).arg(built_path("dcrun"));
    links.arg(heads.net.shared_dir().join("slurm")).run().assert_status(0);
    let script = workspace_root().join("tests/integration/tests/failover/three_heads/with_jupyterhub.py");
    let line =
        format!("PATH={environment:?}/bin:$PATH exec python3 -B {script:?} {}", heads.host(0).address());
    let hub = sh(&heads, 0, &line).start();
    let wait_for = |word: &str| {
        let limit = std::time::Instant::now() + HUB_TIMEOUT;
        while !hub.stdout_text().contains(word) {
            let has_ended = hub.wait_timeout(Duration::from_millis(200)).is_some();
            assert!(!has_ended && std::time::Instant::now() < limit, "{word}: {}", hub.diagnostics());
        }
    };

    wait_for("running");
    let old = heads.leader();
    heads.host(old).power_off();
    heads.wait_for_new_leader(old);
    write(&heads, "failed-over", "");
    wait_for("survived the fail-over");

    let others = HEADS.into_iter().filter(|head| *head != old);
    others.clone().for_each(|head| heads.dcsched(head).kill());
    write(&heads, "all-down", "");
    wait_for("saw the outage");
    others.for_each(|head| heads.start_dcsched(head));
    let ended = hub.finish_within(HUB_TIMEOUT).assert_status(0);
    assert!(ended.stdout.ends_with("survived the outage\nstopped\n"), "{ended:?}");
    println!("trust: JupyterHub: one notebook server through a fail-over and an outage");
}
