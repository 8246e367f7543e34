//! Options for a run over several hosts that have no scheduler.

use crate::hostfile::ParsedHostfile;
use clap::Args;
use std::path::PathBuf;

#[derive(Args, Debug, Default)]
pub struct HostOptions {
    /// Run on the hosts of this file, by ssh [also: --machinefile]
    #[arg(
        long,
        alias = "machinefile",
        value_name = "FILE",
        conflicts_with_all = ["sched", "local"],
        help_heading = "Cluster"
    )]
    pub(crate) hostfile: Option<PathBuf>,

    /// The remote shell: CMD HOST COMMAND... [default: DC_AGENT, ssh]
    #[arg(long, value_name = "CMD", requires = "hostfile", help_heading = "Cluster")]
    pub(crate) agent: Option<String>,

    /// The hosts, where dcmpiexec has read them already.
    #[arg(skip)]
    pub listed: Option<ParsedHostfile>,
}
