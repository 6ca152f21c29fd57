//! QR codes as SVG.

use crate::failure::Failure;
use qrcodegen::{QrCode, QrCodeEcc};

/// The light modules around a code, which scanners need (ISO/IEC 18004).
const QUIET_ZONE: i32 = 4;

/// What `qr.html` draws. One unit is one module.
pub(crate) struct Qr {
    /// Width and height, with the quiet zone.
    pub(crate) size: i32,
    /// The dark modules, as the data of an SVG path.
    pub(crate) path: String,
}

impl Qr {
    pub(crate) fn new(text: &str) -> Result<Self, Failure> {
        let code = QrCode::encode_text(text, QrCodeEcc::Medium)
            .map_err(|_| Failure::internal("The link is too long for a QR code."))?;
        let size = code.size();
        let modules = (0..size).flat_map(|y| (0..size).map(move |x| (x, y)));
        let dark = modules.filter(|&(x, y)| code.get_module(x, y));
        let squares = dark.map(|(x, y)| format!("M{} {}h1v1h-1z", x + QUIET_ZONE, y + QUIET_ZONE));
        Ok(Self {
            size: size + 2 * QUIET_ZONE,
            path: Vec::from_iter(squares).concat(),
        })
    }
}
