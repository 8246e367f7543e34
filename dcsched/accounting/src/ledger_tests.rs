use super::*;
use dc_model::codec::Layout;
use dc_model::{Attempt, CpuSet};

const SUBTASK: SubtaskId = SubtaskId(0);
const USED: Used =
    Used { core_us: 8_000_000, cpu_us: 6_000_000, peak_bytes: 500, lost_us: 3_000_000, cells: 70 };

/// A ledger that round-trips every record through its encoding, and its state through a snapshot after every decision.
#[derive(Default)]
struct Books(Ledger);

impl Books {
    fn note(&mut self, note: &Note) {
        let (kind, payload) = note.encode();
        self.0.on_note(Note::decode(kind, &payload).unwrap());
    }

    fn decide(&mut self, decision: &ClusterRecord) {
        self.0.on_decision(decision);
        self.0 = Stored::from_bytes(&Stored::to_bytes(&self.0)).unwrap();
    }

    fn at(&mut self, s: u64) {
        self.note(&Note::Clock(Clock { tick: s * 1_000_000_000, unix_ms: s * 1000 }));
    }

    fn attempt(&mut self, job: u64, is_done: bool) {
        let (subtask, attempt) = (SUBTASK, Attempt(1));
        let record = Record::Launched { subtask, attempt, rank: Rank(0), cpus: CpuSet::new(), node: 1 };
        self.decide(&ClusterRecord::Job { job, record });
        // A node repeats its report if the scheduler was killed before the decision was on disk.
        (0..2).for_each(|_| self.note(&Note::Used { job, subtask, used: USED }));
        let record = match is_done {
            true => Record::Done { subtask, attempt, result: None },
            false => Record::GivenUp { subtask, attempt, why: GiveUp::NodeLost },
        };
        self.decide(&ClusterRecord::Job { job, record });
    }

    fn end(&mut self, job: u64, parent: u64) -> Entry {
        let entry = self.0.entry(job, parent, self.0.clock.tick);
        self.note(&Note::Closing(vec![entry]));
        self.decide(&ClusterRecord::Job { job, record: Record::Ended { status: 0 } });
        Entry::clone(self.0.closed.back().unwrap())
    }
}

#[test]
fn each_attempt_counts_once() {
    let mut books = Books::default();
    books.attempt(1, false);
    books.attempt(1, true);
    let it = books.end(1, 0);
    assert_eq!((it.core_ms, it.cpu_ms, it.lost_ms), (16_000, 12_000, 3000));
    assert_eq!((it.cells, it.restarts, it.peak_bytes, it.nodes), (70, 1, 500, 1));
    assert_eq!(books.0.begun().count(), 0);
}

#[test]
fn a_script_and_its_steps_are_charged_the_held_cores_once() {
    let mut books = Books::default();
    books.at(100);
    books.note(&Note::Holds { job: 1, cores: 4 });
    books.at(105);
    books.decide(&ClusterRecord::Requeued { job: 1 });
    books.at(200);
    books.note(&Note::Holds { job: 1, cores: 4 });
    books.attempt(2, true);
    books.attempt(3, true);
    books.at(210);
    let [early, script, late] = [(2, 1), (1, 0), (3, 1)].map(|(job, parent)| books.end(job, parent));
    assert_eq!((script.started_ms, script.elapsed_ms, script.core_ms), (100_000, 15_000, 60_000));
    assert_eq!([early.charged_ms, script.charged_ms, late.charged_ms], [8000, 52_000, 0]);
}

#[test]
fn a_wrong_guess_and_a_node_that_is_down_are_not_charged() {
    const SECOND: u64 = 1_000_000_000;
    let mut books = Books::default();
    books.at(100);
    books.note(&Note::Holds { job: 1, cores: 4 });
    // The scheduler is back at 110, and its clock says 7310.
    books.at(7310);
    let error_ns = Some(7200 * SECOND.cast_signed());
    books.decide(&ClusterRecord::AxisGap { from: 100 * SECOND, until: 7310 * SECOND, error_ns });
    assert_eq!(books.0.clock.unix_ms, 110_000);
    books.at(7330);
    books.decide(&ClusterRecord::NodeDown { job: 1, ns: 20 * SECOND, nodes: 2, subtasks: Vec::new() });
    let script = books.end(1, 0);
    assert_eq!((script.started_ms, script.elapsed_ms, script.core_ms), (100_000, 30_000, 80_000));
}

#[test]
fn an_entry_is_kept_from_its_jobs_end_until_it_is_booked() {
    let mut books = Books::default();
    // The journal was cut before the end of job 1.
    books.note(&Note::Closing(vec![Entry { id: 1, ..Entry::default() }]));
    books.end(2, 0);
    books.end(1, 0);
    let ids = |books: &Books| books.0.closed.iter().map(|entry| entry.id).collect::<Vec<_>>();
    assert_eq!(ids(&books), [2, 1]);
    books.note(&Note::Booked { count: 1 });
    assert_eq!(ids(&books), [1]);
}

#[test]
fn stored_bytes_stay_as_they_are() {
    let words = |numbers: &[u64]| numbers.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    let used = [words(&[1]), vec![0; 4], words(&[8_000_000, 6_000_000, 500, 3_000_000, 70])].concat();
    let entry = Entry { id: 1, saved_ms: 2, name: "n".to_owned(), ..Entry::default() };
    let closing = [words(&[1]), words(&[0; 21]), words(&[2]), vec![1, 0, 0, 0, b'n'], vec![0; 28]].concat();
    assert_eq!(Note::Clock(Clock { tick: 1, unix_ms: 2 }).encode(), (56, words(&[1, 2])));
    assert_eq!(Note::Used { job: 1, subtask: SUBTASK, used: USED }.encode(), (57, used));
    assert_eq!(Note::Holds { job: 1, cores: 2 }.encode(), (58, words(&[1, 2])[..12].to_vec()));
    assert_eq!(Note::Closing(vec![entry]).encode(), (59, closing));
    assert_eq!(Note::Booked { count: 3 }.encode(), (60, vec![3, 0, 0, 0]));
}
