//! The waits that an export records beside those of its replays, as text and as JSON.

use super::export::SacctExport;
use super::replay::{CpusAndGpus, ReplayOutcome};
use dc_model::format::{count_with_noun, format_clock, format_count};
use dc_model::syntax::escape::escape_controls;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The fewest CPUs of each class of jobs.
const SIZE_CLASSES: [u32; 5] = [1, 2, 9, 65, 513];
const REASONS_SHOWN_MAX: usize = 20;
const JOBS_SHOWN_MAX: usize = 5;
const RECORDED_NAME: &str = "recorded";

/// In seconds.
#[derive(Clone, Copy, Debug)]
struct WaitStatistics {
    median: u64,
    p90: u64,
    mean: f64,
}

impl WaitStatistics {
    /// Percentiles are by nearest rank. `waits` is not empty.
    fn new(mut waits: Vec<u64>) -> Self {
        waits.sort_unstable();
        let [median, p90] = [50, 90].map(|percent| waits[(waits.len() * percent).div_ceil(100) - 1]);
        Self { median, p90, mean: waits.iter().sum::<u64>() as f64 / waits.len() as f64 }
    }
}

/// The jobs of one queue and size; `None` stands for all.
#[derive(Debug)]
struct WaitGroup<'a> {
    queue: Option<&'a str>,
    size_class: Option<usize>,
    jobs: usize,
    /// Those that were recorded, then those of each replay.
    waits: Vec<WaitStatistics>,
}

impl WaitGroup<'_> {
    fn cpu_range(&self) -> (Option<u32>, Option<u32>) {
        let class = |offset| SIZE_CLASSES.get(self.size_class? + offset).copied();
        (class(0), class(1).map(|next| next - 1))
    }

    fn cells(&self) -> Vec<String> {
        let cpus = match self.cpu_range() {
            (None, _) => "all".to_owned(),
            (Some(least), None) => format!("{least}+"),
            (Some(least), Some(most)) if least == most => least.to_string(),
            (Some(least), Some(most)) => format!("{least}-{most}"),
        };
        let queue = match self.queue {
            Some("") => "-".to_owned(),
            Some(name) => escape_controls(name),
            None => "(all)".to_owned(),
        };
        let times = self.waits.iter().flat_map(|it| [it.median, it.p90, it.mean.round() as u64]);
        [queue, cpus, self.jobs.to_string()]
            .into_iter()
            .chain(times.map(|s| format_clock(s * 1000)))
            .collect()
    }
}

#[derive(Debug)]
pub struct WaitReport<'a> {
    export: &'a SacctExport,
    /// Each replay, with the name of its dc.toml. There is at least one.
    replays: &'a [(String, ReplayOutcome)],
    groups: Vec<WaitGroup<'a>>,
    running_at_first: usize,
    recorded_seconds: CpusAndGpus,
}

impl<'a> WaitReport<'a> {
    /// Compares the jobs that start in all replays.
    #[must_use]
    pub fn new(export: &'a SacctExport, replays: &'a [(String, ReplayOutcome)]) -> Self {
        let mut members = BTreeMap::<_, Vec<usize>>::new();
        let mut recorded_seconds = CpusAndGpus::default();
        for (index, job) in export.jobs.iter().enumerate() {
            recorded_seconds.add_run(export, job, job.start..job.start + export.run_time_s(job));
            if export.is_running_at_first(job) || replays.iter().any(|it| it.1.starts[index].is_none()) {
                continue;
            }
            let request = export.request_of(job);
            let class = SIZE_CLASSES.iter().rposition(|least| request.cpus >= *least);
            let queue = Some(&*request.queue);
            for key in [(None, None), (None, class), (queue, None), (queue, class)] {
                members.entry(key).or_default().push(index);
            }
        }
        let group = |((queue, size_class), indices): (_, Vec<usize>)| {
            let statistics = |start: &dyn Fn(usize) -> u64| {
                WaitStatistics::new(
                    indices.iter().map(|at| start(*at).saturating_sub(export.jobs[*at].eligible)).collect(),
                )
            };
            let mut waits = vec![statistics(&|at| export.jobs[at].start)];
            waits.extend(replays.iter().map(|it| statistics(&|at| it.1.starts[at].unwrap_or(0))));
            WaitGroup { queue, size_class, jobs: indices.len(), waits }
        };
        let running_at_first = export.jobs.iter().filter(|job| export.is_running_at_first(job)).count();
        Self {
            export,
            replays,
            groups: members.into_iter().map(group).collect(),
            running_at_first,
            recorded_seconds,
        }
    }

