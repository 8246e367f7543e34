//! etcd's log at its limits: large records, standbys far behind, and a log that has lost records.

use super::audit::Audit;
use super::{load, make_leader, others, out, plan, read, run_job, sh, stops, write};
use dc_integration::Heads;
use dc_integration::cluster::{Etcd, HEADS};
use dc_integration::random::Random;
use std::fs;

const SUBTASKS: usize = 64;
/// With [`SUBTASKS`], a submission of 6 MiB. etcd takes 1.5 MiB in a request.
const WORD_BYTES: usize = 96 << 10;

/// Jobs whose subtasks each have a long random argument, and write it to a file.
struct Large {
    random: Random,
    /// The held job that they all wait for.
    gate: String,
    names: Vec<String>,
}

impl Large {
    fn new(heads: &Heads, what: &str) -> Self {
        let gate = out(heads, "dcbatch --parsable -H -J gate -o /dev/null --wrap true");
        Self { random: Random::of_this_run(what), gate, names: Vec::new() }
    }

    fn submit(&mut self, heads: &Heads) {
        let name = format!("large{}", self.names.len());
        let mut word =
            || (0..WORD_BYTES / 16).map(|_| format!("{:016x}", self.random.next_u64())).collect::<String>();
        let list: String = (0..SUBTASKS).map(|subtask| format!("s{subtask} 1 1 {}\n", word())).collect();
        write(heads, &format!("{name}.list"), &list);
        let kernel = format!("sh -c 'echo \"s$DC_SUBTASK 1 1 $0\" >>{name}.$DC_SUBTASK'");
        out(
            heads,
            &format!("dcrun --detach -J {name} -d afterok:{} --subtasks {name}.list {kernel}", self.gate),
        );
        self.names.push(name);
    }

