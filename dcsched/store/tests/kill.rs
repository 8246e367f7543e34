//! A process that appends in a loop is killed at random moments: every record reported as durable must be
//! there.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

use dcsched_store::{
    AppendError, AppendPriority, EPOCH_RECORD_TYPE, FIRST_CALLER_RECORD_TYPE, JournalStore, StoreOptions,
    check_state_dir, init,
};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

const STORE_DIR_VARIABLE: &str = "DC_TEST_STORE_DIR";

fn options() -> StoreOptions {
    // Frequent rotations and snapshots, so that kills hit them.
    StoreOptions {
        segment_bytes: 32 << 10,
        reserve_bytes: 8 << 10,
        pending_bytes: 64 << 10,
        chunk_bytes: 8 << 10,
        ..StoreOptions::default()
    }
}

fn payload(seq: u64) -> Vec<u8> {
    seq.to_le_bytes().repeat(1 + (seq % 40) as usize)
}

/// The process that the other test starts and kills; does nothing by itself.
#[test]
fn appender() {
    let Some(dir) = std::env::var_os(STORE_DIR_VARIABLE) else { return };
    let (mut store, recovered) = open(Path::new(&dir));
    let mut last = store.progress().durable_seq;
    let mut out = std::io::stdout();
    writeln!(out, "durable {last} epoch {}", recovered.epoch).unwrap();
    loop {
        for _ in 0..1 + last % 23 {
            match store.append(FIRST_CALLER_RECORD_TYPE, &payload(last + 1), AppendPriority::Normal) {
                Ok(seq) => last = seq,
                Err(AppendError::Busy { .. }) => break,
                Err(error) => panic!("{error}"),
            }
        }
        store.sync();
        let progress = store.progress();
        assert_eq!((progress.failed, progress.full), (None, None));
        writeln!(out, "durable {} epoch {}", progress.durable_seq, recovered.epoch).unwrap();
        if progress.tail_bytes > 100 << 10 {
            let _ = store.snapshot(last.to_le_bytes().repeat(3000), last);
        }
    }
}

fn open(dir: &Path) -> (JournalStore, dcsched_store::RecoveredState) {
    JournalStore::open_on(Arc::new(dc_sys::files::RealDisk), dir, options()).unwrap()
}

#[test]
fn acknowledged_records_survive_sigkill() {
    let rounds: u64 = std::env::var("DC_TEST_ROUNDS").ok().and_then(|s| s.parse().ok()).unwrap_or(40);
    eprintln!("{rounds} rounds (DC_TEST_ROUNDS)");
    let tmp = tempfile::tempdir().unwrap();
    let dir = tmp.path().join("state");
    init(&dir).unwrap();
    let (mut acknowledged, mut epoch) = (0, 0);
    for round in 0..rounds {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "appender", "--nocapture", "--test-threads=1"])
            .env(STORE_DIR_VARIABLE, &dir)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut seen = 0;
        // Killed after this many lines, at any point; lines still in the pipe count as reported too.
        let until = 1 + (round * round * 7) % 97;
        let mut killed = false;
        for line in lines.map_while(Result::ok) {
            let words: Vec<_> = line.split_ascii_whitespace().collect();
            // The last line may be cut.
            let Some(at) = words.iter().position(|w| *w == "durable").filter(|at| words.len() == at + 4)
            else {
                continue;
            };
            acknowledged = words[at + 1].parse::<u64>().unwrap();
            epoch = words[at + 3].parse::<u32>().unwrap();
            seen += 1;
            if seen == until {
                child.kill().unwrap();
                killed = true;
            }
        }
        assert!(killed, "round {round}: it ended by itself");
        child.wait().unwrap();
        let report = check_state_dir(&dir).unwrap();
        assert_eq!(report.damage, None, "round {round}");
        let (store, recovered) = open(&dir);
        // An empty new segment may belong to a run that was killed: its epoch is skipped.
        assert!(recovered.epoch > epoch && recovered.epoch <= epoch + 2, "round {round}");
        let mut last = recovered.state_seq;
        assert_eq!(
            recovered.state,
            last.to_le_bytes().repeat(if last > 0 { 3000 } else { 0 }),
            "round {round}"
        );
        for record in recovered.records.iter() {
            assert_eq!(record.seq, last + 1, "round {round}");
            last = record.seq;
            assert!(
                record.kind == EPOCH_RECORD_TYPE || record.payload == payload(last),
                "round {round}: record {last}"
            );
        }
        assert!(last >= acknowledged, "round {round}: {last} of {acknowledged}");
        store.close().unwrap();
    }
    assert!(acknowledged > rounds, "it got somewhere: {acknowledged}");
}
