//! Adds a complete run's times to those of earlier runs, and writes them out on request.

use super::times::{self, Times};
use super::{Learning, apply, is_worth, longest_first_ns, node, now_s};
use crate::run::prepare::{SetupError, Surroundings, work};
use crate::run::request::{NewJob, Split, Work};
use dc_client::report::Account;
use dc_domain::{Domain, Meaning, Selection};
use dc_merge::Dtype;
use dc_merge::npy::{self, Header};
use dc_model::cost::Measurements;
use dc_model::job::{DomainKind, JobRecord};
use dc_spool::cost::CostError;
use dc_sys::files::{NewFile, shown};
use dcsched_core::field::{self, Shape};
use std::io::{BufWriter, Write};
use std::path::Path;

/// Below this mean run time, timings show mostly launch overhead.
const MEAN_NS_MIN: u64 = 10_000_000;

/// How the user would ask for a learned split of this job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Learnable {
    split: String,
    area_max: Option<u64>,
}

impl Learnable {
    pub fn of(job: &NewJob) -> Option<Self> {
        let split = match job.work {
            Work::Domain { split: Split::Default, .. } => "learned".to_owned(),
            Work::Domain { split: Split::Auto, .. } => "learned:auto".to_owned(),
            Work::Domain { split: Split::Blocks(blocks), .. } => format!("learned:{blocks}"),
            _ => return None,
        };
        Some(Self { split, area_max: job.cutting.area_max })
    }
}

/// The time that a learned split is predicted to save.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Saving {
    /// The value of `--split`.
    pub split: String,
    pub predicted_ns: u64,
    pub saved_ns: u64,
}

/// The outcome of saving a run's timings.
#[derive(Default, Debug)]
pub struct Kept {
    pub saving: Option<Saving>,
    /// Why the timings could not be stored.
    pub trouble: Option<CostError>,
    /// Why the file of `--save-cost` was not written.
    pub unsaved: Option<SetupError>,
}

impl Learning {
    /// Saves the subtask timings of a job whose subtasks are all done. `host` names a cluster's node.
    pub fn keep_times(
        &mut self,
        record: &JobRecord,
        account: &Account,
        host: &dyn Fn(u32) -> String,
        save: Option<&Path>,
    ) -> Kept {
        let mut kept = Kept::default();
        let Some(times) = self.times.as_ref().filter(|_| save.is_some() || times::are_distinct(record))
        else {
            kept.unsaved = save.map(|_| SetupError::Cost(apply::too_large("--save-cost")));
            return kept;
        };
        let took = account.took();
        let sum_ns = took.iter().fold(0, |sum, it| it.ns.saturating_add(sum));
        let is_telling = !took.is_empty() && (save.is_some() || sum_ns / took.len() as u64 >= MEAN_NS_MIN);
        if !is_telling && save.is_none() {
            return kept;
        }
        let domain = self.domain.take().or_else(|| read_domain(record));
        let (mut known, is_writable) = match times.read() {
            Ok(known) => (known, true),
            Err(error) => (Measurements::default(), matches!(error, CostError::Damaged(_))),
        };
        if is_telling && domain.is_some() == times::grid(record).is_some() {
            let run = times::timings(record, &took, host);
            match &domain {
                Some(domain) => field::learn(&mut known, domain, run),
                None => known.add(run),
            }
            (known.node, known.arguments, known.last_s) = (node(&self.shape), self.arguments, now_s());
            let spans = account.spans();
            known.extra_ns =
                spans.map_or(known.extra_ns, |(wall_ns, busy_ns)| wall_ns.saturating_sub(busy_ns));
            kept.trouble = is_writable.then(|| times.write(&known).err()).flatten();
            kept.saving =
                domain.as_ref().zip(spans).and_then(|(it, spans)| self.saving(&known, record, it, spans.0));
        }
        kept.unsaved = save.and_then(|file| write_cost(file, &known, record, domain.as_ref()).err());
        kept
    }

