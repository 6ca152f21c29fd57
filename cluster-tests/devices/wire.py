"""The wire format of IKEv2 (RFC 7296 section 3), as far as a client needs it."""

import ipaddress
import struct

SA, KE, IDI, IDR, CERT, CERTREQ, AUTH, NONCE, NOTIFY, DELETE, VENDOR, TSI, TSR, SK, CP, EAP = range(
    33, 49
)
SKF = 53
IKE_SA_INIT, IKE_AUTH, CREATE_CHILD_SA, INFORMATIONAL, IKE_INTERMEDIATE = 34, 35, 36, 37, 43
IKE_SESSION_RESUME = 38
ENCR, PRF, INTEG, GROUP, ESN, ADDKE1 = range(1, 7)

NOTIFIES = {
    "NO_PROPOSAL_CHOSEN": 14,
    "INVALID_KE_PAYLOAD": 17,
    "TEMPORARY_FAILURE": 43,
    "MS_STATUS": 12345,
    "INITIAL_CONTACT": 16384,
    "NAT_SOURCE": 16388,
    "NAT_DESTINATION": 16389,
    "COOKIE": 16390,
    "REKEY_SA": 16393,
    "NO_TFC_PADDING": 16394,
    "NON_FIRST_FRAGMENTS": 16395,
    "MOBIKE": 16396,
    "NO_ADDITIONAL_ADDRESSES": 16399,
    "UPDATE_SA_ADDRESSES": 16400,
    "COOKIE2": 16401,
    "MULTIPLE_AUTH": 16404,
    "REDIRECT": 16406,
    "TICKET_LT_OPAQUE": 16409,
    "TICKET_REQUEST": 16410,
    "TICKET_OPAQUE": 16413,
    "EAP_ONLY": 16417,
    "MESSAGE_ID_SYNC": 16420,
    "NEW_MESSAGE_IDS": 16422,
    "FRAGMENTATION": 16430,
    "HASH_ALGORITHMS": 16431,
    "INTERMEDIATE": 16438,
    "AUTH_METHODS": 16443,
}


def _transforms():
    """Type, number and key length of transforms, by strongSwan's keywords."""
    plain = {
        ENCR: {"des": 2, "3des": 3, "null": 11, "chacha20poly1305": 28},
        PRF: {"prfsha1": 2, "prfaesxcbc": 4, "prfsha256": 5, "prfsha384": 6, "prfsha512": 7}
        | {"prfaescmac": 8},
        INTEG: {"sha1": 2, "aesxcbc": 5, "aescmac": 8, "sha256": 12, "sha384": 13, "sha512": 14},
        GROUP: {"modp1024": 2, "modp1536": 5, "modp2048": 14, "modp3072": 15, "modp4096": 16}
        | {"modp6144": 17, "modp8192": 18, "ecp256": 19, "ecp384": 20, "ecp521": 21}
        | {"ecp256bp": 28, "ecp384bp": 29, "ecp512bp": 30, "x25519": 31, "x448": 32},
        ESN: {"noesn": 0},
        ADDKE1: {"ke1_none": 0, "ke1_mlkem768": 36},
    }
    table = {name: (kind, n, None) for kind, named in plain.items() for name, n in named.items()}
    for mode, number in {"": 12, "ctr": 13, "gcm8": 18, "gcm12": 19, "gcm16": 20}.items():
        table |= {f"aes{bits}{mode}": (ENCR, number, bits) for bits in (128, 192, 256)}
    return table


TRANSFORMS = _transforms()


def chain(payloads, last=0):
    """Encodes (type, body) pairs. The last one is followed by a payload of type `last`."""
    following = [kind for kind, _ in payloads[1:]] + [last]
    return b"".join(
        struct.pack("!BBH", after, 0, 4 + len(body)) + body
        for after, (_, body) in zip(following, payloads)
    )


