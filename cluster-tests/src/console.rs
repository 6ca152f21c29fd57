//! The web console beside a member, and clients that reach it with curl.

use crate::lab::Lab;
use crate::member::{CONSOLE_SOCKET, Member};
use crate::process::{Process, output};
use crate::{Result, patience, secs, until};
use anyhow::{Context, ensure};
use serde_json::Value;
use std::path::Path;

/// The console's default port.
pub const PORT: u16 = 8443;

/// The name of the cookie with a session's token.
const COOKIE: &str = "__Host-evergate-session";

/// A running `evergate console`.
#[derive(Debug)]
pub struct Console {
    /// Its process.
    pub process: Process,
    /// `https://ADDRESS:PORT`.
    pub url: String,
    /// A client without credentials, on the host behind the gateway.
    pub anybody: Client,
}

impl Console {
    /// Starts a console without capabilities, and waits until it serves. `member` runs on `host`
    /// with [`WITH_CONSOLE`](crate::member::WITH_CONSOLE), and has the inner IPv4 `address`.
    pub fn start(lab: &Lab, host: &str, member: &Member, address: &str) -> Result<Self> {
        let namespace = lab.namespace(host);
        let program = member.tools()?;
        let dir = lab.dir_of(&format!("{host}-console"))?;
        let socket = member.dir().join(CONSOLE_SOCKET).display().to_string();
        let state = dir.join("state").display().to_string();
        let listen = format!("{address}:{PORT}");
        let mut command = vec!["ip", "netns", "exec", &namespace];
        command.extend(["setpriv", "--bounding-set=-all", "--inh-caps=-all"]);
        command.extend([program.as_str(), "console", "--listen", &listen]);
        command.extend(["--socket", &socket, "--state", &state]);
        let process = Process::start(&command, &[], &dir.join("console.log"))?;
        let url = format!("https://{listen}");
        let anybody = Client::new(lab, &url);
        until(secs(60), "the console serves", || {
            anybody.page("/sign-in").map(|_| true)
        })?;
        Ok(Self {
            process,
            url,
            anybody,
        })
    }

    /// Starts the console of member number `n` of a cluster, from 0.
    pub fn of_cluster(lab: &Lab, members: &[Member], n: usize) -> Result<Self> {
        let host = crate::cluster::host(n);
        let address = format!("10.10.2.{}", 11 + n);
        Self::start(lab, &host, &members[n], &address)
    }

    /// Has a member make a one-time link with which a person signs in here.
    pub fn link(&self, member: &Member, name: &str, role: &str) -> Result<String> {
        let url = self.url.as_str();
        let line = [
            "console", "link", "--name", name, "--role", role, "--url", url,
        ];
        Ok(member.ctl(&line)?.trim().to_owned())
    }

    /// Signs a person in with the code of a new link.
    pub fn person(&self, member: &Member, name: &str, role: &str) -> Result<Client> {
        let link = self.link(member, name, role)?;
        let (_, code) = link.split_once("?code=").context("a link without code")?;
        self.sign_in(code)
    }

    /// Signs in with a code or an API token, and returns a client with the session's cookie.
    pub fn sign_in(&self, credential: &str) -> Result<Client> {
        let field = format!("credential={credential}");
        let answer = self
            .anybody
            .request("/sign-in", &["--data-urlencode", &field])?;
        let answer = answer.has_status(303)?;
        let set = answer.header("set-cookie").context("no cookie")?;
        let cookie = set.split(';').next().unwrap_or_default();
        ensure!(cookie.starts_with(COOKIE), "another cookie: {set}");
        Ok(self.anybody.with(&format!("Cookie: {cookie}")))
    }
}

/// An HTTPS client of one origin, which accepts any certificate and follows no redirect.
#[derive(Debug, Clone)]
pub struct Client {
    namespace: String,
    url: String,
    headers: Vec<String>,
    /// The file in which curl keeps cookies.
    jar: Option<String>,
}

impl Client {
    /// A client of this origin without credentials, on the host behind the gateway.
    #[must_use]
    pub fn new(lab: &Lab, url: &str) -> Self {
        Self {
            namespace: lab.namespace("host"),
            url: url.to_owned(),
            headers: Vec::new(),
            jar: None,
        }
    }

    /// The same client with a new file for cookies, which it keeps as a browser does. The file
    /// starts with the cookies that this client has now.
    pub fn with_own_cookies(&self, lab: &Lab) -> Result<Self> {
        let (_, jar) = tempfile::NamedTempFile::new_in(lab.dir())?.keep()?;
        if let Some(old) = &self.jar {
            std::fs::copy(old, &jar)?;
        }
        Ok(Self {
            jar: Some(jar.display().to_string()),
            ..self.clone()
        })
    }

