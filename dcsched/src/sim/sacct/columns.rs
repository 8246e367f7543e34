//! The header of an sacct export, and the fields of its lines. sacct does not quote a `|` in a name or a constraint.

/// The columns that a replay reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SacctColumn {
    JobId,
    JobIdRaw,
    JobName,
    Cluster,
    User,
    Uid,
    Account,
    Partition,
    Qos,
    Reservation,
    Constraints,
    Submit,
    Eligible,
    Start,
    End,
    Elapsed,
    ElapsedRaw,
    Timelimit,
    TimelimitRaw,
    State,
    ReqTres,
    AllocTres,
    ReqMem,
    ReqCpus,
    AllocCpus,
    NCpus,
    ReqNodes,
    AllocNodes,
    NNodes,
    NodeList,
}

use SacctColumn::*;
use dc_model::syntax::text::FileText;

/// In the order of [`SacctColumn`].
const COLUMN_NAMES: [&str; NodeList as usize + 1] = [
    "JobID",
    "JobIDRaw",
    "JobName",
    "Cluster",
    "User",
    "UID",
    "Account",
    "Partition",
    "QOS",
    "Reservation",
    "Constraints",
    "Submit",
    "Eligible",
    "Start",
    "End",
    "Elapsed",
    "ElapsedRaw",
    "Timelimit",
    "TimelimitRaw",
    "State",
    "ReqTRES",
    "AllocTRES",
    "ReqMem",
    "ReqCPUS",
    "AllocCPUS",
    "NCPUS",
    "ReqNodes",
    "AllocNodes",
    "NNodes",
    "NodeList",
];
/// An export needs one column of each list.
const REQUIRED_COLUMNS: [&[SacctColumn]; 5] = [
    &[JobId, JobIdRaw],
    &[Submit, Eligible],
    &[Start],
    &[End, Elapsed, ElapsedRaw],
    &[AllocTres, ReqTres, AllocCpus, NCpus, ReqCpus],
];
/// The columns whose text may hold the delimiter, the most likely first.
const FREE_TEXT_COLUMNS: [&str; 8] =
    ["Constraints", "JobName", "SubmitLine", "Comment", "AdminComment", "SystemComment", "WorkDir", "Extra"];
const EXTRA_DELIMITERS_MAX: usize = 64;
const SPLITS_TRIED_MAX: usize = 10_000;
pub const EXPORT_HINT: &str = "export with the sacct line in dc-replay(7)";

impl SacctColumn {
    pub fn name(self) -> &'static str {
        COLUMN_NAMES[self as usize]
    }
}

/// Whether a file that begins with these bytes is from sacct, and not in the Standard Workload Format.
#[must_use]
pub fn looks_like_export(head: &[u8]) -> bool {
    let text = FileText::decode(head).lossy().to_ascii_lowercase();
    let first = text.trim_start().lines().next().unwrap_or_default();
    let data = first.split(';').next().unwrap_or_default();
    !data.is_empty() && first.contains("jobid") || data.contains('|')
}

#[derive(Debug)]
pub struct SacctHeader {
    delimiter: char,
    field_count: usize,
    positions: [Option<usize>; COLUMN_NAMES.len()],
    free_text_positions: Vec<usize>,
}

/// The fields of one line.
pub struct SacctFields<'a> {
    header: &'a SacctHeader,
    fields: Vec<&'a str>,
}

fn unquoted(field: &str) -> &str {
    let field = field.trim();
    field.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(field)
}

impl SacctHeader {
    pub fn parse(line: &str) -> Result<Self, String> {
        let delimiter = ['|', '\t', ';'].into_iter().find(|it| line.contains(*it));
        let delimiter = delimiter.ok_or(format!("the columns are not separated by |: {EXPORT_HINT}"))?;
        let names: Vec<_> = line.split(delimiter).map(unquoted).collect();
        let position = |wanted: &str| names.iter().position(|name| name.eq_ignore_ascii_case(wanted));
        let header = Self {
            delimiter,
            field_count: names.len(),
            positions: COLUMN_NAMES.map(position),
            free_text_positions: FREE_TEXT_COLUMNS.into_iter().filter_map(position).collect(),
        };
        match REQUIRED_COLUMNS.iter().find(|any| !any.iter().any(|it| header.has(*it))) {
            Some(missing) => Err(format!("the header has no column {}: {EXPORT_HINT}", missing[0].name())),
            None => Ok(header),
        }
    }

    pub fn has(&self, column: SacctColumn) -> bool {
        self.positions[column as usize].is_some()
    }

    /// Reads a line with `read`. If it has too many delimiters, each way of counting them as text is tried in turn.
    pub fn read_line<T>(
        &self,
        line: &str,
        mut read: impl FnMut(&SacctFields<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        let ends: Vec<_> = line.match_indices(self.delimiter).map(|it| it.0).chain([line.len()]).collect();
        let wrong_count =
            || format!("it has {} fields, and the header {}: {EXPORT_HINT}", ends.len(), self.field_count);
        let extra = ends.len().checked_sub(self.field_count).filter(|it| *it <= EXTRA_DELIMITERS_MAX);
        let extra = extra.ok_or_else(wrong_count)?;
        // `owners` has, for each extra delimiter, an index in `free_text_positions`.
        let split = |owners: &[usize]| {
            let mut from = 0;
            let mut next = 0;
            let field = |position| {
                next += 1 + owners.iter().filter(|it| self.free_text_positions[**it] == position).count();
                let start = std::mem::replace(&mut from, ends[next - 1] + 1);
                unquoted(&line[start..ends[next - 1]])
            };
            SacctFields { header: self, fields: (0..self.field_count).map(field).collect() }
        };
        if extra == 0 {
            return read(&split(&[]));
        }
        let columns = self.free_text_positions.len();
        let next_owners = |owners: &Vec<usize>| {
            let at = owners.iter().rposition(|it| it + 1 < columns)?;
            Some([&owners[..at], &vec![owners[at] + 1; extra - at]].concat())
        };
        let first_way = if columns > 0 { Some(vec![0; extra]) } else { None };
        let ways = std::iter::successors(first_way, next_owners);
        let is_plausible = |it: &SacctFields<'_>| {
            it.get(Constraints).is_empty()
                || it.get(Constraints).split(self.delimiter).all(|it| !it.is_empty())
        };
        let mut ways = ways.take(SPLITS_TRIED_MAX).map(|owners| split(&owners)).filter(is_plausible);
        ways.find_map(|fields| read(&fields).ok()).ok_or_else(wrong_count)
    }
}

impl<'a> SacctFields<'a> {
    /// The text of a column; empty if the export lacks it.
    pub fn get(&self, column: SacctColumn) -> &'a str {
        match self.header.positions[column as usize] {
            Some(position) => self.fields[position],
            None => "",
        }
    }

    /// Parses a column. An error names it and its text.
    pub fn parse<T>(
        &self,
        column: SacctColumn,
        parse: impl FnOnce(&'a str) -> Result<T, &'static str>,
    ) -> Result<T, String> {
        let text = self.get(column);
        parse(text).map_err(|why| format!("{} {:.80}: {why}", column.name(), text.escape_debug().to_string()))
    }
}
