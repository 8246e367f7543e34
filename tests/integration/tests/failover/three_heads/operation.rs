//! What an operator does: turn fail-over on and off, list the members, hand the leadership over.

use super::audit::JournalAudit;
use super::load::BackgroundSubmitters;
use super::work::LongJobs;
use super::{
    assert_refused, cluster_spec, keys, load, make_leader, other_heads, output_of, run_job, sh,
    wait_for_dcsched_failure,
};
use dc_integration::FailoverCluster;
use dc_integration::cluster::{HEADS, field};
use std::fs;

fn restart_dcds(heads: &mut FailoverCluster) {
    for node in heads.node_hosts() {
        heads.restart_dcd(node);
    }
}

fn turn_on(heads: &mut FailoverCluster) {
    heads.stop_dcsched(1);
    heads.configure(true);
    heads.start_dcsched(1);
    heads.wait_until_listening(1);
    heads.add_standbys();
    restart_dcds(heads);
}

#[test]
#[ignore = "a part of tools/trust"]
fn failover_is_turned_on_and_off_under_running_jobs() {
    let Some(mut heads) = FailoverCluster::start_single("fail-over on and off", cluster_spec()) else {
        return;
    };
    let (work, mut audit) = (LongJobs::start(&heads), JournalAudit::default());
    run_job(&heads, "alone");
    let token =
        || sh(&heads, 1, "dcsched token --role client").run().assert_status(0).stdout.trim().to_owned();
    let (used, unused) = (token(), token());
    keys::join(&heads, "first", &used);

    heads.start_etcd();
    turn_on(&mut heads);
    audit.assert_members_agree(&heads);
    work.assert_undisturbed(&heads);

    // The head that continues alone lacks the newest job and key when it turns fail-over off.
    heads.stop_dcsched(1);
    run_job(&heads, "together");
    keys::assert_token_spent(&heads, &used);
    keys::join(&heads, "second", &unused);
    let refused = sh(&heads, 1, "dcsched failover off").run();
    assert_refused(&refused, 125, "stop");
    other_heads(1).into_iter().for_each(|head| heads.dcsched(head).signal(nix::sys::signal::Signal::SIGTERM));
    other_heads(1).into_iter().for_each(|head| heads.stop_dcsched(head));
    sh(&heads, 1, "dcsched failover off").run().assert_status(0);
    heads.start_dcsched(2);
    wait_for_dcsched_failure(&heads, 2, "off");
    heads.configure(false);
    heads.start_dcsched(1);
    restart_dcds(&mut heads);
    run_job(&heads, "alone-again");
    assert!(keys::is_trusted(&heads, "first") && keys::is_trusted(&heads, "second"));
    audit.read(&heads, 1);
    work.assert_undisturbed(&heads);

    for head in other_heads(1) {
        fs::remove_dir_all(heads.host(head).outside_path(heads.state_dir())).unwrap();
    }
    turn_on(&mut heads);
    heads.erase_state(1);
    run_job(&heads, "together-again");
    heads.add_member(1, 2);
    heads.wait_until_settled();
    // Commands that started with one address look for their scheduler there.
    make_leader(&heads, 1);
    work.finish(&heads);
    load::check_exactly_once(&heads);
    audit.assert_members_agree(&heads);
    heads.assert_clean_shutdown();
}

#[test]
#[ignore = "a part of tools/trust"]
fn members_are_listed_and_upgraded_one_after_another() {
    let Some(mut heads) = FailoverCluster::start("members and handover", cluster_spec()) else { return };
    let (work, submitters) = (LongJobs::start(&heads), BackgroundSubmitters::start(&heads, 2, 0.1));
    let version = output_of(&heads, "dcsched --version");
    for row in heads.wait_for("the members", || heads.members().filter(|rows| rows.len() == 3)) {
        assert!(version.contains(&field(&row, "version")) && row["config"] == "same", "{row}");
        assert!(
            row["record"].as_u64() > Some(0) && row["behind"].is_u64() && row["lag_ms"].is_u64(),
            "{row}"
        );
    }
    assert_refused(&sh(&heads, 0, "dcctl handover n9").run(), 1, "n9");

    for _ in HEADS {
        let old = heads.wait_until_settled();
        let next = other_heads(old)[0];
        output_of(&heads, &format!("dcctl handover {}", heads.host(next).name()));
        assert!(heads.dcsched(next).stderr_text().contains("takes over"), "{}", heads.daemon_logs());
        heads.stop_dcsched(old);
        heads.start_dcsched(old);
    }
    let old = heads.wait_until_settled();
    output_of(&heads, "dcctl handover");
    heads.wait_for_new_leader(old);

    // A stopped leader is listed as lost, falls behind, and cannot be handed the leadership.
    let old = heads.wait_until_settled();
    let name = heads.host(old).name().to_owned();
    heads.stop_dcsched(old);
    heads.wait_for("a lost member", || {
        let row = heads.members()?.into_iter().find(|row| row["name"] == name)?;
        (row["role"] == "lost" && row["behind"].as_u64()? > 0 && row["lag_ms"].as_u64()? > 0).then_some(())
    });
    assert_refused(&sh(&heads, 0, &format!("dcctl handover {name}")).run(), 1, &name);
    for table in [
        output_of(&heads, "dcctl members"),
        sh(&heads, old, "dcsched failover status").run().assert_status(0).stdout,
    ] {
        println!("{table}");
        let is_listed = |name: &str| table.lines().any(|line| line.starts_with(name));
        assert!(
            HEADS.iter().all(|head| is_listed(heads.host(*head).name())) && table.contains("leader"),
            "{table}"
        );
    }
    sh(&heads, other_heads(old)[0], &format!("dcsched failover forget {name}")).run().assert_status(0);
    heads.wait_for("two members", || heads.members().filter(|rows| rows.len() == 2));
    heads.erase_state(old);
    heads.add_member(old, other_heads(old)[1]);

    let standby = other_heads(heads.wait_until_settled())[0];
    for command in ["token --role client", "untrust client root.n1"] {
        assert_refused(&sh(&heads, standby, &format!("dcsched {command}")).run(), 125, "lead");
    }
    submitters.stop(&heads);
    work.finish(&heads);
    assert_eq!(load::check_exactly_once(&heads).1, 0, "{}", super::read(&heads, "refusals"));
    JournalAudit::default().assert_members_agree(&heads);
    heads.assert_clean_shutdown();
}
