//! Compares the members' files with each other, and the daemons' logs with the rule of one leader in an epoch.

use dc_integration::FailoverCluster;
use dc_integration::cluster::HEADS;
use dcsched_store::{DumpFormat, RecordDescription};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hasher};

const ROWS: &str = "import sqlite3, sys
for row in sqlite3.connect(f'file:{sys.argv[1]}?mode=ro', uri=True).execute('select * from jobs'): print(row)";

/// Every record that was seen in any member's journal: epoch, type and a hash of the payload, by number.
#[derive(Default)]
pub struct JournalAudit {
    records: BTreeMap<u64, (String, usize)>,
}

impl JournalAudit {
    /// Reads a head's journal, which must agree with all that were read. Returns the number of its last record.
    #[track_caller]
    pub fn read(&mut self, heads: &FailoverCluster, head: usize) -> u64 {
        let describe = |kind: u16, payload: &[u8]| {
            let mut hash = DefaultHasher::new();
            hash.write(payload);
            RecordDescription { name: format!("type={kind} hash={:x}", hash.finish()), fields: Vec::new() }
        };
        let (state, mut text) = (heads.host(head).outside_path(heads.state_dir()), Vec::new());
        // A running member may remove a file meanwhile; the records that were read are still valid.
        let _ = dcsched_store::dump(&state, &describe, DumpFormat::Text, &mut text).unwrap();
        let mut last = 0;
        for line in String::from_utf8(text).unwrap().lines() {
            let (number, record) = line.split_once(' ').unwrap();
            let Ok(number) = number.parse() else {
                last = line.rsplit(' ').next().unwrap().parse().unwrap();
                continue;
            };
            let (known, from) = self.records.entry(number).or_insert_with(|| (record.to_owned(), head));
            let both = || format!("record {number} is {known} on head {from}, and {record} on head {head}");
            assert!(known == record, "{}\n{}", both(), heads.daemon_logs());
            last = last.max(number);
        }
        last
    }

    /// Waits until each member has all records, accounting rows and keys that any member has.
    #[track_caller]
    pub fn assert_members_agree(&mut self, heads: &FailoverCluster) {
        self.assert_journals_agree(heads);
        Self::assert_files_agree(heads);
    }

    #[track_caller]
    pub fn assert_journals_agree(&mut self, heads: &FailoverCluster) {
        let mut lasts = HEADS.map(|head| self.read(heads, head));
        let newest = *self.records.keys().last().unwrap();
        for (head, last) in HEADS.into_iter().zip(&mut lasts) {
            heads.wait_for(&format!("record {newest} on head {head}"), || {
                if *last < newest {
                    *last = self.read(heads, head);
                }
                (*last >= newest).then_some(())
            });
        }
    }

    /// Compares the accounting databases, the keys, and the epochs in the logs.
    #[track_caller]
    pub fn assert_files_agree(heads: &FailoverCluster) {
        let mut books = HEADS.map(|head| accounting_rows(heads, head));
        let all: BTreeSet<_> = books.iter().flatten().cloned().collect();
        for (head, rows) in HEADS.into_iter().zip(&mut books) {
            let is_whole = dc_integration::wait::within(dc_integration::DEADLINE, || {
                if !rows.is_superset(&all) {
                    *rows = self::accounting_rows(heads, head);
                }
                rows.is_superset(&all).then_some(())
            });
            let missing: Vec<_> = all.difference(rows).take(5).collect();
            assert!(
                is_whole.is_some(),
                "the books of head {head} lack {missing:#?}\n{}",
                heads.daemon_logs()
            );
        }

        for name in ["key", "peers", "tokens"] {
            let texts = || HEADS.map(|head| lines(heads, head, name));
            let are_equal = || Some(texts()).filter(|[a, b, c]| !a.is_empty() && a == b && b == c);
            let equal = dc_integration::wait::within(dc_integration::DEADLINE, are_equal);
            assert!(equal.is_some(), "the files {name} differ: {:#?}\n{}", texts(), heads.daemon_logs());
        }
        assert_one_leader_per_epoch(heads);
    }

    /// The epoch of a record that was read.
    pub fn epoch_of(&self, number: u64) -> Option<&str> {
        self.records.get(&number)?.0.split(' ').next()
    }

    /// The number of records that were compared.
    pub fn count(&self) -> usize {
        self.records.len()
    }
}

/// The sorted lines of a file in a head's state directory.
fn lines(heads: &FailoverCluster, head: usize, name: &str) -> Vec<String> {
    let bytes = fs::read(heads.host(head).outside_path(heads.state_dir().join(name))).unwrap_or_default();
    let mut lines: Vec<_> =
        bytes.split_inclusive(|byte| *byte == b'\n').map(|it| it.escape_ascii().to_string()).collect();
    lines.sort();
    lines
}

/// All columns of all rows in a head's database; none while it is missing or locked.
fn accounting_rows(heads: &FailoverCluster, head: usize) -> BTreeSet<String> {
    let python = heads.command(head, "/usr/bin/python3").args("-S -c").arg(ROWS);
    python.arg(heads.state_dir().join("books.sqlite")).run().stdout.lines().map(str::to_owned).collect()
}

/// The epochs in the lines of a log that have these words.
fn epochs(log: &str, words: &str) -> Vec<u64> {
    let epoch = |line: &str| line.split_once("epoch=")?.1.split(' ').next()?.parse().ok();
    log.lines().filter(|line| line.contains(words)).filter_map(epoch).collect()
}

/// Asserts that no epoch had two leaders, and that no node went back to an earlier epoch.
#[track_caller]
fn assert_one_leader_per_epoch(heads: &FailoverCluster) {
    let of_node = |node| epochs(&heads.dcd(node).stderr_text(), "registered");
    let seen: Vec<_> = heads.node_hosts().map(of_node).collect();
    let mut led: Vec<_> = HEADS.into_iter().flat_map(|head| epochs(&heads.log(head), " runs")).collect();
    led.sort_unstable();
    assert!(
        !led.is_empty() && led.is_sorted_by(|a, b| a < b),
        "epochs led: {led:?}\n{}",
        heads.daemon_logs()
    );
    for seen in seen {
        let is_right = seen.is_sorted() && seen.iter().all(|epoch| led.contains(epoch));
        assert!(is_right, "a node has seen the epochs {seen:?} of {led:?}\n{}", heads.daemon_logs());
    }
}
