//! Gathers results by MPI: a helper job, with a process on each node that has results, copies them into dcrun's
//! directory. The scheduler starts it at once or refuses it. Results still missing afterwards are fetched over dcrun's
//! own connections.

use crate::run::prepare::{Gatherer, timeout_of};
use crate::run::ui::reporter::NotByMpi;
use dc_client::fetch::{Located, NodeList};
use dc_client::follow::{Follower, Update};
use dc_client::{Connection, Interrupt, Submission, Target};
use dc_model::cluster::client::{FromClient, WhichJob};
use dc_model::cluster::{NodeRow, NodeState, NodeWants, Wants};
use dc_model::job::JobRecord;
use dc_model::{JobUuid, exit};
use dc_spool::result::Results;
use dc_sys::files::{Dir, TMP_PREFIX};
use nix::poll::poll;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The slowest network speed assumed for the timeout, in bytes per second.
const RATE_MIN: u64 = 10 << 20;
/// How long to wait for a stopped gather job to end.
const ENDS_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN_MS: u8 = 100;
/// dcgather's status if no node sees the directory, and if the transfer has stalled.
const UNSEEN: u8 = 3;
const STALLED: u8 = 4;

/// The MPI gather for one job.
pub struct ByMpi<'a> {
    pub job: &'a JobRecord,
    /// The job id at the scheduler.
    pub id: u64,
    pub target: &'a Arc<Target>,
    pub nodes: &'a NodeList,
    pub directory: &'a Path,
    pub is_stopped: &'a dyn Fn() -> bool,
}

impl Interrupt for ByMpi<'_> {
    fn interrupted(&self) -> Option<u8> {
        (self.is_stopped)().then_some(Signal::SIGTERM as u8)
    }

    fn bell(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl ByMpi<'_> {
    /// Copies these results into the directory. On success, all match the journal's checksums.
    pub fn bring(&self, gatherer: Gatherer, results: &[Located]) -> Result<(), NotByMpi> {
        let (list, log) = (self.directory.join("wanted"), self.directory.join(format!("{TMP_PREFIX}gather")));
        let mut wanted = String::new();
        for Located { subtask, attempt, meta, .. } in results {
            let _ = writeln!(wanted, "{subtask} {attempt} {} {}", meta.len, meta.crc);
        }
        let written = std::fs::write(&list, wanted).and_then(|()| std::fs::write(&log, ""));
        let ran = match written {
            Ok(()) => self.run(gatherer, results, &log),
            Err(error) => Err(format!("{}: {error}", list.display()).into()),
        };
        let said = complaint(&std::fs::read(&log).unwrap_or_default());
        // If this fails, the files are removed with the directory.
        let _ = [list, log].map(std::fs::remove_file);
        match ran? {
            exit::OK => self.check_present(results),
            UNSEEN => Err(format!(
                "no node sees {}: name a shared directory with --spool",
                self.directory.display()
            )
            .into()),
            STALLED => {
                Err(NotByMpi { why: "dcgather has stalled (DC_MPI_TIMEOUT)".to_owned(), has_hung: true })
            }
            status => Err(said.unwrap_or(format!("dcgather has failed with status {status}")).into()),
        }
    }

    /// A network file system may not show the copies yet.
    fn check_present(&self, results: &[Located]) -> Result<(), NotByMpi> {
        let present = Results::open(&Dir::open(self.directory)?, self.job.uuid)?.list()?;
        match results.iter().find(|one| present.binary_search(&(one.subtask, one.attempt)).is_err()) {
            Some(one) => Err(format!("the result of subtask {} has not come", one.subtask).into()),
            None => Ok(()),
        }
    }

    /// Runs the gather job and returns its exit status.
    fn run(&self, gatherer: Gatherer, results: &[Located], log: &Path) -> Result<u8, NotByMpi> {
        let timeout = timeout_of(std::env::var_os("DC_MPI_TIMEOUT").as_deref())?;
        let bytes: u64 = results.iter().map(|one| one.meta.len).sum();
        let patience = timeout + Duration::from_secs(bytes / RATE_MIN);
        let numbers: BTreeSet<u32> = results.iter().filter_map(|one| one.node).collect();
        let host = nix::unistd::gethostname().unwrap_or_default();
        // This host may be the only one that sees the directory.
        let is_here = |row: &NodeRow| row.state == NodeState::Up && host == *row.name;
        let takes_part = |row: &NodeRow| numbers.contains(&row.number) || is_here(row);
        let only: Vec<String> =
            self.nodes.get().into_values().filter(takes_part).map(|row| row.name).collect();
        let (ranks, uuid) = (only.len() as u32, self.job.uuid.to_string());
        let (record, inputs) = gatherer.job([self.directory.as_ref(), uuid.as_ref()], ranks, log, timeout)?;
        let wants = Wants {
            nodes: NodeWants { nodes_min: ranks, ranks_per_node: 1, only, ..NodeWants::default() },
            inputs: inputs.encode(),
            allocation: Some(self.id),
            ..Wants::default()
        };
        let (connection, _, attached) = Submission::new(&record, wants)?.send_and_attach(
            Connection::dial(self.target)?,
            self.target,
            self,
        )?;
        let mut follower = Follower::new(connection, Arc::clone(self.target), record.uuid, attached)?;
        let began = Instant::now();
        let gives_up = || {
            let lost = self
                .nodes
                .get()
                .into_values()
                .find(|row| row.state == NodeState::Lost && numbers.contains(&row.number));
            if began.elapsed() > patience {
                let why = format!("dcgather has not ended in {} s (DC_MPI_TIMEOUT)", patience.as_secs());
                return Some(NotByMpi { why, has_hung: true });
            }
            let lost = lost.map(|row| format!("{} is lost", row.name).into());
            lost.or_else(|| (self.is_stopped)().then(|| "the job is stopped".into()))
        };
        let ended = wait(&mut follower, gives_up);
        if ended.is_err() {
            stop(&mut follower, record.uuid);
        }
        follower.close();
        ended
    }
}

/// Waits for the job's status.
fn wait(follower: &mut Follower, gives_up: impl Fn() -> Option<NotByMpi>) -> Result<u8, NotByMpi> {
    loop {
        for update in follower.turn() {
            match update {
                Update::Ended(status) => return Ok(status),
                Update::Failed(error) => return Err(error.into()),
                Update::Disconnected(why) => return Err(why.into()),
                _ => {}
            }
        }
        gives_up().map_or(Ok(()), Err)?;
        follower.flush();
        // Errors such as EINTR are ignored: the next turn checks what has come.
        let _ = poll(&mut [follower.interest().0], LOOK_AGAIN_MS);
    }
}

/// Ends the job, so that it writes no more into the directory.
fn stop(follower: &mut Follower, job: JobUuid) {
    const BY_SIGNAL: u8 = 3;
    let (job, signal, began) = (WhichJob::Uuid(job), Signal::SIGTERM as u8, Instant::now());
    follower.send(|request| FromClient::Stop { request, job, reason: BY_SIGNAL, signal });
    if follower.is_connected() {
        let _ = wait(follower, || (began.elapsed() > ENDS_WITHIN).then(|| "it goes on".into()));
    }
}

/// dcgather's own first line among its errors, else the first line with a word.
fn complaint(log: &[u8]) -> Option<String> {
    let log = String::from_utf8_lossy(log);
    let own = log.lines().find_map(|line| line.strip_prefix("dcgather: "));
    let line = own.or_else(|| log.lines().find(|line| line.contains(char::is_alphabetic)))?;
    Some(dc_model::shown::plain(line).to_string())
}
