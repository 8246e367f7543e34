//! A journal and a snapshot, damaged in every way at every byte: reading gives an exact prefix of what was
//! written, or an error; acknowledged records are never silently lost; nothing panics.

use super::*;

/// Three segments of two runs, the last one ending in a batch of three; its bytes include some of the zeros
/// behind.
struct SampleJournal {
    tmp: tempfile::TempDir,
    dir: PathBuf,
    name: PathBuf,
    bytes: Vec<u8>,
    used: usize,
    last_batch: usize,
    last_seq: u64,
    acknowledged_before: u64,
}

fn sample_journal() -> SampleJournal {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (mut store, _) = open_small(&dir);
    append(&mut store, 40, 5);
    snapshot_now(&mut store).unwrap();
    append(&mut store, 4, 2);
    drop(store);
    let (mut store, _) = open_small(&dir);
    let acknowledged_before = append(&mut store, 12, 4);
    let last_batch = scan_dir(&dir).journal_end.bytes as usize;
    let last_seq = append(&mut store, 3, 3);
    let found = scan_dir(&dir);
    let used = found.journal_end.bytes as usize;
    let name = dir.join(crate::layout::segment_name(found.last_segment()));
    let mut bytes = std::fs::read(&name).unwrap();
    bytes.truncate(used + 160);
    SampleJournal { tmp, dir, name, bytes, used, last_batch, last_seq, acknowledged_before }
}

impl SampleJournal {
    /// Reads with the last segment replaced.
    fn read_with(&self, bytes: &[u8], what: &str) -> Result<(u64, StoreTail), StoreError> {
        overwrite_file(&self.name, bytes);
        let found = scan_dir(&self.dir);
        let last = assert_scan_consistent(&found, what);
        assert!(last <= self.last_seq, "{what}: more than was written");
        found.error.map_or(Ok((last, found.tail)), Err)
    }
}

#[test]
fn every_flipped_bit_in_segment_is_detected() {
    let sample = sample_journal();
    let mut refused = 0;
    for bit in 0..sample.bytes.len() * 8 {
        let mut bytes = sample.bytes.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        match sample.read_with(&bytes, &format!("bit {bit}")) {
            Ok((last, tail)) => {
                assert_ne!(tail, StoreTail::Clean, "bit {bit}");
                assert!(bit / 8 >= sample.last_batch, "bit {bit}: acknowledged records were cut away");
                assert!(last >= sample.acknowledged_before, "bit {bit}");
                assert!(last < sample.last_seq || bit / 8 >= sample.used, "bit {bit}");
            }
            Err(_) => refused += 1,
        }
    }
    assert_eq!(refused, sample.last_batch * 8, "all that a later record vouches for, and no more");
}

#[test]
fn truncated_or_overwritten_segment_yields_prefix() {
    let sample = sample_journal();
    // An old disk block may hold parts of this journal's first segment, or of another cluster's.
    let other = self::sample_journal();
    let first =
        dir_contents(&sample.dir).into_iter().find(|(name, _)| name.starts_with("journal.")).unwrap().1;
    for at in 0..=sample.bytes.len() {
        let (kept, lost) = sample.bytes.split_at(at);
        let garbage: Vec<u8> = (0..lost.len()).map(|i| (i * 151 + at * 7 + 13) as u8).collect();
        let fills = [
            Vec::new(),
            vec![0; lost.len()],
            vec![0xff; lost.len()],
            garbage,
            first.get(at..).unwrap_or_default().to_vec(),
            other.bytes.get(at..).unwrap_or_default().to_vec(),
        ];
        for (nth, fill) in fills.iter().enumerate() {
            let what = format!("fill {nth} from byte {at} on");
            // If the whole tail is lost, so is the proof that it was durable; never more than that.
            match sample.read_with(&[kept, fill].concat(), &what) {
                Ok((last, _)) if at >= sample.used => assert_eq!(last, sample.last_seq, "{what}"),
                Ok((last, _)) if at >= sample.last_batch => {
                    assert!(last >= sample.acknowledged_before, "{what}");
                }
                Ok(_) => {}
                Err(error) => assert!(at < SEGMENT_HEADER_BYTES, "{what}: {error}"),
            }
        }
    }
    assert!(sample.tmp.path().exists());
}

