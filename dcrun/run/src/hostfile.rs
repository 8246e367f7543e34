//! Host files of mpirun and mpiexec, and those that PBS writes: a host a line, with the number of its slots.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Maximum number of hosts in a host file. Each host needs a local process and three threads while the job runs.
pub(crate) const HOSTS_MAX: usize = 4096;
/// Size limit of a host file.
const HOSTFILE_BYTES_MAX: u64 = 4 << 20;
pub(crate) const NO_HOSTS_ERROR: &str = "the file lists no hosts: write one on each line";
const HOST_NAME_BYTES_MAX: usize = 64;
const HOST_SLOTS_MAX: u32 = 1 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostfileEntry {
    /// The name passed to the remote shell: `n1` or `ada@n1`.
    pub name: String,
    /// The number of cores that may be used on the host; `None` means all.
    pub(crate) slots: Option<u32>,
    /// The number of host lines before this host's first one, which is its index for `pbsdsh -n`.
    pub index: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ParsedHostfile {
    /// The distinct hosts, in file order.
    pub hosts: Vec<HostfileEntry>,
    /// Each line's host, as an index into `hosts`, and its slots.
    pub lines: Vec<(usize, Option<u32>)>,
    /// Whether slots are written as for MPICH: `n1:4`.
    pub(crate) has_colons: bool,
    /// The host file's keywords that dc ignores, each with the line number of its first occurrence.
    pub ignored: BTreeMap<String, usize>,
}

/// Reads a host file.
///
/// # Errors
/// A message with the line number and the problem.
pub(crate) fn parse(text: &str) -> Result<ParsedHostfile, String> {
    let mut file = ParsedHostfile::default();
    let mut places: BTreeMap<String, usize> = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.split('#').next().unwrap_or_default();
        // `slots = 4` is one word.
        let line = line.split('=').map(str::trim).collect::<Vec<_>>().join("=");
        let mut words = line.split_whitespace();
        let Some(first) = words.next() else { continue };
        let at = |why: String| format!("line {number}: {why}");
        let (name, mut slots) = match first.split_once(':') {
            Some((name, count)) => (name, Some(parse_slots(count).map_err(at)?)),
            None => (first, None),
        };
        check_host_name(name).map_err(at)?;
        for word in words {
            match word.split_once('=') {
                Some(("slots" | "cpu" | "count", count)) => slots = Some(parse_slots(count).map_err(at)?),
                Some((other, _)) => drop(file.ignored.entry(other.to_owned()).or_insert(number)),
                None => {
                    return Err(at(format!(
                        "{}: one host a line, then words such as slots=4",
                        quote_truncated(word)
                    )));
                }
            }
        }
        let node = name.rsplit('@').next().unwrap_or(name);
        match places.get(node) {
            Some(place) if file.hosts[*place].name != name => {
                return Err(at(format!(
                    "{node} is named before as {}: one user a host",
                    file.hosts[*place].name
                )));
            }
            // A repeated name is one more slot.
            Some(place) => {
                let host: &mut HostfileEntry = &mut file.hosts[*place];
                let sum = host.slots.unwrap_or(1).saturating_add(slots.unwrap_or(1));
                host.slots = Some(sum.min(HOST_SLOTS_MAX));
            }
            None if file.hosts.len() == HOSTS_MAX => return Err(format!("more than {HOSTS_MAX} hosts")),
            None => {
                places.insert(node.to_owned(), file.hosts.len());
                file.hosts.push(HostfileEntry { name: name.to_owned(), slots, index: file.lines.len() });
            }
        }
        file.lines.push((places[node], slots));
        file.has_colons |= first.contains(':');
    }
    if file.hosts.is_empty() { Err(NO_HOSTS_ERROR.to_owned()) } else { Ok(file) }
}

fn parse_slots(text: &str) -> Result<u32, String> {
    let slots = text.parse().ok().filter(|slots| (1..=HOST_SLOTS_MAX).contains(slots));
    slots.ok_or_else(|| format!("{}: slots must be a number, 1 or more", quote_truncated(text)))
}

