//! The SQLite file of ended jobs. Statements are built from constants alone; every value is a bound parameter.
//!
//! The database uses a rollback journal, not WAL, so that a query needs no disk space.

use dc_model::cluster::books::{Entry, NOT_ENDED, PAGE_JOBS, Query, Row, Sum};
use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags, params_from_iter};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use thiserror::Error;

/// SQLite's `user_version` of this schema. Version 1 lacks the columns beyond [`Row::FIRST`].
const VERSION: i64 = 2;
/// Maximum number of rows in a usage report.
const SUMS_MAX: usize = 50_000;

const INDEXES: &str = "
    CREATE UNIQUE INDEX by_end ON jobs (ended_ms, id, position);
    CREATE INDEX by_user ON jobs (uid, ended_ms, id, position);
    CREATE INDEX by_id ON jobs (id);
    CREATE INDEX by_parent ON jobs (parent);";

#[derive(Debug, Error)]
pub enum Error {
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error("it has version {0}, and this dcsched knows version {VERSION}")]
    Version(i64),
    #[error("the report has more than {SUMS_MAX} rows: choose a shorter time, or fewer keys")]
    TooManySums,
}

/// Writes entries durably in one transaction, and creates the file if it is missing. Skips entries that are already
/// stored.
pub fn write(path: &Path, entries: impl IntoIterator<Item = Entry>) -> Result<(), Error> {
    File::options().create(true).append(true).mode(0o600).open(path)?;
    let mut connection = open(path)?;
    // EXTRA syncs the directory too.
    connection.pragma_update(None, "synchronous", "EXTRA")?;
    let transaction = connection.transaction()?;
    if !has_table(&transaction)? {
        create(&transaction, "jobs")?;
        transaction.execute_batch(INDEXES)?;
    }
    let missing = missing_columns(&transaction)?;
    for (name, kind, default) in &missing {
        transaction
            .execute_batch(&format!("ALTER TABLE jobs ADD {name} {kind} NOT NULL DEFAULT {default}"))?;
    }
    transaction.pragma_update(None, "user_version", VERSION)?;
    insert(&transaction, "jobs", entries)?;
    Ok(transaction.commit()?)
}

pub(crate) fn open(path: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX)
}

pub(crate) fn has_table(connection: &Connection) -> Result<bool, Error> {
    match connection.pragma_query_value(None, "user_version", |row| row.get(0))? {
        0 => Ok(false),
        1..=VERSION => Ok(true),
        other => Err(Error::Version(other)),
    }
}

