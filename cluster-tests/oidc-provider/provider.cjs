// The OpenID provider of the drills: the library oidc-provider with one client, a login page, and
// commands at POST /control/NAME. Its only argument is a JSON file with its settings.

const crypto = require('node:crypto');
const fs = require('node:fs');
const https = require('node:https');
const { json, text } = require('node:stream/consumers');
const { Provider } = require('oidc-provider');

const settings = JSON.parse(fs.readFileSync(process.argv[2]));
const newKey = () => crypto.generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey;
const key = newKey();

// Accounts by subject, each with `email`, `groups` and perhaps `disabled`.
const accounts = new Map();
// The `sid` of each subject's latest sign-in.
const sessions = new Map();
const counts = { refreshed: 0, dropped: 0 };
let isDown = false;
let isUserinfoRefused = false;

const provider = new Provider(settings.issuer, {
  clients: [{
    client_id: settings.client_id,
    client_secret: settings.client_secret,
    redirect_uris: settings.origins.map((origin) => `${origin}/oidc/callback`),
    grant_types: ['authorization_code', 'refresh_token'],
    backchannel_logout_uri: `${settings.origins[0]}/oidc/logout`,
    backchannel_logout_session_required: true,
  }],
  jwks: { keys: [{ ...key.export({ format: 'jwk' }), kid: 'drill' }] },
  cookies: { keys: [crypto.randomUUID()] },
  // As OpenID Connect Core 1.0 §5.4 has it, these claims are in UserInfo and not in the ID token.
  claims: { email: ['email', 'email_verified'], profile: ['groups'] },
  features: { devInteractions: { enabled: false }, backchannelLogout: { enabled: true } },
  pkce: { required: () => true },
  rotateRefreshToken: true,
  // The library's own dispatcher refuses the addresses of the lab.
  fetch: (url, options) => fetch(url, { ...options, dispatcher: undefined }),
  findAccount(_, sub) {
    const account = accounts.get(sub);
    if (!account || account.disabled) return undefined;
    return { accountId: sub, claims: () => ({ sub, email_verified: true, ...account }) };
  },
});
provider.on('authorization_code.saved', (code) => sessions.set(code.accountId, code.sid));
provider.on('refresh_token.consumed', () => { counts.refreshed += 1; });
for (const event of ['authorization.error', 'grant.error', 'server_error']) {
  provider.on(event, (_, error) => console.log(event, error.message, error.error_detail));
}

const LOGIN = `<!doctype html><html lang="en"><title>Company</title><link rel="icon" href="data:,">
<form method="post"><label>Account <input name="account"></label><button>Continue</button></form>`;

// One form both authenticates and consents.
async function login(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  if (request.method === 'GET') {
    response.writeHead(200, { 'content-type': 'text/html' }).end(LOGIN);
    return;
  }
  const accountId = new URLSearchParams(await text(request)).get('account');
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

// A logout token that is valid but for these changes.
function logoutToken(sub, { signer = key, alg = 'RS256', ...changes }) {
  const now = Math.floor(Date.now() / 1000);
  const claims = {
    iss: settings.issuer,
    aud: settings.client_id,
    sub,
    sid: sessions.get(sub),
    iat: now,
    exp: now + 120,
    jti: crypto.randomUUID(),
    events: { 'http://schemas.openid.net/event/backchannel-logout': {} },
    ...changes,
  };
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString('base64url');
  const signed = [{ alg, kid: 'drill', typ: 'logout+jwt' }, claims].map(encode).join('.');
  const signature = alg === 'none' ? '' : crypto.sign('sha256', Buffer.from(signed), signer);
  return `${signed}.${signature.toString('base64url')}`;
}

const commands = {
  account: ({ sub, ...changes }) => { accounts.set(sub, { ...accounts.get(sub), ...changes }); },
  down: (wanted) => { isDown = wanted; },
  refuseUserinfo: (wanted) => { isUserinfoRefused = wanted; },
  counts: () => counts,
  // The refresh token stays valid, so that only the logout token can end the sign-in.
  async logout(sub) {
    const client = await provider.Client.find(settings.client_id);
    await client.backchannelLogout(sub, sessions.get(sub));
  },
  forgeries: (sub) => ({
    'another key': logoutToken(sub, { signer: newKey() }),
    'no signature': logoutToken(sub, { alg: 'none' }),
    'another audience': logoutToken(sub, { aud: 'another' }),
    'another issuer': logoutToken(sub, { iss: 'https://other.example' }),
    'an expiry in the past': logoutToken(sub, { iat: 1e9, exp: 1e9 + 120 }),
    'no event': logoutToken(sub, { events: undefined }),
    'a nonce': logoutToken(sub, { nonce: 'of an ID token' }),
  }),
};

const library = provider.callback();

// If a drill has shifted this clock into the past, its clients would drop the cookies at once.
function withoutExpiry(response) {
  const setHeader = response.setHeader.bind(response);
  const lasting = (cookie) => cookie.replace(/; expires=(?![^;]*1970)[^;]*/i, '');
  response.setHeader = (name, value) => (
    setHeader(name, /^set-cookie$/i.test(name) ? [value].flat().map(lasting) : value));
}

async function serve(request, response) {
  withoutExpiry(response);
  const [, first, second] = request.url.split('/');
  if (first === 'control') {
    response.end(JSON.stringify(await commands[second](await json(request)) ?? null));
  } else if (isDown) {
    counts.dropped += 1;
    request.socket.destroy();
  } else if (isUserinfoRefused && first === 'me') {
    response.writeHead(401).end();
  } else {
    await (first === 'interaction' ? login : library)(request, response);
  }
}

const tls = { cert: fs.readFileSync(settings.certificate), key: fs.readFileSync(settings.key) };
const { hostname, port } = new URL(settings.issuer);
https.createServer(tls, (request, response) => {
  serve(request, response).catch((error) => response.writeHead(500).end(error.stack));
}).listen(port || 443, hostname);
