//! Fail-overs under load, one after another on the same cluster. `DC_FAILOVERS` (100) is their number;
//! `DC_TEST_SEED` repeats the faults, though not their exact timing.

use super::audit::JournalAudit;
use super::load::BackgroundSubmitters;
use super::work::LongJobs;
use super::{cluster_spec, keys, load, other_heads, read, sh};
use dc_integration::cluster::HEADS;
use dc_integration::hosts::HostProcess;
use dc_integration::random::{TestRng, count_from_env};
use dc_integration::{DEADLINE, FailoverCluster, Ledger, built_path};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LeaderFault {
    /// dcsched is killed, and its state removed.
    Erased,
    /// The host is switched off, and returns without the data of dcsched and etcd.
    HostErased,
    Frozen,
    /// The whole host is frozen, including its etcd member.
    HostFrozen,
    CutFromNodes,
    CutFromEtcd,
    /// etcd applies a commit, and its reply never arrives.
    ReplyLost,
    /// The leader's answer to a submission never arrives, and the leader is killed.
    AnswerLost,
}
use LeaderFault::{AnswerLost, CutFromEtcd, CutFromNodes, Erased, Frozen, HostErased, HostFrozen, ReplyLost};

/// Ten rounds have each of the five kinds twice.
const FAULT_DECK: [LeaderFault; 10] = [
    Erased,
    HostErased,
    Frozen,
    HostFrozen,
    CutFromNodes,
    CutFromNodes,
    CutFromEtcd,
    CutFromEtcd,
    ReplyLost,
    AnswerLost,
];

struct FailoverTrial {
    heads: FailoverCluster,
    random: TestRng,
    audit: JournalAudit,
    /// Commands that were sent to a deposed leader alone.
    stale: Vec<HostProcess>,
    /// Seconds from a fault to the acknowledgement of a submission that began after it.
    times: BTreeMap<LeaderFault, Vec<f64>>,
    short_faults: usize,
    /// Lost replies after which a standby had records that the old leader lacked.
    unconfirmed: usize,
}

impl FailoverTrial {
    fn inject(&mut self, fault: LeaderFault, head: usize) {
        let heads = &mut self.heads;
        match fault {
            Erased | AnswerLost => heads.dcsched(head).kill(),
            HostErased => heads.host(head).power_off(),
            Frozen => heads.dcsched(head).signal(Signal::SIGSTOP),
            HostFrozen => heads.host(head).pause(),
            CutFromNodes => heads.cut_from_nodes(head),
            CutFromEtcd => heads.cut_from_etcd(head),
            ReplyLost => heads.drop_etcd_replies(head, &HEADS),
        }
    }

    fn repair(&mut self, fault: LeaderFault, head: usize) {
        let (heads, from) = (&mut self.heads, other_heads(head)[self.random.below(2) as usize]);
        match fault {
            Erased => heads.add_member(head, from),
            HostErased => heads.replace_host(head, from),
            AnswerLost => heads.start_dcsched(head),
            Frozen => heads.dcsched(head).signal(Signal::SIGCONT),
            HostFrozen => heads.host(head).resume(),
            CutFromNodes | CutFromEtcd | ReplyLost => heads.net.heal(head),
        }
    }

    /// A fault that ends about when the leader pauses or a standby takes over. It may hit a standby.
    fn short_fault(&mut self, leader: usize) {
        let faults = [Frozen, HostFrozen, CutFromNodes, CutFromEtcd, ReplyLost, ReplyLost];
        let fault = faults[self.random.below(faults.len() as u64) as usize];
        let head = if self.random.below(4) == 0 { other_heads(leader)[0] } else { leader };
        let length = Duration::from_millis(500 + self.random.below(4000));
        println!("{}: {fault:?} on {} for {length:?}", time(), self.heads.host(head).name());
        if fault == ReplyLost && self.random.below(2) == 0 {
            // The commit is repeated at the remaining member, which has it already.
            self.heads.drop_etcd_replies(head, &other_heads(HEADS[self.random.below(3) as usize]));
        } else {
            self.inject(fault, head);
        }
        std::thread::sleep(length);
        self.repair(fault, head);
        self.short_faults += 1;
    }

