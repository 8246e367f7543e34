//! CPU binding in the job record. The bindings of the first release are a byte among the
//! options; later ones have a section, which is written only if it is needed.

use super::{JobOptions, section};
use crate::codec::{ByteReader, ByteWriter, DecodeError};
use crate::{CpuBind, CpuBindOption, CpuSet};

pub(super) const BIND_SECTION: u16 = 0x31;

const BIND_CODE_CORE: u8 = 1;
const BIND_CODE_NUMA: u8 = 2;
const BIND_CODE_NONE: u8 = 3;
const BIND_CODE_SOCKET: u8 = 4;
const BIND_CODE_THREAD: u8 = 5;
const BIND_CODE_FIXED: u8 = 6;

/// Encodes a binding as the byte in the options section; 0 if none was requested or it needs its own section.
pub(super) fn bind_to_options_byte(bind: Option<&CpuBind>) -> u8 {
    match bind {
        Some(CpuBind::Core) => BIND_CODE_CORE,
        Some(CpuBind::Numa) => BIND_CODE_NUMA,
        Some(CpuBind::None) => BIND_CODE_NONE,
        None | Some(CpuBind::Socket | CpuBind::Thread | CpuBind::Fixed(_)) => 0,
    }
}

pub(super) fn bind_from_options_byte(word: u8) -> Result<Option<CpuBind>, DecodeError> {
    Ok(match word {
        0 => None,
        BIND_CODE_CORE => Some(CpuBind::Core),
        BIND_CODE_NUMA => Some(CpuBind::Numa),
        BIND_CODE_NONE => Some(CpuBind::None),
        _ => return Err(DecodeError::Unknown("binding")),
    })
}

/// Writes the job record's section for the CPU binding, if one is needed.
pub(super) fn put_bind_section(w: &mut ByteWriter, options: &JobOptions) {
    let word = match &options.bind {
        Some(CpuBind::Socket) => BIND_CODE_SOCKET,
        Some(CpuBind::Thread) => BIND_CODE_THREAD,
        Some(CpuBind::Fixed(_)) => BIND_CODE_FIXED,
        Some(CpuBind::Core | CpuBind::Numa | CpuBind::None) | None => 0,
    };
    if word != 0 || options.bind_verbose {
        section::put(w, BIND_SECTION, |w| {
            w.u8(word);
            w.u8(u8::from(options.bind_verbose));
            if let Some(CpuBind::Fixed(entries)) = &options.bind {
                w.u32(entries.len() as u32);
                for cpus in entries {
                    cpus.encode(w);
                }
            }
        });
    }
}

/// Reads the job record's section for the CPU binding. `Core` means that the byte in the options section applies.
pub(super) fn get_bind_section(r: &mut ByteReader<'_>) -> Result<CpuBindOption, DecodeError> {
    let (word, verbose) = (r.u8()?, r.bool()?);
    let bind = match word {
        0 if verbose => CpuBind::Core,
        BIND_CODE_SOCKET => CpuBind::Socket,
        BIND_CODE_THREAD => CpuBind::Thread,
        BIND_CODE_FIXED => CpuBind::Fixed(get_fixed_cpu_sets(r)?),
        _ => return Err(DecodeError::Unknown("binding")),
    };
    Ok(CpuBindOption { bind, verbose })
}

fn get_fixed_cpu_sets(r: &mut ByteReader<'_>) -> Result<Vec<CpuSet>, DecodeError> {
    const ENTRY_BYTES_MIN: usize = 12;
    let wrong = DecodeError::Invalid("set of CPUs");
    let count = r.count(ENTRY_BYTES_MIN)?;
    let entries: Vec<CpuSet> = (0..count)
        .map(|_| {
            let words: Vec<u64> = (0..r.count(8)?).map(|_| r.u64()).collect::<Result<_, _>>()?;
            let is_canonical = words.last().is_some_and(|word| *word != 0);
            is_canonical.then(|| CpuSet::from_words(words)).ok_or(wrong)
        })
        .collect::<Result<_, _>>()?;
    if entries.is_empty() { Err(wrong) } else { Ok(entries) }
}

/// Sets a job's CPU binding by combining the byte from the options section with the binding's own section.
pub(super) fn apply_bind_section(
    options: &mut JobOptions,
    section: Option<CpuBindOption>,
) -> Result<(), DecodeError> {
    let Some(CpuBindOption { bind, verbose }) = section else { return Ok(()) };
    options.bind_verbose = verbose;
    match (&options.bind, bind) {
        (_, CpuBind::Core) => {}
        (None, bind) => options.bind = Some(bind),
        (Some(_), _) => return Err(DecodeError::Invalid("binding: it is said twice")),
    }
    Ok(())
}
