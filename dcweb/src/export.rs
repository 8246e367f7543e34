//! `--export`: writes the page, its scripts and one job's data as a single HTML file.

use crate::app::App;
use crate::assets;
use crate::job::timeline::{WIDTH_MAX, Window};
use base64::prelude::{BASE64_STANDARD, Engine};
use dc_cli::Failed;
use dc_model::shell::quoted;
use dc_sys::files::Dir;
use serde_json::{Value, json};
use std::path::Path;

const MAIN_SCRIPT: &str = r#"<script type="module" src="main.js"></script>"#;

pub fn write(app: &App, file: &Path) -> Result<(), Failed> {
    let key = app.only.clone().unwrap_or_default();
    let (job, view) = (app.detail(&key)?, app.view(&key)?);
    let view = crate::lock(&view);
    let route = |rest: &str| format!("jobs/{key}{rest}");
    let data = json!({
        "info": app.info(),
        route(""): job,
        route("/layout"): view.layout(),
        route("/events"): view.changes(None, job.clone()),
        route("/timeline"): view.timeline(Window { from_ms: None, to_ms: None, width: WIDTH_MAX }),
        route("/mask.png"): view.mask().map(|png| data_url("image/png", png)),
    });
    store(file, page(&data).as_bytes())
        .map_err(|error| Failed::own(format!("cannot write {}: {error}", quoted(file))))
}

/// Writes the file atomically.
fn store(file: &Path, bytes: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let file = std::path::absolute(file)?;
    let (parent, name) = file.parent().zip(file.file_name()).ok_or("it is a directory")?;
    if std::fs::symlink_metadata(&file).is_ok_and(|it| !it.is_file()) {
        // Write through a symlink, pipe or device instead of replacing it.
        return Ok(std::fs::write(&file, bytes)?);
    }
    Ok(Dir::open(parent)?.replace(name, |out| out.write_all(bytes))?)
}

fn data_url(media_type: &str, bytes: &[u8]) -> String {
    format!("data:{media_type};base64,{}", BASE64_STANDARD.encode(bytes))
}

fn text(name: &str) -> String {
    String::from_utf8_lossy(&assets::content(name).unwrap_or_default()).into_owned()
}

fn page(data: &Value) -> String {
    let (mut html, mut imports) = (text("index.html"), serde_json::Map::new());
    for name in &assets::names() {
        // A module in a data URL cannot import by a relative path.
        let url =
            data_url(assets::media_type(name), text(name).replace("from \"./", "from \"dc/").as_bytes());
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
    .replacen(MAIN_SCRIPT, &scripts, 1)
}
