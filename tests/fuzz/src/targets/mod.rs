//! The targets by name, one file for each kind of decoder.

mod aux_records;
mod claims;
mod cluster;
mod config;
mod data;
mod domain;
mod exec;
mod items;
mod journal;
mod list;
mod netcdf;
mod programs;
mod records;
mod spool_files;
mod wire;
mod words;

/// A decoder, and the properties it must keep.
pub struct FuzzTarget {
    /// The name of the target, its corpus directory, its libFuzzer program and its test.
    pub name: &'static str,
    /// Panics if a property is violated.
    pub run: fn(&[u8]),
    /// Initial inputs, made by dc's own encoders.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// The memory limit's multiple of the input's length.
    pub memory_per_input_byte: usize,
    /// The memory limit's constant part, for tables and read buffers.
    pub memory_base_bytes: usize,
}

/// The constant part of most targets' memory limit.
const DEFAULT_MEMORY_BASE_BYTES: usize = 2 << 20;

pub const FUZZ_TARGETS: &[FuzzTarget] = &[
    FuzzTarget {
        name: "domain",
        run: domain::run,
        seeds: domain::seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "list",
        run: list::run,
        seeds: list::seeds,
        memory_per_input_byte: 256,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "to_starter",
        run: wire::to_starter,
        seeds: wire::golden_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "from_starter",
        run: wire::from_starter,
        seeds: wire::golden_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "output",
        run: wire::output,
        seeds: wire::golden_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "frames",
        run: wire::frames,
        seeds: wire::stream_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "job",
        run: records::job,
        seeds: records::placeholder_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "header",
        run: records::header,
        seeds: records::header_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "journal",
        run: journal::run,
        seeds: journal::seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "journal_damage",
        run: journal::damage,
        seeds: journal::damage_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "checkpoint",
        run: spool_files::checkpoint,
        seeds: spool_files::checkpoints,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "result",
        run: spool_files::result,
        seeds: spool_files::results,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "cost",
        run: records::cost,
        seeds: records::cost_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "words",
        run: words::run,
        seeds: words::seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: 24 << 20,
    },
    FuzzTarget {
        name: "pattern",
        run: words::pattern,
        seeds: words::pattern_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "claim",
        run: claims::claim,
        seeds: claims::claim_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "elf",
        run: programs::elf,
        seeds: programs::elf_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "data",
        run: data::run,
        seeds: data::seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "exec_request",
        run: exec::request,
        seeds: exec::request_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "exec_config",
        run: exec::config,
        seeds: exec::config_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "npy_header",
        run: domain::npy_header,
        seeds: domain::npy_header_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "netcdf_header",
        run: netcdf::header,
        seeds: netcdf::header_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "config",
        run: config::run,
        seeds: config::seeds,
        // Each byte may cause an error with its own message.
        memory_per_input_byte: 512,
        // A list of a few letters may name 65,536 nodes.
        memory_base_bytes: 48 << 20,
    },
    FuzzTarget {
        name: "cluster_messages",
        run: cluster::messages,
        seeds: cluster::golden_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "cluster_state",
        run: cluster::state,
        seeds: cluster::state_seeds,
        // A decoded job is larger than its encoding.
        memory_per_input_byte: 4096,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "item_frames",
        run: items::frames,
        seeds: items::stream_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
    FuzzTarget {
        name: "item_log",
        run: items::log,
        seeds: items::log_seeds,
        memory_per_input_byte: 64,
        memory_base_bytes: DEFAULT_MEMORY_BASE_BYTES,
    },
];

/// Looks up a target by name.
#[must_use]
pub fn target(name: &str) -> Option<&'static FuzzTarget> {
    FUZZ_TARGETS.iter().find(|target| target.name == name)
}
