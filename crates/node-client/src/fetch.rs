//! Client side for commands: fetches results into the command's own job directory, from several nodes at once
//! over a bounded number of connections. A transfer that was cut off resumes on the next connection. If a
//! node is unreachable or no longer has a result, that result is lost but the others are still fetched.

use crate::blocking::{BlockingConn, BlockingConnError};
use crate::client::NodeDialTarget;
use crate::dial::{NodeDialError, dial};
use dc_model::cluster::data::{DataReply, DataRequest, FETCH_RESULTS_MAX, ResultRequest};
use dc_model::codec::DecodeError;
use dc_model::syntax::escape::escape_controls;
use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_spool::result::{Dtype, Layout, ResultStore, ResultWriteError, ResultWriter};
use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use thiserror::Error;

/// Limit of nodes from which results are fetched at the same time.
pub const FETCH_CONNECTIONS_MAX: usize = 16;
/// Amount of results requested at once, in bytes: enough to hide a round trip, little enough to repeat.
const FETCH_BATCH_BYTES: u64 = 64 << 20;
/// First and longest delay before a node is dialled again.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(2)];
const REPLY_TIMEOUT_NS: u64 = 60_000_000_000;
const HANDSHAKE_TIMEOUT_NS: u64 = 10_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResultToFetch {
    /// The number of the node that has the result.
    pub node: u32,
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    /// Length and checksum according to the journal.
    pub meta: ResultMeta,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ResultFetchOutcome {
    /// The result is in the job's directory and matches the journal.
    Fetched,
    /// The result cannot be fetched: the node is unreachable or no longer has it. The text is for people.
    Lost(String),
}

#[derive(Debug, Error)]
pub enum ResultFetchError {
    #[error(transparent)]
    Write(#[from] ResultWriteError),
    #[error("cannot start a thread to fetch results: {0}")]
    Thread(std::io::Error),
}

/// How long to retry a node without progress before its results are lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FetchRetryTimeout(pub Duration);

impl Default for FetchRetryTimeout {
    fn default() -> Self {
        Self(Duration::from_secs(30))
    }
}

type ResultFetchReport = (ResultToFetch, Result<ResultFetchOutcome, ResultWriteError>);

/// Fetches all `wanted` results into `into` and reports each outcome, in any order. Existing files with the
/// right length and checksum are not fetched again.
pub fn fetch_results(
    job: JobUuid,
    wanted: &[ResultToFetch],
    nodes: &BTreeMap<u32, NodeDialTarget>,
    into: &ResultStore,
    timeout: FetchRetryTimeout,
    mut on_outcome: impl FnMut(ResultToFetch, ResultFetchOutcome),
) -> Result<(), ResultFetchError> {
    let mut by_node: BTreeMap<u32, VecDeque<ResultToFetch>> = BTreeMap::new();
    for one in wanted {
        by_node.entry(one.node).or_default().push_back(*one);
    }
    let threads = by_node.len().min(FETCH_CONNECTIONS_MAX);
    let queue = Mutex::new(by_node.into_iter().collect::<VecDeque<_>>());
    let (answers, come) = channel::<ResultFetchReport>();
    let mut failed = None;
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let (answers, queue) = (answers.clone(), &queue);
            let spawned =
                std::thread::Builder::new().name("fetch".to_owned()).spawn_scoped(scope, move || {
                    while let Some((node, wanted)) = {
                        let mut queue = queue.lock().unwrap_or_else(PoisonError::into_inner);
                        queue.pop_front()
                    } {
                        NodeResultFetcher {
                            job,
                            node: nodes.get(&node),
                            wanted,
                            into,
                            timeout,
                            answers: &answers,
                        }
                        .fetch();
                    }
                });
            if let Err(error) = spawned {
                failed = Some(ResultFetchError::Thread(error));
                break;
            }
        }
        drop(answers);
        for (one, outcome) in come {
            match outcome {
                Ok(outcome) => on_outcome(one, outcome),
                Err(error) => {
                    // A full disk affects all results, so no further ones are started.
                    queue.lock().unwrap_or_else(PoisonError::into_inner).clear();
                    failed.get_or_insert(error.into());
                }
            }
        }
    });
    failed.map_or(Ok(()), Err)
}

struct NodeResultFetcher<'a> {
    job: JobUuid,
    node: Option<&'a NodeDialTarget>,
    wanted: VecDeque<ResultToFetch>,
    into: &'a ResultStore,
    timeout: FetchRetryTimeout,
    answers: &'a Sender<ResultFetchReport>,
}

