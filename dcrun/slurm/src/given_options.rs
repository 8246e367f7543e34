//! The options that sbatch, salloc or srun was given, for `--verbose` and for warnings about those without effect.

use clap::ArgMatches;
use clap::parser::ValueSource;
use std::collections::BTreeMap;

/// The ids of clap's arguments that are no options of Slurm.
const NO_OPTIONS: [&str; 4] = ["command", "script", "zero", "one"];
const TABLE_RULE: &str = "-------------------- --------------------";

/// Each option's long name and its value, from the command line, a directive or a variable.
#[derive(Clone, Default, Debug)]
pub(crate) struct GivenOptions(BTreeMap<String, String>);

impl GivenOptions {
    pub(crate) fn from_matches(matches: &ArgMatches) -> Self {
        let mut given = BTreeMap::new();
        for id in matches.ids().map(clap::Id::as_str) {
            // clap makes a group of each struct of options, under the struct's name.
            let is_option = id.starts_with(char::is_lowercase) && !NO_OPTIONS.contains(&id);
            if !is_option || matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let values: Vec<_> =
                matches.get_raw(id).into_iter().flatten().map(|it| it.to_string_lossy()).collect();
            let name = if id == "queue" { "partition".to_owned() } else { id.replace('_', "-") };
            given.insert(name, values.join(","));
        }
        Self(given)
    }

    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The warning for those of these options that were given.
    pub(crate) fn warn_about(&self, names: &[&str]) -> Option<String> {
        without_effect_warning("dc", names.iter().copied().filter(|name| self.has(name)))
    }

    /// With `--verbose`, prints the options in Slurm's table.
    pub(crate) fn print_if_verbose(&self, command_name: &str) {
        if !self.has("verbose") {
            return;
        }
        let print = |line: &str| dc_cli::print_error_line(command_name, line);
        print("defined options");
        print(TABLE_RULE);
        for (name, value) in &self.0 {
            let value = if ["", "true"].contains(&value.as_str()) { "set" } else { value };
            print(&format!("{name:<20}: {value}"));
        }
        print(TABLE_RULE);
        print("end of defined options");
    }
}

/// Words the warning that these options have no effect in `place`; `None` if there are none.
pub(crate) fn without_effect_warning<'a>(
    place: &str,
    names: impl Iterator<Item = &'a str>,
) -> Option<String> {
    let options: Vec<String> = names.map(|name| format!("--{name}")).collect();
    if options.is_empty() {
        return None;
    }
    Some(format!("without effect in {place}: {}", options.join(", ")))
}
