"""What the clients of Windows, Apple, Android and strongSwan send.

Proposals and payloads follow the vendors' documentation and source code, and logs that others have
published. None was recorded from a device here.
"""

import hashlib
import struct
from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Device:
    """A client with its settings. Payloads are named in the order in which they are sent."""

    ike: list
    esp: list
    init: str
    auth: str
    attributes: tuple
    fragment_size: int = 1280
    vendors: tuple = ()
    hashes: bytes = struct.pack("!3H", 2, 3, 4)
    # The seconds that it waits after each transmission, if there is evidence of them.
    waits: tuple = None
    # Whether its EAP identity is empty.
    is_anonymous: bool = False
    # Whether it sends a wrong hash of its address, so that ESP is in UDP.
    feigns_nat: bool = False
    # Whether it takes a new SPI after INVALID_KE_PAYLOAD, and so needs another cookie.
    starts_over: bool = False
    # The number of authorities in its CERTREQ.
    authorities: int = 1
    # The gateway's address, and its name or address as the user has typed it.
    gateway: str = "192.0.2.2"
    server: str = "vpn.example"
    authority: object = None
    # The Win32 error with which it rejects the gateway's certificate.
    objection: int = None
    # The body of its ID payload; by default its address.
    identity: bytes = None
    user: str = None
    password: str = None
    psk: bytes = None
    key: object = None
    certificate: object = None


def _windows_ike(ciphers, group):
    """One proposal for each combination."""
    return [
        f"{cipher}{'' if 'gcm' in cipher else '-' + digest}-prf{digest}-{group}"
        for cipher in ciphers.split()
        for digest in ("sha1", "sha256", "sha384")
    ]


WINDOWS = Device(
    ike=_windows_ike("3des aes128 aes192 aes256 aes128gcm16 aes256gcm16", "modp1024"),
    esp=[f"{cipher}-sha1-noesn" for cipher in ("aes256", "aes128", "3des", "des", "null")],
    init="SA KE No FRAGMENTATION NAT_SOURCE NAT_DESTINATION",
    auth="IDi CERT CERTREQ AUTH MOBIKE CP SA TSi TSr",
    attributes=(1, 3, 4, 23456, 8, 10, 23457),
    fragment_size=580 + 32,
    vendors=(
        hashlib.md5(b"MS NT5 ISAKMPOAKLEY").digest() + struct.pack("!I", 9),
        hashlib.md5(b"MS-Negotiation Discovery Capable").digest(),
        hashlib.md5(b"Vid-Initial-Contact").digest(),
        bytes.fromhex("01528bbbc00696121849ab9a1c5b2a5100000002"),
    ),
    authorities=53,
)
# With NegotiateDH2048_AES256 = 2.
WINDOWS_REGISTRY = replace(WINDOWS, ike=_windows_ike("aes256", "modp2048"))
WINDOWS_CMDLET = replace(
    WINDOWS, ike=["aes256-sha256-prfsha256-modp2048"], esp=["aes256gcm16-noesn"]
)

IOS = Device(
    ike=[f"aes256-sha256-prfsha256-{group}" for group in ("modp2048", "ecp256", "modp1536")]
    + [f"{cipher}-sha1-prfsha1-modp1024" for cipher in ("aes128", "3des")],
    esp=["aes256-sha256-noesn"] * 3 + ["aes128-sha1-noesn", "3des-sha1-noesn"],
    init="SA KE No REDIRECT NAT_SOURCE NAT_DESTINATION FRAGMENTATION",
    auth="IDi CERT INITIAL_CONTACT IDr AUTH CP NO_TFC_PADDING NON_FIRST_FRAGMENTS "
    "SA TSi TSr MOBIKE",
    attributes=(1, 2, 6, 3, 8, 12, 10, 25),
)
MACOS = replace(IOS, ike=IOS.ike[:1], esp=IOS.esp[:1])
# Version 26, with a profile that allows no fallback.
IOS_MLKEM = replace(
    IOS,
    ike=["aes256gcm16-prfsha256-ecp256-ke1_mlkem768"],
    esp=["aes256gcm16-noesn"],
    init=IOS.init + " HASH_ALGORITHMS INTERMEDIATE",
)


def _aes(modes, sizes=(256, 192, 128)):
    return "-".join(f"aes{bits}{mode}" for bits in sizes for mode in modes)


_PLAIN = _aes(("ctr", "")) + "-sha512-sha384-sha256-aesxcbc-aescmac"
_AEAD = "chacha20poly1305-" + _aes(("gcm16", "gcm12", "gcm8"))
_REST = (
    "modp4096-x25519-modp3072-modp2048-prfsha512-prfsha384-prfsha256-prfaesxcbc-prfaescmac-prfsha1"
)
# As seen of the library of Android 15. session.py has the rest of its behaviour.
ANDROID = Device(
    ike=[f"{_PLAIN}-{_REST}", f"{_AEAD}-{_REST}"],
    esp=[f"{_PLAIN}-noesn", f"{_AEAD}-noesn"],
    init="SA KE No NAT_SOURCE NAT_DESTINATION FRAGMENTATION HASH_ALGORITHMS",
    auth="IDi IDr MOBIKE CERT AUTH SA TSi TSr CP",
    attributes=(1, 8, 3, 10, 7),
    hashes=struct.pack("!4H", 1, 2, 3, 4),
    waits=(0.5, 1, 2, 4, 8),
    is_anonymous=True,
    feigns_nat=True,
    starts_over=True,
)
ANDROID_IPV6 = replace(
    ANDROID,
    init="SA KE No FRAGMENTATION HASH_ALGORITHMS",
    gateway="2001:db8::2",
    server="2001:db8::2",
)

_RISING = (128, 192, 256)
_GROUPS = (
    "ecp384-ecp521-ecp256bp-ecp384bp-ecp512bp-x448-modp3072-modp4096-modp6144-modp8192-modp2048"
)
_PRFS = "prfsha256-prfsha384-prfsha512-prfaesxcbc-prfaescmac-prfsha1"
_CBC = _aes(("",), _RISING) + "-sha256-sha384-sha512-sha1-aesxcbc"
_GCM = _aes(("gcm16",), _RISING)


def _strongswan_ike(first_groups):
    rest = f"{_PRFS}-{first_groups}-{_GROUPS}"
    return [f"{_CBC}-{rest}", f"{_GCM}-chacha20poly1305-{_aes(('gcm12', 'gcm8'), _RISING)}-{rest}"]


# The defaults of strongSwan 5.9, which its plugin for NetworkManager uses.
CHARON_NM = Device(
    ike=_strongswan_ike("x25519-ecp256"),
    esp=[f"{_GCM}-noesn", f"{_CBC}-noesn"],
    init="SA KE No NAT_SOURCE NAT_DESTINATION FRAGMENTATION HASH_ALGORITHMS REDIRECT",
    auth="IDi CERT INITIAL_CONTACT CERTREQ AUTH CP SA TSi TSr MOBIKE NO_ADDITIONAL_ADDRESSES "
    "MULTIPLE_AUTH EAP_ONLY MESSAGE_ID_SYNC",
    attributes=(1, 8, 3, 4, 10),
    hashes=struct.pack("!4H", 2, 3, 4, 5),
)
STRONGSWAN_APP = replace(
    CHARON_NM,
    ike=_strongswan_ike("ecp256-x25519"),
    esp=["aes256gcm16-aes128gcm16-chacha20poly1305-noesn", f"{_CBC}-noesn"],
    attributes=(1, 8, 3, 10),
    fragment_size=1400,
)
