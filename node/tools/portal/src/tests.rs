//! Every page with hostile values, and the requests that are refused without the member.

use crate::{
    devices::{Link, Offer},
    failure::Failure,
    home::Home,
    invitation::SetUp,
    kind,
    page::Message,
    profile::{Details, Instructions, file_name},
    qr::Qr,
    server::routes,
    sign_in::SignIn,
};
use askama::Template;
use axum::{
    body::Body,
    http::{HeaderMap, Request, header},
};
use evergate_proto::{
    admin::{Device, Person, PersonTunnel},
    portal::{DeviceCredential, Invitation, NewDevice, Site},
};
use evergate_provision::profile::Format;
use evergate_web::{ClientAddress, member::Member, session::SessionKey};
use tower::ServiceExt;

const EVIL: &str = "\"'><script>x</script>";

fn evil() -> String {
    EVIL.to_owned()
}

fn site() -> Site {
    Site {
        title: evil(),
        providers: vec![evil()],
        ..Site::default()
    }
}

fn check(page: &impl Template, part: &str) {
    let html = page.render().unwrap();
    assert!(!html.contains("<script") && !html.contains("\"'"), "{html}");
    assert_eq!(html.matches("<h1").count(), 1, "{html}");
    assert!(html.contains("<main") && html.contains(part), "{html}");
}

#[test]
fn pages_without_a_session_escape_every_value() {
    let site = &site();
    let qr = || Qr::new(EVIL).unwrap();
    let message = Some(Message::ENDED);
    check(
        &SignIn {
            site,
            user: EVIL,
            problem: EVIL,
            message,
        },
        "/oidc/start?provider=%22%27%3E",
    );
    let invitation = &Invitation {
        user: evil(),
        totp_key: evil(),
        totp_uri: evil(),
    };
    // The corner of the first finder pattern is at the edge of the quiet zone.
    check(
        &SetUp {
            site,
            token: EVIL,
            invitation,
            qr: qr(),
            problem: EVIL,
        },
        "d=\"M4 4h1",
    );
    let device = &NewDevice {
        label: evil(),
        format: evil(),
    };
    check(
        &Link {
            site,
            device,
            url: EVIL,
            qr: qr(),
        },
        "id=\"link\"",
    );
    check(
        &Offer {
            site,
            device,
            token: EVIL,
        },
        "Add this device",
    );
    check(&Failure::invalid(EVIL), "class=\"problem\"");
}

#[test]
fn the_start_page_escapes_every_value() {
    let device = Device {
        login: evil(),
        label: evil(),
        format: evil(),
        created_ms: 7,
        last_login_ms: Some(u64::MAX),
        user: evil(),
        awaits_approval: true,
    };
    let tunnel = PersonTunnel {
        device: evil(),
        from: evil(),
        addresses: vec![evil()],
        since_ms: 0,
    };
    let person = Person {
        name: evil(),
        devices: vec![device],
        tunnels: vec![tunnel],
        destinations: vec![evil()],
        fresh_until_ms: Some(u64::MAX),
        monthly_volume: Some(0),
        ..Person::default()
    };
    let kinds = kind::choices(Format::Android);
    let home = Home {
        site: &site(),
        person: &person,
        csrf: evil(),
        kinds,
        message: None,
    };
    check(&home, "value=\"android\" selected");
    check(&home, "name=\"newest\" value=\"7\"");
}

#[test]
fn every_kind_has_instructions_that_escape_every_value() {
    let credential = DeviceCredential {
        login: evil(),
        password: evil(),
        device: None,
    };
    for format in Format::ALL {
        let details = Details {
            file: evil(),
            connection: evil(),
            server: evil(),
            remote_id: evil(),
            has_authority: true,
            awaits_approval: true,
        };
        let mut page = Instructions {
            site: &site(),
            credential: &credential,
            format: format.label(),
            kinds: kind::choices(format),
            details: Some(details),
            problem: EVIL,
        };
        check(&page, "<li>");
        page.details = None;
        check(&page, "id=\"password\"");
    }
    assert_eq!(file_name("../\"a\r\n", "sh"), "vpn-----a--.sh");
}

#[test]
fn the_browser_chooses_the_kind() {
    for (agent, format) in [
        ("Mozilla/5.0 (Linux; Android 10; K)", Format::Android),
        (
            "Mozilla/5.0 (iPhone; CPU iPhone OS 18_0 like Mac OS X)",
            Format::Apple,
        ),
        ("Mozilla/5.0 (X11; Linux x86_64)", Format::NetworkManager),
        ("Mozilla/5.0 (Windows NT 10.0; Win64; x64)", Format::Windows),
    ] {
        let headers = HeaderMap::from_iter([(header::USER_AGENT, agent.parse().unwrap())]);
        assert_eq!(kind::of_browser(&headers), format);
    }
}

/// No member runs, so 503 shows that a request has been passed on.
#[tokio::test]
async fn only_own_forms_reach_the_member() {
    let routes = routes(Member::new(Vec::new()));
    let session = ("cookie", "__Host-evergate-portal=t");
    let foreign = ("origin", "https://other.test");
    let nothing = ("accept", "*/*");
    let csrf = format!("csrf={}", SessionKey::new("t").csrf());
    let large = "a".repeat(20_000);
    for (method, path, (name, value), body, status) in [
        ("GET", "/", nothing, "", 303),
        ("GET", "/", session, "", 503),
        ("GET", "/devices", session, "", 405),
        ("GET", "/oidc/callback?code=x", nothing, "", 403),
        ("POST", "/sign-in", foreign, "", 403),
        ("POST", "/sign-in", nothing, large.as_str(), 400),
        ("POST", "/devices/profile", foreign, "", 403),
        ("POST", "/devices/remove", nothing, csrf.as_str(), 303),
        ("POST", "/devices/remove", session, "csrf=x", 403),
        ("POST", "/devices/remove", session, csrf.as_str(), 503),
        ("POST", "/oidc/logout", nothing, "", 400),
        ("POST", "/oidc/logout", foreign, "logout_token=x", 503),
    ] {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(name, value);
        let request = request.extension(ClientAddress(([192, 0, 2, 1], 1).into()));
        let request = request.body(Body::from(body.to_owned())).unwrap();
        let response = routes.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status().as_u16(), status, "{method} {path} {name}");
    }
}