    /// The same client with a further header in each request, given as `NAME: VALUE`.
    #[must_use]
    pub fn with(&self, header: &str) -> Self {
        let mut client = self.clone();
        client.headers.push(header.to_owned());
        client
    }

    /// The same client at another console.
    #[must_use]
    pub fn at(&self, console: &Console) -> Self {
        Self {
            url: console.url.clone(),
            ..self.clone()
        }
    }

    /// The URL of a path. A URL stays as it is.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        if path.starts_with("https://") {
            return path.to_owned();
        }
        format!("{}{path}", self.url)
    }

    /// The command line of curl, up to further options and the URLs.
    #[must_use]
    pub fn curl(&self) -> Vec<&str> {
        let mut command = vec!["ip", "netns", "exec", &self.namespace];
        command.extend(["curl", "-sS", "--globoff", "--insecure", "--noproxy", "*"]);
        for header in &self.headers {
            command.extend(["--header", header.as_str()]);
        }
        if let Some(jar) = self.jar.as_deref() {
            command.extend(["--cookie", jar, "--cookie-jar", jar]);
        }
        command
    }

    /// Sends a request with these options of curl.
    pub fn request(&self, path: &str, options: &[&str]) -> Result<Answer> {
        let url = self.url(path);
        let seconds = (30 * patience()).to_string();
        let mut command = self.curl();
        command.extend(options);
        command.extend(["--include", "--max-time", &seconds, &url]);
        let done = output(&command, &[])?;
        let error = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.success(), "{url}: {error}");
        let end = done.stdout.windows(4).position(|four| four == b"\r\n\r\n");
        let (head, rest) = done.stdout.split_at(end.context("no header")?);
        let head = String::from_utf8_lossy(head).into_owned();
        let status = head.split_whitespace().nth(1).context("no status")?;
        Ok(Answer {
            status: status.parse()?,
            body: rest[4..].to_vec(),
            head,
            url,
        })
    }

    /// Sends a GET request.
    pub fn get(&self, path: &str) -> Result<Answer> {
        self.request(path, &[])
    }

    /// Sends a form, which is URL-encoded already.
    pub fn post(&self, path: &str, form: &str) -> Result<Answer> {
        self.request(path, &["--data-raw", form])
    }

    /// Returns the text of a page, which must have the status 200.
    pub fn page(&self, path: &str) -> Result<String> {
        Ok(self.get(path)?.has_status(200)?.text())
    }

    /// Returns the session's token against CSRF, from a hidden field of a page.
    pub fn csrf(&self) -> Result<String> {
        let page = self.page("/")?;
        let field = page.split('<').find(|tag| tag.contains("name=\"csrf\""));
        let value = field.and_then(|tag| attribute(tag, "value"));
        value.context("the page has no field csrf")
    }

    /// Opens the stream of events `/live`, and waits until it is accepted. The process writes to a
    /// new file, and ends with the stream.
    pub fn live(&self, file: &Path) -> Result<Process> {
        let url = self.url("/live");
        let mut command = self.curl();
        command.extend(["--no-buffer", "--verbose", &url]);
        let process = Process::start(&command, &[], file)?;
        until(secs(30), "the stream of events is open", || {
            let text = std::fs::read_to_string(file)?;
            ensure!(text.contains("text/event-stream"), "{text}");
            Ok(true)
        })?;
        Ok(process)
    }
}

/// An HTTP response.
#[derive(Debug)]
pub struct Answer {
    /// The status code.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
    head: String,
    url: String,
}

impl Answer {
    /// Fails unless the response has this status.
    pub fn has_status(self, status: u16) -> Result<Self> {
        let url = &self.url;
        let found = self.status;
        ensure!(
            found == status,
            "{url}: {found} instead of {status}: {}",
            self.text()
        );
        Ok(self)
    }

    /// The value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        let found = headers.find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.trim())
    }

    /// The target of a redirect.
    pub fn location(&self) -> Result<&str> {
        let seen = || format!("{}: {}: {}", self.url, self.status, self.text());
        self.header("location").with_context(seen)
    }

    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_slice(&self.body).with_context(|| self.text())
    }
}

/// The value of an attribute in the text of an HTML tag. Only the ampersand is unescaped.
#[must_use]
pub fn attribute(tag: &str, name: &str) -> Option<String> {
    let (_, rest) = tag.split_once(&format!("{name}=\""))?;
    let (value, _) = rest.split_once('"')?;
    Some(value.replace("&#38;", "&").replace("&amp;", "&"))
}

/// The text of the element with this ID, without blanks.
pub fn text_of(page: &str, id: &str) -> Result<String> {
    let after = page.split_once(&format!("id=\"{id}\""));
    let text = after.and_then(|(_, rest)| rest.split(['>', '<']).nth(1));
    let text = text.with_context(|| format!("no #{id} in {page}"))?;
    Ok(text.split_whitespace().collect())
}
