//! Golden transcripts of the job state machine: events above the `----` line, the resulting actions below.
//! `DC_REWRITE=1` rewrites the actions, for review as a diff.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)] // Reads and writes the transcripts.

use dc_job::core_pool::{CpuBind, RankDistribution, RankPlacement};
use dc_job::job::{GangMember, Job, JobAction, JobEvent, JobSpec, NodeShareSpec, SubtaskNeed};
use dc_model::job::{FailurePolicy, JobOptions, MergeTarget};
use dc_model::wire::FileFootprint;
use dc_model::{
    Attempt, GiveUp, LaunchStage, MpiFamily, Outcome, Rank, Record, Restart, RestartCauseSet, ResultMeta,
    StopReason, SubtaskId, Topology,
};
use std::fmt::Write as _;
use std::path::Path;

/// A job, the records it appended, and how many of them are on disk.
struct TranscriptRunner {
    job: Job,
    log: Vec<Record>,
    durable: usize,
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn value<'a>(words: &[&'a str], key: &str) -> Option<&'a str> {
    words.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

fn number(words: &[&str], key: &str, default: u64) -> u64 {
    value(words, key).map_or(default, |text| text.parse().expect("a number"))
}

/// Parses a `job` line. `cells=10,20:2,30:1:60`: each subtask's cost, optionally `:cores:bytes`. `memory=100`: memory
/// per domain. `map=0,1`: each rank's CPU. `to-numa`: bind to domains. `numa=2`: cores per domain. `cluster`: no
/// machine; node shares join. `gang`: an MPI job in one share; `spread-gang`: in several. `ranks-min=2`: the minimum
/// number of ranks.
fn parse_spec(words: &[&str]) -> JobSpec {
    let needs: Vec<SubtaskNeed> = value(words, "cells")
        .expect("cells=")
        .split(',')
        .map(|item| {
            let mut fields = item.split(':').map(|node_share| node_share.parse::<u64>().unwrap());
            SubtaskNeed {
                cells: fields.next().unwrap(),
                cores: fields.next().unwrap_or(1) as u32,
                mem_bytes: fields.next().unwrap_or(0),
            }
        })
        .collect();
    let is_cluster = words.contains(&"cluster");
    let mut topology = machine(words);
    if is_cluster {
        topology.cores.clear();
    }
    let map =
        value(words, "map").map(|map| dc_model::syntax::bind::parse(&format!("map_cpu:{map}")).unwrap().bind);
    let failure = FailurePolicy {
        restarts: number(words, "restarts", 3) as u32,
        restart_on: value(words, "restart-on")
            .map_or(RestartCauseSet::default(), |on| RestartCauseSet::parse(on).unwrap()),
        keep_going: words.contains(&"keep-going"),
        protects_files: words.contains(&"protects-files"),
        ..FailurePolicy::default()
    };
    let options = JobOptions {
        ranks: number(words, "ranks", needs.len() as u64) as u32,
        ranks_min: value(words, "ranks-min").map(|min| min.parse().unwrap()),
        failure,
        mpi: match words {
            _ if words.contains(&"gang") => Some(MpiFamily::OpenMpi),
            _ if words.contains(&"spread-gang") => Some(MpiFamily::Pmi),
            _ => None,
        },
        merges: words.iter().filter(|word| **word == "merge").map(MergeTarget::concat).collect(),
        bind: map.or(words.contains(&"to-numa").then_some(CpuBind::Numa)),
        distribution: match value(words, "spread") {
            None => RankDistribution::Cost,
            Some("block") => RankDistribution::Block,
            Some("cyclic") => RankDistribution::Cyclic,
            Some(other) => panic!("spread={other}"),
        },
        ..JobOptions::default()
    };
    JobSpec {
        needs,
        options,
        topology,
        memory_max_bytes: None,
        ranks_per_core: number(words, "share", 1) as u32,
        core_contention: Vec::new(),
        releases_cores: is_cluster,
        resume_state: None,
        requested_bytes: Vec::new(),
        devices: Vec::new(),
    }
}

