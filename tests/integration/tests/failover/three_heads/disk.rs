//! Members that cannot write their files.

use super::audit::JournalAudit;
use super::{cluster_spec, load, make_leader, other_heads, run_job, sh, write};
use dc_integration::FailoverCluster;
use std::fs;

const SLOW_READER: &str = "import signal, sqlite3, sys
database = sqlite3.connect(sys.argv[1], timeout=60)
database.execute('begin')
database.execute('select * from sqlite_master').fetchall()
print('reading', flush=True)
signal.pause()";

#[test]
fn a_standby_waits_for_a_reader_of_its_database() {
    let Some(mut heads) = FailoverCluster::start("a locked database", cluster_spec()) else { return };
    let [standby, _] = other_heads(heads.wait_until_settled());
    let database = heads.state_dir().join("books.sqlite");
    run_job(&heads, "before");
    heads.wait_for("the database", || heads.host(standby).outside_path(&database).exists().then_some(()));
    let python = heads.command(standby, "/usr/bin/python3").args("-S -c").arg(SLOW_READER);
    let reader = python.arg(&database).start();
    reader.wait_for_stdout("reading");
    run_job(&heads, "meanwhile");
    let wait_for_warning = |heads: &FailoverCluster| {
        heads.wait_for("the warning", || {
            heads.dcsched(standby).stderr_text().contains("falls behind").then_some(())
        });
    };
    wait_for_warning(&heads);
    heads.stop_dcsched(standby);
    heads.start_dcsched(standby);
    wait_for_warning(&heads);

    reader.kill();
    JournalAudit::default().assert_members_agree(&heads);
    make_leader(&heads, standby);
    assert_eq!(load::check_exactly_once(&heads).0, 2);
}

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
