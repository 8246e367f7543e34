//! Batch scripts of two users on four hosts. No user has a key on a node.

use super::site::MultiUserSite;
use dc_integration::{mpi_fixture, until};
use std::fs;

const SCRIPT: &str = r#"#!/bin/bash -e
#SBATCH -N 3 -o out
dcrun -q -n 3 sh -c 'echo $(id -un) $(uname -n)' | sort
[ ! -e ring ] || dcrun -q -n 3 ./ring | grep -o 'of 3$' | uniq
dcbatch --parsable -d afterok:$DC_JOB_ID -a 1-2 -o task%a --wrap 'dcrun -q -n 1 id -un' >/dev/null
echo $DC_VOUCH >vouch
echo waits
while [ ! -e go ]; do sleep 0.05; done
"#;

#[test]
fn nodes_vouch_for_the_users_of_scripts() {
    let Some(site) = MultiUserSite::start_four_hosts("batch scripts of two users on four hosts", "") else {
        return;
    };
    let file = |index: usize, user: &str, name: &str| {
        site.net.host(index).outside_path(format!("/home/{user}/{name}"))
    };
    // Waits for a file on any node; returns that node and the text.
    let written = |user: &str, name: &str, end: &str| {
        let read = |index| Some((index, fs::read_to_string(file(index, user, name)).ok()?));
        until(name, || (1..4).filter_map(read).find(|(_, text)| text.ends_with(end) || text.contains(": ")))
    };
    let keys = || site.as_user("root", "dcsched").args("peers").run().assert_status(0).stdout;
    for (user, other, mpicc) in [("ann", "bob", "mpicc.mpich"), ("bob", "ann", "mpicc.openmpi")] {
        let mut wanted: String =
            (1..4).map(|index| format!("{user} {}\n", site.net.host(index).name())).collect();
        if let Some(ring) = mpi_fixture("mpi_ring", mpicc) {
            (1..4).for_each(|index| assert!(fs::copy(&ring, file(index, user, "ring")).is_ok()));
            wanted += "of 3\n";
        }
        fs::write(file(0, user, "job.sh"), SCRIPT).unwrap();
        // Without a terminal and with an empty environment, which is less than cron gives.
        let submitted = site.as_user(user, "env").args("-i /usr/local/bin/dcbatch --parsable job.sh").run();
        let id = submitted.assert_status(0).stdout.trim().to_owned();
        let (node, out) = written(user, "out", "waits\n");
        assert_eq!(out, wanted + "waits\n", "{}", site.daemon_logs());
        assert!(keys().contains(&format!("_job.{id}.")), "{}", keys());

        // The job's variables give no key to another user, nor does the number of a step that has ended.
        let vouch = format!("DC_VOUCH={}", written(user, "vouch", "\n").1.trim());
        let step = (id.parse::<u64>().unwrap() + 1).to_string();
        for (index, user, id) in [(node, other, &id), (node % 3 + 1, user, &step)] {
            let words = format!("DC_JOB_ID={id} DC_SPOOL=/home/{user} dcqueue");
            let refused =
                site.as_user_on(index, user, "env").arg(&vouch).args(&words).run().assert_status(125);
            assert!(refused.stderr.contains("has no running job"), "{refused:?}");
        }
        for (program, words) in [("dcctl", format!("requeue {id}")), ("dccancel", format!("{id}_1"))] {
            let refused = site.as_user(other, program).args(&words).run().assert_status(1);
            assert!(refused.stderr.contains("may not"), "{refused:?}");
        }

        // The script's file is in a home directory on the node's own disk.
        let log = |user| site.as_user(user, "dclog").arg(&id).run();
        assert_eq!(log(user).assert_status(0).stdout, out);
        assert!(log(other).assert_status(1).stderr.contains("may not"));

        fs::write(file(node, user, "go"), "").unwrap();
        for task in ["task1", "task2"] {
            assert_eq!(written(user, task, "\n").1, format!("{user}\n"));
        }
        assert_eq!(log(user).assert_status(0).stdout, out);
        fs::remove_file(file(node, user, "out")).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", file(node, user, "out")).unwrap();
        let refused = log(user).assert_status(1);
        assert!(refused.stdout.is_empty() && refused.stderr.contains("that the user owns"), "{refused:?}");
    }
    resumes_on_another_node(&site);
    until("the removal of the jobs' keys", || (!keys().contains("_job.")).then_some(()));
    for index in 1..4 {
        let jobs = site.net.host(index).outside_path(MultiUserSite::jobs_dir("node"));
        until("the removal of the jobs' files", || (fs::read_dir(&jobs).unwrap().count() == 0).then_some(()));
    }
}

/// The checkpoint is in a directory that only its user can read.
fn resumes_on_another_node(site: &MultiUserSite) {
    let kernel =
        "dcspool restore || { echo saved | dcspool save --step 1; echo $DC_JOB_ID $(uname -n); exit 3; }";
    let first =
        site.as_user("ann", "dcrun").args("--restarts 0 sh -c").arg(kernel).run().assert_status(3).stdout;
    let (id, node) = first.trim().split_once(' ').unwrap_or_default();
    let _ = site.as_user("root", "dcctl").args("drain").arg(node).run().assert_status(0);
    let resume = |user| site.as_user(user, "dcrun").args("--resume").arg(id).run();
    assert!(resume("bob").assert_status(125).stderr.contains("may not"));
    assert_eq!(resume("ann").assert_status(0).stdout, "saved\n");
}
