//! `--constraint`: an expression over the features of nodes.

use crate::codec::{DecodeError, Format, Text};
use crate::layout;
use std::fmt;

const TEXT_BYTES_MAX: usize = 1024;
const FEATURE_BYTES_MAX: usize = 64;
const DEPTH_MAX: usize = 8;
const FORM: &str = "wanted features joined by & or |, such as a&b, (a|b)&c or [a|b]";

/// A parsed `--constraint` expression. Every node meets the empty constraint.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Constraint {
    text: String,
    chain: Chain,
    /// The number of alternatives in brackets; 0 if there are no brackets.
    choices: usize,
}

/// Terms, each with the operator before it. As in Slurm they are combined from left to right.
type Chain = Vec<(Operator, Term)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Operator {
    And,
    Or,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Term {
    Feature(String),
    Parentheses(Chain),
    /// All nodes of a job must meet the same one of these terms.
    Brackets(Chain),
}

fn is_of_feature(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-.:=+".contains(c)
}

impl Constraint {
    /// The form of a feature's name, for messages.
    pub const FEATURE_FORM: &str = "a feature: 1 to 64 letters, digits or characters of _-.:=+";

    pub const NONE: Self = Self { text: String::new(), chain: Vec::new(), choices: 0 };

    #[must_use]
    pub fn is_feature(name: &str) -> bool {
        (1..=FEATURE_BYTES_MAX).contains(&name.len()) && name.chars().all(is_of_feature)
    }

    /// Parses a constraint. The error is a one-line message.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.is_empty() {
            return Ok(Self::NONE);
        }
        if text.len() > TEXT_BYTES_MAX {
            return Err("a constraint has at most 1024 bytes");
        }
        if text.contains('*') {
            return Err("counts of nodes are not supported: leave out *COUNT, or name the nodes with -w");
        }
        let mut parser = Parser { rest: text, choices: 0 };
        let chain = parser.chain(0)?;
        if !parser.rest.is_empty() {
            return Err(FORM);
        }
        Ok(Self { text: text.to_owned(), chain, choices: parser.choices })
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chain.is_empty()
    }

    /// The features that the constraint mentions.
    pub fn features(&self) -> impl Iterator<Item = &str> {
        self.text.split(|c| !is_of_feature(c)).filter(|name| !name.is_empty())
    }

    /// The number of alternatives, one of which all nodes of a job must share: the terms of `[a|b]`, else 1.
    #[must_use]
    pub fn choices(&self) -> usize {
        self.choices.max(1)
    }

    /// Whether a node with these features meets alternative `choice`.
    #[must_use]
    pub fn is_met(&self, choice: usize, features: &[String]) -> bool {
        is_met(&self.chain, choice, features)
    }

    #[must_use]
    pub fn is_met_somehow(&self, features: &[String]) -> bool {
        (0..self.choices()).any(|choice| self.is_met(choice, features))
    }
}

fn is_met(chain: &[(Operator, Term)], choice: usize, features: &[String]) -> bool {
    chain.iter().fold(true, |so_far, (operator, term)| match operator {
        Operator::And => so_far && term.is_met(choice, features),
        Operator::Or => so_far || term.is_met(choice, features),
    })
}

impl Term {
    fn is_met(&self, choice: usize, features: &[String]) -> bool {
        match self {
            Self::Feature(name) => features.contains(name),
            Self::Parentheses(chain) => is_met(chain, choice, features),
            Self::Brackets(terms) => terms.get(choice).is_some_and(|(_, term)| term.is_met(choice, features)),
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
    choices: usize,
}

impl Parser<'_> {
    fn take(&mut self, any_of: &[char]) -> bool {
        self.rest.strip_prefix(any_of).map(|rest| self.rest = rest).is_some()
    }

    fn chain(&mut self, depth: usize) -> Result<Chain, &'static str> {
        if depth > DEPTH_MAX {
            return Err("parentheses are nested more than 8 deep");
        }
        let mut chain = vec![(Operator::And, self.term(depth)?)];
        loop {
            let operator = if self.take(&['&', ',']) {
                Operator::And
            } else if self.take(&['|']) {
                Operator::Or
            } else {
                return Ok(chain);
            };
            chain.push((operator, self.term(depth)?));
        }
    }

    fn term(&mut self, depth: usize) -> Result<Term, &'static str> {
        if self.take(&['(']) {
            let chain = self.chain(depth + 1)?;
            return self.take(&[')']).then_some(Term::Parentheses(chain)).ok_or(FORM);
        }
        if self.take(&['[']) {
            if depth > 0 || self.choices > 0 {
                return Err("a constraint has one pair of brackets at most, outside all parentheses");
            }
            let terms = self.chain(1)?;
            if terms.iter().skip(1).any(|(operator, _)| *operator == Operator::And) {
                return Err("terms in brackets are joined by |, as in [(a&b)|c]");
            }
            self.choices = terms.len();
            return self.take(&[']']).then_some(Term::Brackets(terms)).ok_or(FORM);
        }
        let (name, rest) =
            self.rest.split_at(self.rest.find(|c| !is_of_feature(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        Constraint::is_feature(name).then(|| Term::Feature(name.to_owned())).ok_or(FORM)
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

layout!([F: Format] F: Constraint, 4, |constraint, w| w.bytes(constraint.text.as_bytes()), |r| {
    Constraint::parse(&Text::<TEXT_BYTES_MAX>::get(r)?).map_err(|_| DecodeError::Impossible("constraint"))
});

#[cfg(test)]
mod tests {
    use super::*;

    /// For each choice, which of three nodes meet it.
    fn nodes(text: &str) -> Vec<String> {
        let constraint = Constraint::parse(text).unwrap();
        let all = [("1", ["a", "x"]), ("2", ["b", "x"]), ("3", ["b", "c"])];
        let meeting = |choice| {
            all.iter()
                .filter(|it| constraint.is_met(choice, &it.1.map(String::from)))
                .map(|it| it.0)
                .collect()
        };
        (0..constraint.choices()).map(meeting).collect()
    }

    #[test]
    fn operators_apply_from_left_to_right() {
        for (text, wanted) in [
            ("", &["123"][..]),
            ("a|b&c", &["3"]),
            ("b&c|a", &["13"]),
            ("a|(b&c)", &["13"]),
            ("((a|b)&x)", &["12"]),
            ("b,c", &["3"]),
            ("a,b", &[""]),
            ("A", &[""]),
            ("[a|b]", &["1", "23"]),
            ("x&[a|b]", &["1", "2"]),
            ("[(b&c)|a]", &["3", "1"]),
        ] {
            assert_eq!(nodes(text), wanted, "{text}");
        }
    }

    #[test]
    fn other_forms_are_refused() {
        let deep = format!("{}a{}", "(".repeat(500), ")".repeat(500));
        let forms =
            ["a*2", "[a*1&b*1]", "[a&b]", "[a|b]&[c|d]", "([a|b])", "a&", "|a", "a b", "(a", "a)", "[]", "é"];
        for text in forms.into_iter().chain([&*deep, &"a".repeat(65), &"a|".repeat(600)]) {
            assert!(Constraint::parse(text).is_err(), "{text}");
        }
    }
}
