//! What a real host does to a node: shutdowns, file systems that hang or keep removed files, and its journal.

use dc_integration::cluster::{ClusterSpec, TestCluster};
use dc_integration::until;

fn one_node(what: &str) -> Option<TestCluster> {
    TestCluster::start(what, ClusterSpec::new(1, 3).lease_ms(60_000))
}

#[track_caller]
fn sh(cluster: &TestCluster, script: &str) -> String {
    cluster.command(0, "sh").arg("-ec").arg(script).run().assert_status(0).stdout.trim().to_owned()
}

/// Submits a script that logs its pid and its starter's in `run.JOB`, and waits for the file `go`.
fn start_script(cluster: &TestCluster, first_command: &str) -> String {
    let script =
        format!("{first_command}; echo $$ $PPID >>run.$DC_JOB_ID; until [ -e go ]; do sleep 0.02; done");
    let job = sh(cluster, &format!("dcbatch --parsable --wrap '{script}'"));
    sh(cluster, &format!("until [ -s run.{job} ]; do sleep 0.02; done"));
    job
}

#[test]
fn a_script_that_a_shutdown_stops_before_its_starter_is_requeued() {
    let Some(mut cluster) = one_node("a shutdown") else { return };
    let jobs = [":", "trap \"exit 0\" TERM"].map(|first| start_script(&cluster, first));
    cluster.kill_dcd(0);
    sh(
        &cluster,
        "cat run.* | while read script starter; do
            kill $script; until read _ _ state _ </proc/$script/stat; [ $state = Z ]; do :; done; kill $starter
        done; touch go",
    );
    cluster.start_dcd(0);
    for job in jobs {
        assert_eq!(sh(&cluster, &format!("dcctl wait {job} >&2; wc -l <run.{job}")), "2");
    }
}

/// A stopped starter is as silent as one in a file system that hangs.
#[test]
fn a_silent_starter_keeps_its_job_over_restarts_unless_that_is_cancelled() {
    let Some(mut cluster) = one_node("a starter that hangs") else { return };
    let [kept, cancelled] = [":"; 2].map(|first| start_script(&cluster, first));
    sh(&cluster, "kill -STOP $(cut -d ' ' -f 2 run.*)");
    cluster.restart_dcsched();
    cluster.restart_dcd(0);
    cluster.dcd(0).wait_for_stderr(&format!("the job waits job={kept}"));
    sh(&cluster, &format!("dcbatch -W --wrap true; dccancel {cancelled}"));
    sh(&cluster, "dcbatch -W -n 2 --wrap true");
    let script = format!(
        "kill -CONT $(cut -d ' ' -f 2 run.{kept}); touch go; dcctl wait {kept} >&2; cat run.* | wc -l"
    );
    assert_eq!(sh(&cluster, &script), "2");
    cluster.assert_clean_shutdown();
}

#[test]
fn items_follow_a_dcd_to_its_new_port() {
    let Some(mut cluster) = one_node("a new port") else { return };
    let worker = "while read item; do touch begun; until [ -e go ]; do sleep 0.02; done; echo $item; done";
    sh(&cluster, "seq 5 >items");
    let dcrun = cluster.command(0, "dcrun").args("-n 1 --items items sh -c").arg(worker).start();
    sh(&cluster, "until [ -e begun ]; do sleep 0.02; done");
    let config = std::fs::read_to_string(cluster.config_path()).unwrap();
    assert!(config.contains(":7200"), "{config}");
    std::fs::write(cluster.config_path(), config.replace(":7200", ":7201")).unwrap();
    cluster.restart_dcd(0);
    sh(&cluster, "touch go");
    assert_eq!(dcrun.finish().assert_status(0).stdout, "1\n2\n3\n4\n5\n");
}

#[test]
fn lines_for_the_journal_have_priorities() {
    let Some(cluster) = TestCluster::create("the journal", ClusterSpec::new(1, 1)) else { return };
    let script = ": >log; JOURNAL_STREAM=$(stat -c %d:%i log) exec dcsched 2>>log";
    let _daemon = cluster.command(0, "sh").arg("-c").arg(script).start();
    until("a line", || sh(&cluster, "cat log || :").contains("<6> INFO ").then_some(()));
}

/// bindfs keeps a removed file while it is open, as NFS does.
#[test]
fn a_run_leaves_no_directory_on_a_network_file_system() {
    if !std::path::Path::new("/dev/fuse").exists() {
        return dc_test_support::skip!("there is no /dev/fuse");
    }
    let Some(cluster) = TestCluster::create("a home on NFS", ClusterSpec::new(1, 1)) else { return };
    sh(&cluster, "mkdir served home; bindfs served home; echo P1 2 1 11 >a.pbm; seq 3 >lines");
    for job in ["true", "--items lines cat", "--domain a.pbm --result stdout --merge concat:all echo"] {
        let script = format!("dcrun --local -q -n 1 --spool home/job {job} 2>&1 >/dev/null; ls -A served");
        assert_eq!(sh(&cluster, &script), "", "{job}");
    }
    sh(&cluster, "umount -l home");
}
