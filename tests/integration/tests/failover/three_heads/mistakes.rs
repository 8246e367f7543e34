//! An operator's mistakes on one head. Each is reported in one line, and the other heads keep working.

use super::audit::JournalAudit;
use super::{assert_refused, cluster_spec, load, other_heads, read, run_job, sh, write};
use dc_integration::FailoverCluster;
use dc_integration::cluster::EtcdCluster;
use dc_integration::hosts::HostProcess;
use dc_integration::wait::{DEADLINE, within};

/// Starts dcsched on a head with a changed dc.toml.
fn start_with(heads: &FailoverCluster, head: usize, change: impl Fn(String) -> String) -> HostProcess {
    let (right, wrong) = (read(heads, "dc.toml"), change(read(heads, "dc.toml")));
    assert_ne!(wrong, right);
    write(heads, "wrong.toml", &wrong);
    heads.command(head, "dcsched").args("--config wrong.toml").start()
}

/// Waits for a line with these words; dcsched may end, or keep trying. It must not have led.
#[track_caller]
fn assert_complains(dcsched: &HostProcess, words: &str) {
    // The case is ignored, because dcsched quotes etcd's alert `BadCertificate` if that arrives before the close.
    let has_said = || dcsched.stderr_text().to_lowercase().contains(&words.to_lowercase()).then_some(());
    assert!(within(DEADLINE, has_said).is_some(), "no {words:?}: {}", dcsched.diagnostics());
    println!("{}", dcsched.stderr_text());
    dcsched.kill();
    assert!(
        !dcsched.stderr_text().contains("takes over") && !dcsched.stderr_text().contains("follows"),
        "{}",
        dcsched.diagnostics()
    );
}

#[test]
#[ignore = "a part of tools/trust"]
fn operator_mistakes_on_one_head_are_reported_and_harmless() {
    let Some(mut heads) = FailoverCluster::start("mistakes with fail-over", cluster_spec()) else { return };
    let head = other_heads(heads.wait_until_settled())[0];
    let mut audit = JournalAudit::default();
    heads.stop_dcsched(head);
    let last = audit.read(&heads, head);

    heads.etcd.make_certificates(&heads.net, &heads.net.shared_dir().join("foreign"));
    let foreign = |files: &[&str]| {
        let swap =
            |text: String, file: &&str| text.replace(&format!("etcd/{file}"), &format!("foreign/{file}"));
        start_with(&heads, head, |text| files.iter().fold(text, swap))
    };
    assert_complains(&foreign(&["member.pem", "member.key"]), "certificate");
    assert_complains(&foreign(&["ca.pem"]), "certificate");
    assert_complains(&foreign(&["member.key"]), "key");
    assert_complains(&start_with(&heads, head, |text| text.replace("member.pem", "none.pem")), "none.pem");
    let curl =
        format!("curl -sf --noproxy '*' --cacert etcd/ca.pem https://n2:{}/version", EtcdCluster::PORT);
    assert_ne!(sh(&heads, 0, &curl).run().code, 0, "etcd answers without a certificate");
    sh(&heads, 0, &format!("{curl} --cert etcd/member.pem --key etcd/member.key")).run().assert_status(0);

    let without_table = start_with(&heads, head, |text| text.split("[failover]").next().unwrap().to_owned());
    assert_refused(&without_table.finish(), 125, "failover off");

    let (state, other) = (heads.state_dir().display().to_string(), heads.state_dir().with_file_name("other"));
    heads.command(head, "dcsched").arg("init").arg(&other).run().assert_status(0);
    assert_complains(
        &start_with(&heads, head, |text| text.replace(&state, other.to_str().unwrap())),
        "cluster",
    );
    assert_eq!(audit.read(&heads, head), last);

    // This mistake shows at the leader's next commits, so the standby follows until then.
    let taken = format!("name = {:?}\n", heads.host(heads.leader()).name());
    let ended = start_with(&heads, head, |text| text + &taken).finish().assert_status(125);
    assert!(ended.stderr.trim_end().ends_with("its own name in [failover], or leave it out"), "{ended:?}");

    // A plain restore has skipped numbers and raised the epoch, so its state is no member's.
    sh(&heads, other_heads(head)[0], "dcsched backup saved").run().assert_status(0);
    let restored = heads.state_dir().with_file_name("restored");
    heads.command(head, "dcsched").args("restore saved --state").arg(&restored).run().assert_status(0);
    assert_complains(
        &start_with(&heads, head, |text| text.replace(&state, restored.to_str().unwrap())),
        "--standby",
    );

    run_job(&heads, "afterwards");
    heads.start_dcsched(head);
    heads.wait_until_settled();
    load::check_exactly_once(&heads);
    audit.assert_members_agree(&heads);
    heads.assert_clean_shutdown();
}
