//! Prints the remarks on settings: in full as the comments that open dc.toml, and briefly for standard error.

use super::setting::{RemarkKind, SlurmSetting};
use super::toml_table::{TomlTable, wrap_words};
use dc_model::format::plural;
use dc_model::syntax::escape::{escape_controls, escaped};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

const SHOWN_VALUE_CHARS_MAX: usize = 120;

/// Such as `slurm.conf:7: KillWait=60`.
fn describe(setting: &SlurmSetting) -> String {
    let SlurmSetting { file, key, .. } = setting;
    let mut value: String = setting.value.chars().take(SHOWN_VALUE_CHARS_MAX).collect();
    // Everybody may read dc.toml.
    if ["pass", "secret", "token"].iter().any(|word| key.to_lowercase().contains(word)) {
        value.clear();
    }
    let rest = if value.len() < setting.value.len() { "..." } else { "" };
    escape_controls(&match setting.line {
        Some(line) => format!("{file}:{line}: {key}={value}{rest}"),
        None if setting.value.is_empty() => file.to_string(),
        None => format!("{file}: {key}={value}, which is Slurm's default"),
    })
}

/// The texts of one kind of remark in the order of the files, each with the settings that have it.
fn remarks_of_kind(settings: &[Rc<SlurmSetting>], kind: RemarkKind) -> Vec<(String, Vec<&SlurmSetting>)> {
    let mut groups = Vec::<(String, Vec<_>)>::new();
    let mut places = BTreeMap::new();
    for setting in settings {
        for (_, text) in setting.remarks().into_iter().filter(|it| it.0 == kind) {
            let at = *places.entry(text.clone()).or_insert(groups.len());
            if at == groups.len() {
                groups.push((text, Vec::new()));
            }
            groups[at].1.push(setting.as_ref());
        }
    }
    groups
}

/// The keys of these settings, each once.
fn distinct_keys<'a>(settings: impl Iterator<Item = &'a SlurmSetting>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    settings.filter(|it| seen.insert(it.key.to_lowercase())).map(|it| escape_controls(&it.key)).collect()
}

pub fn check_values(settings: &[Rc<SlurmSetting>]) -> Result<(), String> {
    let mut lines = String::new();
    for (why, settings) in remarks_of_kind(settings, RemarkKind::Invalid) {
        lines.extend(settings.into_iter().map(|it| format!("{}: {why}\n", describe(it))));
    }
    if lines.is_empty() { Ok(()) } else { Err(lines) }
}

pub fn opening_comments(slurm_conf: &Path, settings: &[Rc<SlurmSetting>]) -> String {
    let mut text = format!(
        "# Made by dcsched import from {}. The same on every host; see dc.toml(5).\n",
        escaped(slurm_conf)
    );
    for (kind, title) in [(RemarkKind::ToDo, "TO DO"), (RemarkKind::Lost, "NOT CARRIED OVER")] {
        let remarks = remarks_of_kind(settings, kind);
        if !remarks.is_empty() {
            text += &format!("\n# {title}\n");
        }
        for (why, settings) in remarks {
            text += "#\n";
            text.extend(settings.into_iter().map(|it| format!("# {}\n", describe(it))));
            text.extend(why.split('\n').map(|line| wrap_words(escape_controls(line).split(' '), "#     ")));
        }
    }
    if let Some((_, needless)) = remarks_of_kind(settings, RemarkKind::Needless).pop() {
        text +=
            "\n# NOT NEEDED: without a meaning in dc, without an effect in Slurm, or as dc works anyway\n#\n";
        for of_file in needless.chunk_by(|a, b| a.file == b.file) {
            let keys = distinct_keys(of_file.iter().copied());
            text += &wrap_words([format!("{}:", of_file[0].file)].into_iter().chain(keys), "# ");
        }
    }
    text
}

pub fn summary(tables: &[TomlTable], settings: &[Rc<SlurmSetting>]) -> Vec<String> {
    let nouns = [
        ("[[queues]]", "queue", "queues"),
        ("[[accounts]]", "account", "accounts"),
        ("[[qos]]", "QOS", "QOS"),
    ];
    let counts = nouns.map(|(heading, one, many)| {
        let count = tables.iter().filter(|it| it.heading == heading).count() as u64;
        format!("{count} {}", plural(count, one, many))
    });
    let mut lines = vec![format!("imported {}", counts.join(", "))];
    for (kind, title) in [(RemarkKind::ToDo, "to do"), (RemarkKind::Lost, "not carried over")] {
        let keys = distinct_keys(remarks_of_kind(settings, kind).into_iter().flat_map(|it| it.1));
        if !keys.is_empty() {
            lines.push(format!("{title}: {}", keys.join(" ")));
        }
    }
    if lines.len() > 1 {
        lines.push("the comments at the top of the output say where, why, and what to do".to_owned());
    }
    lines
}
