//! `dcctl forget`: removes nodes that are permanently gone.

use super::ctl::tell;
use super::{Failed, Said, SchedArgs, filter};
use dc_model::cluster::FromClient;

#[derive(clap::Args, Debug)]
pub struct Forget {
    /// Such as n[1-4],n9
    #[arg(required = true, value_name = "NODES")]
    nodes: Vec<String>,
}

/// Runs `dcctl forget` and returns its exit status.
pub(super) fn run(sched: &SchedArgs, said: &mut Said<'_>, given: &Forget) -> Result<u8, Failed> {
    let nodes = filter::hosts(&given.nodes)?;
    let answer = sched.dial()?.order(|request| FromClient::Forget { request, nodes });
    tell(said, answer)
}
