//! Requests about fail-over: listing the schedulers, and handing over the leadership.

use crate::{ClusterError, Connection};
use dc_model::cluster::members::{Member, Order};
use dc_model::cluster::{FromClient, ToClient};

impl Connection {
    fn check_failover(&mut self) -> Result<(), ClusterError> {
        if self.version() >= dc_model::VERSION_6 {
            return Ok(());
        }
        let text = "the scheduler is of a release without fail-over".to_owned();
        Err(ClusterError::Refused { status: dc_model::exit::DC_ERROR, text })
    }

    pub fn members(&mut self) -> Result<Vec<Member>, ClusterError> {
        self.check_failover()?;
        match self.ask(|request| FromClient::Failover { request, order: Order::List }, &())? {
            ToClient::Members { members, .. } => Ok(members),
            _ => self.unexpected(),
        }
    }

    /// Asks the leader to hand over to this member, or to any if the name is empty. Returns the next leader's name.
    pub fn hand_over(&mut self, to: String) -> Result<String, ClusterError> {
        self.check_failover()?;
        self.order(|request| FromClient::Failover { request, order: Order::HandOver { to } })
    }
}