fn machine(words: &[&str]) -> Topology {
    let mut topology = Topology::uniform(
        number(words, "cores", 2) as u32,
        number(words, "numa", 8) as u32,
        number(words, "numa", 8) as u32,
    );
    let memory = number(words, "memory", 0);
    topology.numa.iter_mut().for_each(|numa| numa.memory_bytes = memory);
    topology
}

/// Parses `join 7 node=2 cores=4` as node share 7.
fn node_share(words: &[&str]) -> NodeShareSpec {
    NodeShareSpec {
        node_share: words[1].parse().unwrap(),
        node: number(words, "node", 1) as u32,
        topology: machine(words),
        memory_max_bytes: None,
        speed_permille: number(words, "speed", 1000) as u32,
        ranks_max: value(words, "ranks-max").map(|most| most.parse().unwrap()),
        fixed_ranks: Vec::new(),
        devices: Vec::new(),
    }
}

/// `3.2`: subtask 3, attempt 2.
fn attempt(word: &str) -> (SubtaskId, Attempt) {
    let (subtask, attempt) = word.split_once('.').expect("subtask.attempt");
    (SubtaskId(subtask.parse().unwrap()), Attempt(attempt.parse().unwrap()))
}

/// `2@40`: step 40 of attempt 2.
fn restart(word: &str) -> Restart {
    let (attempt, step) = word.split_once('@').expect("attempt@step");
    Restart { attempt: Attempt(attempt.parse().unwrap()), step: step.parse().unwrap() }
}

fn outcome(words: &[&str]) -> Outcome {
    if let Some(status) = value(words, "exit") {
        Outcome::Exited(status.parse().unwrap())
    } else if let Some(signal) = value(words, "signal") {
        Outcome::Signalled(signal.parse().unwrap())
    } else if words.contains(&"out-of-memory") {
        Outcome::OutOfMemory
    } else {
        let errno = value(words, "exec").expect("exit=, signal= or exec=").parse().unwrap();
        Outcome::NotLaunched { stage: LaunchStage::Exec, errno }
    }
}

impl TranscriptRunner {
    /// Runs one line, which is an event or several simultaneous ones joined by ` + `.
    fn run(&mut self, line: &str) -> String {
        let mut events = Vec::new();
        for line in line.split(" + ") {
            match self.event(&words(line)) {
                Ok(event) => events.push(event),
                Err(answer) => return answer,
            }
        }
        let mut out = Vec::new();
        self.job.step_all(0, events, &mut out);
        let mut text = String::new();
        for action in out {
            if let JobAction::Append { record, .. } = &action {
                self.log.push(record.clone());
            }
            show(&action, &mut text);
        }
        let replayed = Job::replay(self.job.spec().clone(), &self.log).expect("its own journal");
        assert_eq!(replayed.durable().projection(), self.job.durable().projection(), "{line}");
        if text.is_empty() { "nothing\n".to_owned() } else { text }
    }

