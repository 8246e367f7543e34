//! A hash of all that the scheduler's core has decided in one simulation.
//!
//! Only stored bytes and numbers go into it, never `Debug` text or [`std::hash::Hash`], so that it survives
//! renamed types, another protocol and another compiler.

use dc_job::core_pool::RankPlacement;
use dc_model::cluster::occupancy::OccupancyOrder;
use dc_model::codec::{ByteLayout, ByteWriter};
use dc_model::stored::StoredFormat;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{Attempt, SubtaskId, Tick};
use dcsched::daemon::journal::records;
use dcsched_core::cluster::{ClusterAction, ProviderCommand};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Appends each value to the writer in its stored encoding.
macro_rules! put {
    ($writer:expr, $($value:expr),+) => {{ $(put_value($writer, $value);)+ }};
}

#[derive(Default, Debug)]
pub struct ActionHash {
    value: u64,
    writer: ByteWriter,
}

impl ActionHash {
    pub fn add(&mut self, now: Tick, action: &ClusterAction) {
        self.writer.bytes.clear();
        self.writer.u64(now);
        put_action(&mut self.writer, action);
        self.value = xxh3_64_with_seed(&self.writer.bytes, self.value);
    }

    pub fn value(&self) -> u64 {
        self.value
    }
}

fn put_value<T>(writer: &mut ByteWriter, value: &T)
where
    StoredFormat: ByteLayout<T>,
{
    StoredFormat::put(value, writer);
}

/// Each action begins with a number of its own, which is part of the recording and must not change.
fn put_action(writer: &mut ByteWriter, action: &ClusterAction) {
    match action {
        ClusterAction::DeferredEnd { usage, outcome, ran_ns } => {
            // The usage and the outcome are stored only as parts of a report.
            let report = FromStarter::Ended(EndReport {
                subtask: SubtaskId(0),
                attempt: Attempt(0),
                outcome: *outcome,
                ran_ns: *ran_ns,
                stopped: false,
                checkpoint: None,
                progress_cells: 0,
                result: None,
                oom_seen: false,
                usage: *usage,
            });
            writer.u8(1);
            dc_starter::client::saved_ends::encode(&report, &mut writer.bytes);
        }
        ClusterAction::Append { seq, job_seq, record } => {
            put!(writer, &2u8, seq, job_seq, &records::encode(record));
        }
        ClusterAction::Sync => writer.u8(3),
        ClusterAction::Accepted { request, job, uuid } => put!(writer, &4u8, request, job, uuid),
        ClusterAction::Refused { request, status, text } => put!(writer, &5u8, request, status, text),
        ClusterAction::AllocationGranted { allocation } => put!(writer, &7u8, allocation),
        ClusterAction::AllocationEnded { allocation } => put!(writer, &8u8, allocation),
        ClusterAction::WelcomeNode { name, node } => put!(writer, &9u8, name, node),
        ClusterAction::Disconnect { node } => put!(writer, &10u8, node),
        ClusterAction::RenewLease { node, number } => put!(writer, &11u8, node, number),
        ClusterAction::Occupancy { node, order } => {
            let mut body = ByteWriter::new();
            match order {
                OccupancyOrder::Begin(record) => put!(&mut body, &1u8, record),
                OccupancyOrder::End { number, status } => put!(&mut body, &2u8, number, status),
                OccupancyOrder::Forget { number } => put!(&mut body, &3u8, number),
            }
            put!(writer, &12u8, node, &body.bytes);
        }
        ClusterAction::OpenStarter { node, job } => put!(writer, &13u8, node, job),
        ClusterAction::Launch { node, job, subtask, attempt, rank, placement, before, after } => {
            put!(writer, &14u8, node, job, subtask, attempt, rank, before, after);
            put_placement(writer, placement);
        }
        ClusterAction::LaunchGang { node, job, attempt, members, nodes, before } => {
            put!(writer, &15u8, node, job, attempt, nodes, before);
            for member in members {
                put!(writer, &member.rank, &member.subtasks);
                put_placement(writer, &member.placement);
            }
        }
        ClusterAction::Stop { node, job, subtask, attempt, signal } => {
            put!(writer, &16u8, node, job, subtask, attempt, signal);
        }
        ClusterAction::DismissWorker { node, job, subtask, attempt } => {
            put!(writer, &17u8, node, job, subtask, attempt);
        }
        ClusterAction::RequestCheckpoint { node, job, subtask, attempt, within_ns } => {
            put!(writer, &18u8, node, job, subtask, attempt, within_ns);
        }
        ClusterAction::SendUserSignal { job, subtask } => put!(writer, &19u8, job, subtask),
        ClusterAction::Suspend { node, job, is_suspended } => put!(writer, &20u8, node, job, is_suspended),
        ClusterAction::UpdateTask { node, job, order } => put!(
            writer,
            &29u8,
            node,
            job,
            &order.subtask,
            &order.attempt,
            &order.time_limit_s,
            &order.is_suspended
        ),
        ClusterAction::Reboot { node, .. } => put!(writer, &21u8, node),
        ClusterAction::RunProvider { provider, command, nodes } => {
            let command: u8 = match command {
                ProviderCommand::Start => 1,
                ProviderCommand::StartFailed => 2,
                ProviderCommand::Stop => 3,
            };
            put!(writer, &22u8, &(*provider as u64), &command, nodes);
        }
        ClusterAction::Acknowledge { node, job, starter, seq } => {
            put!(writer, &23u8, node, job, starter, seq)
        }
        ClusterAction::CloseStarter { node, job, remove } => put!(writer, &24u8, node, job, remove),
        ClusterAction::JobDurable { job, seq } => put!(writer, &25u8, job, seq),
        ClusterAction::Merge { job } => put!(writer, &26u8, job),
        ClusterAction::Ended { job, status } => put!(writer, &27u8, job, status),
    }
}

fn put_placement(writer: &mut ByteWriter, placement: &RankPlacement) {
    let RankPlacement {
        follows_unused_grants: _,
        node_share,
        node,
        cores,
        cpus,
        allowed_cpus,
        devices,
        time_s,
        threads,
        numa,
        cells,
        memory,
        serial,
    } = placement;
    put!(writer, node_share, node, cores, cpus, allowed_cpus, devices);
    put!(writer, time_s, threads, numa, cells, memory, serial);
}
