//! Urgent jobs that must not cost other jobs their work, on three nodes of one core that are all in use.

use super::one_host::OneHostPreemptionSite;
use std::fs;
use std::os::unix::fs::PermissionsExt;

const NODES: usize = 3;

fn busy_site(keys: &str) -> OneHostPreemptionSite {
    let site = OneHostPreemptionSite::start(NODES, 1, keys);
    for _ in 0..NODES {
        site.submit("", "echo >>starts; until [ -e go ]; do sleep 0.1; done");
    }
    site.wait_for("the scripts", || site.lines("starts").len() == NODES);
    site
}

fn preemptions(site: &OneHostPreemptionSite) -> usize {
    site.run_line("dcacct -nPX -j 1,2,3 -o preemptions")
        .lines()
        .map(|count| count.parse::<usize>().unwrap())
        .sum()
}

#[test]
fn unstartable_urgent_job_preempts_only_one_script() {
    let site = busy_site("");
    let typos = [("-o missing/out", "true"), ("-a 1-5 -o missing/%a", "true"), ("-a 1-5", "./missing")];
    for (at, (options, script)) in typos.into_iter().enumerate() {
        let job = site.submit(&format!("-p urgent {options}"), script);
        assert!(site.accounting(&job, "state").lines().all(|state| state == "failed"), "{options}");
        assert_eq!(preemptions(&site), at + 1, "{options}");
        site.wait_for("the victim's rerun", || site.lines("starts").len() == NODES + at + 1);
    }
    // An array that can start gets all it can use.
    site.submit("-p urgent -a 1-3", "echo >>tasks; until [ -e go ]; do sleep 0.1; done");
    site.wait_for("all tasks", || site.lines("tasks").len() == NODES);
}

#[test]
fn a_job_whose_prolog_fails_preempts_once_also_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let prolog = dir.path().join("prolog");
    fs::write(&prolog, "#!/bin/sh\n[ $DC_JOB_ID != 4 ]\n").unwrap();
    fs::set_permissions(&prolog, fs::Permissions::from_mode(0o755)).unwrap();
    let mut site = busy_site(&format!("prolog = '{}'", prolog.display()));
    let job = site.submit("-p urgent", "true");
    let is_barred = |site: &OneHostPreemptionSite| {
        site.run_line(&format!("dcctl explain {job}")).contains("preempts nothing more")
    };
    site.wait_for("the failed start", || is_barred(&site));
    site.0.kill_dcsched();
    site.0.start_dcsched();
    // A later urgent job is served after it, and shows that victims are being looked for.
    let later = site.submit("-p urgent", "true");
    assert_eq!(site.accounting(&later, "state"), "completed");
    assert!(is_barred(&site));
    assert_eq!(
        site.run_line("dcacct -nPX -j 1,2,3 -o preemptedby").lines().filter(|by| *by == job).count(),
        1
    );
    assert_eq!(preemptions(&site), 2);
}

#[test]
fn notify_command_waits_instead_of_preempting() {
    let site = busy_site("");
    let job = site.submit("-p urgent --hold --notify true", "true");
    site.run_line(&format!("dccancel {job}"));
    let notify = format!("dcqueue -a -h -n notify-{job} -o id");
    site.wait_for("the notification", || !site.run_line(&notify).is_empty());
    let notification = site.run_line(&notify);
    assert!(!site.run_line(&format!("dcctl explain {notification}")).contains("preempts"));
    site.touch("go");
    assert_eq!((site.accounting(&notification, "state"), preemptions(&site)), ("completed".to_owned(), 0));
}
