//! Short jobs from submitters and from cron. Each submission is logged in the file `told` with its outcome, and each
//! run in the file `ran`.

use super::{output_of, read, script, write};
use dc_integration::FailoverCluster;
use dc_integration::cluster::field;
use dc_integration::hosts::HostProcess;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

/// `submit NAME [OPTION...]`. Its status is that of dcbatch.
const SUBMIT: &str = r#"submit() {
    clock; name=$1 began=$now status=0; shift
    id=$(dcbatch --parsable -J "$name" -o /dev/null "$@" --wrap "echo $name >>ran" 2>>refusals) || status=$?
    clock; echo "$name $status ${id:-0} $began $now" >>told
    return $status
}"#;

/// A submission as its command saw it; times on the ledger's clock.
#[derive(Debug)]
pub struct SubmissionOutcome {
    pub name: String,
    /// `None` if it was not acknowledged.
    pub id: Option<u64>,
    pub began_ns: u64,
    pub ended_ns: u64,
}

pub fn submissions(heads: &FailoverCluster) -> Vec<SubmissionOutcome> {
    let parse = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        let number = |at: usize| words[at].parse::<u64>().unwrap();
        let id = (number(1) == 0).then(|| number(2));
        SubmissionOutcome { name: words[0].to_owned(), id, began_ns: number(3), ended_ns: number(4) }
    };
    read(heads, "told").split_inclusive('\n').filter(|line| line.ends_with('\n')).map(parse).collect()
}

/// Starts a shell command that may call `submit`.
pub fn start(heads: &FailoverCluster, host: usize, name: &str, text: &str) -> HostProcess {
    heads.command(host, "sh").arg(script(heads, name, &format!("{SUBMIT}\n{text}"))).start()
}

/// Submits `NAME.1`, `NAME.2` … until one is acknowledged.
pub fn submit_until_accepted(heads: &FailoverCluster, name: &str) -> HostProcess {
    start(heads, 0, name, &format!("n=0; until submit {name}.$((n += 1)); do sleep 0.1; done"))
}

/// Commands on the login host that submit one job after another.
pub struct BackgroundSubmitters(Vec<HostProcess>);

impl BackgroundSubmitters {
    pub fn start(heads: &FailoverCluster, count: usize, pause_s: f64) -> Self {
        Self::start_with(heads, count, pause_s, "")
    }

    /// Starts the submitters with these options of dcbatch.
    pub fn start_with(heads: &FailoverCluster, count: usize, pause_s: f64, options: &str) -> Self {
        let one = |number| {
            let text = format!(
                "n=0; until [ -e quiet ]; do submit s{number}.$((n += 1)) {options} || :; sleep {pause_s}; done"
            );
            start(heads, 0, &format!("submitter{number}"), &text)
        };
        let submitters = Self((0..count).map(one).collect());
        heads.wait_for("the first submissions", || (submissions(heads).len() >= count).then_some(()));
        submitters
    }

    pub fn stop(self, heads: &FailoverCluster) {
        write(heads, "quiet", "");
        for submitter in self.0 {
            submitter.finish().assert_status(0);
        }
    }
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Installs a table whose entries are each due once, this many seconds from now. Returns the names of those
/// that were still ahead after the installation.
pub fn install_cron(heads: &FailoverCluster, after_s: &[u64]) -> Vec<String> {
    let ran = heads.net.shared_dir().join("ran");
    heads.wait_for("a table that is not due yet", || {
        static TABLES: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
        let (table, from_s) = (TABLES.fetch_add(1, std::sync::atomic::Ordering::Relaxed), now_s());
        let entries: Vec<_> = after_s.iter().map(|s| (from_s + s, format!("cron{table}.{s}"))).collect();
        // The only multiple of such a period in the next decades is the period itself.
        let line = |(due_s, name): &(u64, String)| {
            format!("#DC -J {name} -o /dev/null\n@every {due_s}s echo {name} >>{}\n", ran.display())
        };
        write(heads, "table", &entries.iter().map(line).collect::<String>());
        (heads.command(0, "dccron").arg("table").run().code == 0).then_some(())?;
        let ahead: Vec<_> =
            entries.into_iter().filter(|entry| entry.0 > now_s()).map(|entry| entry.1).collect();
        (!ahead.is_empty()).then_some(ahead)
    })
}

/// Waits until the jobs with these names have run.
#[track_caller]
pub fn wait_until_run(heads: &FailoverCluster, names: &[String]) {
    heads.wait_for(&format!("the runs of {names:?}"), || {
        let ran = read(heads, "ran");
        names.iter().all(|name| ran.lines().any(|line| line == name)).then_some(())
    });
}

/// Waits for an empty queue. Each acknowledged job must then be in the accounting once, under its id, and have run
/// once. Any other job must have done both or neither. Returns the numbers of acknowledged and of failed submissions.
#[track_caller]
pub fn check_exactly_once(heads: &FailoverCluster) -> (usize, usize) {
    heads.wait_for("an empty queue", || output_of(heads, "dcqueue -h").is_empty().then_some(()));
    let (told, ran, books) =
        (submissions(heads), read(heads, "ran"), heads.wait_for("the books", || heads.accounting_rows()));
    let mut runs = BTreeMap::<&str, usize>::new();
    ran.lines().for_each(|name| *runs.entry(name).or_default() += 1);
    let mut booked = BTreeMap::<String, Vec<_>>::new();
    for row in &books {
        booked.entry(field(row, "name")).or_default().push((field(row, "id"), field(row, "state")));
    }

    let mut wrongs = Vec::new();
    let crons =
        booked.keys().map(String::as_str).chain(runs.keys().copied()).filter(|it| it.starts_with("cron"));
    for (name, id) in told.iter().map(|it| (it.name.as_str(), it.id)).chain(crons.map(|name| (name, None))) {
        let (rows, runs) =
            (booked.get(name).map_or(&[][..], Vec::as_slice), runs.get(name).copied().unwrap_or(0));
        let is_right = match rows {
            [] => id.is_none() && runs == 0,
            [(number, state)] => {
                id.is_none_or(|id| id.to_string() == *number) && state == "completed" && runs == 1
            }
            _ => false,
        };
        if !is_right {
            wrongs.push(format!("{name}: acknowledged as {id:?}, has run {runs} times, booked as {rows:?}"));
        }
    }

    // Two leaders, or one without the newest records, would give numbers out of order.
    let mut accepted: Vec<_> = told.iter().filter(|it| it.id.is_some()).collect();
    accepted.sort_by_key(|it| it.id);
    let mut begun_last: Option<&SubmissionOutcome> = None;
    for job in &accepted {
        if let Some(lower) = begun_last.filter(|lower| lower.began_ns > job.ended_ns) {
            wrongs.push(format!("{lower:?} began after the end of {job:?}"));
        }
        begun_last = begun_last.filter(|it| it.began_ns > job.began_ns).or(Some(job));
    }
    assert!(wrongs.is_empty(), "{}\n{}", wrongs.join("\n"), heads.daemon_logs());
    (accepted.len(), told.len() - accepted.len())
}
