//! Pagination, and the parameters that all list routes share.

use crate::error::{HttpError, Result};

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
    limit: usize,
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
