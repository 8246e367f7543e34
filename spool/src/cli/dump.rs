//! `dcspool dump`: the journal, one record a line, as far as it can be read.

use super::CliError;
use super::inspected::InspectedSpool;
use dc_model::format::format_seconds;
use dc_model::{Attempt, GiveUp, Outcome, Record, Restart, StopReason, SubtaskId, exit};
use dc_spool::journal::JournalTail;
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct SpoolDumpArgs {
    /// One JSON object a line
    #[arg(long)]
    json: bool,
    /// The job's directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Prints the journal; status 125 if only part of it could be read.
pub fn run(args: &SpoolDumpArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let found = InspectedSpool::open(&args.dir)?.journal();
    for (seq, record) in &found.replay.records {
        if args.json {
            writeln!(out, "{}", record_json(*seq, record))?;
        } else {
            writeln!(out, "{seq:>8}  {}", format_record(record))?;
        }
    }
    match (found.error, found.replay.tail) {
        (Some(error), _) => Err(error.into()),
        (None, JournalTail::Clean) => Ok(exit::OK),
        (None, tail) => {
            out.flush()?;
            super::print_message(&tail.to_string());
            Ok(exit::OK)
        }
    }
}

fn format_attempt(subtask: SubtaskId, attempt: Attempt) -> String {
    format!("subtask {subtask} attempt {attempt}")
}

fn format_restart(from: Option<Restart>) -> String {
    from.map_or("the beginning".to_owned(), |at| at.to_string())
}

fn abandon_reason_text(why: GiveUp) -> &'static str {
    match why {
        GiveUp::Stopped => "stopped by dc",
        GiveUp::StarterLost => "its starter died",
        GiveUp::RunLost => "its dcrun died",
        GiveUp::Gang => "another rank of its gang failed",
        GiveUp::NodeLost => "its node is lost",
    }
}

fn stop_reason_text(reason: StopReason) -> String {
    match reason {
        StopReason::SubtaskFailed => "a subtask failed for good".to_owned(),
        StopReason::TimeLimit => "the time limit".to_owned(),
        StopReason::Interrupted => "interrupted".to_owned(),
        StopReason::Signal(signal) => format!("signal {signal}"),
        StopReason::BrokenPipe => "nobody reads the output".to_owned(),
        StopReason::Error => "an error of the surroundings".to_owned(),
    }
}

fn format_record(record: &Record) -> String {
    match record {
        Record::Epoch { epoch } => format!("epoch {epoch}"),
        Record::Granted { subtask, attempt } => format!("granted    {}", format_attempt(*subtask, *attempt)),
        Record::Launched { subtask, attempt, rank, cpus, node } => {
            let cpus = if cpus.is_empty() { "not bound".to_owned() } else { format!("CPUs {cpus}") };
            let node = if *node == 0 { String::new() } else { format!(" on node {node}") };
            format!("launched   {}{node} on rank {rank}, {cpus}", format_attempt(*subtask, *attempt))
        }
        Record::Started { subtask, attempt, from } => {
            format!("started    {} from {}", format_attempt(*subtask, *attempt), format_restart(*from))
        }
        Record::Done { subtask, attempt, result } => {
            let result = result.map_or("no result".to_owned(), |meta| {
                format!("a result of {} bytes, CRC {:08x}", meta.len, meta.crc)
            });
            format!("done       {} with {result}", format_attempt(*subtask, *attempt))
        }
        Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced, retry } => format!(
            "failed     {}: {outcome}; {}; {}{}",
            format_attempt(*subtask, *attempt),
            checkpoint.map_or("no checkpoint".to_owned(), |at| format!("checkpoint at {at}")),
            if *advanced { "it got further; " } else { "" },
            if *retry { "it is tried again" } else { "for good" },
        ),
        Record::GivenUp { subtask, attempt, why } => {
            format!("given up   {}: {}", format_attempt(*subtask, *attempt), abandon_reason_text(*why))
        }
        Record::ResultLost { subtask, attempt } => {
            format!("lost       the result of {}", format_attempt(*subtask, *attempt))
        }
        Record::Requeued { subtask } => format!("requeued   subtask {subtask}"),
        Record::Stopping { reason } => format!("stopping: {}", stop_reason_text(*reason)),
        Record::Merging => "merging".to_owned(),
        Record::Merged => "merged".to_owned(),
        Record::Raised { subtask, mem_bytes: 0, time_s } => format!("subtask {subtask} gets {time_s} s"),
        Record::Raised { subtask, mem_bytes, .. } => format!("subtask {subtask} gets {mem_bytes} bytes"),
        Record::Split(it) if it.keeps_nothing() => {
            format!("subtask {} hands block {} on to a new one", it.subtask, it.rest.block)
        }
        Record::Split(it) => {
            format!(
                "subtask {} keeps block {}, and a new one gets {}",
                it.subtask, it.kept.block, it.rest.block
            )
        }
        Record::Rebalanced(it) => format!("rebalanced at a balance of {}/1000", it.imbalance_permille),
        Record::Adjusted(it) => format!(
            "later subtasks get {}/1000 of their memory and {} s (0: as asked)",
            it.mem_permille, it.time_s
        ),
        Record::Ended { status } => format!("ended, status {status}"),
        Record::Node { host, cores, usable, predicted_ns } => {
            let predicted =
                predicted_ns.map_or(String::new(), |ns| format!(", predicted {} s", format_seconds(ns)));
            format!("on {}: {cores} cores, {usable} at once{predicted}", host.escape_debug())
        }
        Record::Measured { subtask, attempt, ran_ns, kept_ns, .. } => {
            let who = format_attempt(*subtask, *attempt);
            format!(
                "measured   {who}: {} s, {} s of them in a checkpoint",
                format_seconds(*ran_ns),
                format_seconds(*kept_ns)
            )
        }
    }
}