    fn compared_count(&self) -> usize {
        match self.groups.first() {
            Some(all) => all.jobs,
            None => 0,
        }
    }

    /// The shares of the CPUs and of the GPUs that jobs held: as recorded, then in each replay.
    fn utilisations(&self) -> Vec<[Option<f64>; 2]> {
        let seconds = self.export.until.saturating_sub(self.export.from) as f64;
        let recorded = self.replays.first().map(|it| (self.recorded_seconds, it.1.capacity));
        let all =
            recorded.into_iter().chain(self.replays.iter().map(|it| (it.1.used_seconds, it.1.capacity)));
        let share = |used: f64, count: f64| {
            if count * seconds > 0.0 { Some(used / (count * seconds)) } else { None }
        };
        all.map(|(used, has)| [share(used.cpus, has.cpus), share(used.gpus, has.gpus)]).collect()
    }

    /// Each reason with the ids of its jobs, the most frequent first.
    fn reasons(&self, jobs: &'a BTreeMap<String, Vec<usize>>) -> Vec<(&'a str, Vec<&'a str>)> {
        let ids =
            |indices: &Vec<usize>| indices.iter().map(|at| &*self.export.jobs[*at].id).collect::<Vec<_>>();
        let mut all: Vec<_> = jobs.iter().map(|(why, indices)| (&**why, ids(indices))).collect();
        all.sort_by_key(|it| std::cmp::Reverse(it.1.len()));
        all
    }

