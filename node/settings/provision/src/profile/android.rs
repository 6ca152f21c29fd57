//! A profile for strongSwan's app, and the authority for Android's own client.

use super::{ProfileFile, ProfileLogin, plan::Plan, strongswan::identity};
use crate::files::pem;
use base64ct::{Base64, Encoding};
use evergate_ike::policy::user_identity;
use serde_json::json;

pub(super) fn files(plan: &Plan<'_>) -> Vec<ProfileFile> {
    let mut profile = json!({
        "uuid": plan.uuid("sswan"),
        "name": plan.title,
        "type": match plan.gateway.login {
            ProfileLogin::Password => "ikev2-eap",
            ProfileLogin::EapTls => "ikev2-eap-tls",
            ProfileLogin::Signature => "ikev2-cert",
        },
        "remote": { "addr": plan.address, "id": identity(&plan.remote_id) },
        "local": {},
        "ike-proposal": plan.ike.text(),
        "esp-proposal": plan.esp.text(),
    });
    let local = &mut profile["local"];
    if let Some(user) = plan.local_id() {
        local["id"] = identity(&user_identity(user)).into();
    }
    match plan.certificate {
        Some(own) => local["p12"] = Base64::encode_string(&own.pkcs12).into(),
        None => {
            local["eap_id"] = plan.user.into();
            if let Some(password) = plan.password {
                local["shared_secret"] = password.into();
            }
        }
    }
    let authority = plan.gateway.authority.as_ref();
    if let Some(authority) = authority {
        profile["remote"]["cert"] = Base64::encode_string(&authority.der).into();
    }
    let profile = ProfileFile::new(plan.stem() + ".sswan", format!("{profile:#}\n"));
    let authority = authority.map(|a| ProfileFile::new(plan.slug() + ".crt", pem(a)));
    std::iter::once(profile).chain(authority).collect()
}
