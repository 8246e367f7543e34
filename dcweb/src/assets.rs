//! The page's files, embedded from `static/`.

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use std::borrow::Cow;
use std::path::PathBuf;

const EMBEDDED_FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// In a debug build, returns a directory that replaces the embedded files, so that the page can be edited without a
/// rebuild.
fn override_directory() -> Option<PathBuf> {
    std::env::var_os("DCWEB_STATIC").filter(|_| cfg!(debug_assertions)).map(PathBuf::from)
}

pub fn asset_names() -> Vec<String> {
    match override_directory().and_then(|directory| directory.read_dir().ok()) {
        Some(entries) => entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect(),
        None => EMBEDDED_FILES.iter().map(|(name, _)| (*name).to_owned()).collect(),
    }
}

pub fn asset_content(name: &str) -> Option<Cow<'static, [u8]>> {
    if let Some(directory) = override_directory().filter(|_| !name.contains('/')) {
        return std::fs::read(directory.join(name)).ok().map(Cow::Owned);
    }
    EMBEDDED_FILES.iter().find(|(of, _)| *of == name).map(|(_, bytes)| Cow::Borrowed(*bytes))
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

pub fn asset_response(path: &str) -> Option<Response> {
    let name = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    Some(([(CONTENT_TYPE, media_type(name))], asset_content(name)?).into_response())
}
