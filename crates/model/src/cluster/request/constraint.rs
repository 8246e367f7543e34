//! `--constraint`: an expression over the features of nodes.

use crate::codec::{BoundedText, ByteFormat, DecodeError};
use crate::layout;
use std::fmt;

const CONSTRAINT_BYTES_MAX: usize = 1024;
const FEATURE_BYTES_MAX: usize = 64;
const NESTING_DEPTH_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConstraintError {
    #[error("wanted features joined by & or |, such as a&b, (a|b)&c or [a|b]")]
    Syntax,
    #[error("a constraint has at most 1024 bytes")]
    TooLong,
    #[error("counts of nodes are not supported: leave out *COUNT, or name the nodes with -w")]
    Count,
    #[error("parentheses are nested more than 8 deep")]
    TooDeep,
    #[error("a constraint has one pair of brackets at most, outside all parentheses")]
    SecondBrackets,
    #[error("terms in brackets are joined by |, as in [(a&b)|c]")]
    AndInBrackets,
}

/// A parsed `--constraint` expression. Every node meets the empty constraint.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Constraint {
    text: String,
    chain: ConstraintChain,
    /// The number of alternatives in brackets; 0 if there are no brackets.
    choices: usize,
}

/// The terms of a constraint, each with the operator before it. As in Slurm they are combined from left to right.
type ConstraintChain = Vec<(ConstraintOperator, ConstraintTerm)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConstraintOperator {
    And,
    Or,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum ConstraintTerm {
    Feature(String),
    Parentheses(ConstraintChain),
    /// All nodes of a job must meet the same one of these terms.
    Brackets(ConstraintChain),
}

fn is_feature_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-.:=+".contains(c)
}

impl Constraint {
    /// The form of a feature's name, for messages.
    pub const FEATURE_SYNTAX: &str = "a feature: 1 to 64 letters, digits or characters of _-.:=+";

    pub const NONE: Self = Self { text: String::new(), chain: Vec::new(), choices: 0 };

    #[must_use]
    pub fn is_valid_feature(name: &str) -> bool {
        (1..=FEATURE_BYTES_MAX).contains(&name.len()) && name.chars().all(is_feature_char)
    }

    /// Parses a constraint. The error is a one-line message.
    pub fn parse(text: &str) -> Result<Self, ConstraintError> {
        if text.is_empty() {
            return Ok(Self::NONE);
        }
        if text.len() > CONSTRAINT_BYTES_MAX {
            return Err(ConstraintError::TooLong);
        }
        if text.contains('*') {
            return Err(ConstraintError::Count);
        }
        let mut parser = ConstraintParser { rest: text, choices: 0 };
        let chain = parser.parse_chain(0)?;
        if !parser.rest.is_empty() {
            return Err(ConstraintError::Syntax);
        }
        Ok(Self { text: text.to_owned(), chain, choices: parser.choices })
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.chain.is_empty()
    }

    /// The features that the constraint mentions.
    pub fn features(&self) -> impl Iterator<Item = &str> {
        self.text.split(|c| !is_feature_char(c)).filter(|name| !name.is_empty())
    }

    /// The number of alternatives, one of which all nodes of a job must share: the terms of `[a|b]`, else 1.
    #[must_use]
    pub fn alternative_count(&self) -> usize {
        self.choices.max(1)
    }

    /// Whether a node with these features meets alternative `choice`.
    #[must_use]
    pub fn is_met(&self, choice: usize, features: &[String]) -> bool {
        is_met(&self.chain, choice, features)
    }

    #[must_use]
    pub fn is_met_by_any_alternative(&self, features: &[String]) -> bool {
        (0..self.alternative_count()).any(|choice| self.is_met(choice, features))
    }
}

fn is_met(chain: &[(ConstraintOperator, ConstraintTerm)], choice: usize, features: &[String]) -> bool {
    chain.iter().fold(true, |so_far, (operator, term)| match operator {
        ConstraintOperator::And => so_far && term.is_met(choice, features),
        ConstraintOperator::Or => so_far || term.is_met(choice, features),
    })
}