    /// Runs the jobs. Each subtask must get its whole argument, once.
    fn check(self, heads: &Heads) {
        out(heads, &format!("dcctl release {}", self.gate));
        let failed = heads.all_end(self.names.len(), 3 * dc_integration::DEADLINE);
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
fn snapshots(heads: &Heads, head: usize) -> u64 {
    let names =
        fs::read_dir(heads.host(head).outside(heads.state())).unwrap().map(|it| it.unwrap().file_name());
    names.filter_map(|name| name.to_str()?.strip_prefix("snapshot.")?.parse().ok()).max().unwrap()
}

#[test]
#[ignore = "a part of tools/trust"]
fn a_submission_of_several_mib_survives_the_leaders_disk() {
    let what = "a large submission";
    let Some(mut heads) = Heads::start(what, plan()) else { return };
    let (mut large, old) = (Large::new(&heads, what), heads.leader());
    large.submit(&heads);
    heads.erase(old);
    large.check(&heads);
    heads.add_member(old, others(old)[0]);
    heads.until_settled();
    Audit::default().members_agree(&heads);
    heads.ends_clean();
}

#[test]
#[ignore = "a part of tools/trust"]
fn a_standby_catches_up_with_more_than_64_mib() {
    let what = "a standby far behind";
    let Some(mut heads) = Heads::start(what, plan()) else { return };
    let (mut large, mut audit) = (Large::new(&heads, what), Audit::default());
    let behind = others(heads.until_settled())[0];
    heads.stop_dcsched(behind);
    sh(&heads, behind, "dcsched backup old").run().ends_with(0);
    let stopped_at = audit.read(&heads, behind);
    for _ in 0..14 {
        large.submit(&heads);
        audit.read(&heads, others(behind)[0]);
    }
    heads.start_dcsched(behind);
    heads.until_settled();
    audit.members_agree(&heads);
    make_leader(&heads, behind);
    large.check(&heads);
    heads.until_settled();
    audit.members_agree(&heads);

    // etcd's space is finite, so old entries must leave it. A backup from their time is then too old.
    heads.until("a shorter log", || {
        let first =
            Etcd::etcdctl(&heads.net, behind).words("get --prefix --keys-only --limit 1 dc/test/log/").run();
        (first.out.trim().rsplit('/').next()?.parse::<u64>().ok()? > stopped_at + 1).then_some(())
    });
    let late = others(heads.until_settled())[0];
    heads.erase(late);
    sh(&heads, late, "dcsched restore --standby old").run().ends_with(0);
    heads.start_dcsched(late);
    stops(&heads, late, "a new backup");
    heads.ends_clean();
}

#[test]
#[ignore = "a part of tools/trust"]
fn standbys_follow_through_snapshots_and_restarts() {
    let what = "standbys through snapshots";
    let Some(mut heads) = Heads::start(what, plan()) else { return };
    let (mut large, mut audit) = (Large::new(&heads, what), Audit::default());
    for turn in 0..8 {
        let standby = others(heads.until_settled())[turn % 2];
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
    heads.until_settled();
    audit.members_agree(&heads);
    let listed = || out(&heads, "dcqueue --all -h -o id,name,state,subtasks");
    let before = listed();
    for head in HEADS {
        assert!(snapshots(&heads, head) > 1, "head {head} has written no snapshot");
        make_leader(&heads, head);
        assert_eq!(listed(), before);
    }
    large.check(&heads);
    load::check(&heads);
    heads.until_settled();
    audit.members_agree(&heads);
    for head in HEADS {
        heads.ask(head, "dcsched").arg("fsck").arg(heads.state()).run().ends_with(0);
    }
    heads.ends_clean();
}

/// Stops all of etcd, runs a command in the directory above its data on each head, and starts it again.
fn change_etcd(heads: &mut Heads, command: &str) {
    HEADS.into_iter().for_each(|head| heads.etcd.kill(head));
    for head in HEADS {
        heads.host(head).sh(command).run().ends_with(0);
    }
    heads.start_etcd();
}

#[test]
#[ignore = "a part of tools/trust"]
fn members_stop_when_etcd_is_rolled_back() {
    let Some(mut heads) = Heads::start("etcd rolled back", plan()) else { return };
    let behind = others(heads.until_settled())[0];
    let [first, second] = others(behind);
    heads.stop_dcsched(behind);
    change_etcd(&mut heads, "cp -a etcd saved");
    // The next epoch is lost with the rollback, and the third member will use its number again.
    make_leader(&heads, if heads.leader() == first { second } else { first });
    run_job(&heads, "newer");
    let mut audit = Audit::default();
    heads.until("equal journals", || (audit.read(&heads, first) == audit.read(&heads, second)).then_some(()));
    change_etcd(&mut heads, "rm -r etcd; mv saved etcd");
    stops(&heads, first, "rolled back");
    stops(&heads, second, "rolled back");
    let last = audit.read(&heads, first);
    heads.start_dcsched(first);
    stops(&heads, first, "rolled back");

    // Without the nodes the third member cannot know. When its log is the longer one, the others must still stop.
    heads.node_hosts().for_each(|node| heads.kill_dcd(node));
    let mut other = Audit::default();
    loop {
        heads.start_dcsched(behind);
        heads.until_listening(behind);
        let end = other.read(&heads, behind);
        if other.epoch_of(end) >= audit.epoch_of(last) {
            break;
        }
        heads.stop_dcsched(behind);
    }
    out(&heads, &format!("for _ in $(seq {}); do dcctl drain n5; dcctl resume n5; done", last / 2));
    assert!(other.read(&heads, behind) > last);
    heads.start_dcsched(first);
    stops(&heads, first, "etcd");
    assert_eq!(audit.read(&heads, first), last);
}

#[test]
#[ignore = "a part of tools/trust"]
fn members_stop_when_etcd_is_emptied_and_one_goes_on_alone() {
    let Some(mut heads) = Heads::start("etcd emptied", plan()) else { return };
    let work = super::work::Work::begin(&heads);
    run_job(&heads, "before");
    let mut audit = Audit::default();
    audit.members_agree(&heads);
    change_etcd(&mut heads, "rm -r etcd");
    HEADS.into_iter().for_each(|head| stops(&heads, head, "etcd"));
    for head in HEADS {
        heads.start_dcsched(head);
        stops(&heads, head, "--force");
        audit.read(&heads, head);
    }

    sh(&heads, 1, "dcsched failover off --force").run().ends_with(0);
    heads.start_dcsched(1);
    heads.until_listening(1);
    heads.start_dcsched(2);
    stops(&heads, 2, "restore");
    others(1).into_iter().for_each(|head| heads.erase(head));
    heads.add_standbys();
    run_job(&heads, "after");
    work.finish(&heads);
    load::check(&heads);
    Audit::default().members_agree(&heads);
    heads.ends_clean();
}
