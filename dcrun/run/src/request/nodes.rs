//! Options about nodes and the scheduler: `-N`, `--ntasks-per-node`, `-w`, `-x`, `--exclusive`, `-d`, `--sched`,
//! `--local`, `--detach`, `--attach`, `--bcast`. Whether there is a cluster at all is found out later.

use super::{COUNT_MAX, NewJobRequest, RequestError, parse_digits};
use crate::cli::DcrunArgs;
use crate::hostfile::ParsedHostfile;
use dc_model::cluster::{NODE_NAME_BYTES_MAX, NodeRequest, Waits};
use dc_model::syntax::hostlist;
use std::path::PathBuf;

/// Limit on the names that a host list may expand to.
const HOST_LIST_NAMES_MAX: usize = 1 << 16;

/// The host file, remote shell and minimum number of hosts that the command line asks for.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct HostfileRequest {
    pub file: PathBuf,
    /// The hosts, if they have been read already.
    pub listed: Option<ParsedHostfile>,
    /// The remote shell given with `--agent`, which overrides `DC_AGENT`.
    pub agent: Option<String>,
    /// The minimum number of hosts that must start; 0 means all.
    pub hosts_min: u32,
}

/// Which scheduler places the ranks.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) enum SchedulerChoice {
    /// The scheduler that `DC_SCHED` or dc.toml names, or else that of the enclosing allocation.
    #[default]
    Auto,
    /// Like [`SchedulerChoice::Auto`], for a job that may outlive this dcrun.
    Persistent,
    /// dcrun itself, on this machine.
    Local,
    /// The scheduler at this address.
    Address(String),
    /// A private scheduler that dcrun starts for these hosts.
    Hostfile(HostfileRequest),
}

/// Options for a cluster, which would mean something else, or nothing, on one machine.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ClusterOptions {
    pub node_request: NodeRequest,
    /// Dependencies on other jobs.
    pub dependencies: Waits,
    /// dcrun exits once the job is accepted.
    pub detach: bool,
    /// Files that nodes get copies of.
    pub bcast: Vec<PathBuf>,
    /// The name of a given option that only a site's permanent scheduler supports, such as `--constraint`.
    pub site_option: Option<&'static str>,
}

pub(crate) fn parse_scheduler_choice(cli: &DcrunArgs) -> Result<SchedulerChoice, RequestError> {
    Ok(match (&cli.sched, &cli.hosts.hostfile) {
        _ if cli.local => SchedulerChoice::Local,
        (Some(address), _) => SchedulerChoice::Address(address.clone()),
        (None, Some(file)) => {
            let (hosts_min, _) = parse_nodes_option(cli)?;
            SchedulerChoice::Hostfile(HostfileRequest {
                file: file.clone(),
                listed: cli.hosts.listed.clone(),
                agent: cli.hosts.agent.clone(),
                hosts_min,
            })
        }
        _ if cli.detach || cli.attach.is_some() || cli.dependency.is_some() || cli.wants_scheduler => {
            SchedulerChoice::Persistent
        }
        _ => SchedulerChoice::Auto,
    })
}

/// The least and the most nodes of `-N`; zeros without it.
fn parse_nodes_option(cli: &DcrunArgs) -> Result<(u32, u32), RequestError> {
    match &cli.nodes {
        Some(range) => parse_node_range(range),
        None => Ok((0, 0)),
    }
}

pub(super) fn nodes(cli: &DcrunArgs) -> Result<ClusterOptions, RequestError> {
    let (nodes_min, nodes_max) = parse_nodes_option(cli)?;
    let per_node = super::parse_count(
        "--ntasks-per-node",
        cli.ntasks_per_node.as_deref(),
        RequestError::InvalidCount { option: "--ntasks-per-node", given: "0".to_owned(), max: COUNT_MAX },
    )?;
    let hosts = |option, given: &Option<String>| match given {
        Some(list) => parse_host_list(option, list),
        None => Ok(Vec::new()),
    };
    let only = hosts("-w", &cli.nodelist)?;
    let except = hosts("-x", &cli.exclude)?;
    let dependencies = match &cli.dependency {
        Some(list) => parse_dependencies(list)?,
        None => Waits::default(),
    };
    Ok(ClusterOptions {
        node_request: NodeRequest {
            nodes_min,
            nodes_max,
            ranks_per_node: per_node.unwrap_or(0),
            only,
            except,
            exclusive: cli.exclusive,
        },
        dependencies,
        detach: cli.detach,
        bcast: cli.bcast.clone(),
        site_option: [
            ("--constraint", &cli.constraint),
            ("--reservation", &cli.reservation),
            ("--licenses", &cli.licenses),
        ]
        .into_iter()
        .find_map(|(option, given)| given.as_ref().map(|_| option)),
    })
}