fn restart_json(at: Option<Restart>) -> Value {
    at.map_or(Value::Null, |at| json!({ "attempt": at.attempt.0, "step": at.step }))
}

fn outcome_json(outcome: Outcome) -> Value {
    match outcome {
        Outcome::Exited(status) => json!({ "exited": status }),
        Outcome::Signalled(signal) => json!({ "signal": signal }),
        Outcome::OutOfMemory => json!({ "out_of_memory": true }),
        Outcome::NotLaunched { stage, errno } => json!({ "stage": stage as u8, "errno": errno }),
    }
}

fn record_json(seq: u64, record: &Record) -> Value {
    let (name, mut line) = match record {
        Record::Epoch { epoch } => ("epoch", json!({ "epoch": epoch })),
        Record::Granted { .. } => ("granted", json!({})),
        Record::Launched { rank, cpus, node, .. } => {
            let mut object = json!({ "rank": rank.0, "cpus": cpus.iter().collect::<Vec<_>>() });
            if *node != 0 {
                object["node"] = json!(node);
            }
            ("launched", object)
        }
        Record::Started { from, .. } => ("started", json!({ "from": restart_json(*from) })),
        Record::Done { result, .. } => {
            let result = result.map(|meta| json!({ "bytes": meta.len, "crc": meta.crc }));
            ("done", json!({ "result": result }))
        }
        Record::AttemptFailed { outcome, checkpoint, advanced, retry, .. } => (
            "attempt-failed",
            json!({
                "outcome": outcome_json(*outcome), "checkpoint": restart_json(*checkpoint),
                "advanced": advanced, "retry": retry,
            }),
        ),
        Record::GivenUp { why, .. } => ("given-up", json!({ "why": abandon_reason_text(*why) })),
        Record::ResultLost { .. } => ("result-lost", json!({})),
        Record::Requeued { subtask } => ("requeued", json!({ "subtask": subtask.0 })),
        Record::Stopping { reason } => ("stopping", json!({ "reason": stop_reason_text(*reason) })),
        Record::Merging => ("merging", json!({})),
        Record::Merged => ("merged", json!({})),
        Record::Raised { subtask, mem_bytes, time_s } => {
            ("raised", json!({ "subtask": subtask.0, "mem_bytes": mem_bytes, "time_s": time_s }))
        }
        Record::Split(it) => {
            let [kept, rest] = [it.kept, it.rest].map(|part| {
                json!({ "block": [part.block.x0, part.block.y0, part.block.x1, part.block.y1], "cells": part.cells })
            });
            ("split", json!({ "subtask": it.subtask.0, "kept": kept, "rest": rest }))
        }
        Record::Rebalanced(it) => (
            "rebalanced",
            json!({ "imbalance_permille": it.imbalance_permille, "gain_permille": it.gain_permille }),
        ),
        Record::Adjusted(it) => ("adjusted", json!({ "mem_permille": it.mem_permille, "time_s": it.time_s })),
        Record::Ended { status } => ("ended", json!({ "status": status })),
        Record::Node { host, cores, usable, predicted_ns } => {
            ("node", json!({ "host": host, "cores": cores, "usable": usable, "predicted_ns": predicted_ns }))
        }
        Record::Measured { ended_ns, ran_ns, kept_ns, worked_ns, .. } => {
            let mut times = json!({ "ended_ns": ended_ns, "ran_ns": ran_ns, "kept_ns": kept_ns });
            if *worked_ns > 0 {
                times["worked_ns"] = json!(worked_ns);
            }
            ("measured", times)
        }
    };
    line["v"] = json!(1);
    line["event"] = json!("record");
    line["seq"] = json!(seq);
    line["record"] = json!(name);
    if let Some((subtask, attempt)) = attempt_of(record) {
        line["subtask"] = json!(subtask.0);
        line["attempt"] = json!(attempt.0);
    }
    line
}

fn attempt_of(record: &Record) -> Option<(SubtaskId, Attempt)> {
    match *record {
        Record::Granted { subtask, attempt }
        | Record::Launched { subtask, attempt, .. }
        | Record::Started { subtask, attempt, .. }
        | Record::Done { subtask, attempt, .. }
        | Record::AttemptFailed { subtask, attempt, .. }
        | Record::Measured { subtask, attempt, .. }
        | Record::ResultLost { subtask, attempt }
        | Record::GivenUp { subtask, attempt, .. } => Some((subtask, attempt)),
        _ => None,
    }
}
