"""A client that authenticates with ML-DSA, where OpenSSL makes and checks every signature.

Usage: ml_dsa.py NAME BITS

It signs with NAME.key, presents NAME.chain, and announces (RFC 9593) that it accepts only
ML-DSA-BITS, under the root in root.pem. It pings through the tunnel, or says why it was refused.
"""

import ssl
import struct
import subprocess
import sys
from pathlib import Path

from cryptography import x509

import wire
from catalogue import Device
from client import Client, Refused

OPENSSL = Path(__file__).parent / "../scripts/forky-openssl"
NAME, BITS = sys.argv[1:]
END = "-----END CERTIFICATE-----"
# The AlgorithmIdentifier (draft-ietf-ipsecme-ikev2-pqc-auth appendix B).
ALGORITHM = bytes.fromhex("300b06096086480165030403" + {"44": "11", "65": "12", "87": "13"}[BITS])
AUTH_HEAD = b"\x0e\0\0\0" + bytes([len(ALGORITHM)]) + ALGORITHM
ANNOUNCEMENT = bytes([3 + len(ALGORITHM), 14, 0]) + ALGORITHM


def openssl(line):
    return subprocess.run([OPENSSL, *line.split()], check=True, stdout=subprocess.PIPE).stdout


def certificates(file):
    pems = Path(file).read_text().split(END)[:-1]
    return [ssl.PEM_cert_to_DER_cert(pem.lstrip() + END) for pem in pems]


class Signer(Client):
    def _payloads(self, names, known):
        known["AUTH_METHODS"] = wire.notify("AUTH_METHODS", ANNOUNCEMENT)
        issuers = [(wire.CERT, b"\4" + der) for der in certificates(f"{NAME}.chain")[1:]]
        return super()._payloads(names, known) + (issuers if "CERT" in known else [])

    def _signature(self, identity):
        response = self.first_messages[1]
        said = wire.notifies(wire.unchain(response[16], response[28:]))
        assert ANNOUNCEMENT in said["AUTH_METHODS"], f"the gateway accepts {said['AUTH_METHODS']}"
        Path("octets").write_bytes(self._octets(False, identity))
        return AUTH_HEAD + openssl(f"pkeyutl -sign -rawin -in octets -inkey {NAME}.key")

    def _check_signature(self, response, gateway):
        sent = [ssl.DER_cert_to_PEM_cert(body[1:]) for body in wire.bodies(response, wire.CERT)]
        Path("sent.pem").write_text("".join(sent))
        openssl("verify -trusted root.pem -untrusted sent.pem -verify_hostname gw.test sent.pem")
        [auth] = wire.bodies(response, wire.AUTH)
        assert auth.startswith(AUTH_HEAD), f"the gateway's AUTH begins with {auth[:20].hex()}"
        Path("octets").write_bytes(self._octets(True, gateway))
        Path("signature").write_bytes(auth[len(AUTH_HEAD) :])
        openssl("pkeyutl -verify -rawin -in octets -certin -inkey sent.pem -sigfile signature")


def main():
    device = Device(
        ike=["aes256gcm16-prfsha384-x25519-ke1_mlkem768"],
        esp=["aes256gcm16-noesn"],
        init="SA KE No NAT_SOURCE NAT_DESTINATION FRAGMENTATION HASH_ALGORITHMS INTERMEDIATE",
        auth="IDi CERT AUTH AUTH_METHODS CP SA TSi TSr",
        attributes=(1,),
        fragment_size=576,
        hashes=struct.pack("!4H", 2, 3, 4, 5),
        # It is not asked for: the announcement alone decides among the gateway's certificates.
        authority=x509.load_der_x509_certificate(certificates("old.pem")[0]),
        identity=wire.identity(f"{NAME}.test"),
        key=f"{NAME}.key",
        certificate=x509.load_der_x509_certificate(certificates(f"{NAME}.chain")[0]),
    )
    client = Signer(device, None)
    try:
        client.connect()
    except Refused as refusal:
        print(f"refused with {refusal}")
        return
    client.ping("10.10.2.10")
    print("connected")


main()
