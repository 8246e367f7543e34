//! Failing disks: each call fails in turn, once or from then on; and a full disk that gets space again.

use super::*;
use dc_sys::fakes::{DiskFault, FailingDisk};
use dc_sys::files::{DiskIo, RealDisk};
use nix::errno::Errno;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Simulates one run of a scheduler. Returns the last record reported as durable, the epoch if the store opened, and
/// the error.
fn run_workload(disk: Arc<dyn DiskIo>, dir: &Path) -> (u64, Option<u32>, Option<StoreError>) {
    let (mut store, recovered) = match JournalStore::open_on(disk, dir, small_options()) {
        Ok(opened) => opened,
        Err(error) => return (0, None, Some(error)),
    };
    let mut last = store.progress().durable_seq;
    for n in 0..60 {
        match store.append(KIND, &payload(last + 1), AppendPriority::Normal) {
            Ok(seq) => last = seq,
            Err(AppendError::Full(_)) => {
                match store.append(KIND, &payload(last + 1), AppendPriority::Reserved) {
                    Ok(seq) => last = seq,
                    Err(AppendError::Exhausted { .. }) => break,
                    Err(AppendError::Stopped(_)) => break,
                    Err(error) => panic!("{error}"),
                }
            }
            Err(AppendError::Stopped(_)) => break,
            Err(error) => panic!("{error}"),
        }
        if n % 6 == 5 && store.wait_durable(last).is_err() {
            break;
        }
        if n % 24 == 23 && store.progress().failed.is_none() {
            // A failed snapshot is harmless.
            let _ = snapshot_now(&mut store);
        }
    }
    let durable = {
        let _ = store.wait_durable(last);
        store.progress().durable_seq
    };
    (durable, Some(recovered.epoch), store.close().err())
}

#[test]
fn no_failing_disk_call_loses_acknowledged_records() {
    let faults = [
        DiskFault::Error(Errno::EIO),
        DiskFault::Error(Errno::ENOSPC),
        DiskFault::DoneButError(Errno::EIO),
        DiskFault::ShortIo,
    ];
    let mut met = 0;
    for fault in faults {
        for persistent in [false, true] {
            for n in 0.. {
                assert!(n < 500, "the calls end");
                let tmp = tempdir_in_memory();
                let dir = tmp.path().join("state");
                init(&dir).unwrap();
                let disk = Arc::new(FailingDisk::new(n, fault, persistent));
                let (durable, epoch, error) = run_workload(disk.clone(), &dir);
                let what = format!("call {n}, {fault:?}, persistent {persistent}, {error:?}");
                let found = scan_dir(&dir);
                assert_eq!(found.error, None, "{what}");
                assert!(assert_scan_consistent(&found, &what) >= durable, "{what}: lost");
                assert!(found.epoch >= epoch.unwrap_or(0), "{what}");
                // The store continues from there.
                let (store, recovered) = open_small(&dir);
                assert!(recovered.epoch > epoch.unwrap_or(0), "{what}");
                store.close().unwrap();
                if disk.calls().len() <= n {
                    assert_eq!(error, None, "{what}");
                    break;
                }
                met += 1;
            }
        }
    }
    assert!(met > 200, "only {met} faults were met");
}

#[test]
fn init_can_be_repeated_after_any_failing_disk_call() {
    for fault in [
        DiskFault::Error(Errno::EIO),
        DiskFault::Error(Errno::ENOSPC),
        DiskFault::DoneButError(Errno::EIO),
        DiskFault::ShortIo,
    ] {
        for n in 0.. {
            assert!(n < 100, "the calls end");
            let tmp = tempdir_in_memory();
            let dir = tmp.path().join("state");
            let disk = Arc::new(FailingDisk::new(n, fault, true));
            let made = init_on(disk.clone(), &dir);
            match init(&dir) {
                Ok(_) => assert!(made.is_err()),
                Err(StoreError::AlreadyInitialized { .. }) => {}
                Err(error) => panic!("call {n}, {fault:?}: {error}"),
            }
            open_small(&dir).0.close().unwrap();
            if disk.calls().len() <= n {
                assert!(made.is_ok());
                break;
            }
        }
    }
}

#[test]
fn failed_sync_stops_journal_without_retry() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let disk = Arc::new(FailingDisk::never_failing());
    let (store, _) = JournalStore::open_on(disk.clone(), &dir, small_options()).unwrap();
    let calls = disk.calls().len();
    store.close().unwrap();
    let disk = Arc::new(FailingDisk::new(calls + 2, DiskFault::Error(Errno::EIO), false));
    let (mut store, _) = JournalStore::open_on(disk.clone(), &dir, small_options()).unwrap();
    while disk.calls().len() <= calls + 2 {
        let Ok(seq) = store.append(KIND, b"x", AppendPriority::Normal) else { break };
        let _ = store.wait_durable(seq);
    }
    let durable = store.progress().durable_seq;
    let error = store.progress().failed.unwrap();
    let after = disk.calls().len();
    for room in [AppendPriority::Normal, AppendPriority::Reserved] {
        assert_eq!(store.append(KIND, b"y", room), Err(AppendError::Stopped(error.clone())));
    }
    assert_eq!(store.snapshot(Vec::new(), 1), Err(SnapshotError::Stopped(error.clone())));
    assert_eq!(store.progress().durable_seq, durable);
    assert_eq!(store.close(), Err(error));
    assert_eq!(disk.calls().len(), after, "no call came after the one that failed");
}