    #[must_use]
    pub fn to_json(&self) -> Value {
        let reasons = |jobs| -> Vec<_> {
            self.reasons(jobs)
                .into_iter()
                .map(|(reason, jobs)| json!({ "reason": reason, "jobs": jobs }))
                .collect()
        };
        let shares: Vec<_> =
            self.utilisations().iter().map(|[cpus, gpus]| json!({ "cpus": cpus, "gpus": gpus })).collect();
        let replay = |((config, it), utilisation): (&'a (String, ReplayOutcome), &Value)| {
            json!({
                "config": config, "nodes": it.nodes, "cpus": it.capacity.cpus as u64, "gpus": it.capacity.gpus as u64,
                "utilisation": utilisation, "refused": reasons(&it.refused), "stuck": reasons(&it.stuck), "notes": it.notes,
            })
        };
        let group = |it: &WaitGroup<'_>| {
            let waits: Vec<_> = it
                .waits
                .iter()
                .map(|it| json!({ "median_s": it.median, "p90_s": it.p90, "mean_s": it.mean }))
                .collect();
            let (least, most) = it.cpu_range();
            json!({
                "queue": it.queue, "cpus_min": least, "cpus_max": most, "jobs": it.jobs, "recorded": waits[0], "replays": waits[1..],
            })
        };
        json!({
            "v": 1,
            "from": self.export.from,
            "until": self.export.until,
            "jobs": {
                "started": self.export.jobs.len(), "never_started": self.export.never_started,
                "running_at_first": self.running_at_first, "compared": self.compared_count(),
            },
            "utilisation": shares.first(),
            "replays": self.replays.iter().zip(shares.iter().skip(1)).map(replay).collect::<Vec<_>>(),
            "waits": self.groups.iter().map(group).collect::<Vec<_>>(),
        })
    }

    #[must_use]
    pub fn to_text(&self, zone: &TimeZone) -> String {
        let date = |s: u64| {
            Timestamp::from_second(s as i64)
                .unwrap_or_default()
                .to_zoned_datetime(zone.clone())
                .strftime("%F %T")
                .to_string()
        };
        let mut text = format!(
            "{} from {} to {}: {} compared, {} running at first, {} never started\n",
            count_with_noun(self.export.jobs.len() as u64 + self.export.never_started, "job", "jobs"),
            date(self.export.from),
            date(self.export.until),
            format_count(self.compared_count() as u64),
            format_count(self.running_at_first as u64),
            format_count(self.export.never_started),
        );
        let names: Vec<_> = [RECORDED_NAME]
            .into_iter()
            .chain(self.replays.iter().map(|it| &*it.0))
            .map(escape_controls)
            .collect();
        text += &self.wait_table(&names);
        text.push('\n');
        let width = names.iter().map(|it| it.chars().count()).max().unwrap_or(0);
        let sites = self.replays.iter().take(1).chain(self.replays).map(|it| &it.1);
        for ((name, [cpus, gpus]), site) in names.iter().zip(self.utilisations()).zip(sites) {
            let of = |share: Option<f64>, count: f64, one, many| {
                format!(
                    "{:.1} % of {}",
                    100.0 * share.unwrap_or(0.0),
                    count_with_noun(count as u64, one, many)
                )
            };
            let gpus = gpus
                .map(|_| format!(", {}", of(gpus, site.capacity.gpus, "GPU", "GPUs")))
                .unwrap_or_default();
            let _ =
                writeln!(text, "{name:<width$}  used {}{gpus}", of(cpus, site.capacity.cpus, "CPU", "CPUs"));
        }
        for (name, (_, replay)) in names[1..].iter().zip(self.replays) {
            replay.notes.iter().for_each(|note| _ = writeln!(text, "{name}: {note}"));
            text += &self.reason_lines(&format!("{name} refuses"), &replay.refused);
            text += &self.reason_lines(&format!("{name} never starts"), &replay.stuck);
        }
        text
    }

    fn wait_table(&self, names: &[String]) -> String {
        const LABEL_COLUMNS: usize = 3;
        let header =
            ["QUEUE", "CPUS", "JOBS"].into_iter().chain(names.iter().flat_map(|_| ["MEDIAN", "90%", "MEAN"]));
        let mut rows = vec![header.map(str::to_owned).collect::<Vec<_>>()];
        // With one queue, or with jobs of one size, the line for all of them would repeat that for the one.
        let is_repeated = |it: &&WaitGroup<'_>| {
            let is_part = |other: &WaitGroup<'_>| match (it.queue, it.size_class) {
                (None, _) if other.queue.is_some() => other.jobs == self.compared_count(),
                (_, None) => (other.queue, other.jobs) == (it.queue, it.jobs) && other.size_class.is_some(),
                _ => false,
            };
            self.groups.iter().any(is_part)
        };
        rows.extend(self.groups.iter().filter(|it| !is_repeated(it)).map(WaitGroup::cells));
        let width_of = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let mut widths: Vec<_> = (0..rows[0].len()).map(|column| width_of(column) + 2).collect();
        let mut text = format!("\n{:width$}", "WAITS", width = widths[..LABEL_COLUMNS].iter().sum());
        for (name, own) in names.iter().zip(widths[LABEL_COLUMNS..].chunks_mut(3)) {
            own[0] += (name.chars().count() + 2).saturating_sub(own.iter().sum()) + 2;
            let _ = write!(text, "    {:-^width$}", name, width = own.iter().sum::<usize>() - 4);
        }
        for row in &rows {
            text.push('\n');
            for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
                let _ =
                    if column < 2 { write!(text, "{cell:<width$}") } else { write!(text, "{cell:>width$}") };
            }
        }
        text + "\n"
    }

    fn reason_lines(&self, heading: &str, jobs: &'a BTreeMap<String, Vec<usize>>) -> String {
        let reasons = self.reasons(jobs);
        let count = jobs.values().map(Vec::len).sum::<usize>() as u64;
        if count == 0 {
            return String::new();
        }
        let mut text =
            format!("\n{heading} {}, left out of the waits:\n", count_with_noun(count, "job", "jobs"));
        for (why, ids) in reasons.iter().take(REASONS_SHOWN_MAX) {
            let (shown, more) = ids.split_at(ids.len().min(JOBS_SHOWN_MAX));
            let more = if more.is_empty() {
                String::new()
            } else {
                format!(" and {} more", format_count(more.len() as u64))
            };
            let _ = writeln!(text, "  {}", escape_controls(&format!("{}{more}: {why}", shown.join(", "))));
        }
        if reasons.len() > REASONS_SHOWN_MAX {
            let _ = writeln!(text, "  and others: --json lists all {} reasons", reasons.len());
        }
        text
    }
}
