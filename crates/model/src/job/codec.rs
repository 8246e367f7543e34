//! The payload of a job record: one section for each topic. The tags and layouts are the on-disk format.

use super::NodeOptions;
use super::binding::{self, BIND_SECTION};
use super::blocks::{BLOCKS_SECTION, DomainBlocks};
use super::identity::{ContentHash, FileIdentity};
use super::memory;
use super::options::{FailurePolicy, JobOptions, MergeKind, MergeTarget};
use super::record::{DomainIdentity, DomainKind, JobRecord};
use super::section;
use super::subtasks::JobSubtasks;
use crate::codec::{ByteLayout, ByteReader, ByteWriter, DecodeError, ItemsToEnd, NotEncoded};
use crate::stored::StoredFormat;
use crate::{CpuBindOption, GridBlock, JobUuid, ProcessLimits, Subtask, SubtaskArgs, layout, layouts};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::LazyLock;

/// The tags and names of all sections of a job record, in rising order, as `docs/formats/spool-format.md` lists them.
pub static SECTIONS: LazyLock<Vec<(u16, &str)>> = LazyLock::new(|| {
    let mut all = [NON_OPTION_SECTIONS, JobOptions::SECTIONS, FailurePolicy::SECTIONS].concat();
    all.sort_unstable();
    all
});

/// The job record's sections that are not declared together with an option in `options.rs`.
const NON_OPTION_SECTIONS: &[(u16, &str)] = &[
    (NAME_SECTION, "name"),
    (KERNEL_SECTION, "kernel"),
    (ARGV_SECTION, "argv"),
    (CWD_SECTION, "cwd"),
    (ENV_SECTION, "env"),
    (OPTIONS_SECTION, "options"),
    (MERGES_SECTION, "merges"),
    (DOMAIN_SECTION, "domain"),
    (SUBTASKS_SECTION, "subtasks"),
    (LIMITS_SECTION, "limits"),
    (MEMORY_SECTION, "memory"),
    (BIND_SECTION, "bind"),
    (DOMAIN_SELECTION_SECTION, "domain-selection"),
    (BLOCKS_SECTION, "blocks"),
    (OUTPUTS_SECTION, "outputs"),
    (PROGRAMS_SECTION, "programs"),
    (PARAMETERS_SECTION, "parameters"),
];

const NAME_SECTION: u16 = 1;
const KERNEL_SECTION: u16 = 2;
const ARGV_SECTION: u16 = 3;
const CWD_SECTION: u16 = 4;
const ENV_SECTION: u16 = 5;
const OPTIONS_SECTION: u16 = 6;
const MERGES_SECTION: u16 = 7;
const DOMAIN_SECTION: u16 = 8;
const SUBTASKS_SECTION: u16 = 9;
const LIMITS_SECTION: u16 = 0x22;
const MEMORY_SECTION: u16 = 0x30;
const DOMAIN_SELECTION_SECTION: u16 = 0x58;
const OUTPUTS_SECTION: u16 = 0x60;
const PROGRAMS_SECTION: u16 = section::OPTIONAL_TAG_MIN | 1;
const PARAMETERS_SECTION: u16 = section::OPTIONAL_TAG_MIN | 2;

/// Flags that say which optional fields an encoded run of equal subtasks has.
const HAS_NAME_FLAG: u8 = 1;
const HAS_BLOCK_FLAG: u8 = 2;
const HAS_ARGS_FLAG: u8 = 4;

/// How much of a job record's long lists is decoded. The rest is skipped, so that a million arguments allocate nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordDecodeDepth {
    All,
    WithoutEnvironment,
    /// Cells, cores and memory of subtasks.
    Resources,
    Costs,
}

impl RecordDecodeDepth {
    fn has_arguments(self) -> bool {
        matches!(self, Self::All | Self::WithoutEnvironment)
    }
}

impl JobRecord {
    /// Encodes the payload of a job record's file after `head_bytes` of free space, so that a long payload need not be
    /// copied.
    #[must_use]
    pub fn encode_with_headroom(&self, head_bytes: usize) -> Vec<u8> {
        encode_with_headroom(self, head_bytes)
    }

