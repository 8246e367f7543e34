//! `dcacct --children`: an account stands for itself and the accounts below it.

use crate::accounts::{AccountCatalog, read_catalog};
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_model::cluster::query::accounting::{AccountingRow, AccountingTotals};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct AccountTree {
    catalog: AccountCatalog,
    /// The accounts of `-A` and those below them; empty for all.
    selected: BTreeSet<String>,
}

impl AccountTree {
    pub fn read(connection: &mut SchedulerConnection, named: &[String]) -> Result<Self, CliError> {
        let catalog = read_catalog(connection, &[])?;
        let mut selected: BTreeSet<String> = named.iter().cloned().collect();
        for account in catalog.accounts() {
            if catalog.ancestry(&account.name).any(|above| named.contains(&above.name)) {
                selected.insert(account.name.clone());
            }
        }
        Ok(Self { catalog, selected })
    }

    pub fn selected_accounts(&self) -> Vec<String> {
        self.selected.iter().cloned().collect()
    }

    /// Adds each sum to those of the selected accounts above its own.
    pub fn with_children(&self, sums: &[AccountingTotals]) -> Vec<AccountingTotals> {
        let mut by_key: BTreeMap<Vec<String>, AccountingTotals> = BTreeMap::new();
        for sum in sums {
            let mut accounts = vec![&sum.account];
            accounts.extend(self.catalog.ancestry(&sum.account).skip(1).map(|above| &above.name));
            accounts.retain(|account| self.selected.is_empty() || self.selected.contains(*account));
            for account in accounts {
                let part = AccountingTotals { account: account.clone(), ..sum.clone() };
                let key = part.fields().1.into_iter().map(|text| text.to_owned()).collect();
                by_key.entry(key).and_modify(|total| add_sums(total, &part)).or_insert(part);
            }
        }
        by_key.into_values().collect()
    }
}

fn add_sums(total: &mut AccountingTotals, part: &AccountingTotals) {
    let peak_bytes = total.peak_bytes.max(part.peak_bytes);
    for (sum, more) in total.fields_mut().0.into_iter().zip(part.fields().0) {
        *sum = sum.saturating_add(more);
    }
    total.peak_bytes = peak_bytes;
}
