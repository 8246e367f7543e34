//! The page's files, embedded from `static/`.

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use std::borrow::Cow;

const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

pub fn names() -> impl Iterator<Item = &'static str> {
    FILES.iter().map(|(name, _)| *name)
}

pub fn content(name: &str) -> Option<Cow<'static, [u8]>> {
    // For work on the page without a rebuild.
    #[cfg(debug_assertions)]
    if let Some(directory) = std::env::var_os("DCWEB_STATIC").filter(|_| !name.contains('/')) {
        return std::fs::read(std::path::Path::new(&directory).join(name)).ok().map(Cow::Owned);
    }
    FILES.iter().find(|(of, _)| *of == name).map(|(_, bytes)| Cow::Borrowed(*bytes))
}

pub fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html;charset=utf-8",
        Some("js") => "text/javascript;charset=utf-8",
        Some("css") => "text/css;charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}

pub fn response(path: &str) -> Option<Response> {
    let name = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    Some(([(CONTENT_TYPE, media_type(name))], content(name)?).into_response())
}