impl ConstraintTerm {
    fn is_met(&self, choice: usize, features: &[String]) -> bool {
        match self {
            Self::Feature(name) => features.contains(name),
            Self::Parentheses(chain) => is_met(chain, choice, features),
            Self::Brackets(terms) => terms.get(choice).is_some_and(|(_, term)| term.is_met(choice, features)),
        }
    }
}

struct ConstraintParser<'a> {
    rest: &'a str,
    choices: usize,
}

impl ConstraintParser<'_> {
    fn consume(&mut self, any_of: &[char]) -> bool {
        self.rest.strip_prefix(any_of).map(|rest| self.rest = rest).is_some()
    }

    fn parse_chain(&mut self, depth: usize) -> Result<ConstraintChain, ConstraintError> {
        if depth > NESTING_DEPTH_MAX {
            return Err(ConstraintError::TooDeep);
        }
        let mut chain = vec![(ConstraintOperator::And, self.parse_term(depth)?)];
        loop {
            let operator = if self.consume(&['&', ',']) {
                ConstraintOperator::And
            } else if self.consume(&['|']) {
                ConstraintOperator::Or
            } else {
                return Ok(chain);
            };
            chain.push((operator, self.parse_term(depth)?));
        }
    }

    fn parse_term(&mut self, depth: usize) -> Result<ConstraintTerm, ConstraintError> {
        if self.consume(&['(']) {
            let chain = self.parse_chain(depth + 1)?;
            return self
                .consume(&[')'])
                .then_some(ConstraintTerm::Parentheses(chain))
                .ok_or(ConstraintError::Syntax);
        }
        if self.consume(&['[']) {
            if depth > 0 || self.choices > 0 {
                return Err(ConstraintError::SecondBrackets);
            }
            let terms = self.parse_chain(1)?;
            if terms.iter().skip(1).any(|(operator, _)| *operator == ConstraintOperator::And) {
                return Err(ConstraintError::AndInBrackets);
            }
            self.choices = terms.len();
            return self
                .consume(&[']'])
                .then_some(ConstraintTerm::Brackets(terms))
                .ok_or(ConstraintError::Syntax);
        }
        let (name, rest) =
            self.rest.split_at(self.rest.find(|c| !is_feature_char(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        Constraint::is_valid_feature(name)
            .then(|| ConstraintTerm::Feature(name.to_owned()))
            .ok_or(ConstraintError::Syntax)
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

layout!([F: ByteFormat] F: Constraint, 4, |constraint, w| w.bytes(constraint.text.as_bytes()), |r| {
    Constraint::parse(&BoundedText::<CONSTRAINT_BYTES_MAX>::get(r)?).map_err(|_| DecodeError::Invalid("constraint"))
});

#[cfg(test)]
mod tests {
    use super::*;

    /// For each choice, which of three nodes meet it.
    fn matching_nodes(text: &str) -> Vec<String> {
        let constraint = Constraint::parse(text).unwrap();
        let all = [("1", ["a", "x"]), ("2", ["b", "x"]), ("3", ["b", "c"])];
        let meeting = |choice| {
            all.iter()
                .filter(|it| constraint.is_met(choice, &it.1.map(String::from)))
                .map(|it| it.0)
                .collect()
        };
        (0..constraint.alternative_count()).map(meeting).collect()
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
            assert_eq!(matching_nodes(text), wanted, "{text}");
        }
    }

    #[test]
    fn malformed_constraints_are_rejected() {
        let deep = format!("{}a{}", "(".repeat(500), ")".repeat(500));
        let forms =
            ["a*2", "[a*1&b*1]", "[a&b]", "[a|b]&[c|d]", "([a|b])", "a&", "|a", "a b", "(a", "a)", "[]", "é"];
        for text in forms.into_iter().chain([&*deep, &"a".repeat(65), &"a|".repeat(600)]) {
            assert!(Constraint::parse(text).is_err(), "{text}");
        }
    }
}
