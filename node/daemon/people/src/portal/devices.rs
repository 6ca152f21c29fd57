//! The devices of a person, each with a credential of its own.

use super::{PortalApi, refused};
use crate::{
    client_settings,
    tokens::{ShownToken, TokenKind},
};
use evergate_api::{AdminError, secrets::random};
use evergate_catalog::log;
use evergate_ike::policy::{DEVICE_ID_LEN, DEVICE_PREFIX};
use evergate_model::{Secret, portal::ConnectMode};
use evergate_proto::portal::{self, DeviceCredential, NewDevice, ProfileSettings};
use evergate_provision::profile::Format;
use evergate_state::{DeviceLink, EnrolledDevice, PeopleCommand, SignInRefusal};
use std::{net::SocketAddr, time::Duration};

evergate_catalog::limits! {
    /// Characters in the name that a person gives a device. It is part of the replicated state.
    const MAX_DEVICE_LABEL: usize = 64;

    /// Lifetime of a link that adds a device. Its QR code may be seen by others.
    const DEVICE_LINK_LIFETIME: Duration = Duration::from_secs(600);
}

/// Digits and letters without 0, 1, l and o, which look alike. Each stands for five bits.
const ALPHABET: &[u8; 32] = b"23456789abcdefghijkmnpqrstuvwxyz";

fn random_text<const N: usize>() -> String {
    let letter = |byte: u8| char::from(ALPHABET[usize::from(byte) % ALPHABET.len()]);
    random::<N>().into_iter().map(letter).collect()
}

fn new_login() -> String {
    format!("{DEVICE_PREFIX}{}", random_text::<DEVICE_ID_LEN>())
}

/// A password of 100 bits, in four groups.
fn new_password() -> String {
    [(); 4].map(|()| random_text::<5>()).join("-")
}

fn nt_hash(password: &str) -> Secret {
    Secret::new(evergate_eap::nt_hash(password).to_vec())
}

fn check(device: &NewDevice) -> Result<(), AdminError> {
    // The marks that change the direction of text would garble an operator's list.
    let is_hidden =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let length = device.label.chars().count();
    if !(1..=MAX_DEVICE_LABEL).contains(&length) || device.label.contains(is_hidden) {
        return Err(AdminError::Invalid(format!(
            "the device's name needs 1 to {MAX_DEVICE_LABEL} printable characters"
        )));
    }
    match Format::ALL.iter().any(|f| f.label() == device.format) {
        true => Ok(()),
        false => Err(AdminError::Invalid("the kind of device is unknown".into())),
    }
}

impl PortalApi {
    pub(super) async fn add_by_session(
        &self,
        session: &ShownToken,
        device: NewDevice,
        from: SocketAddr,
    ) -> Result<DeviceCredential, AdminError> {
        let _slot = self.authenticate(session).await?;
        check(&device)?;
        self.add(session, device, from).await
    }

    pub(super) async fn add_by_link(
        &self,
        link: &ShownToken,
        from: SocketAddr,
    ) -> Result<DeviceCredential, AdminError> {
        let device = self.device_of_link(link).await?;
        let _slot = self.with_link.take()?;
        self.add(link, device, from).await
    }

    async fn add(
        &self,
        by: &ShownToken,
        device: NewDevice,
        from: SocketAddr,
    ) -> Result<DeviceCredential, AdminError> {
        let user = by.user.as_str();
        let now = self.clock().now();
        self.new_devices.pass(user, now)?;
        let login = new_login();
        let password = new_password();
        let change = PeopleCommand::AddDevice {
            by: by.digest,
            login: login.clone(),
            device: EnrolledDevice {
                owner: user.to_owned(),
                label: device.label.clone(),
                format: device.format.clone(),
                nt_hash: nt_hash(&password),
                created: now,
                last_login: None,
            },
        };
        self.change_account(user, change).await?;
        log!(DeviceAdded, user, %from, device = login.as_str(), "a person has added a device");
        Ok(DeviceCredential {
            login,
            password,
            device: Some(device),
        })
    }

    pub(super) async fn create_link(
        &self,
        session: &ShownToken,
        device: NewDevice,
    ) -> Result<portal::DeviceLink, AdminError> {
        let _slot = self.authenticate(session).await?;
        check(&device)?;
        let user = session.user.as_str();
        let now = self.clock().now();
        self.new_devices.pass(user, now)?;
        let (token, digest) = TokenKind::DeviceLink.issue(user);
        let link = DeviceLink {
            digest,
            until: now + DEVICE_LINK_LIFETIME,
            label: device.label,
            format: device.format,
        };
        let change = PeopleCommand::Link(session.digest, link);
        self.change_account(user, change).await?;
        Ok(portal::DeviceLink { token })
    }