    /// Decodes the payload of a job record's file.
    ///
    /// # Errors
    /// The payload is damaged, or has an unknown section.
    pub fn decode(uuid: JobUuid, payload: &[u8], lists: RecordDecodeDepth) -> Result<Self, DecodeError> {
        decode(uuid, payload, lists)
    }

    /// Reads only the kernel's arguments from an encoded payload.
    #[must_use]
    pub fn peek_argv(payload: &[u8]) -> Option<Vec<Vec<u8>>> {
        let mut argv = None;
        let read = section::for_each_section(payload, |tag, r| {
            if tag == ARGV_SECTION {
                argv = Some(StoredFormat::get(r)?);
            }
            take_rest(r).map(|_| true)
        });
        read.ok().and(argv)
    }

    /// Reads only the job's name from an encoded payload.
    #[must_use]
    pub fn peek_name(payload: &[u8]) -> Option<String> {
        let mut r = ByteReader::new(payload);
        let is_name = r.u16().ok()? == NAME_SECTION && r.u16().ok()? == 0;
        decode_text(r.bytes().ok().filter(|_| is_name)?, "name").ok()
    }
}

layouts! { StoredFormat;
    struct FileIdentity { path, len_bytes, hash }
    struct DomainIdentity { file, nx, ny, kind, selection: NotEncoded, blocks: NotEncoded }
    enum DomainKind: u8, "kind of domain" { 1 => Mask, 2 => Weights }
    struct GridBlock if is_valid_block else "block" { x0, y0, x1, y1 }
}

layout!(StoredFormat: ContentHash, 16,
    |hash, w| w.raw(&hash.0.to_be_bytes()), |r| Ok(ContentHash(u128::from_be_bytes(r.array()?))));

fn is_valid_block(block: &GridBlock) -> bool {
    block.x0 <= block.x1 && block.y0 <= block.y1
}

fn encode_with_headroom(job: &JobRecord, head_bytes: usize) -> Vec<u8> {
    let mut w = ByteWriter { bytes: Vec::with_capacity(4096) };
    w.bytes.resize(head_bytes, 0);
    SECTIONS.iter().for_each(|(tag, _)| put_section(job, *tag, &mut w));
    w.bytes
}

/// Writes the job record's section with this tag, if the job needs it.
fn put_section(job: &JobRecord, tag: u16, w: &mut ByteWriter) {
    let JobRecord { options, subtasks, .. } = job;
    let has_later = || options.merges.iter().any(|merge| !merge.kind.is_in_first_version());
    let mut put = |body: &dyn Fn(&mut ByteWriter)| section::put(w, tag, body);
    match (tag, &job.domain, &job.limits) {
        (NAME_SECTION, ..) => put(&|w| w.raw(job.name.as_bytes())),
        (KERNEL_SECTION, ..) => put(&|w| StoredFormat::put(&job.kernel, w)),
        (ARGV_SECTION, ..) => put(&|w| put_byte_strings(w, &job.argv)),
        (CWD_SECTION, ..) => put(&|w| w.raw(job.cwd.as_os_str().as_bytes())),
        (ENV_SECTION, ..) => put(&|w| put_byte_strings(w, &options.node.env_for_record(&job.env))),
        (OPTIONS_SECTION, ..) => put(&|w| put_options(w, options)),
        (MERGES_SECTION, ..) => {
            put(&|w| put_merge_targets(w, if has_later() { &[] } else { &options.merges }))
        }
        (OUTPUTS_SECTION, ..) if has_later() => put(&|w| put_merge_targets(w, &options.merges)),
        (DOMAIN_SECTION, Some(domain), _) => put(&|w| StoredFormat::put(domain, w)),
        (DOMAIN_SELECTION_SECTION, Some(domain), _) if !domain.selection.is_empty() => {
            put(&|w| w.raw(domain.selection.as_bytes()));
        }
        (BLOCKS_SECTION, Some(DomainIdentity { blocks: Some(blocks), .. }), _) => put(&|w| blocks.encode(w)),
        (SUBTASKS_SECTION, ..) => put(&|w| put_subtasks(w, subtasks)),
        (LIMITS_SECTION, _, Some(limits)) => put(&|w| StoredFormat::put(limits, w)),
        (MEMORY_SECTION, ..) if memory::needs_memory_section(subtasks) => {
            put(&|w| memory::put_memory_section(w, subtasks))
        }
        (PROGRAMS_SECTION, ..) if !job.programs.is_empty() => {
            put(&|w| ItemsToEnd::<StoredFormat>::put(&job.programs, w))
        }
        (PARAMETERS_SECTION, ..) if !subtasks.parameters().is_empty() => {
            put(&|w| put_byte_strings(w, subtasks.parameters()))
        }
        (BIND_SECTION, ..) => binding::put_bind_section(w, options),
        _ => {
            options.put_section(tag, w);
            options.failure.put_section(tag, w);
        }
    }
}

