//! One fail-over, with all promises checked on the same cluster.

use super::audit::Audit;
use super::load::Submitters;
use super::work::Work;
use super::{keys, load, on_leader, out, plan, sh};
use dc_integration::Heads;
use dc_integration::http::Web;

/// The body of dcweb's answer; `None` after an error.
fn get(heads: &Heads, web: &Web, route: &str) -> Option<String> {
    let curl = heads.ask(0, "curl").words("-sf --noproxy * -H").arg(format!("X-DC-Token: {}", web.token));
    let ended = curl.arg(format!("http://{}/api/v1/{route}", web.address)).run();
    (ended.code == 0).then_some(ended.out)
}

#[test]
fn the_leader_is_killed_and_its_disk_erased() {
    let Some(mut heads) = Heads::start("a fail-over", plan()) else { return };
    let work = Work::begin(&heads);
    let dcweb = heads.ask(0, "dcweb").start();
    let web = Web::at(&dcweb.prints("http://")).unwrap();
    heads.until("dcweb's list", || get(&heads, &web, "jobs").filter(|jobs| jobs.contains("attached")));
    out(&heads, "sbatch -W -J before -o /dev/null --wrap true");
    let booked =
        |heads: &Heads| out(heads, "sacct -nP --name before --format jobid,state,submit,start,end,nodelist");
    let before = booked(&heads);
    assert!(before.contains("COMPLETED"), "{before}");

    let [used, unused, revoked] = [(); 3].map(|()| keys::token(&heads));
    keys::join(&heads, "revoked", &revoked);
    out(&heads, "for name in cancelled released; do sbatch -H -J $name -o /dev/null --wrap true; done");
    let submitters = Submitters::start(&heads, 2, 0.3);
    // The first run is the old leader's, and the second is due while there is none.
    let crons = load::install_cron(&heads, &[2, 4]);
    load::until_run(&heads, &crons[..1]);
    keys::join(&heads, "joined", &used);
    on_leader(&heads, "dcsched untrust client revoked");

    let (old, mut audit) = (heads.leader(), Audit::default());
    load::start(&heads, 0, "last", "submit last").finish().ends_with(0);
    heads.dcsched(old).kill();
    audit.read(&heads, old);
    heads.erase(old);

    // Commands that begin without a leader wait for the next one.
    let sbatch = sh(&heads, 0, "sbatch -J between -o /dev/null --wrap true").start();
    let squeue = sh(&heads, 0, "squeue -h -n held,script -S j -o '%j %t'").start();
    let changes = ["scancel -n cancelled", "scontrol release name=released", "dccron -l | grep @every"]
        .map(|line| sh(&heads, 0, line).start());
    work.begin_step(&heads);
    changes.into_iter().for_each(|command| drop(command.finish().ends_with(0)));
    sbatch.finish().ends_with(0);
    assert_eq!(squeue.finish().ends_with(0).out, "held PD\nscript R\n");
    let new = heads.until_leader_is_not(old);
    heads.until("dcweb's new list", || get(&heads, &web, "jobs").filter(|jobs| jobs.contains("between")));
    dcweb.kill();
    submitters.stop(&heads);
    heads.add_member(old, new);

    assert!(keys::is_trusted(&heads, "joined") && !keys::is_trusted(&heads, "revoked"));
    keys::is_used(&heads, &used);
    keys::join(&heads, "later", &unused);
    assert_eq!(booked(&heads), before);
    load::until_run(&heads, &crons);
    work.finish(&heads);
    let (_, failed) = load::check(&heads);
    assert_eq!(failed, 0, "{}", super::read(&heads, "refusals"));
    let states = out(&heads, "sacct -nPX --name cancelled,released --format state");
    assert!(states.starts_with("CANCELLED") && states.ends_with("\nCOMPLETED"), "{states}");
    heads.until_settled();
    audit.members_agree(&heads);
    heads.ends_clean();
}
