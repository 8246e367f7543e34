//! The sender of a request, the check of its rights, and what a handler gives back.

use super::authorization::{Permission, Principal, is_authorized};
use super::connections::{ConnectionId, WaitingClient};
use crate::daemon::error::DaemonError;
use dc_model::JobId;
use dc_model::cluster::ToClient;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::privacy::Audience;
use dcsched_core::cluster::{Cluster, ClusterEvent, JobView, Refusal};
use tracing::info;

/// How a client's request is answered.
pub enum Reply {
    /// The request has no reply, or gets it from elsewhere.
    None,
    Now(ToClient),
    /// The reply waits until all decisions so far are durable.
    WhenDurable(ToClient),
    /// The core gets these events first, and the reply waits until their decisions are durable.
    AfterEvents(Vec<ClusterEvent>, ToClient),
}

/// Why a message was not carried out.
pub enum HandlerError {
    /// The message is refused, and its sender is told this line.
    Refused(String),
    /// The daemon cannot go on.
    Fatal(DaemonError),
}

impl From<String> for HandlerError {
    fn from(why: String) -> Self {
        Self::Refused(why)
    }
}

impl From<Refusal> for HandlerError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}

impl From<&str> for HandlerError {
    fn from(why: &str) -> Self {
        Self::Refused(why.to_owned())
    }
}

impl From<DaemonError> for HandlerError {
    fn from(error: DaemonError) -> Self {
        Self::Fatal(error)
    }
}

/// The authenticated sender of one request.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub connection: ConnectionId,
    /// The client's id of the request; 0 for a message without a reply.
    pub request: u64,
    pub principal: Principal,
    /// The scheduler's user, who is an operator like root.
    pub own_uid: u32,
}

/// Finds the job that a request names. An error is the text of the refusal.
fn find_job(core: &Cluster, which: JobRef) -> Result<JobView<'_>, String> {
    match which {
        JobRef::Id(id) => core.tables().job(JobId(id)).ok_or_else(|| {
            format!("no job has the number {id}: it never existed, or ended too long ago; try dcacct -j {id}")
        }),
        JobRef::Uuid(uuid) => {
            let view = core.tables().job_by_uuid(uuid).and_then(|id| core.tables().job(id));
            view.ok_or_else(|| {
                format!("no job is called {uuid} here: it never existed, or ended too long ago")
            })
        }
    }
}

impl Caller {
    pub fn client(self) -> WaitingClient {
        WaitingClient { connection: self.connection, request: self.request }
    }

    /// Builds a reply that is a text.
    pub fn text(self, text: String) -> ToClient {
        ToClient::Text { request: self.request, text }
    }

    /// Whether the caller has a permission. `owner` owns the job concerned, if any.
    pub fn may(self, permission: Permission, owner: Option<u32>) -> bool {
        is_authorized(self.own_uid, self.principal, permission, owner)
    }

    /// As whom the caller sees a listed job of this owner.
    pub fn audience(self, owner: impl TryInto<u32>) -> Audience {
        if self.may(Permission::Attach, owner.try_into().ok()) { Audience::Owner } else { Audience::Everyone }
    }

    /// Authorizes the request. An error is the text of the refusal, which is logged.
    pub fn require(self, permission: Permission, owner: Option<u32>) -> Result<(), String> {
        if self.may(permission, owner) {
            return Ok(());
        }
        let uid = match self.principal.uid() {
            Some(uid) => format!("user {uid}"),
            None => "a node".to_owned(),
        };
        info!(%uid, "refused to {}", permission.action_phrase());
        Err(format!("{uid} may not {}{}", permission.action_phrase(), permission.holders_phrase()))
    }

    /// Finds the job that the request names, and authorizes the request for it.
    pub fn authorized_job(
        self,
        core: &Cluster,
        which: JobRef,
        permission: Permission,
    ) -> Result<JobView<'_>, String> {
        let view = find_job(core, which)?;
        self.require(permission, Some(view.uid()))?;
        Ok(view)
    }
}