#[derive(Default)]
struct DecodedSections {
    name: Option<String>,
    kernel: Option<FileIdentity>,
    programs: Vec<FileIdentity>,
    argv: Option<Vec<Vec<u8>>>,
    cwd: Option<PathBuf>,
    env: Option<Vec<Vec<u8>>>,
    options: Option<JobOptions>,
    merges: Option<Vec<MergeTarget>>,
    domain: Option<DomainIdentity>,
    subtasks: Option<JobSubtasks>,
    limits: Option<ProcessLimits>,
    memory: Option<Vec<(u32, u64)>>,
    parameters: Vec<Vec<u8>>,
    bind: Option<CpuBindOption>,
}

fn decode(uuid: JobUuid, payload: &[u8], lists: RecordDecodeDepth) -> Result<JobRecord, DecodeError> {
    let missing = DecodeError::Invalid("set of sections: one is missing");
    let mut parts = DecodedSections::default();
    section::for_each_section(payload, |tag, r| {
        match tag {
            ENV_SECTION | LIMITS_SECTION | BLOCKS_SECTION if lists != RecordDecodeDepth::All => {
                _ = take_rest(r)?
            }
            ARGV_SECTION if !lists.has_arguments() => drop(take_rest(r)?),
            MEMORY_SECTION if lists == RecordDecodeDepth::Costs => drop(take_rest(r)?),
            NAME_SECTION => parts.name = Some(decode_text(take_rest(r)?, "name")?),
            KERNEL_SECTION => parts.kernel = Some(StoredFormat::get(r)?),
            PROGRAMS_SECTION if r.rest().is_empty() => return Err(DecodeError::Truncated),
            PROGRAMS_SECTION => parts.programs = ItemsToEnd::<StoredFormat>::get(r)?,
            ARGV_SECTION => parts.argv = Some(StoredFormat::get(r)?),
            CWD_SECTION => parts.cwd = Some(OsStr::from_bytes(take_rest(r)?).into()),
            ENV_SECTION => parts.env = Some(StoredFormat::get(r)?),
            OPTIONS_SECTION => parts.options = Some(get_options(r)?),
            MERGES_SECTION => parts.merges = Some(get_merge_targets(r, MergeKind::is_in_first_version)?),
            DOMAIN_SECTION => parts.domain = Some(StoredFormat::get(r)?),
            SUBTASKS_SECTION => parts.subtasks = Some(get_subtasks(r, lists)?),
            LIMITS_SECTION => parts.limits = Some(StoredFormat::get(r)?),
            MEMORY_SECTION => parts.memory = Some(memory::get(r)?),
            PARAMETERS_SECTION => {
                parts.parameters = StoredFormat::get(r)?;
                if parts.parameters.is_empty() {
                    return Err(DecodeError::Invalid("list of parameters"));
                }
            }
            BIND_SECTION => parts.bind = Some(binding::get_bind_section(r)?),
            DOMAIN_SELECTION_SECTION => {
                let domain =
                    parts.domain.as_mut().ok_or(DecodeError::Invalid("selection without a domain"))?;
                domain.selection = decode_text(take_rest(r)?, "selection")?;
            }
            BLOCKS_SECTION => {
                let domain = parts.domain.as_mut().ok_or(DecodeError::Invalid("blocks without a domain"))?;
                domain.blocks =
                    Some(DomainBlocks::decode(r, parts.subtasks.as_ref().map_or(0, JobSubtasks::len))?);
            }
            OUTPUTS_SECTION => {
                let outputs = get_merge_targets(r, |_| true)?;
                let no_earlier = parts.merges.as_ref().is_some_and(Vec::is_empty);
                if !no_earlier || outputs.iter().all(|merge| merge.kind.is_in_first_version()) {
                    return Err(DecodeError::Invalid("list of merges"));
                }
                parts.merges = Some(outputs);
            }
            _ => {
                // The sections of single options have higher tags than `OPTIONS`.
                let Some(options) = &mut parts.options else { return Ok(false) };
                return Ok(options.get_section(tag, r)? || options.failure.get_section(tag, r)?);
            }
        }
        Ok(true)
    })?;
    let (mut options, mut subtasks) = (parts.options.ok_or(missing)?, parts.subtasks.ok_or(missing)?);
    if let Some(memory) = &parts.memory {
        subtasks = memory::apply_memory_section(&subtasks, memory)?;
    }
    binding::apply_bind_section(&mut options, parts.bind)?;
    if options.ranks_min.is_some_and(|min| min > options.ranks) {
        return Err(DecodeError::Invalid("fewest ranks"));
    }
    if options.array.as_ref().is_some_and(|array| array.count() != subtasks.len()) {
        return Err(DecodeError::Invalid("number of an array's tasks"));
    }
    if lists != RecordDecodeDepth::All {
        (parts.argv, parts.env) = (parts.argv.or(Some(Vec::new())), Some(Vec::new()));
    }
    let mut env = parts.env.ok_or(missing)?;
    (options.merges, options.node) = (parts.merges.ok_or(missing)?, NodeOptions::extract_from_env(&mut env));
    Ok(JobRecord {
        uuid,
        name: parts.name.ok_or(missing)?,
        kernel: parts.kernel.ok_or(missing)?,
        programs: parts.programs,
        argv: parts.argv.ok_or(missing)?,
        cwd: parts.cwd.ok_or(missing)?,
        env,
        limits: parts.limits,
        options,
        domain: parts.domain,
        subtasks: subtasks.with_parameters(parts.parameters),
    })
}

