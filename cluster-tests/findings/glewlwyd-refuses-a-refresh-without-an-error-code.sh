#!/bin/bash
# A client uses a refresh token that is not valid. Does Glewlwyd answer with the error
# `invalid_grant`, and a wrong client secret with `invalid_client` (RFC 6749 §5.2)?
#
# Seen with Glewlwyd 2.7.5: both get the status 400 with an empty body.
#
#   unknown token: 400 ''; wrong secret: 400 ''
#
# A client therefore cannot tell an ended grant from a fault in its own configuration. That is why
# Evergate ends no sign-in on this answer, and only logs it.
#
# Needs Debian 12 and root. Fails if the behaviour changes.
PACKAGES=(glewlwyd=2.7.5-3+deb12u1 iproute2=6.1.0-3 curl sqlite3)
set -euo pipefail

# The packages are unpacked into a temporary folder, which private namespaces lay over /usr.
if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{debs/partial,root}
    apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
        -o Dir::Cache::archives="$WORK/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/debs/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    WORK=$WORK timeout -s KILL 40 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$WORK"
mount -t overlay -o "lowerdir=$WORK/root/usr:/usr" packages /usr
ip link set lo up

zcat /usr/share/doc/glewlwyd/database/init.sqlite3.sql.gz | sqlite3 db
cat >conf <<EOF
port=4593; external_url="http://127.0.0.1:4593"; login_url="login.html"; api_prefix="api"
log_mode="console"; log_level="ERROR"; hash_algorithm="SHA512"
admin_scope="g_admin"; profile_scope="g_profile"; database={type="sqlite3"; path="db"}
user_module_path="/usr/lib/glewlwyd/user"; user_middleware_module_path="/usr/lib/glewlwyd"
client_module_path="/usr/lib/glewlwyd/client"; plugin_module_path="/usr/lib/glewlwyd/plugin"
user_auth_scheme_module_path="/usr/lib/glewlwyd/scheme"
EOF
glewlwyd -c conf >log 2>&1 &

API=http://127.0.0.1:4593/api
post() { curl -sf --noproxy '*' -b jar -c jar --json "$2" "$API/$1" >/dev/null; }
until post auth/ '{"username": "admin", "password": "password"}'; do sleep 0.2; done
post mod/plugin/ '{"module": "oidc", "name": "oidc", "display_name": "oidc", "parameters": {
    "iss": "http://127.0.0.1:4593", "jwt-type": "sha", "jwt-key-size": "256",
    "key": "0123456789abcdef0123456789abcdef", "access-token-duration": 60,
    "refresh-token-duration": 600, "code-duration": 60, "auth-type-code-enabled": true,
    "auth-type-refresh-enabled": true, "auth-type-id-token-enabled": true}}'
post client/ '{"client_id": "vpn", "password": "secret", "confidential": true, "scope": [],
    "authorization_type": ["code", "refresh_token"],
    "token_endpoint_auth_method": ["client_secret_basic"]}'

# The status and the body of a refresh with the client secret $1.
refresh() {
    status=$(curl -s --noproxy '*' -o body -w '%{http_code}' -u "vpn:$1" "$API/oidc/token" \
        -d grant_type=refresh_token -d "refresh_token=$(printf '%0128d' 0)")
    echo "$status '$(cat body)'"
}
seen="unknown token: $(refresh secret); wrong secret: $(refresh wrong)"
echo "$seen"
[ "$seen" = "unknown token: 400 ''; wrong secret: 400 ''" ]
