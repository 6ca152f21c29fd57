//! The devices of all people.

use crate::pages::{
    Console, Failure, Page, all,
    command::Command,
    confirmation::Confirmation,
    one,
    paging::{PAGE_SIZE, Paged},
    show,
    visit::{Submitted, Visit, done},
};
use askama::Template;
use axum::{Router, extract::Path, routing::get};
use evergate_proto::admin::{
    ApproveDeviceRequest, Device, ListDevicesRequest, RemoteAccess, RemoveDeviceRequest, Role,
};

const DEVICES: &str = "/devices";

pub(super) fn routes() -> Router<Console> {
    Router::new()
        .route(DEVICES, get(list))
        .route(
            "/devices/{login}/approve",
            get(ask_to_approve).post(approve),
        )
        .route("/devices/{login}/remove", get(ask_to_remove).post(remove))
}

#[derive(Template)]
#[template(path = "devices.html")]
struct List<'a> {
    visit: &'a Visit,
    state: RemoteAccess,
    devices: Paged<Device>,
}

async fn list(visit: Visit) -> Page {
    let request = ListDevicesRequest {
        search: visit.query.get("search").to_owned(),
        awaiting_approval: visit.query.has("waiting"),
        page_size: PAGE_SIZE,
        after: visit.query.optional("after"),
    };
    let rows = all(visit.api().list_devices(request)).await?;
    visit.render(&List {
        visit: &visit,
        state: super::state(&visit).await?,
        devices: Paged::new(&visit, rows, |device| device.login.clone()),
    })
}

async fn find(visit: &Visit, login: &str) -> Result<Device, Failure> {
    let request = ListDevicesRequest {
        search: login.to_owned(),
        page_size: PAGE_SIZE,
        ..ListDevicesRequest::default()
    };
    let found = all(visit.api().list_devices(request)).await?;
    let device = found.into_iter().find(|device| device.login == login);
    device.ok_or_else(|| Failure::not_found("There is no such device."))
}

/// People choose the names of their devices, so the owner comes first.
fn title(device: &Device) -> String {
    format!("{}’s device “{}”", device.user, device.label)
}

async fn ask(visit: &Visit, login: &str, button: &'static str, effect: &str) -> Page {
    let device = find(visit, login).await?;
    let kind = show::device_kind(&device.format);
    let added = show::relative(device.created_ms);
    let confirmation = Confirmation {
        visit,
        question: format!("{button} {}?", title(&device)),
        effect: format!("Its profile is for {kind}, and it was added {added}. {effect}"),
        button,
        back: DEVICES.to_owned(),
        command: Command::new(&format!("user {}-device", button.to_lowercase())).word(login),
    };
    confirmation.show()
}

async fn ask_to_approve(visit: Visit, Path(login): Path<String>) -> Page {
    visit.needs(Role::Administrator)?;
    let effect = "It can then connect, and reach what the rules allow its owner.";
    ask(&visit, &login, "Approve", effect).await
}

async fn approve(Path(login): Path<String>, Submitted(visit, _): Submitted) -> Page {
    let device = one(visit.api().approve_device(ApproveDeviceRequest { login })).await?;
    done(DEVICES, &format!("Approved: {}.", title(&device)))
}

async fn ask_to_remove(visit: Visit, Path(login): Path<String>) -> Page {
    visit.needs(Role::Operator)?;
    let effect = "It is disconnected at once, its profile stops working, and no browser stays \
                  signed in to the portal as its owner. The owner's other devices go on working.";
    ask(&visit, &login, "Remove", effect).await
}

async fn remove(Path(login): Path<String>, Submitted(visit, _): Submitted) -> Page {
    visit.needs(Role::Operator)?;
    let device = find(&visit, &login).await?;
    visit
        .api()
        .remove_device(RemoveDeviceRequest { login })
        .await?;
    done(DEVICES, &format!("Removed: {}.", title(&device)))
}
