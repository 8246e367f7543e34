//! `--json` of Slurm's lists, with the keys and types of Slurm 25.05 (`data_parser/v0.0.43`). Tools index them without
//! a check, so a key for which dc has no value is there too.

pub(crate) mod accounting;
pub(crate) mod jobs;
pub(crate) mod site;
mod unset_keys;

use super::values::{NULL_TEXT, look_up_user};
use dc_cli::CliError;
use dcrun_commands::CommandPrinter;
use nix::sys::signal::Signal;
use serde::Serialize;
use serde_json::{Value, json};
use std::cell::RefCell;

// A doc comment would replace the descriptions of the commands.
#[derive(clap::Args, Debug)]
pub(crate) struct JsonOption {
    /// One JSON document, as Slurm 25.05 prints it
    #[arg(long, value_name = "VERSION", num_args = 0..=1, require_equals = true, default_missing_value = "latest")]
    #[arg(value_parser = ["latest", "v0.0.40", "v0.0.41", "v0.0.42", "v0.0.43"], hide_possible_values = true)]
    json: Option<String>,
}

impl JsonOption {
    pub(crate) fn is_given(&self) -> bool {
        self.json.is_some()
    }
}

/// The value at `path/to/key`, which is created if it is missing.
fn entry<'a>(object: &'a mut Value, path: &str) -> &'a mut Value {
    path.split('/').fold(object, |inner, key| &mut inner[key])
}

/// Builds an object from `"path/to/key" => value` pairs. A last `..KEYS` adds the keys that have no value.
macro_rules! object {
    ($($path:literal => $value:expr,)* ..$unset:ident) => {
        $crate::query::json::unset_keys::add(
            object! { $($path => $value),* },
            $crate::query::json::unset_keys::$unset,
        )
    };
    ($($path:literal => $value:expr),* $(,)?) => {{
        let mut object = serde_json::json!({});
        $(*$crate::query::json::entry(&mut object, $path) = serde_json::json!($value);)*
        object
    }};
}
use object;

/// A number that Slurm may have unset.
fn number(value: Option<impl Into<Value>>) -> Value {
    match value {
        Some(value) => json!({ "set": true, "infinite": false, "number": Into::<Value>::into(value) }),
        None => json!({ "set": false, "infinite": false, "number": 0 }),
    }
}

fn set(value: impl Into<Value>) -> Value {
    number(Some(value))
}

fn unset() -> Value {
    number(None::<u64>)
}

fn infinite() -> Value {
    json!({ "set": false, "infinite": true, "number": 0 })
}

/// A time limit in minutes; 0 ms stands for none.
fn limit_minutes(ms: u64) -> Value {
    if ms == 0 { infinite() } else { set(ms.div_ceil(60_000)) }
}

/// A date in seconds since 1970, which is 0 if there is none.
fn date(ms: u64) -> Value {
    set(ms / 1000)
}

/// The text of a table's field, without Slurm's words for a missing one.
fn text(field: String) -> String {
    if [NULL_TEXT, "N/A", "n/a", "None assigned"].contains(&&*field) { String::new() } else { field }
}

/// An exit code from its text, `STATUS:SIGNAL`.
fn exit_code(code: &str) -> Value {
    let (status, signal) = code.split_once(':').unwrap_or_default();
    let status: u8 = status.parse().unwrap_or(0);
    let signal: i32 = signal.parse().unwrap_or(0);
    let name = match Signal::try_from(signal) {
        Ok(known) => known.as_str().trim_start_matches("SIG"),
        Err(_) => "",
    };
    object! {
        "status" => [if signal > 0 { "SIGNALED" } else if status > 0 { "ERROR" } else { "SUCCESS" }],
        "return_code" => if signal == 0 { set(status) } else { unset() },
        "signal/id" => if signal > 0 { set(signal) } else { unset() },
        "signal/name" => name,
    }
}

/// Serializes the items of an iterator as they come, so that a long list is never in memory as JSON.
struct StreamedList<I>(RefCell<I>);

impl<I: Iterator<Item = Value>> Serialize for StreamedList<I> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&mut *self.0.borrow_mut())
    }
}

pub(crate) fn print_list(
    printer: &mut CommandPrinter<'_>,
    cluster: &str,
    key: &str,
    items: impl Iterator<Item = Value>,
) -> Result<u8, CliError> {
    print_document(printer, cluster, key, &StreamedList(RefCell::new(items)))
}

/// Prints a whole document, with `content` under `key`.
pub(crate) fn print_document(
    printer: &mut CommandPrinter<'_>,
    cluster: &str,
    key: &str,
    content: &impl Serialize,
) -> Result<u8, CliError> {
    #[derive(Serialize)]
    struct Document<'a, T> {
        #[serde(flatten)]
        content: std::collections::BTreeMap<&'a str, &'a T>,
        #[serde(flatten)]
        rest: Value,
    }
    let user = look_up_user(nix::unistd::getuid().as_raw());
    let version: Vec<_> = crate::slurm_release().split('.').collect();
    let rest = object! {
        "last_update" => date(jiff::Timestamp::now().as_millisecond() as u64),
        "meta/plugin/data_parser" => "data_parser/v0.0.43",
        "meta/client/user" => user.name,
        "meta/client/group" => user.group,
        "meta/command" => std::env::args_os().map(|it| it.to_string_lossy().into_owned()).collect::<Vec<_>>(),
        "meta/slurm/version" => json!({ "major": version[0], "minor": version[1], "micro": version[2] }),
        "meta/slurm/release" => crate::slurm_release(),
        "meta/slurm/cluster" => cluster,
        "errors" => [0; 0],
        "warnings" => [0; 0],
        ..DOCUMENT
    };
    let document = Document { content: [(key, content)].into(), rest };
    serde_json::to_writer_pretty(&mut *printer.out, &document).map_err(std::io::Error::from)?;
    printer.print_raw("\n").map(|()| 0)
}
