//! `evergate ctl profile`: the files with which a user's device connects. The member supplies the
//! settings; the user's key and password stay on this machine.

use super::{
    Client, CtlArgs, error::CtlError, error_message, tables::either, timed, warned, with_remarks,
};
use crate::{output, password};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use evergate_model::portal::{ConnectMode, ProfileSettings};
use evergate_proto::admin::GetClientSettingsRequest;
use evergate_provision::{
    files,
    profile::{self, Format, Gateway, ProfileFile, Request, UserCertificate},
};
use serde_json::json;
use std::{
    io::{self, Write},
    path::PathBuf,
};
use time::OffsetDateTime;

#[derive(Debug, clap::Args)]
pub(super) struct ProfileArgs {
    /// The user's name
    #[arg(long)]
    user: String,
    /// The user's client
    #[arg(long, value_parser = format())]
    format: Format,
    /// The directory to write the files to; - is standard output, with a tar archive for android
    /// and strongswan, which have several files
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    out: PathBuf,
    /// Replace files that exist
    #[arg(long)]
    force: bool,
    /// The connection; by default the first that admits the user
    #[arg(long)]
    connection: Option<String>,
    /// The host name or address that the client connects to; by default the first name or address
    /// in the gateway's certificate
    #[arg(long)]
    address: Option<String>,
    /// The name that the device shows; the address by default
    #[arg(long)]
    title: Option<String>,
    /// The user's certificate, to log in with it instead of a password
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// The PKCS #12 file with the certificate's key; by default the certificate's path, ending in
    /// .p12
    #[arg(long, value_name = "FILE", requires = "certificate")]
    pkcs12: Option<PathBuf>,
    /// Embed the password from this file (- for standard input) in the profile: the user's
    /// password, or that of the PKCS #12 file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The root certificate of the gateway's chain, if it is not among the configured authorities
    #[arg(long, value_name = "FILE")]
    authority: Option<PathBuf>,
    /// When the device connects; on-demand is when a name in a pool's domains is looked up
    #[arg(long, value_name = "WHEN", value_parser = connect_mode(), default_value = "manual")]
    connect: ConnectMode,
    /// A wireless network in which the device does not connect by itself; may be repeated
    #[arg(long, value_name = "SSID")]
    trusted_ssid: Vec<String>,
    /// The DNS suffix of a network in which the device does not connect by itself; may be repeated
    #[arg(long, value_name = "DOMAIN")]
    trusted_domain: Vec<String>,
}

fn format() -> impl TypedValueParser<Value = Format> {
    PossibleValuesParser::new(Format::ALL.map(Format::label))
        .try_map(|name| Format::from_label(&name).ok_or("no such format"))
}

fn connect_mode() -> impl TypedValueParser<Value = ConnectMode> {
    let names = PossibleValuesParser::new(["manual", "on-demand", "always"]);
    names.map(|name| match name.as_str() {
        "on-demand" => ConnectMode::OnDemand,
        "always" => ConnectMode::Always,
        _ => ConnectMode::Manual,
    })
}

pub(super) async fn run(
    client: &mut Client,
    arguments: &CtlArgs,
    wanted: &ProfileArgs,
) -> Result<String, CtlError> {
    let request = wanted.request()?;
    let question = GetClientSettingsRequest {
        user: wanted.user.clone(),
        connection: wanted.connection.clone(),
        certificate: wanted.certificate.is_some(),
    };
    let settings = client.get_client_settings(timed(arguments, question)).await;
    let settings = settings.map_err(|status| error_message(arguments, &status))?;
    let mut gateway = Gateway::try_from(settings.get_ref())?;
    if let Some(file) = &wanted.authority {
        gateway.authority = Some(files::read_certificate(file)?);
    }
    let now_ms = OffsetDateTime::now_utc().unix_timestamp().cast_unsigned() * 1000;
    let profile = profile::make(wanted.format, &gateway, &request, now_ms)?;
    let warnings = [settings.into_inner().warnings, profile.warnings].concat();
    if output::is_stdout(&wanted.out) {
        let _ = write!(io::stderr(), "{}", warned(&warnings));
        let printed = print(wanted.format, &profile.files);
        printed.map_err(|e| CtlError::file("write", "the profile", e))?;
        return Ok(String::new());
    }
    let paths: Vec<PathBuf> = profile
        .files
        .iter()
        .map(|f| wanted.out.join(&f.path))
        .collect();
    for (path, file) in paths.iter().zip(&profile.files) {
        // The directory may be that of a strongSwan in use.
        if !wanted.force && files::read(path).is_ok_and(|old| old != *file.content) {
            return Err(CtlError::FileExists(path.clone()));
        }
    }
    for (path, file) in paths.iter().zip(&profile.files) {
        files::write_private(path, &file.content)?;
    }
    let paths: Vec<String> = paths
        .iter()
        .map(|path| path.display().to_string())
        .collect();
    let lines = paths.iter().map(|path| format!("{path}\n")).collect();
    let text = with_remarks(arguments, lines, &warned(&warnings));
    let value = json!({ "connection": gateway.connection, "files": paths, "warnings": warnings });
    Ok(either(arguments.json, &value, text))
}

/// Prints a profile. Its format alone decides whether that is an archive, so that scripts can rely
/// on it.
fn print(format: Format, files: &[ProfileFile]) -> io::Result<()> {
    match (format, files) {
        (Format::Apple | Format::Windows | Format::NetworkManager, [only]) => {
            output::print(&only.content)
        }
        _ => output::print_archive(
            files
                .iter()
                .map(|f| (f.path.as_path(), f.content.as_slice())),
        ),
    }
}

impl ProfileArgs {
    fn request(&self) -> Result<Request, CtlError> {
        let certificate = self.certificate.as_ref().map(|file| {
            let pkcs12 = self
                .pkcs12
                .clone()
                .unwrap_or_else(|| file.with_extension("p12"));
            Ok::<_, CtlError>(UserCertificate {
                certificate: files::read_certificate(file)?,
                pkcs12: files::read(&pkcs12)?,
            })
        });
        let password = self
            .password_file
            .as_deref()
            .map(|file| password::obtain(Some(file)));
        let unreadable = |cause| CtlError::file("read", "the password", cause);
        Ok(Request {
            user: self.user.clone(),
            title: self.title.clone(),
            address: self.address.clone(),
            certificate: certificate.transpose()?,
            password: password.transpose().map_err(unreadable)?,
            settings: ProfileSettings {
                connect: self.connect,
                trusted_ssids: self.trusted_ssid.clone(),
                trusted_domains: self.trusted_domain.clone(),
            },
        })
    }
}
