//! Merges a job that runs elsewhere: copies its results from the nodes into a directory of dcrun's own, and
//! merges them there as on one machine. Results lost with a node are reported, and computed again.

use super::by_mpi;
use super::follow::{Follower, Merging, Notice};
use super::reach::Reach;
use crate::mailbox::Mailbox;
use crate::merge::{Failed, Merge, Merged, exec, parts, sheet};
use dc_data::client::NodeAt;
use dc_data::fetch::{Outcome, Patience, Wanted, fetch_results};
use dc_gather::{Part, Sheet};
use dc_model::cluster::client::FromClient;
use dc_model::cluster::{NodeRow, NodeState};
use dc_model::job::JobRecord;
use dc_model::{JobUuid, ResultMeta, SubtaskId, exit};
use dc_spool::domain_file::DomainFile;
use dc_spool::files::Dir;
use dc_spool::result::Results;
use dc_spool::spool::{Spool, SpoolError};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a node that does not answer is tried, before checking whether it is lost.
const ROUND: Duration = Duration::from_secs(1);
/// How long a result is asked for that no node gives, although none is lost.
const PATIENCE: Duration = Duration::from_secs(60);

/// The nodes as last reported by the scheduler: the loop writes, the thread that fetches results reads.
pub type Nodes = Arc<Mutex<BTreeMap<u32, NodeRow>>>;

#[derive(Debug)]
pub enum Gathered {
    /// The merge has ended so.
    Merged(Result<Vec<Merged>, Failed>),
    /// These results are lost: nothing is merged, and those already fetched are kept.
    Lost(Vec<SubtaskId>, String),
}

/// All that the thread needs.
struct Gathering {
    reach: Arc<dyn Reach>,
    record: JobRecord,
    path: PathBuf,
    /// The job's own directory, where the results are.
    home: Option<Dir>,
    keep: bool,
    /// Each part with the node that its result was made on, where that is known.
    parts: Vec<(Part, Option<u32>)>,
    sheet: Option<Sheet>,
    nodes: Nodes,
    /// Results that no node would give were computed again once: another time does not help.
    has_again: bool,
    domain: Option<DomainFile>,
    around: exec::Surroundings,
    leash: exec::Leash,
    /// With `--gather=mpi`: the scheduler's address, and where problems are reported.
    by_mpi: Option<(String, Mailbox<Notice>)>,
}

enum Short {
    Failed(Failed),
    Lost(Vec<SubtaskId>, String),
}

fn own(error: &dyn std::fmt::Display) -> Short {
    Short::Failed(Failed { status: exit::DC_ERROR, text: error.to_string() })
}

/// A result that is still to be fetched.
struct Missing {
    subtask: SubtaskId,
    attempt: dc_model::Attempt,
    meta: ResultMeta,
    /// Nodes that may have it: the one that made it, where known, else all; the first one is asked next.
    at: Vec<u32>,
    why: String,
}

impl Follower {
    /// Everything is computed: fetches and merges the results, once.
    pub(super) fn on_merge_due(&mut self) {
        match self.merging {
            Merging::No => {}
            Merging::Under => return,
            // The scheduler was told, and that message was lost.
            Merging::Ended(status) => return self.tell(FromClient::Merged { job: self.job, status }),
        }
        self.merging = Merging::Under;
        let all = parts(&self.front.record, &self.front.job.durable().entries);
        self.share_nodes();
        let gathering = Gathering {
            reach: Arc::clone(&self.reach),
            record: self.front.record.clone(),
            path: self.results_dir.clone(),
            home: self.home.as_ref().map(|home| home.dir().clone()),
            keep: self.named_spool || self.front.view.keep,
            parts: all
                .into_iter()
                .map(|part| (self.front.job.result_on(part.subtask), part))
                .map(|(n, p)| (p, n))
                .collect(),
            sheet: sheet(&self.front.record, &self.front.job.durable().entries),
            nodes: Arc::clone(&self.gathers_from),
            has_again: self.computes_again,
            domain: self.domain.clone(),
            around: self.front.around_command(&self.hello, self.files_max),
            leash: self.front.leash.clone(),
            by_mpi: self.front.view.gathers_by_mpi.then(|| (self.scheduler(), self.mailbox.clone())),
        };
        let told = self.mailbox.clone();
        let thread = std::thread::Builder::new().name("merge".to_owned());
        if let Err(error) = thread.spawn(move || told.push(Notice::Gathered(gathering.run()))) {
            let failed = Failed::own("start a thread", &error);
            self.mailbox.push(Notice::Gathered(Gathered::Merged(Err(failed))));
        }
    }

