//! The examples of a manual page: commands behind a prompt such as `head[1-3]#` or `ann@login$`, and their output.

use super::booted::SystemdHosts;
use dc_integration::installation::man_page_blocks;
use dc_model::syntax::hostlist;
use std::collections::BTreeSet;

struct PromptCommand {
    user: String,
    hosts: Vec<String>,
    line: String,
    shown: Vec<String>,
}

fn commands(block: &str) -> Vec<PromptCommand> {
    let mut found: Vec<PromptCommand> = Vec::new();
    for line in block.replace("\\\n", "").lines() {
        let (prompt, rest) = line.split_once(' ').unwrap_or_default();
        let login = prompt.strip_suffix('#').filter(|hosts| !hosts.is_empty()).map(|hosts| ("root", hosts));
        match login.or_else(|| prompt.strip_suffix('$')?.split_once('@')) {
            Some((user, hosts)) => found.push(PromptCommand {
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
fn matches_shown(shown: &str, printed: &str) -> bool {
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

pub struct TypedPage {
    name: &'static str,
    typed: BTreeSet<String>,
    token: String,
}

impl TypedPage {
    pub fn new(name: &'static str) -> Self {
        Self { name, typed: BTreeSet::new(), token: String::new() }
    }

    /// Types an example of a section, and compares the output. A command succeeds unless an error is shown.
    pub fn run_example(&mut self, hosts: &SystemdHosts, section: &str, example: usize) {
        self.run_example_on(hosts, section, example, |_| true);
    }

    /// Like [`TypedPage::run_example`], on the chosen hosts only.
    pub fn run_example_on(
        &mut self,
        hosts: &SystemdHosts,
        section: &str,
        example: usize,
        is_chosen: impl Fn(&str) -> bool,
    ) {
        let block = man_page_blocks(self.name, Some(section)).remove(example).text;
        for PromptCommand { user, hosts: names, line, shown } in commands(&block) {
            let program = line.split(' ').next().unwrap();
            let fails = shown.iter().any(|it| it.starts_with(&format!("{program}: ")));
            for name in names.iter().filter(|name| is_chosen(name)) {
                let login = if user == "root" { "" } else { ". /etc/profile; " };
                let done = hosts.run_as(&user, name, &[login, &line.replace("TOKEN", &self.token)].concat());
                eprintln!(
                    "{user}@{name}: {line}\n{}{}",
                    if shown.is_empty() { "" } else { &done.stdout },
                    done.stderr
                );
                let done = done.assert_status(if fails { 125 } else { 0 });
                let printed = if fails { &done.stderr } else { &done.stdout };
                assert!(!fails || printed.lines().count() == 1);
                for wanted in &shown {
                    let found = printed.lines().find(|it| matches_shown(wanted, it));
                    let found = found.unwrap_or_else(|| panic!("{line} does not print {wanted}"));
                    if let Some(at) = wanted.split_whitespace().position(|word| word == "TOKEN") {
                        found.split_whitespace().nth(at).unwrap().clone_into(&mut self.token);
                    }
                }
            }
        }
        self.typed.insert(block);
    }

    /// Asserts that every example but a script was typed; returns the number of their commands.
    pub fn assert_all_examples_run(&self) -> usize {
        for block in man_page_blocks(self.name, None).iter().filter(|it| !it.text.starts_with("#!")) {
            assert!(self.typed.contains(&block.text), "not typed: {}", block.text);
        }
        self.typed.iter().map(|block| commands(block).len()).sum()
    }
}
