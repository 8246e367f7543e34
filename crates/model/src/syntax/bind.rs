//! CPU binding of ranks and its command-line syntax: Slurm's keywords, and a few from other launchers.

use crate::CpuSet;
use crate::node::cpuset::CPUS_MAX;

/// Maximum number of entries in a CPU map or mask list, including repetitions.
pub const BIND_ENTRIES_MAX: usize = 1 << 16;
/// Memory limit for the CPU sets of a `map_cpu` or `mask_cpu` list, in 64-bit words, because a short text can expand to
/// a lot. Enough for one entry for each of 8,192 CPUs.
const CPU_SET_WORDS_MAX: usize = 1 << 20;

/// The CPUs that a rank is bound to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum CpuBind {
    /// The rank's cores, with all their allowed hardware threads.
    #[default]
    Core,
    /// All allowed CPUs in the NUMA domains of the rank's cores.
    Numa,
    /// All allowed CPUs in the packages of the rank's cores.
    Socket,
    /// Hardware threads of the rank's own; several ranks may share a core.
    Thread,
    /// No binding; cores are still counted.
    None,
    /// Rank r is bound to entry r, wrapping around if there are more ranks than entries. No entry is empty.
    Fixed(Vec<CpuSet>),
}

/// A parsed binding option.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CpuBindOption {
    pub bind: CpuBind,
    /// Whether each rank's CPUs are printed at its launch.
    pub verbose: bool,
}

const BIND_KEYWORDS: [(&[&str], CpuBind); 5] = [
    (&["core", "cores"], CpuBind::Core),
    (&["numa", "ldom", "ldoms"], CpuBind::Numa),
    (&["socket", "sockets"], CpuBind::Socket),
    (&["thread", "threads", "hwthread"], CpuBind::Thread),
    (&["none", "no"], CpuBind::None),
];

/// Unsupported keywords of other launchers, with the alternative to suggest.
const UNSUPPORTED_KEYWORDS: [(&[&str], &str); 5] = [
    (&["rank", "rank_ldom"], "say core or numa: -m block gives ranks their cores in order"),
    (&["map_ldom", "mask_ldom"], "say numa, with -m block or cyclic, or map_cpu and mask_cpu with the CPUs"),
    (&["board", "boards"], "say socket or numa"),
    (&["l1cache", "l2cache", "l3cache", "slot"], "say core, numa, socket, thread, or mask_cpu with the CPUs"),
    (
        &["help"],
        "the values are core, thread, socket, numa, none, map_cpu:LIST, mask_cpu:LIST, optionally after \
         verbose,",
    ),
];

/// Why a binding option is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CpuBindError {
    #[error(
        "give core, numa, socket, thread, none, map_cpu:LIST or mask_cpu:LIST, optionally after verbose,"
    )]
    UnknownKeyword,
    /// A keyword of another launcher.
    #[error("{0}")]
    Unsupported(&'static str),
    /// An empty list or entry.
    #[error("{word} has an empty entry; wanted {form}")]
    EmptyEntry {
        word: &'static str,
        /// The expected syntax of the list.
        form: &'static str,
    },
    /// An entry that is not a number or not a mask.
    #[error("{}: no entry of {word}; wanted {form}", given.escape_debug())]
    InvalidEntry {
        given: String,
        word: &'static str,
        /// The expected syntax of the list.
        form: &'static str,
    },
    #[error("too many entries: more than {BIND_ENTRIES_MAX}, or together more memory than {} MiB", CPU_SET_WORDS_MAX >> 17)]
    TooManyEntries,
}

const MAP_CPU_SYNTAX: (&str, &str) = ("map_cpu", "CPU numbers such as 0,2,4, 0-3 or 0*4,1*4");
const MASK_CPU_SYNTAX: (&str, &str) = ("mask_cpu", "masks in hexadecimal such as 0x3,0xc or 0x3*2,0xc*2");

