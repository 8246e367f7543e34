//! Selects the domain within a file: a variable, one index on each extra axis, and the condition that effective cells
//! meet. As text it is `VARIABLE[INDEX,…]:CONDITION`; each part is optional.

use dc_model::shown::shown;
use std::fmt;
use thiserror::Error;

/// The part of a file that is the domain. The default takes the file's only variable and its own notion of effective
/// cells.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Selection {
    pub variable: Option<String>,
    /// Indices on the variable's first axes, from 0.
    pub at: Vec<u64>,
    pub condition: Option<Condition>,
}

/// Which cells are effective. No missing value ever meets a condition.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Condition {
    /// Cells whose value is not missing.
    Valid,
    Compared(Comparison, f64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Comparison {
    LessOrEqual,
    GreaterOrEqual,
    NotEqual,
    Equal,
    Less,
    Greater,
}

/// The comparison operators; each comes before any that is its prefix.
const SIGNS: [(&str, Comparison); 7] = [
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("!=", Comparison::NotEqual),
    ("==", Comparison::Equal),
    ("=", Comparison::Equal),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];
const VALID: &str = "valid";

/// Why a selection is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum SelectionError {
    /// A shell takes an unquoted `>0` as a redirection.
    #[error("nothing follows the last colon; a condition must be quoted, as in 'FILE:VARIABLE:>0'")]
    Nothing,
    #[error("'{}' is not a condition; examples: '<0', '<=0', '>0', '>=0', '=1', '!=1' and 'valid'", shown(.0))]
    Condition(String),
}

impl Selection {
    /// # Errors
    /// When the condition is malformed, or something is missing after a colon.
    pub fn parse(text: &str) -> Result<Self, SelectionError> {
        let (name, last) = text.rsplit_once(':').map_or((None, text), |(name, last)| (Some(name), last));
        if last.is_empty() && name.is_some() || name == Some("") {
            return Err(SelectionError::Nothing);
        }
        let condition = Condition::parse(last)?;
        let name = if condition.is_some() { name.unwrap_or_default() } else { text };
        let (variable, at) = indexed(name).unwrap_or((name, Vec::new()));
        let variable = (!variable.is_empty()).then(|| variable.to_owned());
        Ok(Self { variable, at, condition })
    }

    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Splits `NAME[INDEX,…]` into name and indices.
fn indexed(name: &str) -> Option<(&str, Vec<u64>)> {
    let (variable, indices) = name.strip_suffix(']')?.rsplit_once('[')?;
    let index = |text: &str| {
        let is_plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        is_plain.then(|| text.parse().unwrap_or(u64::MAX))
    };
    let indices: Option<Vec<u64>> = indices.split(',').map(|text| index(text.trim())).collect();
    Some((variable, indices?))
}

impl Condition {
    /// Parses a condition; `None` if the text does not start like one.
    fn parse(text: &str) -> Result<Option<Self>, SelectionError> {
        let text = text.trim();
        if text == VALID {
            return Ok(Some(Self::Valid));
        }
        let Some((sign, comparison)) = SIGNS.into_iter().find(|(sign, _)| text.starts_with(sign)) else {
            return Ok(None);
        };
        let number = text.get(sign.len()..).unwrap_or_default().trim().parse::<f64>();
        match number {
            Ok(number) if number.is_finite() => Ok(Some(Self::Compared(comparison, number))),
            _ => Err(SelectionError::Condition(text.to_owned())),
        }
    }

    /// Whether a non-missing value meets the condition.
    #[must_use]
    pub fn holds(self, value: f64) -> bool {
        match self {
            Self::Valid => true,
            Self::Compared(Comparison::Less, limit) => value < limit,
            Self::Compared(Comparison::LessOrEqual, limit) => value <= limit,
            Self::Compared(Comparison::Equal, limit) => value == limit,
            Self::Compared(Comparison::NotEqual, limit) => value != limit,
            Self::Compared(Comparison::GreaterOrEqual, limit) => value >= limit,
            Self::Compared(Comparison::Greater, limit) => value > limit,
        }
    }

    /// Rounds the limit to 32 bits, so that a single-precision 0.1 in a file matches `=0.1`.
    #[must_use]
    pub fn in_single_precision(self) -> Self {
        match self {
            Self::Valid => self,
            Self::Compared(comparison, limit) => Self::Compared(comparison, f64::from(limit as f32)),
        }
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.variable.as_deref().unwrap_or_default())?;
        if !self.at.is_empty() {
            let indices: Vec<String> = self.at.iter().map(u64::to_string).collect();
            write!(f, "[{}]", indices.join(","))?;
        }
        let Some(condition) = self.condition else { return Ok(()) };
        let colon = if self.variable.is_some() || !self.at.is_empty() { ":" } else { "" };
        write!(f, "{colon}{condition}")
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Valid => f.write_str(VALID),
            Self::Compared(comparison, limit) => {
                let sign = SIGNS.into_iter().find(|(_, meaning)| meaning == comparison);
                write!(f, "{}{limit}", sign.map_or("", |(sign, _)| sign))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_is_read_as_it_is_written() {
        let named = |name: &str| Selection { variable: Some(name.to_owned()), ..Selection::default() };
        let above = |limit| Some(Condition::Compared(Comparison::GreaterOrEqual, limit));
        let cases = [
            ("", Selection::default()),
            ("ROSE", named("ROSE")),
            ("sea:ice", named("sea:ice")),
            ("ROSE:>=-0.5", Selection { condition: above(-0.5), ..named("ROSE") }),
            (">=1000", Selection { condition: above(1000.0), ..Selection::default() }),
            (
                "thetao[3,0]:valid",
                Selection { at: vec![3, 0], condition: Some(Condition::Valid), ..named("thetao") },
            ),
            ("[7]", Selection { at: vec![7], ..Selection::default() }),
            ("valid:valid", Selection { condition: Some(Condition::Valid), ..named("valid") }),
            ("a[b]", named("a[b]")),
        ];
        for (text, selection) in cases {
            assert_eq!(Selection::parse(text), Ok(selection.clone()), "{text}");
            assert_eq!(selection.to_string(), text);
        }
        assert_eq!(Selection::parse("t: > 1e3 ").unwrap().to_string(), "t:>1000");
    }

    #[test]
    fn what_is_no_condition_is_told() {
        for text in ["ROSE:", ":", ":>0"] {
            assert_eq!(Selection::parse(text), Err(SelectionError::Nothing), "{text}");
        }
        for text in ["ROSE:>", "ROSE:>0,5", "=x", "a:<nan", "a:<>1", "a:>inf"] {
            assert!(matches!(Selection::parse(text), Err(SelectionError::Condition(_))), "{text}");
        }
    }

    #[test]
    fn conditions_compare() {
        let holds = |text: &str| {
            let condition = Selection::parse(text).unwrap().condition.unwrap();
            [-1.0, 0.0, 1.0].map(|value| condition.holds(value))
        };
        assert_eq!(holds("<0"), [true, false, false]);
        assert_eq!(holds("<=0"), [true, true, false]);
        assert_eq!(holds("=0"), [false, true, false]);
        assert_eq!(holds("==0"), [false, true, false]);
        assert_eq!(holds("!=0"), [true, false, true]);
        assert_eq!(holds(">=0"), [false, true, true]);
        assert_eq!(holds(">0"), [false, false, true]);
        assert_eq!(holds("valid"), [true; 3]);
        let tenth = Condition::Compared(Comparison::Equal, 0.1);
        assert!(!tenth.holds(f64::from(0.1f32)) && tenth.in_single_precision().holds(f64::from(0.1f32)));
    }
}
