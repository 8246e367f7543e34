//! Reads and changes a cluster's accounts, users and QOS, and reads its statistics.

use crate::{ClusterError, SchedulerConnection};
use dc_model::cluster::definitions::{CHANGES_PER_REQUEST_MAX, DefinitionChange, SiteDefinitions};
use dc_model::cluster::query::statistics::SchedulerStatistics;
use dc_model::cluster::{FromClient, SchedulerQuery, ToClient};

/// What became of a request for changes.
#[derive(Debug)]
pub enum DefineOutcome {
    /// The changes are stored. The text has a line for each warning.
    Done(String),
    /// Nothing was changed, because another command came first. These are the definitions after that one.
    Outdated(Box<SiteDefinitions>),
}

impl SchedulerConnection {
    pub fn definitions(&mut self) -> Result<SiteDefinitions, ClusterError> {
        match self.query(SchedulerQuery::Definitions)? {
            ToClient::Definitions { definitions, .. } => Ok(*definitions),
            _ => self.unexpected_answer(),
        }
    }

    /// Sends changes to the definitions of this version. A long list goes in parts, each of which must be valid after
    /// those before it.
    pub fn define(
        &mut self,
        mut version: u64,
        changes: &[DefinitionChange],
    ) -> Result<DefineOutcome, ClusterError> {
        let mut warnings = String::new();
        for (parts_done, part) in changes.chunks(CHANGES_PER_REQUEST_MAX).enumerate() {
            let answer = self
                .round_trip(|request| FromClient::Define { request, version, changes: part.to_vec() }, &());
            if parts_done > 0
                && let Err(ClusterError::Refused { exit_status, text }) = answer
            {
                let text = format!(
                    "{}; {} of {} changes were made: correct this, and repeat the command",
                    text.trim_end_matches("; nothing was changed"),
                    parts_done * CHANGES_PER_REQUEST_MAX,
                    changes.len()
                );
                return Err(ClusterError::Refused { exit_status, text });
            }
            match answer? {
                ToClient::Text { text, .. } => warnings += &text,
                ToClient::Definitions { definitions, .. } => return Ok(DefineOutcome::Outdated(definitions)),
                _ => return self.unexpected_answer(),
            }
            version += 1;
        }
        Ok(DefineOutcome::Done(warnings))
    }

    pub fn statistics(&mut self) -> Result<SchedulerStatistics, ClusterError> {
        match self.query(SchedulerQuery::Statistics)? {
            ToClient::Statistics { statistics, .. } => Ok(statistics),
            _ => self.unexpected_answer(),
        }
    }
}