pub fn parse(text: &str) -> Result<CpuBindOption, CpuBindError> {
    let mut binding = CpuBindOption::default();
    let mut rest = text;
    // Verbosity keywords precede the binding.
    loop {
        let (word, after) = rest.split_once(',').map_or((rest, None), |(word, after)| (word, Some(after)));
        match word.to_ascii_lowercase().as_str() {
            "v" | "verbose" => binding.verbose = true,
            "q" | "quiet" => binding.verbose = false,
            _ => break,
        }
        match after {
            Some(after) => rest = after,
            None => return Ok(binding),
        }
    }
    binding.bind = match rest.split_once([':', '=']) {
        Some((word, list)) if word.eq_ignore_ascii_case(MAP_CPU_SYNTAX.0) => {
            CpuBind::Fixed(parse_cpu_map(list)?)
        }
        Some((word, list)) if word.eq_ignore_ascii_case(MASK_CPU_SYNTAX.0) => {
            CpuBind::Fixed(parse_cpu_masks(list)?)
        }
        Some((word, _)) => return Err(unknown_keyword_error(word)),
        None => word(rest)?,
    };
    Ok(binding)
}

fn word(given: &str) -> Result<CpuBind, CpuBindError> {
    let is = |words: &&[&str]| words.iter().any(|word| given.eq_ignore_ascii_case(word));
    for (word, form) in [MAP_CPU_SYNTAX, MASK_CPU_SYNTAX] {
        if given.eq_ignore_ascii_case(word) {
            return Err(CpuBindError::EmptyEntry { word, form });
        }
    }
    BIND_KEYWORDS
        .iter()
        .find(|(words, _)| is(words))
        .map_or_else(|| Err(unknown_keyword_error(given)), |(_, bind)| Ok(bind.clone()))
}

fn unknown_keyword_error(given: &str) -> CpuBindError {
    let is = |words: &&[&str]| words.iter().any(|word| given.eq_ignore_ascii_case(word));
    UNSUPPORTED_KEYWORDS
        .iter()
        .find(|(words, _)| is(words))
        .map_or(CpuBindError::UnknownKeyword, |(_, hint)| CpuBindError::Unsupported(hint))
}

/// Parses the list of `map_cpu` or `mask_cpu`, expanding `*N` repetitions one entry at a time so that a huge count
/// stops at the limits.
fn parse_cpu_set_list<I: Iterator<Item = CpuSet>>(
    list: &str,
    (word, form): (&'static str, &'static str),
    read: impl Fn(&str) -> Option<I>,
) -> Result<Vec<CpuSet>, CpuBindError> {
    let mut all = Vec::new();
    let mut words = 0;
    for item in list.split(',') {
        if item.is_empty() {
            return Err(CpuBindError::EmptyEntry { word, form });
        }
        let bad = || CpuBindError::InvalidEntry { given: item.to_owned(), word, form };
        let (entry, times) = match item.split_once('*') {
            Some((entry, times)) => (entry, parse_number(times).filter(|n| *n > 0).ok_or_else(bad)?),
            None => (item, 1),
        };
        for _ in 0..times {
            for set in read(entry).ok_or_else(bad)? {
                words += set.words().len();
                if all.len() == BIND_ENTRIES_MAX || words > CPU_SET_WORDS_MAX {
                    return Err(CpuBindError::TooManyEntries);
                }
                all.push(set);
            }
        }
    }
    Ok(all)
}

fn parse_number(digits: &str) -> Option<u32> {
    let plain = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| digits.parse().ok()).flatten()
}

/// Parses the list of `map_cpu`, in which each number is one rank's CPU. `0-3` is short for `0,1,2,3`, the form in
/// which dc prints CPUs.
fn parse_cpu_map(list: &str) -> Result<Vec<CpuSet>, CpuBindError> {
    let cpu = |text: &str| {
        // As in Slurm, numbers may be hexadecimal.
        let hexadecimal = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
        let cpu = match hexadecimal {
            Some(digits) if digits.bytes().all(|b| b.is_ascii_hexdigit()) => {
                u32::from_str_radix(digits, 16).ok()
            }
            Some(_) => None,
            None => parse_number(text),
        };
        cpu.filter(|cpu| *cpu < CPUS_MAX)
    };
    parse_cpu_set_list(list, MAP_CPU_SYNTAX, |entry| {
        let (low, high) = match entry.split_once('-') {
            Some((low, high)) => (cpu(low)?, cpu(high)?),
            None => (cpu(entry)?, cpu(entry)?),
        };
        (low <= high).then(|| (low..=high).map(|cpu| CpuSet::from_iter([cpu])))
    })
}

