use super::*;
use dc_model::codec::ByteLayout;
use dc_model::{Attempt, CpuSet};

const SUBTASK: SubtaskId = SubtaskId(0);
const ATTEMPT_USAGE: ResourcesUsed =
    ResourcesUsed { core_us: 8_000_000, cpu_us: 6_000_000, peak_bytes: 500, lost_us: 3_000_000, cells: 70 };

/// A ledger that round-trips every record through its encoding, and its state through a snapshot after every decision.
#[derive(Default)]
struct LedgerHarness(UsageLedger);

impl LedgerHarness {
    fn apply_record(&mut self, note: &AccountingRecord) {
        let (kind, payload) = note.encode();
        self.0.on_accounting_record(AccountingRecord::decode(kind, &payload).unwrap());
    }

    fn apply_decision(&mut self, decision: &ClusterRecord) {
        self.0.on_decision(decision);
        let bills = StoredFormat::from_bytes(&StoredFormat::to_bytes(&self.0.bills)).unwrap();
        self.0 = UsageLedger { bills, ..StoredFormat::from_bytes(&StoredFormat::to_bytes(&self.0)).unwrap() };
    }

    fn set_time(&mut self, s: u64) {
        self.apply_record(&AccountingRecord::Clock(TickAndUnixTime {
            tick: s * 1_000_000_000,
            unix_ms: s * 1000,
        }));
    }

    fn run_attempt(&mut self, job: JobId, is_done: bool) {
        let (subtask, attempt) = (SUBTASK, Attempt(1));
        let record = Record::Launched { subtask, attempt, rank: Rank(0), cpus: CpuSet::new(), node: 1 };
        self.apply_decision(&ClusterRecord::Job { job, record });
        // A node repeats its report if the scheduler was killed before the decision was on disk.
        (0..2).for_each(|_| self.apply_record(&AccountingRecord::Used { job, subtask, used: ATTEMPT_USAGE }));
        let record = match is_done {
            true => Record::Done { subtask, attempt, result: None },
            false => Record::GivenUp { subtask, attempt, why: GiveUp::NodeLost },
        };
        self.apply_decision(&ClusterRecord::Job { job, record });
    }

    fn end_job(&mut self, job: JobId, parent: JobId) -> AccountingEntry {
        let entry = self.0.accounting_entry(job, parent, self.0.clock.tick);
        self.apply_record(&AccountingRecord::Closing(vec![entry]));
        self.apply_decision(&ClusterRecord::Job { job, record: Record::Ended { status: 0 } });
        AccountingEntry::clone(self.0.unwritten_entries.back().unwrap())
    }
}

#[test]
fn each_attempt_counts_once() {
    let mut harness = LedgerHarness::default();
    harness.run_attempt(JobId(1), false);
    harness.run_attempt(JobId(1), true);
    let it = harness.end_job(JobId(1), JobId::NONE);
    assert_eq!((it.core_ms, it.cpu_ms, it.lost_ms), (16_000, 12_000, 3000));
    assert_eq!((it.cells, it.restarts, it.peak_bytes, it.nodes), (70, 1, 500, 1));
    assert_eq!(harness.0.started_jobs().count(), 0);
}

#[test]
fn script_and_steps_are_charged_for_held_cores_once() {
    let mut harness = LedgerHarness::default();
    harness.set_time(100);
    harness.apply_record(&AccountingRecord::Holds { job: JobId(1), cores: 4 });
    harness.set_time(105);
    harness.apply_decision(&ClusterRecord::Requeued { job: JobId(1) });
    harness.set_time(200);
    harness.apply_record(&AccountingRecord::Holds { job: JobId(1), cores: 4 });
    harness.run_attempt(JobId(2), true);
    harness.run_attempt(JobId(3), true);
    harness.set_time(210);
    let [early, script, late] =
        [(2, 1), (1, 0), (3, 1)].map(|(job, parent)| harness.end_job(JobId(job), JobId(parent)));
    assert_eq!((script.started_ms, script.elapsed_ms, script.core_ms), (100_000, 15_000, 60_000));
    assert_eq!([early.charged_ms, script.charged_ms, late.charged_ms], [8000, 52_000, 0]);
}

