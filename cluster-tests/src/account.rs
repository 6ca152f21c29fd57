//! A person with a local account at the portal, who does what the pages ask for.

use crate::Result;
use crate::console::{Client, text_of};
use crate::portal::token_of;
use crate::process::run;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const PASSWORD: &str = "a-password-at-the-portal";

/// What the person needs to sign in.
#[derive(Debug, Serialize, Deserialize)]
pub struct Account {
    /// The user's name.
    pub name: String,
    /// The key of the one-time codes.
    key: String,
}

/// The credential of a device.
#[derive(Debug)]
pub struct Device {
    /// Its login name.
    pub login: String,
    /// Its password.
    pub password: String,
}

impl Account {
    /// Accepts an invitation, which signs the browser in. `now` is the portal's time since 1970.
    pub fn accept(browser: &Client, name: &str, link: &str, now: Duration) -> Result<Self> {
        let account = Self {
            name: name.to_owned(),
            key: text_of(&browser.page(link)?, "totp-key")?,
        };
        let token = token_of(link)?;
        let code = account.code(now)?;
        let form = format!("token={token}&password={PASSWORD}&code={code}");
        browser.post("/invitation", &form)?.has_status(303)?;
        Ok(account)
    }

    /// Signs a browser in with the code of this time, which must be later than the last one.
    pub fn sign_in(&self, browser: &Client, now: Duration) -> Result<()> {
        let code = self.code(now)?;
        let form = format!("user={}&password={PASSWORD}&code={code}", self.name);
        browser.post("/sign-in", &form)?.has_status(303).map(drop)
    }

    fn code(&self, now: Duration) -> Result<String> {
        one_time_code(&self.key, &format!("@{}", now.as_secs()))
    }
}

/// The one-time code of a key, at a time in the notation of `date`.
pub fn one_time_code(key: &str, time: &str) -> Result<String> {
    let code = run(&["oathtool", "--totp", "--base32", "--now", time, key])?;
    Ok(code.trim().to_owned())
}

impl Device {
    /// Adds a device for the person who is signed in at this browser.
    pub fn add(browser: &Client) -> Result<Self> {
        let form = format!("csrf={}&format=strongswan", browser.csrf()?);
        let page = browser.post("/devices", &form)?.has_status(200)?.text();
        Ok(Self {
            login: text_of(&page, "login")?,
            password: text_of(&page, "password")?,
        })
    }
}
