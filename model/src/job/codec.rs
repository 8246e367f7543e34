//! The payload of a job record: one section for each topic. The tags and layouts are the on-disk format.

use super::binding::{self, BIND, DISTRIBUTION};
use super::blocks::{BLOCKS, Blocks};
use super::failure::{
    GROWTH, LIMITS, RESTART_ON, SUBTASK_TIME, WARNING, get_growth, get_restart_on, get_subtask_time,
    get_warning, put_warning,
};
use super::identity::{ContentHash, FileIdentity};
use super::memory;
use super::options::{FailurePolicy, Growth, JobOptions, MergeKind, MergeTarget, Warning};
use super::record::{DomainIdentity, DomainKind, JobRecord};
use super::section;
use super::streams::StreamOptions;
use super::subtasks::Subtasks;
use super::{Array, NodeOptions};
use crate::codec::{DecodeError, Reader, Writer};
use crate::{Args, Binding, Block, Counts, Distribution, JobUuid, Limits, MpiFamily, RestartOn, Subtask};
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// The tags of sections and their names, as `docs/spool-format.md` lists them.
pub const SECTIONS: &[(u16, &str)] = &[
    (NAME, "name"),
    (KERNEL, "kernel"),
    (ARGV, "argv"),
    (CWD, "cwd"),
    (ENV, "env"),
    (OPTIONS, "options"),
    (MERGES, "merges"),
    (DOMAIN, "domain"),
    (SUBTASKS, "subtasks"),
    (STREAMS, "streams"),
    (RESTART_ON, "restart-on"),
    (WARNING, "warning"),
    (LIMITS, "limits"),
    (SUBTASK_TIME, "subtask-time"),
    (GROWTH, "growth"),
    (MEMORY, "memory"),
    (BIND, "bind"),
    (DISTRIBUTION, "distribution"),
    (RESOURCES, "resources"),
    (DOMAIN_SELECTION, "domain-selection"),
    (BLOCKS, "blocks"),
    (OUTPUTS, "outputs"),
    (MPI, "mpi"),
    (RANKS_MIN, "ranks-min"),
    (ARRAY, "array"),
    (PROGRAMS, "programs"),
    (PARAMETERS, "parameters"),
];

const NAME: u16 = 1;
const KERNEL: u16 = 2;
const ARGV: u16 = 3;
const CWD: u16 = 4;
const ENV: u16 = 5;
const OPTIONS: u16 = 6;
const MERGES: u16 = 7;
const DOMAIN: u16 = 8;
const SUBTASKS: u16 = 9;
const STREAMS: u16 = 0x10;
const MPI: u16 = 0x70;
const RANKS_MIN: u16 = 0x78;
const MEMORY: u16 = 0x30;
const RESOURCES: u16 = 0x34;
const DOMAIN_SELECTION: u16 = 0x58;
const OUTPUTS: u16 = 0x60;
const ARRAY: u16 = 0x80;
const PROGRAMS: u16 = section::OPTIONAL | 1;
const PARAMETERS: u16 = section::OPTIONAL | 2;

/// Flags of a run of subtasks: which optional fields it has.
const HAS_NAME: u8 = 1;
const HAS_BLOCK: u8 = 2;
const HAS_ARGS: u8 = 4;

/// Which parts of long lists are decoded. The rest is skipped, so that a million arguments allocate nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lists {
    All,
    /// Cells, cores and memory of subtasks.
    Needs,
    Costs,
}

impl JobRecord {
    /// The payload of the record's file, with `head_bytes` of free space before it, so that a long one need
    /// not be copied.
    #[must_use]
    pub fn encode_behind(&self, head_bytes: usize) -> Vec<u8> {
        encode_behind(self, head_bytes)
    }

    /// Reads the payload of a record's file.
    ///
    /// # Errors
    /// When it is damaged, or has an unknown section.
    pub fn decode(uuid: JobUuid, payload: &[u8], lists: Lists) -> Result<Self, DecodeError> {
        decode(uuid, payload, lists)
    }

    /// The name in such a payload; nothing behind it is read.
    #[must_use]
    pub fn name_in(payload: &[u8]) -> Option<String> {
        let mut r = Reader::new(payload);
        let is_name = r.u16().ok()? == NAME && r.u16().ok()? == 0;
        text(r.bytes().ok().filter(|_| is_name)?, "name").ok()
    }
}

