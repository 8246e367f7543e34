//! etcd's log at its limits: large records, standbys far behind, and a log that has lost records.

use super::audit::JournalAudit;
use super::{
    cluster_spec, load, make_leader, other_heads, output_of, read, run_job, sh, wait_for_dcsched_failure,
    write,
};
use dc_integration::FailoverCluster;
use dc_integration::cluster::{EtcdCluster, HEADS};
use dc_integration::random::TestRng;
use std::fs;

const SUBTASKS: usize = 64;
/// With [`SUBTASKS`], a submission of 6 MiB. etcd takes 1.5 MiB in a request.
const WORD_BYTES: usize = 96 << 10;

/// Jobs whose subtasks each have a long random argument, and write it to a file.
struct LargeSubmissions {
    random: TestRng,
    /// The held job that they all wait for.
    gate: String,
    names: Vec<String>,
}

impl LargeSubmissions {
    fn new(heads: &FailoverCluster, what: &str) -> Self {
        let gate = output_of(heads, "dcbatch --parsable -H -J gate -o /dev/null --wrap true");
        Self { random: TestRng::for_test(what), gate, names: Vec::new() }
    }

    fn submit(&mut self, heads: &FailoverCluster) {
        let name = format!("large{}", self.names.len());
        let mut word =
            || (0..WORD_BYTES / 16).map(|_| format!("{:016x}", self.random.next_u64())).collect::<String>();
        let list: String = (0..SUBTASKS).map(|subtask| format!("s{subtask} 1 1 {}\n", word())).collect();
        write(heads, &format!("{name}.list"), &list);
        let kernel = format!("sh -c 'echo \"s$DC_SUBTASK 1 1 $0\" >>{name}.$DC_SUBTASK'");
        output_of(
            heads,
            &format!("dcrun --detach -J {name} -d afterok:{} --subtasks {name}.list {kernel}", self.gate),
        );
        self.names.push(name);
    }

    /// Runs the jobs. Each subtask must get its whole argument, once.
    fn check(self, heads: &FailoverCluster) {
        output_of(heads, &format!("dcctl release {}", self.gate));
        let failed = heads.wait_for_all_jobs(self.names.len(), 3 * dc_integration::DEADLINE);
        assert!(failed.is_empty(), "{failed:?}");
        for name in self.names {
            let written: String =
                (0..SUBTASKS).map(|subtask| read(heads, &format!("{name}.{subtask}"))).collect();
            assert!(
                written == read(heads, &format!("{name}.list")),
                "{name} has other arguments than its list"
            );
        }
    }
}

/// The highest number of a snapshot in a head's state directory.
fn newest_snapshot(heads: &FailoverCluster, head: usize) -> u64 {
    let names = fs::read_dir(heads.host(head).outside_path(heads.state_dir()))
        .unwrap()
        .map(|it| it.unwrap().file_name());
    names.filter_map(|name| name.to_str()?.strip_prefix("snapshot.")?.parse().ok()).max().unwrap()
}

#[test]
#[ignore = "a part of tools/trust"]
fn a_submission_of_several_mib_survives_the_leaders_disk() {
    let what = "a large submission";
    let Some(mut heads) = FailoverCluster::start(what, cluster_spec()) else { return };
    let (mut large, old) = (LargeSubmissions::new(&heads, what), heads.leader());
    large.submit(&heads);
    heads.erase_state(old);
    large.check(&heads);
    heads.add_member(old, other_heads(old)[0]);
    heads.wait_until_settled();
    JournalAudit::default().assert_members_agree(&heads);
    heads.assert_clean_shutdown();
}

#[test]
#[ignore = "a part of tools/trust"]
fn a_standby_catches_up_with_more_than_64_mib() {
    let what = "a standby far behind";
    let Some(mut heads) = FailoverCluster::start(what, cluster_spec()) else { return };
    let (mut large, mut audit) = (LargeSubmissions::new(&heads, what), JournalAudit::default());
    let behind = other_heads(heads.wait_until_settled())[0];
    heads.stop_dcsched(behind);
    sh(&heads, behind, "dcsched backup old").run().assert_status(0);
    let stopped_at = audit.read(&heads, behind);
    for _ in 0..14 {
        large.submit(&heads);
        audit.read(&heads, other_heads(behind)[0]);
    }
    heads.start_dcsched(behind);
    heads.wait_until_settled();
    audit.assert_members_agree(&heads);
    make_leader(&heads, behind);
    large.check(&heads);
    heads.wait_until_settled();
    audit.assert_members_agree(&heads);

    // etcd's space is finite, so old entries must leave it. A backup from their time is then too old.
    heads.wait_for("a shorter log", || {
        let first = EtcdCluster::etcdctl(&heads.net, behind)
            .args("get --prefix --keys-only --limit 1 dc/test/log/")
            .run();
        (first.stdout.trim().rsplit('/').next()?.parse::<u64>().ok()? > stopped_at + 1).then_some(())
    });
    let late = other_heads(heads.wait_until_settled())[0];
    heads.erase_state(late);
    sh(&heads, late, "dcsched restore --standby old").run().assert_status(0);
    heads.start_dcsched(late);
    wait_for_dcsched_failure(&heads, late, "a new backup");
    heads.assert_clean_shutdown();
}

