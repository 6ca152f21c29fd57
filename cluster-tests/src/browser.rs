//! Headless Chromium, driven through chromedriver by the W3C WebDriver protocol.

use crate::process::{Process, output, run, truncate};
use crate::{Result, patience, secs, until};
use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// Chromium's options. Most keep it from calling its maker's servers.
const OPTIONS: &str = "--headless --disable-gpu --disable-quic --no-first-run --disable-sync \
    --disable-background-networking --disable-component-update --no-proxy-server \
    --disable-dev-shm-usage --hide-scrollbars";

/// The key under which WebDriver gives the reference to an element.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// Finds a visible link or button by its text or its `aria-label`, in `<main>` before elsewhere.
const BY_TEXT: &str = "const all = within => [...document.querySelectorAll(within)];
    return [...all('main button'), ...all('main a'), ...all('a, button, summary')]
        .find(e => e.checkVisibility() && [e.innerText.trim(), e.ariaLabel].includes(arguments[0]))
        ?? null";

/// Finds a field by the first text in its label, which a hint may follow.
const BY_LABEL: &str = "const own = l => [...l.childNodes].map(n => n.textContent.trim());
    return [...document.querySelectorAll('label')]
        .find(l => own(l).find(text => text) === arguments[0])?.control
        ?? document.querySelector(`select[aria-label='${CSS.escape(arguments[0])}']`)";

/// Finds an option of a list by the start of its text.
const OPTION: &str =
    "return [...arguments[0].options].find(o => o.text.startsWith(arguments[1])) ?? null";

/// The number of presses of Tab that lead from the focus to an element; negative with Shift. From
/// an element that Tab does not reach, one press leads to one that it does.
const TABS: &str =
    "const controls = 'a[href], button, input, select, textarea, summary, [tabindex]';
    const all = [...document.querySelectorAll(controls)]
        .filter(e => e.tabIndex >= 0 && !e.disabled && e.checkVisibility());
    const [from, to] = [document.activeElement, arguments[0]].map(e => all.indexOf(e));
    return to < 0 ? null : from < 0 ? 1 : to - from";

/// Keys, as WebDriver encodes them.
const TAB: char = '\u{e004}';
const ENTER: char = '\u{e007}';
const SHIFT: char = '\u{e008}';
const CONTROL: char = '\u{e009}';
const HOME: char = '\u{e011}';
const DOWN: char = '\u{e015}';

/// Runs axe-core, which must not fetch style sheets: a strict CSP would report that.
const AXE: &str = "return axe.run(document, {resultTypes: ['violations'], preload: false})
    .then(result => result.violations
        .filter(v => ['serious', 'critical'].includes(v.impact))
        .flatMap(v => v.nodes.map(n => `${v.id}: ${n.html}: ${n.failureSummary}`)))";

/// A browser with one window and an empty profile. Dropping it ends its processes and removes its
/// files.
#[derive(Debug)]
pub struct Browser {
    /// Whether controls are reached by Tab and worked by keys, and never by the mouse.
    pub by_keyboard: bool,
    driver: Process,
    namespace: Option<String>,
    /// The session's URL at chromedriver.
    session: String,
    /// The profile and all temporary files. The path is short, because it will have a socket.
    home: TempDir,
}

impl Browser {
    /// The width and height of a new window, in CSS pixels.
    pub const DESKTOP: (u32, u32) = (1280, 800);

