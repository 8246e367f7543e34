//! A batch script on hosts without the scheduler: its dcruns reach it with the user's key there.

use dc_integration::{ClusterSpec, TestCluster, built_path};
use std::fs;

#[test]
fn a_script_on_another_host_uses_its_allocation() {
    let Some(cluster) = TestCluster::start("a batch script on other hosts", ClusterSpec::new(3, 2)) else {
        return;
    };
    let dcrun = built_path("dcrun").display().to_string();
    let text = format!(
        "#!/bin/sh\n#DC -N 2 --ntasks-per-node 2 -x n1 -o out\ncd /\n{dcrun} -q -n 4 -- sh -c 'echo $DC_RANK on $DC_NODELIST'\n"
    );
    fs::write(cluster.net.shared_dir().join("job.sh"), text).unwrap();
    let ended = cluster.command(0, "dcbatch").args("-W job.sh").run();
    let out = fs::read_to_string(cluster.net.shared_dir().join("out")).unwrap();
    assert_eq!(ended.code, 0, "{ended:?} {out}");
    let mut lines: Vec<&str> = out.lines().collect();
    lines.sort_unstable();
    assert_eq!(lines.len(), 4, "{out}");
    for (rank, line) in lines.into_iter().enumerate() {
        assert!(line.starts_with(&format!("{rank} on ")) && !line.contains("n1"), "{out}");
    }
    cluster.assert_clean_shutdown();
}
