//! `dcsched token`: creates a single-use join token that expires.

use super::failover::change_keys_via_leader;
use super::state_paths::StatePathArgs;
use super::{CliError, print_notice, trust};
use dc_model::exit;
use dc_model::syntax::timespec;
use dc_net::{KeyPair, PeersFile, TokensFile, UnixSeconds};
use std::io::Write;

#[derive(clap::Args, Debug)]
pub struct TokenArgs {
    #[command(flatten)]
    place: StatePathArgs,
    /// The role that the token grants: node or client
    #[arg(long, value_name = "ROLE", default_value = "node")]
    role: String,
    /// The user that the client acts as, or the only user whose jobs the node may run
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// How long it can be used, such as 30m, 1h or 2d
    #[arg(long = "for", value_name = "TIME", default_value = "1h")]
    lasts: String,
    /// How long the joiner's key is trusted [default: for ever]
    #[arg(long, value_name = "TIME")]
    key_for: Option<String>,
}

/// Creates a join token. Prints only the token to standard output, and its description to standard error.
pub fn run(args: &TokenArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let place = args.place.resolve_as_owner()?;
    let role = trust::parse_peer_role(&args.role)?;
    let owner = args.owner.as_deref().map(trust::parse_peer_name).transpose()?;
    if role == dc_net::PeerRole::Submit {
        let why = "a submit host cannot join by a token: run dcd keygen --submit there, and follow its instructions";
        return Err(CliError::message(why));
    }
    trust::check_key_owner(&place, role, owner.as_ref())?;
    let now = UnixSeconds::now();
    let expires = now.plus_seconds(parse_duration_s("--for", &args.lasts)?);
    let not_after = args.key_for.as_deref().map(|text| parse_duration_s("--key-for", text)).transpose()?;
    let not_after = not_after.map(|seconds| now.plus_seconds(seconds));
    let scheduler = KeyPair::read(&place.key)?.fingerprint();
    let peers = PeersFile::open(&place.peers)?;
    let tokens = TokensFile::open(&place.tokens, &peers)?;
    let token = change_keys_via_leader(&place, || {
        Ok(tokens.issue_token(scheduler, role, owner, expires, not_after, now)?)
    })?;
    out.write_all(token.reveal().as_bytes())?;
    writeln!(out)?;
    out.flush()?;
    let client = if role == dc_net::PeerRole::Client { " --client" } else { "" };
    print_notice(&format!(
        "valid once, until {expires}; keep it secret: whoever uses it first joins the cluster"
    ));
    print_notice(&format!("on the {role}'s host: echo TOKEN | dcd join{client} - --scheduler HOST:PORT"));
    if let Some(access) = place.access
        && !access.is_listening
    {
        print_notice("joining is not possible: dc.toml has no listen in [scheduler]");
    }
    Ok(exit::OK)
}

fn parse_duration_s(option: &str, text: &str) -> Result<u64, CliError> {
    let read = timespec::parse(text).ok().flatten().map(|time| time.ms / 1000).filter(|seconds| *seconds > 0);
    read.ok_or_else(|| {
        CliError::message(format!(
            "{option} {}: wanted a time such as 30m, 1h or 2d",
            dc_sys::files::escaped(text)
        ))
    })
}