    fn saving(
        &self,
        known: &Measurements,
        record: &JobRecord,
        domain: &Domain,
        wall_ns: u64,
    ) -> Option<Saving> {
        let (Learnable { split, area_max }, slots) = self.learnable.clone()?;
        let blocks = field::cut(known, domain, &times::blocks(record), Shape { slots, area_max })?;
        let longest_ns = longest_first_ns(&field::predict(known, domain, &blocks)?, slots);
        let predicted_ns =
            (longest_ns / u64::from(record.options.cores.max(1))).saturating_add(known.extra_ns);
        is_worth(wall_ns, predicted_ns).then(|| Saving {
            split,
            predicted_ns,
            saved_ns: wall_ns - predicted_ns,
        })
    }
}

/// The job's domain, if its file is unchanged.
fn read_domain(record: &JobRecord) -> Option<Domain> {
    let grid = times::grid(record).filter(|grid| grid.file.path.is_file())?;
    let meaning = if grid.kind == DomainKind::Mask { Meaning::Mask } else { Meaning::Weights };
    let selection = if grid.selection.is_empty() {
        Selection::default()
    } else {
        Selection::parse(&grid.selection).ok()?
    };
    let found = work::read_domain(&grid.file.path, meaning, selection).ok()?;
    found.file.same_content(&grid.file).then_some(found.domain)
}

/// Refuses a file for `--save-cost` that could not be written after the run, or is one of the job's own.
pub fn check_target(
    file: &Path,
    record: &JobRecord,
    list: Option<&Path>,
    at: &Surroundings,
) -> Result<(), SetupError> {
    Times::of(record, at).ok_or_else(|| SetupError::Cost(apply::too_large("--save-cost")))?;
    let real = |path: &Path| NewFile::real_target(path).ok();
    let inputs = record.domain.iter().map(|it| &*it.file.path).chain(list).chain([&*record.kernel.path]);
    let mut used = inputs.chain(record.options.merges.iter().map(|merge| &*merge.path));
    if used.any(|path| real(path).is_some_and(|path| Some(path) == real(file))) {
        return Err(SetupError::Cost(format!(
            "--save-cost {}: the job uses this file; give another",
            shown(file)
        )));
    }
    NewFile::at_target(file).map(drop).map_err(|error| SetupError::Cost(format!("--save-cost: {error}")))
}

/// Writes the costs measured by earlier runs to the file of `--save-cost`.
pub fn save_known(
    file: &Path,
    record: &JobRecord,
    domain: Option<&Domain>,
    at: &Surroundings,
) -> Result<(), SetupError> {
    let known = Times::of(record, at).map(|times| times.read()).transpose();
    let known = known.map_err(|error| SetupError::Cost(format!("--save-cost: {error}")))?;
    write_cost(file, &known.unwrap_or_default(), record, domain.filter(|_| times::grid(record).is_some()))
}

fn write_cost(
    file: &Path,
    known: &Measurements,
    record: &JobRecord,
    domain: Option<&Domain>,
) -> Result<(), SetupError> {
    let failed = |why: &dyn std::fmt::Display| SetupError::Cost(format!("--save-cost: {why}"));
    let unmeasured =
        || failed(&"no times of this job are known; it must run to its end once, an MPI job with --mpi-time");
    let seconds = times::predict(known, record, domain).ok_or_else(unmeasured)?;
    let mut new = NewFile::at_target(file).map_err(|error| failed(&error))?;
    let mut out = BufWriter::new(&mut new);
    let written = match domain.and_then(|domain| field::weighted(domain, known.field.as_ref())) {
        Some(weights) => write_npy(&weights, &mut out),
        None => seconds.iter().zip(record.subtasks.iter()).try_for_each(|(ns, subtask)| {
            writeln!(out, "{:.6}", *ns as f64 * f64::from(subtask.cores) / 1e9)
        }),
    };
    written
        .and_then(|()| out.flush())
        .map_err(|error| failed(&format!("cannot write {}: {error}", shown(file))))?;
    drop(out);
    new.commit_target().map_err(|error| failed(&error))
}

fn write_npy(weights: &Domain, out: &mut impl Write) -> std::io::Result<()> {
    let header = Header { dtype: Dtype::U2, shape: vec![weights.ny().into(), weights.nx().into()] };
    out.write_all(&npy::encode(&header).map_err(std::io::Error::other)?)?;
    let mut cells = (0..weights.ny()).flat_map(|y| (0..weights.nx()).map(move |x| (x, y)));
    cells.try_for_each(|(x, y)| out.write_all(&(weights.weight(x, y) as u16).to_le_bytes()))
}
