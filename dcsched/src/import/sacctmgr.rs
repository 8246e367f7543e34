//! Reads the output of `sacctmgr dump`, which has QOS from Slurm 24.05 on, and that of `sacctmgr -P show qos`.

use super::setting::{NamedSettings, SettingList, SettingLog, is_among};
use super::slurm_conf::read_text;
use dc_model::syntax::sacctmgr::{DumpLine, ROOT_ACCOUNT};
use std::path::Path;
use std::rc::Rc;

#[derive(Default, Debug)]
pub struct SlurmAccount {
    pub name: String,
    /// The index of an earlier account; `None` for the root.
    pub parent: Option<usize>,
    pub settings: SettingList,
    /// A user has one entry for each partition that the association is limited to.
    pub users: Vec<NamedSettings>,
}

#[derive(Default, Debug)]
pub struct AccountingDump {
    /// The root, which has the cluster's settings, comes first. Empty without a dump.
    pub accounts: Vec<SlurmAccount>,
    pub qos: Vec<NamedSettings>,
}

impl AccountingDump {
    /// Adds QOS. The settings of one that is known are added to those that it has.
    pub fn add_qos(&mut self, all: Vec<NamedSettings>) {
        for qos in all {
            match self.qos.iter_mut().find(|it| it.name.value == qos.name.value) {
                Some(known) => known.settings.0.extend(qos.settings.0),
                None => self.qos.push(qos),
            }
        }
    }

    fn find_account(&self, name: &str) -> Option<usize> {
        self.accounts.iter().position(|it| it.name == name)
    }
}

/// Reads a line such as `User - 'ann':Fairshare=1`. The setting of its name has the title as its key.
fn read_dump_line(line: &str, place: (&Rc<str>, Option<usize>), log: &SettingLog) -> Option<NamedSettings> {
    let line = DumpLine::parse(line)?;
    let name = log.add(place, &line.title, &line.name);
    let settings = line.settings.iter().map(|(key, value)| log.add(place, key, value));
    Some(NamedSettings::new(name, SettingList(settings.collect())))
}

pub fn read_dump(path: &Path, log: &SettingLog) -> Result<AccountingDump, String> {
    const HINT: &str = "--accounts takes the file that `sacctmgr dump CLUSTER file=FILE` writes";
    let (file, text) = read_text(path)?;
    let root = SlurmAccount { name: ROOT_ACCOUNT.to_owned(), ..SlurmAccount::default() };
    let mut dump = AccountingDump { accounts: vec![root], qos: Vec::new() };
    let mut parent = 0;
    let mut has_cluster = false;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mistake = |why: &str| format!("{file}:{number}: {why}; {HINT}");
        let malformed = || mistake("not a line such as Account - 'NAME':Key=Value");
        let line = read_dump_line(line, (&file, Some(number)), log).ok_or_else(malformed)?;
        let name = line.name.value.to_lowercase();
        match &*line.name.key.to_lowercase() {
            "cluster" | "machine" if has_cluster => return Err(mistake("this is a second cluster")),
            "cluster" | "machine" => (dump.accounts[0].settings, has_cluster) = (line.settings, true),
            "parent" => {
                parent = dump
                    .find_account(&name)
                    .ok_or_else(|| mistake(&format!("no account above is called {name}")))?;
            }
            "account" | "project" if dump.find_account(&name).is_some() => {
                return Err(mistake(&format!("account {name} is defined twice")));
            }
            "account" | "project" => {
                dump.accounts.push(SlurmAccount {
                    name,
                    parent: Some(parent),
                    settings: line.settings,
                    users: Vec::new(),
                });
            }
            "user" => dump.accounts[parent].users.push(line),
            "qos" => dump.add_qos(vec![line]),
            _ => return Err(malformed()),
        }
    }
    if has_cluster { Ok(dump) } else { Err(format!("{file} has no line Cluster - 'NAME'; {HINT}")) }
}

pub fn read_qos_table(path: &Path, log: &SettingLog) -> Result<Vec<NamedSettings>, String> {
    const HINT: &str = "--qos takes what `sacctmgr -P show qos` prints";
    let (file, text) = read_text(path)?;
    let rows = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    let mut rows = rows.map(|(number, line)| (number, line.split('|').map(str::trim).collect::<Vec<_>>()));
    let columns = rows.next().unwrap_or_default().1;
    let name_column = columns.iter().position(|it| is_among(it, "Name"));
    let name_column =
        name_column.ok_or_else(|| format!("{file} has no heading with the column Name; {HINT}"))?;
    let read_row = |(number, cells): (usize, Vec<&str>)| {
        if cells.len() != columns.len() || cells[name_column].is_empty() {
            return Err(format!(
                "{file}:{number}: not a name and {} more columns; {HINT}",
                columns.len() - 1
            ));
        }
        let add = |at: usize| log.add((&file, Some(number)), columns[at], cells[at]);
        let name = add(name_column);
        let settings = (0..cells.len()).filter(|at| *at != name_column && !cells[*at].is_empty()).map(add);
        Ok(NamedSettings::new(name, SettingList(settings.collect())))
    };
    rows.map(read_row).collect()
}