#[test]
fn clock_error_and_node_downtime_are_not_charged() {
    const SECOND: u64 = 1_000_000_000;
    let mut harness = LedgerHarness::default();
    harness.set_time(100);
    harness.apply_record(&AccountingRecord::Holds { job: JobId(1), cores: 4 });
    // The scheduler is back at 110, and its clock says 7310.
    harness.set_time(7310);
    let error_ns = Some(7200 * SECOND.cast_signed());
    harness.apply_decision(&ClusterRecord::AxisGap { from: 100 * SECOND, until: 7310 * SECOND, error_ns });
    assert_eq!(harness.0.clock.unix_ms, 110_000);
    harness.set_time(7330);
    harness.apply_decision(&ClusterRecord::NodeDown {
        job: JobId(1),
        ns: 20 * SECOND,
        nodes: 2,
        cores: 0,
        subtasks: Vec::new(),
    });
    let script = harness.end_job(JobId(1), JobId::NONE);
    assert_eq!((script.started_ms, script.elapsed_ms, script.core_ms), (100_000, 30_000, 80_000));
}

#[test]
fn ended_job_is_kept_until_written_to_database() {
    let mut harness = LedgerHarness::default();
    // The journal was cut before the end of job 1.
    harness.apply_record(&AccountingRecord::Closing(vec![AccountingEntry {
        id: 1,
        ..AccountingEntry::default()
    }]));
    harness.end_job(JobId(2), JobId::NONE);
    harness.end_job(JobId(1), JobId::NONE);
    let ids = |harness: &LedgerHarness| {
        harness.0.unwritten_entries.iter().map(|entry| entry.id).collect::<Vec<_>>()
    };
    assert_eq!(ids(&harness), [2, 1]);
    harness.apply_record(&AccountingRecord::Booked { count: 1 });
    assert_eq!(ids(&harness), [1]);
}

#[test]
fn accounting_record_encoding_is_stable() {
    let words = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    let used = [words(&[1]), vec![0; 4], words(&[8_000_000, 6_000_000, 500, 3_000_000, 70])].concat();
    let entry = AccountingEntry { id: 1, saved_ms: 2, name: "n".to_owned(), ..AccountingEntry::default() };
    let closing = [words(&[1]), words(&[0; 21]), words(&[2]), vec![1, 0, 0, 0, b'n'], vec![0; 28]].concat();
    assert_eq!(
        AccountingRecord::Clock(TickAndUnixTime { tick: 1, unix_ms: 2 }).encode(),
        (56, words(&[1, 2]))
    );
    assert_eq!(
        AccountingRecord::Used { job: JobId(1), subtask: SUBTASK, used: ATTEMPT_USAGE }.encode(),
        (57, used)
    );
    assert_eq!(
        AccountingRecord::Holds { job: JobId(1), cores: 2 }.encode(),
        (58, words(&[1, 2])[..12].to_vec())
    );
    assert_eq!(AccountingRecord::Closing(vec![entry]).encode(), (59, closing));
    assert_eq!(AccountingRecord::Booked { count: 3 }.encode(), (60, vec![3, 0, 0, 0]));
}

#[test]
fn charge_follows_what_is_held_without_downtime() {
    let mut harness = LedgerHarness::default();
    let weights = dc_model::cluster::ChargeWeights { per_gpu: Some(10_000), ..Default::default() };
    for (s, cores, gpus_milli) in [(100, 4, 2000), (110, 16, 0)] {
        harness.set_time(s);
        harness.apply_record(&AccountingRecord::Holds { job: JobId(1), cores });
        harness.apply_record(&AccountingRecord::Billed {
            job: JobId(1),
            resources: weights.bill(cores.into(), 0, gpus_milli),
        });
    }
    harness.set_time(120);
    let (ns, subtasks) = (5_000_000_000, Vec::new());
    harness.apply_decision(&ClusterRecord::NodeDown { job: JobId(1), ns, nodes: 2, subtasks, cores: 12 });
    let (bill, core_ms) = (harness.0.bills[&JobId(1)], harness.end_job(JobId(1), JobId::NONE).core_ms);
    assert_eq!((core_ms, bill.charge_and_gpu_ms(core_ms)), (140_000, [300_000, 20_000]));
    assert_eq!((bill.peak.billing_milli, harness.0.bills.len()), (20_000, 0));
}
