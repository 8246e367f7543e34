//! A leader whose disk fills up.

use super::{cluster_spec, make_leader, run_job, sh, write};
use dc_integration::FailoverCluster;
use std::fs;

#[test]
#[ignore = "a part of tools/trust"]
fn a_leader_with_a_full_disk_hands_over() {
    let Some(mut heads) = FailoverCluster::start("a leader with a full disk", cluster_spec()) else { return };
    heads.stop_dcsched(1);
    let state = heads.state_dir().display().to_string();
    fs::remove_dir_all(heads.host(1).outside_path(&state)).unwrap();
    sh(&heads, 1, &format!("mkdir '{state}'; mount -t tmpfs -o size=64m,mode=700 none '{state}'"))
        .run()
        .assert_status(0);
    heads.add_member(1, 2);
    heads.wait_until_settled();
    make_leader(&heads, 1);

    sh(&heads, 1, &format!("cat /dev/zero >'{state}/filler'")).run().assert_status(1);
    // The journal reserves space ahead, so only some more megabytes show that there is none.
    write(
        &heads,
        "large.list",
        &(0..10).map(|n| format!("s{n} 1 1 {}\n", "x".repeat(100_000))).collect::<String>(),
    );
    heads.wait_for("the hand-over", || {
        let ended = sh(&heads, 0, "dcrun --detach --subtasks large.list true").run();
        assert!(ended.code == 0 || ended.stderr.contains("full"), "{ended:?}");
        heads.log(1).contains("since its own disk is full").then_some(())
    });
    run_job(&heads, "afterwards");
    assert_ne!(heads.leader(), 1);
}
