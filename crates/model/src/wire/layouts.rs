//! The wire encoding of messages to and from a starter. Nothing that is stored uses these layouts.

use super::{
    AttemptLaunch, AttemptUsage, EnforcedLimits, FileFootprint, FromStarter, GangLaunch, HostGpu,
    HostGpuDetails, InputContinuation, LaunchResources, MpiFence, MpiFenceId, NodeStacks, OpenMpSetup,
    OutputFrame, OutputPosition, OutputSink, RankWork, ScriptMemory, SharedStack, SilenceOrder,
    SilenceReport, StackProcess, StallOrder, StarterAttempt, StarterAttemptPhase, StarterConnectionKind,
    StarterHello, StarterHost, StarterPlacement, StarterState, StreamPlan, TaskOrder, ToStarter,
    WatchedRanks, WatchedState,
};
use crate::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter, DecodeError, EnumLayout, LossyText};
use crate::job::{NodeOptions, StdinSource, take_broadcast_dir};
use crate::lease::{LeaseExpiryAction, LeaseTerms};
use crate::usage::{CurrentUsage, Usage, UsageSample, UsageTotals};
use crate::{GridBlock, Outcome, PROTOCOL, ResultMeta, layout, layouts};

/// The encoding of messages. Private to this crate, so that no file format of another crate can depend on it.
pub(crate) struct WireFormat;

impl ByteFormat for WireFormat {}

const STARTER_HELLO_KIND: u8 = StarterHello::KIND;
const STARTER_STATE_KIND: u8 = StarterState::KIND;

layouts! { WireFormat;
    enum ToStarter: u8, "message" {
        STARTER_HELLO_KIND => Hello(hello: VersionPrefixedLayout),
        0x02 => Launch(launch),
        0x03 => Stop { subtask, attempt, signal },
        0x04 => KillAll,
        0x05 => Bye,
        0x06 => Gang(gang),
        0x08 => Signal { signal, only, leaders_only, wants_checkpoint; number },
        0x09 => Nodes { first, names },
        0x10 => Input { subtask, attempt, at, bytes, then },
        0x20 => Open(opening: VersionPrefixedLayout),
        0x21 => Ack { seq },
        0x22 => Lease { until_boottime_ns },
        0x23 => AckOutput { offset },
        0x24 => Close,
        0x25 => FenceComplete(fence),
        0x26 => Resume,
        0x27 => StderrNotice { subtask, attempt, text: LossyText },
        0x28 => TimeLimit { seconds },
        0x38 => Suspend { is_suspended },
        0x29 => LeaseTerms(terms),
        0x2d => Dismiss { subtask, attempt },
        0x2b => Save { subtask, attempt, within_ms },
        0x2e => FenceWanted(id),
        0x2f => FenceTooLarge(id),
        0x30 => Gpus(host),
        0x3a => ReadOutputClock(launch),
        0x3b => OutputSince { since_ns },
        0x3d => Silence { ranks, order },
        0x3f => Task(order),
    }
    struct EnforcedLimits { cores, memory }
    struct TaskOrder { subtask, attempt, time_limit_s, is_suspended, has_killed_step }
    struct WatchedRanks { subtask, attempt }
    enum SilenceOrder: u8, "order" { 0 => Say { text: LossyText, is_detached }, 1 => TakeStacks, 2 => Stall(order) }
    struct StallOrder { subtask, stall_s, stacks: LossyText, finding: LossyText, requeues, is_detached }
    enum OpenMpSetup: u8, "OpenMP setting" { 0 => Unchanged, 1 => Places, 2 => OnePlace }
    struct StreamPlan {
        stdout, stderr, stdin, unbuffered, label, ranks_are_subtasks, is_first_open, since_ns, name, user,
    }
    enum OutputSink: u8, "sink" { 0 => Dcrun, 1 => Null, 2 => File(pattern), 3 => Result }
    enum StdinSource: u8, "source" { 0 => Null, 1 => File(pattern), 2 => FileAt { path, offset, only }, 3 => Relay { only } }
    struct StarterPlacement { job, host, node, ranks_max }
    struct StarterHost {
        enforced, step_bytes, gpus, are_gpus_amd, hides_gpus;
        is_script, linger_ms, script_memory, gpu_details, prefers_gpu_uuids, reports_usage,
        throttled_tasks, container_runtime, silence_look_ms, outer_job,
    }
    struct ScriptMemory { script, task_key, bytes }
    struct HostGpuDetails { number, capabilities }
    struct HostGpu { id, device_number }
    struct AttemptLaunch { subtask, attempt, rank, cpus, cores, numa, resources, cells, block, args, resume_before, predecessor, follows_unused_grants }
    struct LaunchResources { allowed_cpus, mem_bytes, time_limit_s, devices }
    struct GridBlock { x0, y0, x1, y1 }
    struct GangLaunch { family, launcher, timeout_ms, verbose, ranks, nodes }
    enum InputContinuation: u8, "end of input" { 0 => More, 1 => End, 2 => Lost }
    enum StarterConnectionKind: u8, "kind of connection" { 1 => Control, 2 => Output { received }, 3 => Data, 4 => ExecSession, 5 => TaskExecSession { task } }
    struct OutputPosition { starter_incarnation, offset }
    struct MpiFenceId { attempt, group, number }
    struct MpiFence { id, nodes, bytes, bytes_before, bytes_after }
    struct LeaseTerms { on_expiry, outage_max_ns }
    enum LeaseExpiryAction: u8, "rule for a lease's end" { 0 => Kill, 1 => Pause, 2 => Run }
}

