//! Exit statuses that a node could not report survive its reboot.

use crate::{read, results, submit};
use dc_integration::{ClusterSpec, DEADLINE, TestCluster, until};
use std::fs;

#[test]
fn scripts_that_ended_on_a_lost_node_are_not_repeated() {
    // With "run" the scripts end however soon the lease does.
    let plan = ClusterSpec { scheduler: "on_lease_end = \"run\"".to_owned(), ..ClusterSpec::new(2, 3) };
    let Some(mut cluster) = TestCluster::start("a reboot after unreported ends", plan) else { return };
    submit(&cluster, "script", "-w n2", "begin script; work_until go; end; exit 7");
    submit(&cluster, "array", "-a 0-1 -w n2", "begin array; work_until go; end");
    until("the starts", || (cluster.ledger.entries().len() == 3).then_some(()));
    cluster.net.isolate(1);
    fs::write(cluster.net.shared_dir().join("go"), "").unwrap();
    cluster.host(1).assert_no_processes(&["dcd", "dc-starter"]);
    cluster.wait_for_node_state(&[1], "lost");
    cluster.host(1).power_off();
    cluster.net.heal(1);
    cluster.power_on(1);

    let failed = cluster.wait_for_all_jobs(2, DEADLINE);
    assert!(failed.len() == 1 && failed[0]["status"] == 7, "{failed:?}");
    for (name, task) in [("script", 0), ("array", 0), ("array", 1)] {
        assert_eq!(
            read(&cluster, &format!("{name}.{task}.out")),
            results(name, [task]),
            "{}",
            cluster.job_diagnostics(name)
        );
    }
    assert_eq!(cluster.ledger.entries().len(), 3);
    let books = cluster.accounting_rows().unwrap();
    assert!(books.iter().all(|row| row["restarts"] == 0), "{books:?}");
    cluster.assert_clean_shutdown();
}
