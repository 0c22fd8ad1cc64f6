//! Stylesheet, scripts and icon. They are embedded in the binary, and their names contain a digest, so that browsers can
//! cache them forever.

use std::sync::{LazyLock, OnceLock};

use axum::{
    body::Body,
    extract::Path,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use flate2::Compression;
use sha2::{Digest as _, Sha256};

use super::{answer, compress};

struct Asset {
    name: String,
    kind: &'static str,
    content: &'static str,
    /// The gzipped content; empty if compression does not reduce the size.
    short: OnceLock<Bytes>,
}

impl Asset {
    fn new(stem: &str, ending: &str, kind: &'static str, content: &'static str) -> Self {
        let digest = hex::encode(&Sha256::digest(content)[..6]);
        Self { name: format!("{stem}-{digest}.{ending}"), kind, content, short: OnceLock::new() }
    }

    /// Returns the gzipped content. The first call compresses it on a blocking thread, because the editor is large.
    async fn gzipped(&'static self) -> Bytes {
        if let Some(short) = self.short.get() {
            return short.clone();
        }
        let content = self.content.as_bytes();
        let gzip =
            move || Bytes::from(compress::gzip(content, Compression::best()).unwrap_or_default());
        let task = tokio::task::spawn_blocking(move || self.short.get_or_init(gzip).clone());
        task.await.unwrap_or_default()
    }
}

static STYLE: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("style", "css", "text/css; charset=utf-8", include_str!("assets/style.css"))
});
static THEME: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("theme", "js", "text/javascript; charset=utf-8", include_str!("assets/theme.js"))
});
static SCRIPT: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("script", "js", "text/javascript; charset=utf-8", include_str!("assets/script.js"))
});
static EDITOR_BUNDLE: OnceLock<&str> = OnceLock::new();
static EDITOR: LazyLock<Asset> = LazyLock::new(|| {
    let bundle = EDITOR_BUNDLE.get().copied().unwrap_or_default();
    Asset::new("editor", "js", "text/javascript; charset=utf-8", bundle)
});
static DOCUMENT_SCRIPT: LazyLock<Asset> = LazyLock::new(|| {
    let content = include_str!("assets/document.js");
    Asset::new("document", "js", "text/javascript; charset=utf-8", content)
});
static QUERY_STYLE: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("query", "css", "text/css; charset=utf-8", include_str!("assets/query.css"))
});
static QUERY_SCRIPT: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("query", "js", "text/javascript; charset=utf-8", include_str!("assets/query.js"))
});
static TABLE_STYLE: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("table", "css", "text/css; charset=utf-8", include_str!("assets/table.css"))
});
static TABLE_SCRIPT: LazyLock<Asset> = LazyLock::new(|| {
    Asset::new("table", "js", "text/javascript; charset=utf-8", include_str!("assets/table.js"))
});
static ICON: LazyLock<Asset> =
    LazyLock::new(|| Asset::new("icon", "svg", "image/svg+xml", include_str!("assets/icon.svg")));

/// Returns the path of the stylesheet.
#[must_use]
pub fn style() -> String {
    path(&STYLE)
}

/// Returns the path of the script that applies the theme.
#[must_use]
pub fn theme() -> String {
    path(&THEME)
}

/// Returns the path of the script.
#[must_use]
pub fn script() -> String {
    path(&SCRIPT)
}

/// Sets the bundled editor, which the binary embeds (ADR 69). Call it once, before the first page is served.
pub fn set_editor(bundle: &'static str) {
    EDITOR_BUNDLE.get_or_init(|| bundle);
}

/// Returns the path of the editor, or `None` if the binary was built without it.
#[must_use]
pub fn editor() -> Option<String> {
    (!EDITOR.content.is_empty()).then(|| path(&EDITOR))
}

/// Returns the path of the script for the page of a document.
#[must_use]
pub fn document_script() -> String {
    path(&DOCUMENT_SCRIPT)
}

/// Returns the path of the stylesheet for the query and index pages.
#[must_use]
pub fn query_style() -> String {
    path(&QUERY_STYLE)
}

/// Returns the path of the script for the query and index pages.
#[must_use]
pub fn query_script() -> String {
    path(&QUERY_SCRIPT)
}

/// Returns the path of the stylesheet for the table and the schema.
#[must_use]
pub fn table_style() -> String {
    path(&TABLE_STYLE)
}

/// Returns the path of the table's script.
#[must_use]
pub fn table_script() -> String {
    path(&TABLE_SCRIPT)
}

/// Returns the path of the icon.
#[must_use]
pub fn icon() -> String {
    path(&ICON)
}

/// Returns the paths of the assets that every page links to.
#[must_use]
pub fn all() -> [String; 4] {
    [style(), theme(), script(), icon()]
}

fn path(asset: &Asset) -> String {
    format!("/studio/assets/{}", asset.name)
}

/// `GET /studio/assets/{name}`. Public, because the files contain no cluster data.
pub async fn serve(Path(name): Path<String>, headers: HeaderMap) -> Response {
    let Some(asset) =
        [&STYLE, &THEME, &SCRIPT, &EDITOR, &DOCUMENT_SCRIPT, &QUERY_STYLE, &QUERY_SCRIPT, &ICON]
            .into_iter()
            .chain([&TABLE_STYLE, &TABLE_SCRIPT])
            .find(|asset| asset.name == name)
    else {
        return answer::alone(
            StatusCode::NOT_FOUND,
            "File not found",
            "The requested file does not exist.",
        );
    };
    let short = if compress::accepts_gzip(&headers) { asset.gzipped().await } else { Bytes::new() };
    let is_short = !short.is_empty();
    let mut response = match is_short {
        true => Body::from(short).into_response(),
        false => asset.content.into_response(),
    };
    let headers = response.headers_mut();
    if is_short {
        compress::mark(headers);
    }
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(asset.kind));
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("public, max-age=31536000, immutable"),
    );
    response
}