    /// Parses a line into an event. For a query, returns the answer as the error.
    fn event(&mut self, words: &[&str]) -> Result<JobEvent, String> {
        Ok(match words[0] {
            "begin" => JobEvent::Begin,
            "take-up" => JobEvent::Recover,
            "join" => JobEvent::NodeShareJoined(Box::new(node_share(words))),
            "lost" => {
                let why = if words.contains(&"starter") { GiveUp::StarterLost } else { GiveUp::NodeLost };
                JobEvent::NodeShareLost { node_share: words[1].parse().unwrap(), why }
            }
            "adopted" => {
                let (subtask, attempt) = attempt(words[1]);
                let cores = value(words, "cores").expect("cores=").split(',');
                JobEvent::Adopted {
                    subtask,
                    attempt,
                    rank: Rank(number(words, "lane", u64::from(subtask.0)) as u32),
                    node_share: number(words, "part", 1) as u32,
                    cores: cores.map(|core| core.parse().unwrap()).collect(),
                }
            }
            "give-up-unknown" => {
                JobEvent::AbandonUnreported { node: value(words, "node").map(|node| node.parse().unwrap()) }
            }
            "appetite" => return Err(format!("{:?}\n", self.job.core_demand())),
            "durable" => {
                self.durable = words.get(1).map_or(self.log.len(), |n| n.parse().unwrap());
                JobEvent::Durable { seq: self.durable as u64 }
            }
            "window" => JobEvent::GrantWindow { grants: words[1].parse().unwrap() },
            "started" => {
                let (subtask, attempt) = attempt(words[1]);
                JobEvent::Started { subtask, attempt, from: value(words, "from").map(restart) }
            }
            "vacated" => {
                let (subtask, attempt) = attempt(words[1]);
                JobEvent::SlotVacated { subtask, attempt }
            }
            "asks" => {
                let (subtask, attempt) = attempt(words[1]);
                JobEvent::NextRequested { subtask, attempt }
            }
            "ended" => {
                let (subtask, attempt) = attempt(words[1]);
                JobEvent::Ended {
                    subtask,
                    attempt,
                    outcome: outcome(words),
                    // Long by default, so that no subtask is prelaunched.
                    ran_ns: number(words, "ran_ns", 1_000_000_000),
                    stopped: words.contains(&"stopped"),
                    checkpoint: value(words, "checkpoint").map(restart),
                    progress_cells: number(words, "progress", 0),
                    result: value(words, "result")
                        .map(|len| ResultMeta { len: len.parse().unwrap(), crc: 0 }),
                }
            }
            "no-files" | "uses-checkpoints" => {
                let (subtask, attempt) = attempt(words[1]);
                let footprint = if words[0] == "uses-checkpoints" {
                    FileFootprint::UsesCheckpoints
                } else {
                    FileFootprint::NoFiles
                };
                JobEvent::Footprint { subtask, attempt, footprint }
            }
            "requeue" => JobEvent::Paused(true),
            "horizon" => JobEvent::Horizon { left_ns: words[1].parse().unwrap() },
            "starter-lost" => JobEvent::StarterLost,
            "stop" => JobEvent::Stop {
                reason: match words[1] {
                    "time-limit" => StopReason::TimeLimit,
                    "interrupted" => StopReason::Interrupted,
                    "broken-pipe" => StopReason::BrokenPipe,
                    "signal" => StopReason::Signal(15),
                    other => panic!("stop {other}"),
                },
            },
            "results-lost" => JobEvent::ResultsLost {
                subtasks: words[1..].iter().map(|id| SubtaskId(id.parse().unwrap())).collect(),
            },
            "results-refused" => JobEvent::ResultsRefused {
                subtasks: words[1..].iter().map(|id| SubtaskId(id.parse().unwrap())).collect(),
            },
            "merge-ended" => JobEvent::MergeEnded { status: if words[1] == "ok" { 0 } else { 125 } },
            "states" => {
                let ids = 0..self.job.durable().subtasks.len() as u32;
                let states = ids.map(|id| format!("{id} {}\n", self.job.display_state(SubtaskId(id))));
                return Err(states.collect());
            }
            "crash" => {
                self.log.truncate(self.durable);
                let spec = self.job.spec().clone();
                self.job = Job::replay(spec, &self.log).expect("its own journal");
                return Err(format!("replayed {} records\n", self.log.len()));
            }
            other => panic!("unknown command {other:?}"),
        })
    }
}

/// Formats a placement's node share. Share 0, on one machine, is not printed.
fn format_node_share(placement: &RankPlacement) -> String {
    match (placement.node_share, placement.node) {
        (0, 0) => String::new(),
        (node_share, node) => format!(" of part {node_share} on node {node}"),
    }
}

