//! A standby's directory follows the leader's epochs through power cuts, and a mirror gets each record first.

use super::model_disk::{DiskEvent, RecordingDisk, after_power_cut};
use super::*;
use dc_test_support::random::TestRng;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// The leader's journal has a new epoch after every so many records.
const EPOCH_RECORDS: u64 = 20;

fn epoch_of(seq: u64) -> u32 {
    seq.div_ceil(EPOCH_RECORDS) as u32
}

fn open_replica(disk: Arc<dyn dc_sys::files::DiskIo>, path: &Path) -> StoreReplica {
    StoreReplica::open_on(disk, path, small_options()).unwrap().0
}

/// Appends the leader's next record.
fn append_next_record(replica: &mut StoreReplica) -> u64 {
    let seq = replica.last_position().1 + 1;
    let epoch = epoch_of(seq);
    let (kind, payload) = if epoch == epoch_of(seq - 1) {
        (KIND, payload(seq))
    } else {
        (EPOCH_RECORD_TYPE, epoch_payload(epoch))
    };
    replica.append(epoch, [(kind, &payload[..])]).unwrap();
    seq
}

#[test]
fn standby_resumes_leaders_epoch_after_any_power_cut() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (base, disk) = (dir_contents(&dir), Arc::new(RecordingDisk::default()));
    for _ in 0..3 {
        let mut replica = open_replica(disk.clone(), &dir);
        for _ in 0..15 {
            let seq = append_next_record(&mut replica);
            disk.record(DiskEvent::Acknowledged { seq, epoch: epoch_of(seq) });
            if seq.is_multiple_of(10) {
                replica.snapshot(&state_after(seq).into()).unwrap();
            }
        }
    }
    let (events, mut random) = (disk.events(), TestRng::from_seed(7));
    for cut in 0..=events.len() {
        let acknowledged = |event: &DiskEvent| {
            if let DiskEvent::Acknowledged { seq, .. } = event { Some(*seq) } else { None }
        };
        let acknowledged = events[..cut].iter().rev().find_map(acknowledged).unwrap_or(0);
        for percent in [0, 50, 100] {
            let left = after_power_cut(&base, &events[..cut], &mut || random.below(100) < percent);
            let (path, what) =
                (dir_with_files(tmp.path(), &left), format!("cut after event {cut}, {percent} %"));
            // Twice: the second start reads the segment that the first has added to the damaged ones.
            for _ in 0..2 {
                let mut replica = open_replica(Arc::new(dc_sys::files::RealDisk), &path);
                let (epoch, seq) = replica.last_position();
                assert!(
                    seq >= acknowledged && epoch == epoch_of(seq),
                    "{what}: record {seq} in epoch {epoch}"
                );
                append_next_record(&mut replica);
            }
            let found = scan_dir(&path);
            assert_eq!(found.error, None, "{what}");
            assert!(assert_scan_consistent(&found, &what) >= acknowledged + 2, "{what}");
        }
    }
}

#[test]
fn member_directory_cannot_be_opened_standalone() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (open, membership) =
        (|| open_replica(Arc::new(dc_sys::files::RealDisk), &dir), FailoverMembership { epoch: 3, run: 4 });
    open().set_membership(Some(membership)).unwrap();
    assert_eq!(open().membership(), Some(membership));
    assert_eq!(JournalStore::open(&dir).err(), Some(StoreError::Member { dir: dir.clone() }));
    OfflineStore::open(&dir).unwrap().restore(9, &[]).unwrap();
    assert_eq!(JournalStore::open(&dir).unwrap().0.epoch(), 10);
}

/// A mirror that reports the number of records in each commit, and waits for the test to supply the result.
struct ScriptedMirror(Sender<usize>, Receiver<Result<(), String>>);

impl JournalMirror for ScriptedMirror {
    fn commit(&mut self, records: &mut dyn Iterator<Item = (u16, &[u8])>) -> Result<(), String> {
        self.0.send(records.count()).unwrap();
        self.1.recv().unwrap()
    }
}

#[test]
fn mirror_gets_records_before_disk() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let mut replica = open_replica(Arc::new(dc_sys::files::RealDisk), &dir);
    append_next_record(&mut replica);
    let ((asks, asked), (answer, answers)) = (channel(), channel());
    let mut store = JournalStore::start(replica, Some(Box::new(ScriptedMirror(asks, answers)))).unwrap();
    store.sync_with_heartbeat();
    assert_eq!(asked.recv(), Ok(0));
    answer.send(Ok(())).unwrap();
    for (seq, result) in [(2, Ok(())), (3, Err("another leads".to_owned()))] {
        store.append(KIND, &payload(seq), AppendPriority::Normal).unwrap();
        store.sync();
        assert_eq!(asked.recv(), Ok(1));
        assert_eq!(assert_scan_consistent(&scan_dir(&dir), "during a commit"), seq - 1);
        answer.send(result.clone()).unwrap();
        assert_eq!(store.wait_durable(seq), result.map_err(StoreError::Mirror));
    }
    assert_eq!(assert_scan_consistent(&scan_dir(&dir), "at the end"), 2);
}
