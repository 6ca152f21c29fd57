# shellcheck shell=bash
# Has NetworkManager manage the laptop's link, and charon-nm do ESP in user space.
cat >/etc/strongswan.d/charon-nm.conf <<'END'
charon-nm {
    load = random nonce x509 revocation constraints pkcs1 pkcs8 pem openssl hmac kdf drbg kernel-libipsec kernel-netlink socket-default eap-identity eap-mschapv2
}
END
nmcli device set up0 managed yes
nmcli connection add type ethernet ifname up0 con-name wired ipv6.method disabled \
    ipv4.method manual ipv4.addresses 192.0.2.12/24 ipv4.gateway 192.0.2.1 ipv4.dns 192.0.2.1
nmcli connection up wired
