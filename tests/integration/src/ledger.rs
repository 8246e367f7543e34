//! Reads the log of the kernel `fixtures/ledger.c` and checks the invariants that must survive any fault: at most one
//! attempt of a subtask at a time, no CPU assigned twice, and each subtask's result present once and correct.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug)]
pub struct Ledger {
    dir: PathBuf,
}

/// One attempt (one process of the kernel), as it logged itself.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LedgerEntry {
    pub job: String,
    pub subtask: u32,
    pub attempt: u32,
    pub host: String,
    pub pid: i32,
    /// Start time of the attempt, on CLOCK_BOOTTIME.
    pub start_ns: u64,
    /// Time of the attempt's last logged heartbeat. The attempt lived at least this long.
    pub alive_ns: u64,
    /// The step that the attempt restarted from.
    pub restart_step: u64,
    /// CPUs assigned to the attempt, from DC_CPUS.
    pub cpus: BTreeSet<u32>,
    /// CPUs that the process was actually bound to.
    pub bound_cpus: BTreeSet<u32>,
    /// Digest of the result that the attempt delivered, if any.
    pub digest: Option<String>,
    /// Whether the attempt ran to completion.
    pub has_ended: bool,
}

impl Ledger {
    /// Opens the ledger in this directory, creating the directory if needed.
    #[must_use]
    pub fn new(dir: impl AsRef<Path>) -> Self {
        fs::create_dir_all(dir.as_ref()).unwrap();
        Self { dir: dir.as_ref().to_owned() }
    }

    /// The value for the kernel's variable `LEDGER`.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the `key=value` fields of each logged line that starts with `word`.
    #[must_use]
    pub fn fields_of_lines(&self, word: &str) -> Vec<BTreeMap<String, String>> {
        let text = String::from_utf8_lossy(&fs::read(self.dir.join("book")).unwrap_or_default()).into_owned();
        let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let ours = whole.filter_map(|line| line.trim_end().strip_prefix(word)?.strip_prefix(' '));
        let field =
            |field: &str| field.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        ours.map(|line| line.split(' ').filter_map(field).collect()).collect()
    }

    /// Returns all logged attempts, sorted by start time.
    #[must_use]
    pub fn entries(&self) -> Vec<LedgerEntry> {
        type Key = (String, String, String);
        let key = |line: &BTreeMap<String, String>| -> Key {
            (
                line["job"].clone(),
                format!("{} {}", line["subtask"], line["attempt"]),
                format!("{} {}", line["host"], line["pid"]),
            )
        };
        let by_key = |word: &str| -> BTreeMap<Key, BTreeMap<String, String>> {
            self.fields_of_lines(word).into_iter().map(|line| (key(&line), line)).collect()
        };
        let (results, ends) = (by_key("result"), by_key("end"));
        let entry = |line: &BTreeMap<String, String>| {
            let at = |line: &BTreeMap<String, String>| line["at"].parse::<u64>().unwrap();
            let start_ns = at(line);
            let name = ["job", "subtask", "attempt", "host", "pid"].map(|name| line[name].as_str()).join(".");
            let alive = fs::read_to_string(self.dir.join("alive").join(name)).unwrap_or_default();
            let (result, end) = (results.get(&key(line)), ends.get(&key(line)));
            LedgerEntry {
                job: line["job"].clone(),
                subtask: line["subtask"].parse().unwrap(),
                attempt: line["attempt"].parse().unwrap(),
                host: line["host"].clone(),
                pid: line["pid"].parse().unwrap(),
                start_ns,
                alive_ns: alive.parse().unwrap_or(start_ns).max(end.map_or(start_ns, at)),
                restart_step: line["from"].parse().unwrap(),
                cpus: crate::rank_environment::parse_cpu_list(&line["cpus"]).into_iter().collect(),
                bound_cpus: crate::rank_environment::parse_cpu_list(&line["bound"]).into_iter().collect(),
                digest: result.map(|line| line["digest"].clone()),
                has_ended: end.is_some(),
            }
        };
        let mut entries: Vec<LedgerEntry> = self.fields_of_lines("start").iter().map(entry).collect();
        entries.sort_by_key(|entry| entry.start_ns);
        entries
    }

