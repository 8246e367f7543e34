//! The distribution of ranks over the NUMA domains of a node, and Slurm's syntax for it.

/// How ranks are spread over the NUMA domains.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[repr(u8)]
pub enum RankDistribution {
    /// By cost: spreads expensive subtasks, filling the least loaded domain first.
    #[default]
    Cost = 0,
    /// By rank: one domain is filled after another.
    Block = 1,
    /// By rank: to each domain in turn, alternating between packages.
    Cyclic = 2,
}

/// Why a text is not a valid distribution.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DistributionError {
    #[error("give block, cyclic or cost")]
    UnknownKeyword,
    /// A distribution that the user must specify rank by rank.
    #[error("say which rank gets which CPU with --bind map_cpu:LIST")]
    Arbitrary,
    /// Slurm's `plane` distribution, which spreads blocks of n ranks over nodes.
    #[error(
        "planes are for several nodes; here give block or cyclic, or --bind map_cpu:LIST for an order of your own"
    )]
    Plane,
    /// A third level, below the NUMA domain.
    #[error(
        "a third level, for cores within a domain, is not supported: give block:block or block:cyclic at most"
    )]
    TooFine,
}

/// Parses `block`, `cyclic`, `cost`, and Slurm's two levels `NODES:SOCKETS`, of which only the second matters
/// on one node. `*` is the default.
///
/// # Errors
/// Unknown or unsupported words, with the alternative to use.
pub fn parse(text: &str) -> Result<RankDistribution, DistributionError> {
    let text = text.to_ascii_lowercase();
    let mut levels = text.split(':');
    let nodes = parse_level(levels.next().unwrap_or_default())?;
    let sockets = levels.next().map(parse_level).transpose()?;
    if levels.next().is_some() {
        return Err(DistributionError::TooFine);
    }
    match sockets {
        // `cost` cannot be combined with a second level.
        Some(_) if text.contains("cost") => Err(DistributionError::UnknownKeyword),
        Some(sockets) => Ok(sockets),
        None => Ok(nodes),
    }
}

fn parse_level(word: &str) -> Result<RankDistribution, DistributionError> {
    match word {
        "block" => Ok(RankDistribution::Block),
        "cyclic" => Ok(RankDistribution::Cyclic),
        "cost" | "*" => Ok(RankDistribution::Cost),
        "arbitrary" => Err(DistributionError::Arbitrary),
        "fcyclic" => Err(DistributionError::TooFine),
        word if word.starts_with("plane") => Err(DistributionError::Plane),
        word if word.contains(',') => Err(DistributionError::TooFine),
        _ => Err(DistributionError::UnknownKeyword),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RankDistribution::{Block, Cost, Cyclic};

    #[test]
    fn distribution_keywords_and_levels_are_parsed() {
        for (text, wanted) in [
            ("block", Block),
            ("cyclic", Cyclic),
            ("cost", Cost),
            ("*", Cost),
            ("Block:Cyclic", Cyclic),
            ("cyclic:block", Block),
            ("*:block", Block),
            ("block:*", Cost),
        ] {
            assert_eq!(parse(text), Ok(wanted), "{text}");
        }
        for (text, wanted) in [
            ("", DistributionError::UnknownKeyword),
            ("blok", DistributionError::UnknownKeyword),
            ("cost:block", DistributionError::UnknownKeyword),
            ("plane=4", DistributionError::Plane),
            ("arbitrary", DistributionError::Arbitrary),
            ("block:fcyclic", DistributionError::TooFine),
            ("block:block:cyclic", DistributionError::TooFine),
            ("block:block,pack", DistributionError::TooFine),
        ] {
            assert_eq!(parse(text), Err(wanted), "{text}");
        }
    }
}