/// A column's name, SQL type and default value.
type Column = (&'static str, &'static str, &'static str);

fn columns() -> impl Iterator<Item = Column> {
    let numbers = Entry::NUMBERS.iter().map(|name| (*name, "INTEGER", "0"));
    numbers.chain(Entry::TEXTS.iter().map(|name| (*name, "TEXT", "''")))
}

/// Lists all columns for an SQL statement. Each `missing` column is replaced by its default value.
fn names(missing: &[Column]) -> String {
    columns().map(|it| if missing.contains(&it) { it.2 } else { it.0 }).collect::<Vec<_>>().join(", ")
}

/// The columns that the file of an earlier release lacks.
fn missing_columns(connection: &Connection) -> rusqlite::Result<Vec<Column>> {
    let statement = connection.prepare("SELECT * FROM jobs")?;
    let present: Vec<_> = statement.column_names().collect();
    Ok(columns().filter(|it| !present.contains(&it.0)).collect())
}

fn create(connection: &Connection, table: &'static str) -> rusqlite::Result<()> {
    let columns =
        columns().map(|(name, kind, _)| format!("{name} {kind} NOT NULL")).collect::<Vec<_>>().join(", ");
    connection.execute_batch(&format!("CREATE TABLE {table} ({columns}, month TEXT)"))
}

fn number(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn insert(
    connection: &Connection,
    table: &'static str,
    entries: impl IntoIterator<Item = Entry>,
) -> rusqlite::Result<()> {
    let marks = "?, ".repeat(Entry::NUMBERS.len() + Entry::TEXTS.len());
    let month = "strftime('%Y-%m', ? / 1000, 'unixepoch', 'localtime')";
    let mut statement = connection
        .prepare(&format!("INSERT OR IGNORE INTO {table} ({}, month) VALUES ({marks}{month})", names(&[])))?;
    for entry in entries {
        let (numbers, texts) = entry.fields();
        let values =
            numbers.into_iter().map(number).chain(texts.into_iter().map(|text| text.to_owned().into()));
        statement.execute(params_from_iter(values.chain([number(entry.ended_ms)])))?;
    }
    Ok(())
}

/// Queries the accounting database together with the recent entries that may be unwritten.
#[derive(Debug)]
pub struct View(Connection);

impl View {
    pub fn open(path: &Path, recent: impl IntoIterator<Item = Entry>) -> Result<Self, Error> {
        let connection = if path.try_exists()? { open(path)? } else { Connection::open_in_memory()? };
        connection.execute_batch("PRAGMA temp_store = MEMORY; BEGIN")?;
        if !has_table(&connection)? {
            create(&connection, "temp.jobs")?;
        }
        create(&connection, "temp.recent")?;
        insert(&connection, "recent", recent)?;
        connection.execute_batch(
            "DELETE FROM recent WHERE EXISTS (SELECT 1 FROM jobs WHERE ended_ms = recent.ended_ms AND id = recent.id AND position = recent.position)",
        )?;
        Ok(Self(connection))
    }

    /// Returns the first [`PAGE_JOBS`] matching jobs, ordered by end time.
    pub fn jobs(&self, query: &Query) -> Result<Vec<Entry>, Error> {
        let (selected, values) =
            select([&names(&missing_columns(&self.0)?), &names(&[])], query, "submitted_ms");
        self.rows(&format!("{selected} ORDER BY ended_ms, id, position LIMIT {PAGE_JOBS}"), values)
    }

    /// Totals of ended jobs.
    pub fn sums(&self, query: &Query) -> Result<Vec<Sum>, Error> {
        let is_key = |name: &&str| query.by.iter().any(|key| key == name);
        let keys: Vec<_> = Sum::TEXTS.iter().map(|name| if is_key(name) { name } else { "''" }).collect();
        let keys = keys.join(", ");
        let total = |column: &str| format!("CAST(total({column}) AS INTEGER)");
        let totals = Sum::NUMBERS.iter().map(|name| match *name {
            "jobs" => "count(*)".to_owned(),
            "failed" => total("status != 0"),
            "peak_bytes" => "max(peak_bytes)".to_owned(),
            "core_ms" if !query.without_steps => total("charged_ms"),
            name => total(name),
        });
        let totals = totals.collect::<Vec<_>>().join(", ");
        let used = "status, cells, restarts, cpu_ms, peak_bytes, core_ms, charged_ms, lost_ms, saved_ms";
        let (selected, values) = select([&format!("{used}, {keys}"); 2], query, "ended_ms");
        let sql = format!("SELECT {totals}, {keys} FROM ({selected}) GROUP BY {keys} LIMIT {SUMS_MAX} + 1");
        Some(self.rows(&sql, values)?).filter(|sums| sums.len() <= SUMS_MAX).ok_or(Error::TooManySums)
    }

    fn rows<R: Row>(&self, sql: &str, values: Vec<Value>) -> Result<Vec<R>, Error> {
        let mut statement = self.0.prepare(sql)?;
        let rows = statement.query_map(params_from_iter(values), |found| {
            let mut row = R::default();
            let (numbers, texts) = row.fields_mut();
            for (at, number) in numbers.into_iter().enumerate() {
                *number = found.get::<_, i64>(at)?.try_into().unwrap_or(0);
            }
            for (at, text) in (R::NUMBERS.len()..).zip(texts) {
                *text = found.get(at)?;
            }
            Ok(row)
        })?;
        Ok(rows.collect::<Result<_, _>>()?)
    }
}

/// Builds the statement that selects a query's jobs from both tables, and its parameters. `columns` has one list per
/// table.
fn select(columns: [&String; 2], query: &Query, until: &'static str) -> (String, Vec<Value>) {
    let mut values =
        query.from.into_iter().chain([query.until_ms.min(NOT_ENDED)]).map(number).collect::<Vec<_>>();
    let mut bind = |list: Vec<Value>| {
        let marks: Vec<_> = (1..=list.len()).map(|at| format!("?{}", values.len() + at)).collect();
        values.extend(list);
        Some(marks.join(", ")).filter(|marks| !marks.is_empty())
    };
    let numbers = |list: &[u64]| list.iter().copied().map(number).collect();
    let texts = |list: &[String]| list.iter().cloned().map(Value::Text).collect();
    // A unary plus keeps SQLite from choosing the column's index. Later pages use the end-time index: with the id
    // index, each page would sort all tasks of an array again.
    let (plus, by_end) = if query.ids.is_empty() || query.from[1] > 0 { ("", "+") } else { ("+", "") };
    let mut terms =
        vec![format!("({plus}ended_ms, {plus}id, {plus}position) >= (?1, ?2, ?3) AND {plus}{until} < ?4")];
    terms.extend(
        bind(numbers(&query.ids))
            .map(|ids| format!("({by_end}id IN ({ids}) OR {by_end}parent IN ({ids}) AND +parent > 0)")),
    );
    terms.extend(
        bind(numbers(&query.positions)).map(|marks| format!("(+position IN ({marks}) OR tasks LIKE '[%')")),
    );
    // An array's own row has the usage of its tasks.
    terms.extend((!query.by.is_empty()).then(|| "+position = 0".to_owned()));
    terms.extend(query.without_steps.then(|| "+parent = 0".to_owned()));
    for (column, list) in [
        ("uid", numbers(&query.uids)),
        ("name", texts(&query.names)),
        ("account", texts(&query.accounts)),
        ("queue", texts(&query.queues)),
        ("state", texts(&query.states)),
    ] {
        terms.extend(bind(list).map(|marks| format!("{plus}{column} IN ({marks})")));
    }
    let terms = terms.join(" AND ");
    (
        [(columns[0], "jobs"), (columns[1], "recent")]
            .map(|(columns, table)| format!("SELECT {columns} FROM {table} WHERE {terms}"))
            .join(" UNION ALL "),
        values,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jobs 1 to 3 ended in the middle of January 2026, 4 to 7 in February; odd ones are ann's.
    fn entry(id: u64) -> Entry {
        let ended_ms = 1_768_435_200_000 + id / 4 * 31 * 86_400_000;
        let (user, name) =
            (["bob", "ann"][id as usize % 2].to_owned(), format!("'); DROP TABLE jobs; --{id}"));
        Entry {
            id,
            uid: id % 2,
            ended_ms,
            charged_ms: id * 10,
            peak_bytes: id,
            user,
            name,
            ..Entry::default()
        }
    }

    fn all() -> Query {
        Query { until_ms: u64::MAX, ..Query::default() }
    }

    #[test]
    fn each_job_is_found_once_whether_written_or_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        assert_eq!(View::open(&path, [entry(1)]).unwrap().jobs(&all()).unwrap(), [entry(1)]);
        write(&path, (1..=3).map(entry)).unwrap();
        write(&path, (2..=5).map(entry)).unwrap();
        let step = Entry { parent: 2, ended_ms: NOT_ENDED, ..entry(8) };
        let view = View::open(&path, (5..=7).map(entry).chain([step])).unwrap();
        let ids = |query| view.jobs(&query).unwrap().iter().map(|job| job.id).collect::<Vec<_>>();
        assert_eq!(ids(all()), [1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(ids(Query { from: [entry(3).ended_ms, 3, 0], uids: vec![1], ..all() }), [3, 5, 7]);
        assert_eq!(ids(Query { names: vec![entry(4).name], ..all() }), [4]);
        assert_eq!(ids(Query { ids: vec![0, 2], ..all() }), [2, 8]);
        assert_eq!(ids(Query { ids: vec![2], without_steps: true, ..all() }), [2]);
        let sums = view.sums(&Query { by: vec!["month".into(), "user".into()], ..all() }).unwrap();
        let sums: Vec<_> =
            sums.iter().map(|it| (&*it.user, &*it.month, it.jobs, it.core_ms, it.peak_bytes)).collect();
        let ann = [("ann", "2026-01", 2, 40, 3), ("ann", "2026-02", 2, 120, 7)];
        assert_eq!(sums, [ann, [("bob", "2026-01", 1, 20, 2), ("bob", "2026-02", 2, 100, 6)]].concat());
    }

    #[test]
    fn foreign_and_newer_files_are_left_as_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let (foreign, newer) = (dir.path().join("foreign"), dir.path().join("newer"));
        std::fs::write(&foreign, "some text").unwrap();
        Connection::open(&newer).unwrap().pragma_update(None, "user_version", VERSION + 1).unwrap();
        for path in [foreign, newer] {
            let before = std::fs::read(&path).unwrap();
            assert!(write(&path, [entry(1)]).is_err() && View::open(&path, []).is_err());
            assert_eq!(std::fs::read(&path).unwrap(), before);
        }
    }

    #[test]
    fn a_file_of_version_1_is_read_and_gets_the_added_columns() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("books");
        write(&path, [entry(1)]).unwrap();
        let old = Connection::open(&path).unwrap();
        for name in Entry::NUMBERS[Entry::FIRST.0..].iter().chain(&Entry::TEXTS[Entry::FIRST.1..]) {
            old.execute_batch(&format!("ALTER TABLE jobs DROP {name}")).unwrap();
        }
        old.pragma_update(None, "user_version", 1).unwrap();
        let both = [entry(1), Entry { preemptions: 2, comment: "c".into(), ..entry(2) }];
        assert_eq!(View::open(&path, [both[1].clone()]).unwrap().jobs(&all()).unwrap(), both);
        write(&path, [both[1].clone()]).unwrap();
        assert_eq!(View::open(&path, []).unwrap().jobs(&all()).unwrap(), both);
    }

    #[test]
    fn the_page_has_every_column() {
        let page = include_str!("../../../docs/design/accounting.md");
        for name in Entry::NUMBERS.iter().chain(Entry::TEXTS) {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