    fn scheduler(&self) -> String {
        self.target.places.first().map(ToString::to_string).unwrap_or_default()
    }

    /// Passes the current nodes to the thread that fetches results.
    pub(super) fn share_nodes(&self) {
        let mut nodes = self.gathers_from.lock().unwrap_or_else(PoisonError::into_inner);
        *nodes = self.front.job.nodes().map(|row| (row.number, row.clone())).collect();
    }

    pub(super) fn on_gathered(&mut self, gathered: Gathered) {
        match gathered {
            Gathered::Merged(result) => {
                self.front.on_merge_ended();
                self.front.tell_merged(&result);
                let status = result.map_or_else(|failed| failed.status, |_| exit::OK);
                self.merging = Merging::Ended(status);
                self.tell(FromClient::Merged { job: self.job, status });
            }
            Gathered::Lost(subtasks, why) => {
                let these = match subtasks.len() {
                    1 => "1 result is".to_owned(),
                    n => format!("{n} results are"),
                };
                self.front.say_if_not_quiet(format!("{these} lost and computed again: {why}"));
                self.merging = Merging::No;
                self.computes_again = true;
                self.tell(FromClient::ResultsLost { job: self.job, subtasks });
            }
        }
    }
}

impl Gathering {
    fn run(self) -> Gathered {
        if let Some(dir) = &self.home {
            return Gathered::Merged(self.merge(dir));
        }
        let spool = match self.directory() {
            Ok(spool) => spool,
            Err(short) => return short.into(),
        };
        let done = self.bring(spool.dir()).and_then(|()| self.merge(spool.dir()).map_err(Short::Failed));
        // If some results were lost, the others are kept, and not fetched again.
        if !self.keep && !matches!(done, Err(Short::Lost(..))) {
            // A copy that cannot be removed does no harm: the results are on the nodes.
            let _ = spool.remove();
        }
        match done {
            Ok(merged) => Gathered::Merged(Ok(merged)),
            Err(short) => short.into(),
        }
    }

    /// dcrun's own directory: a new one, or the one that this job's results were copied into before.
    fn directory(&self) -> Result<Spool, Short> {
        Spool::make_parents(&self.path).map_err(|error| own(&error))?;
        match Spool::create(&self.path, &self.record) {
            Ok((spool, _)) => Ok(spool),
            Err(taken @ SpoolError::Taken(_)) => {
                let before = Spool::resume(&self.path).ok();
                let before = before.filter(|before| before.job.uuid == self.record.uuid);
                before.map(|before| before.spool).ok_or_else(|| own(&taken))
            }
            Err(error) => Err(own(&error)),
        }
    }

    fn merge(&self, dir: &Dir) -> Result<Vec<Merged>, Failed> {
        let merge = Merge {
            dir: dir.clone(),
            job: self.record.uuid,
            parts: self.parts.iter().map(|(part, _)| part.clone()).collect(),
            sheet: self.sheet.clone(),
            targets: self.record.options.merges.clone(),
            domain: self.domain.clone(),
            blocks: self.record.of_first_program(),
            around: self.around.clone(),
            leash: self.leash.clone(),
            is_whole: true,
        };
        merge.run()
    }

