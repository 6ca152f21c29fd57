//! `evergate ctl capture`.

use super::{Client, CtlArgs, CtlError, error_message, spi64, tables};
use evergate_proto::admin::{
    CaptureChunk, CaptureEnd, CaptureEndReason, CaptureRequest, capture_request::Target,
};
use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, IsTerminal, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};
use tonic::Request;

/// The Wireshark profile file for IKE SA keys.
const IKE_TABLE: &str = "ikev2_decryption_table";
/// The Wireshark profile file for Child SA keys.
const ESP_TABLE: &str = "esp_sa";

/// Wireshark preferences needed to use the keys.
const PREFERENCES: &str =
    "esp.enable_encryption_decode: TRUE\nesp.enable_authentication_check: TRUE\n";

#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// A Child SA, or an IKE SA with all its Child SAs, by our SPI (0x and hexadecimal, or decimal)
    #[arg(long, value_parser = spi64)]
    sa: u64,
    /// Stop after this many packets
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    count: u64,
    /// Stop after this many seconds, at most 3600
    #[arg(long, default_value_t = 60, value_parser = super::seconds)]
    seconds: u32,
    /// Keep this many bytes of each packet
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    snaplen: u32,
    /// Write to this file, instead of the standard output, which is -
    #[arg(long, visible_alias = "out", value_name = "FILE")]
    write: Option<PathBuf>,
    /// Also write the keys of the SAs, into a directory FILE.keys that Wireshark takes as
    /// WIRESHARK_CONFIG_DIR
    #[arg(long, requires = "write")]
    keys: bool,
}

impl Options {
    /// The file to write to; `None` for standard output.
    fn file(&self) -> Option<&Path> {
        let path = self.write.as_deref();
        path.filter(|path| !crate::output::is_stdout(path))
    }
}

/// Captures until the end, or until it is interrupted.
pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    options: &Options,
) -> Result<String, CtlError> {
    if options.file().is_none() && io::stdout().is_terminal() {
        return Err(CtlError::CaptureToTerminal);
    }
    if options.file().is_none() && options.keys {
        return Err(CtlError::Usage("--keys needs a file, not standard output"));
    }
    let request = CaptureRequest {
        target: Some(match u32::try_from(options.sa) {
            Ok(spi) => Target::Child(spi),
            Err(_) => Target::Ike(options.sa),
        }),
        packets: options.count,
        seconds: options.seconds,
        snaplen: options.snaplen,
        keys: options.keys,
    };
    let begun = client.capture(Request::new(request)).await;
    let mut chunks = begun
        .map_err(|s| error_message(arguments, &s))?
        .into_inner();
    let mut files = CaptureFiles::open(options)?;
    let end = loop {
        let chunk = tokio::select! {
            chunk = chunks.message() => chunk.map_err(|s| error_message(arguments, &s))?,
            _ = tokio::signal::ctrl_c() => break None,
        };
        let Some(chunk) = chunk else {
            return Err(CtlError::CaptureInterrupted);
        };
        files.take(&chunk)?;
        if chunk.end.is_some() {
            break chunk.end;
        }
    };
    let summary = summary(arguments, end.as_ref());
    if options.file().is_none() {
        let _ = write!(io::stderr(), "{summary}");
        return Ok(String::new());
    }
    Ok(summary)
}

fn summary(arguments: &CtlArgs, end: Option<&CaptureEnd>) -> String {
    let reason = match end.map(CaptureEnd::reason) {
        None => "interrupted",
        Some(CaptureEndReason::Unspecified) => "unknown",
        Some(CaptureEndReason::Full) => "full",
        Some(CaptureEndReason::Time) => "time",
        Some(CaptureEndReason::Gone) => "gone",
        Some(CaptureEndReason::Elsewhere) => "elsewhere",
    };
    let packets = end.map(|e| e.packets);
    let lost = end.map(|e| e.lost);
    let line = match (packets, lost) {
        (Some(packets), Some(lost)) => {
            format!("{packets} packets, {lost} missing; ended: {reason}\n")
        }
        _ => format!("ended: {reason}\n"),
    };
    match end {
        Some(end) => arguments.show(end, line),
        None => tables::either(arguments.json, &serde_json::Value::Null, line),
    }
}

/// Output files of a capture. Access is owner-only because they contain cleartext packets.
struct CaptureFiles {
    capture: Box<dyn Write>,
    name: String,
    keys: Option<[(File, PathBuf); 2]>,
}

fn private(path: &Path) -> Result<File, CtlError> {
    let mut options = OpenOptions::new();
    let opened = options.write(true).create(true).truncate(true).mode(0o600);
    let opened = opened.open(path).and_then(|file| {
        // An existing file keeps its old mode, so set it. Leave pipes and other special files as
        // the user set them up.
        if file.metadata()?.is_file() {
            file.set_permissions(Permissions::from_mode(0o600))?;
        }
        Ok(file)
    });
    opened.map_err(|e| CtlError::file("write", path.display(), e))
}

impl CaptureFiles {
    fn open(options: &Options) -> Result<Self, CtlError> {
        let Some(path) = options.file() else {
            return Ok(Self {
                capture: Box::new(io::stdout()),
                name: "to the standard output".into(),
                keys: None,
            });
        };
        Ok(Self {
            capture: Box::new(private(path)?),
            name: path.display().to_string(),
            keys: options.keys.then(|| keys(path)).transpose()?,
        })
    }

    fn take(&mut self, chunk: &CaptureChunk) -> Result<(), CtlError> {
        let written = self.capture.write_all(&chunk.pcapng);
        written
            .and_then(|()| self.capture.flush())
            .map_err(|e| CtlError::file("write", &self.name, e))?;
        let lines = [&chunk.esp_sa, &chunk.ikev2_decryption_table];
        for ((file, path), lines) in self.keys.iter_mut().flatten().zip(lines) {
            let written = file.write_all(lines.as_bytes());
            written.map_err(|e| CtlError::file("write", path.display(), e))?;
        }
        Ok(())
    }
}

/// Creates the key tables next to a capture, and the preferences that make Wireshark use them.
fn keys(capture: &Path) -> Result<[(File, PathBuf); 2], CtlError> {
    let mut directory = capture.as_os_str().to_owned();
    directory.push(".keys");
    let directory = PathBuf::from(directory);
    let failed = |e| CtlError::file("create", directory.display(), e);
    if !fs::exists(&directory).map_err(failed)? {
        let made = DirBuilder::new().mode(0o700).create(&directory);
        made.map_err(failed)?;
    }
    let mut preferences = private(&directory.join("preferences"))?;
    preferences
        .write_all(PREFERENCES.as_bytes())
        .map_err(failed)?;
    let table = |name| {
        let path = directory.join(name);
        Ok::<_, CtlError>((private(&path)?, path))
    };
    Ok([table(ESP_TABLE)?, table(IKE_TABLE)?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_was_there_becomes_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys");
        fs::write(&path, "before").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let file = private(&path).unwrap().metadata().unwrap();
        assert_eq!((file.permissions().mode() & 0o777, file.len()), (0o600, 0));
    }
}
