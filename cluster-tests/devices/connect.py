"""Connects scripted devices to the gateway of the drill, all at once.

Usage: connect.py DIRECTORY DEVICE...

DIRECTORY has the authority in pki/, the profiles in profiles/, and the password of all users in
the file "password". Each device pings the protected host in both families, and a line says what it
has negotiated or why it was refused. While the file "hold" exists, devices wait in the middle of
EAP, and say so with a file "waits-DEVICE".
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import pkcs12

import catalogue
import profiles
import wire
from channel import PATIENCE
from client import Client, Refused

DIRECTORY = Path(sys.argv[1])
PASSWORD = (DIRECTORY / "password").read_text().rstrip("\n")
HOSTS = "10.10.2.10", "fd00:10:2::10"


def by_certificate(device, has_subject_as_id=False):
    file = (DIRECTORY / "pki/users/dave@example.org.p12").read_bytes()
    key, certificate, _ = pkcs12.load_key_and_certificates(file, PASSWORD.encode())
    subject = b"\x09\0\0\0" + certificate.subject.public_bytes()
    identity = subject if has_subject_as_id else wire.identity("dave@example.org")
    return replace(device, key=key, certificate=certificate, identity=identity)


def by_key(device):
    identity = wire.identity("phone.psk.example")
    return replace(device, psk=PASSWORD.encode(), identity=identity, server=device.server.upper())


def profile(name):
    return DIRECTORY / "profiles" / name


DEVICES = {
    "windows": lambda: catalogue.WINDOWS,
    "windows-registry": lambda: replace(catalogue.WINDOWS_REGISTRY, user="OFFICE\\carol"),
    "windows-cmdlet": lambda: catalogue.WINDOWS_CMDLET,
    "windows-machine": lambda: by_certificate(catalogue.WINDOWS_REGISTRY, has_subject_as_id=True),
    "windows-distrusts": lambda: replace(catalogue.WINDOWS_REGISTRY, objection=13801),
    "windows-rekeys": lambda: replace(catalogue.WINDOWS_REGISTRY, user="erin"),
    "ios": lambda: catalogue.IOS,
    "macos": lambda: replace(catalogue.MACOS, server="192.0.2.2"),
    "ios-mlkem": lambda: catalogue.IOS_MLKEM,
    "android": lambda: catalogue.ANDROID,
    "android-rsa": lambda: by_certificate(catalogue.ANDROID),
    "android-psk": lambda: by_key(catalogue.ANDROID),
    "android-ipv6": lambda: catalogue.ANDROID_IPV6,
    "android-ipv6-rsa": lambda: by_certificate(catalogue.ANDROID_IPV6),
    "android-ipv6-psk": lambda: by_key(catalogue.ANDROID_IPV6),
    "strongswan-app": lambda: catalogue.STRONGSWAN_APP,
    "charon-nm": lambda: catalogue.CHARON_NM,
    "profile-apple": lambda: profiles.apple(profile("carol.mobileconfig")),
    "profile-apple-certificate": lambda: profiles.apple(profile("dave@example.org.mobileconfig")),
    "profile-android": lambda: profiles.android(profile("carol.sswan")),
    "profile-windows": lambda: profiles.windows(profile("carol.ps1")),
    "profile-networkmanager": lambda: profiles.network_manager(
        profile("carol.sh"), (DIRECTORY / "title").read_text()
    ),
}


def completed(name):
    """The device, with what its user would type."""
    device = DEVICES[name]()
    authority = x509.load_pem_x509_certificate((DIRECTORY / "pki/ca.pem").read_bytes())
    # INITIAL_CONTACT ends the other tunnels of an identity, and all devices have one address.
    own = None if device.vendors else wire.identity(f"{name}.example")
    return replace(
        device,
        authority=device.authority or authority,
        identity=device.identity or own,
        user=device.user or "carol",
        password=device.password or PASSWORD,
    )


def wait(name):
    (DIRECTORY / f"waits-{name}").touch()
    for _ in range(40 * PATIENCE):
        if not (DIRECTORY / "hold").exists():
            return
        time.sleep(0.1)
    raise TimeoutError("the drill does not go on")


def play(name):
    client = Client(completed(name), lambda: wait(name))
    try:
        client.connect()
    except Refused as refusal:
        return f"{name}: refused with {refusal}"
    if name == "windows-rekeys":
        client.refuse_rekeys(2)  # the second comes after the lifetime
    for host in HOSTS:
        client.ping(host)
    assert 3 in client.attributes, "there is no DNS server"
    ike, esp = ("-".join(suite.values()) for suite in (client.suite, client.child.suite))
    return f"{name}: {ike} {esp}" + " after a NAK" * client.naks


def main():
    names = sys.argv[2:]
    with ThreadPoolExecutor(len(names)) as pool:
        for name, outcome in zip(names, [pool.submit(play, name) for name in names]):
            try:
                print(outcome.result(), flush=True)
            except Exception as error:
                raise RuntimeError(f"{name} failed") from error


main()
