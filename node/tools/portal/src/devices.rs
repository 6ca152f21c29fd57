//! Adding a device, directly or by a link, and removing one.

use crate::{
    failure::Failure,
    home::newest_device,
    kind,
    page::{Message, Page, render},
    profile,
    qr::Qr,
    visit::{InSession, Submitted, Visit},
};
use askama::Template;
use axum::http::StatusCode;
use evergate_proto::portal::{DeviceLink, GetPersonRequest, NewDevice, RemoveDeviceRequest, Site};
use evergate_web::fields::Fields;
use tonic::Status;

fn new_device(form: &Fields) -> Result<NewDevice, Failure> {
    let format = kind::parse(form.get("format"))?;
    Ok(NewDevice {
        label: form
            .optional("label")
            .unwrap_or_else(|| kind::name(format).to_owned()),
        format: format.label().to_owned(),
    })
}

/// A reload sends the form again. The form names the newest device that its page has listed, so a
/// newer device shows that the form has been used.
pub(crate) async fn add(InSession(visit, form): InSession) -> Page {
    let device = new_device(&form)?;
    if let Some(listed) = form.number::<u64>("newest")? {
        let person = visit.api().get_person(GetPersonRequest {}).await?;
        if newest_device(person.get_ref()) > listed {
            return Ok(Message::REPEATED.at("/"));
        }
    }
    // Nothing may fail once the device exists, because its password cannot be had again.
    let site = visit.site().await?;
    let format = kind::parse(&device.format)?;
    let credential = visit.api().add_device(device).await?.into_inner();
    profile::added(&visit, &site, &credential, format).await
}

pub(crate) async fn remove(InSession(visit, form): InSession) -> Page {
    let login = form.get("login").to_owned();
    visit
        .api()
        .remove_device(RemoveDeviceRequest { login })
        .await?;
    Ok(Message::REMOVED.at("/"))
}

#[derive(Template)]
#[template(path = "link.html")]
pub(crate) struct Link<'a> {
    pub(crate) site: &'a Site,
    pub(crate) device: &'a NewDevice,
    pub(crate) url: &'a str,
    pub(crate) qr: Qr,
}

pub(crate) async fn link(InSession(visit, form): InSession) -> Page {
    let device = new_device(&form)?;
    let site = visit.site().await?;
    let link = visit
        .api()
        .create_device_link(device.clone())
        .await?
        .into_inner();
    let url = format!(
        "{}/device?token={}",
        site.url.trim_end_matches('/'),
        link.token
    );
    let qr = Qr::new(&url)?;
    render(
        StatusCode::OK,
        &Link {
            site: &site,
            device: &device,
            url: &url,
            qr,
        },
    )
}

#[derive(Template)]
#[template(path = "offer.html")]
pub(crate) struct Offer<'a> {
    pub(crate) site: &'a Site,
    pub(crate) device: &'a NewDevice,
    pub(crate) token: &'a str,
}

fn link_in(fields: &Fields) -> DeviceLink {
    DeviceLink {
        token: fields.get("token").to_owned(),
    }
}

fn unusable(status: Status) -> Failure {
    let advice = "A link works once, within ten minutes. Make a new one at the start page. If a \
                  device is listed there that you have not set up, remove it.";
    Failure::from(status).if_refused("This link cannot be used", advice)
}

async fn device_of(visit: &Visit, link: DeviceLink) -> Result<NewDevice, Failure> {
    let device = visit.api().get_device_link(link).await;
    Ok(device.map_err(unusable)?.into_inner())
}

/// A link only shows a button, because cameras and chat programs open links for their previews.
pub(crate) async fn offer(visit: Visit) -> Page {
    let device = device_of(&visit, link_in(&visit.query)).await?;
    let site = visit.site().await?;
    let token = visit.query.get("token");
    render(
        StatusCode::OK,
        &Offer {
            site: &site,
            device: &device,
            token,
        },
    )
}

pub(crate) async fn use_link(Submitted(visit, form): Submitted) -> Page {
    let device = device_of(&visit, link_in(&form)).await?;
    let site = visit.site().await?;
    let format = kind::parse(&device.format)?;
    let credential = visit.api().use_device_link(link_in(&form)).await;
    let credential = credential.map_err(unusable)?.into_inner();
    profile::added(&visit, &site, &credential, format).await
}
