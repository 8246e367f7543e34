//! The SQLite file of ended jobs. Statements are built from constants alone; every value is a bound parameter.
//!
//! The database uses a rollback journal, not WAL, so that a query needs no disk space.

use crate::history::StoredHistory;
use crate::history::table::{self as history_table, HistoryBatch};
use crate::interim;
use crate::sums::{PeriodSums, SUMMED_COLUMNS};
use dc_model::cluster::query::accounting::{
    AccountingEntry, AccountingQuery, AccountingRow, AccountingTotals, JOBS_PER_PAGE, NOT_ENDED_MS,
};

use dc_model::cluster::RunId;
use jiff::tz::TimeZone;
use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags, params_from_iter};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use thiserror::Error;

/// SQLite's `user_version` of this schema. Earlier versions lack columns, and get them with the next write.
const SCHEMA_VERSION: i64 = 4;
/// Maximum number of rows in a usage report.
const REPORT_ROWS_MAX: usize = 50_000;

const CREATE_INDEXES_SQL: &str = "
    CREATE UNIQUE INDEX by_end ON jobs (ended_ms, id, position);
    CREATE INDEX by_user ON jobs (uid, ended_ms, id, position);
    CREATE INDEX by_id ON jobs (id);
    CREATE INDEX by_parent ON jobs (parent);";

/// The indexes of version 4.
const CREATE_ADDED_INDEXES_SQL: &str = "
    CREATE INDEX by_number ON jobs (number) WHERE number > 0;
    CREATE UNIQUE INDEX runs_by_end ON runs (ended_ms, id, position);
    CREATE INDEX runs_by_id ON runs (id);
    CREATE INDEX runs_by_parent ON runs (parent);";

#[derive(Debug, Error)]
pub enum AccountingDbError {
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error("it has version {0}, and this dcsched knows version {SCHEMA_VERSION}")]
    Version(i64),
    #[error("the report has more than {REPORT_ROWS_MAX} rows: choose a shorter time, or fewer keys")]
    TooManySums,
}

impl AccountingDbError {
    /// Whether another process is using the database, so that the same call can succeed later.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        match self {
            Self::Sqlite(error) => error.sqlite_error_code() == Some(rusqlite::ErrorCode::DatabaseBusy),
            _ => false,
        }
    }
}

/// Writes accounting entries durably to the database in one transaction, and creates the file if it is missing. Skips
/// entries that are already stored.
pub fn write_entries(
    path: &Path,
    entries: impl IntoIterator<Item = AccountingEntry>,
) -> Result<(), AccountingDbError> {
    write_entries_and_histories(path, entries, &HistoryBatch::default())
}

/// Like [`write_entries`], and writes histories in the same transaction.
pub fn write_entries_and_histories(
    path: &Path,
    entries: impl IntoIterator<Item = AccountingEntry>,
    histories: &HistoryBatch,
) -> Result<(), AccountingDbError> {
    File::options().create(true).append(true).mode(0o600).open(path)?;
    let mut connection = open(path)?;
    // EXTRA syncs the directory too.
    connection.pragma_update(None, "synchronous", "EXTRA")?;
    let transaction = connection.transaction()?;
    if !has_jobs_table(&transaction)? {
        create_table(&transaction, "jobs")?;
        transaction.execute_batch(CREATE_INDEXES_SQL)?;
    }
    let missing = missing_columns(&transaction)?;
    for (name, kind, default) in &missing {
        transaction
            .execute_batch(&format!("ALTER TABLE jobs ADD {name} {kind} NOT NULL DEFAULT {default}"))?;
    }
    if !has_table(&transaction, "runs")? {
        create_table(&transaction, "runs")?;
        transaction.execute_batch(CREATE_ADDED_INDEXES_SQL)?;
    }
    transaction.pragma_update(None, "user_version", SCHEMA_VERSION)?;
    interim::create_table(&transaction, "interim")?;
    insert_entries(&transaction, ["jobs", "runs", "interim"], entries)?;
    history_table::write(&transaction, histories)?;
    Ok(transaction.commit()?)
}