fn parse_dependencies(given: &str) -> Result<Waits, RequestError> {
    let wrong = |why: String| RequestError::Hosts { option: "-d", given: given.to_owned(), why };
    Waits::parse(given).map_err(|error| wrong(error.to_string()))
}

fn parse_node_range(given: &str) -> Result<(u32, u32), RequestError> {
    parse_min_max(given).ok_or_else(|| RequestError::Nodes { given: given.to_owned() })
}

/// Parses a number, or a range such as 2-4.
pub(super) fn parse_min_max(given: &str) -> Option<(u32, u32)> {
    let number =
        |text: &str| parse_digits(text).filter(|n| (1..=u64::from(COUNT_MAX)).contains(n)).map(|n| n as u32);
    let (min, max) = given.split_once('-').unwrap_or((given, given));
    let min = number(min)?;
    let max = number(max)?;
    if min <= max { Some((min, max)) } else { None }
}

fn parse_host_list(option: &'static str, given: &str) -> Result<Vec<String>, RequestError> {
    if option == "-x" && given.contains('=') {
        return Err(RequestError::ExportForExclude { given: given.to_owned() });
    }
    let wrong = |why: String| RequestError::Hosts { option, given: given.to_owned(), why };
    let mut names = hostlist::parse(given, HOST_LIST_NAMES_MAX).map_err(|error| wrong(error.to_string()))?;
    if let Some(long) = names.iter().find(|name| name.len() > NODE_NAME_BYTES_MAX) {
        return Err(wrong(format!(
            "a node's name has at most {NODE_NAME_BYTES_MAX} bytes, not {}",
            long.len()
        )));
    }
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

/// Applies options about nodes to this one machine: refuses those that would mislead users of srun, and
/// follows the others as far as possible.
pub(crate) fn adapt_to_single_machine(job: &mut NewJobRequest, host: &str) -> Result<(), RequestError> {
    let ClusterOptions { node_request, dependencies, detach, bcast: _, site_option } = &job.nodes;
    let cluster_option = if *detach {
        Some("--detach")
    } else if !dependencies.is_empty() {
        Some("-d")
    } else {
        *site_option
    };
    if let Some(option) = cluster_option {
        return Err(RequestError::NeedsScheduler { option });
    }
    if node_request.nodes_min > 1 {
        return Err(RequestError::OneNode { min: node_request.nodes_min });
    }
    let short = |name: &str| name.split('.').next().unwrap_or_default().to_owned();
    let names_it =
        |list: &[String]| list.iter().any(|name| name == "localhost" || name == host || *name == short(host));
    let wrong = |option| RequestError::NotThisHost { option, host: host.to_owned() };
    if !node_request.only.is_empty() && !names_it(&node_request.only) {
        return Err(wrong("-w"));
    }
    if names_it(&node_request.except) {
        return Err(wrong("-x"));
    }
    if node_request.ranks_per_node > 0 {
        let per_node = node_request.ranks_per_node;
        let ranks = *job.ranks.get_or_insert(per_node);
        if ranks > per_node {
            return Err(RequestError::TooManyRanksForNode { per_node, ranks });
        }
    }
    // A worker never ends, so one that waited for a core would never start. A cluster may have more cores later.
    job.options.oversubscribe |= job.options.items.is_some() && job.ranks.is_some();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn parse_line(line: &str) -> Result<ClusterOptions, RequestError> {
        nodes(&DcrunArgs::try_parse_from(line.split_whitespace()).unwrap())
    }

    #[test]
    fn node_count_accepts_number_or_range() {
        let range = |line: &str| {
            parse_line(line).map(|nodes| (nodes.node_request.nodes_min, nodes.node_request.nodes_max)).ok()
        };
        assert_eq!(range("dcrun k"), Some((0, 0)));
        assert_eq!(range("dcrun -N 2 k"), Some((2, 2)));
        assert_eq!(range("dcrun -N2-4 k"), Some((2, 4)));
        for bad in ["0", "2-1", "-", "1-", "x", "1-2-3", "99999999999"] {
            assert_eq!(range(&format!("dcrun -N={bad} k")), None, "{bad}");
        }
        assert_eq!(parse_line("dcrun --ppn 3 k").unwrap().node_request.ranks_per_node, 3);
        assert!(parse_line("dcrun --ntasks-per-node 0 k").is_err());
    }

    #[test]
    fn host_lists_are_expanded_and_validated() {
        let request = parse_line("dcrun -w n[3-1] k");
        assert!(matches!(request, Err(RequestError::Hosts { option: "-w", .. })), "{request:?}");
        let request = parse_line("dcrun -w n[2,1],n1 -x a k").unwrap().node_request;
        assert_eq!((request.only, request.except), (vec!["n1".into(), "n2".into()], vec!["a".into()]));
        let says = parse_line("dcrun -x A=b k").unwrap_err().to_string();
        assert!(says.contains("environment"), "{says}");
        assert!(parse_line("dcrun -w n[1-99999999] k").is_err(), "bounded");
    }
}
