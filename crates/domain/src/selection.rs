//! Selects the domain within a file: a variable, one index on each extra axis, and the condition that effective cells
//! meet. As text it is `VARIABLE[INDEX,…]:CONDITION`; each part is optional.

use dc_model::syntax::escape::escaped;
use std::fmt;
use thiserror::Error;

/// The part of a file that is the domain. The default takes the file's only variable and its own notion of effective
/// cells.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct DomainSelection {
    pub variable: Option<String>,
    /// Indices on the variable's first axes, from 0.
    pub indices: Vec<u64>,
    pub condition: Option<CellCondition>,
}

/// Which cells are effective. No missing value ever meets a condition.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum CellCondition {
    /// Cells whose value is not missing.
    Valid,
    Compared(ComparisonOperator, f64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ComparisonOperator {
    LessOrEqual,
    GreaterOrEqual,
    NotEqual,
    Equal,
    Less,
    Greater,
}

/// The comparison operators; each comes before any that is its prefix.
const COMPARISON_OPERATORS: [(&str, ComparisonOperator); 7] = [
    ("<=", ComparisonOperator::LessOrEqual),
    (">=", ComparisonOperator::GreaterOrEqual),
    ("!=", ComparisonOperator::NotEqual),
    ("==", ComparisonOperator::Equal),
    ("=", ComparisonOperator::Equal),
    ("<", ComparisonOperator::Less),
    (">", ComparisonOperator::Greater),
];
const VALID_KEYWORD: &str = "valid";

/// Why a selection is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum DomainSelectionError {
    /// A part of the selection is empty, for example because a shell took an unquoted `>0` as a redirection.
    #[error("nothing follows the last colon; a condition must be quoted, as in 'FILE:VARIABLE:>0'")]
    EmptyPart,
    #[error("'{}' is not a condition; examples: '<0', '<=0', '>0', '>=0', '=1', '!=1' and 'valid'", escaped(.0))]
    InvalidCondition(String),
}

impl DomainSelection {
    /// # Errors
    /// When the condition is malformed, or something is missing after a colon.
    pub fn parse(text: &str) -> Result<Self, DomainSelectionError> {
        let (name, last) = text.rsplit_once(':').map_or((None, text), |(name, last)| (Some(name), last));
        if last.is_empty() && name.is_some() || name == Some("") {
            return Err(DomainSelectionError::EmptyPart);
        }
        let condition = CellCondition::parse(last)?;
        let name = if condition.is_some() { name.unwrap_or_default() } else { text };
        let (variable, indices) = split_indices(name).unwrap_or((name, Vec::new()));
        let variable = (!variable.is_empty()).then(|| variable.to_owned());
        Ok(Self { variable, indices, condition })
    }

    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Splits `NAME[INDEX,…]` into name and indices.
fn split_indices(name: &str) -> Option<(&str, Vec<u64>)> {
    let (variable, indices) = name.strip_suffix(']')?.rsplit_once('[')?;
    let index = |text: &str| {
        let is_plain = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        is_plain.then(|| text.parse().unwrap_or(u64::MAX))
    };
    let indices: Option<Vec<u64>> = indices.split(',').map(|text| index(text.trim())).collect();
    Some((variable, indices?))
}

impl CellCondition {
    /// Parses a condition; `None` if the text does not start like one.
    fn parse(text: &str) -> Result<Option<Self>, DomainSelectionError> {
        let text = text.trim();
        if text == VALID_KEYWORD {
            return Ok(Some(Self::Valid));
        }
        let Some((sign, comparison)) =
            COMPARISON_OPERATORS.into_iter().find(|(sign, _)| text.starts_with(sign))
        else {
            return Ok(None);
        };
        let number = text.get(sign.len()..).unwrap_or_default().trim().parse::<f64>();
        match number {
            Ok(number) if number.is_finite() => Ok(Some(Self::Compared(comparison, number))),
            _ => Err(DomainSelectionError::InvalidCondition(text.to_owned())),
        }
    }

    /// Whether a non-missing value meets the condition.
    #[must_use]
    pub fn matches(self, value: f64) -> bool {
        match self {
            Self::Valid => true,
            Self::Compared(ComparisonOperator::Less, limit) => value < limit,
            Self::Compared(ComparisonOperator::LessOrEqual, limit) => value <= limit,
            Self::Compared(ComparisonOperator::Equal, limit) => value == limit,
            Self::Compared(ComparisonOperator::NotEqual, limit) => value != limit,
            Self::Compared(ComparisonOperator::GreaterOrEqual, limit) => value >= limit,
            Self::Compared(ComparisonOperator::Greater, limit) => value > limit,
        }
    }

