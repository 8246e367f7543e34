//! Losses beyond one dcsched: etcd's quorum, and a whole site.

use super::audit::JournalAudit;
use super::load::BackgroundSubmitters;
use super::work::LongJobs;
use super::{assert_refused, cluster_spec, load, other_heads, run_job, sh};
use dc_integration::cluster::HEADS;
use dc_integration::{ClusterSpec, FailoverCluster, Ledger, LedgerJob};

const LEASE_MS: u64 = 20_000;

#[test]
#[ignore = "a part of tools/trust"]
fn quorum_loss_is_reported_and_loses_no_work() {
    let Some(mut heads) = FailoverCluster::start("no quorum", cluster_spec().lease_ms(LEASE_MS)) else {
        return;
    };
    let (work, submitters) = (LongJobs::start(&heads), BackgroundSubmitters::start(&heads, 2, 0.3));

    let leader = heads.wait_until_settled();
    let stepped = heads.log(leader).matches("steps down").count();
    other_heads(leader).into_iter().for_each(|head| heads.etcd.kill(head));
    heads.wait_for("the leader's end", || {
        (heads.log(leader).matches("steps down").count() > stepped).then_some(())
    });
    heads.start_etcd();
    run_job(&heads, "within-the-lease");
    work.assert_undisturbed(&heads);

    // This time two whole heads are lost, and the leader is one of them.
    let last = other_heads(heads.wait_until_settled())[0];
    let crons = load::install_cron(&heads, &[5]);
    other_heads(last).into_iter().for_each(|head| heads.host(head).power_off());
    work.start_step(&heads);
    let commands =
        ["dcqueue", "dcinfo", "dcacct", "dcctl members", "dcrun true", "sbatch --wrap true", "squeue"];
    let mut commands: Vec<_> = commands.iter().map(|text| sh(&heads, 0, text).start()).collect();
    commands.push(sh(&heads, last, "dcqueue").start());
    commands.push(sh(&heads, last, "dcsched failover status").start());
    for ended in commands.into_iter().map(|command| command.finish()) {
        // Slurm's commands have Slurm's status and words.
        let is_right = matches!(ended.code, 1 | 125) && ended.stderr.lines().count() == 1;
        let is_slurms = ended.code == 1 && ended.stderr.contains("Unable to contact slurm controller");
        assert!(
            is_right && (is_slurms || ended.stderr.contains("quorum")),
            "{ended:?}\n{}",
            heads.daemon_logs()
        );
        print!("{}", ended.stderr);
    }
    assert_refused(&sh(&heads, last, "dcsched token").run(), 125, "quorum");
    heads.wait_for("the ranks' pause", || {
        let is_paused = |alive_ns| Ledger::now_ns() > alive_ns + 5_000_000_000;
        heads.ledger.entries().iter().all(|entry| is_paused(entry.alive_ns)).then_some(())
    });

    other_heads(last).into_iter().for_each(|head| heads.net.power_on(head));
    heads.start_etcd();
    other_heads(last).into_iter().for_each(|head| heads.start_dcsched(head));
    run_job(&heads, "after-the-lease");
    load::wait_until_run(&heads, &crons);
    submitters.stop(&heads);
    work.finish(&heads);
    load::check_exactly_once(&heads);
    heads.wait_until_settled();
    JournalAudit::default().assert_members_agree(&heads);
    heads.assert_clean_shutdown();
}

#[test]
#[ignore = "a part of tools/trust"]
fn jobs_survive_loss_of_one_of_three_sites() {
    let what = "three sites with 20 ms between them";
    let Some(mut heads) =
        FailoverCluster::start(what, ClusterSpec::with_heads(3, 4).lease_ms(LEASE_MS).keep("partner"))
    else {
        return;
    };
    // Each site has a head and a node; the login host is at a fourth place.
    heads.net.delay_between(&[&[0], &[1, 4], &[2, 5], &[3, 6]], 20);
    let job = LedgerJob { step_us: 20_000, ..LedgerJob::new("spread", 6, 1500) };
    let dcrun = job.start(&heads, 0, "-N 3 -n 6");
    heads.wait_for("all ranks", || (heads.ledger.entries().len() == 6).then_some(()));
    let old = heads.wait_until_settled();
    let (node, lost) = (old + 3, heads.host(old + 3).name().to_owned());
    // Jobs on the lost node could rightly run twice.
    let submitters = BackgroundSubmitters::start_with(&heads, 2, 0.1, &format!("-x {lost}"));
    heads.wait_for("checkpoints", || {
        heads.ledger.entries().iter().all(|it| it.alive_ns > it.start_ns + 5_000_000_000).then_some(())
    });

    let fault_ns = Ledger::now_ns();
    [old, node].into_iter().for_each(|host| heads.host(host).power_off());
    let accepted = heads.wait_for("a submission", || {
        load::submissions(&heads).into_iter().find(|it| it.id.is_some() && it.began_ns > fault_ns)
    });
    job.assert_completes(&heads, dcrun);
    let entries = heads.ledger.entries();
    for first in &entries[..6] {
        let last = entries.iter().rfind(|entry| entry.subtask == first.subtask).unwrap();
        // A lost rank resumes from the copy of its checkpoint at another site.
        let is_right =
            if first.host == lost { last.host != lost && last.restart_step > 0 } else { last == first };
        assert!(is_right && last.has_ended, "{first:?}\n{last:?}\n{}", heads.daemon_logs());
    }
    heads.ledger.assert_consistent();

    heads.replace_host(old, other_heads(old)[0]);
    heads.power_on(node);
    heads.wait_until_up(&HEADS.map(|head| head + 3));
    submitters.stop(&heads);
    let (jobs, _) = load::check_exactly_once(&heads);
    heads.wait_until_settled();
    JournalAudit::default().assert_members_agree(&heads);
    heads.assert_clean_shutdown();
    let seconds = (accepted.ended_ns - fault_ns) as f64 / 1e9;
    println!("trust: {what}, one lost: {jobs} jobs, the next submission accepted after {seconds:.1} s");
}
