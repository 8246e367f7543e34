//! Reads files in the syntax of slurm.conf: comments, continued lines, quotes, Include and DEFAULT lines.

use super::setting::{NamedSettings, SettingList, SettingLog, SlurmSetting, is_among};
use dc_model::syntax::text::FileText;
use dc_sys::files::escaped;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const FILE_BYTES_MAX: u64 = 64 << 20;
const INCLUDED_FILES_MAX: usize = 10_000;
/// The keys to which the rest of their line belongs.
const LINE_KEYS: &str = "NodeName PartitionName NodeSet DownNodes FrontendName";

/// Files that Slurm reads beside slurm.conf, and that have no counterpart in dc.toml.
const OTHER_FILES: [(&str, &str); 5] = [
    ("plugstack.conf", "dc has no SPANK plugins. It has the options of pyxis: see dc-containers(7)."),
    ("oci.conf", "Set container in [node]: see dc-containers(7)."),
    ("job_container.conf", "Each script has a private TMPDIR below job_tmp_dir; /tmp itself is shared."),
    (
        "topology.conf",
        "Only the switches of topology/tree are imported. Describe the network in [[switches]].",
    ),
    ("burst_buffer.conf", "dc has no burst buffers, and refuses jobs that ask for one."),
];

/// Returns a file's name for messages, and its text.
pub fn read_text(path: &Path) -> Result<(Rc<str>, String), String> {
    let name = escaped(path).to_string();
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| format!("cannot read {name}: {error}"))?;
    let text = FileText::decode(&bytes).lossy();
    if text.contains('\0') {
        return Err(format!("{name} is not a text: name the file that Slurm reads or writes"));
    }
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "{name} has more than {} MiB: name the file that Slurm reads or writes",
            FILE_BYTES_MAX >> 20
        ));
    }
    Ok((name.into(), text.replace("\r\n", "\n")))
}

/// The lines without comments, each joined with its continuations, and with the number of its first line.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines = Vec::<(usize, String)>::new();
    let mut is_continued = false;
    for (number, line) in (1..).zip(text.lines()) {
        let mut plain = String::new();
        let mut chars = line.chars();
        let mut continues = false;
        while let Some(char) = chars.next().filter(|it| *it != '#') {
            if char != '\\' {
                plain.push(char);
                continue;
            }
            let rest = chars.as_str();
            continues =
                rest.trim().is_empty() || !rest.starts_with('#') && rest.trim_start().starts_with('#');
            if continues {
                break;
            }
            plain.extend(chars.next());
        }
        match lines.last_mut().filter(|_| is_continued) {
            Some(last) => last.1 += &plain,
            None => lines.push((number, plain)),
        }
        is_continued = continues;
    }
    lines
}

/// Splits the first `Key=Value` from a line, and returns the key, the value and the rest.
fn split_setting(line: &str) -> Option<(&str, &str, &str)> {
    let (key, rest) = line.split_once('=')?;
    let key = key.trim();
    let rest = rest.trim_start();
    let (value, rest) = match rest.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"')?,
        None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
    };
    let is_key = !key.is_empty() && key.chars().all(|it| it.is_ascii_alphanumeric() || "_.".contains(it));
    if is_key { Some((key, value, rest.trim_start())) } else { None }
}

/// Reads one file with those that it includes.
struct ConfFileReader<'a> {
    log: &'a SettingLog,
    /// Where relative names of Include start.
    directory: &'a Path,
    cluster_name: Option<String>,
    /// The files that are being read, the outermost first.
    open_files: Vec<PathBuf>,
    file_count: usize,
    lines: Vec<SettingList>,
}

impl ConfFileReader<'_> {
    fn read_file(&mut self, path: &Path, (file, text): (Rc<str>, String)) -> Result<(), String> {
        self.open_files.push(path.canonicalize().unwrap_or_default());
        for (number, line) in logical_lines(&text) {
            let line = line.trim();
            let at_line = |why| format!("{file}:{number}: {why}");
            match line.split_once(char::is_whitespace).filter(|(word, _)| is_among(word, "include")) {
                Some((_, pattern)) => {
                    for path in self.included_paths(pattern.trim()).map_err(at_line)? {
                        let text = self.read_included(&path).map_err(at_line)?;
                        self.read_file(&path, text)?;
                    }
                }
                None => self.read_line((&file, Some(number)), line).map_err(at_line)?,
            }
        }
        self.open_files.pop();
        Ok(())
    }

    fn read_line(&mut self, place: (&Rc<str>, Option<usize>), mut line: &str) -> Result<(), String> {
        let mut settings = Vec::new();
        while !line.is_empty() {
            let Some((key, value, rest)) = split_setting(line) else {
                let start: String = line.chars().take(40).collect();
                return Err(format!(
                    "`{start}` is not Key=Value: correct it, or name the file that Slurm reads"
                ));
            };
            if is_among(key, "ClusterName") {
                self.cluster_name = Some(value.to_lowercase());
            }
            settings.push(self.log.add(place, key, value));
            line = rest;
        }
        if !settings.is_empty() {
            self.lines.push(SettingList(settings));
        }
        Ok(())
    }

    fn included_paths(&self, pattern: &str) -> Result<Vec<PathBuf>, String> {
        let mut pattern = pattern.trim_matches('"').to_owned();
        if pattern.contains("%c") {
            let name =
                self.cluster_name.as_ref().ok_or("Include has %c: set ClusterName before this line")?;
            pattern = pattern.replace("%c", name);
        }
        if !pattern.contains(['*', '?', '[']) {
            return Ok(vec![self.directory.join(pattern)]);
        }
        let whole = Path::new(&glob::Pattern::escape(&self.directory.to_string_lossy())).join(&pattern);
        let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
        let found = glob::glob_with(&whole.to_string_lossy(), options)
            .map_err(|error| format!("{pattern}: {}", error.msg))?;
        let paths: Vec<_> = found.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        if paths.is_empty() {
            return Err(format!("no file matches {pattern}: correct the line, or remove it"));
        }
        Ok(paths)
    }

    fn read_included(&mut self, path: &Path) -> Result<(Rc<str>, String), String> {
        self.file_count += 1;
        if let Ok(real_path) = path.canonicalize()
            && self.open_files.contains(&real_path)
        {
            return Err(format!("{} includes itself: remove this line", escaped(path)));
        }
        if self.file_count > INCLUDED_FILES_MAX {
            return Err(format!("more than {INCLUDED_FILES_MAX} files are included: include each once"));
        }
        read_text(path).map_err(|why| why + "; import on a host of the Slurm cluster, or correct the line")
    }
}

