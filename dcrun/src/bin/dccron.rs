//! dccron: see dccron(1).

use dc_client::tools::{cron, run};
use std::process::ExitCode;

fn main() -> ExitCode {
    run("dccron", cron::run)
}