/// Why fetching results over one connection stopped.
enum FetchInterruption {
    Connection(BlockingConnError),
    /// A local error: ends the whole fetch.
    Local(ResultToFetch, ResultWriteError),
}

impl From<BlockingConnError> for FetchInterruption {
    fn from(error: BlockingConnError) -> Self {
        Self::Connection(error)
    }
}

impl From<DecodeError> for FetchInterruption {
    fn from(error: DecodeError) -> Self {
        Self::Connection(error.into())
    }
}

impl NodeResultFetcher<'_> {
    fn fetch(mut self) {
        self.skip_present_results();
        let Some(node) = self.node else { return self.report_all_lost("that node's address is unknown") };
        let (mut since, mut pause) = (Instant::now(), RETRY_DELAYS[0]);
        // The partial data of the first wanted result, kept over lost connections.
        let mut partial: Option<ResultWriter> = None;
        let mut attempts_by_result: BTreeMap<(SubtaskId, Attempt), u32> = BTreeMap::new();
        while !self.wanted.is_empty() {
            let before = (self.wanted.len(), partial.as_ref().map_or(0, |writer| writer.meta().len));
            let broken = match self.fetch_over_connection(node, &mut partial, &mut attempts_by_result) {
                Ok(()) => continue,
                Err(FetchInterruption::Local(one, error)) => {
                    return drop(self.answers.send((one, Err(error))));
                }
                Err(FetchInterruption::Connection(error)) => error.to_string(),
            };
            if before != (self.wanted.len(), partial.as_ref().map_or(0, |writer| writer.meta().len)) {
                (since, pause) = (Instant::now(), RETRY_DELAYS[0]);
            }
            if since.elapsed() + pause > self.timeout.0 {
                return self.report_all_lost(&broken);
            }
            std::thread::sleep(pause);
            pause = (pause * 2).min(RETRY_DELAYS[1]);
        }
    }

    fn report_next_result(&mut self, outcome: ResultFetchOutcome) {
        if let Some(one) = self.wanted.pop_front() {
            // Fails only if the receiver has already stopped with an error.
            let _ = self.answers.send((one, Ok(outcome)));
        }
    }

    fn report_all_lost(mut self, why: &str) {
        while !self.wanted.is_empty() {
            self.report_next_result(ResultFetchOutcome::Lost(why.to_owned()));
        }
    }

    /// Reports the results that are already stored locally as fetched, and drops them from the wanted list.
    fn skip_present_results(&mut self) {
        let (into, answers) = (self.into, self.answers);
        self.wanted.retain(|one| {
            let is_here = into
                .reader(one.subtask, one.attempt)
                .is_ok_and(|found| found.meta() == one.meta && found.verify().is_ok());
            if is_here {
                let _ = answers.send((*one, Ok(ResultFetchOutcome::Fetched)));
            }
            !is_here
        });
    }

    /// Fetches the wanted results from a node over one connection, until all are done or it fails.
    fn fetch_over_connection(
        &mut self,
        node: &NodeDialTarget,
        partial: &mut Option<ResultWriter>,
        attempts_by_result: &mut BTreeMap<(SubtaskId, Attempt), u32>,
    ) -> Result<(), FetchInterruption> {
        let mut conn = dial(node).map_err(|error| match error {
            NodeDialError::Link(error) => BlockingConnError::Link(error),
            other => BlockingConnError::Ended(other.to_string()),
        })?;
        let mut line = BlockingConn::dialled(&mut conn, HANDSHAKE_TIMEOUT_NS)?;
        while !self.wanted.is_empty() {
            self.fetch_batch(&mut line, partial, attempts_by_result)?;
        }
        line.close();
        Ok(())
    }

    fn fetch_batch(
        &mut self,
        line: &mut BlockingConn<'_>,
        partial: &mut Option<ResultWriter>,
        attempts_by_result: &mut BTreeMap<(SubtaskId, Attempt), u32>,
    ) -> Result<(), FetchInterruption> {
        let mut bytes = 0u64;
        let mut wanted = Vec::new();
        for one in &self.wanted {
            if wanted.len() == FETCH_RESULTS_MAX
                || (bytes > 0 && bytes.saturating_add(one.meta.len) > FETCH_BATCH_BYTES)
            {
                break;
            }
            bytes = bytes.saturating_add(one.meta.len);
            let offset = partial.as_ref().filter(|_| wanted.is_empty()).map_or(0, |writer| writer.meta().len);
            let (subtask, attempt) = (one.subtask, one.attempt);
            wanted.push(ResultRequest { subtask, attempt, offset, meta: one.meta });
        }
        line.send(&DataRequest::FetchResults { job: self.job, results: wanted.clone() })?;
        for (index, one) in (0u32..).zip(&wanted) {
            match line.receive(REPLY_TIMEOUT_NS)? {
                DataReply::Result { index: offset, dtype, layout, values_per_cell, bytes, chunk }
                    if offset == index =>
                {
                    if bytes != one.meta.len - one.offset {
                        return Err(DecodeError::Invalid("length of a result").into());
                    }
                    let writer = match partial.take() {
                        Some(writer) if one.offset > 0 => writer,
                        _ => self.writer(one, dtype, layout, values_per_cell)?,
                    };
                    let writer = partial.insert(writer);
                    self.receive_result_data(line, writer, one, chunk)?;
                    let Some(writer) = partial.take() else { continue };
                    self.finish_result(writer, one, attempts_by_result)?;
                }
                DataReply::NoResult { index: offset, why } if offset == index => {
                    *partial = None;
                    self.report_next_result(ResultFetchOutcome::Lost(escape_controls(&why)));
                }
                DataReply::Refused(why) => {
                    let why = escape_controls(&why);
                    while !self.wanted.is_empty() {
                        self.report_next_result(ResultFetchOutcome::Lost(why.clone()));
                    }
                    return Ok(());
                }
                _ => return Err(DecodeError::Invalid("answer").into()),
            }
        }
        match line.receive(REPLY_TIMEOUT_NS)? {
            DataReply::Done => Ok(()),
            _ => Err(DecodeError::Invalid("answer").into()),
        }
    }

    fn writer(
        &self,
        one: &ResultRequest,
        dtype: u8,
        layout: u8,
        values_per_cell: u32,
    ) -> Result<ResultWriter, FetchInterruption> {
        let dtype = Dtype::from_number(dtype).ok_or(DecodeError::Unknown("type of values"))?;
        let layout = Layout::from_number(layout).ok_or(DecodeError::Unknown("layout"))?;
        self.into.writer(one.subtask, one.attempt, dtype, layout, values_per_cell).map_err(
            |error| match error {
                // Sent by the node, so not an error of the local disk.
                ResultWriteError::Format(_) => DecodeError::Invalid("kind of result").into(),
                error => self.local_error(error),
            },
        )
    }

    fn local_error(&self, error: ResultWriteError) -> FetchInterruption {
        match self.wanted.front() {
            Some(one) => FetchInterruption::Local(*one, error),
            None => FetchInterruption::Connection(BlockingConnError::Refused(error.to_string())),
        }
    }

    fn receive_result_data(
        &self,
        line: &mut BlockingConn<'_>,
        writer: &mut ResultWriter,
        one: &ResultRequest,
        first: Vec<u8>,
    ) -> Result<(), FetchInterruption> {
        let mut piece = first;
        loop {
            let len = writer.meta().len.saturating_add(piece.len() as u64);
            if len > one.meta.len || (piece.is_empty() && len < one.meta.len) {
                return Err(DecodeError::Invalid("length of a result").into());
            }
            writer.append(&piece).map_err(|error| self.local_error(error))?;
            if len == one.meta.len {
                return Ok(());
            }
            piece = match line.receive(REPLY_TIMEOUT_NS)? {
                DataReply::Chunk(bytes) => bytes,
                _ => return Err(DecodeError::Invalid("answer").into()),
            };
        }
    }

    /// Handles a completely received result: stores it if it matches the journal, otherwise requests it once more.
    fn finish_result(
        &mut self,
        writer: ResultWriter,
        one: &ResultRequest,
        attempts_by_result: &mut BTreeMap<(SubtaskId, Attempt), u32>,
    ) -> Result<(), FetchInterruption> {
        if writer.meta() == one.meta {
            return match writer.finish_unsynced() {
                Ok(_) => {
                    self.report_next_result(ResultFetchOutcome::Fetched);
                    Ok(())
                }
                Err(ResultWriteError::Format(error)) => {
                    self.report_next_result(ResultFetchOutcome::Lost(error.to_string()));
                    Ok(())
                }
                Err(error) => Err(self.local_error(error)),
            };
        }
        let tries = attempts_by_result.entry((one.subtask, one.attempt)).or_default();
        *tries += 1;
        if *tries > 1 {
            self.report_next_result(ResultFetchOutcome::Lost("the node's copy is damaged".to_owned()));
            return Ok(());
        }
        // The following results are already requested, so retrying needs a new connection.
        Err(BlockingConnError::Refused("a result arrived damaged".to_owned()).into())
    }
}