    /// Returns one message per violated invariant. CPUs are checked only for attempts that were assigned some.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        violations(&self.entries())
    }

    /// Like [`Ledger::violations`], but allows for paused hosts: an attempt started on such a host before the given
    /// time (CLOCK_BOOTTIME) counts as ended then. Such attempts may run again for an instant before they are killed,
    /// and their results are ignored.
    #[must_use]
    pub fn violations_with_paused(&self, paused: &[(&str, u64)]) -> Vec<String> {
        let mut entries = self.entries();
        for entry in &mut entries {
            for (host, at_ns) in paused {
                if entry.host == *host && entry.start_ns < *at_ns {
                    entry.alive_ns = entry.alive_ns.min(*at_ns);
                }
            }
        }
        violations(&entries)
    }

    /// The current time on the log's clock, CLOCK_BOOTTIME.
    #[must_use]
    pub fn now_ns() -> u64 {
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).unwrap();
        now.tv_sec() as u64 * 1_000_000_000 + now.tv_nsec() as u64
    }

    /// Asserts that the log has no violations.
    #[track_caller]
    pub fn assert_consistent(&self) {
        let violations = self.violations();
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }

    /// Returns a list of `subtasks` subtasks in the format of `--subtasks`.
    #[must_use]
    pub fn subtask_list(subtasks: u32) -> String {
        (0..subtasks).map(|subtask| format!("s{subtask} 1\n")).collect()
    }

    /// The expected digest of a subtask's result.
    #[must_use]
    pub fn digest(subtask: u32, steps: u64) -> String {
        let mut chain = 0x6463 + u64::from(subtask);
        for _ in 0..steps {
            chain = chain.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            chain ^= chain >> 29;
        }
        format!("{chain:016x}")
    }

    /// Returns one message per error in a merged file of `subtasks` results. `steps` returns a subtask's step count.
    #[must_use]
    pub fn merged_file_errors(text: &str, subtasks: u32, steps: impl Fn(u32) -> u64) -> Vec<String> {
        let lines: Vec<&str> = text.lines().collect();
        let mut violations = Vec::new();
        if lines.len() != subtasks as usize {
            violations.push(format!("{} results of {subtasks} subtasks", lines.len()));
        }
        for (subtask, line) in (0..subtasks).zip(&lines) {
            let wanted = format!("{subtask} {}", Self::digest(subtask, steps(subtask)));
            if *line != wanted {
                violations.push(format!("{line:?} in the place of {wanted:?}"));
            }
        }
        violations
    }
}

/// Returns one message per invariant that these attempts violate.
#[must_use]
pub fn violations(entries: &[LedgerEntry]) -> Vec<String> {
    let mut violations = Vec::new();
    let named = |entry: &LedgerEntry| {
        format!(
            "{} subtask {} attempt {} on {} (pid {}, {} to {})",
            entry.job, entry.subtask, entry.attempt, entry.host, entry.pid, entry.start_ns, entry.alive_ns
        )
    };
    let mut numbers = BTreeMap::new();
    let mut digests = BTreeMap::new();
    for (at, one) in entries.iter().enumerate() {
        if let Some(other) = numbers.insert((&one.job, one.subtask, one.attempt), one) {
            violations.push(format!("one attempt twice: {} and {}", named(other), named(one)));
        }
        if let Some(digest) = &one.digest
            && let Some(other) = digests.insert((&one.job, one.subtask), digest)
            && other != digest
        {
            violations.push(format!("two results: {other} and {digest} of {}", named(one)));
        }
        // Entries are sorted by start time, so these attempts started while this one was alive.
        for other in entries[at + 1..].iter().take_while(|other| other.start_ns < one.alive_ns) {
            if (&one.job, one.subtask) == (&other.job, other.subtask) {
                violations.push(format!("two attempts at once: {} and {}", named(one), named(other)));
            }
            if one.host == other.host && !one.cpus.is_disjoint(&other.cpus) {
                let cpus: Vec<_> = one.cpus.intersection(&other.cpus).collect();
                violations.push(format!("CPUs {cpus:?} given twice: {} and {}", named(one), named(other)));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(subtask: u32, attempt: u32, host: &str, ns: (u64, u64), cpu: u32) -> LedgerEntry {
        LedgerEntry {
            job: "j".into(),
            subtask,
            attempt,
            host: host.into(),
            pid: 10 + ns.0 as i32,
            start_ns: ns.0,
            alive_ns: ns.1,
            cpus: BTreeSet::from([cpu]),
            ..LedgerEntry::default()
        }
    }

    #[test]
    fn consistent_attempts_have_no_violations() {
        let right = [
            entry(0, 1, "n1", (1, 5), 0),
            entry(1, 1, "n1", (2, 9), 1),
            entry(2, 1, "n2", (3, 9), 0),
            entry(0, 2, "n1", (6, 7), 0),
        ];
        assert_eq!(violations(&right), Vec::<String>::new());
    }

    #[test]
    fn each_kind_of_violation_is_detected() {
        let two = |other: LedgerEntry| violations(&[entry(0, 1, "n1", (1, 5), 0), other]);
        let is_one = |found: Vec<String>, what: &str| {
            assert!(found.len() == 1 && found[0].starts_with(what), "{found:?}");
        };
        is_one(two(entry(0, 2, "n2", (4, 9), 0)), "two attempts at once");
        is_one(two(entry(3, 1, "n1", (4, 9), 0)), "CPUs [0] given twice");
        is_one(two(entry(0, 1, "n2", (6, 9), 0)), "one attempt twice");
        let with = |digest: &str, mut entry: LedgerEntry| {
            entry.digest = Some(digest.into());
            entry
        };
        let both = [with("a", entry(0, 1, "n1", (1, 5), 0)), with("b", entry(0, 2, "n1", (6, 7), 0))];
        is_one(violations(&both), "two results");
    }

    #[test]
    fn merged_file_is_compared_line_by_line() {
        let text: String =
            (0..3).map(|subtask| format!("{subtask} {}\n", Ledger::digest(subtask, 7))).collect();
        assert!(Ledger::merged_file_errors(&text, 3, |_| 7).is_empty());
        assert_eq!(Ledger::merged_file_errors(&text, 4, |_| 7).len(), 1);
        assert_eq!(Ledger::merged_file_errors(&text, 3, |subtask| if subtask == 1 { 8 } else { 7 }).len(), 1);
        assert_eq!(Ledger::merged_file_errors("", 2, |_| 7).len(), 1);
        let twice = text.replacen("1 ", "0 ", 1);
        assert_eq!(Ledger::merged_file_errors(&twice, 3, |_| 7).len(), 1);
    }
}
