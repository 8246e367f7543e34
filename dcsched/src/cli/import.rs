//! `dcsched import`: prints a dc.toml for a Slurm site.

use super::{CliError, print_notice};
use dc_config::{ConfigError, SYSTEM_CONFIG_FILE, SiteConfig, UserDirs};
use dc_model::exit;
use dcsched::import::{SlurmSiteFiles, import_slurm_site};
use std::io::Write;
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug)]
pub struct ImportArgs {
    /// The site's slurm.conf; gres.conf and cgroup.conf are read from its directory
    #[arg(value_name = "FILE")]
    slurm_conf: PathBuf,
    /// Accounts and users, as `sacctmgr dump CLUSTER file=FILE` writes them
    #[arg(long, value_name = "FILE")]
    accounts: Option<PathBuf>,
    /// QOS, as `sacctmgr -P show qos` prints them, if the dump has none
    #[arg(long, value_name = "FILE")]
    qos: Option<PathBuf>,
    /// Reservations, as `scontrol show reservation` prints them
    #[arg(long, value_name = "FILE")]
    reservations: Option<PathBuf>,
}

/// Where dc-exec is installed with this dcsched.
fn dc_exec_path() -> PathBuf {
    let program = std::env::current_exe().unwrap_or_default();
    program.ancestors().nth(2).unwrap_or(Path::new("/usr")).join("libexec/dc/dc-exec")
}

pub fn run(args: &ImportArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let files = SlurmSiteFiles {
        slurm_conf: &args.slurm_conf,
        accounts: args.accounts.as_deref(),
        qos: args.qos.as_deref(),
        reservations: args.reservations.as_deref(),
    };
    let site = import_slurm_site(&files, &dc_exec_path()).map_err(CliError::message)?;
    out.write_all(site.dc_toml.as_bytes())?;
    out.flush()?;
    site.summary.iter().for_each(|line| print_notice(line));
    // Slurm allows more tables, and more characters in names, than dc.toml does.
    match SiteConfig::parse(SYSTEM_CONFIG_FILE.as_ref(), site.dc_toml.as_bytes(), &UserDirs::default()) {
        Ok(_) => Ok(exit::OK),
        Err(ConfigError::Mistakes { mistakes, .. }) => {
            let lines =
                mistakes.iter().map(|it| format!("correct line {} of the output: {}\n", it.line, it.message));
            Err(CliError::message(lines.collect::<String>()))
        }
        Err(error) => Err(error.into()),
    }
}