layouts! { WireFormat;
    enum FromStarter: u8, "message" {
        0x41 => Ready { pid: VersionPrefixedLayout },
        0x42 => Started { subtask, attempt, pid, from },
        0x43 => Ended {
            subtask, attempt, outcome, ran_ns, stopped, checkpoint, progress_cells, result, oom_seen, usage,
        },
        0x44 => BindingChanged { subtask, rank, wanted, found },
        0x45 => Notice { text: LossyText },
        0x48 => CgroupCreated { dir },
        0x49 => Vacated { subtask, attempt; is_persistent },
        0x50 => WantInput { subtask, attempt, at, room },
        STARTER_STATE_KIND => State(state: VersionPrefixedLayout),
        0x61 => Numbered { seq, report: NumberedReportLayout },
        0x62 => OutputFrom(at),
        0x63 => Refused { text: LossyText },
        0x64 => Fence(fence),
        0x65 => Paused { length_ns, age_ns },
        0x74 => Unkillable { text: LossyText, since_ms, attempt },
        0x6b => Saved { subtask, attempt, has_checkpoint },
        0x6d => Work { attempt, ranks },
        0x6e => Usage(sample),
        0x79 => Silences(reports),
        0x7a => Stacks { ranks, stacks },
        0x7b => StoppedBySignal { only },
        0x7c => SignalDelivered { number },
        0x7d => OutputClock { now_ns },
    }
    struct SilenceReport { ranks, state, silent_ms }
    enum WatchedState: u8, "state of ranks" { 0 => Running, 1 => Stopped, 2 => Ended }
    struct NodeStacks { stacks, error: LossyText }
    struct SharedStack { program: LossyText, is_main, frames, error: LossyText, processes }
    struct StackProcess { rank, subtask, pid, world_rank }
    struct RankWork { rank, at_ns, worked_ns, done_ppm, saved_step }
    enum Outcome: u8, "outcome" {
        1 => Exited(status), 2 => Signalled(signal), 3 => NotLaunched { stage, errno }, 4 => OutOfMemory,
    }
    enum FileFootprint: u8, "footprint" { 0 => MayHaveWritten, 1 => NoFiles, 2 => UsesCheckpoints, 4 => OnlyOutput }
    struct ResultMeta { len, crc }
    struct AttemptUsage { ; cpu_us | peak_bytes | checkpointed_ns, age_ns | paused_ns, worked_ns, footprint, measured }
    struct UsageSample { script, interval_ms, usage }
    struct Usage { totals, current }
    struct UsageTotals { cpu_us, read_bytes, written_bytes, gpu_us, peak_bytes, rank_peak_bytes, gpu_peak_bytes }
    struct CurrentUsage { cores_milli, gpus_milli, read_bytes_per_s, written_bytes_per_s, mem_bytes, gpu_bytes }
    struct StarterState if has_valid_sequence_numbers else "number of a report" {
        starter_incarnation, pid, job, is_lease_expired, acked_seq, next_seq, attempts;
        is_script, is_step,
    }
    struct StarterAttempt { subtask, attempt, rank, cpus, devices, phase, from }
    enum StarterAttemptPhase: u8, "phase of an attempt" { 0 => Waiting, 1 => Running, 2 => Ended }
    struct OutputFrame { subtask, attempt, rank, is_stderr, is_last, bytes }
}

