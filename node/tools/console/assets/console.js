// Keeps pages current, and sends forms that have secrets or files. The server renders all HTML;
// this script only moves elements from a fetched page into the open one.
"use strict";

const TICK_MS = 5000;
// Events come in bursts. The second refresh shows what has settled after them.
const AFTER_EVENT_MS = [50, 1500];
// The doctor costs every member some work, so it is asked less often, and once for a burst.
const FINDINGS_MS = 60000;
const FINDINGS_AFTER_EVENT_MS = 1400;
const FETCH_TIMEOUT_MS = 15000;
const FOCUSABLE = "a[href], button, [tabindex]";
const LOCAL_TIME = new Intl.DateTimeFormat(undefined, {
  year: "numeric", month: "short", day: "numeric",
  hour: "2-digit", minute: "2-digit", second: "2-digit", timeZoneName: "short",
});

const one = (selector, root = document) => root.querySelector(selector);
const all = (selector, root = document) => [...root.querySelectorAll(selector)];

/** Fetches a page. A redirect means that the session has ended. */
async function fetchPage(url) {
  const signal = AbortSignal.timeout(FETCH_TIMEOUT_MS);
  const response = await fetch(url, { headers: { "X-Live": "1" }, signal });
  if (response.redirected) location.assign(response.url);
  if (!response.ok || response.redirected) throw new Error(`${url}: ${response.status}`);
  return parse(response);
}

async function parse(response) {
  return localise(new DOMParser().parseFromString(await response.text(), "text/html"));
}

/** Puts the times of a page into the reader's zone. */
function localise(page) {
  const text = (ms) => (Number.isNaN(new Date(+ms).getTime()) ? "never" : LOCAL_TIME.format(+ms));
  for (const time of all("[data-text-ms]", page)) time.textContent = text(time.dataset.textMs);
  for (const time of all("[data-title-ms]", page)) time.title = text(time.dataset.titleMs);
  return page;
}

/** Whether the person is typing or selecting in an element, so that it must not be replaced. */
function isInUse(element) {
  const selection = getSelection();
  return (
    element.matches(":active") ||
    one("input:focus, select:focus", element) ||
    all("input:not([type=hidden])", element).some((input) => input.value !== input.defaultValue) ||
    all("select", element).some((select) => select.selectedIndex > 0) ||
    (!selection.isCollapsed && selection.containsNode(element, true))
  );
}

/** Gives an element the contents of its fresh copy, and keeps the focus and the scrolling. */
function update(element, fresh) {
  if (!fresh || fresh.innerHTML === element.innerHTML || isInUse(element)) return;
  const target = (item) => item.getAttribute("href") ?? item.ariaLabel ?? item.textContent;
  const same = (item) => target(item) === focused;
  const focused = element.contains(document.activeElement) ? target(document.activeElement) : null;
  const position = all(FOCUSABLE, element).filter(same).indexOf(document.activeElement);
  const scrolled = all(".scroll", element).map((region) => region.scrollLeft);
  element.replaceChildren(...fresh.childNodes);
  all(".scroll", element).forEach((region, at) => (region.scrollLeft = scrolled[at] ?? 0));
  all(FOCUSABLE, element).filter(same)[position]?.focus({ preventScroll: true });
}

/** Runs a task, and once more afterwards if it was asked for meanwhile. */
function serially(task) {
  let running = false;
  let again = false;
  return async function run() {
    again = running;
    if (running) return;
    running = true;
    await task().catch(() => {});
    running = false;
    if (again) run();
  };
}

const refresh = serially(async () => {
  const main = one("main[data-refresh]");
  if (!main) return;
  const page = await fetchPage(location.href).catch(() => null);
  if (!main.isConnected) return;
  one("#offline").hidden = page !== null;
  for (const element of page ? all("[data-live]") : []) {
    update(element, page.getElementById(element.id));
  }
});

