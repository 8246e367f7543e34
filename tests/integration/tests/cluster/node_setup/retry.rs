//! Retries with more memory after an out-of-memory kill.

use super::{add_node, can_enforce, dcrun, wait_for_node_state};
use dc_integration::{OneHostCluster, TestDir};
use std::fs;

/// Returns a script that prints its memory limit and allocates this many MiB.
fn allocating_script(mib: u32) -> String {
    format!("echo $DC_MEM; dd if=/dev/zero of=/dev/null bs={mib}M count=1 status=none")
}

fn amounts(out: &str) -> Vec<u32> {
    out.lines().map(|line| line.parse().unwrap()).collect()
}

#[test]
fn retry_mem_rejects_invalid_factors() {
    let place = TestDir::new();
    for factor in ["1.5G", "0.5", "1.001", "nan", "-2", "4096"] {
        place
            .dcrun(&format!("--mem 1G --retry-mem {factor} true"))
            .run()
            .assert_status(125)
            .assert_stderr(&["factor"]);
    }
    place.dcrun("--retry-mem 2 true").run().assert_status(125).assert_stderr(&["add --mem"]);
}

#[test]
fn raised_memory_request_persists_across_local_resume() {
    if !can_enforce() {
        return;
    }
    let place = TestDir::new();
    place.write("list", "a 1\n");
    let script = format!("{} && test -e go", allocating_script(50));
    let done = place
        .dcrun("--subtasks list --mem 20M --retry-mem 2 --restarts 0 --spool job --keep")
        .shell_kernel(&script)
        .run();
    let done =
        done.assert_status(1).assert_stderr(&["out of memory; starts again from the beginning with 40M"]);
    assert_eq!(amounts(&done.stdout_text()), [20, 40, 80]);
    place.write("go", "");
    assert_eq!(place.dcrun("--resume job").run().assert_status(0).stdout_text(), "80\n");
    let report = place.dcrun("--report job").run();
    assert!(report.stdout_text().contains("memory: 2 retries got more, up to 80M"), "{report}");
}

#[test]
fn memory_requests_follow_usage_of_earlier_subtasks() {
    let mut cluster = OneHostCluster::without_nodes();
    add_node(&mut cluster, "n1", "memory = \"300M\"");
    wait_for_node_state(&cluster, "n1", "up");
    fs::write(cluster.path("list"), "a 1\nb 1\nc 1\nd 1\ne 1\n").unwrap();
    // The last two wait for each other, which their first request does not allow.
    let meet = "touch $DC_SUBTASK; while [ $DC_SUBTASK = 3 -a ! -e 4 ]; do sleep 0.05; done";
    for place in ["-n 2", "-n 1 --local"] {
        let options = format!("{place} -t 1 --subtasks list --mem 200M --retry-mem 2");
        let (status, out, err) = dcrun(&cluster, &options, &format!("{}; {meet}", allocating_script(40)));
        assert!(status == 0 && err.contains("memory: later subtasks got 0."), "{err}");
        assert!(matches!(amounts(&out)[..], [200, 200, 200, 50..70, 50..70]), "{out}");
    }
}

#[test]
fn memory_request_grows_up_to_the_largest_node() {
    if !can_enforce() {
        return;
    }
    let mut cluster = OneHostCluster::without_nodes();
    for (name, memory) in [("small", "30M"), ("large", "70M")] {
        add_node(&mut cluster, name, &format!("memory = \"{memory}\""));
        wait_for_node_state(&cluster, name, "up");
    }
    let options = "-t 1 --mem 20M --retry-mem 2 --restarts 0";
    for (more, mib, status, wanted) in [
        ("", 50, 0, &[20, 40, 70][..]),
        ("-w small", 50, 253, &[20, 30]),
        ("-w large -n 2 --mpi=native", 25, 0, &[20, 35]),
        ("-w large -n 3", 25, 0, &[20]),
    ] {
        let said = dcrun(&cluster, &format!("{options} {more}"), &allocating_script(mib));
        let mut found = amounts(&said.1);
        found.sort_unstable();
        found.dedup();
        assert!(said.0 == status && found.starts_with(wanted), "{more}: {said:?}");
    }
}

#[test]
fn memory_request_grows_no_further_than_a_limit() {
    if !can_enforce() {
        return;
    }
    let mut cluster = OneHostCluster::without_nodes();
    cluster.configure("[limits]\nper_user = { memory = \"30M\" }");
    assert_eq!(cluster.run_captured("dcctl", &["reload"]).0, 0);
    add_node(&mut cluster, "n1", "memory = \"300M\"");
    wait_for_node_state(&cluster, "n1", "up");
    let (status, out, err) =
        dcrun(&cluster, "-t 1 --mem 20M --retry-mem 2 --restarts 0", &allocating_script(50));
    assert_eq!((status, amounts(&out)), (253, vec![20, 30]), "{err}");
}