    /// Starts a browser that accepts any certificate, in a network namespace if one is named. Its
    /// log goes to `dir`.
    ///
    /// # Errors
    /// If `chromedriver` is not on the `PATH`, or cannot start Chromium.
    pub fn start(namespace: Option<&str>, dir: &Path) -> Result<Self> {
        run(&["chromedriver", "--version"])
            .context("the Debian packages chromium and chromium-driver are needed")?;
        let home = tempfile::Builder::new().prefix("eg").tempdir_in("/tmp")?;
        let path = home.path().to_str().context("path")?.to_owned();
        let profile = format!("--user-data-dir={path}/profile");
        let mut options: Vec<&str> = OPTIONS.split(' ').collect();
        options.push(&profile);
        let mut command = inside(namespace);
        if nix::unistd::geteuid().is_root() {
            // Chromium refuses to start as root otherwise.
            options.push("--no-sandbox");
            // All its processes end with their PID namespace, even if the drill is killed.
            command.extend(["unshare", "--pid", "--mount-proc", "--kill-child"]);
        }
        // A browser uses all CPUs, and must not delay the members of this or another drill.
        command.extend(["nice", "chromedriver", "--port=0"]);
        let log = dir.join("chromedriver.log");
        truncate(&log)?;
        let env = [("HOME", path.as_str()), ("TMPDIR", path.as_str())];
        let mut browser = Self {
            by_keyboard: false,
            driver: Process::start(&command, &env, &log)?,
            namespace: namespace.map(str::to_owned),
            session: String::new(),
            home,
        };
        browser.session = format!("http://127.0.0.1:{}/session", port(&log)?);
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "acceptInsecureCerts": true,
            "timeouts": { "script": 120_000 },
            "goog:loggingPrefs": { "browser": "SEVERE" },
            "goog:chromeOptions": { "args": options },
        }}});
        let created = browser.post("", &wanted)?;
        let id = created["sessionId"].as_str().context("no session")?;
        browser.session = format!("{}/{id}", browser.session);
        browser.resize(Self::DESKTOP.0, Self::DESKTOP.1)?;
        browser.set_dark(false)?;
        Ok(browser)
    }

    /// Loads a page.
    pub fn open(&self, url: &str) -> Result<()> {
        self.post("/url", &json!({ "url": url })).map(drop)
    }

    /// Waits for a link or button with this visible text, and clicks it.
    pub fn click(&self, text: &str) -> Result<()> {
        self.retry(&format!("a click on {text:?}"), || {
            let element = self.script_with(BY_TEXT, &json!([text]))?;
            self.work(&element, ENTER)
        })
    }

    /// Waits for the checkbox with this label, and changes it.
    pub fn tick(&self, label: &str) -> Result<()> {
        self.retry(&format!("the checkbox {label:?} changes"), || {
            self.work(&self.script_with(BY_LABEL, &json!([label]))?, ' ')
        })
    }

    /// Chooses a file for the field with this label. The system's dialog is not used.
    pub fn upload(&self, label: &str, file: &Path) -> Result<()> {
        let field = self.script_with(BY_LABEL, &json!([label]))?;
        self.act(&field, "value", &json!({ "text": file }))
    }

    /// Clicks a control, or presses this key on it.
    fn work(&self, element: &Value, key: char) -> Result<()> {
        if !self.by_keyboard {
            return self.act(element, "click", &json!({}));
        }
        self.tab_to(element)?;
        self.press(None, [key])
    }

    fn tab_to(&self, element: &Value) -> Result<()> {
        for _ in 0..3 {
            let presses = self.script_with(TABS, &json!([element]))?;
            let presses = presses.as_i64().context("Tab does not reach the element")?;
            if presses == 0 {
                return Ok(());
            }
            let tabs = (0..presses.abs()).map(|_| TAB);
            self.press((presses < 0).then_some(SHIFT), tabs)?;
        }
        bail!("the focus does not arrive at the element")
    }

    /// Presses keys one after another, while a modifier is held.
    fn press(&self, modifier: Option<char>, keys: impl IntoIterator<Item = char>) -> Result<()> {
        let down = |key| json!({ "type": "keyDown", "value": key });
        let up = |key| json!({ "type": "keyUp", "value": key });
        let strokes = keys.into_iter().flat_map(|key| [down(key), up(key)]);
        let all = modifier
            .map(down)
            .into_iter()
            .chain(strokes)
            .chain(modifier.map(up));
        let source = json!({ "type": "key", "id": "keyboard", "actions": Vec::from_iter(all) });
        self.post("/actions", &json!({ "actions": [source] }))
            .map(drop)
    }

    /// Waits for the field with this label, and types `text` in place of its content.
    pub fn fill(&self, label: &str, text: &str) -> Result<()> {
        self.retry(&format!("the field {label:?} takes text"), || {
            let field = self.script_with(BY_LABEL, &json!([label]))?;
            if self.by_keyboard {
                self.tab_to(&field)?;
                self.press(Some(CONTROL), ['a'])?;
                return self.press(None, text.chars());
            }
            self.act(&field, "clear", &json!({}))?;
            self.act(&field, "value", &json!({ "text": text }))
        })
    }

    /// Waits for the list with this label, and chooses the option whose text starts with `option`.
    pub fn select(&self, label: &str, option: &str) -> Result<()> {
        self.retry(&format!("the list {label:?} has {option:?}"), || {
            let list = self.script_with(BY_LABEL, &json!([label]))?;
            let found = self.script_with(OPTION, &json!([list, option]))?;
            if self.by_keyboard {
                let index = self.script_with("return arguments[0].index", &json!([found]))?;
                let downs = (0..index.as_u64().context("no index")?).map(|_| DOWN);
                self.tab_to(&list)?;
                return self.press(None, [HOME].into_iter().chain(downs));
            }
            self.act(&found, "click", &json!({}))
        })
    }

    /// Waits for an element that matches a CSS selector and contains `text`, and returns all its
    /// text.
    ///
    /// # Errors
    /// If there is none in time. The error has the page's text.
    pub fn wait_for(&self, css: &str, text: &str) -> Result<String> {
        const FIND: &str = "return [...document.querySelectorAll(arguments[0])]
            .map(e => e.textContent).find(text => text.includes(arguments[1])) ?? null";
        let mut whole = String::new();
        self.retry(&format!("{css} has {text:?}"), || {
            let found = self.script_with(FIND, &json!([css, text]))?;
            whole = found.as_str().context("no such element")?.to_owned();
            Ok(())
        })?;
        Ok(whole)
    }

    /// Has downloads saved in this directory.
    pub fn download_to(&self, dir: &Path) -> Result<()> {
        let wanted = json!({ "behavior": "allow", "downloadPath": dir });
        self.devtools("Browser.setDownloadBehavior", &wanted)
            .map(drop)
    }

    /// Runs the body of a JavaScript function in the page, and returns its result. A promise is
    /// awaited. The page's CSP does not apply.
    pub fn script(&self, body: &str) -> Result<Value> {
        self.script_with(body, &json!([]))
    }

    /// Sets the size of the viewport, in CSS pixels.
    pub fn resize(&self, width: u32, height: u32) -> Result<()> {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &size)
            .map(drop)
    }

    /// Sets `prefers-color-scheme`.
    pub fn set_dark(&self, dark: bool) -> Result<()> {
        let value = if dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": value }] });
        self.devtools("Emulation.setEmulatedMedia", &media)
            .map(drop)
    }

    /// Sets the time zone, by its name in the IANA's database.
    pub fn set_time_zone(&self, name: &str) -> Result<()> {
        let zone = json!({ "timezoneId": name });
        self.devtools("Emulation.setTimezoneOverride", &zone)
            .map(drop)
    }

    /// Saves the whole page as a PNG file.
    pub fn screenshot(&self, path: &Path) -> Result<()> {
        let clip = self.script(
            "const {scrollWidth: width, scrollHeight: height} = document.documentElement;
             return {x: 0, y: 0, width, height, scale: 1}",
        )?;
        let wanted = json!({ "captureBeyondViewport": true, "clip": clip });
        let shot = self.devtools("Page.captureScreenshot", &wanted)?;
        let encoded = self.home.path().join("screenshot");
        fs::write(&encoded, shot["data"].as_str().context("no image")?)?;
        let decoded = output(&["base64", "-d", encoded.to_str().context("path")?], &[])?;
        ensure!(decoded.status.success(), "the image is not in base64");
        fs::write(path, decoded.stdout).with_context(|| path.display().to_string())
    }

    /// Returns the serious and critical findings of axe-core, a checker of accessibility.
    pub fn axe(&self) -> Result<Vec<String>> {
        let mut body = String::new();
        if self.script("return 'axe' in window")? != true {
            let path = run(&[concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/axe-core")])?;
            body = fs::read_to_string(path.trim())?;
        }
        let findings = self.script(&format!("{body}\n{AXE}"))?;
        Ok(serde_json::from_value(findings)?)
    }

    /// Returns the errors in the browser's console since the last call: violations of the CSP,
    /// errors of scripts, and requests that failed.
    pub fn errors(&self) -> Result<Vec<String>> {
        let log = self.post("/se/log", &json!({ "type": "browser" }))?;
        let entries = log.as_array().context("no log")?.iter();
        let messages = entries.filter_map(|entry| entry["message"].as_str());
        Ok(messages.map(str::to_owned).collect())
    }

    /// Repeats a step until it succeeds, since a page may replace its elements at any time.
    fn retry(&self, what: &str, mut step: impl FnMut() -> Result<()>) -> Result<()> {
        until(secs(30), what, || step().map(|()| true)).with_context(|| {
            let page = self.script("return `${location.href}\\n${document.body.innerText}`");
            let page = page.unwrap_or_default();
            format!("on the page {}", page.as_str().unwrap_or_default())
        })
    }

    fn act(&self, element: &Value, action: &str, body: &Value) -> Result<()> {
        let id = element[ELEMENT].as_str().context("no such element")?;
        self.post(&format!("/element/{id}/{action}"), body)
            .map(drop)
    }

    fn script_with(&self, body: &str, arguments: &Value) -> Result<Value> {
        let call = json!({ "script": body, "args": arguments });
        self.post("/execute/sync", &call)
    }

    /// Sends a command of the Chrome DevTools Protocol, for what WebDriver lacks.
    fn devtools(&self, command: &str, parameters: &Value) -> Result<Value> {
        let call = json!({ "cmd": command, "params": parameters });
        self.post("/goog/cdp/execute", &call)
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        let file = self.home.path().join("request");
        fs::write(&file, body.to_string())?;
        let data = format!("@{}", file.display());
        self.request(path, 150, &["--header", "Expect:", "--json", &data])
    }

    fn request(&self, path: &str, seconds: u32, options: &[&str]) -> Result<Value> {
        let url = format!("{}{path}", self.session);
        let seconds = (seconds * patience()).to_string();
        let mut command = inside(self.namespace.as_deref());
        command.extend(["curl", "-sS", "--noproxy", "*", "--max-time", &seconds]);
        command.extend(options);
        command.push(&url);
        let mut answer: Value = serde_json::from_str(&run(&command)?)?;
        let value = answer["value"].take();
        if let (Some(_), Some(message)) = (value["error"].as_str(), value["message"].as_str()) {
            bail!("WebDriver {path}: {message}");
        }
        Ok(value)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.request("", 10, &["--request", "DELETE"]);
        // `unshare` ignores SIGTERM.
        let _ = self.driver.kill9();
    }
}

/// The start of a command that runs in a network namespace, if one is named.
fn inside(namespace: Option<&str>) -> Vec<&str> {
    namespace.map_or_else(Vec::new, |name| vec!["ip", "netns", "exec", name])
}

/// Waits until chromedriver's log names the port that it has chosen.
fn port(log: &Path) -> Result<u16> {
    let mut port = 0;
    until(secs(60), "chromedriver listens", || {
        let text = fs::read_to_string(log)?;
        let rest = text.split_once("successfully on port ");
        let Some((number, _)) = rest.and_then(|(_, rest)| rest.split_once('.')) else {
            bail!("{text}");
        };
        port = number.parse()?;
        Ok(true)
    })?;
    Ok(port)
}
