//! `dcsched init`: a new state directory, with the scheduler's key and the peers file.

use super::state_paths::{StatePaths, load_config};
use super::{CliError, print_notice};
use dc_model::exit;
use dc_model::syntax::hostlist;
use dc_net::{ClusterId, PeerName, SingleUserKeyPaths};
use dc_sys::files::{OpenDir, escaped};
use dcsched_store::{ClusterUuid, StoreError};
use std::io::Write;
use std::path::{Path, PathBuf};

/// Maximum number of nodes for `--nodes`.
const NODES_MAX: usize = 4096;

#[derive(clap::Args, Debug)]
pub struct InitArgs {
    /// Make a cluster of one user: keys of these nodes (such as n[1-4]) and of a client too, all below DIR
    #[arg(long, value_name = "LIST")]
    nodes: Option<String>,
    /// The scheduler's name in the peers file
    #[arg(long, value_name = "NAME", default_value = "scheduler")]
    name: String,
    /// The directory to make; one that is there must be empty [default: as dc.toml says]
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Runs `dcsched init`: creates the state directory, and prints its cluster id and the next steps.
pub fn run(args: &InitArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let name = PeerName::parse(&args.name).map_err(|error| CliError::message(format!("--name: {error}")))?;
    let nodes = args.nodes.as_deref().map(parse_node_names).transpose()?;
    let place = match &args.dir {
        Some(dir) => StatePaths::in_dir(dir),
        None => StatePaths::from_config(&load_config(None)?),
    };
    dc_net::switch_to_owner_of(&place.state)?;
    if let Some(above) = place.state.parent() {
        dc_net::make_dirs(above)?;
    }
    let cluster = create_store(&place)?;
    let (fingerprint, _) =
        dc_net::create_cluster_files(ClusterId(cluster.0), &name, &place.key, &place.peers)?;
    writeln!(out, "{}: cluster {cluster}", escaped(&place.state))?;
    writeln!(out, "the scheduler's key: {fingerprint}")?;
    match nodes {
        None => print_next_steps(&place, args.dir.is_some(), out)?,
        Some(nodes) => {
            let client = PeerName::parse(&current_user())
                .or_else(|_| PeerName::parse("client"))
                .map_err(|e| CliError::message(e.to_string()))?;
            let keys =
                SingleUserKeyPaths::create_keys(&place.state, ClusterId(cluster.0), &name, &nodes, &client)?;
            print_single_user_config(&keys, &place, out)?;
        }
    }
    Ok(exit::OK)
}

/// Creates the store in the state directory, or reuses one that an interrupted `dcsched init` left without a key or a
/// peers file.
fn create_store(place: &StatePaths) -> Result<ClusterUuid, CliError> {
    match dcsched_store::init(&place.state) {
        Err(StoreError::AlreadyInitialized { .. }) if !place.key.exists() || !place.peers.exists() => {
            print_notice(&format!(
                "{} already exists: creating its key and peers file",
                escaped(&place.state)
            ));
            Ok(dcsched_store::read_cluster_id(&OpenDir::open(&place.state)?)?)
        }
        other => Ok(other?),
    }
}

fn parse_node_names(list: &str) -> Result<Vec<PeerName>, CliError> {
    let wrong = |why: String| CliError::message(format!("--nodes {}: {why}", escaped(list)));
    let names = hostlist::parse(list, NODES_MAX).map_err(|error| wrong(error.to_string()))?;
    let names = names
        .iter()
        .map(|name| PeerName::parse(name).map_err(|error| wrong(format!("{} is {error}", escaped(name)))));
    names.collect()
}

fn current_user() -> String {
    match nix::unistd::User::from_uid(nix::unistd::geteuid()) {
        Ok(Some(user)) => user.name,
        _ => String::new(),
    }
}

/// Prints how to add nodes with join tokens.
fn print_next_steps(place: &StatePaths, is_named: bool, out: &mut dyn Write) -> std::io::Result<()> {
    let state = if is_named { format!(" --state {}", shell_quote(&place.state)) } else { String::new() };
    writeln!(out, "next, here:       dcsched token{state}")?;
    writeln!(out, "next, on a node:  echo TOKEN | dcd join - --scheduler HOST:PORT")?;
    writeln!(out, "or, by hand:      dcd keygen, then here: dcsched trust{state} node NAME FINGERPRINT")
}

/// Prints the dc.toml settings that point to the generated keys.
fn print_single_user_config(
    keys: &SingleUserKeyPaths,
    place: &StatePaths,
    out: &mut dyn Write,
) -> std::io::Result<()> {
    let written = |path: &Path| format!("{:?}", path.to_string_lossy());
    let state = std::path::absolute(&place.state).unwrap_or_else(|_| place.state.clone());
    let peers = std::path::absolute(&keys.peers).unwrap_or_else(|_| keys.peers.clone());
    writeln!(out, "keys of {} nodes and a client are made; in dc.toml:", keys.nodes.len())?;
    writeln!(out, "\n[scheduler]\nstate = {}", written(&state))?;
    for (table, key) in [("node", state.join("nodes/%n/key")), ("client", state.join("client/key"))] {
        writeln!(out, "\n[{table}]\nkey = {}\npeers = {}", written(&key), written(&peers))?;
    }
    Ok(())
}

fn shell_quote(path: &Path) -> String {
    let text = path.to_string_lossy();
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '-' | '_');
    if text.chars().all(plain) { text.into_owned() } else { format!("'{}'", text.replace('\'', "'\\''")) }
}
