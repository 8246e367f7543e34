//! dcacct: see dcacct(1).

use dc_client::tools::{acct, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    run("dcacct", acct::run)
}
