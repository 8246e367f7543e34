//! Pagination, and the parameters that all list routes share.

use crate::error::{HttpError, Result};
use dc_model::job::Array;
use serde::Serialize;
use serde_json::Value;
use std::cmp::Ordering;

const DEFAULT_PAGE_ROWS: u32 = 100;
const PAGE_ROWS_MAX: u32 = 1000;

/// Declares the query parameters of a list route: its own, plus `offset` and `limit`.
macro_rules! parameters {
    ($name:ident { $($fields:tt)* }) => {
        #[derive(serde::Deserialize, utoipa::IntoParams)]
        #[serde(deny_unknown_fields)]
        #[into_params(parameter_in = Query)]
        pub struct $name {
            /// Rows to skip.
            offset: Option<u32>,
            /// The most rows; default 100.
            #[param(maximum = 1000)]
            limit: Option<u32>,
            $($fields)*
        }

        impl $name {
            fn page(&self) -> $crate::error::Result<super::paging::Page> {
                super::paging::Page::new(self.offset, self.limit)
            }
        }
    };
}

/// Declares the query parameters of a list route that can be sorted by any field of its rows.
macro_rules! sortable_parameters {
    ($name:ident { $($fields:tt)* }) => {
        parameters!($name {
            /// The field of the rows to sort by.
            sort: Option<String>,
            descending: Option<bool>,
            $($fields)*
        });

        impl $name {
            fn sorted<R: serde::Serialize>(&self, rows: impl IntoIterator<Item = R>) -> $crate::error::Result<Vec<R>> {
                super::paging::sort_by_field(rows.into_iter().collect(), self.sort.as_ref(), self.descending == Some(true))
            }
        }
    };
}

/// Declares the response type for one page of a list.
macro_rules! page {
    ($name:ident { $field:ident: $row:ident }) => {
        #[derive(serde::Serialize, utoipa::ToSchema)]
        struct $name {
            /// Rows of all pages.
            total: usize,
            offset: usize,
            $field: Vec<$row>,
        }

        impl $name {
            fn of<T>(page: super::paging::Page, all: Vec<T>, row: impl FnMut(T) -> Option<$row>) -> Self {
                Self { total: all.len(), offset: page.offset, $field: page.of(all).filter_map(row).collect() }
            }
        }
    };
}

#[derive(Clone, Copy)]
pub struct Page {
    pub offset: usize,
    pub limit: usize,
}

impl Page {
    pub fn new(offset: Option<u32>, limit: Option<u32>) -> Result<Self> {
        match limit.unwrap_or(DEFAULT_PAGE_ROWS) {
            limit @ ..=PAGE_ROWS_MAX => {
                Ok(Self { offset: offset.unwrap_or(0) as usize, limit: limit as usize })
            }
            _ => Err(HttpError::bad_request(format!(
                "limit is at most {PAGE_ROWS_MAX}: get further rows with offset"
            ))),
        }
    }

    pub fn of<T>(self, all: Vec<T>) -> impl Iterator<Item = T> {
        all.into_iter().skip(self.offset).take(self.limit)
    }
}

/// Orders names as people do: n2 before n10.
pub fn name_order(name: &str) -> (String, usize, String) {
    (name.trim_end_matches(|c: char| c.is_ascii_digit()).to_lowercase(), name.len(), name.to_owned())
}

/// Sorts rows by one of their JSON fields. Null is the least value, and a list counts by its length.
pub fn sort_by_field<R: Serialize>(
    mut rows: Vec<R>,
    field: Option<&String>,
    is_descending: bool,
) -> Result<Vec<R>> {
    let Some(field) = non_empty_filter(field) else {
        if is_descending {
            rows.reverse();
        }
        return Ok(rows);
    };
    let with_key = |row: R| {
        let Ok(Value::Object(fields)) = serde_json::to_value(&row) else {
            return Err(HttpError::internal("a row is no object"));
        };
        let key = match fields.get(field) {
            Some(Value::String(text)) => (0.0, name_order(text)),
            Some(Value::Array(list)) => (list.len() as f64, Default::default()),
            Some(value) => (value.as_f64().unwrap_or(f64::NEG_INFINITY), Default::default()),
            None => {
                let known = fields.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
                return Err(HttpError::bad_request(format!(
                    "sort {} is unknown: use {known}",
                    field.escape_debug()
                )));
            }
        };
        Ok((key, row))
    };
    let mut keyed = rows.into_iter().map(with_key).collect::<Result<Vec<_>>>()?;
    keyed.sort_by(|(a, _), (b, _)| {
        if is_descending { b.partial_cmp(a) } else { a.partial_cmp(b) }.unwrap_or(Ordering::Equal)
    });
    Ok(keyed.into_iter().map(|(_, row)| row).collect())
}

/// Parses the parameter that selects tasks of an array by their indices.
pub fn parse_tasks(given: Option<&String>) -> Result<Option<Array>> {
    let parse = |text: &str| {
        Array::parse(text)
            .map_err(|why| HttpError::bad_request(format!("task {}: {why}", text.escape_debug())))
    };
    non_empty_filter(given).map(parse).transpose()
}

/// Splits a comma-separated query parameter into words, and fails on a word that is not in `known`.
pub fn parse_known_words<'a>(
    name: &str,
    filter_value: Option<&'a str>,
    known: &[&str],
) -> Result<Vec<&'a str>> {
    let known_words: Vec<_> =
        filter_value.unwrap_or_default().split(',').filter(|word| !word.is_empty()).collect();
    match known_words.iter().find(|word| !known.contains(word)) {
        Some(word) => Err(HttpError::bad_request(format!(
            "{name} {} is unknown: use {}",
            word.escape_debug(),
            known.join(", ")
        ))),
        None => Ok(known_words),
    }
}

/// Returns the value of a filter query parameter, treating an empty one as absent.
pub fn non_empty_filter(value: Option<&String>) -> Option<&str> {
    value.map(String::as_str).filter(|value| !value.is_empty())
}
