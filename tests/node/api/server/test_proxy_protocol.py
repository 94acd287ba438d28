"""Parsing of the PROXY protocol header, which names the client before the TLS handshake."""

from ipaddress import ip_address

import pytest

from node.api.server.addresses import read_proxy_header
from tests.node.api.helpers import PROXY_HEADER

SIGNATURE = b"\r\n\r\n\x00\r\nQUIT\n"
HEADERS = {
    PROXY_HEADER: "192.0.2.1",
    b"PROXY TCP6 2001:db8::1 ::1 56324 443\r\n": "2001:db8::1",
    b"PROXY UNKNOWN\r\n": None,
    SIGNATURE + b"\x21\x11\x00\x0c" + ip_address("192.0.2.1").packed + bytes(8): "192.0.2.1",
    SIGNATURE + b"\x21\x21\x00\x28" + ip_address("2001:db8::1").packed + bytes(24): "2001:db8::1",
    SIGNATURE + b"\x20\x00\x00\x00": None,
}


@pytest.mark.parametrize(("header", "source"), HEADERS.items())
def test_parses_only_complete_headers(header: bytes, source: str | None) -> None:
    assert read_proxy_header(header + b"\x16\x03\r\n") == (len(header), source)
    assert {read_proxy_header(header[:size]) for size in range(len(header))} == {(0, None)}


@pytest.mark.parametrize(
    "received",
    [
        b"\x16" + PROXY_HEADER,
        b"PROXY TCP4 \xff ::1 1 1\r\n",
        SIGNATURE + b"\x21\x11\x00\x01a",
        SIGNATURE + b"\x31\x11\x00\x0c" + bytes(12),
    ],
)
def test_other_data_has_no_source(received: bytes) -> None:
    assert read_proxy_header(received) == (0, None)
