//! The program's entry; everything else is in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    dc_exec::program::main()
}
