//! Parses the options that select rows: host lists, users, jobs and array tasks.

use super::CliError;
use dc_model::syntax::hostlist;
use dc_sys::files::escaped;
use nix::unistd::{Uid, User, getuid};
use std::collections::BTreeSet;

/// The maximum number of hosts that a host list in an option may expand to.
const HOSTS_MAX: usize = 65_536;

/// Expands host lists such as `n[1-4],n9`.
pub fn expand_hosts<'a>(lists: impl IntoIterator<Item = &'a String>) -> Result<Vec<String>, CliError> {
    let mut names = Vec::new();
    for list in lists {
        let found = hostlist::parse(list, HOSTS_MAX)
            .map_err(|error| CliError::message(format!("{}: {error}", escaped(list))))?;
        names.extend(found);
    }
    Ok(names)
}

/// Parses a comma-separated list of user names or uids. Returns `None` if no user filter is set.
pub fn parse_users(given: Option<&str>, me: bool) -> Result<Option<BTreeSet<u32>>, CliError> {
    if given.is_none() && !me {
        return Ok(None);
    }
    let mut uids = BTreeSet::new();
    if me {
        uids.insert(getuid().as_raw());
    }
    for name in given.unwrap_or_default().split(',').filter(|name| !name.is_empty()) {
        let uid = match (User::from_name(name), name.parse()) {
            (Ok(Some(user)), _) => user.uid.as_raw(),
            (_, Ok(number)) => number,
            _ => {
                return Err(CliError::message(format!(
                    "no user is called {}: give login names or uids",
                    escaped(name)
                )));
            }
        };
        uids.insert(uid);
    }
    Ok(Some(uids))
}

/// Returns a user's name, or the uid as text if the user is unknown.
pub fn user_name(uid: u32) -> String {
    dc_client::user_name(Uid::from_raw(uid))
}

/// Whether `--name` selects a job: by the whole text, or by one of its parts between commas.
pub(super) fn is_name_listed(given: &str, name: &str) -> bool {
    given == name || given.split(',').any(|part| part == name)
}

/// Says that the scheduler knows no job of this number.
pub(super) fn unknown_job_message(id: u64) -> String {
    format!("there is no job {id} in the queue: dcacct -j {id} shows it if it has ended")
}

/// Splits a list at the commas outside of brackets.
pub fn split_comma_list(list: &str) -> impl Iterator<Item = &str> {
    let mut is_inside = false;
    let separates = move |c| {
        is_inside = c == '[' || is_inside && c != ']';
        c == ',' && !is_inside
    };
    list.split(separates).filter(|word| !word.is_empty())
}

/// Returns a key that sorts `n2` before `n10`.
pub fn natural_sort_key(name: &str) -> Vec<(String, u64, String)> {
    let mut key = Vec::new();
    let mut rest = name;
    while !rest.is_empty() {
        let word_end = rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len());
        let (word, tail) = rest.split_at(word_end);
        let digits_end = tail.find(|c: char| !c.is_ascii_digit()).unwrap_or(tail.len());
        let (digits, tail) = tail.split_at(digits_end);
        key.push((word.to_owned(), digits.parse().unwrap_or(u64::MAX), digits.to_owned()));
        rest = tail;
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn natural_sort_orders_numbers_by_value() {
        let mut names = ["n10", "n2", "a", "n2b", "n02", "n1"];
        names.sort_by_key(|name| natural_sort_key(name));
        assert_eq!(names, ["a", "n1", "n02", "n2", "n2b", "n10"]);
    }

    #[test]
    fn filter_errors_name_the_bad_value() {
        let message_of = |failed: CliError| match failed {
            CliError::Other(text) => text.to_string(),
            _ => String::new(),
        };
        assert!(
            message_of(parse_users(Some("no-such-user-here"), false).unwrap_err())
                .contains("no-such-user-here")
        );
        assert_eq!(expand_hosts(&["n[1-2],m".to_owned()]).unwrap(), ["n1", "n2", "m"]);
        assert_eq!(parse_users(None, false).unwrap(), None);
        assert_eq!(parse_users(Some("0,4294967294"), false).unwrap().unwrap().len(), 2);
    }
}
