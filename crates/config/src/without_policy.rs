//! Cuts the tables of dc-queues(7) out of a dc.toml without parsing them. Only the scheduler needs them, so neither their
//! size nor a mistake in them may affect users' commands.

use crate::keys::TABLE_NAMES;
use std::io::{self, BufRead, Read};

const POLICY_TABLES: [&str; 10] = [
    "priority",
    "limits",
    "queues",
    "accounts",
    "users",
    "qos",
    "licenses",
    "switches",
    "reservations",
    "maintenance",
];

/// The file is read in pieces of this size into the same memory, because new memory costs more than the search.
const PIECE_BYTES: u64 = 16 << 10;

/// The text of all other tables. A multi-line string that looks like a table's header can make it invalid.
pub(crate) fn cut_policy_tables(file: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut kept = Vec::new();
    let mut piece = Vec::new();
    let mut is_kept = true;
    while file.take(PIECE_BYTES).read_to_end(&mut piece)? > 0 {
        file.read_until(b'\n', &mut piece)?;
        is_kept = cut_lines(&piece, is_kept, &mut kept);
        piece.clear();
    }
    Ok(kept)
}

/// Appends the lines that are outside the policy to `kept`. Returns whether the last one is.
fn cut_lines(text: &[u8], is_first_kept: bool, kept: &mut Vec<u8>) -> bool {
    let mut kept_from = if is_first_kept { Some(0) } else { None };
    for bracket in memchr::memchr_iter(b'[', text) {
        let mut line_start = bracket;
        while line_start > 0 && matches!(text[line_start - 1], b' ' | b'\t') {
            line_start -= 1;
        }
        if line_start > 0 && text[line_start - 1] != b'\n' {
            continue;
        }
        if !is_policy_header(&text[bracket..]) {
            kept_from.get_or_insert(line_start);
        } else if let Some(start) = kept_from.take() {
            kept.extend_from_slice(&text[start..line_start]);
        }
    }
    if let Some(start) = kept_from {
        kept.extend_from_slice(&text[start..]);
    }
    kept_from.is_some()
}

/// A list of tables with an unknown name counts, since nearly all lists are the policy's.
fn is_policy_header(line: &[u8]) -> bool {
    // A site may have thousands of these two.
    if line.starts_with(b"[[accounts]") || line.starts_with(b"[[users]") {
        return true;
    }
    let start = line.iter().take_while(|byte| b"[ \t\"'".contains(byte)).count();
    let length =
        line[start..].iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
    let is_named = |table: &&str| table.as_bytes() == &line[start..start + length];
    POLICY_TABLES.iter().any(is_named) || line.starts_with(b"[[") && !TABLE_NAMES.iter().any(is_named)
}

#[cfg(test)]
mod tests {
    use crate::{UserDirs, load, load_without_policy};

    const SCHEDULER: &str = "[scheduler]\nsocket = '/s'\n";
    const CLIENT: &str = "  [client]\nkey = '/k'\n";

    /// Whether the file can be read with its policy, and its socket and key if it can be read without.
    fn read(text: &str) -> (bool, Result<String, String>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let user_dirs = UserDirs { config_override: Some(file.path().to_owned()), ..UserDirs::default() };
        let paths = match load_without_policy(&user_dirs) {
            Ok(config) => {
                Ok(format!("{} {}", config.scheduler.socket.display(), config.client.key.display()))
            }
            Err(error) => Err(error.to_string()),
        };
        (load(&user_dirs).is_ok(), paths)
    }

    #[test]
    fn a_mistake_in_the_policy_concerns_only_the_scheduler() {
        for policy in [
            "[[accounts]]\nname = 'a'\nuser = ['b']\n",
            "[[accounts]]\nname = 'a\nusers = ['b',\n",
            "[[acounts]]\nname = 'a'\n",
            "[[ accounts ]\r\nname = 'a'\r\n",
            "[accounts]\nname = 'a'\n",
            &"[[accounts]]\nname = 'a'\n".repeat(3000),
            "\t[limits]\njobs = -1\n[[qos]]\n",
        ] {
            for text in
                [[SCHEDULER, policy, CLIENT], [policy, SCHEDULER, CLIENT], [SCHEDULER, CLIENT, policy]]
            {
                assert_eq!(read(&text.concat()), (false, Ok("/s /k".to_owned())), "{text:?}");
            }
        }
    }

    #[test]
    fn another_mistake_keeps_its_line() {
        let (_, paths) = read("[[queues]]\nname = 'a'\n[clinet]\n");
        assert!(matches!(&paths, Err(message) if message.contains(":3:2: unknown table")), "{paths:?}");
    }

    #[test]
    fn a_string_is_no_header() {
        let text = format!("[scheduler]\nsocket = '''/s\n[limits]'''\n{CLIENT}");
        assert_eq!(read(&text), (true, Ok("/s\n[limits] /k".to_owned())));
    }

    #[test]
    fn a_site_may_have_thousands_of_accounts() {
        let mut text = format!("{SCHEDULER}{CLIENT}[[accounts]]\nname = 'a0'\n");
        for number in 1..3000 {
            text += &format!(
                "[[accounts]]\nname = 'a{number}'\nparent = 'a{}'\nusers = ['u{number}']\n",
                number / 10
            );
        }
        assert_eq!(read(&text), (true, Ok("/s /k".to_owned())));
    }
}
