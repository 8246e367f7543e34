//! Lets a client command's executable run dcrun under the command's name: the code of all client commands is in dcrun.
//! `make install` makes links instead; `cargo build` and `cargo install` cannot.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// `dc_model::exit::DC_ERROR`, without linking that crate.
const DC_ERROR: u8 = 125;

pub fn exec_dcrun(name: &str) -> ExitCode {
    // Without /proc, dcrun is looked up as this program was.
    let own =
        std::env::current_exe().unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into());
    let dcrun = own.with_file_name("dcrun");
    let error = Command::new(&dcrun).arg0(name).args(std::env::args_os().skip(1)).exec();
    let _ =
        writeln!(std::io::stderr(), "{name}: cannot execute {dcrun:?}: {error}; install dcrun beside {name}");
    ExitCode::from(DC_ERROR)
}
