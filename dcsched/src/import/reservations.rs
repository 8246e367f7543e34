//! Converts the output of `scontrol show reservation` into `[[reservations]]` and `[[maintenance]]`.

use super::nodes::SlurmNodes;
use super::setting::{NamedSettings, SettingList, SettingLog, SlurmSetting};
use super::slurm_conf::read_text;
use super::toml_table::TomlTable;
use std::collections::BTreeSet;
use std::path::Path;

const REPEATS: [(&str, &str); 4] =
    [("DAILY", "daily"), ("WEEKDAY", "weekdays"), ("WEEKEND", "weekends"), ("WEEKLY", "weekly")];
/// Flags that are carried over, or that only say how Slurm has chosen the nodes.
const KNOWN_FLAGS: &str =
    "DAILY WEEKDAY WEEKEND WEEKLY MAGNETIC MAINT SPEC_NODES ALL_NODES PART_NODES IGNORE_JOBS STATIC";

pub fn read_reservations(path: &Path, log: &SettingLog) -> Result<Vec<NamedSettings>, String> {
    let (file, text) = read_text(path)?;
    let mut all: Vec<NamedSettings> = Vec::new();
    for (number, line) in
        (1..).zip(text.lines()).filter(|(_, line)| line.trim() != "No reservations in the system")
    {
        for word in line.split_whitespace() {
            let place = (&file, Some(number));
            match (word.split_once('='), all.last_mut()) {
                (Some((key @ "ReservationName", name)), _) => {
                    all.push(NamedSettings::new(log.add(place, key, name), SettingList::default()));
                }
                (Some((_, "(null)" | "")), Some(_)) => {}
                (Some((key, value)), Some(last)) => last.settings.0.push(log.add(place, key, value)),
                _ => {
                    let hint = "--reservations takes what `scontrol show reservation` prints";
                    return Err(format!("{file}:{number}: not a setting of a reservation; {hint}"));
                }
            }
        }
    }
    Ok(all)
}

/// The cores on each node of a reservation that has no whole nodes.
fn cores_on_each_node(settings: &SettingList) -> Option<u64> {
    let lists = settings.all("CoreIDs");
    let count = |list: &&SlurmSetting| match dc_model::CpuSet::parse(&list.value) {
        Some(cores) => cores.iter().count() as u64,
        None => {
            list.invalid("wanted numbers such as 0-3,8");
            1
        }
    };
    let counts: BTreeSet<u64> = lists.iter().map(count).collect();
    for list in lists.iter().filter(|_| counts.len() > 1) {
        list.lost("A reservation has the same number of cores on each node: the largest.");
    }
    counts.last().copied()
}

/// The same from the total, for a new reservation whose cores Slurm does not list.
fn cores_from_total(settings: &SettingList, nodes: &SlurmNodes<'_>) -> Option<u64> {
    let total = settings.get("CoreCnt")?;
    let reserved = total.positive()?;
    let names = BTreeSet::from_iter(settings.get("Nodes")?.hosts());
    let all: u64 = nodes.all.iter().filter(|node| names.contains(&node.name)).map(|node| node.cores).sum();
    if reserved >= all {
        return None;
    }
    if names.len() > 1 {
        total.lost("A reservation has the same number of cores on each node: the mean.");
    }
    Some(reserved.div_ceil(names.len() as u64))
}

/// A list of those who may use a reservation. `None` if it names those who may not.
fn admitted(settings: &SettingList, key: &str, prefix: &str) -> Option<Vec<String>> {
    let Some(list) = settings.get(key) else { return Some(Vec::new()) };
    if list.items().any(|name| name.starts_with('-')) {
        list.lost("A reservation lists those whom it admits. This one is left out: add it with such a list.");
        return None;
    }
    Some(list.items().map(|name| format!("{prefix}{name}")).collect())
}

pub fn table(reservation: &NamedSettings, nodes: &SlurmNodes<'_>) -> Option<TomlTable> {
    let NamedSettings { name, settings } = reservation;
    settings.all("Duration NodeCnt CoreCnt NodeName TRES State PartitionName Features Watts");
    for key in ["Licenses", "BurstBuffer", "MaxStartDelay"] {
        settings
            .all(key)
            .iter()
            .for_each(|setting| setting.lost("A reservation holds only nodes or cores, for its whole time."));
    }
    let flags = settings.get("Flags");
    if let Some(flags) = flags {
        flags.lose_items_except(KNOWN_FLAGS, "dc's reservations have no such flag.");
    }
    let lists = [("Users", ""), ("Groups", "@"), ("Accounts", "")]
        .map(|(key, prefix)| admitted(settings, key, prefix));
    let cores = cores_on_each_node(settings).or_else(|| cores_from_total(settings, nodes));
    let place = ["Nodes", "StartTime", "EndTime"].map(|key| settings.get(key));
    let ([Some(users), Some(groups), Some(accounts)], [Some(nodes), Some(start), Some(end)]) = (lists, place)
    else {
        name.lost("This reservation is left out: it needs nodes, a start, an end, and users or accounts that it admits.");
        return None;
    };
    let repeat = REPEATS.into_iter().find(|(flag, _)| settings.has("Flags", flag));
    let is_maintenance =
        settings.has("Flags", "MAINT") && repeat.is_none() && cores.is_none() && accounts.is_empty();
    let mut table =
        TomlTable::named(if is_maintenance { "[[maintenance]]" } else { "[[reservations]]" }, &name.value);
    table.text("nodes", Some(&nodes.value));
    table.text("from", Some(start.value.replace('T', " ")));
    table.text("until", Some(end.value.replace('T', " ")));
    table.list_if_any("users", &[users, groups].concat());
    if !is_maintenance {
        table.list_if_any("accounts", &accounts);
        table.count("cores", cores);
        table.text("repeat", repeat.map(|(_, word)| word));
        table.plain("magnetic", settings.has("Flags", "MAGNETIC").then_some(true));
    }
    Some(table)
}
