#!/bin/bash
# Pebble 2.4.0: what happens if a client answers a challenge again while the first validation is
# still waiting? A client that has taken an order over cannot know whether that has begun.
#
# Seen: the challenge is still "pending" during its validation, not "processing". The second answer
# starts a second validation. If that succeeds, the order is finalised and becomes "valid". When the
# first validation fails afterwards, the order turns from "valid" to "invalid", which the state
# diagram of RFC 8555 §7.1.6 does not have. If it fails earlier, a "ready" order is not finalised:
#
#   challenge during the first validation: pending
#   order after the second validation and finalising: valid
#   order after the first validation has failed: invalid
#   finalising a ready order after the first validation has failed: orderNotReady
#
# Evergate then orders again, and the drill of a takeover during an order allows for that.
#
# Needs Debian 12, python3 and root. Fails if the behaviour changes.
PACKAGES=(pebble=2.4.0+ds1-2+b4 python3-acme=2.1.0-1)
set -euo pipefail

# The packages are unpacked into a temporary folder, which private namespaces lay over /usr.
if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{debs/partial,root}
    apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
        -o Dir::Cache::archives="$WORK/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/debs/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    WORK=$WORK timeout 120 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$WORK"
mount -t overlay -o "lowerdir=$WORK/root/usr:/usr" packages /usr
ip link set lo up

openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -keyout tls.key -out tls.pem 2>/dev/null
openssl req -newkey rsa:2048 -nodes -subj / -addext subjectAltName=IP:127.0.0.1 \
    -keyout key.pem -out csr.pem 2>/dev/null
echo '{"pebble": {"listenAddress": "127.0.0.1:443", "certificate": "tls.pem",
    "privateKey": "tls.key", "httpPort": 80}}' >pebble.json
PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config pebble.json >pebble.log 2>&1 &

seen=$(/usr/bin/python3 -W ignore - <<'END'
import datetime, http.server, socket, threading, time
import josepy
from acme import challenges, client, messages
from cryptography.hazmat.primitives.asymmetric import rsa

def until(condition):
    for _ in range(100):
        if condition():
            return
        time.sleep(0.1)

held, release = [], threading.Event()

class Responder(http.server.BaseHTTPRequestHandler):
    """Holds the three requests of the first validation, and later refuses them."""
    def do_GET(self):
        is_first = len(held) < 3
        if is_first:
            held.append(self)
            release.wait()
        self.send_response(404 if is_first else 200)
        self.end_headers()
        self.wfile.write(text.encode())
    def log_message(self, *_):
        pass

server = http.server.ThreadingHTTPServer(("127.0.0.1", 80), Responder)
threading.Thread(target=server.serve_forever, daemon=True).start()
until(lambda: socket.socket().connect_ex(("127.0.0.1", 443)) == 0)
key = josepy.JWKRSA(key=rsa.generate_private_key(65537, 2048))
net = client.ClientNetwork(key, verify_ssl=False)
net.session.trust_env = False
acme = client.ClientV2(client.ClientV2.get_directory("https://127.0.0.1/dir", net), net)
acme.new_account(messages.NewRegistration.from_data(terms_of_service_agreed=True))
status = lambda url: acme._post_as_get(url).json()["status"]
soon = lambda: datetime.datetime.now() + datetime.timedelta(seconds=10)

def validate_twice():
    """Returns a ready order whose first validation waits, and the challenge's status meanwhile."""
    global text
    held.clear()
    release.clear()
    order = acme.new_order(open("csr.pem", "rb").read())
    offered = order.authorizations[0].body.challenges
    challenge = next(c for c in offered if isinstance(c.chall, challenges.HTTP01))
    response, text = challenge.response_and_validation(key)
    acme.answer_challenge(challenge, response)
    until(lambda: len(held) == 3)
    meanwhile = status(challenge.uri)
    acme.answer_challenge(challenge, response)
    until(lambda: status(order.uri) == "ready")
    assert status(order.uri) == "ready"
    return order, meanwhile

order, meanwhile = validate_twice()
print("challenge during the first validation:", meanwhile)
acme.finalize_order(order, soon())
print("order after the second validation and finalising:", status(order.uri))
release.set()
until(lambda: status(order.uri) != "valid")
print("order after the first validation has failed:", status(order.uri))

order, _ = validate_twice()
release.set()
until(lambda: status(order.uri) != "ready")
try:
    acme.finalize_order(order, soon())
except messages.Error as error:
    print("finalising a ready order after the first validation has failed:", error.code)
END
)
echo "$seen"
[ "$seen" = "challenge during the first validation: pending
order after the second validation and finalising: valid
order after the first validation has failed: invalid
finalising a ready order after the first validation has failed: orderNotReady" ]
