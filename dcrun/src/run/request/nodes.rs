//! Options about nodes and the scheduler: `-N`, `--ntasks-per-node`, `-w`, `-x`, `--exclusive`, `-d`, `--sched`,
//! `--local`, `--detach`, `--attach`, `--bcast`. Whether there is a cluster at all is found out later.

use super::{COUNT_MAX, NewJob, RequestError, digits};
use crate::run::backend::cluster::Hosts;
use crate::run::cli::Cli;
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::{NODE_NAME_BYTES_MAX, NodeWants, Waits};
use dc_model::{JobUuid, hostlist};
use std::path::PathBuf;

/// Limit on the names that a host list may expand to.
const HOSTS_MAX: usize = 1 << 16;

/// Which scheduler places the ranks.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum Sched {
    /// As set by `DC_SCHED` and dc.toml, else that of an allocation.
    #[default]
    AsFound,
    /// Like [`SchedulerChoice::Auto`], for a job that may outlive this dcrun.
    Lasting,
    /// dcrun itself, on this machine.
    Local,
    /// The scheduler at this address.
    At(String),
    /// A private scheduler that dcrun starts for these hosts.
    On(Hosts),
}

/// Options for a cluster, which would mean something else, or nothing, on one machine.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Nodes {
    pub wants: NodeWants,
    /// Dependencies on other jobs.
    pub waits: Waits,
    /// dcrun exits once the job is accepted.
    pub detach: bool,
    /// Files that nodes get copies of.
    pub bcast: Vec<PathBuf>,
    /// An option that only a site's scheduler can obey.
    pub site_option: Option<&'static str>,
}

pub(super) fn sched(cli: &Cli) -> Result<Sched, RequestError> {
    Ok(match (&cli.sched, &cli.hosts.hostfile) {
        _ if cli.local => Sched::Local,
        (Some(address), _) => Sched::At(address.clone()),
        (None, Some(file)) => {
            let (min, _) = cli.nodes.as_deref().map_or(Ok((0, 0)), range)?;
            Sched::On(Hosts { file: file.clone(), agent: cli.hosts.agent.clone(), min })
        }
        _ if cli.detach || cli.attach.is_some() => Sched::Lasting,
        _ => Sched::AsFound,
    })
}

