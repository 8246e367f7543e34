//! The wire encoding of messages to and from a starter. Nothing that is stored uses these layouts.

use super::{
    Enforced, Fence, FenceId, FileFootprint, FromStarter, Gang, Gpu, Hello, Host, InputThen, Known,
    KnownPhase, Launch, OpenMp, Opening, Output, OutputAt, Place, Resources, Sink, StarterState, StreamPlan,
    ToStarter, Usage,
};
use crate::codec::{DecodeError, Format, Layout, LossyText, Reader, Variants, Writer};
use crate::job::{NodeOptions, Source, take_broadcast_dir};
use crate::lease::{LeaseTerms, OnLeaseEnd};
use crate::{Block, Outcome, ResultMeta, VERSIONS, Versions, layout, layouts};

/// The encoding of messages. Private to this crate, so that no file format of another crate can depend on it.
pub(crate) struct Wire;

impl Format for Wire {}

const STATE: u8 = StarterState::KIND;

layouts! { Wire;
    enum ToStarter: u8, "message" {
        0x01 => Hello(hello: Versioned),
        0x02 => Launch(launch),
        0x03 => Stop { subtask, attempt, signal },
        0x04 => KillAll,
        0x05 => Bye,
        0x06 => Gang(gang),
        0x08 => Signal { signal, only, leaders_only, wants_checkpoint },
        0x09 => Nodes { first, names },
        0x10 => Input { subtask, attempt, at, bytes, then },
        0x20 => Open(opening: Versioned),
        0x21 => Ack { seq },
        0x22 => Lease { until_boottime_ns },
        0x23 => AckOutput { offset },
        0x24 => Close,
        0x25 => Fenced(fence),
        0x26 => Resume,
        0x27 => Remark { subtask, attempt, text: LossyText },
        0x28 => TimeLimit { seconds },
        0x29 => Terms(terms),
        0x2d => Dismiss { subtask, attempt },
        0x2b => Save { subtask, attempt, within_ms },
        0x2e => FenceWanted(id),
        0x2f => FenceTooLarge(id),
    }
    enum OpenMp: u8, "OpenMP setting" { 0 => Untold, 1 => Places, 2 => OnePlace }
    struct StreamPlan {
        stdout, stderr, stdin, unbuffered, label, lanes_are_subtasks, fresh, since_ns, name, user,
    }
    enum Sink: u8, "sink" { 0 => Dcrun, 1 => Null, 2 => File(pattern), 3 => Result }
    enum Source: u8, "source" { 0 => Null, 1 => File(pattern), 2 => At { path, offset, only }, 3 => Relay { only } }
    struct Place { job, host, node, ranks_max }
    struct Host { enforced, step_bytes, gpus, are_gpus_amd, hides_gpus; is_script: IsOne, linger_ms }
    struct Enforced { cores, memory, scripts }
    struct Gpu { id, file }
    struct Launch { subtask, attempt, rank, cpus, cores, numa, resources, cells, block, args, before, after }
    struct Resources { within, mem_bytes, time_s, devices }
    struct Block { x0, y0, x1, y1 }
    struct Gang { family, launcher, timeout_ms, verbose, ranks, nodes }
    enum InputThen: u8, "end of input" { 0 => More, 1 => End, 2 => Lost }
    enum Opening: u8, "kind of connection" { 1 => Control, 2 => Output { have }, 3 => Data, 4 => Visit }
    struct OutputAt { starter_inc, offset }
    struct FenceId { attempt, group, number }
    struct Fence { id, nodes, bytes; takes_pieces, before, after }
    struct LeaseTerms { on_end, outage_max_ns }
    enum OnLeaseEnd: u8, "rule for a lease's end" { 0 => Kill, 1 => Pause, 2 => Run }
    struct Versions { newest, oldest }
}

