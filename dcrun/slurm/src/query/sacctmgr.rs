//! `sacctmgr`: adds, changes, deletes, lists, dumps and loads accounts, users and QOS.

use super::table::SlurmTableStyle;
use super::{SLURM_EXIT_ERROR, SlurmQueryArgs, print_unprefixed_error, report_outage, sacctmgr_lists};
use clap::Parser;
use dc_cli::CliError;
use dc_model::cluster::definitions::DefinitionKey;
use dc_model::syntax::escape::escaped;
use dc_model::syntax::text::FileText;
use dcrun_commands::CommandPrinter;
use dcrun_commands::accounts::{self, ChangeRequest, Edit, EditOutcome, Entity, Verb, abbreviates};

#[derive(Parser, Debug)]
#[command(
    name = "sacctmgr",
    about = "Lists and changes the accounts of a dc cluster, as Slurm's sacctmgr does"
)]
pub(crate) struct SacctmgrCli {
    /// list|add|modify|delete account|user|qos [NAMES] [where KEY=VALUE] [set KEY=VALUE], or dump|load file=FILE
    #[arg(value_name = "COMMAND", required = true)]
    words: Vec<String>,
    /// A line for each account of a user
    #[arg(short = 's', long)]
    pub(super) associations: bool,
    /// Change without asking
    #[arg(short, long)]
    immediate: bool,
    /// Refuse all changes
    #[arg(short, long)]
    readonly: bool,
    /// Do not list what is changed
    #[arg(short = 'Q', long)]
    quiet: bool,
    #[command(flatten)]
    pub(super) style: SlurmTableStyle,
    #[command(flatten)]
    pub(super) common: SlurmQueryArgs,
}

pub(crate) fn run(cli: SacctmgrCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let ended = cli.run_command(printer);
    report_outage(ended, printer, |_| (cli.common.accounting_outage_message("sacctmgr"), SLURM_EXIT_ERROR))
}

/// The cluster and the file that `dump` or `load` names. A word without a key is the value of `first`.
fn cluster_and_file<'a>(words: &'a [String], first: &'a str) -> Result<[Option<&'a str>; 2], CliError> {
    let mut cluster = None;
    let mut file = None;
    for word in words {
        let (key, value) = word.split_once('=').unwrap_or((first, word));
        if abbreviates(key, "file") && !word.eq_ignore_ascii_case("clean") {
            file = Some(value);
        } else if abbreviates(key, "cluster") {
            cluster = Some(value);
        } else {
            let why =
                "only file= and cluster= are known; load deletes nothing, so use sacctmgr delete for that";
            return Err(CliError::message(format!("{}: {why}", escaped(word))));
        }
    }
    Ok([cluster, file])
}

fn is_answered_yes(printer: &mut CommandPrinter<'_>) -> Result<bool, CliError> {
    printer.print_raw("Would you like to commit changes?\n(N/y): ")?;
    let mut answer = String::new();
    // An answer that cannot be read is none.
    let _ = std::io::stdin().read_line(&mut answer);
    Ok(answer.trim_start().starts_with(['y', 'Y']))
}

impl SacctmgrCli {
    fn run_command(&self, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let Some((command, rest)) = self.words.split_first() else { return Ok(0) };
        let is = |keyword| abbreviates(command, keyword);
        let verb = match () {
            _ if is("list") || is("show") => return sacctmgr_lists::list(self, rest, printer),
            _ if is("dump") => return self.dump(rest, printer),
            _ if is("load") => return self.load(rest, printer),
            _ if is("add") || is("create") => Verb::Add,
            _ if is("modify") || is("update") => Verb::Modify,
            _ if is("delete") || is("remove") => Verb::Delete,
            _ => return print_unprefixed_error(printer, &format!("invalid keyword: {command}")),
        };
        let (entity, words) = match rest.split_first() {
            Some((entity, words)) => (entity.as_str(), words),
            None => ("", rest),
        };
        let request = match verb {
            _ if abbreviates(entity, "accounts") || entity == "acct" => {
                ChangeRequest::parse(verb, Entity::Account, words)
            }
            _ if abbreviates(entity, "users") => ChangeRequest::parse(verb, Entity::User, words),
            _ if abbreviates(entity, "qos") => ChangeRequest::parse(verb, Entity::Qos, words),
            Verb::Add if abbreviates(entity, "clusters") => return self.add_cluster(words, printer),
            Verb::Modify if abbreviates(entity, "clusters") => ChangeRequest::for_cluster(words),
            _ => return Err(CliError::message(format!("{} takes account, user or qos", escaped(command)))),
        }?;
        let (heading, nothing) = match verb {
            Verb::Add => (" Adding", " Nothing new added."),
            Verb::Modify => (" Modifying", " Nothing modified"),
            Verb::Delete => (" Deleting", " Nothing deleted"),
        };
        match self.edit(Edit::Request(&request), heading, printer)? {
            EditOutcome::Done => Ok(0),
            EditOutcome::NothingSelected => printer.print_line(nothing).map(|()| SLURM_EXIT_ERROR),
            EditOutcome::Declined => Ok(SLURM_EXIT_ERROR),
        }
    }

