//! The style sheet, the script and the icon, which are part of the program.

use super::{Failure, Page};
use aws_lc_rs::digest::{Context, SHA256};
use axum::{
    extract::Path,
    http::header::{CACHE_CONTROL, CONTENT_TYPE},
    response::IntoResponse,
};
use std::sync::LazyLock;

/// Name, media type and contents.
const FILES: [(&str, &str, &str); 3] = [
    (
        "console.css",
        "text/css; charset=utf-8",
        include_str!("../../assets/console.css"),
    ),
    (
        "console.js",
        "text/javascript; charset=utf-8",
        include_str!("../../assets/console.js"),
    ),
    (
        "icon.svg",
        "image/svg+xml",
        include_str!("../../assets/icon.svg"),
    ),
];

/// A digest of all files. It is part of their addresses, so browsers may keep them for good.
pub(super) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let mut digest = Context::new(&SHA256);
        for (_, _, text) in FILES {
            digest.update(text.as_bytes());
        }
        base16ct::lower::encode_string(&digest.finish().as_ref()[..6])
    });
    &VERSION
}

pub(super) async fn file(Path(name): Path<String>) -> Page {
    let found = FILES.into_iter().find(|(own, ..)| *own == name);
    let (_, media_type, text) =
        found.ok_or_else(|| Failure::not_found("There is no such file."))?;
    let headers = [
        (CONTENT_TYPE, media_type),
        (CACHE_CONTROL, "max-age=31536000, immutable"),
    ];
    Ok((headers, text).into_response())
}
