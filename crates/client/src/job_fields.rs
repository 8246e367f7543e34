//! The JSON fields of a job that `dcqueue --json` and dcweb share. Their names are a public interface.

use crate::JobState;
use dc_model::cluster::JobRow;

#[derive(Clone, Debug, Default, serde::Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct JobFields {
    /// A job on one machine has no number.
    pub id: Option<u64>,
    pub uuid: String,
    pub name: String,
    pub uid: u32,
    pub user: String,
    pub queue: String,
    pub account: String,
    pub state: &'static str,
    /// Why it waits, or has failed.
    pub reason: String,
    pub status: Option<u8>,
    pub ranks: u32,
    pub cores: u32,
    pub nodes: u32,
    pub subtasks: u32,
    pub subtasks_done: u32,
    pub cells: u64,
    pub cells_done: u64,
    pub ran_ms: Option<u64>,
    pub left_ms: Option<u64>,
}

impl JobFields {
    #[must_use]
    pub fn from_row(row: &JobRow, user: String, [queue, account]: [String; 2]) -> Self {
        Self {
            id: Some(row.id),
            uuid: row.uuid.to_string(),
            name: row.name.clone(),
            uid: row.uid,
            user,
            queue,
            account,
            state: JobState::from_row(row).word(),
            reason: row.reason.clone(),
            status: row.status,
            ranks: row.ranks,
            cores: row.cores,
            nodes: row.nodes,
            subtasks: row.subtasks,
            subtasks_done: row.subtasks_done,
            cells: row.cells,
            cells_done: row.cells_done,
            ran_ms: row.ran_ms,
            left_ms: row.left_ms,
        }
    }
}