pub(super) fn nodes(cli: &Cli) -> Result<Nodes, RequestError> {
    let (nodes_min, nodes_max) = cli.nodes.as_deref().map_or(Ok((0, 0)), range)?;
    let per_node = super::count(
        "--ntasks-per-node",
        cli.ntasks_per_node.as_deref(),
        RequestError::NotCount { option: "--ntasks-per-node", given: "0".to_owned(), max: COUNT_MAX },
    )?;
    Ok(Nodes {
        wants: NodeWants {
            nodes_min,
            nodes_max,
            ranks_per_node: per_node.unwrap_or(0),
            only: cli.nodelist.as_deref().map_or(Ok(Vec::new()), |list| hosts("-w", list))?,
            except: cli.exclude.as_deref().map_or(Ok(Vec::new()), |list| hosts("-x", list))?,
            exclusive: cli.exclusive,
        },
        waits: cli.dependency.as_deref().map_or(Ok(Waits::default()), waits)?,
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

fn waits(given: &str) -> Result<Waits, RequestError> {
    let wrong = |why: String| RequestError::Hosts { option: "-d", given: given.to_owned(), why };
    Waits::parse(given).map_err(|error| wrong(error.to_string()))
}

fn range(given: &str) -> Result<(u32, u32), RequestError> {
    least_and_most(given).ok_or_else(|| RequestError::Nodes { given: given.to_owned() })
}

/// Parses a number, or a range such as 2-4.
pub(super) fn least_and_most(given: &str) -> Option<(u32, u32)> {
    let number =
        |text: &str| digits(text).filter(|n| (1..=u64::from(COUNT_MAX)).contains(n)).map(|n| n as u32);
    let (min, max) = given.split_once('-').unwrap_or((given, given));
    let (min, max) = (number(min)?, number(max)?);
    (min <= max).then_some((min, max))
}

fn hosts(option: &'static str, given: &str) -> Result<Vec<String>, RequestError> {
    if option == "-x" && given.contains('=') {
        return Err(RequestError::ExportForExclude { given: given.to_owned() });
    }
    let wrong = |why: String| RequestError::Hosts { option, given: given.to_owned(), why };
    let mut names = hostlist::parse(given, HOSTS_MAX).map_err(|error| wrong(error.to_string()))?;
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
pub fn on_one_machine(job: &mut NewJob, host: &str) -> Result<(), RequestError> {
    let Nodes { wants, waits, detach, bcast: _, site_option } = &job.nodes;
    if let Some(option) =
        detach.then_some("--detach").or((!waits.is_empty()).then_some("-d")).or(*site_option)
    {
        return Err(RequestError::NeedsScheduler { option });
    }
    if wants.nodes_min > 1 {
        return Err(RequestError::OneNode { min: wants.nodes_min });
    }
    let short = |name: &str| name.split('.').next().unwrap_or_default().to_owned();
    let names_it =
        |list: &[String]| list.iter().any(|name| name == "localhost" || name == host || *name == short(host));
    let wrong = |option| RequestError::NotThisHost { option, host: host.to_owned() };
    if !wants.only.is_empty() && !names_it(&wants.only) {
        return Err(wrong("-w"));
    }
    if names_it(&wants.except) {
        return Err(wrong("-x"));
    }
    if wants.ranks_per_node > 0 {
        let per_node = wants.ranks_per_node;
        let ranks = *job.ranks.get_or_insert(per_node);
        if ranks > per_node {
            return Err(RequestError::PerNode { per_node, ranks });
        }
    }
    // A worker never ends, so one that waited for a core would never start. A cluster may have more cores later.
    job.options.oversubscribe |= job.options.items.is_some() && job.ranks.is_some();
    Ok(())
}

/// Parses `--attach`: a job id or a uuid.
pub(super) fn which(given: &str) -> Result<WhichJob, RequestError> {
    let id = digits(given).filter(|id| *id < u64::MAX).map(WhichJob::Id);
    let uuid = || JobUuid::parse(given).map(WhichJob::Uuid);
    id.or_else(uuid).ok_or_else(|| RequestError::WhichJob { given: given.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn of(line: &str) -> Result<Nodes, RequestError> {
        nodes(&Cli::try_parse_from(line.split_whitespace()).unwrap())
    }

    #[test]
    fn how_many_nodes() {
        let range = |line: &str| of(line).map(|nodes| (nodes.wants.nodes_min, nodes.wants.nodes_max)).ok();
        assert_eq!(range("dcrun k"), Some((0, 0)));
        assert_eq!(range("dcrun -N 2 k"), Some((2, 2)));
        assert_eq!(range("dcrun -N2-4 k"), Some((2, 4)));
        for bad in ["0", "2-1", "-", "1-", "x", "1-2-3", "99999999999"] {
            assert_eq!(range(&format!("dcrun -N={bad} k")), None, "{bad}");
        }
        assert_eq!(of("dcrun --ppn 3 k").unwrap().wants.ranks_per_node, 3);
        assert!(of("dcrun --ntasks-per-node 0 k").is_err());
    }

    #[test]
    fn which_nodes() {
        let wants = of("dcrun -w n[3-1] k");
        assert!(matches!(wants, Err(RequestError::Hosts { option: "-w", .. })), "{wants:?}");
        let wants = of("dcrun -w n[2,1],n1 -x a k").unwrap().wants;
        assert_eq!((wants.only, wants.except), (vec!["n1".into(), "n2".into()], vec!["a".into()]));
        let says = of("dcrun -x A=b k").unwrap_err().to_string();
        assert!(says.contains("environment"), "{says}");
        assert!(of("dcrun -w n[1-99999999] k").is_err(), "bounded");
    }

    #[test]
    fn jobs_by_number_or_uuid() {
        assert_eq!(which("17"), Ok(WhichJob::Id(17)));
        let uuid = JobUuid([3; 16]);
        assert_eq!(which(&uuid.to_string()), Ok(WhichJob::Uuid(uuid)));
        for bad in ["", "-1", "x", "1.5", "99999999999999999999999"] {
            assert!(which(bad).is_err(), "{bad}");
        }
    }
}
