//! An operator's mistakes on one head. Each is reported in one line, and the other heads keep working.

use super::audit::Audit;
use super::{is_refused, load, others, plan, read, run_job, sh, write};
use dc_integration::Heads;
use dc_integration::cluster::Etcd;
use dc_integration::hosts::Inside;

/// Starts dcsched on a head with a changed dc.toml.
fn start_with(heads: &Heads, head: usize, change: impl Fn(String) -> String) -> Inside {
    let (right, wrong) = (read(heads, "dc.toml"), change(read(heads, "dc.toml")));
    assert_ne!(wrong, right);
    write(heads, "wrong.toml", &wrong);
    heads.ask(head, "dcsched").words("--config wrong.toml").start()
}

/// Waits for a line with these words; dcsched may end, or keep trying. It must not have led.
#[track_caller]
fn complains(dcsched: &Inside, words: &str) {
    println!("{}", dcsched.says(words));
    dcsched.kill();
    assert!(
        !dcsched.err().contains("takes over") && !dcsched.err().contains("follows"),
        "{}",
        dcsched.said()
    );
}

#[test]
#[ignore = "a part of tools/trust"]
fn mistakes_are_named_and_harm_nothing() {
    let Some(mut heads) = Heads::start("mistakes with fail-over", plan()) else { return };
    let head = others(heads.until_settled())[0];
    let mut audit = Audit::default();
    heads.stop_dcsched(head);
    let last = audit.read(&heads, head);

    heads.etcd.make_certificates(&heads.net, &heads.net.shared().join("foreign"));
    let foreign = |files: &[&str]| {
        let swap =
            |text: String, file: &&str| text.replace(&format!("etcd/{file}"), &format!("foreign/{file}"));
        start_with(&heads, head, |text| files.iter().fold(text, swap))
    };
    complains(&foreign(&["member.pem", "member.key"]), "certificate");
    complains(&foreign(&["ca.pem"]), "certificate");
    complains(&foreign(&["member.key"]), "key");
    complains(&start_with(&heads, head, |text| text.replace("member.pem", "none.pem")), "none.pem");
    let curl = format!("curl -sf --noproxy '*' --cacert etcd/ca.pem https://n2:{}/version", Etcd::PORT);
    assert_ne!(sh(&heads, 0, &curl).run().code, 0, "etcd answers without a certificate");
    sh(&heads, 0, &format!("{curl} --cert etcd/member.pem --key etcd/member.key")).run().ends_with(0);

    let without_table = start_with(&heads, head, |text| text.split("[failover]").next().unwrap().to_owned());
    is_refused(&without_table.finish(), 125, "failover off");

    let (state, other) = (heads.state().display().to_string(), heads.state().with_file_name("other"));
    heads.ask(head, "dcsched").arg("init").arg(&other).run().ends_with(0);
    complains(&start_with(&heads, head, |text| text.replace(&state, other.to_str().unwrap())), "cluster");
    assert_eq!(audit.read(&heads, head), last);

    // This mistake shows at the leader's next commits, so the standby follows until then.
    let taken = format!("name = {:?}\n", heads.host(heads.leader()).name());
    let ended = start_with(&heads, head, |text| text + &taken).finish().ends_with(125);
    assert!(ended.err.trim_end().ends_with("its own name in [failover], or leave it out"), "{ended:?}");

    // A plain restore has skipped numbers and raised the epoch, so its state is no member's.
    sh(&heads, others(head)[0], "dcsched backup saved").run().ends_with(0);
    let restored = heads.state().with_file_name("restored");
    heads.ask(head, "dcsched").words("restore saved --state").arg(&restored).run().ends_with(0);
    complains(
        &start_with(&heads, head, |text| text.replace(&state, restored.to_str().unwrap())),
        "--standby",
    );

    run_job(&heads, "afterwards");
    heads.start_dcsched(head);
    heads.until_settled();
    load::check(&heads);
    audit.members_agree(&heads);
    heads.ends_clean();
}