/// A disk that refuses reservations while it is marked as full.
#[derive(Debug, Default)]
struct FillableDisk(AtomicBool);

impl DiskIo for FillableDisk {
    fn allocate(&self, file: BorrowedFd<'_>, offset: u64, len: u64) -> nix::Result<()> {
        if self.0.load(Ordering::SeqCst) { Err(Errno::ENOSPC) } else { RealDisk.allocate(file, offset, len) }
    }
}

#[test]
fn full_disk_accepts_reserved_records_and_recovers() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let disk = Arc::new(FillableDisk::default());
    let (mut store, _) = JournalStore::open_on(disk.clone(), &dir, small_options()).unwrap();
    for _round in 0..3 {
        disk.0.store(true, Ordering::SeqCst);
        let mut last = store.progress().durable_seq;
        let full = loop {
            match store.append(KIND, &payload(last + 1), AppendPriority::Normal) {
                Ok(seq) => last = seq,
                Err(error) => break error,
            }
            store.wait_durable(last).unwrap();
        };
        assert!(matches!(&full, AppendError::Full(error) if error.is_disk_full()), "{full}");
        assert!(full.to_string().contains("free some space"), "{full}");
        assert!(store.progress().full.is_some());
        // The reserve can be used to its last byte, and its end is an error of `append`, not of a write.
        let mut reserved = 0;
        let end = loop {
            match store.append(KIND, &payload(last + 1), AppendPriority::Reserved) {
                Ok(seq) => last = seq,
                Err(error) => break error,
            }
            reserved += payload(last).len() as u64 + 32;
            store.wait_durable(last).unwrap();
        };
        assert!(matches!(end, AppendError::Exhausted { .. }), "{end}");
        assert!(reserved >= small_options().reserve_bytes / 2, "only {reserved} bytes were reserved");
        assert_eq!(store.progress().failed, None);
        assert_eq!(store.progress().durable_seq, last);

        disk.0.store(false, Ordering::SeqCst);
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
        while store.progress().full.is_some() {
            assert!(std::time::Instant::now() < deadline, "it is asked again");
            let mut fds = [nix::poll::PollFd::new(store.ready_fd(), nix::poll::PollFlags::POLLIN)];
            nix::poll::poll(&mut fds, 1000u16).unwrap();
        }
        last = append(&mut store, 50, 5);
        assert_eq!(assert_scan_consistent(&scan_dir(&dir), "freed"), last);
    }
    store.close().unwrap();
}

#[test]
fn append_over_pending_limit_is_refused_temporarily() {
    let tmp = tempdir_in_memory();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (mut store, _) = open_small(&dir);
    // Records of a third of the limit: the journal's thread is woken, but cannot always keep up.
    let (mut taken, mut busy) = (0, 0);
    for _ in 0..2000 {
        match store.append(KIND, &[7; 1200], AppendPriority::Normal) {
            Ok(seq) => taken = seq,
            Err(AppendError::Busy { pending_bytes }) => {
                assert!(pending_bytes <= small_options().pending_bytes);
                busy += 1;
                store.wait_durable(taken).unwrap();
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert!(busy > 0);
    store.close().unwrap();
    assert_eq!(scan_dir(&dir).journal_end.seq, taken);
}

/// Uses a tmpfs of a few hundred KiB, so it needs the right to mount.
#[test]
fn reserved_records_survive_real_full_file_system() {
    let tmp = tempdir_in_memory();
    let flags = nix::mount::MsFlags::empty();
    let mounted = nix::mount::mount(Some("tmpfs"), tmp.path(), Some("tmpfs"), flags, Some("size=256k"));
    if let Err(errno) = mounted {
        dc_test_support::skip!("no file system can be mounted here ({errno})");
        return;
    }
    let outcome = std::panic::catch_unwind(|| {
        let dir = tmp.path().join("state");
        init(&dir).unwrap();
        let (mut store, _) = open_small(&dir);
        std::fs::write(tmp.path().join("ballast"), vec![1; 64 << 10]).unwrap();
        let mut last = store.progress().durable_seq;
        while let Ok(seq) = store.append(KIND, &payload(last + 1), AppendPriority::Normal) {
            last = seq;
            store.wait_durable(last).unwrap();
        }
        last = store.append(KIND, &payload(last + 1), AppendPriority::Reserved).unwrap();
        store.close().unwrap();
        assert_eq!(assert_scan_consistent(&scan_dir(&dir), "full"), last);
        // Opened again on the full disk: ends of jobs can still be recorded.
        let (mut store, recovered) = open_small(&dir);
        last = store.append(KIND, &payload(last + 2), AppendPriority::Reserved).unwrap();
        store.wait_durable(last).unwrap();
        store.close().unwrap();
        assert_eq!(assert_scan_consistent(&scan_dir(&dir), "full again"), last, "{:?}", recovered.warnings);
        std::fs::remove_file(tmp.path().join("ballast")).unwrap();
        let (mut store, _) = open_small(&dir);
        append(&mut store, 50, 5);
    });
    nix::mount::umount2(tmp.path(), nix::mount::MntFlags::MNT_DETACH).unwrap();
    outcome.unwrap();
}