/// Parses the list of `mask_cpu`, in which each mask gives one rank's CPUs.
fn parse_cpu_masks(list: &str) -> Result<Vec<CpuSet>, CpuBindError> {
    parse_cpu_set_list(list, MASK_CPU_SYNTAX, |entry| {
        let digits = entry.strip_prefix("0x").or_else(|| entry.strip_prefix("0X")).unwrap_or(entry);
        let set = CpuSet::from_mask(digits)?;
        (!set.is_empty()).then(|| std::iter::once(set))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixed(text: &str) -> Vec<String> {
        match parse(text).unwrap().bind {
            CpuBind::Fixed(entries) => entries.iter().map(ToString::to_string).collect(),
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn slurm_and_dc_keywords_are_parsed() {
        for (text, bind, verbose) in [
            ("core", CpuBind::Core, false),
            ("cores", CpuBind::Core, false),
            ("verbose,cores", CpuBind::Core, true),
            ("v,threads", CpuBind::Thread, true),
            ("quiet,ldoms", CpuBind::Numa, false),
            ("numa", CpuBind::Numa, false),
            ("Sockets", CpuBind::Socket, false),
            ("no", CpuBind::None, false),
            ("verbose", CpuBind::Core, true),
        ] {
            assert_eq!(parse(text), Ok(CpuBindOption { bind, verbose }), "{text}");
        }
    }

    #[test]
    fn cpu_maps_and_masks_are_parsed() {
        assert_eq!(fixed("map_cpu:0,2,4"), ["0", "2", "4"]);
        assert_eq!(fixed("verbose,map_cpu:0*2,0x1f"), ["0", "0", "31"]);
        assert_eq!(fixed("map_cpu:4-6"), ["4", "5", "6"]);
        assert_eq!(fixed("mask_cpu:0x3,c"), ["0,1", "2,3"]);
        assert_eq!(fixed("mask_cpu:0xF*2"), ["0-3", "0-3"]);
        assert_eq!(fixed("mask_cpu:0x1,100000000000000000000000000000000"), ["0", "128"]);
        for bad in [
            "",
            "cor",
            "map_cpu",
            "map_cpu:",
            "map_cpu:1,",
            "map_cpu:x",
            "map_cpu:1*0",
            "map_cpu:1*",
            "map_cpu:-1",
            "map_cpu:65536",
            "map_cpu:3-1",
            "map_cpu:0x",
            "map_cpu:1*99999",
            "mask_cpu:0x0",
            "mask_cpu:0x",
            "mask_cpu:g",
            "mask_cpu:0*3",
            "verbose,",
            "core,verbose",
            "map:1",
        ] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
        let long = format!("mask_cpu:{}", "f".repeat(1 << 20));
        assert!(parse(&long).is_err());
    }

    #[test]
    fn unsupported_keywords_suggest_alternative() {
        let error_message = |text: &str| parse(text).unwrap_err().to_string();
        assert!(error_message("rank").contains("-m block"));
        assert!(error_message("map_ldom:0,1").contains("numa"));
        assert!(error_message("help").contains("map_cpu"));
        assert_eq!(
            error_message("map_cpu:1,a b"),
            "a b: no entry of map_cpu; wanted CPU numbers such as 0,2,4, 0-3 or 0*4,1*4"
        );
    }

    #[test]
    fn expansion_of_short_input_is_bounded() {
        assert_eq!(parse("map_cpu:0-65535"), Err(CpuBindError::TooManyEntries));
        assert_eq!(parse("map_cpu:65535*65536"), Err(CpuBindError::TooManyEntries));
        assert_eq!(
            parse(&format!("mask_cpu:8{}*4096", "0".repeat(16_000))),
            Err(CpuBindError::TooManyEntries)
        );
        assert_eq!(fixed("map_cpu:0-8191").len(), 8192);
    }
}