/// slurm.conf, and the files beside it.
pub struct SlurmConf<'a> {
    log: &'a SettingLog,
    file: Rc<str>,
    /// The settings of the whole cluster.
    pub global: SettingList,
    named: Vec<NamedSettings>,
    pub gres_lines: Vec<SettingList>,
    /// Empty unless the site has topology/tree.
    pub topology_lines: Vec<SettingList>,
    pub cgroup: SettingList,
}

impl<'a> SlurmConf<'a> {
    pub fn read(path: &Path, log: &'a SettingLog) -> Result<Self, String> {
        let directory = path.parent().unwrap_or(Path::new(""));
        let mut reader = ConfFileReader {
            log,
            directory,
            cluster_name: None,
            open_files: Vec::new(),
            file_count: 0,
            lines: Vec::new(),
        };
        let mut lines_of = |path: &Path| {
            reader.read_file(path, read_text(path)?)?;
            Ok::<_, String>(std::mem::take(&mut reader.lines))
        };
        let lines = lines_of(path)?;
        let [gres_lines, cgroup_lines] = ["gres.conf", "cgroup.conf"]
            .map(|name| directory.join(name))
            .map(|path| if path.exists() { lines_of(&path) } else { Ok(Vec::new()) });
        let mut conf = Self {
            log,
            file: escaped(path).to_string().into(),
            global: SettingList::default(),
            named: Vec::new(),
            gres_lines: gres_lines?,
            topology_lines: Vec::new(),
            cgroup: SettingList(cgroup_lines?.into_iter().flat_map(|line| line.0).collect()),
        };
        conf.sort_lines(lines);
        if conf.global.get("SlurmctldHost ControlMachine").is_none() {
            return Err(format!("{} has no SlurmctldHost: name the site's slurm.conf", conf.file));
        }
        let topology = directory.join("topology.conf");
        let has_tree = conf.global.mentions("TopologyPlugin", "topology/tree") && topology.exists();
        if has_tree {
            conf.global.get("TopologyPlugin");
            conf.topology_lines = lines_of(&topology)?;
        }
        for (name, why) in OTHER_FILES {
            let path = directory.join(name);
            if has_tree && path == topology {
                continue;
            }
            if let Ok((_, text)) = read_text(&path)
                && logical_lines(&text).iter().any(|(_, line)| !line.trim().is_empty())
            {
                log.add((&escaped(&path).to_string().into(), None), name, "").lost(why);
            }
        }
        Ok(conf)
    }

    fn sort_lines(&mut self, lines: Vec<SettingList>) {
        let mut defaults: BTreeMap<String, SettingList> = BTreeMap::new();
        for SettingList(mut line) in lines {
            let start = line.iter().position(|it| is_among(&it.key, LINE_KEYS)).unwrap_or(line.len());
            let mut own = line.split_off(start).into_iter();
            self.global.0.extend(line);
            let Some(name) = own.next() else { continue };
            let inherited = defaults.entry(name.key.to_lowercase()).or_default();
            let named =
                NamedSettings::new(name, SettingList(inherited.0.iter().cloned().chain(own).collect()));
            if named.name.is("DEFAULT") { *inherited = named.settings } else { self.named.push(named) }
        }
    }

    /// The lines that begin with this key, without the DEFAULT lines.
    pub fn lines(&self, key: &'static str) -> impl Iterator<Item = &NamedSettings> {
        self.named.iter().filter(move |it| is_among(&it.name.key, key))
    }

    /// A setting of the whole cluster, or else Slurm's default as a setting that takes remarks.
    pub fn global_or(&self, key: &str, default: &str) -> Rc<SlurmSetting> {
        let is_set = self.global.get(key).is_some();
        let own = self.global.0.iter().rfind(|it| is_set && is_among(&it.key, key));
        own.cloned().unwrap_or_else(|| self.log.add((&self.file, None), key, default))
    }
}
