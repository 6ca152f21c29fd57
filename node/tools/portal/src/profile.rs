//! The instructions for a new device, and its profile. The device's credential is in their forms,
//! so they need no session, and nothing keeps the password.

use crate::{
    failure::Failure,
    kind::{self, Choice},
    page::{Page, render},
    visit::{Submitted, Visit},
};
use askama::Template;
use axum::{
    http::{
        StatusCode,
        header::{CONTENT_DISPOSITION, CONTENT_TYPE},
    },
    response::IntoResponse,
};
use evergate_model::portal::ConnectMode;
use evergate_proto::portal::{DeviceCredential, ProfileSettings, Site};
use evergate_provision::{
    archive,
    profile::{Format, Gateway, Profile, ProfileFile, Request, make},
};
use evergate_web::{fields::Fields, show};
use std::fmt::Display;

/// The page of a new device.
#[derive(Template)]
#[template(path = "device.html")]
pub(crate) struct Instructions<'a> {
    pub(crate) site: &'a Site,
    pub(crate) credential: &'a DeviceCredential,
    /// The name of the format.
    pub(crate) format: &'static str,
    pub(crate) kinds: [Choice; 5],
    /// Missing if the profile cannot be made; `problem` says why.
    pub(crate) details: Option<Details>,
    pub(crate) problem: &'a str,
}

impl Instructions<'_> {
    fn is_for(&self, format: &str) -> bool {
        self.format == format
    }
}

/// What the instructions say of a profile.
pub(crate) struct Details {
    pub(crate) file: String,
    pub(crate) connection: String,
    pub(crate) server: String,
    pub(crate) remote_id: String,
    /// Whether the CA's certificate is a file of its own.
    pub(crate) has_authority: bool,
    pub(crate) awaits_approval: bool,
}

/// The file with the CA's certificate, for Android's own client.
fn authority(profile: &Profile) -> Option<&ProfileFile> {
    let is_certificate = |file: &&ProfileFile| file.path.extension().is_some_and(|e| e == "crt");
    profile.files.iter().find(is_certificate)
}

/// A name that is safe in a header, in a path and in the commands of the instructions.
pub(crate) fn file_name(login: &str, extension: &str) -> String {
    let stem = login.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("vpn-{stem}.{extension}")
}

/// Bytes that a browser saves and does not show.
const BINARY: &str = "application/octet-stream";

/// The extension and the media type of a download. Phones choose the app by the media type.
fn file_type(format: Format) -> (&'static str, &'static str) {
    match format {
        Format::Apple => ("mobileconfig", "application/x-apple-aspen-config"),
        Format::Android => ("sswan", "application/vnd.strongswan.profile"),
        Format::Windows => ("ps1", BINARY),
        Format::NetworkManager => ("sh", BINARY),
        Format::StrongSwan => ("tar", "application/x-tar"),
    }
}

fn unmade(error: impl Display) -> Failure {
    Failure::internal(&format!("The profile cannot be made: {error}"))
}

async fn settings(
    visit: &Visit,
    credential: &DeviceCredential,
) -> Result<ProfileSettings, Failure> {
    let settings = visit.api().get_profile_settings(credential.clone()).await;
    let settings = settings.map_err(|status| {
        let advice = "The device may have been removed. Add it again at the start page.";
        Failure::from(status).if_refused("There is no profile for this device", advice)
    })?;
    Ok(settings.into_inner())
}

fn profile(
    settings: ProfileSettings,
    credential: &DeviceCredential,
    format: Format,
) -> Result<Profile, Failure> {
    let gateway = Gateway::try_from(&settings.client.unwrap_or_default()).map_err(unmade)?;
    let request = Request {
        user: credential.login.clone(),
        title: Some(settings.title),
        address: settings.address,
        certificate: None,
        password: Some(credential.password.clone().into()),
        settings: evergate_model::portal::ProfileSettings {
            connect: match settings.connect.as_str() {
                "on-demand" => ConnectMode::OnDemand,
                "always" => ConnectMode::Always,
                _ => ConnectMode::Manual,
            },
            trusted_ssids: settings.trusted_ssids,
            trusted_domains: settings.trusted_domains,
        },
    };
    make(format, &gateway, &request, show::now()).map_err(unmade)
}

fn page(
    site: &Site,
    credential: &DeviceCredential,
    format: Format,
    settings: Result<ProfileSettings, Failure>,
) -> Page {
    let awaits_approval = settings.as_ref().is_ok_and(|own| own.awaits_approval);
    let made = settings.and_then(|settings| profile(settings, credential, format));
    let (details, problem) = match made {
        Ok(made) => {
            let details = Details {
                file: file_name(&credential.login, file_type(format).0),
                has_authority: authority(&made).is_some(),
                connection: made.name,
                server: made.server,
                remote_id: made.remote_id,
                awaits_approval,
            };
            (Some(details), String::new())
        }
        Err(failure) => (None, failure.text),
    };
    let instructions = Instructions {
        site,
        credential,
        format: format.label(),
        kinds: kind::choices(format),
        details,
        problem: &problem,
    };
    render(StatusCode::OK, &instructions)
}

/// The page of a device that has just been added. It shows the credential even without a profile.
pub(crate) async fn added(
    visit: &Visit,
    site: &Site,
    credential: &DeviceCredential,
    format: Format,
) -> Page {
    page(site, credential, format, settings(visit, credential).await)
}

/// The credential of a form with its settings, and the form's format or else the device's.
async fn requested(
    visit: &Visit,
    form: &Fields,
) -> Result<(DeviceCredential, ProfileSettings, Format), Failure> {
    let credential = DeviceCredential {
        login: form.get("login").to_owned(),
        password: form.get("password").to_owned(),
        device: None,
    };
    let settings = settings(visit, &credential).await?;
    let own = settings.device.as_ref().map(|device| device.format.clone());
    let format = kind::parse(&form.optional("format").or(own).unwrap_or_default())?;
    Ok((credential, settings, format))
}

/// The same page for another kind of device. A link is often made before the kind is chosen.
pub(crate) async fn instructions(Submitted(visit, form): Submitted) -> Page {
    let (credential, settings, format) = requested(&visit, &form).await?;
    let site = visit.site().await?;
    page(&site, &credential, format, Ok(settings))
}

pub(crate) async fn download(Submitted(visit, form): Submitted) -> Page {
    let (credential, settings, format) = requested(&visit, &form).await?;
    let made = profile(settings, &credential, format)?;
    let bytes = |file: Option<&ProfileFile>| {
        file.map(|file| file.content.to_vec())
            .ok_or_else(Failure::not_found)
    };
    let ((extension, media_type), content) = match format {
        // Android installs a CA only from a saved file, in its settings.
        _ if form.has("authority") => (("crt", BINARY), bytes(authority(&made))?),
        Format::StrongSwan => {
            let files = made
                .files
                .iter()
                .map(|file| (file.path.as_path(), file.content.as_slice()));
            (
                file_type(format),
                archive::tar(files).map_err(unmade)?.to_vec(),
            )
        }
        _ => (file_type(format), bytes(made.files.first())?),
    };
    let name = file_name(&credential.login, extension);
    let headers = [
        (CONTENT_TYPE, media_type.to_owned()),
        (
            CONTENT_DISPOSITION,
            format!("attachment; filename=\"{name}\""),
        ),
    ];
    Ok((headers, content).into_response())
}