/// Quotes the start of a word, which may be very long if the file is not a host file.
fn quote_truncated(word: &str) -> String {
    const QUOTED_CHARS_MAX: usize = 40;
    format!("{:?}", word.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}

/// Validates a host name. It becomes an argument of the remote shell and, without the user, the node's name.
fn check_host_name(name: &str) -> Result<(), String> {
    let is_good = |part: &str| {
        part.len() <= HOST_NAME_BYTES_MAX
            && part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
    };
    if name.split('@').all(is_good) {
        return Ok(());
    }
    let name = quote_truncated(name);
    Err(format!(
        "{name} is not a valid host name: [USER@]HOST, each 1 to {HOST_NAME_BYTES_MAX} letters, digits, dots, hyphens"
    ))
}

pub(crate) fn read_hostfile(path: &Path) -> Result<ParsedHostfile, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HOSTFILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let why = match read {
        Err(error) => error.to_string(),
        Ok(_) if bytes.len() as u64 > HOSTFILE_BYTES_MAX => format!("longer than {HOSTFILE_BYTES_MAX} bytes"),
        // A comment may be in any code page; a name is ASCII.
        Ok(_) => match parse(&dc_model::syntax::text::FileText::decode(&bytes).lossy()) {
            Ok(file) => return Ok(file),
            Err(why) => why,
        },
    };
    Err(format!("{}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(text: &str) -> Vec<(String, Option<u32>)> {
        parse(text).unwrap().hosts.into_iter().map(|host| (host.name, host.slots)).collect()
    }

    fn host(name: &str, slots: impl Into<Option<u32>>) -> (String, Option<u32>) {
        (name.to_owned(), slots.into())
    }

    #[test]
    fn hostfile_formats_of_all_launchers_are_parsed() {
        let text = "# the lab\r\nn1\r\n\r\n n2.lab slots=4 # big\n10.0.0.3:2\nn4\tslots = 3 max_slots = 8\n";
        let wanted = [host("n1", None), host("n2.lab", 4), host("10.0.0.3", 2), host("n4", 3)];
        assert_eq!(hosts(text), wanted);
        assert_eq!(hosts("a cpu=3\nb count=2"), [host("a", 3), host("b", 2)]);
        assert_eq!(parse(text).unwrap().ignored, BTreeMap::from([("max_slots".to_owned(), 6)]));
    }

    #[test]
    fn repeated_host_adds_a_slot() {
        assert_eq!(hosts("a\na\nb\na\nb slots=2\nc"), [host("a", 3), host("b", 3), host("c", None)]);
        assert_eq!(hosts("ada@a:2\nada@a"), [host("ada@a", 3)]);
        let indexes: Vec<_> = parse("a\na\n\nb\nc").unwrap().hosts.iter().map(|host| host.index).collect();
        assert_eq!(indexes, [0, 2, 3]);
    }

    #[test]
    fn hostfile_errors_name_their_line() {
        for (text, part) in [
            ("", "lists no hosts"),
            ("# all\n", "lists no hosts"),
            ("a\nb slots=0", "line 2: \"0\""),
            ("a:x", "line 1: \"x\""),
            ("a b", "line 1: \"b\": one host a line"),
            ("-oProxyCommand=x", "line 1"),
            ("-l@n1", "not a valid"),
            ("ada@", "not a valid"),
            ("ada@n1\nbob@n1", "line 2: n1 is named before as ada@n1"),
            ("n1;ls", "not a valid host name"),
            ("a slots=99999999999", "slots must be a number"),
        ] {
            let why = parse(text).unwrap_err();
            assert!(why.contains(part), "{text:?}: {why}");
        }
        let many: String = (0..=HOSTS_MAX).map(|number| format!("n{number}\n")).collect();
        assert!(parse(&many).unwrap_err().contains("more than"));
    }
}