fn encode_behind(job: &JobRecord, head_bytes: usize) -> Vec<u8> {
    let w = &mut Writer { bytes: Vec::with_capacity(4096) };
    w.bytes.resize(head_bytes, 0);
    section::put(w, NAME, |w| w.raw(job.name.as_bytes()));
    section::put(w, KERNEL, |w| put_file(w, &job.kernel));
    section::put(w, ARGV, |w| put_list(w, &job.argv));
    section::put(w, CWD, |w| w.raw(job.cwd.as_os_str().as_bytes()));
    section::put(w, ENV, |w| put_list(w, &job.options.node.in_record(&job.env)));
    section::put(w, OPTIONS, |w| put_options(w, &job.options));
    let merges = &job.options.merges;
    let has_later = merges.iter().any(|merge| !merge.kind.is_first());
    section::put(w, MERGES, |w| put_merges(w, if has_later { &[] } else { merges }));
    if let Some(domain) = &job.domain {
        section::put(w, DOMAIN, |w| {
            put_file(w, &domain.file);
            w.u32(domain.nx);
            w.u32(domain.ny);
            w.u8(domain.kind as u8);
        });
    }
    section::put(w, SUBTASKS, |w| put_subtasks(w, &job.subtasks));
    if job.options.streams != StreamOptions::default() {
        section::put(w, STREAMS, |w| job.options.streams.encode(w));
    }
    let FailurePolicy { restarts: _, restart_on, keep_going: _, warning, subtask_time_s, growth } =
        job.options.failure;
    if restart_on != RestartOn::default() {
        section::put(w, RESTART_ON, |w| w.u8(restart_on.bits()));
    }
    if let Some(warning) = warning {
        section::put(w, WARNING, |w| put_warning(w, warning));
    }
    if let Some(limits) = &job.limits {
        section::put(w, LIMITS, |w| limits.encode(w));
    }
    if let Some(seconds) = subtask_time_s {
        section::put(w, SUBTASK_TIME, |w| w.u32(seconds));
    }
    if growth != Growth::default() {
        section::put(w, GROWTH, |w| {
            [growth.mem_permille, growth.time_permille].into_iter().for_each(|v| w.u32(v))
        });
    }
    if memory::is_needed(&job.subtasks) {
        section::put(w, MEMORY, |w| memory::put(w, &job.subtasks));
    }
    binding::put(w, &job.options);
    if !job.options.resources.is_empty() {
        section::put(w, RESOURCES, |w| job.options.resources.encode(w));
    }
    if let Some(domain) = job.domain.as_ref().filter(|domain| !domain.selection.is_empty()) {
        section::put(w, DOMAIN_SELECTION, |w| w.raw(domain.selection.as_bytes()));
    }
    if let Some(blocks) = job.domain.as_ref().and_then(|domain| domain.blocks.as_ref()) {
        section::put(w, BLOCKS, |w| blocks.encode(w));
    }
    if has_later {
        section::put(w, OUTPUTS, |w| put_merges(w, merges));
    }
    if let Some(family) = job.options.mpi {
        section::put(w, MPI, |w| w.u8(family as u8));
    }
    if let Some(ranks_min) = job.options.ranks_min {
        section::put(w, RANKS_MIN, |w| w.u32(ranks_min));
    }
    if let Some(array) = &job.options.array {
        section::put(w, ARRAY, |w| array.encode(w));
    }
    if !job.programs.is_empty() {
        section::put(w, PROGRAMS, |w| job.programs.iter().for_each(|program| put_file(w, program)));
    }
    if !job.subtasks.parameters().is_empty() {
        section::put(w, PARAMETERS, |w| put_list(w, job.subtasks.parameters()));
    }
    std::mem::take(&mut w.bytes)
}

#[derive(Default)]
struct Parts {
    name: Option<String>,
    kernel: Option<FileIdentity>,
    programs: Vec<FileIdentity>,
    argv: Option<Vec<Vec<u8>>>,
    cwd: Option<PathBuf>,
    env: Option<Vec<Vec<u8>>>,
    options: Option<JobOptions>,
    merges: Option<Vec<MergeTarget>>,
    domain: Option<DomainIdentity>,
    subtasks: Option<Subtasks>,
    array: Option<Array>,
    streams: StreamOptions,
    restart_on: RestartOn,
    warning: Option<Warning>,
    subtask_time_s: Option<u32>,
    growth: Growth,
    limits: Option<Limits>,
    mpi: Option<MpiFamily>,
    ranks_min: Option<u32>,
    memory: Option<Vec<(u32, u64)>>,
    parameters: Vec<Vec<u8>>,
    bind: Option<Binding>,
    distribution: Distribution,
    resources: Counts,
}