    fn edit(
        &self,
        edit: Edit<'_>,
        heading: &str,
        printer: &mut CommandPrinter<'_>,
    ) -> Result<EditOutcome, CliError> {
        if self.readonly {
            return Err(CliError::message("Can't run this command in readonly mode."));
        }
        let (mut connection, setup) = self.common.connect()?;
        let mut lines = Vec::new();
        let confirm = |printer: &mut CommandPrinter<'_>, keys: &[DefinitionKey]| {
            lines = vec![heading.to_owned()];
            for key in keys {
                let is_only_changed = matches!(edit, Edit::Request(request) if request.entity == Entity::Qos)
                    && !matches!(key, DefinitionKey::Qos(_));
                lines.push(if is_only_changed {
                    format!("  its entry in the list of {key}")
                } else {
                    format!("  {key}")
                });
            }
            if self.immediate {
                return Ok(true);
            }
            lines.drain(..).try_for_each(|line: String| printer.print_line(&line))?;
            is_answered_yes(printer)
        };
        let outcome = accounts::edit_definitions(&mut connection, &setup.name, edit, printer, confirm)?;
        if outcome == EditOutcome::Declined {
            printer.print_line(" Changes Discarded")?;
        } else if outcome == EditOutcome::Done && !self.quiet {
            lines.iter().try_for_each(|line| printer.print_line(line))?;
        }
        Ok(outcome)
    }

    /// The scheduler's own cluster exists, as one does in Slurm once its controller has started.
    fn add_cluster(&self, words: &[String], printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let (_, setup) = self.common.connect()?;
        let is_own =
            |word: &String| word.rsplit('=').next().unwrap_or_default().eq_ignore_ascii_case(&setup.name);
        if !words.iter().any(is_own) {
            return Err(CliError::message(format!(
                "this scheduler has one cluster, {}: dc.toml names it",
                setup.name
            )));
        }
        printer.print_line(&format!(" This cluster {} already exists.  Not adding.", setup.name))?;
        Ok(SLURM_EXIT_ERROR)
    }

    fn dump(&self, words: &[String], printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let [cluster, file] = cluster_and_file(words, "cluster")?;
        let (mut connection, setup) = self.common.connect()?;
        if let Some(other) = cluster.filter(|name| !name.eq_ignore_ascii_case(&setup.name)) {
            return Err(CliError::message(format!(
                "no cluster is called {}: this is {}",
                escaped(other),
                setup.name
            )));
        }
        let catalog = accounts::read_catalog(&mut connection, &[])?;
        if catalog.has_definitions_of_file() {
            printer.print_error(
                "warning: a dump cannot say all that dc.toml says of accounts and QOS: keep that file too",
            )?;
        }
        let text = accounts::format_dump(&catalog, &setup.name);
        let default = format!("{}.cfg", setup.name);
        let file = file.unwrap_or(&default);
        dc_sys::files::shared::write_output(file.as_ref(), text.as_bytes())?;
        Ok(0)
    }

    fn load(&self, words: &[String], printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let [cluster, file] = cluster_and_file(words, "file")?;
        let file = file.ok_or_else(|| CliError::message("load needs a file: give file=FILE"))?;
        let unreadable =
            |why: &dyn std::fmt::Display| CliError::message(format!("cannot read {}: {why}", escaped(file)));
        let bytes = dc_sys::files::read_input(file).map_err(|why| unreadable(&why))?;
        let mut text =
            FileText::decode(&bytes).exact().map_err(|why| unreadable(&why))?.replace("\r\n", "\n");
        if text.trim().is_empty() {
            return Err(CliError::message(format!("{} is empty: dump the accounts again", escaped(file))));
        }
        if let Some(cluster) = cluster {
            text = text.lines().map(|line| with_cluster_name(line, cluster) + "\n").collect();
        }
        match self.edit(Edit::Load(&text), " Adding or changing", printer)? {
            EditOutcome::Done => Ok(0),
            EditOutcome::NothingSelected => printer.print_line(" Nothing new added.").map(|()| 0),
            EditOutcome::Declined => Ok(SLURM_EXIT_ERROR),
        }
    }
}

/// A line of a dump, with this name if it is the cluster's line.
fn with_cluster_name(line: &str, name: &str) -> String {
    if !line.trim_start().to_lowercase().starts_with("cluster") {
        return line.to_owned();
    }
    let settings_at = line.find(':').unwrap_or(line.len());
    format!("Cluster - '{name}'{}", &line[settings_at..])
}
