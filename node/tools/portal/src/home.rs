//! The start page: a person's sign-in, devices, tunnels and access.

use crate::{
    kind::{self, Choice},
    page::{Message, Page, render_with},
    visit::Visit,
};
use askama::Template;
use evergate_proto::{
    admin::{Person, Restriction},
    portal::{GetPersonRequest, Site},
};
use evergate_web::show;

#[derive(Template)]
#[template(path = "home.html")]
pub(crate) struct Home<'a> {
    pub(crate) site: &'a Site,
    pub(crate) person: &'a Person,
    pub(crate) csrf: String,
    pub(crate) kinds: [Choice; 5],
    pub(crate) message: Option<Message>,
}

/// When the person's newest device was added; 0 without a device.
pub(crate) fn newest_device(person: &Person) -> u64 {
    let times = person.devices.iter().map(|device| device.created_ms);
    times.max().unwrap_or_default()
}

impl Home<'_> {
    /// Why the person's devices reach less than the rules allow.
    fn restriction(&self) -> Option<&'static str> {
        match self.person.restriction() {
            Restriction::Unspecified => None,
            Restriction::Barred => {
                Some("Your account is disabled or has expired. Ask your administrator.")
            }
            Restriction::SignInLapsed | Restriction::ShutOut => {
                Some("Your sign-in has lapsed. Your devices work again as soon as you sign in.")
            }
            Restriction::VolumeUsedUp => Some(
                "You have used up this month's data volume. Your devices work again next month, \
                 or when your administrator raises the volume.",
            ),
        }
    }

    fn newest(&self) -> u64 {
        newest_device(self.person)
    }

    fn is_connected(&self, login: &str) -> bool {
        self.person
            .tunnels
            .iter()
            .any(|tunnel| tunnel.device == login)
    }

    /// The person's name for the device with this login name.
    fn label_of(&self, login: &str) -> &str {
        let device = self
            .person
            .devices
            .iter()
            .find(|device| device.login == login);
        device.map_or("Another device", |device| device.label.as_str())
    }
}

pub(crate) async fn page(visit: Visit) -> Page {
    let csrf = visit.session()?.csrf();
    let person = visit
        .api()
        .get_person(GetPersonRequest {})
        .await?
        .into_inner();
    let site = visit.site().await?;
    let message = Message::of(&visit.headers);
    let kinds = kind::choices(kind::of_browser(&visit.headers));
    render_with(
        message,
        &Home {
            site: &site,
            person: &person,
            csrf,
            kinds,
            message,
        },
    )
}