#[test]
#[ignore = "a part of tools/trust"]
fn standbys_follow_through_snapshots_and_restarts() {
    let what = "standbys through snapshots";
    let Some(mut heads) = FailoverCluster::start(what, cluster_spec()) else { return };
    let (mut large, mut audit) = (LargeSubmissions::new(&heads, what), JournalAudit::default());
    for turn in 0..8 {
        let standby = other_heads(heads.wait_until_settled())[turn % 2];
        run_job(&heads, &format!("turn{turn}"));
        // The standby is still reading or writing this job.
        large.submit(&heads);
        if turn % 4 == 3 {
            heads.stop_dcsched(standby)
        } else {
            heads.dcsched(standby).kill()
        }
        audit.read(&heads, standby);
        heads.start_dcsched(standby);
    }
    heads.wait_until_settled();
    audit.assert_members_agree(&heads);
    let listed = || output_of(&heads, "dcqueue --all -h -o id,name,state,subtasks");
    let before = listed();
    for head in HEADS {
        assert!(newest_snapshot(&heads, head) > 1, "head {head} has written no snapshot");
        make_leader(&heads, head);
        assert_eq!(listed(), before);
    }
    large.check(&heads);
    load::check_exactly_once(&heads);
    heads.wait_until_settled();
    audit.assert_members_agree(&heads);
    for head in HEADS {
        heads.command(head, "dcsched").arg("fsck").arg(heads.state_dir()).run().assert_status(0);
    }
    heads.assert_clean_shutdown();
}

/// Stops all of etcd, runs a command in the directory above its data on each head, and starts it again.
fn change_etcd(heads: &mut FailoverCluster, command: &str) {
    HEADS.into_iter().for_each(|head| heads.etcd.kill(head));
    for head in HEADS {
        heads.host(head).sh(command).run().assert_status(0);
    }
    heads.start_etcd();
}

#[test]
#[ignore = "a part of tools/trust"]
fn members_stop_when_etcd_is_rolled_back() {
    let Some(mut heads) = FailoverCluster::start("etcd rolled back", cluster_spec()) else { return };
    let behind = other_heads(heads.wait_until_settled())[0];
    let [first, second] = other_heads(behind);
    heads.stop_dcsched(behind);
    change_etcd(&mut heads, "cp -a etcd saved");
    // The next epoch is lost with the rollback, and the third member will use its number again.
    make_leader(&heads, if heads.leader() == first { second } else { first });
    run_job(&heads, "newer");
    let mut audit = JournalAudit::default();
    heads.wait_for("equal journals", || {
        (audit.read(&heads, first) == audit.read(&heads, second)).then_some(())
    });
    change_etcd(&mut heads, "rm -r etcd; mv saved etcd");
    wait_for_dcsched_failure(&heads, first, "rolled back");
    wait_for_dcsched_failure(&heads, second, "rolled back");
    let last = audit.read(&heads, first);
    heads.start_dcsched(first);
    wait_for_dcsched_failure(&heads, first, "rolled back");

    // Without the nodes the third member cannot know. When its log is the longer one, the others must still stop.
    heads.node_hosts().for_each(|node| heads.kill_dcd(node));
    let mut other = JournalAudit::default();
    loop {
        heads.start_dcsched(behind);
        heads.wait_until_listening(behind);
        let end = other.read(&heads, behind);
        if other.epoch_of(end) >= audit.epoch_of(last) {
            break;
        }
        heads.stop_dcsched(behind);
    }
    output_of(&heads, &format!("for _ in $(seq {}); do dcctl drain n5; dcctl resume n5; done", last / 2));
    assert!(other.read(&heads, behind) > last);
    heads.start_dcsched(first);
    wait_for_dcsched_failure(&heads, first, "etcd");
    assert_eq!(audit.read(&heads, first), last);
}

#[test]
#[ignore = "a part of tools/trust"]
fn members_stop_when_etcd_is_emptied_and_one_continues_alone() {
    let Some(mut heads) = FailoverCluster::start("etcd emptied", cluster_spec()) else { return };
    let work = super::work::LongJobs::start(&heads);
    run_job(&heads, "before");
    let mut audit = JournalAudit::default();
    audit.assert_members_agree(&heads);
    change_etcd(&mut heads, "rm -r etcd");
    HEADS.into_iter().for_each(|head| wait_for_dcsched_failure(&heads, head, "etcd"));
    for head in HEADS {
        heads.start_dcsched(head);
        wait_for_dcsched_failure(&heads, head, "--force");
        audit.read(&heads, head);
    }

    sh(&heads, 1, "dcsched failover off --force").run().assert_status(0);
    heads.start_dcsched(1);
    heads.wait_until_listening(1);
    heads.start_dcsched(2);
    wait_for_dcsched_failure(&heads, 2, "restore");
    other_heads(1).into_iter().for_each(|head| heads.erase_state(head));
    heads.add_standbys();
    run_job(&heads, "after");
    work.finish(&heads);
    load::check_exactly_once(&heads);
    JournalAudit::default().assert_members_agree(&heads);
    heads.assert_clean_shutdown();
}