fn decode(uuid: JobUuid, payload: &[u8], lists: Lists) -> Result<JobRecord, DecodeError> {
    let mut parts = Parts::default();
    section::each(payload, |tag, r| {
        match tag {
            ARGV | ENV | LIMITS | BLOCKS if lists != Lists::All => drop(rest(r)?),
            MEMORY if lists == Lists::Costs => drop(rest(r)?),
            NAME => parts.name = Some(text(rest(r)?, "name")?),
            KERNEL => parts.kernel = Some(get_file(r)?),
            PROGRAMS => {
                while parts.programs.is_empty() || !r.rest().is_empty() {
                    parts.programs.push(get_file(r)?);
                }
            }
            ARGV => parts.argv = Some(get_list(r)?),
            CWD => parts.cwd = Some(path(rest(r)?)),
            ENV => parts.env = Some(get_list(r)?),
            OPTIONS => parts.options = Some(get_options(r)?),
            MERGES => parts.merges = Some(get_merges(r, MergeKind::is_first)?),
            DOMAIN => parts.domain = Some(get_domain(r)?),
            MPI => parts.mpi = Some(MpiFamily::from_number(r.u8()?).ok_or(DecodeError::Unknown("MPI"))?),
            RANKS_MIN => parts.ranks_min = Some(r.u32()?),
            SUBTASKS => parts.subtasks = Some(get_subtasks(r, lists)?),
            ARRAY => parts.array = Some(Array::decode(r)?),
            STREAMS => parts.streams = StreamOptions::decode(r)?,
            RESTART_ON => parts.restart_on = get_restart_on(r)?,
            WARNING => parts.warning = Some(get_warning(r)?),
            LIMITS => parts.limits = Some(Limits::decode(r)?),
            SUBTASK_TIME => parts.subtask_time_s = Some(get_subtask_time(r)?),
            GROWTH => parts.growth = get_growth(r)?,
            MEMORY => parts.memory = Some(memory::get(r)?),
            PARAMETERS => {
                parts.parameters = get_list(r)?;
                if parts.parameters.is_empty() {
                    return Err(DecodeError::Impossible("list of parameters"));
                }
            }
            BIND => parts.bind = Some(binding::get_bind(r)?),
            DISTRIBUTION => parts.distribution = binding::get_distribution(r)?,
            RESOURCES => {
                let counts = Some(Counts::decode(r)?).filter(|counts| !counts.is_empty());
                parts.resources = counts.ok_or(DecodeError::Impossible("list of resources"))?;
            }
            DOMAIN_SELECTION => {
                let domain =
                    parts.domain.as_mut().ok_or(DecodeError::Impossible("selection without a domain"))?;
                domain.selection = text(rest(r)?, "selection")?;
            }
            BLOCKS => {
                let domain =
                    parts.domain.as_mut().ok_or(DecodeError::Impossible("blocks without a domain"))?;
                domain.blocks = Some(Blocks::decode(r, parts.subtasks.as_ref().map_or(0, Subtasks::len))?);
            }
            OUTPUTS => {
                let outputs = get_merges(r, |_| true)?;
                let no_earlier = parts.merges.as_ref().is_some_and(Vec::is_empty);
                if !no_earlier || outputs.iter().all(|merge| merge.kind.is_first()) {
                    return Err(DecodeError::Impossible("list of merges"));
                }
                parts.merges = Some(outputs);
            }
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    if let (Some(subtasks), Some(memory)) = (&mut parts.subtasks, &parts.memory) {
        *subtasks = memory::apply(subtasks, memory)?;
    }
    if let Some(options) = &mut parts.options {
        binding::apply(options, parts.bind.take())?;
        options.distribution = parts.distribution;
        options.resources = parts.resources;
    }
    if lists != Lists::All {
        (parts.argv, parts.env) = (Some(Vec::new()), Some(Vec::new()));
    }
    let missing = DecodeError::Impossible("set of sections: one is missing");
    let options = parts.options.ok_or(missing)?;
    if parts.ranks_min.is_some_and(|min| min == 0 || min > options.ranks) {
        return Err(DecodeError::Impossible("fewest ranks"));
    }
    if parts
        .array
        .as_ref()
        .zip(parts.subtasks.as_ref())
        .is_some_and(|(array, all)| array.count() != all.len())
    {
        return Err(DecodeError::Impossible("number of an array's tasks"));
    }
    let mut env = parts.env.ok_or(missing)?;
    let node = NodeOptions::take_from(&mut env);
    Ok(JobRecord {
        uuid,
        name: parts.name.ok_or(missing)?,
        kernel: parts.kernel.ok_or(missing)?,
        programs: parts.programs,
        argv: parts.argv.ok_or(missing)?,
        cwd: parts.cwd.ok_or(missing)?,
        env,
        limits: parts.limits,
        options: JobOptions {
            merges: parts.merges.ok_or(missing)?,
            array: parts.array,
            streams: parts.streams,
            failure: FailurePolicy {
                restart_on: parts.restart_on,
                warning: parts.warning,
                subtask_time_s: parts.subtask_time_s,
                growth: parts.growth,
                ..options.failure
            },
            node,
            mpi: parts.mpi,
            ranks_min: parts.ranks_min,
            ..options
        },
        domain: parts.domain,
        subtasks: parts.subtasks.ok_or(missing)?.with_parameters(parts.parameters),
    })
}

fn put_options(w: &mut Writer, options: &JobOptions) {
    w.u32(options.ranks);
    w.u32(options.cores);
    w.u32(options.failure.restarts);
    w.u8(binding::word_of_options(options.bind.as_ref()));
    w.u8(u8::from(options.failure.keep_going));
    w.u8(u8::from(options.oversubscribe));
    w.u8(u8::from(options.label));
    w.u8(u8::from(options.keep));
    w.u8(u8::from(options.time_limit_ms.is_some()));
    w.u64(options.time_limit_ms.unwrap_or(0));
    w.u64(options.grace_ms);
}

fn get_options(r: &mut Reader<'_>) -> Result<JobOptions, DecodeError> {
    let (ranks, cores, restarts) = (r.u32()?, r.u32()?, r.u32()?);
    let bind = binding::bind_of_options(r.u8()?)?;
    let (keep_going, oversubscribe) = (r.bool()?, r.bool()?);
    let (label, keep) = (r.bool()?, r.bool()?);
    let time_limit_ms = match (r.bool()?, r.u64()?) {
        (false, 0) => None,
        (true, ms) => Some(ms),
        (false, _) => return Err(DecodeError::Impossible("time limit")),
    };
    if ranks == 0 || cores == 0 {
        return Err(DecodeError::Impossible("number of ranks or cores"));
    }
    Ok(JobOptions {
        ranks,
        cores,
        bind,
        oversubscribe,
        label,
        keep,
        time_limit_ms,
        grace_ms: r.u64()?,
        failure: FailurePolicy { restarts, keep_going, ..FailurePolicy::default() },
        ..JobOptions::default()
    })
}

fn put_merges(w: &mut Writer, merges: &[MergeTarget]) {
    w.u32(merges.len() as u32);
    for merge in merges {
        w.u8(merge.kind as u8);
        w.bytes(merge.path.as_os_str().as_bytes());
        w.u8(u8::from(merge.fill.is_some()));
        if let Some(fill) = &merge.fill {
            w.bytes(fill.as_bytes());
        }
        if merge.kind == MergeKind::GridNetCdf {
            w.bytes(merge.variable.as_deref().unwrap_or_default().as_bytes());
        }
    }
}

fn get_merges(
    r: &mut Reader<'_>,
    may_be: impl Fn(MergeKind) -> bool,
) -> Result<Vec<MergeTarget>, DecodeError> {
    (0..r.count(6)?)
        .map(|_| {
            let kind = MergeKind::from_number(r.u8()?).filter(|kind| may_be(*kind));
            let kind = kind.ok_or(DecodeError::Unknown("kind of merge"))?;
            let path = path(r.bytes()?);
            let fill = if r.bool()? { Some(text(r.bytes()?, "fill value")?) } else { None };
            let variable = match kind {
                MergeKind::GridNetCdf => Some(text(r.bytes()?, "variable")?).filter(|name| !name.is_empty()),
                _ => None,
            };
            Ok(MergeTarget { kind, path, fill, variable })
        })
        .collect()
}

fn get_domain(r: &mut Reader<'_>) -> Result<DomainIdentity, DecodeError> {
    Ok(DomainIdentity {
        file: get_file(r)?,
        nx: r.u32()?,
        ny: r.u32()?,
        kind: match r.u8()? {
            1 => DomainKind::Mask,
            2 => DomainKind::Weights,
            _ => return Err(DecodeError::Unknown("kind of domain")),
        },
        selection: String::new(),
        blocks: None,
    })
}

fn put_subtasks(w: &mut Writer, subtasks: &Subtasks) {
    w.u32(subtasks.len());
    w.u32(subtasks.runs().len() as u32);
    for run in subtasks.runs() {
        let Subtask { name, cells, cores, block, args, mem_bytes: _ } = &run.subtask;
        w.u32(run.count);
        w.u64(*cells);
        w.u32(*cores);
        let has = |there: bool, bit| if there { bit } else { 0 };
        w.u8(has(name.is_some(), HAS_NAME)
            | has(block.is_some(), HAS_BLOCK)
            | has(!args.is_empty(), HAS_ARGS));
        if let Some(name) = name {
            w.bytes(name.as_bytes());
        }
        if let Some(b) = block {
            [b.x0, b.y0, b.x1, b.y1].into_iter().for_each(|v| w.u32(v));
        }
        if !args.is_empty() {
            w.u32(args.iter().count() as u32);
            args.iter().for_each(|arg| w.bytes(arg));
        }
    }
}

fn get_subtasks(r: &mut Reader<'_>, lists: Lists) -> Result<Subtasks, DecodeError> {
    const RUN_BYTES_MIN: usize = 17;
    let total = r.u32()?;
    let mut subtasks = Subtasks::new();
    for _ in 0..r.count(RUN_BYTES_MIN)? {
        let (count, cells, cores, has) = (r.u32()?, r.u64()?, r.u32()?, r.u8()?);
        if count == 0 || cores == 0 || has & !(HAS_NAME | HAS_BLOCK | HAS_ARGS) != 0 {
            return Err(DecodeError::Impossible("subtask"));
        }
        if lists != Lists::All {
            pass_over(r, has)?;
            if !subtasks.push(count, Subtask::plain(cells, cores)) {
                return Err(DecodeError::Impossible("number of subtasks"));
            }
            continue;
        }
        let name = if has & HAS_NAME != 0 { Some(text(r.bytes()?, "name")?.into()) } else { None };
        let block = if has & HAS_BLOCK != 0 { Some(get_block(r)?) } else { None };
        let args = if has & HAS_ARGS != 0 { get_args(r)? } else { Args::default() };
        if has & HAS_ARGS != 0 && args.is_empty() {
            return Err(DecodeError::Impossible("list of arguments"));
        }
        if !subtasks.push(count, Subtask { name, cells, cores, mem_bytes: 0, block, args }) {
            return Err(DecodeError::Impossible("number of subtasks"));
        }
    }
    if subtasks.len() != total {
        return Err(DecodeError::Impossible("number of subtasks"));
    }
    Ok(subtasks)
}

/// Skips a subtask's optional fields.
fn pass_over(r: &mut Reader<'_>, has: u8) -> Result<(), DecodeError> {
    if has & HAS_NAME != 0 {
        r.bytes()?;
    }
    if has & HAS_BLOCK != 0 {
        get_block(r)?;
    }
    if has & HAS_ARGS != 0 {
        for _ in 0..r.count(4)? {
            r.bytes()?;
        }
    }
    Ok(())
}

fn get_block(r: &mut Reader<'_>) -> Result<Block, DecodeError> {
    let block = Block { x0: r.u32()?, y0: r.u32()?, x1: r.u32()?, y1: r.u32()? };
    let proper = block.x0 <= block.x1 && block.y0 <= block.y1;
    proper.then_some(block).ok_or(DecodeError::Impossible("block"))
}

fn put_file(w: &mut Writer, file: &FileIdentity) {
    w.bytes(file.path.as_os_str().as_bytes());
    w.u64(file.len_bytes);
    w.raw(&file.hash.0.to_be_bytes());
}

fn get_file(r: &mut Reader<'_>) -> Result<FileIdentity, DecodeError> {
    Ok(FileIdentity {
        path: path(r.bytes()?),
        len_bytes: r.u64()?,
        hash: ContentHash(u128::from_be_bytes(r.array()?)),
    })
}

fn put_list(w: &mut Writer, list: &[impl AsRef<[u8]>]) {
    w.u32(list.len() as u32);
    list.iter().for_each(|item| w.bytes(item.as_ref()));
}

fn get_list(r: &mut Reader<'_>) -> Result<Vec<Vec<u8>>, DecodeError> {
    (0..r.count(4)?).map(|_| r.bytes().map(<[u8]>::to_vec)).collect()
}

fn get_args(r: &mut Reader<'_>) -> Result<Args, DecodeError> {
    (0..r.count(4)?).map(|_| r.bytes()).collect()
}

fn rest<'a>(r: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    r.raw(r.rest().len())
}

fn text(bytes: &[u8], what: &'static str) -> Result<String, DecodeError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::Impossible(what))
}

fn path(bytes: &[u8]) -> PathBuf {
    Path::new(&OsString::from_vec(bytes.to_vec())).to_owned()
}
