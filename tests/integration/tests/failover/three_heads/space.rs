//! An etcd that others use too: its history, and its quota.

use super::{assert_refused, cluster_spec, output_of, run_job, sh};
use dc_integration::cluster::{EtcdCluster, HEADS};
use dc_integration::{FailoverCluster, TestDir, built_path, until, workspace_root};
use std::net::TcpListener;

const QUOTA: &str = "--quota-backend-bytes 4000000";
/// Shell lines for a function `ctl`, which is etcdctl.
const FILL: &str = "for key in $(seq 99); do printf %0200000d 0 | ctl put other/$key || break; done";
const MAKE_ROOM: &str = r#"ctl del --prefix other/
    ctl compact --physical $(ctl get x -w fields | awk '/"Revision"/ { print $3 }')"#;

#[test]
fn a_full_etcd_is_named_and_disarmed_when_it_has_room() {
    if !EtcdCluster::is_installed("a full etcd") {
        return;
    }
    let test_dir = TestDir::new();
    test_dir
        .command(workspace_root().join("contrib/systemd/dc-certificates"))
        .args(". 127.0.0.1")
        .run()
        .assert_status(0);
    let [client, peer, own] =
        [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()).map(|it| it.local_addr().unwrap());
    let etcd = test_dir.command("etcd").args(&format!(
        "{QUOTA} --listen-client-urls https://{client} --advertise-client-urls https://{client} \
         --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
         --initial-cluster default=http://{peer} \
         --client-cert-auth --trusted-ca-file ca.pem --cert-file member.pem --key-file member.key"
    ));
    let _etcd = etcd.start();
    test_dir.write(
        "dc.toml",
        format!(
            "[scheduler]\nstate = \"scheduler\"\nlisten = \"{own}\"\n[failover]\netcd = [\"{client}\"]\nname = \"a\"\n\
             ca = \"ca.pem\"\ncertificate = \"member.pem\"\nkey = \"member.key\"\ntakeover = \"2s\"\n"
        ),
    );
    let sh = |text: &str| {
        let ctl = format!(
            "etcdctl --endpoints https://{client} --cacert ca.pem --cert member.pem --key member.key"
        );
        test_dir.command("sh").arg("-ec").arg(format!("ctl() {{ {ctl} \"$@\"; }}\n{text}")).run()
    };
    until("etcd", || (sh("ctl put other/a 1; ctl put other/a 2").code() == 0).then_some(()));
    sh("dcsched init scheduler").assert_status(0);
    let dcsched = test_dir.command(built_path("dcsched")).start();
    dcsched.wait_for_stderr("etcd has keys of others, such as other/a");

    sh(FILL).assert_stderr(&["database space exceeded"]);
    dcsched.wait_for_stderr("a cannot lead: etcd is full");
    sh("dcsched failover status").assert_status(1).assert_stderr_line(&["etcd is full"]);
    // Without a defragmentation the file is as large as before.
    sh(MAKE_ROOM).assert_status(0);
    sh("! dcsched failover status && ctl alarm list | grep NOSPACE").assert_status(0);
    assert!(!dcsched.diagnostics().contains("disarmed"), "{}", dcsched.diagnostics());

    sh("ctl defrag").assert_status(0);
    dcsched.wait_for_stderr("its space alarm is disarmed");
    until("a leader", || (sh("dcctl ping").code() == 0).then_some(()));
    assert_eq!(sh("ctl alarm list").assert_status(0).stdout_text(), "");
}

/// Runs shell lines on the first head, with the function `ctl`, and returns whether they succeed.
fn succeeds(heads: &FailoverCluster, text: &str) -> bool {
    let files = "--cacert etcd/ca.pem --cert etcd/member.pem --key etcd/member.key";
    let ctl = format!("ctl() {{ etcdctl --endpoints https://n2:{} {files} \"$@\"; }}", EtcdCluster::PORT);
    sh(heads, HEADS[0], &format!("{ctl}\n{text}")).run().code == 0
}

#[test]
#[ignore = "a part of tools/trust"]
fn three_heads_wait_until_each_member_of_etcd_has_room() {
    let Some(mut heads) = FailoverCluster::start("a full etcd of three members", cluster_spec()) else {
        return;
    };
    QUOTA.clone_into(&mut heads.etcd.options);
    HEADS.into_iter().for_each(|head| heads.etcd.kill(head));
    heads.start_etcd();
    let held = output_of(&heads, "dcbatch --parsable -H -o /dev/null --wrap true");
    let says = |words| HEADS.into_iter().filter(|head| heads.log(*head).contains(words)).count();
    heads.wait_for("a full etcd", || {
        (succeeds(&heads, FILL) && says("cannot lead: etcd is full") == 3).then_some(())
    });

    assert!(succeeds(&heads, &format!("{MAKE_ROOM}; ctl defrag")));
    let refused = sh(&heads, 0, "dcqueue").run();
    assert_refused(&refused, 125, "etcd is full");
    assert_refused(&sh(&heads, 0, "dcbatch --wrap true").run(), 125, "etcd is full");
    assert!(!refused.stderr.contains("quorum") && says("disarmed") == 0, "{}", heads.daemon_logs());

    assert!(succeeds(&heads, "ctl defrag --cluster"));
    heads.wait_until_settled();
    output_of(&heads, &format!("dcctl release {held}"));
    run_job(&heads, "afterwards");
    heads.assert_clean_shutdown();
}

#[test]
#[ignore = "a part of tools/trust"]
fn the_history_is_compacted_only_while_no_others_have_keys() {
    let Some(heads) = FailoverCluster::start("the history of a shared etcd", cluster_spec()) else { return };
    let is_kept = |file: &str| succeeds(&heads, &format!("ctl get --rev $(cat {file}) x"));
    let note = |file: &str| format!("ctl get x -w fields | awk '/\"Revision\"/ {{ print $3 }}' >{file}");
    let wait_long = |what: &str, holds: &dyn Fn() -> bool| {
        assert!(
            dc_integration::wait::within(3 * dc_integration::DEADLINE, || holds().then_some(())).is_some(),
            "{what}"
        );
    };
    assert!(succeeds(&heads, &note("alone")));
    wait_long("the compaction", &|| !is_kept("alone"));
    // The other user's key exists at one revision only, as a lock may.
    assert!(succeeds(
        &heads,
        &format!("{}; ctl put /other 1; ctl del /other; {}", note("before"), note("shared"))
    ));
    wait_long("the warning", &|| {
        HEADS.into_iter().any(|head| heads.log(head).contains("etcd has keys of others"))
    });
    assert!(is_kept("before") && is_kept("shared"));
    heads.assert_clean_shutdown();
}
