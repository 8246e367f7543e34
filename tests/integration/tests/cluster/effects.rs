//! Random programs that edit files, append, print and remove their own parts are killed, requeued, edited and run again.
//! Each run ends with the files and output of an undisturbed run, or with a status other than 0.

use dc_integration::random::{TestRng, rounds};
use dc_integration::{ClusterSpec, TestCluster, TestDir};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const ROWS: u64 = 3;
/// Makes the files that the program starts from, in its working directory and beside it.
const RESET: &str =
    "rm -rf parts; mkdir parts; for x in 1 2 3; do seq 3 >data$x; done; echo start >../beside";
/// What a program may do for its row `$1` with the input file `$2`, with the same end however often it is done.
const REPEATABLE_EFFECTS: [&str; 3] = [
    r#"echo "row $1: $(cat "$2") $factor""#,
    r#"echo "$(cat "$2") $factor" >parts/$1"#,
    r#"rm -rf parts/own$1; mkdir parts/own$1; cp "$2" parts/own$1"#,
];
const ONCE_ONLY_EFFECTS: [&str; 5] = [
    "sed -i 's/$/0/' data$1",
    "echo $1 >>data$1",
    // The page of this file is not on disk yet, and no argument names it.
    "echo $1 >>../beside",
    "mv parts/old$1 parts/older$1 2>/dev/null; mkdir parts/old$1",
    "printf 'half a line, '; echo of row $1",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Disturbance {
    KilledRank,
    KilledStarter,
    /// The row fails, the user makes an edit, and goes on with this option.
    Repair {
        edit: &'static str,
        option: &'static str,
    },
    RequeuedScript,
}

#[derive(Debug)]
struct Case {
    effects: Vec<&'static str>,
    /// The row that is disturbed, and the number of its effects before that.
    row: u64,
    effects_before: usize,
    ranks: u64,
    has_results: bool,
    output: &'static str,
    disturbance: Disturbance,
}

fn pick<T: Copy>(random: &mut TestRng, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

impl Case {
    fn random(random: &mut TestRng, has_queue: bool) -> Self {
        let has_results = random.below(3) == 0;
        let edit = pick(random, &["true", "echo 77 >input1", "sed -i s/factor=1/factor=2/ model"]);
        let options: &[&str] =
            if has_results { &["--rerun", "--resume"] } else { &["--continue", "--resume"] };
        let repair = Disturbance::Repair { edit, option: pick(random, options) };
        let last = if has_queue { Disturbance::RequeuedScript } else { repair };
        let disturbance = pick(
            random,
            &[Disturbance::KilledRank, Disturbance::KilledRank, Disturbance::KilledStarter, repair, last],
        );
        // A program whose results go through dc accepts restarts, and so does a user who resumes it.
        let mut choices = REPEATABLE_EFFECTS.to_vec();
        if !has_results && disturbance != repair {
            choices.extend(ONCE_ONLY_EFFECTS);
        }
        // A step with results skips its finished rows, so those must leave nothing that the script removes.
        if has_results && disturbance == Disturbance::RequeuedScript {
            choices.truncate(1);
        }
        let effects: Vec<_> = (0..=random.below(3)).map(|_| pick(random, &choices)).collect();
        let effects_before =
            if disturbance == repair { 0 } else { random.below(effects.len() as u64 + 1) as usize };
        let output = if has_results { ">/dev/null" } else { pick(random, &[">out", "-o out"]) };
        let row = 1 + random.below(ROWS);
        Self { effects, row, effects_before, ranks: 1 + random.below(2), has_results, output, disturbance }
    }

    fn program(&self) -> String {
        let trouble = match self.disturbance {
            Disturbance::KilledRank => "[ $DC_ATTEMPT != 1 ] || kill -9 $$",
            Disturbance::KilledStarter => "[ $DC_ATTEMPT != 1 ] || { kill -9 $PPID; sleep 100; }",
            Disturbance::Repair { .. } => "exit 3",
            Disturbance::RequeuedScript => "mkdir ../waits; sleep 100",
        };
        let trouble = format!("if [ $1 = {} ] && [ -e ../armed ]; then {trouble}; fi", self.row);
        let mut lines = vec!["#!/bin/sh", "factor=1"];
        lines.extend(&self.effects[..self.effects_before]);
        lines.push(&trouble);
        lines.extend(&self.effects[self.effects_before..]);
        lines.join("\n") + "\n"
    }

    fn sweep(&self, options: &str) -> String {
        let merge = if self.has_results { "--result stdout --merge concat:merged" } else { "" };
        let (before, after) =
            if self.output.starts_with('>') { ("", self.output) } else { (self.output, "") };
        format!(
            "dcrun -q -n {} {options} {merge} {before} --subtasks runs.csv ./model {{x}} {{file}} {after}",
            self.ranks
        )
    }

    /// The user's commands if nothing goes wrong.
    fn undisturbed_commands(&self) -> String {
        let edit = if let Disturbance::Repair { edit, .. } = self.disturbance { edit } else { "true" };
        format!("{RESET}; {edit}; {}", self.sweep(""))
    }

    fn disturbed_commands(&self) -> String {
        let redirection = if self.output.starts_with('>') { self.output } else { "" };
        let commands = match self.disturbance {
            Disturbance::KilledRank | Disturbance::KilledStarter => self.sweep(""),
            Disturbance::Repair { edit, option } => {
                let first = self.sweep("--keep-going --continue ../job");
                let (first, again) = match option {
                    "--continue" => (first.clone(), first),
                    "--resume" => (first, format!("dcrun -q --resume ../job {redirection}")),
                    _ => (self.sweep("--keep-going"), format!("dcrun -q --rerun last {redirection}")),
                };
                format!("{first} && exit 0; rm ../armed; {edit}; {again}")
            }
            Disturbance::RequeuedScript => format!(
                "job=$(dcbatch --parsable -n 2 -o ../log --wrap '{RESET}; {}') || exit 0
                until [ -e ../waits ]; do sleep 0.02; done
                rm ../armed; dcctl requeue $job && dcctl wait $job",
                self.sweep("")
            ),
        };
        format!("{RESET}; touch ../armed; {commands}")
    }

    /// Whether dc has no reason to give up.
    fn must_succeed(&self) -> bool {
        match self.disturbance {
            Disturbance::KilledRank | Disturbance::KilledStarter => self.has_results,
            Disturbance::Repair { edit, .. } => self.has_results && edit == "true",
            Disturbance::RequeuedScript => true,
        }
    }

    /// Makes a working directory below `place`, and returns it.
    fn write_files(&self, place: &Path) -> PathBuf {
        let work = place.join("work");
        fs::create_dir_all(&work).unwrap();
        let mut table = "x,file\n".to_owned();
        for row in 1..=ROWS {
            table += &format!("{row},input{row}\n");
            fs::write(work.join(format!("input{row}")), format!("{row}{row}\n")).unwrap();
        }
        fs::write(work.join("runs.csv"), table).unwrap();
        fs::write(place.join("model"), self.program()).unwrap();
        work
    }
}

/// The lines of all files below `work` and of the one beside it. Ranks append in any order, so they are sorted.
fn lines_of_files(work: &Path) -> BTreeMap<PathBuf, Vec<String>> {
    let mut files = BTreeMap::new();
    let mut unread = vec![work.to_owned(), work.join("../beside")];
    while let Some(path) = unread.pop() {
        let mut lines = Vec::new();
        if path.is_dir() {
            unread.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let text = fs::read_to_string(&path).unwrap();
            lines.extend(text.lines().filter(|line| !line.starts_with("-- dcrun: ")).map(str::to_owned));
        }
        lines.sort();
        files.insert(path.strip_prefix(work).unwrap().to_owned(), lines);
    }
    files
}

/// A file that this process has written may be open in a child of another thread, and could not be executed.
const INSTALL: &str = "install ../model model";

/// `shell` runs commands in a directory below `root`, and returns their status and messages.
fn compare_runs(test: &str, root: &Path, has_queue: bool, shell: impl Fn(&Path, &str) -> (i32, String)) {
    let mut random = TestRng::for_test(test);
    let (mut successes, mut refusals) = (0, 0);
    for round in 0..20 * rounds() {
        let case = Case::random(&mut random, has_queue);
        let undisturbed = case.write_files(&root.join(format!("{round}-undisturbed")));
        let (status, messages) = shell(&undisturbed, &format!("{INSTALL}; {}", case.undisturbed_commands()));
        assert_eq!(status, 0, "{case:?}\n{messages}");

        let disturbed = case.write_files(&root.join(format!("{round}-disturbed")));
        let (status, messages) = shell(&disturbed, &format!("{INSTALL}; {}", case.disturbed_commands()));
        if status == 0 {
            assert_eq!(lines_of_files(&disturbed), lines_of_files(&undisturbed), "{case:?}\n{messages}");
            successes += 1;
        } else {
            // A killed starter takes the output along that dcrun has not fetched yet.
            let is_output_lost = case.disturbance == Disturbance::KilledStarter
                && messages.contains("the node does not have it any more");
            assert!(!case.must_succeed() || is_output_lost, "status {status} for {case:?}\n{messages}");
            refusals += 1;
        }
    }
    eprintln!("{successes} runs were right, and {refusals} have failed");
}

#[test]
fn on_one_machine_a_run_is_right_or_fails() {
    let test_dir = TestDir::new();
    compare_runs("effects", &test_dir.path(""), false, |work, commands| {
        let done = test_dir.command("sh").arg("-c").arg(commands).dir(work).run();
        (done.code(), done.stderr_text())
    });
}

#[test]
fn on_a_cluster_a_run_is_right_or_fails() {
    let Some(cluster) = TestCluster::start("effects", ClusterSpec::new(2, 1).lease_ms(20_000)) else {
        return;
    };
    compare_runs("effects on a cluster", &cluster.net.shared_dir(), true, |work, commands| {
        let done = cluster.command(0, "sh").arg("-c").arg(commands).dir(work).run();
        (done.code, done.stderr)
    });
}

#[test]
fn after_a_lost_node_subtasks_run_again_and_lose_no_line() {
    let Some(mut cluster) = TestCluster::start("effects", ClusterSpec::new(2, 1).lease_ms(3000)) else {
        return;
    };
    let shared = cluster.net.shared_dir().to_owned();
    let program = "echo begin $DC_SUBTASK; echo begin $DC_SUBTASK >>lines
        until [ -e go ]; do sleep 0.02; done; echo end $DC_SUBTASK; echo end $DC_SUBTASK >>lines";
    let dcrun = cluster.command(0, "dcrun").args("-n 2 sh -c").arg(program).start();
    dcrun.wait_for_stdout("begin 0");
    dcrun.wait_for_stdout("begin 1");
    cluster.net.isolate(1);
    dcrun.wait_for_stderr("it starts again elsewhere");
    fs::write(shared.join("go"), "").unwrap();
    let output = dcrun.finish().assert_status(0).stdout;
    let lines = fs::read_to_string(shared.join("lines")).unwrap();
    for line in ["begin 0", "begin 1", "end 0", "end 1"] {
        assert!(output.contains(line) && lines.contains(line), "{output}\n{lines}");
    }
}