fn put_options(w: &mut ByteWriter, options: &JobOptions) {
    w.u32(options.ranks);
    w.u32(options.cores);
    w.u32(options.failure.restarts);
    w.u8(binding::bind_to_options_byte(options.bind.as_ref()));
    w.u8(u8::from(options.failure.keep_going));
    w.u8(u8::from(options.oversubscribe));
    w.u8(u8::from(options.label));
    w.u8(u8::from(options.keep));
    w.u8(u8::from(options.time_limit_ms.is_some()));
    w.u64(options.time_limit_ms.unwrap_or(0));
    w.u64(options.grace_ms);
}

fn get_options(r: &mut ByteReader<'_>) -> Result<JobOptions, DecodeError> {
    let (ranks, cores, restarts) = (r.u32()?, r.u32()?, r.u32()?);
    let bind = binding::bind_from_options_byte(r.u8()?)?;
    let (keep_going, oversubscribe) = (r.bool()?, r.bool()?);
    let (label, keep) = (r.bool()?, r.bool()?);
    let time_limit_ms = match (r.bool()?, r.u64()?) {
        (false, 0) => None,
        (true, ms) => Some(ms),
        (false, _) => return Err(DecodeError::Invalid("time limit")),
    };
    if ranks == 0 || cores == 0 {
        return Err(DecodeError::Invalid("number of ranks or cores"));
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

fn put_merge_targets(w: &mut ByteWriter, merges: &[MergeTarget]) {
    w.u32(merges.len() as u32);
    for merge in merges {
        StoredFormat::put(&merge.kind, w);
        StoredFormat::put(&merge.path, w);
        StoredFormat::put(&merge.fill, w);
        if merge.kind == MergeKind::GridNetCdf {
            w.bytes(merge.variable.as_deref().unwrap_or_default().as_bytes());
        }
    }
}

fn get_merge_targets(
    r: &mut ByteReader<'_>,
    may_be: impl Fn(MergeKind) -> bool,
) -> Result<Vec<MergeTarget>, DecodeError> {
    (0..r.count(6)?)
        .map(|_| {
            let (kind, path, fill) = StoredFormat::get(r)?;
            if !may_be(kind) {
                return Err(DecodeError::Unknown("kind of merge"));
            }
            let variable = match kind {
                MergeKind::GridNetCdf => {
                    Some(decode_text(r.bytes()?, "variable")?).filter(|name| !name.is_empty())
                }
                _ => None,
            };
            Ok(MergeTarget { kind, path, fill, variable })
        })
        .collect()
}

fn put_subtasks(w: &mut ByteWriter, subtasks: &JobSubtasks) {
    w.u32(subtasks.len());
    w.u32(subtasks.runs().len() as u32);
    for run in subtasks.runs() {
        let Subtask { name, cells, cores, block, args, mem_bytes: _ } = &run.subtask;
        w.u32(run.count);
        w.u64(*cells);
        w.u32(*cores);
        let has = |there: bool, bit| if there { bit } else { 0 };
        w.u8(has(name.is_some(), HAS_NAME_FLAG)
            | has(block.is_some(), HAS_BLOCK_FLAG)
            | has(!args.is_empty(), HAS_ARGS_FLAG));
        if let Some(name) = name {
            w.bytes(name.as_bytes());
        }
        if let Some(block) = block {
            StoredFormat::put(block, w);
        }
        if !args.is_empty() {
            w.u32(args.iter().count() as u32);
            args.iter().for_each(|arg| w.bytes(arg));
        }
    }
}

fn get_subtasks(r: &mut ByteReader<'_>, lists: RecordDecodeDepth) -> Result<JobSubtasks, DecodeError> {
    const RUN_BYTES_MIN: usize = 17;
    let total = r.u32()?;
    let mut subtasks = JobSubtasks::new();
    for _ in 0..r.count(RUN_BYTES_MIN)? {
        let (count, cells, cores, has) = (r.u32()?, r.u64()?, r.u32()?, r.u8()?);
        if count == 0 || cores == 0 || has & !(HAS_NAME_FLAG | HAS_BLOCK_FLAG | HAS_ARGS_FLAG) != 0 {
            return Err(DecodeError::Invalid("subtask"));
        }
        if !lists.has_arguments() {
            skip_optional_fields(r, has)?;
            if !subtasks.push(count, Subtask::unnamed(cells, cores)) {
                return Err(DecodeError::Invalid("number of subtasks"));
            }
            continue;
        }
        let name =
            if has & HAS_NAME_FLAG != 0 { Some(decode_text(r.bytes()?, "name")?.into()) } else { None };
        let block = if has & HAS_BLOCK_FLAG != 0 { Some(StoredFormat::get(r)?) } else { None };
        let args = if has & HAS_ARGS_FLAG != 0 { get_args(r)? } else { SubtaskArgs::default() };
        if has & HAS_ARGS_FLAG != 0 && args.is_empty() {
            return Err(DecodeError::Invalid("list of arguments"));
        }
        if !subtasks.push(count, Subtask { name, cells, cores, mem_bytes: 0, block, args }) {
            return Err(DecodeError::Invalid("number of subtasks"));
        }
    }
    if subtasks.len() != total {
        return Err(DecodeError::Invalid("number of subtasks"));
    }
    Ok(subtasks)
}

/// Skips a subtask's optional fields.
fn skip_optional_fields(r: &mut ByteReader<'_>, has: u8) -> Result<(), DecodeError> {
    if has & HAS_NAME_FLAG != 0 {
        r.bytes()?;
    }
    if has & HAS_BLOCK_FLAG != 0 {
        let _: GridBlock = StoredFormat::get(r)?;
    }
    if has & HAS_ARGS_FLAG != 0 {
        for _ in 0..r.count(4)? {
            r.bytes()?;
        }
    }
    Ok(())
}

fn put_byte_strings(w: &mut ByteWriter, list: &[impl AsRef<[u8]>]) {
    w.u32(list.len() as u32);
    list.iter().for_each(|item| w.bytes(item.as_ref()));
}

fn get_args(r: &mut ByteReader<'_>) -> Result<SubtaskArgs, DecodeError> {
    (0..r.count(4)?).map(|_| r.bytes()).collect()
}

fn take_rest<'a>(r: &mut ByteReader<'a>) -> Result<&'a [u8], DecodeError> {
    r.raw(r.rest().len())
}

fn decode_text(bytes: &[u8], what: &'static str) -> Result<String, DecodeError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::Invalid(what))
}