layouts! { Wire;
    enum FromStarter: u8, "message" {
        0x41 => Ready { pid: Versioned },
        0x42 => Started { subtask, attempt, pid, from },
        0x43 => Ended {
            subtask, attempt, outcome, ran_ns, stopped, checkpoint, progress_cells, result, memory_short, usage,
        },
        0x44 => Rebound { subtask, rank, wanted, found },
        0x45 => Notice { text: LossyText },
        0x48 => Grouped { dir },
        0x49 => Vacated { subtask, attempt; stays },
        0x50 => WantInput { subtask, attempt, at, room },
        STATE => State(state: Versioned),
        0x61 => Numbered { seq, report: Report },
        0x62 => OutputFrom(at),
        0x63 => Refused { text: LossyText },
        0x64 => Fence(fence),
        0x65 => Paused { length_ns, age_ns },
        0x6b => Saved { subtask, attempt, has_checkpoint },
    }
    enum Outcome: u8, "outcome" {
        1 => Exited(status), 2 => Signalled(signal), 3 => NotLaunched { stage, errno }, 4 => OutOfMemory,
    }
    struct ResultMeta { len, crc }
    struct Usage { ; cpu_us | peak_bytes | kept_ns, age_ns | paused_ns, worked_ns, footprint }
    struct StarterState if is_ordered else "number of a report" {
        starter_inc, pid, job, lease_over, acked_seq, next_seq, attempts,
    }
    struct Known { subtask, attempt, rank, cpus, devices, phase, from }
    enum KnownPhase: u8, "phase of an attempt" { 0 => Waiting, 1 => Running, 2 => Ended }
    struct Output { subtask, attempt, rank, stderr, last, bytes }
}

fn is_ordered(state: &StarterState) -> bool {
    state.acked_seq < state.next_seq
}

/// Layout of a value prefixed with the sender's protocol versions.
struct Versioned;

impl<T> Layout<T> for Versioned
where
    Wire: Layout<T>,
{
    const BYTES_MIN: usize = 4;

    fn put(value: &T, w: &mut Writer) {
        <Wire as Layout<Versions>>::put(&VERSIONS, w);
        Wire::put(value, w);
    }

    fn get(r: &mut Reader<'_>) -> Result<T, DecodeError> {
        let theirs = <Wire as Layout<Versions>>::get(r)?;
        if VERSIONS.can_talk_to(theirs) { Wire::get(r) } else { Err(DecodeError::Unknown("version")) }
    }
}

// An unknown footprint from a later release is read as "may have written".
layout!(Wire: FileFootprint, 1, |footprint, w| w.u8(*footprint as u8), |r| Ok(match r.u8()? {
    1 => FileFootprint::NoFiles,
    2 => FileFootprint::UsesDc,
    3 => FileFootprint::LaunchedMpi,
    4 => FileFootprint::Checkpointed,
    _ => FileFootprint::MayHaveWritten,
}));

/// Layout of an appended flag: any byte other than 1 is read as false.
struct IsOne;
layout!(IsOne: bool, 1, |flag, w| Wire::put(flag, w), |r| Ok(r.u8()? == 1));

/// Layout of the report inside `Numbered`. Such a report contains no further report, so nesting is bounded.
struct Report;
layout!(Report: Box<FromStarter>, 1, |report, w| Wire::put(report, w), |r| match r.u8()? {
    kind @ (0x42..=0x45 | 0x48) => Wire::get_fields(kind, r).map(Box::new),
    _ => Err(DecodeError::Unknown("report")),
});

// `env`, `options` and `broadcast_dir` are encoded together as one list of variables.
layout!(Wire: Hello, 0,
|hello, w| {
    let Hello { job, spool, cwd, program, argv, env, options, broadcast_dir, .. } = hello;
    Wire::put(job, w);
    [spool, cwd, program].into_iter().for_each(|path| w.bytes(path));
    Wire::put(argv, w);
    let variables = options.in_hello(env, broadcast_dir.as_deref());
    w.u32(variables.len() as u32);
    variables.iter().for_each(|variable| w.bytes(variable));
    Wire::put(&(hello.ranks, hello.grace_ms, hello.openmp), w);
    Wire::put(&hello.streams, w);
    Wire::put(&hello.limits, w);
    Wire::put(&hello.place, w);
    Wire::put(&hello.host, w);
},
|r| {
    let (job, (spool, cwd, program), (argv, mut env)) = Wire::get(r)?;
    let (options, broadcast_dir) = (NodeOptions::take_from(&mut env), take_broadcast_dir(&mut env));
    let ((ranks, grace_ms, openmp), streams, (limits, place, host)) = Wire::get(r)?;
    Ok(Hello {
        job, spool, cwd, program, argv, env, options, broadcast_dir, ranks, grace_ms, openmp, streams, limits,
        place, host,
    })
});
