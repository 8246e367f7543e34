//! The examples of dc-failover(7): commands behind a prompt such as `head[1-3]#` or `ann@login$`, and their output.

use super::booted::Booted;
use dc_integration::installed::blocks;
use dc_model::hostlist;
use std::collections::BTreeSet;

const PAGE: &str = "dc-failover.7";

struct Command {
    user: String,
    hosts: Vec<String>,
    line: String,
    shown: Vec<String>,
}

fn commands(block: &str) -> Vec<Command> {
    let mut found: Vec<Command> = Vec::new();
    for line in block.replace("\\\n", "").lines() {
        let (prompt, rest) = line.split_once(' ').unwrap_or_default();
        let login = prompt.strip_suffix('#').map(|hosts| ("root", hosts));
        match login.or_else(|| prompt.strip_suffix('$')?.split_once('@')) {
            Some((user, hosts)) => found.push(Command {
                user: user.to_owned(),
                hosts: hostlist::parse(hosts, 9).unwrap(),
                line: rest.to_owned(),
                shown: Vec::new(),
            }),
            None => found.last_mut().unwrap().shown.push(line.to_owned()),
        }
    }
    found
}

/// Whether a printed line is the shown one, in which TOKEN stands for a word, and `...` for the rest.
fn fits(shown: &str, printed: &str) -> bool {
    let mut printed = printed.split_whitespace();
    for word in shown.split_whitespace() {
        if word == "..." {
            return true;
        }
        if !printed.next().is_some_and(|it| it == word || word == "TOKEN") {
            return false;
        }
    }
    printed.next().is_none()
}

#[derive(Default)]
pub struct Page {
    typed: BTreeSet<String>,
    token: String,
}

impl Page {
    /// Types an example of a section, and compares the output. A command succeeds unless an error is shown.
    pub fn types(&mut self, hosts: &Booted, section: &str, example: usize) {
        self.types_on(hosts, section, example, |_| true);
    }

    /// Like [`FailoverPage::run_example`], on the chosen hosts only.
    pub fn types_on(
        &mut self,
        hosts: &Booted,
        section: &str,
        example: usize,
        is_chosen: impl Fn(&str) -> bool,
    ) {
        let block = blocks(PAGE, Some(section)).remove(example).text;
        for Command { user, hosts: names, line, shown } in commands(&block) {
            let program = line.split(' ').next().unwrap();
            let fails = shown.iter().any(|it| it.starts_with(&format!("{program}: ")));
            for name in names.iter().filter(|name| is_chosen(name)) {
                let done = hosts.run_as(&user, name, &line.replace("TOKEN", &self.token));
                eprintln!(
                    "{user}@{name}: {line}\n{}{}",
                    if shown.is_empty() { "" } else { &done.out },
                    done.err
                );
                let done = done.ends_with(if fails { 125 } else { 0 });
                let printed = if fails { &done.err } else { &done.out };
                assert!(!fails || printed.lines().count() == 1);
                for wanted in &shown {
                    let found = printed.lines().find(|it| fits(wanted, it));
                    let found = found.unwrap_or_else(|| panic!("{line} does not print {wanted}"));
                    if wanted.ends_with("TOKEN") {
                        found.rsplit(' ').next().unwrap().clone_into(&mut self.token);
                    }
                }
            }
        }
        self.typed.insert(block);
    }

    /// Asserts that every example was typed; returns the number of their commands.
    pub fn is_finished(&self) -> usize {
        for block in blocks(PAGE, None) {
            assert!(self.typed.contains(&block.text), "not typed: {}", block.text);
        }
        self.typed.iter().map(|block| commands(block).len()).sum()
    }
}
