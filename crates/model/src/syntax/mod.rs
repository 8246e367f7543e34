//! Parsing and formatting of option values: bindings, host lists, patterns, sizes, times, quoting.

pub mod bind;
pub mod distribution;
pub mod escape;
pub mod hostlist;
pub mod mem_bind;
mod option_error;
pub mod pattern;
pub mod restart_on;
pub mod sacctmgr;
pub mod shell;
pub mod size;
pub mod text;
pub mod timespec;

pub use option_error::OptionError;
