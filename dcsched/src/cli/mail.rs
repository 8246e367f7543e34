//! `dcsched mail`: mail(1) for the commands of alarms and `--notify`, which cannot gain privileges.

use super::CliError;
use dc_model::exit;
use dcsched::smtp::{self, MailMessage};
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct MailArgs {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The mail's subject
    #[arg(
        short,
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true,
        allow_hyphen_values = true
    )]
    subject: String,
    /// Addresses, or names of users
    #[arg(value_name = "ADDRESS", required = true, value_delimiter = ',')]
    to: Vec<String>,
}

pub fn run(args: &MailArgs) -> Result<u8, CliError> {
    let config = super::state_paths::load_config(args.config.as_deref())?;
    let server = config.scheduler.mail_server.ok_or_else(|| {
        CliError::message(
            "no mail is sent: set mail_server in [scheduler] of dc.toml, such as \"localhost:25\"",
        )
    })?;
    let body = dc_sys::files::read_at_most(std::io::stdin(), dc_sys::files::INPUT_BYTES_MAX)
        .map_err(|error| CliError::message(format!("cannot read standard input: {error}")))?;
    smtp::send(&server, MailMessage { to: args.to.clone(), subject: args.subject.clone(), body })
        .map_err(CliError::message)?;
    Ok(exit::OK)
}
