//! `dcd hook`: the parent of a prolog or an epilog. dcd starts it, with the hook's variables as its environment.

use dc_model::exit;
use dcd::daemon::{HookCommand, supervise_hook};
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct DcdHookArgs {
    name: String,
    program: PathBuf,
    timeout_ms: u64,
    #[arg(long)]
    uid: Option<u32>,
    #[arg(long)]
    exec: Option<PathBuf>,
}

pub(super) fn run(DcdHookArgs { name, program, timeout_ms, uid, exec }: DcdHookArgs) -> u8 {
    dc_config::log::init_logging();
    let variables =
        std::env::vars_os().map(|(name, value)| format!("{}={}", name.display(), value.display()));
    let hook = HookCommand {
        name,
        program,
        uid,
        exec,
        env: variables.collect(),
        timeout: Duration::from_millis(timeout_ms),
    };
    if supervise_hook(&hook, &mut std::io::stdout()) { exit::OK } else { exit::DC_ERROR }
}
