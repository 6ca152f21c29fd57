//! Visits to the console's pages in a browser, with the checks that each page must pass.

use anyhow::ensure;
use evergate_cluster_tests::Result;
use evergate_cluster_tests::browser::Browser;
use evergate_cluster_tests::member::Member;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The environment variable that names a directory for screenshots.
const SCREENSHOTS: &str = "EVERGATE_SCREENSHOTS";

/// The viewport of a phone, in CSS pixels.
const PHONE: (u32, u32) = (390, 844);

/// The pages that exist whatever the cluster has.
pub(super) const LISTS: [&str; 21] = [
    "/",
    "/sites",
    "/sites/new",
    "/people",
    "/users/new",
    "/devices",
    "/rules",
    "/rules/new",
    "/remote-access",
    "/cluster",
    "/cluster/certificates",
    "/cluster/sessions",
    "/activity",
    "/tunnels",
    "/tunnels?search=nothing",
    "/algorithms",
    "/revisions",
    "/audit",
    "/configuration",
    "/configuration/secrets",
    "/configuration/pools/new",
];

/// The pages of which the manual has a picture. With `EVERGATE_REWRITE`, a tour saves these.
const PICTURES: [&str; 8] = [
    "site",
    "rule-form",
    "rules",
    "devices",
    "replacement",
    "portal-sign-in",
    "portal-device",
    "portal-connected",
];

/// Lists the path and the fields, without `csrf`, of each button that sends a POST request.
const FORMS: &str = "return [...document.querySelectorAll('main form[method=post] button')]
    .filter(button => button.type === 'submit').map(button => {
        const fields = new URLSearchParams(new FormData(button.form, button));
        fields.delete('csrf');
        const action = button.getAttribute('formaction') ?? button.form.getAttribute('action');
        const url = new URL(action ?? '', location.href);
        return [url.pathname + url.search, fields.toString()];
    })";

/// All pages of a cluster with the connection `c1`, the user `carol`, and this page of a tunnel.
pub(super) fn pages(member: &Member, tunnel: &str) -> Result<Vec<String>> {
    let revision = format!("/revisions/{}", member.status()?["policy_version"]);
    let details = [
        tunnel,
        &revision,
        "/revisions/1",
        "/connections/c1",
        "/connections/c1/other-end",
        "/configuration/connections/edit?name=c1",
        "/configuration/secrets/edit?name=c1",
        "/people/carol",
    ];
    Ok(LISTS
        .into_iter()
        .chain(details)
        .map(str::to_owned)
        .collect())
}

/// A browser at a console or a portal. Defects are collected, so that one run reports all of them.
pub(crate) struct Tour<'a> {
    pub(crate) browser: &'a Browser,
    /// The paths and fields of the forms that [`Self::inspect_all`] has seen.
    pub(super) forms: BTreeSet<(String, String)>,
    url: &'a str,
    screenshots: Option<PathBuf>,
    defects: Vec<String>,
}

impl<'a> Tour<'a> {
    pub(crate) fn new(browser: &'a Browser, url: &'a str) -> Result<Self> {
        let screenshots = std::env::var_os(SCREENSHOTS).map(PathBuf::from);
        if let Some(dir) = &screenshots {
            std::fs::create_dir_all(dir)?;
        }
        Ok(Self {
            browser,
            forms: BTreeSet::new(),
            url,
            screenshots,
            defects: Vec::new(),
        })
    }

    pub(crate) fn open(&self, path: &str) -> Result<()> {
        self.browser.open(&format!("{}{path}", self.url))
    }

    /// Opens and inspects pages. The browser logs an error for a page with a status of 400 or more.
    pub(super) fn inspect_all(&mut self, paths: &[String]) -> Result<()> {
        for path in paths {
            self.open(path)?;
            self.inspect(&name_of(path))?;
            let forms: Vec<(String, String)> = serde_json::from_value(self.browser.script(FORMS)?)?;
            self.forms.extend(forms);
        }
        Ok(())
    }

    /// Inspects the current page.
    pub(crate) fn inspect(&mut self, name: &str) -> Result<()> {
        self.inspect_but(name, |_| false)
    }

    /// Inspects the current page after requests that were meant to be refused.
    pub(super) fn inspect_refusal(&mut self, name: &str) -> Result<()> {
        self.inspect_but(name, |error| error.contains("with a status of 4"))
    }

    fn inspect_but(&mut self, name: &str, is_expected: fn(&str) -> bool) -> Result<()> {
        let browser = self.browser;
        let mut found = Vec::new();
        self.in_each_view(name, |view| {
            if view != "phone" {
                found.extend(browser.axe()?.iter().map(|text| format!("{view}: {text}")));
            }
            let excess =
                browser.script("return document.documentElement.scrollWidth - innerWidth")?;
            if excess.as_i64().is_none_or(|pixels| pixels > 0) {
                found.push(format!("{view}: {excess} px too wide"));
            }
            Ok(())
        })?;
        if browser.script("return document.querySelectorAll('main h1').length")? != 1 {
            found.push("not exactly one <h1>".to_owned());
        }
        if browser.script("return document.querySelector('b#x') !== null")? == true {
            found.push("the peer's identity has become markup".to_owned());
        }
        if PICTURES.contains(&name) && std::env::var_os("EVERGATE_REWRITE").is_some() {
            browser.script("scrollTo(0, 0)")?;
            let top = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..");
            browser.screenshot(&top.join(format!("docs/pictures/{name}.png")))?;
        }
        found.extend(browser.errors()?.into_iter().filter(|e| !is_expected(e)));
        let named = found.iter().map(|defect| format!("{name}: {defect}"));
        self.defects.extend(named);
        Ok(())
    }

    /// Saves screenshots of pages in a situation, if they are wanted.
    pub(super) fn photograph(&self, situation: &str, paths: &[impl AsRef<str>]) -> Result<()> {
        if self.screenshots.is_none() {
            return Ok(());
        }
        for path in paths {
            self.open(path.as_ref())?;
            let name = format!("{situation}-{}", name_of(path.as_ref()));
            self.in_each_view(&name, |_| Ok(()))?;
        }
        // The drill's result must not depend on whether screenshots are made.
        self.browser.errors().map(drop)
    }

    /// Shows the current page on a phone, in the dark and in the light, where it stays.
    fn in_each_view(&self, name: &str, mut look: impl FnMut(&str) -> Result<()>) -> Result<()> {
        for (view, (width, height)) in [
            ("phone", PHONE),
            ("dark", Browser::DESKTOP),
            ("light", Browser::DESKTOP),
        ] {
            self.browser.resize(width, height)?;
            self.browser.set_dark(view == "dark")?;
            look(view)?;
            if let Some(dir) = &self.screenshots {
                let file = dir.join(format!("{name}-{view}.png"));
                self.browser.screenshot(&file)?;
            }
        }
        Ok(())
    }

    /// Fails if a page had a defect.
    pub(crate) fn verdict(&self) -> Result<()> {
        ensure!(self.defects.is_empty(), "{}", self.defects.join("\n"));
        Ok(())
    }
}

/// A name for the files of a page.
fn name_of(path: &str) -> String {
    match path.trim_start_matches('/') {
        "" => "overview".to_owned(),
        rest => rest.replace(['/', '?', '='], "-"),
    }
}
