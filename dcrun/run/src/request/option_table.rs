//! Holds a command line against `option_table.txt`, which lists the kinds of work with which each option has its effect.
//! A pair that is not listed is refused, and so is a new option until it has a row.

use crate::cli::DcrunArgs;
use thiserror::Error;

const TABLE: &str = include_str!("option_table.txt");

/// The table's columns, in their order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkKind {
    Plain,
    List,
    Commands,
    Domain,
    Items,
    Map,
    Mpi,
    NoMpi,
    Plan,
    Detach,
    Pty,
    Resume,
    Attach,
    Report,
    Jobs,
    Overlap,
}

const COLUMNS: usize = WorkKind::Overlap as usize + 1;

/// The options that choose what dcrun does. The first that is given counts, and the table refuses the others.
const MAIN_KINDS: [(&str, WorkKind); 10] = [
    ("--overlap", WorkKind::Overlap),
    ("--attach", WorkKind::Attach),
    ("--report", WorkKind::Report),
    ("--list", WorkKind::Jobs),
    ("--resume", WorkKind::Resume),
    ("--items", WorkKind::Items),
    ("--map", WorkKind::Map),
    ("--commands", WorkKind::Commands),
    ("--domain", WorkKind::Domain),
    ("--subtasks", WorkKind::List),
];

/// The options that choose how that is done.
const FURTHER_KINDS: [(&str, WorkKind); 3] =
    [("--plan", WorkKind::Plan), ("--detach", WorkKind::Detach), ("--pty", WorkKind::Pty)];

/// An option that would not have its effect.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum OptionRefusal {
    #[error("{option} needs {needed}")]
    Needs { option: String, needed: &'static str },
    #[error("{option} does not work with {}: {advice}", kind.name())]
    NotWith { option: String, kind: WorkKind, advice: String },
}

impl WorkKind {
    fn name(self) -> &'static str {
        match self {
            Self::Mpi => "an MPI job",
            Self::NoMpi => "a job without MPI",
            _ => match MAIN_KINDS.iter().chain(&FURTHER_KINDS).find(|(_, kind)| *kind == self) {
                Some((option, _)) => option,
                None => "this job",
            },
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::Mpi => "leave it out, or start independent ranks with --mpi=none",
            Self::NoMpi => "leave it out, or start the ranks as one job with --mpi=native",
            Self::Items => "leave it out, and see dc-items(7)",
            Self::Commands => "each line of the list is a command of its own",
            Self::Resume => "the job goes on as it was started; --rerun takes another -t, --mem, -c or -n",
            Self::Attach => "the job goes on as it was submitted",
            _ => "leave out one of them",
        }
    }
}

/// The words of an option's row after its name. An option without a row has none, and so works with nothing.
fn row_of(option: &str) -> Vec<&'static str> {
    for line in TABLE.lines() {
        let mut words = line.split_ascii_whitespace();
        if words.next() == Some(option) {
            return words.collect();
        }
    }
    Vec::new()
}

/// The names in the table of the options that a command line has. Some values have rows of their own.
pub(crate) fn given_options(cli: &DcrunArgs) -> Vec<String> {
    let mut options = Vec::new();
    for option in &cli.given {
        options.push(match option.as_str() {
            "--split" if cli.split.as_deref() == Some("dynamic") => "--split=dynamic",
            "--mpi" if cli.mpi.as_deref() == Some("none") => "--mpi=none",
            "--json" if matches!(cli.json, Some(Some(_))) => "--json=FILE",
            "-K" if cli.kill_on_bad_exit == Some(Some("0".to_owned())) => "--keep-going",
            "--stall" if cli.stall.seconds().is_none() => continue,
            other if other.contains("container") => "--container",
            other => other,
        });
    }
    options.into_iter().map(str::to_owned).collect()
}

/// Checks all that the command line shows. Whether the job is an MPI job is known only from its program.
pub(crate) fn check_command_line(cli: &DcrunArgs) -> Result<(), OptionRefusal> {
    let mut options = given_options(cli);
    let is_given = |option: &str| options.iter().any(|given| given == option);
    let main = match MAIN_KINDS.into_iter().find(|(option, _)| is_given(option)) {
        Some((_, kind)) => kind,
        None => WorkKind::Plain,
    };
    let mut further = Vec::new();
    for (option, kind) in FURTHER_KINDS {
        if is_given(option) && main != WorkKind::Overlap {
            further.push(kind);
        }
    }
    // A rerun adds these to a saved command, whose own options its user cannot take back.
    let added = [
        ("--detach", cli.detach),
        ("--partial", cli.partial),
        ("--subtask-time", cli.subtask_time.is_some()),
    ];
    for (option, is_set) in added {
        if is_set {
            options.push(option.to_owned());
        }
    }
    check_options(&options, main)?;
    further.into_iter().try_for_each(|kind| check_options(&options, kind))
}

/// Refuses the first of these options that is not listed as working with this kind.
pub(crate) fn check_options(options: &[String], kind: WorkKind) -> Result<(), OptionRefusal> {
    for option in options {
        let row = row_of(option);
        let works_with = |kind: WorkKind| row.get(kind as usize) == Some(&"x");
        if works_with(kind) {
            continue;
        }
        let option = option.replace("PROGRAM", "a program");
        if kind == WorkKind::Plain
            && let Some((needed, _)) = MAIN_KINDS.into_iter().rfind(|(_, kind)| works_with(*kind))
        {
            return Err(OptionRefusal::Needs { option, needed });
        }
        let advice = match row.get(COLUMNS..) {
            Some(words) if !words.is_empty() && kind != WorkKind::Resume => words.join(" "),
            _ => kind.advice().to_owned(),
        };
        return Err(OptionRefusal::NotWith { option, kind, advice });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn columns_are_in_the_order_of_the_kinds() {
        let columns = row_of("option");
        assert_eq!(columns.len(), COLUMNS);
        let others = [WorkKind::Plain, WorkKind::Mpi, WorkKind::NoMpi];
        for kind in MAIN_KINDS.iter().chain(&FURTHER_KINDS).map(|(_, kind)| kind).chain(&others) {
            assert_eq!(columns[*kind as usize].replace('-', ""), format!("{kind:?}").to_lowercase());
        }
    }

    #[test]
    fn each_option_has_a_whole_row() {
        let without_row = ["--rerun", "--all", "--export", "-h", "-V"];
        let mut given = Vec::from_iter(DcrunArgs::command().get_arguments().map(crate::cli::option_name));
        given.retain(|option| !without_row.contains(&option.as_str()));
        for option in given_options(&DcrunArgs { given, ..DcrunArgs::default() }) {
            let marks = row_of(&option).into_iter().take_while(|word| ["x", "."].contains(word));
            assert_eq!(marks.count(), COLUMNS, "{option}");
        }
    }

    #[test]
    fn an_option_without_a_row_is_refused() {
        assert!(check_options(&["--new".to_owned()], WorkKind::Plain).is_err());
    }
}