#[test]
fn zeroed_range_before_last_batch_is_refused() {
    let sample = sample_journal();
    for at in 0..sample.bytes.len() {
        for len in [1, 8, 32, 64, 512] {
            let end = (at + len).min(sample.bytes.len());
            let mut bytes = sample.bytes.clone();
            bytes[at..end].fill(0);
            let what = format!("{len} zeros at {at}");
            let untouched = bytes == sample.bytes;
            match sample.read_with(&bytes, &what) {
                Ok((last, _)) => {
                    assert!(untouched || end > sample.last_batch, "{what}");
                    assert!(!untouched || last == sample.last_seq, "{what}");
                }
                Err(_) => assert!(at < sample.last_batch, "{what}"),
            }
        }
    }
}

#[test]
fn damage_in_earlier_segment_is_detected() {
    let sample = sample_journal();
    overwrite_file(&sample.name, &sample.bytes);
    let needed = scan_dir(&sample.dir).records.segments;
    assert!(needed.len() > 1);
    let (name, used) = (crate::layout::segment_name(needed[0].header.number), needed[0].valid_bytes as usize);
    let path = sample.dir.join(name);
    let whole = std::fs::read(&path).unwrap();
    let mut overtaken = 0;
    for at in 0..used {
        for damaged in [
            whole[..at].to_vec(),
            [&whole[..at], &[whole[at] ^ 0x10], &whole[at + 1..]].concat(),
            [&whole[..at], &vec![0; whole.len() - at][..]].concat(),
        ] {
            overwrite_file(&path, &damaged);
            let found = scan_dir(&sample.dir);
            let last = assert_scan_consistent(&found, &format!("byte {at}"));
            overtaken += usize::from(found.harmless_damage.is_some());
            if found.error.is_none() {
                assert_eq!(last, sample.last_seq, "byte {at}");
            }
        }
    }
    assert!(overtaken > 0, "damage that the snapshot makes good does not stop anybody");
}

#[test]
fn damaged_snapshot_falls_back_to_previous() {
    let sample = sample_journal();
    overwrite_file(&sample.name, &sample.bytes);
    let path = sample.dir.join("snapshot.000002");
    let whole = std::fs::read(&path).unwrap();
    let check = |bytes: &[u8], what: &str| {
        overwrite_file(&path, bytes);
        let found = scan_dir(&sample.dir);
        if found.error.is_none() {
            assert_eq!(found.damaged_snapshots.len(), 1, "{what}");
            assert_eq!(assert_scan_consistent(&found, what), sample.last_seq, "{what}");
        }
        found.error
    };
    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let error = check(&bytes, &format!("bit {bit}"));
        // Damage that looks like a newer dc's version is reported as that.
        assert!(error.is_none() || (64..80).contains(&bit), "bit {bit}: {error:?}");
    }
    for at in 0..whole.len() {
        assert_eq!(check(&whole[..at], &format!("cut at {at}")), None);
    }
    check(&[&whole[..], b"\0"].concat(), "one byte more");
}

#[test]
fn fsck_reports_lost_records_and_repairs_only_torn_tail() {
    let sample = sample_journal();
    let mut bytes = sample.bytes.clone();
    bytes[SEGMENT_HEADER_BYTES + 5] ^= 1;
    overwrite_file(&sample.name, &bytes);
    let before = dir_contents(&sample.dir);
    let report = check_state_dir(&sample.dir).unwrap();
    let damage = report.damage.clone().unwrap();
    assert_eq!(damage.highest_known_seq, sample.last_seq);
    assert!(damage.readable_seq < sample.acknowledged_before);
    let text = report.to_string();
    assert!(text.contains("DAMAGED: ") && text.contains("at least would be lost"), "{text}");
    assert!(repair_state_dir(&sample.dir).is_err());
    assert_eq!(dir_contents(&sample.dir), before, "nothing was changed");

    // A torn tail: the repair keeps the cut part aside, and the rest opens.
    let torn = &sample.bytes[..sample.used - 5];
    overwrite_file(&sample.name, torn);
    assert!(
        check_state_dir(&sample.dir).unwrap().to_string().contains("never")
            || check_state_dir(&sample.dir).unwrap().damage.is_none()
    );
    let done = repair_state_dir(&sample.dir).unwrap();
    assert_eq!(done.len(), 1, "{done:?}");
    let aside = dir_contents(&sample.dir).into_iter().find(|(name, _)| name.starts_with("cut.")).unwrap();
    let left = std::fs::read(&sample.name).unwrap();
    let whole = [&left[..], &aside.1[..]].concat();
    assert_eq!(whole[..], torn[..whole.len()]);
    assert!(torn[whole.len()..].iter().all(|b| *b == 0));
    let found = scan_dir(&sample.dir);
    assert_eq!((found.tail, found.error.is_none()), (StoreTail::Clean, true));
}