    /// Starts a submission through a proxy that drops the leader's answer, and waits until the job has run.
    /// Returns the proxy and the command.
    fn lose_answer(&self, leader: usize, name: &str) -> [HostProcess; 2] {
        let heads = &self.heads;
        let proxy = heads
            .command(0, built_path("dc-host"))
            .args(&format!("mute 7101 {} 50000", heads.address(leader)));
        let proxy = proxy.start();
        proxy.wait_for_stdout("listening");
        let [second, third] = other_heads(leader).map(|head| heads.address(head));
        let text = format!("export DC_SCHED=n1:7101,{second},{third} PADDING=$(seq 20000); submit {name}");
        let command = load::start(heads, 0, name, &text);
        load::wait_until_run(heads, &[name.to_owned()]);
        [proxy, command]
    }

    /// Asks the old leader alone for a job that its successor has accepted, and submits to it. It may refuse,
    /// or answer when it leads again, but never from its old state.
    fn ask_deposed(&mut self, fault: LeaderFault, old: usize, round: u64, job: &str) {
        let mut places = vec![(0, self.heads.address(old))];
        if matches!(fault, Frozen | CutFromNodes | CutFromEtcd | ReplyLost) {
            places.push((old, "/run/dc/socket".to_owned()));
        }
        for (host, address) in places {
            let name = format!("stale{round}.{host}");
            let text = format!(
                "export DC_SCHED={address}
                 (submit {name} || :) &
                 if listed=$(dcqueue --all -h -n {job}); then [ -n \"$listed\" ] || echo 'a stale answer'; fi
                 wait"
            );
            self.stale.push(load::start(&self.heads, host, &name, &text));
        }
    }

    fn round(&mut self, round: u64, fault: LeaderFault) {
        if self.random.below(4) == 0 {
            self.short_fault(self.heads.wait_until_settled());
        }
        self.heads.wait_until_settled();
        let [joined, later, gone] = ["joined", "later", "gone"].map(|name| format!("{name}{round}"));
        let [used, unused, other] = [(); 3].map(|()| keys::token(&self.heads));
        keys::join(&self.heads, &gone, &other);
        let crons = load::install_cron(&self.heads, &[1, 2, 4]);
        std::thread::sleep(Duration::from_millis(self.random.below(1200)));
        keys::join(&self.heads, &joined, &used);

        let old = self.heads.wait_until_settled();
        if fault == HostErased {
            self.audit.read(&self.heads, old);
        }
        let muted = (fault == AnswerLost).then(|| self.lose_answer(old, &format!("muted{round}")));
        // The fault hits this command at an arbitrary stage.
        let untrust = sh(&self.heads, old, &format!("dcsched untrust client {gone}")).start();
        std::thread::sleep(Duration::from_millis(self.random.below(100)));
        println!("{}: round {round}: {fault:?} on {}", time(), self.heads.host(old).name());
        let fault_ns = Ledger::now_ns();
        self.inject(fault, old);
        let probe = load::submit_until_accepted(&self.heads, &format!("probe{round}"));
        if fault == Erased {
            assert!(untrust.wait_timeout(DEADLINE).is_some(), "{}", untrust.diagnostics());
            self.audit.read(&self.heads, old);
            self.heads.erase_state(old);
        }
        assert_eq!(probe.wait_timeout(2 * DEADLINE), Some(0), "no new leader\n{}", self.heads.daemon_logs());
        let is_probe =
            |it: &load::SubmissionOutcome| it.id.is_some() && it.name.starts_with(&format!("probe{round}."));
        let accepted = load::submissions(&self.heads).into_iter().find(is_probe).unwrap();
        let seconds = accepted.ended_ns.saturating_sub(fault_ns) as f64 / 1e9;
        self.times.entry(fault).or_default().push(seconds);
        let new = self.heads.wait_for_new_leader(old);
        println!("{}: accepted after {seconds:.2} s; {} leads", time(), self.heads.host(new).name());

        if fault == ReplyLost {
            let last = self.audit.read(&self.heads, old);
            self.audit.read(&self.heads, new);
            self.unconfirmed += usize::from(self.audit.epoch_of(last + 1) == self.audit.epoch_of(last));
        }
        if let Some([proxy, command]) = muted {
            assert_eq!(command.finish().code, 0, "{}", read(&self.heads, "refusals"));
            proxy.kill();
        }
        if !matches!(fault, Erased | HostErased | AnswerLost) {
            self.ask_deposed(fault, old, round, &accepted.name);
            std::thread::sleep(Duration::from_millis(self.random.below(1500)));
        }
        self.repair(fault, old);

        let heads = &self.heads;
        heads.wait_until_settled();
        println!("{}: repaired", time());
        keys::assert_token_spent(heads, &used);
        keys::join(heads, &later, &unused);
        assert!(keys::is_trusted(heads, &joined), "{joined} is lost\n{}", heads.daemon_logs());
        if untrust.finish().code == 0 {
            assert!(!keys::is_trusted(heads, &gone), "{gone} is back\n{}", heads.daemon_logs());
        }
        load::wait_until_run(heads, &crons);
        // Journals only grow, and reading them is slow. One that is erased is read before that.
        if round.is_multiple_of(10) {
            self.audit.assert_journals_agree(heads);
        }
        JournalAudit::assert_files_agree(heads);
        println!("{}: the members agree", time());
    }

    fn print(&mut self, what: &str) {
        for (fault, times) in &mut self.times {
            times.sort_by(f64::total_cmp);
            let (count, median, worst) = (times.len(), times[times.len() / 2], times[times.len() - 1]);
            println!(
                "trust: {what}, {fault:?}: {count} times, to the next accepted submission median {median:.1} s, \
                 worst {worst:.1} s"
            );
        }
    }
}

/// The time of day as the daemons' logs have it.
fn time() -> String {
    let ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    format!("{:02}:{:02}:{:02}.{:03}", ms / 3_600_000 % 24, ms / 60_000 % 60, ms / 1000 % 60, ms % 1000)
}

#[test]
#[ignore = "takes 20 minutes; a part of tools/trust"]
fn every_acknowledged_job_runs_once() {
    let (what, total) = ("fail-overs under load", count_from_env("DC_FAILOVERS", 100));
    let Some(heads) = FailoverCluster::start(what, cluster_spec()) else { return };
    let (work, submitters) = (LongJobs::start(&heads), BackgroundSubmitters::start(&heads, 3, 0.3));
    let (random, audit, times) = (TestRng::for_test(what), JournalAudit::default(), BTreeMap::new());
    let mut trial =
        FailoverTrial { heads, random, audit, times, stale: Vec::new(), short_faults: 0, unconfirmed: 0 };
    let mut deck = Vec::new();
    for round in 1..=total {
        if deck.is_empty() {
            deck = FAULT_DECK.to_vec();
        }
        let fault = deck.swap_remove(trial.random.below(deck.len() as u64) as usize);
        trial.round(round, fault);
        work.assert_undisturbed(&trial.heads);
    }
    trial.print(what);

    let FailoverTrial { heads, random, mut audit, stale, short_faults, unconfirmed, .. } = trial;
    submitters.stop(&heads);
    for command in stale {
        let ended = command.finish_within(2 * DEADLINE);
        assert!(ended.stdout.is_empty(), "{ended:?}");
    }
    work.finish(&heads);
    let (accepted, _) = load::check_exactly_once(&heads);
    let is_failed = |it: &&load::SubmissionOutcome| it.id.is_none() && !it.name.starts_with("stale");
    let failed = load::submissions(&heads).iter().filter(is_failed).count();
    audit.assert_members_agree(&heads);
    heads.assert_clean_shutdown();
    println!(
        "trust: {what}, seed {}: {total} fail-overs, {short_faults} shorter faults, {accepted} jobs acknowledged and \
         run once, {failed} submissions failed, {} records compared, {unconfirmed} lost replies had records",
        random.seed(),
        audit.count()
    );
}