    /// Rounds the condition's limit to 32 bits, so that a single-precision 0.1 in a file matches `=0.1`.
    #[must_use]
    pub fn in_single_precision(self) -> Self {
        match self {
            Self::Valid => self,
            Self::Compared(comparison, limit) => Self::Compared(comparison, f64::from(limit as f32)),
        }
    }
}

impl fmt::Display for DomainSelection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.variable.as_deref().unwrap_or_default())?;
        if !self.indices.is_empty() {
            let indices: Vec<String> = self.indices.iter().map(u64::to_string).collect();
            write!(f, "[{}]", indices.join(","))?;
        }
        let Some(condition) = self.condition else { return Ok(()) };
        let colon = if self.variable.is_some() || !self.indices.is_empty() { ":" } else { "" };
        write!(f, "{colon}{condition}")
    }
}

impl fmt::Display for CellCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Valid => f.write_str(VALID_KEYWORD),
            Self::Compared(comparison, limit) => {
                let sign = COMPARISON_OPERATORS.into_iter().find(|(_, meaning)| meaning == comparison);
                write!(f, "{}{limit}", sign.map_or("", |(sign, _)| sign))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_text_round_trips() {
        let named =
            |name: &str| DomainSelection { variable: Some(name.to_owned()), ..DomainSelection::default() };
        let above = |limit| Some(CellCondition::Compared(ComparisonOperator::GreaterOrEqual, limit));
        let cases = [
            ("", DomainSelection::default()),
            ("ROSE", named("ROSE")),
            ("sea:ice", named("sea:ice")),
            ("ROSE:>=-0.5", DomainSelection { condition: above(-0.5), ..named("ROSE") }),
            (">=1000", DomainSelection { condition: above(1000.0), ..DomainSelection::default() }),
            (
                "thetao[3,0]:valid",
                DomainSelection {
                    indices: vec![3, 0],
                    condition: Some(CellCondition::Valid),
                    ..named("thetao")
                },
            ),
            ("[7]", DomainSelection { indices: vec![7], ..DomainSelection::default() }),
            ("valid:valid", DomainSelection { condition: Some(CellCondition::Valid), ..named("valid") }),
            ("a[b]", named("a[b]")),
        ];
        for (text, selection) in cases {
            assert_eq!(DomainSelection::parse(text), Ok(selection.clone()), "{text}");
            assert_eq!(selection.to_string(), text);
        }
        assert_eq!(DomainSelection::parse("t: > 1e3 ").unwrap().to_string(), "t:>1000");
    }

    #[test]
    fn malformed_conditions_are_rejected() {
        for text in ["ROSE:", ":", ":>0"] {
            assert_eq!(DomainSelection::parse(text), Err(DomainSelectionError::EmptyPart), "{text}");
        }
        for text in ["ROSE:>", "ROSE:>0,5", "=x", "a:<nan", "a:<>1", "a:>inf"] {
            assert!(
                matches!(DomainSelection::parse(text), Err(DomainSelectionError::InvalidCondition(_))),
                "{text}"
            );
        }
    }

    #[test]
    fn each_comparison_operator_is_evaluated() {
        let holds = |text: &str| {
            let condition = DomainSelection::parse(text).unwrap().condition.unwrap();
            [-1.0, 0.0, 1.0].map(|value| condition.matches(value))
        };
        assert_eq!(holds("<0"), [true, false, false]);
        assert_eq!(holds("<=0"), [true, true, false]);
        assert_eq!(holds("=0"), [false, true, false]);
        assert_eq!(holds("==0"), [false, true, false]);
        assert_eq!(holds("!=0"), [true, false, true]);
        assert_eq!(holds(">=0"), [false, true, true]);
        assert_eq!(holds(">0"), [false, false, true]);
        assert_eq!(holds("valid"), [true; 3]);
        let tenth = CellCondition::Compared(ComparisonOperator::Equal, 0.1);
        assert!(!tenth.matches(f64::from(0.1f32)) && tenth.in_single_precision().matches(f64::from(0.1f32)));
    }
}
