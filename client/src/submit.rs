//! Submits a job: exactly once, however often the request has to be sent.

use crate::{ClusterError, Connection, Interrupt, PATIENCE, Target};
use dc_model::cluster::client::WARNING;
use dc_model::cluster::{FromClient, Inquiry, SUBMIT_BYTES_MAX, ToClient, Wants};
use dc_model::job::{Array, JobRecord, Subtasks};

#[derive(Clone, Debug)]
pub struct Submission {
    key: [u8; 16],
    wants: Wants,
    record: Vec<u8>,
}

/// A job that the scheduler has on its disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Accepted {
    pub id: u64,
    pub warning: Option<String>,
}

impl Submission {
    /// # Errors
    /// When the record is too large for any scheduler.
    pub fn new(record: &JobRecord, wants: Wants) -> Result<Self, ClusterError> {
        let record = dc_spool::job::encode(record);
        if record.len() > SUBMIT_BYTES_MAX {
            return Err(ClusterError::TooLong { bytes: record.len(), max: SUBMIT_BYTES_MAX });
        }
        let key =
            crate::new_uuid().map_err(|source| ClusterError::System { what: "generate a key", source })?;
        Ok(Self { key: key.0, wants, record })
    }

    /// Makes it the same job as this user's other submissions with this name.
    #[must_use]
    pub fn once(self, name: &str) -> Self {
        Self {
            key: dc_spool::hash::identify_bytes("".as_ref(), name.as_bytes()).hash.0.to_le_bytes(),
            ..self
        }
    }

    /// Sends it until it is answered, on this connection or a new one.
    pub fn send(
        &self,
        connection: Connection,
        target: &Target,
        signals: &impl Interrupt,
    ) -> Result<(Connection, Accepted), ClusterError> {
        Connection::until_answered(Some(connection), target, PATIENCE, signals, |connection| {
            let Self { key, wants, record } = self.clone();
            let question = |request| FromClient::Submit { request, key, wants: Box::new(wants), record };
            match connection.ask(question, signals)? {
                ToClient::Accepted { id, .. } => Ok(Accepted { id, warning: connection.warning() }),
                _ => connection.unexpected(),
            }
        })
    }
}

impl Connection {
    /// Asks whether a job would be accepted; gives the warning that it would get.
    pub fn try_out(
        &mut self,
        mut wants: Wants,
        mut record: JobRecord,
    ) -> Result<Option<String>, ClusterError> {
        wants.ticket.subtasks = record.subtasks.len();
        // The scheduler checks it in its loop, so the first task stands for an array.
        record.subtasks = Subtasks::from_list(record.subtasks.iter().take(1).cloned()).unwrap_or_default();
        record.options.array = record.options.array.and(Array::parse("0").ok());
        let inquiry = Inquiry::Trial { wants: Box::new(wants), record: dc_spool::job::encode(&record) };
        let text = self.order(|request| FromClient::Inquire { request, inquiry })?;
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    /// The scheduler's warning about the job that it has just accepted.
    fn warning(&self) -> Option<String> {
        self.early.iter().find_map(|message| match message {
            ToClient::Text { request: WARNING, text } => Some(dc_model::shown::plain(text).to_string()),
            _ => None,
        })
    }
}
