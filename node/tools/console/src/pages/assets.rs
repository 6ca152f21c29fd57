//! The style sheet, the script and the icon, which are part of the program.

use super::{Failure, Page};
use axum::extract::Path;
use evergate_web::assets::{self, Asset};
use std::sync::LazyLock;

const FILES: [Asset; 3] = [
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
    static VERSION: LazyLock<String> = LazyLock::new(|| assets::version(&FILES));
    &VERSION
}

pub(super) async fn file(Path(name): Path<String>) -> Page {
    assets::response(&FILES, &name).ok_or_else(|| Failure::not_found("There is no such file."))
}
