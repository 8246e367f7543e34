//! The starter's program; see [`dc_starter::main`].

use std::process::ExitCode;

fn main() -> ExitCode {
    dc_starter::main()
}
