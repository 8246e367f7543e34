//! Requests about fail-over: listing the schedulers, and handing over the leadership.

use crate::{ClusterError, SchedulerConnection};
use dc_model::cluster::query::members::{FailoverMemberRow, FailoverRequest};
use dc_model::cluster::{FromClient, ToClient};

impl SchedulerConnection {
    pub fn failover_members(&mut self) -> Result<Vec<FailoverMemberRow>, ClusterError> {
        match self
            .round_trip(|request| FromClient::Failover { request, order: FailoverRequest::List }, &())?
        {
            ToClient::Members { members, .. } => Ok(members),
            _ => self.unexpected_answer(),
        }
    }

    /// Asks the leader to hand over to this member, or to any if the name is empty. Returns the next leader's name.
    pub fn hand_over(&mut self, to: String) -> Result<String, ClusterError> {
        self.request_text(|request| FromClient::Failover { request, order: FailoverRequest::HandOver { to } })
    }
}