def unchain(kind, data):
    """Decodes payloads, of which the first has this type."""
    payloads = []
    while kind:
        after, _, length = struct.unpack_from("!BBH", data)
        assert 4 <= length <= len(data), "a payload has an impossible length"
        payloads.append((kind, data[4:length]))
        kind, data = after, data[length:]
    assert not data, "bytes follow the last payload"
    return payloads


def bodies(payloads, wanted):
    return [body for kind, body in payloads if kind == wanted]


def notify(name, data=b""):
    return NOTIFY, struct.pack("!HH", 0, NOTIFIES[name]) + data


def notifies(payloads):
    """The data of the notifies, by name or else by number."""
    names = {number: name for name, number in NOTIFIES.items()}
    found = {}
    for body in bodies(payloads, NOTIFY):
        number = int.from_bytes(body[2:4], "big")
        found[names.get(number, number)] = body[4 + body[1] :]
    return found


def proposals(texts, protocol, spi=b"", first=1):
    """The body of an SA payload."""
    encoded = []
    for number, text in enumerate(texts, first):
        transforms = []
        for kind, transform, bits in map(TRANSFORMS.get, text.split("-")):
            attribute = struct.pack("!HH", 0x800E, bits) if bits else b""
            transforms.append((3, struct.pack("!BBH", kind, 0, transform) + attribute))
        head = bytes([number, protocol, len(spi), len(transforms)])
        encoded.append((2, head + spi + chain(transforms)))
    return chain(encoded)


def chosen(body, offered):
    """The SPI of a response, and its keywords by transform type. They must have been offered."""
    [(_, proposal)] = unchain(2, body)
    keywords = {TRANSFORMS[word]: word for word in offered[proposal[0] - 1].split("-")}
    spi, suite = proposal[4 : 4 + proposal[2]], {}
    for _, transform in unchain(3, proposal[4 + len(spi) :]):
        kind, _, number = struct.unpack_from("!BBH", transform)
        suite[kind] = keywords[kind, number, int.from_bytes(transform[6:8], "big") or None]
    return spi, suite


def offered(body):
    """The number, the SPI and the known keywords of each proposal of a request."""
    keywords = {transform: word for word, transform in TRANSFORMS.items()}
    for _, proposal in unchain(2, body):
        spi, words = proposal[4 : 4 + proposal[2]], set()
        for _, transform in unchain(3, proposal[4 + len(spi) :]):
            kind, _, number = struct.unpack_from("!BBH", transform)
            words.add(keywords.get((kind, number, int.from_bytes(transform[6:8], "big") or None)))
        yield proposal[0], spi, words


def protocols(body):
    """The IP protocol of each selector of a TS payload."""
    rest = body[4:]
    while rest:
        yield rest[1]
        rest = rest[int.from_bytes(rest[2:4], "big") :]


def identity(text):
    """The body of an ID payload for an address, an e-mail address or a name."""
    try:
        address = ipaddress.ip_address(text)
        return bytes([1 if address.version == 4 else 5, 0, 0, 0]) + address.packed
    except ValueError:
        return bytes([3 if "@" in text else 2, 0, 0, 0]) + text.encode()


def any_traffic():
    """The body of a TS payload for everything, in both families."""
    ranges = (
        struct.pack("!BBHHH", kind, 0, 8 + 2 * size, 0, 65535) + bytes(size) + b"\xff" * size
        for kind, size in ((7, 4), (8, 16))
    )
    return bytes([2, 0, 0, 0]) + b"".join(ranges)


def configuration_request(attributes):
    return bytes([1, 0, 0, 0]) + b"".join(struct.pack("!HH", kind, 0) for kind in attributes)


def attributes(body):
    """The first value of each attribute of a configuration payload."""
    found, rest = {}, body[4:]
    while rest:
        kind, length = struct.unpack_from("!HH", rest)
        found.setdefault(kind, rest[4 : 4 + length])
        rest = rest[4 + length :]
    return found
