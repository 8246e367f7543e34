//! What an operator does: turn fail-over on and off, list the members, hand the leadership over.

use super::audit::Audit;
use super::load::Submitters;
use super::work::Work;
use super::{is_refused, keys, load, make_leader, others, out, plan, run_job, sh, stops};
use dc_integration::Heads;
use dc_integration::cluster::{HEADS, field};
use std::fs;

fn restart_dcds(heads: &mut Heads) {
    for node in heads.node_hosts() {
        heads.restart_dcd(node);
    }
}

fn turn_on(heads: &mut Heads) {
    heads.stop_dcsched(1);
    heads.configure(true);
    heads.start_dcsched(1);
    heads.until_listening(1);
    heads.add_standbys();
    restart_dcds(heads);
}

#[test]
#[ignore = "a part of tools/trust"]
fn an_existing_cluster_turns_it_on_and_off_with_its_jobs() {
    let Some(mut heads) = Heads::start_single("fail-over on and off", plan()) else { return };
    let (work, mut audit) = (Work::begin(&heads), Audit::default());
    run_job(&heads, "alone");
    let token = || sh(&heads, 1, "dcsched token --role client").run().ends_with(0).out.trim().to_owned();
    let (used, unused) = (token(), token());
    keys::join(&heads, "first", &used);

    heads.start_etcd();
    turn_on(&mut heads);
    audit.members_agree(&heads);
    work.is_undisturbed(&heads);

    // The head that continues alone lacks the newest job and key when it turns fail-over off.
    heads.stop_dcsched(1);
    run_job(&heads, "together");
    keys::is_used(&heads, &used);
    keys::join(&heads, "second", &unused);
    let refused = sh(&heads, 1, "dcsched failover off").run();
    is_refused(&refused, 125, "stop");
    others(1).into_iter().for_each(|head| heads.dcsched(head).signal(nix::sys::signal::Signal::SIGTERM));
    others(1).into_iter().for_each(|head| heads.stop_dcsched(head));
    sh(&heads, 1, "dcsched failover off").run().ends_with(0);
    heads.start_dcsched(2);
    stops(&heads, 2, "off");
    heads.configure(false);
    heads.start_dcsched(1);
    restart_dcds(&mut heads);
    run_job(&heads, "alone-again");
    assert!(keys::is_trusted(&heads, "first") && keys::is_trusted(&heads, "second"));
    audit.read(&heads, 1);
    work.is_undisturbed(&heads);

    for head in others(1) {
        fs::remove_dir_all(heads.host(head).outside(heads.state())).unwrap();
    }
    turn_on(&mut heads);
    heads.erase(1);
    run_job(&heads, "together-again");
    heads.add_member(1, 2);
    heads.until_settled();
    // Commands that started with one address look for their scheduler there.
    make_leader(&heads, 1);
    work.finish(&heads);
    load::check(&heads);
    audit.members_agree(&heads);
    heads.ends_clean();
}

#[test]
#[ignore = "a part of tools/trust"]
fn members_are_listed_and_upgraded_one_after_another() {
    let Some(mut heads) = Heads::start("members and handover", plan()) else { return };
    let (work, submitters) = (Work::begin(&heads), Submitters::start(&heads, 2, 0.1));
    let version = out(&heads, "dcsched --version");
    for row in heads.until("the members", || heads.members().filter(|rows| rows.len() == 3)) {
        assert!(version.contains(&field(&row, "version")) && row["config"] == "same", "{row}");
        assert!(
            row["record"].as_u64() > Some(0) && row["behind"].is_u64() && row["lag_ms"].is_u64(),
            "{row}"
        );
    }
    is_refused(&sh(&heads, 0, "dcctl handover n9").run(), 1, "n9");

    for _ in HEADS {
        let old = heads.until_settled();
        let next = others(old)[0];
        out(&heads, &format!("dcctl handover {}", heads.host(next).name()));
        assert!(heads.dcsched(next).err().contains("takes over"), "{}", heads.said());
        heads.stop_dcsched(old);
        heads.start_dcsched(old);
    }
    let old = heads.until_settled();
    out(&heads, "dcctl handover");
    heads.until_leader_is_not(old);

    // A stopped leader is listed as lost, falls behind, and cannot be handed the leadership.
    let old = heads.until_settled();
    let name = heads.host(old).name().to_owned();
    heads.stop_dcsched(old);
    heads.until("a lost member", || {
        let row = heads.members()?.into_iter().find(|row| row["name"] == name)?;
        (row["role"] == "lost" && row["behind"].as_u64()? > 0 && row["lag_ms"].as_u64()? > 0).then_some(())
    });
    is_refused(&sh(&heads, 0, &format!("dcctl handover {name}")).run(), 1, &name);
    for table in
        [out(&heads, "dcctl members"), sh(&heads, old, "dcsched failover status").run().ends_with(0).out]
    {
        println!("{table}");
        let is_listed = |name: &str| table.lines().any(|line| line.starts_with(name));
        assert!(
            HEADS.iter().all(|head| is_listed(heads.host(*head).name())) && table.contains("leader"),
            "{table}"
        );
    }
    sh(&heads, others(old)[0], &format!("dcsched failover forget {name}")).run().ends_with(0);
    heads.until("two members", || heads.members().filter(|rows| rows.len() == 2));
    heads.erase(old);
    heads.add_member(old, others(old)[1]);

    let standby = others(heads.until_settled())[0];
    for command in ["token --role client", "untrust client root.n1"] {
        is_refused(&sh(&heads, standby, &format!("dcsched {command}")).run(), 125, "lead");
    }
    submitters.stop(&heads);
    work.finish(&heads);
    assert_eq!(load::check(&heads).1, 0, "{}", super::read(&heads, "refusals"));
    Audit::default().members_agree(&heads);
    heads.ends_clean();
}