pub(crate) fn open(path: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX)
}

pub(crate) fn has_jobs_table(connection: &Connection) -> Result<bool, AccountingDbError> {
    match connection.pragma_query_value(None, "user_version", |row| row.get(0))? {
        0 => Ok(false),
        1..=SCHEMA_VERSION => Ok(true),
        other => Err(AccountingDbError::Version(other)),
    }
}

fn has_table(connection: &Connection, name: &str) -> rusqlite::Result<bool> {
    connection.prepare("SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ?")?.exists([name])
}

/// A column's name, SQL type and default value.
type SqlColumn = (&'static str, &'static str, &'static str);

fn job_table_columns() -> impl Iterator<Item = SqlColumn> {
    let numbers = AccountingEntry::NUMBER_FIELDS.iter().map(|name| (*name, "INTEGER", "0"));
    numbers.chain(AccountingEntry::TEXT_FIELDS.iter().map(|name| (*name, "TEXT", "''")))
}

/// Lists all columns for an SQL statement. Each `missing` column is replaced by its default value.
fn column_list(missing: &[SqlColumn]) -> String {
    job_table_columns()
        .map(|it| if missing.contains(&it) { it.2 } else { it.0 })
        .collect::<Vec<_>>()
        .join(", ")
}

/// Returns the columns that the `jobs` table lacks because an earlier release created it.
fn missing_columns(connection: &Connection) -> rusqlite::Result<Vec<SqlColumn>> {
    let statement = connection.prepare("SELECT * FROM jobs")?;
    let present: Vec<_> = statement.column_names().collect();
    Ok(job_table_columns().filter(|it| !present.contains(&it.0)).collect())
}

fn create_table(connection: &Connection, table: &'static str) -> rusqlite::Result<()> {
    let columns = job_table_columns()
        .map(|(name, kind, _)| format!("{name} {kind} NOT NULL"))
        .collect::<Vec<_>>()
        .join(", ");
    connection.execute_batch(&format!("CREATE TABLE {table} ({columns}, month TEXT)"))
}

/// A column's name, or its default value if it is `missing`.
fn column_or_default(name: &'static str, missing: &[SqlColumn]) -> &'static str {
    match missing.iter().find(|(other, ..)| *other == name) {
        Some((_, _, default)) => default,
        None => name,
    }
}

pub(crate) fn number_at(row: &rusqlite::Row<'_>, at: usize) -> rusqlite::Result<u64> {
    Ok(row.get::<_, i64>(at)?.try_into().unwrap_or(0))
}

fn to_sql_integer(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Inserts the entries of jobs and tasks into the first table, those of single runs into the second, and interim ones
/// into the third.
fn insert_entries(
    connection: &Connection,
    [jobs, runs, interims]: [&'static str; 3],
    entries: impl IntoIterator<Item = AccountingEntry>,
) -> rusqlite::Result<()> {
    let marks = "?, ".repeat(AccountingEntry::NUMBER_FIELDS.len() + AccountingEntry::TEXT_FIELDS.len());
    let month = "strftime('%Y-%m', ? / 1000, 'unixepoch', 'localtime')";
    let columns = column_list(&[]);
    let prepare = |table| {
        connection
            .prepare(&format!("INSERT OR IGNORE INTO {table} ({columns}, month) VALUES ({marks}{month})"))
    };
    let mut into_jobs = prepare(jobs)?;
    let mut into_runs = prepare(runs)?;
    for entry in entries {
        if interim::is_interim(&entry) {
            interim::insert(connection, interims, &entry)?;
            continue;
        }
        let statement = if entry.run == 0 { &mut into_jobs } else { &mut into_runs };
        let (numbers, texts) = entry.fields();
        let values = numbers
            .into_iter()
            .map(to_sql_integer)
            .chain(texts.into_iter().map(|text| text.to_owned().into()));
        statement.execute(params_from_iter(values.chain([to_sql_integer(entry.ended_ms)])))?;
    }
    Ok(())
}

/// Queries the accounting database together with the recent entries that may be unwritten.
#[derive(Debug)]
pub struct AccountingReader(Connection);

impl AccountingReader {
    pub fn open(
        path: &Path,
        recent: impl IntoIterator<Item = AccountingEntry>,
    ) -> Result<Self, AccountingDbError> {
        let connection = if path.try_exists()? { open(path)? } else { Connection::open_in_memory()? };
        connection.execute_batch("PRAGMA temp_store = MEMORY; BEGIN")?;
        if !has_jobs_table(&connection)? {
            create_table(&connection, "temp.jobs")?;
        }
        if !has_table(&connection, "interim")? {
            interim::create_table(&connection, "temp.interim")?;
        }
        interim::create_table(&connection, "temp.recent_interim")?;
        if !has_table(&connection, "runs")? {
            create_table(&connection, "temp.runs")?;
        }
        create_table(&connection, "temp.recent")?;
        create_table(&connection, "temp.recent_runs")?;
        insert_entries(&connection, ["recent", "recent_runs", "recent_interim"], recent)?;
        for (recent, stored) in [("recent", "jobs"), ("recent_runs", "runs")] {
            connection.execute_batch(&format!(
            "DELETE FROM {recent} WHERE EXISTS (SELECT 1 FROM {stored} WHERE ended_ms = {recent}.ended_ms AND id = {recent}.id AND position = {recent}.position)",
        ))?;
        }
        Ok(Self(connection))
    }

    /// Returns the first [`JOBS_PER_PAGE`] matching jobs, ordered by end time.
    pub fn query_jobs(&self, query: &AccountingQuery) -> Result<Vec<AccountingEntry>, AccountingDbError> {
        let missing = missing_columns(&self.0)?;
        let all_columns = column_list(&[]);
        let mut sources = vec![
            Source::new("jobs", column_list(&missing), &missing),
            Source::new("recent", all_columns.clone(), &[]),
        ];
        if query.by_run {
            for source in sources.iter_mut().filter(|source| source.has_runs) {
                source.condition = " AND +runs = 0";
            }
            sources.extend(["runs", "recent_runs"].map(|table| Source::new(table, all_columns.clone(), &[])));
        }
        let (selected, values) = build_select(&sources, query);
        self.query_rows(&format!("{selected} ORDER BY ended_ms, id, position LIMIT {JOBS_PER_PAGE}"), values)
    }

    /// Returns the entry of a job. For a task, returns its own if it has one, else those that list tasks.
    pub fn entries_of(&self, of: RunId) -> Result<Vec<AccountingEntry>, AccountingDbError> {
        let tables = [("recent", column_list(&[])), ("jobs", column_list(&missing_columns(&self.0)?))];
        let conditions = [
            "position = ?2 AND tasks NOT LIKE '[%' ORDER BY rowid DESC LIMIT 1",
            "?2 > 0 AND tasks LIKE '[%'",
        ];
        for (condition, (table, columns)) in
            conditions.iter().flat_map(|it| tables.iter().map(move |table| (it, table)))
        {
            let sql = format!("SELECT {columns} FROM {table} WHERE id = ?1 AND {condition}");
            let entries = self.query_rows(&sql, [of.job.0, of.position()].map(to_sql_integer).into())?;
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
        Ok(Vec::new())
    }

    pub fn history_of(&self, of: RunId) -> Result<Option<StoredHistory>, AccountingDbError> {
        Ok(history_table::read(&self.0, of)?)
    }

    /// Returns what the jobs that match `query` have used in its period, one row per group. Jobs that have not ended
    /// count until `now_ms`. Months are those of `zone`.
    pub fn query_sums(
        &self,
        query: &AccountingQuery,
        now_ms: u64,
        zone: TimeZone,
    ) -> Result<Vec<AccountingTotals>, AccountingDbError> {
        let missing = missing_columns(&self.0)?;
        let mut sums = PeriodSums::new(query, now_ms, zone);
        let columns = |missing: &[SqlColumn]| {
            let numbers = SUMMED_COLUMNS.iter().map(|name| column_or_default(name, missing));
            numbers
                .chain(sums.key_columns().map(|name| column_or_default(name, missing)))
                .collect::<Vec<_>>()
                .join(", ")
        };
        let sources =
            [Source::new("jobs", columns(&missing), &missing), Source::new("recent", columns(&[]), &[])];
        let (selected, values) = build_select(&sources, query);
        let mut statement = self.0.prepare(&selected)?;
        let mut rows = statement.query(params_from_iter(values))?;
        let interims = interim::read_all(&self.0)?;
        while let Some(row) = rows.next()? {
            sums.add(row, &interims, |id| self.times_of_parts(id, &missing))?;
            if sums.count() > REPORT_ROWS_MAX {
                return Err(AccountingDbError::TooManySums);
            }
        }
        Ok(sums.into_totals())
    }

    /// The start, end and core time of each run of a job, or of each task of an array.
    fn times_of_parts(&self, id: u64, missing: &[SqlColumn]) -> rusqlite::Result<Vec<[u64; 3]>> {
        let single_tasks =
            |missing| format!("AND position > 0 AND {} = 0", column_or_default("runs", missing));
        let sources = [
            ("jobs", single_tasks(missing)),
            ("recent", single_tasks(&[])),
            ("runs", String::new()),
            ("recent_runs", String::new()),
        ];
        let selects = sources.map(|(table, condition)| {
            format!("SELECT started_ms, ended_ms, core_ms FROM {table} WHERE id = ?1 {condition}")
        });
        let mut statement = self.0.prepare(&selects.join(" UNION ALL "))?;
        let parts = statement.query_map([to_sql_integer(id)], |row| {
            Ok([number_at(row, 0)?, number_at(row, 1)?, number_at(row, 2)?])
        })?;
        parts.collect()
    }

    fn query_rows<R: AccountingRow>(
        &self,
        sql: &str,
        values: Vec<Value>,
    ) -> Result<Vec<R>, AccountingDbError> {
        let mut statement = self.0.prepare(sql)?;
        let rows = statement.query_map(params_from_iter(values), |found| {
            let mut row = R::default();
            let (numbers, texts) = row.fields_mut();
            for (at, number) in numbers.into_iter().enumerate() {
                *number = number_at(found, at)?;
            }
            for (at, text) in (R::NUMBER_FIELDS.len()..).zip(texts) {
                *text = found.get(at)?;
            }
            Ok(row)
        })?;
        Ok(rows.collect::<Result<_, _>>()?)
    }
}

/// A table that a query reads.
struct Source {
    table: &'static str,
    columns: String,
    /// Whether the table has the columns of version 4.
    has_runs: bool,
    /// What the rows must meet besides the query.
    condition: &'static str,
}

impl Source {
    fn new(table: &'static str, columns: String, missing: &[SqlColumn]) -> Self {
        Self { table, columns, has_runs: missing.iter().all(|(name, ..)| *name != "runs"), condition: "" }
    }
}

/// Builds the SELECT statement, and its parameters, for the rows of `sources` that match `query`.
fn build_select(sources: &[Source], query: &AccountingQuery) -> (String, Vec<Value>) {
    let mut values = query
        .start_key
        .into_iter()
        .chain([query.until_ms.min(NOT_ENDED_MS)])
        .map(to_sql_integer)
        .collect::<Vec<_>>();
    let mut bind = |list: Vec<Value>| {
        let marks: Vec<_> = (1..=list.len()).map(|at| format!("?{}", values.len() + at)).collect();
        values.extend(list);
        Some(marks.join(", ")).filter(|marks| !marks.is_empty())
    };
    let numbers = |list: &[u64]| list.iter().copied().map(to_sql_integer).collect();
    let texts = |list: &[String]| list.iter().cloned().map(Value::Text).collect();
    // A unary plus keeps SQLite from choosing the column's index. Later pages use the end-time index: with the id
    // index, each page would sort all tasks of an array again.
    let (plus, by_end) = if query.ids.is_empty() && query.numbers.is_empty() || query.start_key[1] > 0 {
        ("", "+")
    } else {
        ("+", "")
    };
    let mut terms = vec![format!(
        "({plus}ended_ms, {plus}id, {plus}position) >= (?1, ?2, ?3) AND {plus}submitted_ms < ?4"
    )];
    terms.extend(
        bind(numbers(&query.ids))
            .map(|ids| format!("({by_end}id IN ({ids}) OR {by_end}parent IN ({ids}) AND +parent > 0)")),
    );
    terms.extend(
        bind(numbers(&query.positions)).map(|marks| format!("(+position IN ({marks}) OR tasks LIKE '[%')")),
    );
    // An array's own row has the usage of its tasks.
    terms.extend((!query.group_by.is_empty()).then(|| "+position = 0".to_owned()));
    terms.extend(query.without_steps.then(|| "+parent = 0".to_owned()));
    terms.extend(bind(numbers(&query.uids)).map(|marks| format!("{plus}uid IN ({marks})")));
    for (column, list) in [("account", texts(&query.accounts)), ("queue", texts(&query.queues))] {
        let Some(marks) = bind(list) else { continue };
        let mut term = format!("{plus}{column} IN ({marks})");
        // A sum has the use from before a job was moved.
        for table in ["interim", "recent_interim"].iter().filter(|_| !query.group_by.is_empty()) {
            term += &format!(" OR +id IN (SELECT id FROM {table} WHERE {column} IN ({marks}))");
        }
        terms.push(format!("({term})"));
    }
    // Steps have their script's user, account and queue, but names and states of their own.
    let mut own_terms = Vec::new();
    for (column, list) in [("name", texts(&query.names)), ("state", texts(&query.states))] {
        own_terms.extend(bind(list).map(|marks| format!("{plus}{column} IN ({marks})")));
    }
    if query.group_by.is_empty() || own_terms.is_empty() {
        terms.extend(own_terms);
    } else {
        // A sum over scripts would lack the core time that is charged to their steps.
        let own = own_terms.join(" AND ");
        let scripts =
            ["jobs", "recent"].map(|table| format!("SELECT id FROM {table} WHERE position = 0 AND {own}"));
        terms.push(format!("({own} OR +parent > 0 AND +parent IN ({}))", scripts.join(" UNION ALL ")));
    }
    let terms = terms.join(" AND ");
    let task_numbers = bind(numbers(&query.numbers));
    let mut selects = Vec::new();
    for Source { table, columns, has_runs, condition } in sources {
        let by_number = match &task_numbers {
            Some(marks) if *has_runs => format!(" AND number > 0 AND number IN ({marks})"),
            Some(_) => " AND 0".to_owned(),
            None => String::new(),
        };
        selects.push(format!("SELECT {columns} FROM {table} WHERE {terms}{condition}{by_number}"));
    }
    (selects.join(" UNION ALL "), values)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jobs 1 to 3 ended in the middle of January 2026, 4 to 7 in February; odd ones are ann's.
    fn entry(id: u64) -> AccountingEntry {
        let ended_ms = 1_768_435_200_000 + id / 4 * 31 * 86_400_000;
        let (user, name) =
            (["bob", "ann"][id as usize % 2].to_owned(), format!("'); DROP TABLE jobs; --{id}"));
        AccountingEntry {
            id,
            uid: id % 2,
            ended_ms,
            charged_ms: id * 10,
            peak_bytes: id,
            user,
            name,
            ..AccountingEntry::default()
        }
    }

    fn query_all() -> AccountingQuery {
        AccountingQuery { until_ms: u64::MAX, ..AccountingQuery::default() }
    }

    #[test]
    fn query_returns_written_and_recent_jobs_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        assert_eq!(
            AccountingReader::open(&path, [entry(1)]).unwrap().query_jobs(&query_all()).unwrap(),
            [entry(1)]
        );
        write_entries(&path, (1..=3).map(entry)).unwrap();
        write_entries(&path, (2..=5).map(entry)).unwrap();
        let step = AccountingEntry { parent: 2, ended_ms: NOT_ENDED_MS, ..entry(8) };
        let view = AccountingReader::open(&path, (5..=7).map(entry).chain([step])).unwrap();
        let ids = |query| view.query_jobs(&query).unwrap().iter().map(|job| job.id).collect::<Vec<_>>();
        assert_eq!(ids(query_all()), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(
            ids(AccountingQuery { start_key: [entry(3).ended_ms, 3, 0], uids: vec![1], ..query_all() }),
            [3, 5, 7]
        );
        assert_eq!(ids(AccountingQuery { names: vec![entry(4).name], ..query_all() }), [4]);
        assert_eq!(ids(AccountingQuery { ids: vec![0, 2], ..query_all() }), [2, 8]);
        assert_eq!(ids(AccountingQuery { ids: vec![2], without_steps: true, ..query_all() }), [2]);
        let sums = view
            .query_sums(
                &AccountingQuery { group_by: vec!["month".into(), "user".into()], ..query_all() },
                0,
                TimeZone::UTC,
            )
            .unwrap();
        let sums: Vec<_> =
            sums.iter().map(|it| (&*it.user, &*it.month, it.jobs, it.core_ms, it.peak_bytes)).collect();
        let ann = [("ann", "2026-01", 2, 40, 3), ("ann", "2026-02", 2, 120, 7)];
        assert_eq!(sums, [ann, [("bob", "2026-01", 1, 20, 2), ("bob", "2026-02", 2, 100, 6)]].concat());
    }

    #[test]
    fn a_sum_by_name_or_state_has_the_steps_of_its_scripts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        let script = AccountingEntry { state: "timeout".into(), ..entry(2) };
        write_entries(&path, [entry(1), AccountingEntry { parent: 2, ..entry(3) }]).unwrap();
        let reader = AccountingReader::open(&path, [script.clone()]).unwrap();
        let sums = AccountingQuery { group_by: vec!["month".into()], ..query_all() };
        let by_name = AccountingQuery { names: vec![script.name], ..sums.clone() };
        let by_state = AccountingQuery { states: vec![script.state], ..sums };
        for query in [by_name, by_state] {
            assert_eq!(reader.query_sums(&query, 0, TimeZone::UTC).unwrap()[0].core_ms, 50);
        }
    }

    #[test]
    fn interim_entries_keep_use_in_its_time_and_account() {
        let second = |count: u64| entry(1).ended_ms + count * 1000;
        let used = |account: &str, core_s: u64| AccountingEntry {
            submitted_ms: second(0),
            started_ms: second(0),
            ended_ms: second(100),
            core_ms: core_s * 1000,
            charged_ms: core_s * 1000,
            account: account.to_owned(),
            ..entry(1)
        };
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        write_entries(&path, [interim::interim_entry(&used("old", 80), second(20))]).unwrap();
        let continued = interim::interim_entry(&used("old", 0), second(60));
        let reader = AccountingReader::open(&path, [continued, used("new", 120)]).unwrap();
        let sums = |accounts: &str, from, until| {
            let query = AccountingQuery {
                group_by: vec!["account".into()],
                accounts: accounts.split_whitespace().map(str::to_owned).collect(),
                start_key: [second(from), 0, 0],
                until_ms: second(until),
                ..query_all()
            };
            let sums = reader.query_sums(&query, second(200), TimeZone::UTC).unwrap();
            sums.iter()
                .map(|sum| format!("{} {} {};", sum.account, sum.jobs, sum.core_ms / 1000))
                .collect::<String>()
        };
        assert_eq!(sums("", 0, 200), "new 1 40;old 0 80;");
        assert_eq!(sums("", 10, 70), "new 0 10;old 0 40;");
        assert_eq!(sums("", 20, 60), "");
        assert_eq!(sums("old", 0, 200), "old 0 80;");
        assert_eq!(sums("new", 0, 200), "new 1 40;");
    }

    #[test]
    fn use_is_booked_to_the_period_in_which_it_happened() {
        const DAY_MS: u64 = 86_400_000;
        let day = |days: u64| entry(1).ended_ms + days * DAY_MS;
        let ran = |id, from, until, core_days: u64| AccountingEntry {
            submitted_ms: day(0),
            started_ms: day(from),
            ended_ms: day(until),
            cores: 1,
            core_ms: core_days * DAY_MS,
            charged_ms: core_days * DAY_MS,
            user: format!("job{id}"),
            ..entry(id)
        };
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        let requeued = AccountingEntry { runs: 2, ..ran(2, 18, 20, 4) };
        let runs =
            [AccountingEntry { run: 1, ..ran(2, 0, 2, 2) }, AccountingEntry { run: 2, ..requeued.clone() }];
        let runs = runs.map(|run| AccountingEntry { core_ms: 2 * DAY_MS, ..run });
        let tasks = [(1, 0, 1), (2, 9, 20)]
            .map(|(position, from, until)| AccountingEntry { position, ..ran(3, from, until, until - from) });
        write_entries(
            &path,
            [ran(1, 0, 20, 160), requeued, ran(3, 0, 20, 12)].into_iter().chain(runs).chain(tasks),
        )
        .unwrap();
        let running = AccountingEntry { ended_ms: NOT_ENDED_MS, ..ran(4, 5, 0, 50) };
        let reader = AccountingReader::open(&path, [running]).unwrap();
        let sums = |key: &str, from, until| {
            let query = AccountingQuery {
                group_by: vec![key.into()],
                start_key: [day(from), 0, 0],
                until_ms: day(until),
                ..query_all()
            };
            let sums = reader.query_sums(&query, day(55), TimeZone::UTC).unwrap();
            sums.iter().map(|sum| (sum.jobs, (sum.core_ms + DAY_MS / 2) / DAY_MS)).collect::<Vec<_>>()
        };
        assert_eq!(sums("user", 1, 10), [(0, 72), (0, 1), (0, 1), (0, 5)]);
        assert_eq!(sums("user", 10, 60), [(1, 80), (1, 2), (1, 10), (0, 45)]);
        let months = sums("month", 0, 60);
        assert_eq!((months.len(), months[1].0), (3, 3));
        assert!(months.iter().map(|(_, days)| days).sum::<u64>().abs_diff(226) <= 1, "{months:?}");
    }

    #[test]
    fn foreign_and_newer_databases_are_rejected_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let (foreign, newer) = (dir.path().join("foreign"), dir.path().join("newer"));
        std::fs::write(&foreign, "some text").unwrap();
        Connection::open(&newer).unwrap().pragma_update(None, "user_version", SCHEMA_VERSION + 1).unwrap();
        for path in [foreign, newer] {
            let before = std::fs::read(&path).unwrap();
            assert!(write_entries(&path, [entry(1)]).is_err() && AccountingReader::open(&path, []).is_err());
            assert_eq!(std::fs::read(&path).unwrap(), before);
        }
    }

    #[test]
    fn version_1_database_is_read_and_migrated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        write_entries(&path, [entry(1)]).unwrap();
        let old = Connection::open(&path).unwrap();
        old.execute_batch("DROP TABLE runs; DROP INDEX by_number").unwrap();
        for name in AccountingEntry::NUMBER_FIELDS[AccountingEntry::ORIGINAL_FIELD_COUNTS.0..]
            .iter()
            .chain(&AccountingEntry::TEXT_FIELDS[AccountingEntry::ORIGINAL_FIELD_COUNTS.1..])
        {
            old.execute_batch(&format!("ALTER TABLE jobs DROP {name}")).unwrap();
        }
        old.pragma_update(None, "user_version", 1).unwrap();
        let both = [entry(1), AccountingEntry { preemptions: 2, comment: "c".into(), ..entry(2) }];
        assert_eq!(
            AccountingReader::open(&path, [both[1].clone()]).unwrap().query_jobs(&query_all()).unwrap(),
            both
        );
        write_entries(&path, [both[1].clone()]).unwrap();
        assert_eq!(AccountingReader::open(&path, []).unwrap().query_jobs(&query_all()).unwrap(), both);
    }

    #[test]
    fn jobs_of_a_version_2_database_are_charged_their_core_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        let job = |id, parent| AccountingEntry { parent, core_ms: 100, gpu_ms: 7, ..entry(id) };
        let all = [job(1, 0), job(2, 1), job(3, 0).with_billing(5000, 500)];
        write_entries(&path, all[..2].to_vec()).unwrap();
        let old = Connection::open(&path).unwrap();
        for name in [
            "mem_bytes",
            "weighted",
            "billing_milli",
            "billing_ms",
            "cpus",
            "batch_cpus",
            "batch_bytes",
            "batch_gpus",
            "batch_host",
        ] {
            old.execute_batch(&format!("ALTER TABLE jobs DROP {name}")).unwrap();
        }
        old.pragma_update(None, "user_version", 2).unwrap();
        let check = |recent: &[AccountingEntry]| {
            let reader = AccountingReader::open(&path, recent.to_vec()).unwrap();
            assert_eq!(reader.query_jobs(&query_all()).unwrap(), all);
            let sums = reader
                .query_sums(
                    &AccountingQuery { group_by: vec!["month".into()], ..query_all() },
                    0,
                    TimeZone::UTC,
                )
                .unwrap();
            assert_eq!((sums[0].billing_ms, sums[0].gpu_ms), (600, 14));
        };
        check(&all[2..]);
        write_entries(&path, all[2..].to_vec()).unwrap();
        check(&[]);
    }

    #[test]
    fn runs_take_the_place_of_their_totals_also_after_version_3() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        write_entries(&path, [entry(1)]).unwrap();
        let old = Connection::open(&path).unwrap();
        old.execute_batch("DROP TABLE runs; DROP INDEX by_number").unwrap();
        for name in ["number", "run", "runs", "interactive"] {
            old.execute_batch(&format!("ALTER TABLE jobs DROP {name}")).unwrap();
        }
        old.pragma_update(None, "user_version", 3).unwrap();
        let first = AccountingEntry { run: 1, ..entry(2) };
        let total = AccountingEntry { runs: 2, ended_ms: first.ended_ms + 5, ..entry(2) };
        let last = AccountingEntry { run: 2, ..total.clone() };
        let task = AccountingEntry { number: 77, position: 1, ..entry(4) };
        let added = [first.clone(), last.clone(), total.clone(), task.clone()];
        let check = || {
            let reader = AccountingReader::open(&path, added.clone()).unwrap();
            let found = |query| reader.query_jobs(&query).unwrap();
            assert_eq!(found(query_all()), [entry(1), total.clone(), task.clone()]);
            let runs = found(AccountingQuery { by_run: true, ..query_all() });
            assert_eq!(runs, [entry(1), first.clone(), last.clone(), task.clone()]);
            assert_eq!(
                found(AccountingQuery { numbers: vec![77], ..query_all() }),
                std::slice::from_ref(&task)
            );
            let sums = reader.query_sums(
                &AccountingQuery { group_by: vec!["month".into()], ..query_all() },
                0,
                TimeZone::UTC,
            );
            assert_eq!(sums.unwrap()[0].jobs, 2);
        };
        check();
        write_entries(&path, added.clone()).unwrap();
        check();
    }

    #[test]
    fn documentation_lists_every_column() {
        let page = include_str!("../../../docs/design/accounting.md");
        for name in AccountingEntry::NUMBER_FIELDS.iter().chain(AccountingEntry::TEXT_FIELDS) {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