    pub(super) async fn device_of_link(&self, link: &ShownToken) -> Result<NewDevice, AdminError> {
        self.settings()?;
        let user = link.user.as_str();
        let found = self.find(|state, now| {
            let open = state.account(user)?.link.as_ref()?;
            let is_usable = state.is_signed_in(user, now) && state.may_sign_in(user, now);
            (open.digest == link.digest && open.until > now && is_usable).then(|| NewDevice {
                label: open.label.clone(),
                format: open.format.clone(),
            })
        });
        let spent = "this link was used already, has expired or was replaced: make a new one";
        found.await.ok_or_else(|| AdminError::Denied(spent.into()))
    }

    /// Removals are not paced: additions bound them, and a lost device must never have to wait.
    pub(super) async fn remove(
        &self,
        session: &ShownToken,
        login: &str,
        from: SocketAddr,
    ) -> Result<(), AdminError> {
        let slot = self.authenticate(session).await?;
        // The wait for an unknown device has slots of its own.
        drop(slot);
        let user = session.user.as_str();
        let own = self.find(|state, _| (state.enrolled_device(login)?.owner == user).then_some(()));
        let unknown = || refused(&SignInRefusal::UnknownDevice.into());
        own.await.ok_or_else(unknown)?;
        let _slot = self.with_session.take()?;
        let change = PeopleCommand::RemoveDevice {
            login: login.to_owned(),
            keep: Some(session.digest),
        };
        self.change_account(user, change).await?;
        log!(DeviceRemoved, user, %from, device = login, "a person has removed a device");
        Ok(())
    }

    /// Attempts are not counted here, since a device's password cannot be guessed.
    pub(super) async fn profile_settings(
        &self,
        credential: &DeviceCredential,
    ) -> Result<ProfileSettings, AdminError> {
        let settings = self.settings()?;
        let hash = nt_hash(&credential.password);
        let found = self.find(|state, now| {
            let device = state.enrolled_device(&credential.login)?;
            let is_admitted =
                state.may_sign_in(&device.owner, now) && !state.is_shut_out(&device.owner, now);
            let is_valid = device.nt_hash == hash && is_admitted;
            is_valid.then(|| (device.clone(), state.awaits_approval(&credential.login)))
        });
        let unknown = || AdminError::Denied("this device is unknown, or was removed".into());
        let (device, awaits_approval) = found.await.ok_or_else(unknown)?;
        let _slot = self.with_link.take()?;
        let client =
            client_settings::for_device(&self.node, &device.owner, &settings.connection).await?;
        let connect = match settings.profile.connect {
            ConnectMode::Manual => "manual",
            ConnectMode::OnDemand => "on-demand",
            ConnectMode::Always => "always",
        };
        Ok(ProfileSettings {
            client: Some(client),
            device: Some(NewDevice {
                label: device.label,
                format: device.format,
            }),
            title: settings.title,
            address: settings.gateway_address,
            connect: connect.to_owned(),
            trusted_ssids: settings.profile.trusted_ssids,
            trusted_domains: settings.profile.trusted_domains,
            awaits_approval,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use evergate_ike::policy::is_device_name;
    use std::collections::BTreeSet;

    #[test]
    fn credentials_are_easy_to_type_and_use_the_whole_alphabet() {
        assert!(is_device_name(&new_login()));
        assert_eq!(new_password().len(), 23);
        let seen: BTreeSet<char> = random_text::<4096>().chars().collect();
        assert_eq!(seen.len(), 32);
        assert!("01lo".chars().all(|alike| !seen.contains(&alike)));
    }

    #[test]
    fn a_device_needs_a_printable_name_and_a_known_format() {
        let fits = |label: &str, format: &str| {
            let label = label.to_owned();
            let format = format.to_owned();
            check(&NewDevice { label, format }).is_ok()
        };
        assert!(fits("Zoë's phone", "apple") && !fits("phone", "other"));
        for label in ["", "a\nb", "a\u{202e}b", &"a".repeat(65)] {
            assert!(!fits(label, "apple"), "{label:?}");
        }
    }
}
