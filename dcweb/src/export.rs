//! `--export`: writes the page, its scripts and one job's data as a single HTML file.

use crate::app::WebApp;
use crate::assets;
use crate::job::timeline::{TIMELINE_WIDTH_MAX, TimelineWindow};
use base64::prelude::{BASE64_STANDARD, Engine};
use dc_cli::CliError;
use dc_model::syntax::shell::quoted;
use dc_sys::files::{AtomicFile, OpenDir, shared};
use serde_json::{Value, json};
use std::path::Path;

const MAIN_SCRIPT_TAG: &str = r#"<script type="module" src="main.js"></script>"#;

pub fn export_job_page(app: &WebApp, file: &Path) -> Result<(), CliError> {
    let key = app.only_job_key.clone().unwrap_or_default();
    let (job, view) = (app.job_detail(&key)?, app.job_view(&key)?);
    let view = crate::lock(&view);
    let route = |rest: &str| format!("jobs/{key}{rest}");
    let data = json!({
        "info": app.server_info(),
        route(""): job,
        route("/layout"): view.layout(),
        route("/events"): view.changes_since(None, job.clone()),
        route("/timeline"): view.timeline(TimelineWindow { from_ms: None, to_ms: None, width: TIMELINE_WIDTH_MAX }),
        route("/mask.png"): view.mask_png().map(|png| data_url("image/png", png)),
    });
    write_atomically(file, build_export_page(&data).as_bytes())
        .map_err(|error| CliError::message(format!("cannot write {}: {error}", quoted(file))))
}

/// Writes the file atomically.
fn write_atomically(file: &Path, bytes: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let file = std::path::absolute(file)?;
    let (parent, name) = file.parent().zip(file.file_name()).ok_or("it is a directory")?;
    if file.is_file() {
        let mut new = AtomicFile::for_target(&file)?;
        new.append(bytes)?;
        return Ok(new.commit_target()?);
    }
    if file.symlink_metadata().is_ok() {
        // Write through a dangling link, a pipe or a device instead of replacing it.
        return Ok(shared::write_output(&file, bytes)?);
    }
    Ok(OpenDir::open(parent)?.replace(name, |out| out.write_all(bytes))?)
}

fn data_url(media_type: &str, bytes: &[u8]) -> String {
    format!("data:{media_type};base64,{}", BASE64_STANDARD.encode(bytes))
}

fn asset_text(name: &str) -> String {
    String::from_utf8_lossy(&assets::asset_content(name).unwrap_or_default()).into_owned()
}

fn build_export_page(data: &Value) -> String {
    let (mut html, mut imports) = (asset_text("index.html"), serde_json::Map::new());
    for name in &assets::asset_names() {
        // A module in a data URL cannot import by a relative path.
        let url = data_url(
            assets::media_type(name),
            asset_text(name).replace("from \"./", "from \"dc/").as_bytes(),
        );
        html = html.replace(&format!("href=\"{name}\""), &format!("href=\"{url}\""));
        if name.ends_with(".js") {
            imports.insert(format!("dc/{name}"), url.into());
        }
    }
    let policy = "default-src 'none'; script-src data: 'unsafe-inline'; style-src data:; img-src data: blob:; base-uri 'none'";
    let scripts = format!(
        "<script type=\"importmap\">{}</script>\n<script type=\"application/json\" id=\"dc-export\">{}</script>\n\
         <script type=\"module\">import \"dc/main.js\";</script>",
        json!({ "imports": imports }),
        // Escape `<`, so that no text from a job can close the script element.
        data.to_string().replace('<', "\\u003c"),
    );
    html.replacen(
        "<head>",
        &format!("<head>\n<meta http-equiv=\"Content-Security-Policy\" content=\"{policy}\">"),
        1,
    )
    .replacen(MAIN_SCRIPT_TAG, &scripts, 1)
}