    fn bring(&self, dir: &Dir) -> Result<(), Short> {
        let job: JobUuid = self.record.uuid;
        let results = Results::open(dir, job).map_err(|error| own(&error))?;
        if let Some((scheduler, told)) = &self.by_mpi {
            let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let is_stopped = || self.leash.is_stopped();
            if let Err(why) = by_mpi::bring(&self.path, job, &self.parts, &nodes, scheduler, is_stopped) {
                told.push(Notice::Said(format!(
                    "results cannot be gathered by MPI, and are fetched from their nodes: {why}"
                )));
            }
        }
        let began = Instant::now();
        let mut missing = self.wanted();
        loop {
            let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner).clone();
            let mut lost = BTreeMap::new();
            let wanted: Vec<Wanted> = missing.values().map(Missing::wanted).collect();
            let at = self.addresses(&nodes, &wanted, &mut missing);
            let patience = Patience(ROUND);
            let fetched =
                fetch_results(job, &wanted, &at, &results, patience, |one, outcome| match outcome {
                    Outcome::Fetched => drop(missing.remove(&one.subtask)),
                    Outcome::Lost(why) => drop(lost.insert(one.subtask, why)),
                });
            fetched.map_err(|error| own(&error))?;
            if missing.is_empty() {
                return Ok(());
            }
            for (subtask, why) in lost {
                if let Some(one) = missing.get_mut(&subtask) {
                    let from = one.at.first().and_then(|node| nodes.get(node));
                    one.why = format!("{}: {why}", from.map_or("a node", |row| &row.name));
                    one.at.rotate_left(1);
                }
            }
            self.look_whether_lost(&missing, began)?;
            std::thread::park_timeout(ROUND / 4);
        }
    }

    fn wanted(&self) -> BTreeMap<SubtaskId, Missing> {
        let all: Vec<u32> =
            self.nodes.lock().unwrap_or_else(PoisonError::into_inner).keys().copied().collect();
        // For a part that left no result, the merge itself reports the error.
        let committed = self.parts.iter().filter_map(|(part, node)| Some((part, node, part.committed?)));
        let missing = committed.map(|(part, node, (attempt, meta))| {
            let at = node.map_or_else(|| all.clone(), |node| vec![node]);
            let why = "its node is unknown".to_owned();
            (part.subtask, Missing { subtask: part.subtask, attempt, meta, at, why })
        });
        missing.collect()
    }

    /// The addresses of these nodes. If one has none, the reason is kept with its missing results.
    fn addresses(
        &self,
        nodes: &BTreeMap<u32, NodeRow>,
        wanted: &[Wanted],
        missing: &mut BTreeMap<SubtaskId, Missing>,
    ) -> BTreeMap<u32, NodeAt> {
        let mut found = BTreeMap::new();
        for one in wanted {
            let Some(row) = nodes.get(&one.node).filter(|_| !found.contains_key(&one.node)) else { continue };
            match self.reach.at(row) {
                Ok(at) => drop(found.insert(one.node, at)),
                Err(why) => {
                    if let Some(one) = missing.get_mut(&one.subtask) {
                        one.why = format!("{}: {why}", row.name);
                    }
                }
            }
        }
        found
    }

    /// Results of lost nodes must be computed again at once; others after `PATIENCE`, and only once.
    fn look_whether_lost(&self, missing: &BTreeMap<SubtaskId, Missing>, began: Instant) -> Result<(), Short> {
        let nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let is_lost = |node: &u32| nodes.get(node).is_none_or(|row| row.state == NodeState::Lost);
        let of_lost: Vec<&Missing> = missing.values().filter(|one| one.at.iter().all(is_lost)).collect();
        if let Some(first) = of_lost.first() {
            let name = first.at.first().and_then(|node| nodes.get(node)).map_or("a node", |row| &row.name);
            let why = format!("{name} is lost");
            return Err(Short::Lost(of_lost.iter().map(|one| one.subtask).collect(), why));
        }
        let Some(first) = missing.values().next().filter(|_| began.elapsed() >= PATIENCE) else {
            return if self.leash.is_stopped() { Err(self.refused(missing)) } else { Ok(()) };
        };
        if self.has_again {
            return Err(self.refused(missing));
        }
        Err(Short::Lost(missing.keys().copied().collect(), first.why.clone()))
    }

    fn refused(&self, missing: &BTreeMap<SubtaskId, Missing>) -> Short {
        let first = missing.values().next();
        let (subtask, why) = first.map_or((SubtaskId(0), ""), |one| (one.subtask, &one.why));
        own(&format!("the result of subtask {subtask} cannot be fetched: {why}"))
    }
}

impl Missing {
    fn wanted(&self) -> Wanted {
        let node = self.at.first().copied().unwrap_or(u32::MAX);
        Wanted { node, subtask: self.subtask, attempt: self.attempt, meta: self.meta }
    }
}

impl From<Short> for Gathered {
    fn from(short: Short) -> Self {
        match short {
            Short::Failed(failed) => Self::Merged(Err(failed)),
            Short::Lost(subtasks, why) => Self::Lost(subtasks, why),
        }
    }
}
