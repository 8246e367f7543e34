//! Queries for job details, node cores and the cluster's setup.

use crate::{ClusterError, Connection};
use dc_model::cluster::cores::NodeCores;
use dc_model::cluster::detail::{Detail, Selection, Setup};
use dc_model::cluster::{FromClient, Inquiry, ToClient};

impl Connection {
    fn inquire(&mut self, inquiry: Inquiry) -> Result<ToClient, ClusterError> {
        if self.version() < dc_model::VERSION_6 {
            let text = "the scheduler is of a release without Slurm's commands: it must be upgraded first";
            return Err(ClusterError::Refused { status: dc_model::exit::DC_ERROR, text: text.to_owned() });
        }
        self.ask(|request| FromClient::Inquire { request, inquiry }, &())
    }

    /// Fetches the details of the selected jobs, ordered by job number.
    pub fn details(&mut self, mut selection: Selection) -> Result<Vec<Detail>, ClusterError> {
        let mut all = Vec::new();
        loop {
            let ToClient::Details { jobs, next, .. } = self.inquire(Inquiry::Details(selection.clone()))?
            else {
                return self.unexpected();
            };
            all.extend(jobs);
            if next <= selection.from {
                return Ok(all);
            }
            selection.from = next;
        }
    }

    pub fn cores(&mut self, node: u32) -> Result<NodeCores, ClusterError> {
        match self.inquire(Inquiry::Cores { node })? {
            ToClient::Cores { cores, .. } => Ok(cores),
            _ => self.unexpected(),
        }
    }

    /// Fetches the cluster's setup, as this user sees it.
    pub fn setup(&mut self, uid: u32) -> Result<Setup, ClusterError> {
        match self.inquire(Inquiry::Setup { uid })? {
            ToClient::Setup { setup, .. } => Ok(setup),
            _ => self.unexpected(),
        }
    }
}
