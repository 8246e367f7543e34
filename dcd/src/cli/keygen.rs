//! `dcd keygen`: creates the key of this node, or of another cluster member on this host.

use super::member::MemberArgs;
use super::{CliError, print_message};
use dc_model::exit;
use dc_net::{KeyPair, read_or_create_key};
use dc_sys::files::escaped;
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct DcdKeygenArgs {
    #[command(flatten)]
    member: MemberArgs,
    /// The file [default: as dc.toml says]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
}

/// Creates the key, or reads the existing one, and prints only its fingerprint.
pub fn run(args: &DcdKeygenArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let (path, member) = match &args.key {
        Some(path) => (path.clone(), None),
        None => {
            let member = args.member.resolve_member()?;
            (member.key.clone(), Some(member))
        }
    };
    let exists = path.exists();
    let key = if exists { KeyPair::read(&path)? } else { read_or_create_key(&path)? }.fingerprint();
    writeln!(out, "{key}")?;
    out.flush()?;
    let what = if exists { "is there already, and is left as it is" } else { "is made" };
    print_message(&format!("the key {} {what}", escaped(&path)));
    let trust_command =
        member.map_or_else(|| format!("dcsched trust node NAME {key}"), |member| member.trust_command(key));
    print_message(&format!("on the scheduler's host: {trust_command}"));
    Ok(exit::OK)
}