fn show(action: &JobAction, text: &mut String) {
    let shown = match action {
        JobAction::Interrupted { .. } | JobAction::TasksLost { .. } => {
            unreachable!("there are no scripts or steps")
        }
        JobAction::Append { seq, record } => {
            // Node 0, which is one machine, is not printed.
            format!("append {seq} {record:?}").replace(", node: 0 }", " }")
        }
        JobAction::Launch { subtask, attempt, rank, placement, before, after } => {
            let before = before.map_or(String::new(), |before| format!(", before {before}"));
            let after =
                after.map_or(String::new(), |(subtask, attempt)| format!(", after {subtask}.{attempt}"));
            let on = format_node_share(placement);
            format!("launch {subtask}.{attempt} on lane {rank}{on}, cpus {}{before}{after}", placement.cpus)
        }
        JobAction::LaunchGang { attempt, members, before, .. } => {
            let format_member = |member: &GangMember| {
                let subtasks: Vec<String> = member.subtasks.iter().map(ToString::to_string).collect();
                let on = format_node_share(&member.placement);
                format!("{} of {}{on} on cpus {}", member.rank, subtasks.join("+"), member.placement.cpus)
            };
            let formatted: Vec<String> = members.iter().map(format_member).collect();
            let before = before.map_or(String::new(), |before| format!(", before {before}"));
            format!("launch a gang, attempt {attempt}: ranks {}{before}", formatted.join("; "))
        }
        JobAction::Stop { subtask, attempt, node_share, signal } => {
            let on = if *node_share == 0 { String::new() } else { format!(" on part {node_share}") };
            format!("stop {subtask}.{attempt}{on} with {signal}")
        }
        JobAction::CoresReleased { node_share, cores } => {
            format!("released of part {node_share}: cores {cores:?}")
        }
        JobAction::DismissWorker { subtask, attempt, .. } => format!("dismiss {subtask}.{attempt}"),
        JobAction::RequestCheckpoint { subtask, attempt, .. } => format!("save {subtask}.{attempt}"),
        JobAction::Sync => "sync".to_owned(),
        JobAction::StartStarter => "start a starter".to_owned(),
        JobAction::Merge => "merge".to_owned(),
        JobAction::Finish { status } => format!("finish with {status}"),
    };
    let _ = writeln!(text, "{shown}");
}

/// Returns the transcript with the answers that the code produces.
fn replay(script: &str) -> String {
    let mut runner: Option<TranscriptRunner> = None;
    let mut text = String::new();
    let mut answering = false;
    let mut commands: Vec<&str> = Vec::new();
    for line in script.lines() {
        if line == "----" {
            text.push_str("----\n");
            for command in commands.drain(..) {
                let words = words(command);
                if words[0] == "job" {
                    runner = Some(TranscriptRunner {
                        job: Job::new(parse_spec(&words)),
                        log: Vec::new(),
                        durable: 0,
                    });
                } else {
                    text.push_str(&runner.as_mut().expect("a job first").run(command));
                }
            }
            answering = true;
        } else if line.is_empty() {
            text.push('\n');
            answering = false;
        } else if !answering {
            let _ = writeln!(text, "{line}");
            if !line.starts_with('#') {
                commands.push(line);
            }
        }
    }
    assert!(commands.is_empty(), "the transcript ends within a question: {commands:?}");
    text
}

#[test]
fn job_actions_match_golden_transcripts() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/core/transcripts");
    let mut paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(paths.len() >= 8, "the transcripts are there");
    let mut differing = Vec::new();
    for path in paths {
        let script = std::fs::read_to_string(&path).unwrap();
        let got = replay(&script);
        if got != script {
            if std::env::var_os("DC_REWRITE").is_some() {
                std::fs::write(&path, got).unwrap();
            } else {
                let at = got.lines().zip(script.lines()).position(|(a, b)| a != b);
                differing.push(format!("{} from line {:?} on", path.display(), at.map(|n| n + 1)));
            }
        }
    }
    assert!(differing.is_empty(), "DC_REWRITE=1 rewrites; review what changes:\n{}", differing.join("\n"));
}