let findingsDue = 0;
const refreshFindings = serially(async () => {
  const element = one("[data-source]");
  if (!element || Date.now() < findingsDue) return;
  findingsDue = Date.now() + FINDINGS_MS;
  const page = await fetchPage(element.dataset.source);
  update(document.getElementById(element.id), page.getElementById(element.id));
});

let events = null;
let timers = [];

function onEvent() {
  findingsDue = Math.min(findingsDue, Date.now() + FINDINGS_AFTER_EVENT_MS);
  timers = AFTER_EVENT_MS.map((delay, at) => timers[at] ?? setTimeout(() => {
    timers[at] = undefined;
    refresh();
    refreshFindings();
  }, delay));
}

/** Listens for events while a page that refreshes itself is visible. */
function follow() {
  if (document.hidden || !one("main[data-refresh]")) {
    events?.close();
  } else if (!events || events.readyState === EventSource.CLOSED) {
    events = new EventSource("/live");
    let wasOpen = false;
    events.onopen = () => (wasOpen = true);
    events.onmessage = onEvent;
    events.onerror = () => {
      // The stream ends when the member dies or loses its majority. A refused one is no news.
      events.close();
      if (wasOpen) onEvent();
    };
  }
}

function tick() {
  follow();
  if (document.hidden) return;
  refresh();
  refreshFindings();
  if (one("main[data-retry]")) fetchPage(location.href).then(() => location.replace(location.href), () => {});
}

/** A file's contents in Base64. */
async function encode(file) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

/** Sends a form and shows the answer. Secrets and files stay in their fields, in the browser. */
async function send(form, button) {
  const body = new URLSearchParams();
  for (const [name, value] of new FormData(form, button)) {
    body.append(name, value instanceof File ? await encode(value) : value);
  }
  const response = await fetch(form.action, { method: "POST", body });
  const page = await parse(response);
  if (response.url.endsWith("/sign-in")) throw new Error("Sign in again in another tab, and then open this page again.");
  if (!response.ok && !one("form[data-fetch]", page)) throw new Error((one(".problem", page) ?? page.body).textContent);
  const kept = all("input[type=password], input[type=file]", form);
  const findings = one("[data-source]");
  document.title = page.title;
  document.body.replaceChildren(...page.body.childNodes);
  if (findings) one("[data-source]")?.replaceWith(findings);
  for (const old of kept) {
    const [fresh] = document.getElementsByName(old.name);
    if (fresh && old.type === "file") fresh.files = old.files;
    else if (fresh) fresh.value = old.value;
  }
  if (response.redirected && response.url !== location.href) history.replaceState(null, "", response.url);
  const next = one("[aria-invalid]") ?? one(".problem") ?? one("#review");
  if (next) next.focus();
  else if (button?.name !== "extend") scrollTo(0, 0);
  follow();
}

/** Says above a form why it was not carried out, and leaves its input as it is. */
function report(form, text) {
  one("#unsent")?.remove();
  const banner = document.createElement("p");
  Object.assign(banner, { id: "unsent", className: "banner bad problem", role: "alert", tabIndex: -1 });
  banner.textContent = text;
  (form.closest(".heading") ?? form).before(banner);
  banner.focus();
}

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!form.matches("[data-fetch]")) return;
  event.preventDefault();
  if (form.ariaBusy) return;
  form.ariaBusy = "true";
  await send(form, event.submitter).catch((error) => {
    report(form, error instanceof TypeError ? "The console does not answer." : error.message);
  });
  form.ariaBusy = null;
});

document.addEventListener("click", async (event) => {
  const button = event.target;
  if (button.matches("[data-back]") && history.length > 1) {
    event.preventDefault();
    history.back();
  } else if (button.matches("[data-copy]")) {
    await navigator.clipboard.writeText(document.getElementById(button.dataset.copy).textContent);
    button.textContent = "Copied";
  }
});

localise(document);
for (const path of all("[data-path]")) path.prepend(location.origin);
document.addEventListener("visibilitychange", tick);
setInterval(tick, TICK_MS);
follow();
refreshFindings();
