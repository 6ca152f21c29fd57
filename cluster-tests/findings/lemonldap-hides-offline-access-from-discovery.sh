#!/bin/bash
# A relying party of LemonLDAP::NG is allowed offline access. Does the discovery document then list
# the scope `offline_access` and the grant type `refresh_token`?
#
# Guess: both, as for any provider that issues such tokens.
#
# Seen with Debian's 2.16.1: neither is listed, yet the scope alone decides whether a refresh token
# is issued.
#
#   listed: 0; refresh tokens without the scope: 0, with it: 1
#
# A client that asks only for listed scopes thus gets no refresh token, unless the relying party
# also has the option for refresh tokens of a session.
#
# Needs Debian 12 and root. Fails if the behaviour changes.
PACKAGES=(liblemonldap-ng-portal-perl=2.16.1+ds-deb12u11 iproute2 curl jq
    lib{gd-securityimage,image-magick,io-string,email-sender,mime-tools,string-random}-perl)
set -euo pipefail

# The packages are unpacked into a temporary folder, which private namespaces lay over /usr.
if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{debs/partial,root}
    apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
        -o Dir::Cache::archives="$WORK/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/debs/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    WORK=$WORK timeout -s KILL 90 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$WORK"
mount -t overlay -o "lowerdir=$WORK/root/usr:/usr" packages /usr
ip link set lo up

# The packaged configuration, with all its directories in the temporary folder.
state=$WORK/root/var/lib/lemonldap-ng
sed "s#/var/#$WORK/root/var/#" root/etc/lemonldap-ng/lemonldap-ng.ini >ini
sed "s#/var/#$WORK/root/var/#" "$state/conf/lmConf-1.json" | jq '. + {
    cfgNum: 2, portal: "http://id.example.com/", requireToken: 0,
    issuerDBOpenIDConnectActivation: 1,
    oidcRPMetaDataOptions: {vpn: ({ClientID: "vpn", ClientSecret: "secret", BypassConsent: 1,
        RedirectUris: "https://vpn.example/", AllowOffline: 1, IDTokenSignAlg: "HS512"
    } | with_entries(.key |= "oidcRPMetaDataOptions" + .))}}' >"$state/conf/lmConf-2.json"
LLNG_DEFAULTCONFFILE=$WORK/ini plackup --listen 127.0.0.1:80 -MLemonldap::NG::Portal \
    -e 'Lemonldap::NG::Portal->run({})' >log 2>&1 &

get() {
    curl -s --noproxy '*' --resolve id.example.com:80:127.0.0.1 -b jar \
        "http://id.example.com/$1" "${@:2}"
}
until get "" -c jar -d 'user=dwho&password=dwho' >/dev/null; do sleep 0.2; done
refresh_tokens() {
    local client='client_id=vpn&redirect_uri=https://vpn.example/' code
    code=$(get "oauth2/authorize?response_type=code&$client&scope=$1" -o /dev/null \
        -w '%{redirect_url}' | grep -o 'code=[^&]*')
    # The token endpoint refuses a request with the cookie of a session.
    get oauth2/token -j \
        -d "grant_type=authorization_code&$client&client_secret=secret&$code" |
        jq 'select(.access_token) | [.refresh_token | values] | length'
}
listed=$(get .well-known/openid-configuration | jq '.scopes_supported + .grant_types_supported |
    map(select(. == "offline_access" or . == "refresh_token")) | length')
seen="listed: $listed; refresh tokens without the scope: $(refresh_tokens openid)"
seen+=", with it: $(refresh_tokens openid+offline_access)"
echo "$seen"
[ "$seen" = "listed: 0; refresh tokens without the scope: 0, with it: 1" ] || { tail log; exit 1; }
