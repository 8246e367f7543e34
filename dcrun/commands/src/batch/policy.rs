//! The options described in dc-queues(7): node features, QOS, reservations and licenses.

use dc_cli::CliError;
use dc_model::cluster::{PolicyOptionTexts, PolicyRequest, SchedulingInfo};
use std::sync::Arc;

#[derive(clap::Args, Clone, PartialEq, Eq, Default, Debug)]
pub struct PolicyOptions {
    /// Only nodes with these features: a&b, a|b, (a|b)&c, [a|b]
    #[arg(short = 'C', long, value_name = "FEATURES")]
    pub constraint: Option<String>,
    /// The quality of service
    #[arg(short = 'q', long, value_name = "QOS")]
    pub qos: Option<String>,
    /// Run on the nodes of this reservation
    #[arg(long, alias = "res", value_name = "RESERVATION")]
    pub reservation: Option<String>,
    /// Hold these licenses while it runs: matlab:2,ansys
    #[arg(short = 'L', long, value_name = "LICENSES")]
    pub licenses: Option<String>,
}

impl PolicyOptions {
    /// Builds a job's scheduling info and policy request from these options, `-p` and `-A`.
    pub fn resolve(
        &self,
        queue: Option<&str>,
        account: Option<&str>,
    ) -> Result<(SchedulingInfo, Option<Arc<PolicyRequest>>), CliError> {
        let [constraint, qos, reservation, licenses] =
            [&self.constraint, &self.qos, &self.reservation, &self.licenses].map(Option::as_deref);
        PolicyOptionTexts { queue, account, constraint, qos, reservation, licenses }
            .parse()
            .map_err(CliError::message)
    }
}

/// Tells somebody at a terminal that `-p` of Slurm's commands chooses nothing at a site without queues.
pub fn partition_warning(
    options: &super::options::BatchOptions,
    connection: &mut dc_client::SchedulerConnection,
) -> Option<String> {
    let name = options.queue.as_deref()?;
    if !options.is_slurm
        || name == dc_model::slurm::DEFAULT_PARTITION
        || !std::io::IsTerminal::is_terminal(&std::io::stderr())
    {
        return None;
    }
    let (queues, _) = connection.queues_and_shares().ok()?;
    if queues.iter().any(|queue| !queue.name.is_empty()) {
        return None;
    }
    Some(format!("this site has no partitions, so -p {name} is only a label"))
}
