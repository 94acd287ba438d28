"""Validation of node certificates and addresses, which must not depend on a TLS library."""

import ssl

import pytest
from cryptography import x509
from hypothesis import given
from hypothesis import strategies as st

from chain.errors import InvalidMessage
from chain.keys import SigningKey, without_suite
from chain.transport import check_address, check_transport_certificate, transport_certificate

CERTIFICATE = transport_certificate(SigningKey(b"k" * 32))


@given(st.binary(min_size=32, max_size=32))
def test_generated_certificates_are_accepted_by_medlock_and_by_tls_libraries(seed: bytes) -> None:
    key = SigningKey(seed)
    certificate = transport_certificate(key)
    check_transport_certificate(certificate, "certificate")
    parsed = x509.load_der_x509_certificate(certificate)
    parsed.verify_directly_issued_by(parsed)
    assert parsed.public_key().public_bytes_raw() == without_suite(key.public)  # type: ignore[union-attr]
    assert parsed.extensions.get_extension_for_class(x509.BasicConstraints).value.ca is False
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_verify_locations(cadata=certificate)


def test_rejects_a_certificate_with_any_byte_changed() -> None:
    for place in range(len(CERTIFICATE)):
        changed = bytearray(CERTIFICATE)
        changed[place] ^= 0x01
        with pytest.raises(InvalidMessage):
            check_transport_certificate(bytes(changed), "certificate")


@pytest.mark.parametrize(
    "certificate", [b"", b"certificate", CERTIFICATE[:-1], CERTIFICATE + b"\0", CERTIFICATE * 2]
)
def test_rejects_a_certificate_of_the_wrong_length(certificate: bytes) -> None:
    with pytest.raises(InvalidMessage) as refused:
        check_transport_certificate(certificate, "node.transport_certificate")
    assert refused.value.code == "certificate.malformed"
    assert refused.value.field == "node.transport_certificate"


@pytest.mark.parametrize(
    "address",
    [
        "127.0.0.1:1",
        "0.0.0.0:65535",
        "localhost:7400",
        "Node-1.Hospital.example:7400",
        "3com.example:80",
        "[::]:7400",
        "[::1]:7400",
        "[2001:db8::1]:7400",
        "[1:2:3:4:5:6:7:8]:7400",
        "a" * 63 + ":7400",
    ],
)
def test_accepts_valid_addresses(address: str) -> None:
    check_address(address, "address")


@pytest.mark.parametrize(
    "address",
    [
        "3\0\0",
        "",
        ":",
        ":7400",
        "host",
        "host:",
        "host:0",
        "host:65536",
        "host:07400",
        "host:+1",
        "host:１",
        "host:7400\n",
        "host:7400 ",
        "-host:7400",
        "host-:7400",
        "host..example:7400",
        "host.:7400",
        "h_ost:7400",
        "höst:7400",
        "user@host:7400",
        "host/path:7400",
        "https://host:7400",
        "a" * 64 + ":7400",
        ".".join(["a" * 63] * 4) + ":7400",
        "256.0.0.1:7400",
        "127.0.1:7400",
        "127.0.0.01:7400",
        "1.2.3.4.5:7400",
        "::1:7400",
        "[]:7400",
        "[::1:7400",
        "[1::2::3]:7400",
        "[1:2:3:4:5:6:7]:7400",
        "[1:2:3:4:5:6:7:8::]:7400",
        "[:1:2:3:4:5:6:7]:7400",
        "[12345::]:7400",
        "[fe80::1%eth0]:7400",
    ],
)
def test_rejects_malformed_addresses(address: str) -> None:
    with pytest.raises(InvalidMessage) as refused:
        check_address(address, "addresses[0]")
    assert (refused.value.code, refused.value.field) == ("address.malformed", "addresses[0]")
