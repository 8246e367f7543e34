//! A standby's directory follows the leader's epochs through power cuts, and a mirror gets each record first.

use super::model_disk::{Event, ModelDisk, after_power_cut};
use super::*;
use dc_test_support::random::Random;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// The leader's journal has a new epoch after every so many records.
const EPOCH_RECORDS: u64 = 20;

fn epoch_of(seq: u64) -> u32 {
    seq.div_ceil(EPOCH_RECORDS) as u32
}

fn open_replica(disk: Arc<dyn dc_sys::files::Disk>, path: &Path) -> Replica {
    Replica::open_on(disk, path, small()).unwrap().0
}

/// Appends the leader's next record.
fn follow(replica: &mut Replica) -> u64 {
    let seq = replica.end().1 + 1;
    let epoch = epoch_of(seq);
    let (kind, payload) =
        if epoch == epoch_of(seq - 1) { (KIND, payload(seq)) } else { (TYPE_EPOCH, epoch_payload(epoch)) };
    replica.append(epoch, [(kind, &payload[..])]).unwrap();
    seq
}

#[test]
fn a_standby_goes_on_in_its_leaders_epoch_after_any_power_cut() {
    let tmp = dir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (base, disk) = (files(&dir), Arc::new(ModelDisk::default()));
    for _ in 0..3 {
        let mut replica = open_replica(disk.clone(), &dir);
        for _ in 0..15 {
            let seq = follow(&mut replica);
            disk.note(Event::Told { seq, epoch: epoch_of(seq) });
            if seq.is_multiple_of(10) {
                replica.snapshot(&state(seq).into()).unwrap();
            }
        }
    }
    let (events, mut random) = (disk.events(), Random::of(7));
    for cut in 0..=events.len() {
        let told = |event: &Event| if let Event::Told { seq, .. } = event { Some(*seq) } else { None };
        let told = events[..cut].iter().rev().find_map(told).unwrap_or(0);
        for percent in [0, 50, 100] {
            let left = after_power_cut(&base, &events[..cut], &mut || random.below(100) < percent);
            let (path, what) = (directory(tmp.path(), &left), format!("cut after event {cut}, {percent} %"));
            // Twice: the second start reads the segment that the first has added to the damaged ones.
            for _ in 0..2 {
                let mut replica = open_replica(Arc::new(dc_sys::files::Linux), &path);
                let (epoch, seq) = replica.end();
                assert!(seq >= told && epoch == epoch_of(seq), "{what}: record {seq} in epoch {epoch}");
                follow(&mut replica);
            }
            let found = read_dir(&path);
            assert_eq!(found.error, None, "{what}");
            assert!(check_found(&found, &what) >= told + 2, "{what}");
        }
    }
}

#[test]
fn a_member_does_not_run_alone() {
    let tmp = dir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (open, membership) =
        (|| open_replica(Arc::new(dc_sys::files::Linux), &dir), Membership { epoch: 3, run: 4 });
    open().set_membership(Some(membership)).unwrap();
    assert_eq!(open().membership(), Some(membership));
    assert_eq!(Store::open(&dir).err(), Some(StoreError::Member { dir: dir.clone() }));
    Stopped::open(&dir).unwrap().restore(9, &[]).unwrap();
    assert_eq!(Store::open(&dir).unwrap().0.epoch(), 10);
}

/// A mirror that reports the number of records in each commit, and waits for the test to supply the result.
struct Scripted(Sender<usize>, Receiver<Result<(), String>>);

impl Mirror for Scripted {
    fn commit(&mut self, records: &mut dyn Iterator<Item = (u16, &[u8])>) -> Result<(), String> {
        self.0.send(records.count()).unwrap();
        self.1.recv().unwrap()
    }
}

#[test]
fn the_disk_has_no_record_that_the_mirror_lacks() {
    let tmp = dir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let mut replica = open_replica(Arc::new(dc_sys::files::Linux), &dir);
    follow(&mut replica);
    let ((asks, asked), (answer, answers)) = (channel(), channel());
    let mut store = Store::start(replica, Some(Box::new(Scripted(asks, answers)))).unwrap();
    store.beat();
    assert_eq!(asked.recv(), Ok(0));
    answer.send(Ok(())).unwrap();
    for (seq, result) in [(2, Ok(())), (3, Err("another leads".to_owned()))] {
        store.append(KIND, &payload(seq), Room::Normal).unwrap();
        store.sync();
        assert_eq!(asked.recv(), Ok(1));
        assert_eq!(check_found(&read_dir(&dir), "during a commit"), seq - 1);
        answer.send(result.clone()).unwrap();
        assert_eq!(store.wait_durable(seq), result.map_err(StoreError::Mirror));
    }
    assert_eq!(check_found(&read_dir(&dir), "at the end"), 2);
}