fn has_valid_sequence_numbers(state: &StarterState) -> bool {
    state.acked_seq < state.next_seq
}

/// Layout of a value prefixed with the sender's protocol.
struct VersionPrefixedLayout;

impl<T> ByteLayout<T> for VersionPrefixedLayout
where
    WireFormat: ByteLayout<T>,
{
    const BYTES_MIN: usize = 4;

    fn put(value: &T, w: &mut ByteWriter) {
        // The range of protocols that an earlier release expects here lets it name the cause of its refusal.
        w.u16(PROTOCOL);
        w.u16(PROTOCOL);
        WireFormat::put(value, w);
    }

    fn get(r: &mut ByteReader<'_>) -> Result<T, DecodeError> {
        if [r.u16()?, r.u16()?] == [PROTOCOL; 2] {
            WireFormat::get(r)
        } else {
            Err(DecodeError::Unknown("version"))
        }
    }
}

/// Layout of the report inside `Numbered`. Such a report contains no further report, so nesting is bounded.
struct NumberedReportLayout;
layout!(NumberedReportLayout: Box<FromStarter>, 1, |report, w| WireFormat::put(report, w), |r| match r.u8()? {
    kind @ (0x42..=0x45 | 0x48) => WireFormat::get_fields(kind, r).map(Box::new),
    _ => Err(DecodeError::Unknown("report")),
});

// `env`, `options` and `broadcast_dir` are encoded together as one list of variables.
layout!(WireFormat: StarterHello, 0,
|hello, w| {
    let StarterHello { job, spool, cwd, program, argv, env, options, broadcast_dir, .. } = hello;
    WireFormat::put(job, w);
    [spool, cwd, program].into_iter().for_each(|path| w.bytes(path));
    WireFormat::put(argv, w);
    let variables = options.env_for_hello(env, broadcast_dir.as_deref());
    w.u32(variables.len() as u32);
    variables.iter().for_each(|variable| w.bytes(variable));
    WireFormat::put(&(hello.ranks, hello.grace_ms, hello.openmp), w);
    WireFormat::put(&hello.streams, w);
    WireFormat::put(&hello.limits, w);
    WireFormat::put(&hello.placement, w);
    WireFormat::put(&hello.host, w);
},
|r| {
    let (job, (spool, cwd, program), (argv, mut env)) = WireFormat::get(r)?;
    let (options, broadcast_dir) = (NodeOptions::extract_from_env(&mut env), take_broadcast_dir(&mut env));
    let ((ranks, grace_ms, openmp), streams, (limits, placement, host)) = WireFormat::get(r)?;
    Ok(StarterHello {
        job, spool, cwd, program, argv, env, options, broadcast_dir, ranks, grace_ms, openmp, streams, limits,
        placement, host,
    })
});
