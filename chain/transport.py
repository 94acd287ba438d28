"""Transport certificates and addresses, by which peers authenticate and reach a node.

TLS libraries and their versions disagree about which certificates are well-formed, but all nodes
must always agree. So each key has exactly one valid certificate: a fixed template (X.509 v3, RFC
5280; Ed25519, RFC 8410) that is compared byte for byte. It names the key, not the member, and never
expires; peers stop trusting it after the member announces another one.

The ledger stores the whole certificate, because Python's `ssl` module verifies peers against
certificates, and the signature cannot be computed from the public key.
"""

import re
from typing import Final

from chain.codec import pack
from chain.errors import InvalidMessage
from chain.keys import ED25519, Domain, SigningKey, check_public_key, payload, verify, without_suite

_KEY_BYTES: Final = 32
_SIGNATURE_BYTES: Final = 64
_PORT_MAX: Final = 65_535
_PORT: Final = re.compile(r"[1-9][0-9]{0,4}\Z")
_LABEL: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?\Z")
_OCTET: Final = re.compile(r"(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])\Z")
_GROUP: Final = re.compile(r"[0-9A-Fa-f]{1,4}\Z")
_HOST_CHARACTERS_MAX: Final = 253


def transport_certificate(key: SigningKey) -> bytes:
    """Returns the DER certificate for the transport key `key`."""
    signed = _signed_part(without_suite(key.public))
    return _certificate(signed, without_suite(key.sign_raw(signed)))


def transport_key(certificate: bytes) -> bytes:
    """Returns the public key in a certificate created by `transport_certificate`."""
    return ED25519 + certificate[_KEY_AT : _KEY_AT + _KEY_BYTES]


def check_transport_certificate(certificate: bytes, field: str) -> None:
    """Raises `InvalidMessage` unless `certificate` is a self-signed TLS certificate in the exact
    format that `transport_certificate` produces."""
    public_key = transport_key(certificate)
    signature = certificate[-_SIGNATURE_BYTES:]
    signed = _signed_part(without_suite(public_key))
    if certificate != _certificate(signed, signature):
        raise InvalidMessage("certificate.malformed", field, "not a Medlock node certificate")
    check_public_key(public_key, field)
    if not verify(public_key, ED25519 + signature, signed):
        raise InvalidMessage(
            "certificate.not_self_signed", field, "the certificate is not signed with its own key"
        )


def sign_transport_owner(key: SigningKey, genesis_hash: bytes, member: str) -> bytes:
    """Returns the signature that proves that the transport key `key` belongs to `member`."""
    return key.sign(genesis_hash, Domain.TRANSPORT_OWNER, pack((member,)))


def is_transport_owner(
    certificate: bytes, signature: bytes, genesis_hash: bytes, member: str
) -> bool:
    """Returns whether `signature` was made with the TLS certificate's key and names `member` as
    that key's owner, in the network `genesis_hash`."""
    message = payload(genesis_hash, Domain.TRANSPORT_OWNER, pack((member,)))
    return verify(transport_key(certificate), signature, message)


def check_address(address: str, field: str) -> None:
    """Raises `InvalidMessage` unless `address` is HOST:PORT. The host is a DNS name, an IPv4
    address, or an IPv6 address in brackets."""
    host, _, port = address.rpartition(":")
    if _PORT.match(port) is None or int(port) > _PORT_MAX or not _is_host(host):
        raise InvalidMessage("address.malformed", field, "expected HOST:PORT")


def _is_host(host: str) -> bool:
    if host.startswith("[") and host.endswith("]"):
        return _is_ipv6(host[1:-1])
    labels = host.split(".")
    if labels[-1].isdecimal():  # top-level domains are never numeric, so this must be IPv4
        return len(labels) == 4 and all(map(_OCTET.match, labels))
    return len(host) <= _HOST_CHARACTERS_MAX and all(map(_LABEL.match, labels))


def _is_ipv6(text: str) -> bool:
    """Returns whether `text` is an IPv6 address (RFC 4291, 2.2) without an embedded IPv4 part."""
    left, gap, right = text.partition("::")
    groups = [group for side in (left, right) if side for group in side.split(":")]
    complete = len(groups) < 8 if gap else len(groups) == 8
    return complete and all(map(_GROUP.match, groups))


def _der(tag: int, *parts: bytes) -> bytes:
    """Encodes one element of a TLS certificate in DER, the binary format of ITU-T X.690."""
    content = b"".join(parts)
    size = len(content)
    if size < 0x80:
        return bytes([tag, size]) + content
    length = size.to_bytes((size.bit_length() + 7) // 8, "big")
    return bytes([tag, 0x80 | len(length)]) + length + content


_INTEGER, _BIT_STRING, _OCTET_STRING, _OBJECT, _UTF8, _BOOLEAN = 0x02, 0x03, 0x04, 0x06, 0x0C, 0x01
_UTC_TIME, _TIME, _SEQUENCE, _SET = 0x17, 0x18, 0x30, 0x31
_VERSION_3: Final = _der(0xA0, _der(_INTEGER, b"\x02"))
_SERIAL: Final = _der(_INTEGER, b"\x01")
_ED25519: Final = _der(_SEQUENCE, _der(_OBJECT, b"\x2b\x65\x70"))
_COMMON_NAME: Final = _der(_OBJECT, b"\x55\x04\x03")
_ALWAYS: Final = _der(_SEQUENCE, _der(_UTC_TIME, b"700101000000Z"), _der(_TIME, b"99991231235959Z"))
_BASIC_CONSTRAINTS: Final = _der(
    _SEQUENCE,
    _der(_OBJECT, b"\x55\x1d\x13"),
    _der(_BOOLEAN, b"\xff"),
    # An empty value means "not a CA", so the key cannot issue other certificates.
    _der(_OCTET_STRING, _der(_SEQUENCE)),
)
_EXTENSIONS: Final = _der(0xA3, _der(_SEQUENCE, _BASIC_CONSTRAINTS))


def _signed_part(public_key: bytes) -> bytes:
    # OpenSSL looks up trusted certificates by name, so the key serves as a unique name.
    common_name = _der(_SEQUENCE, _COMMON_NAME, _der(_UTF8, public_key.hex().encode()))
    name = _der(_SEQUENCE, _der(_SET, common_name))
    subject_key = _der(_SEQUENCE, _ED25519, _der(_BIT_STRING, b"\0", public_key))
    return _der(
        _SEQUENCE, _VERSION_3, _SERIAL, _ED25519, name, _ALWAYS, name, subject_key, _EXTENSIONS
    )


def _certificate(signed: bytes, signature: bytes) -> bytes:
    return _der(_SEQUENCE, signed, _ED25519, _der(_BIT_STRING, b"\0", signature))


_KEY_AT: Final = _certificate(_signed_part(b"k" * _KEY_BYTES), bytes(_SIGNATURE_BYTES)).index(
    b"k" * _KEY_BYTES
)
"""The offset of the public key in every transport certificate. It is found by searching for a dummy
key, `kkk…`, which cannot match the certificate's name because that is in hex."""
