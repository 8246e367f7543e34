//! One fail-over, with all promises checked on the same cluster.

use super::audit::JournalAudit;
use super::load::BackgroundSubmitters;
use super::work::LongJobs;
use super::{cluster_spec, keys, load, on_leader, output_of, read, sh};
use dc_integration::FailoverCluster;
use dc_integration::http::WebServer;

/// The body of dcweb's answer; `None` after an error.
fn get(heads: &FailoverCluster, web: &WebServer, route: &str) -> Option<String> {
    let curl = heads.command(0, "curl").args("-sf --noproxy * -H").arg(format!("X-DC-Token: {}", web.token));
    let ended = curl.arg(format!("http://{}/api/v1/{route}", web.address)).run();
    (ended.code == 0).then_some(ended.stdout)
}

#[test]
fn standby_takes_over_from_killed_and_erased_leader() {
    let Some(mut heads) = FailoverCluster::start("a fail-over", cluster_spec()) else { return };
    let work = LongJobs::start(&heads);
    let dcweb = heads.command(0, "sh").arg("-c").arg("chmod 600 /dev/stdout; exec dcweb").start();
    let web = WebServer::from_link(&dcweb.wait_for_stdout("http://")).unwrap();
    heads.wait_for("dcweb's list", || get(&heads, &web, "jobs").filter(|jobs| jobs.contains("attached")));
    output_of(&heads, "sbatch -W -J before -o /dev/null --wrap true");
    let booked = |heads: &FailoverCluster| {
        output_of(heads, "sacct -nP --name before --format jobid,state,submit,start,end,nodelist")
    };
    let before = booked(&heads);
    assert!(before.contains("COMPLETED"), "{before}");
    let swept = output_of(&heads, "dcrun --detach -n 2 true").trim().to_owned();
    let report = |heads: &FailoverCluster| output_of(heads, &format!("dcrun --report {swept} --json"));
    let report_before =
        heads.wait_for("a report", || Some(report(&heads)).filter(|it| it.contains("\"state\":\"done\"")));

    let [used, unused, revoked] = [(); 3].map(|()| keys::token(&heads));
    keys::join(&heads, "revoked", &revoked);
    output_of(&heads, "for name in cancelled released; do sbatch -H -J $name -o /dev/null --wrap true; done");
    let submitters = BackgroundSubmitters::start(&heads, 2, 0.3);
    // The first run is the old leader's, and the second is due while there is none.
    let crons = load::install_cron(&heads, &[2, 4]);
    load::wait_until_run(&heads, &crons[..1]);
    keys::join(&heads, "joined", &used);
    on_leader(&heads, "dcsched untrust client revoked");
    on_leader(&heads, "dcctl add qos long time_max=7d");

    let (old, mut audit) = (heads.leader(), JournalAudit::default());
    load::start(&heads, 0, "last", "submit last").finish().assert_status(0);
    heads.dcsched(old).kill();
    audit.read(&heads, old);
    heads.erase_state(old);

    // Commands that begin without a leader wait for the next one.
    let sbatch = sh(&heads, 0, "sbatch -J between -o /dev/null --wrap true").start();
    let squeue = sh(&heads, 0, "squeue -h -n held,script -S j -o '%j %t'").start();
    let changes = ["scancel -n cancelled", "scontrol release name=released", "dccron -l | grep @every"]
        .map(|line| sh(&heads, 0, line).start());
    work.start_step(&heads);
    changes.into_iter().for_each(|command| drop(command.finish().assert_status(0)));
    sbatch.finish().assert_status(0);
    assert_eq!(squeue.finish().assert_status(0).stdout, "held PD\nscript R\n");
    let new = heads.wait_for_new_leader(old);
    heads.wait_for("dcweb's new list", || get(&heads, &web, "jobs").filter(|jobs| jobs.contains("between")));
    dcweb.kill();
    submitters.stop(&heads);
    heads.add_member(old, new);

    assert!(keys::is_trusted(&heads, "joined") && !keys::is_trusted(&heads, "revoked"));
    assert_eq!(output_of(&heads, "sacctmgr -nP show qos long format=MaxWall"), "7-00:00:00");
    keys::assert_token_spent(&heads, &used);
    keys::join(&heads, "later", &unused);
    assert_eq!((booked(&heads), report(&heads)), (before, report_before));
    load::wait_until_run(&heads, &crons);
    work.finish(&heads);
    let (_, failed) = load::check_exactly_once(&heads);
    assert_eq!(failed, 0, "{}", super::read(&heads, "refusals"));
    let states = output_of(&heads, "sacct -nPX --name cancelled,released --format state");
    assert!(states.starts_with("CANCELLED") && states.ends_with("\nCOMPLETED"), "{states}");
    heads.wait_until_settled();
    audit.assert_members_agree(&heads);
    heads.assert_clean_shutdown();
}

#[test]
fn a_leader_without_etcd_stops_no_job() {
    let Some(mut heads) = FailoverCluster::start("a stop without etcd", cluster_spec()) else { return };
    let leader = heads.wait_until_settled();
    let script = "echo began >>events; until [ -e go ]; do sleep 0.05; done; echo ended >>events";
    let job = output_of(&heads, &format!("dcbatch --parsable --wrap '{script}'"));
    heads.wait_for("the script's start", || read(&heads, "events").find("began"));
    heads.cut_from_etcd(leader);
    // The command must be gone before the next leader could hear it.
    sh(&heads, leader, &format!("timeout -s KILL 1 dccancel {job}")).run();
    heads.wait_for_new_leader(leader);
    output_of(&heads, &format!("touch go; dcctl wait {job}"));
    assert_eq!(read(&heads, "events"), "began\nended\n");
}
