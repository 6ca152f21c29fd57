"""An IKEv2 initiator that sends what a `Device` says, and checks what that device would."""

import hashlib
import ipaddress
import os
import struct
from types import SimpleNamespace

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

import crypto
import mlkem
import mschap
import wire
from channel import PATIENCE, Channel

# sha256WithRSAEncryption, as AUTH method 14 names it (RFC 7427 appendix A.1.2).
RSA_SHA256 = bytes.fromhex("0f300d06092a864886f70d01010b0500")
IDENTITY, NAK, MSCHAPV2 = 1, 3, 26


class Refused(Exception):
    """One end has refused the other."""


def _without_error(payloads):
    for name in wire.notifies(payloads):
        if wire.NOTIFIES.get(name, name) < 16384:
            raise Refused(name)
    return payloads


class Client:
    """One connection of a device. `midway` is called between EAP's challenge and response."""

    def __init__(self, device, midway):
        self.device, self.midway = device, midway
        self.channel = Channel(device.gateway, device.fragment_size, self._answer, device.waits)
        self.nonce, self.intermediate = os.urandom(32), (b"", b"")
        self.child = SimpleNamespace(spi_in=b"\xc0" + os.urandom(3), sequence=0)
        self.refusals = self.naks = 0

    def connect(self):
        self._init()
        if self.suite.get(wire.ADDKE1) == "ke1_mlkem768":
            self._intermediate()
        response = self._authenticate()
        [answer], [given] = wire.bodies(response, wire.SA), wire.bodies(response, wire.CP)
        child, self.attributes = self.child, wire.attributes(given)
        child.spi_out, child.suite = wire.chosen(answer, self.device.esp)
        child.protection = cipher = crypto.Protection(child.suite)
        keys = self.prf.keys(self.sk_d, self.nonces, [cipher.key_size, cipher.mac_size] * 2)
        child.keys_out, child.keys_in = keys[:2], keys[2:]
        return response

    def ping(self, host, seconds=PATIENCE):
        host = ipaddress.ip_address(host)
        own = self.attributes[1 if host.version == 4 else 8][:16]
        self.channel.ping(self.child, ipaddress.ip_address(own), host, seconds)

    def refuse_rekeys(self, count):
        """Waits until the gateway has asked for so many."""
        for _ in range(4 * PATIENCE):
            list(self.channel.receive())
            if self.refusals >= count:
                return
        raise TimeoutError(f"the gateway has asked for only {self.refusals} rekeys")

    def _answer(self, exchange, request):
        assert not wire.bodies(request, wire.DELETE), "the gateway deletes an SA"
        if exchange != wire.CREATE_CHILD_SA:
            return []
        # What Windows says behind a NAT.
        self.refusals += 1
        return [wire.notify("MS_STATUS", struct.pack("!I", 13863))]

    def _nat_hash(self, address, port):
        if self.device.feigns_nat and address == self.channel.address:
            return os.urandom(20)
        return hashlib.sha1(self.channel.spis + address.packed + struct.pack("!H", port)).digest()

    def _payloads(self, names, known):
        """Any name that is not known is that of an empty notify."""
        return [known.get(name) or wire.notify(name) for name in names.split()]

    def _init(self):
        device, channel = self.device, self.channel
        own = channel.address, channel.udp.getsockname()[1]
        offered = {wire.TRANSFORMS[word][:2]: word for word in "-".join(device.ike).split("-")}
        number = next(number for kind, number in offered if kind == wire.GROUP)
        public, agree = crypto.key_exchange(offered[wire.GROUP, number])
        known = {
            "SA": (wire.SA, wire.proposals(device.ike, 1)),
            "No": (wire.NONCE, self.nonce),
            "NAT_SOURCE": wire.notify("NAT_SOURCE", self._nat_hash(*own)),
            "HASH_ALGORITHMS": wire.notify("HASH_ALGORITHMS", device.hashes),
        }
        vendors, cookie, seen = [(wire.VENDOR, vendor) for vendor in device.vendors], [], []
        for _ in range(8):
            known["KE"] = wire.KE, struct.pack("!HH", number, 0) + public
            there = self._nat_hash(channel.gateway, 500)
            known["NAT_DESTINATION"] = wire.notify("NAT_DESTINATION", there)
            request = cookie + self._payloads(device.init, known) + vendors
            channel.next_id = 0
            # A response to an earlier attempt may arrive twice.
            response = channel.exchange(wire.IKE_SA_INIT, request, lambda got: got not in seen)
            seen.append(response)
            said = wire.notifies(response)
            if "COOKIE" in said:
                cookie = [wire.notify("COOKIE", said["COOKIE"])]
            elif "INVALID_KE_PAYLOAD" in said:
                number = int.from_bytes(said["INVALID_KE_PAYLOAD"], "big")
                public, agree = crypto.key_exchange(offered[wire.GROUP, number])
                if device.starts_over:
                    channel.spis, cookie = os.urandom(8) + bytes(8), []
            else:
                break
        [answer] = wire.bodies(_without_error(response), wire.SA)
        [exchanged], [self.nonce_r] = (wire.bodies(response, k) for k in (wire.KE, wire.NONCE))
        channel.spis = channel.spis[:8] + channel.spi_r
        self.first_messages = channel.sent, channel.received
        _, self.suite = wire.chosen(answer, device.ike)
        self.prf, self.nonces = crypto.Prf(self.suite[wire.PRF]), self.nonce + self.nonce_r
        self._derive(self.prf(self.nonces, agree(exchanged[4:])))
        if "NAT_SOURCE" in device.init:
            channel.port = 4500
        if "NAT_SOURCE" not in device.init or said["NAT_DESTINATION"] == self._nat_hash(*own):
            channel.use_plain_esp()

    def _derive(self, seed):
        cipher, size, channel = crypto.Protection(self.suite), self.prf.size, self.channel
        sizes = [size] + [cipher.mac_size] * 2 + [cipher.key_size] * 2 + [size] * 2
        keys = self.prf.keys(seed, self.nonces + channel.spis, sizes)
        self.sk_d, ai, ar, ei, er, *self.sk_p = keys
        channel.protection, channel.keys_out, channel.keys_in = cipher, (ei, ai), (er, ar)

    def _intermediate(self):
        """One additional key exchange (RFC 9370 section 2.2.2)."""
        channel, (public, agree) = self.channel, mlkem.key_exchange()
        request = [(wire.KE, struct.pack("!HH", 36, 0) + public)]
        response = _without_error(channel.exchange(wire.IKE_INTERMEDIATE, request))
        self.intermediate = tuple(map(self.prf, self.sk_p, (channel.sent, channel.received)))
        self._derive(
            self.prf(self.sk_d, agree(wire.bodies(response, wire.KE)[0][4:]) + self.nonces)
        )

    def _octets(self, of_gateway, identity):
        """What AUTH covers (RFC 7296 section 2.15, RFC 9242 section 3.3.2)."""
        octets = self.first_messages[of_gateway] + (self.nonce_r, self.nonce)[of_gateway]
        octets += self.prf(self.sk_p[of_gateway], identity)
        more = b"".join(self.intermediate)
        return octets + (more and more + struct.pack("!I", 2))

    def _by_key(self, key, of_gateway, identity):
        padded = self.prf(key, b"Key Pad for IKEv2")
        return b"\2\0\0\0" + self.prf(padded, self._octets(of_gateway, identity))

    def _signature(self, identity):
        sign, octets = self.device.key.sign, self._octets(False, identity)
        if "HASH_ALGORITHMS" in self.device.init:
            return b"\x0e\0\0\0" + RSA_SHA256 + sign(octets, PKCS1v15(), hashes.SHA256())
        return b"\1\0\0\0" + sign(octets, PKCS1v15(), hashes.SHA1())

    def _authenticate(self):
        """IKE_AUTH, with EAP unless the device has a key. Returns the last response."""
        device, channel = self.device, self.channel
        own = device.identity or wire.identity(str(channel.address))
        key_info = device.authority.public_key().public_bytes(
            Encoding.DER, PublicFormat.SubjectPublicKeyInfo
        )
        others = os.urandom(20 * (device.authorities - 1))
        known = {
            "IDi": (wire.IDI, own),
            "IDr": (wire.IDR, wire.identity(device.server)),
            "CERTREQ": (wire.CERTREQ, b"\4" + others + hashlib.sha1(key_info).digest()),
            "CP": (wire.CP, wire.configuration_request(device.attributes)),
            "SA": (wire.SA, wire.proposals(device.esp, 3, self.child.spi_in)),
            "TSi": (wire.TSI, wire.any_traffic()),
            "TSr": (wire.TSR, wire.any_traffic()),
        }
        if device.key:
            known["CERT"] = wire.CERT, b"\4" + device.certificate.public_bytes(Encoding.DER)
            known["AUTH"] = wire.AUTH, self._signature(own)
        elif device.psk:
            known["AUTH"] = wire.AUTH, self._by_key(device.psk, False, own)
        names = [name for name in device.auth.split() if name in known or name in wire.NOTIFIES]
        request = self._payloads(" ".join(names), known)
        response = _without_error(channel.exchange(wire.IKE_AUTH, request))
        [gateway] = wire.bodies(response, wire.IDR)
        assert "IDr" not in names or gateway == known["IDr"][1], f"the gateway is {gateway}"
        key = device.psk
        if not key:
            self._check_signature(response, gateway)
        if device.objection:
            status = wire.notify("MS_STATUS", struct.pack("!I", device.objection))
            channel.exchange(wire.INFORMATIONAL, [status])
            raise Refused(device.objection)
        if "AUTH" not in known:
            key = self._eap(response)
            request = [(wire.AUTH, self._by_key(key, False, own))]
            response = _without_error(channel.exchange(wire.IKE_AUTH, request))
        if key:
            assert wire.bodies(response, wire.AUTH) == [self._by_key(key, True, gateway)]
        return response

    def _check_signature(self, response, gateway):
        device, sent = self.device, wire.bodies(response, wire.CERT)
        assert sent, "the gateway sends no certificate"
        own = x509.load_der_x509_certificate(sent[0][1:])
        signed = own.signature, own.tbs_certificate_bytes, PKCS1v15(), own.signature_hash_algorithm
        device.authority.public_key().verify(*signed)
        extension = own.extensions.get_extension_for_class
        assert x509.ExtendedKeyUsageOID.SERVER_AUTH in extension(x509.ExtendedKeyUsage).value
        # Windows, which sends no IDr, looks for an address too among the DNS names.
        is_address = "IDr" in device.auth and wire.identity(device.server)[0] != 2
        names = extension(x509.SubjectAlternativeName).value
        names = names.get_values_for_type(x509.IPAddress if is_address else x509.DNSName)
        assert device.server.lower() in map(str, names), f"the certificate is for {names}"
        [auth] = wire.bodies(response, wire.AUTH)
        # Without RFC 7427, a client has no way to learn of any hash but SHA-1.
        if "HASH_ALGORITHMS" in device.init:
            head, digest = b"\x0e\0\0\0" + RSA_SHA256, hashes.SHA256()
        else:
            head, digest = b"\1\0\0\0", hashes.SHA1()
        assert auth.startswith(head), f"the gateway's AUTH begins with {auth[:20].hex()}"
        own.public_key().verify(auth[len(head) :], self._octets(True, gateway), PKCS1v15(), digest)

    def _eap(self, response):
        """EAP-MSCHAPv2, with a NAK for every other method. Returns the MSK."""
        user, is_proven, msk = self.device.user, False, None
        for _ in range(8):
            [packet] = wire.bodies(response, wire.EAP)
            if packet[0] == 3:
                assert is_proven, "EAP succeeds before the gateway has proved itself"
                return msk
            if packet[0] != 1:
                raise Refused("EAP-Failure")
            if packet[4] == IDENTITY:
                data = bytes([IDENTITY]) + (b"" if self.device.is_anonymous else user.encode())
            elif packet[4] != MSCHAPV2:
                data, self.naks = bytes([NAK, MSCHAPV2]), self.naks + 1
            elif packet[5] == 1:
                self.midway()
                value, proof, msk = mschap.respond(packet[10:26], user, self.device.password)
                body = bytes([len(value)]) + value + user.encode()
                data = struct.pack("!3BH", MSCHAPV2, 2, packet[6], 4 + len(body)) + body
            else:
                is_proven = packet[5] == 3 and packet[9:].startswith(proof)
                data = bytes([MSCHAPV2, packet[5]])
            request = [(wire.EAP, struct.pack("!BBH", 2, packet[1], 4 + len(data)) + data)]
            response = _without_error(self.channel.exchange(wire.IKE_AUTH, request))
        raise AssertionError("EAP does not end")
