//! Losses beyond one dcsched: etcd's quorum, and a whole site.

use super::audit::Audit;
use super::load::Submitters;
use super::work::Work;
use super::{is_refused, load, others, plan, run_job, sh};
use dc_integration::cluster::HEADS;
use dc_integration::{Heads, Job, Ledger, Plan};

const LEASE_MS: u64 = 20_000;

#[test]
#[ignore = "a part of tools/trust"]
fn without_a_quorum_commands_say_so_and_no_work_is_lost() {
    let Some(mut heads) = Heads::start("no quorum", plan().lease_ms(LEASE_MS)) else { return };
    let (work, submitters) = (Work::begin(&heads), Submitters::start(&heads, 2, 0.3));

    let leader = heads.until_settled();
    let stepped = heads.log(leader).matches("steps down").count();
    others(leader).into_iter().for_each(|head| heads.etcd.kill(head));
    heads.until("the leader's end", || {
        (heads.log(leader).matches("steps down").count() > stepped).then_some(())
    });
    heads.start_etcd();
    run_job(&heads, "within-the-lease");
    work.is_undisturbed(&heads);

    // This time two whole heads are lost, and the leader is one of them.
    let last = others(heads.until_settled())[0];
    let crons = load::install_cron(&heads, &[5]);
    others(last).into_iter().for_each(|head| heads.host(head).power_off());
    work.begin_step(&heads);
    let commands =
        ["dcqueue", "dcinfo", "dcacct", "dcctl members", "dcrun true", "sbatch --wrap true", "squeue"];
    let mut commands: Vec<_> = commands.iter().map(|text| sh(&heads, 0, text).start()).collect();
    commands.push(sh(&heads, last, "dcqueue").start());
    commands.push(sh(&heads, last, "dcsched failover status").start());
    for ended in commands.into_iter().map(|command| command.finish()) {
        // Slurm's commands have Slurm's status and words.
        let is_right = matches!(ended.code, 1 | 125) && ended.err.lines().count() == 1;
        let is_slurms = ended.code == 1 && ended.err.contains("Unable to contact slurm controller");
        assert!(is_right && (is_slurms || ended.err.contains("quorum")), "{ended:?}\n{}", heads.said());
        print!("{}", ended.err);
    }
    is_refused(&sh(&heads, last, "dcsched token").run(), 125, "quorum");
    heads.until("the ranks' pause", || {
        let is_paused = |alive_ns| Ledger::now_ns() > alive_ns + 5_000_000_000;
        heads.ledger.entries().iter().all(|entry| is_paused(entry.alive_ns)).then_some(())
    });

    others(last).into_iter().for_each(|head| heads.net.power_on(head));
    heads.start_etcd();
    others(last).into_iter().for_each(|head| heads.start_dcsched(head));
    run_job(&heads, "after-the-lease");
    load::until_run(&heads, &crons);
    submitters.stop(&heads);
    work.finish(&heads);
    load::check(&heads);
    heads.until_settled();
    Audit::default().members_agree(&heads);
    heads.ends_clean();
}

#[test]
#[ignore = "a part of tools/trust"]
fn jobs_go_on_when_one_of_three_sites_is_lost() {
    let what = "three sites with 20 ms between them";
    let Some(mut heads) = Heads::start(what, Plan::with_heads(3, 4).lease_ms(LEASE_MS).keep("partner"))
    else {
        return;
    };
    // Each site has a head and a node; the login host is at a fourth place.
    heads.net.delay_between(&[&[0], &[1, 4], &[2, 5], &[3, 6]], 20);
    let job = Job { step_us: 20_000, ..Job::new("spread", 6, 1500) };
    let dcrun = job.start(&heads, 0, "-N 3 -n 6");
    heads.until("all ranks", || (heads.ledger.entries().len() == 6).then_some(()));
    let old = heads.until_settled();
    let (node, lost) = (old + 3, heads.host(old + 3).name().to_owned());
    // Jobs on the lost node could rightly run twice.
    let submitters = Submitters::start_with(&heads, 2, 0.1, &format!("-x {lost}"));
    heads.until("checkpoints", || {
        heads.ledger.entries().iter().all(|it| it.alive_ns > it.start_ns + 5_000_000_000).then_some(())
    });

    let fault_ns = Ledger::now_ns();
    [old, node].into_iter().for_each(|host| heads.host(host).power_off());
    let accepted = heads.until("a submission", || {
        load::told(&heads).into_iter().find(|it| it.id.is_some() && it.began_ns > fault_ns)
    });
    job.is_done(&heads, dcrun);
    let entries = heads.ledger.entries();
    for first in &entries[..6] {
        let last = entries.iter().rfind(|entry| entry.subtask == first.subtask).unwrap();
        // A lost rank resumes from the copy of its checkpoint at another site.
        let is_right = if first.host == lost { last.host != lost && last.from > 0 } else { last == first };
        assert!(is_right && last.has_ended, "{first:?}\n{last:?}\n{}", heads.said());
    }
    heads.ledger.is_right();

    heads.replace_host(old, others(old)[0]);
    heads.power_on(node);
    heads.until_up(&HEADS.map(|head| head + 3));
    submitters.stop(&heads);
    let (jobs, _) = load::check(&heads);
    heads.until_settled();
    Audit::default().members_agree(&heads);
    heads.ends_clean();
    let seconds = (accepted.ended_ns - fault_ns) as f64 / 1e9;
    println!("trust: {what}, one lost: {jobs} jobs, the next submission accepted after {seconds:.1} s");
}
