//! The starter's program; see [`dcd::starter::main`].

use std::process::ExitCode;

fn main() -> ExitCode {
    dcd::starter::main()
}
