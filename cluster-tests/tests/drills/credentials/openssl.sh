# Shell functions that make certificates, keys and CRLs with OpenSSL, in the current directory.
set -euo pipefail
umask 077

CA=$'basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign,cRLSign'
mask=utf8only # the string types of names

# key NAME [OPTION...]: an ECDSA key, unless the options or an earlier call say otherwise.
key() {
    local name=$1
    shift
    [ $# -gt 0 ] || set -- -algorithm EC -pkeyopt ec_paramgen_curve:P-256
    [ -e "$name.key" ] || openssl genpkey -quiet "$@" -out "$name.key"
}

# issue NAME ISSUER SUBJECT EXTENSIONS [OPTION...]: NAME.pem, and NAME.chain with its issuers.
issue() {
    local name=$1 issuer=$2 subject=$3 extensions=$4 signer=(-CA "$2.pem" -CAkey "$2.key")
    shift 4
    [ "$issuer" != "$name" ] || signer=(-signkey "$name.key")
    [ -z "$extensions" ] || { echo "$extensions" >"$name.ext" && signer+=(-extfile "$name.ext"); }
    key "$name"
    printf '[req]\ndistinguished_name=dn\nstring_mask=%s\n[dn]\n' "$mask" >request.cnf
    openssl req -new -utf8 -multivalue-rdn -config request.cnf -key "$name.key" -subj "$subject" |
        openssl x509 -req "${signer[@]}" -days 365 "$@" -out "$name.pem" 2>/dev/null
    cp "$name.pem" "$name.chain"
    [ "$issuer" = "$name" ] || cat "$issuer.chain" >>"$name.chain"
}

# authority NAME ISSUER [EXTENSIONS [OPTION...]]
authority() { issue "$1" "$2" "/O=Example/CN=$1" "$CA"$'\n'"${3:-}" "${@:4}"; }

# host NAME ISSUER [EXTENSIONS [OPTION...]]: a certificate for NAME.test.
host() { issue "$1" "$2" "/O=Example/CN=$1" "subjectAltName=DNS:$1.test"$'\n'"${3:-}" "${@:4}"; }

# revoke ISSUER NAME
revoke() {
    local serial
    serial=$(openssl x509 -in "$2.pem" -noout -serial)
    printf 'R\t400101000000Z\t250101000000Z\t%s\tunknown\t/CN=%s\n' "${serial#*=}" "$2" >>"$1.index"
}

# list ISSUER [EXTENSIONS]: ISSUER.crl in DER; without extensions it is of version 1.
list() {
    touch "$1.index"
    printf '[ca]\ndefault_ca=it\n[it]\ndatabase=%s\ndefault_md=sha256\n' "$1.index" >list.cnf
    [ -z "${2:-}" ] || printf 'crl_extensions=more\n[more]\n%s\n' "$2" >>list.cnf
    openssl ca -gencrl -config list.cnf -cert "$1.pem" -keyfile "$1.key" -crldays 30 2>/dev/null |
        sed '1d;$d' | base64 -d >"$1.crl"
}
