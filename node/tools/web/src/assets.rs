//! Style sheets, scripts and icons, which are part of the program.

use aws_lc_rs::digest::{Context, SHA256};
use axum::{
    http::header::{CACHE_CONTROL, CONTENT_TYPE},
    response::{IntoResponse, Response},
};

/// Name, media type and contents.
pub type Asset = (&'static str, &'static str, &'static str);

/// A digest of all files. It is part of their addresses, so browsers may keep them for good.
pub fn version(files: &[Asset]) -> String {
    let mut digest = Context::new(&SHA256);
    for (_, _, text) in files {
        digest.update(text.as_bytes());
    }
    base16ct::lower::encode_string(&digest.finish().as_ref()[..6])
}

/// The response with the file of this name, if there is one.
pub fn response(files: &[Asset], name: &str) -> Option<Response> {
    let &(_, media_type, text) = files.iter().find(|(own, ..)| *own == name)?;
    let headers = [
        (CONTENT_TYPE, media_type),
        (CACHE_CONTROL, "max-age=31536000, immutable"),
    ];
    Some((headers, text).into_response())
}
