# shellcheck shell=bash
# Sourced on a host with LemonLDAP::NG, whose demonstration accounts it uses.
issuer=https://id.example.com:4443
cli() { /usr/share/lemonldap-ng/bin/lemonldap-ng-cli -yes 1 "$@" >/dev/null; }

# Registers the client, with the algorithm that the provider's forms propose.
set_up() {
    echo 127.0.0.1 id.example.com >>/etc/hosts
    openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out tls.pem -subj /CN=id \
        -addext subjectAltName=DNS:id.example.com -addext basicConstraints=CA:FALSE 2>/dev/null
    cli set portal "$issuer/" issuerDBOpenIDConnectActivation 1 requireToken 0 \
        oidcServicePrivateKeySig "$(cat key.pem)" oidcServiceKeyIdSig one \
        oidcServicePublicKeySig "$(openssl pkey -in key.pem -pubout)"
    local client=oidcRPMetaDataOptions/vpn
    cli addKey $client oidcRPMetaDataOptionsClientID evergate \
        $client oidcRPMetaDataOptionsClientSecret a-secret \
        $client oidcRPMetaDataOptionsRedirectUris https://portal.example.org/oidc/callback \
        $client oidcRPMetaDataOptionsBypassConsent 1 \
        $client oidcRPMetaDataOptionsIDTokenSignAlg HS512 \
        oidcRPMetaDataExportedVars/vpn email mail oidcRPMetaDataExportedVars/vpn groups groups
    systemd-run --unit provider plackup --listen 127.0.0.1:4443 --enable-ssl \
        --ssl-key-file /root/key.pem --ssl-cert-file /root/tls.pem \
        -MLemonldap::NG::Portal -e 'Lemonldap::NG::Portal->run({})'
}

# Sets an option of the client.
option() {
    cli addKey oidcRPMetaDataOptions/vpn "oidcRPMetaDataOptions$1" "$2"
    cli update-cache
    systemctl restart provider
}

# Runs `ctl oidc test`, with curl as the browser of the account dwho.
test_sign_in() {
    local browser=(curl -sS --cacert tls.pem -b cookies -c cookies -o /dev/null) line
    rm -f cookies pasted
    "${browser[@]}" --retry 60 --retry-delay 1 --retry-connrefused \
        -d 'user=dwho&password=dwho' "$issuer/"
    mkfifo pasted
    set -o pipefail
    evergate ctl oidc test company 0<>pasted 2>&1 | while read -r line; do
        echo "$line"
        [[ $line != "$issuer"* ]] || "${browser[@]}" -w '%{redirect_url}\n' "$line" >pasted
    done
}
