//! `dcd keygen`: creates the key of this node, or of another cluster member on this host.

use super::member::MemberArgs;
use super::{Failed, say};
use dc_model::exit;
use dc_net::{KeyPair, key_or_make};
use dc_sys::files::shown;
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    member: MemberArgs,
    /// The file [default: as dc.toml says]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
}

/// Creates the key, or reads the existing one, and prints only its fingerprint.
pub fn run(args: &Args, out: &mut dyn Write) -> Result<u8, Failed> {
    let (path, member) = match &args.key {
        Some(path) => (path.clone(), None),
        None => {
            let member = args.member.member()?;
            (member.key.clone(), Some(member))
        }
    };
    let is_there = path.exists();
    let key = if is_there { KeyPair::read(&path)? } else { key_or_make(&path)? }.fingerprint();
    writeln!(out, "{key}")?;
    out.flush()?;
    let what = if is_there { "is there already, and is left as it is" } else { "is made" };
    say(&format!("the key {} {what}", shown(&path)));
    let by_hand =
        member.map_or_else(|| format!("dcsched trust node NAME {key}"), |member| member.trusted_by(key));
    say(&format!("on the scheduler's host: {by_hand}"));
    Ok(exit::OK)
}
