//! Selects jobs by queue and account, and warns about names that the cluster does not have.

use super::{CliError, CommandPrinter};
use dc_client::SchedulerConnection;
use dc_sys::files::escaped;
use std::collections::BTreeSet;

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct LabelFilter {
    /// Only jobs in these queues [also: --partition]
    #[arg(short = 'p', long, aliases = ["partition", "queues"], value_name = "QUEUES", value_delimiter = ',')]
    pub queue: Vec<String>,
    /// Only jobs of these accounts
    #[arg(short = 'A', long, alias = "accounts", value_name = "ACCOUNTS", value_delimiter = ',')]
    pub account: Vec<String>,
}

impl LabelFilter {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.account.is_empty()
    }

    /// Whether a job with this queue and account is selected. One that waits may have several queues.
    pub(crate) fn accepts(&self, [queues, account]: &[String; 2]) -> bool {
        (self.queue.is_empty() || queues.split(',').any(|name| self.queue.iter().any(|it| it == name)))
            && (self.account.is_empty() || self.account.contains(account))
    }

    /// Warns about each name that neither dc.toml nor one of the `listed` queues and accounts has.
    pub(crate) fn warn_about_unknown<'a>(
        &self,
        connection: &mut SchedulerConnection,
        listed: impl Iterator<Item = [&'a String; 2]>,
        printer: &mut CommandPrinter<'_>,
    ) -> Result<(), CliError> {
        if self.is_empty() {
            return Ok(());
        }
        let (queues, shares) = connection.queues_and_shares()?;
        let listed: BTreeSet<_> = listed.collect();
        let queues: BTreeSet<_> = queues.iter().map(|row| row.name.as_str()).collect();
        let accounts: BTreeSet<_> = shares.iter().map(|row| row.account.as_str()).collect();
        let kinds =
            [("queue", &self.queue, queues, "queues"), ("account", &self.account, accounts, "shares")];
        for (at, (kind, given, known, list)) in kinds.into_iter().enumerate() {
            let is_known =
                |name: &str| known.contains(name) || listed.iter().any(|labels| labels[at] == name);
            for name in given.iter().filter(|name| !is_known(name)) {
                printer.print_error(&format!(
                    "no {kind} is called {}: dcctl {list} lists them",
                    escaped(name)
                ))?;
            }
        }
        Ok(())
    }
}
