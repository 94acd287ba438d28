"""The source of a request: the connecting address, or the one that a trusted proxy reports."""

from ipaddress import ip_network

import pytest
from aiohttp.test_utils import make_mocked_request

from node.api.server.addresses import forwarded_party, is_trusted, party, party_of

PROXIES = [ip_network("10.0.0.0/24"), ip_network("fd00::1")]


class FromAddress:
    """A fake transport with a peer address."""

    def __init__(self, address: str) -> None:
        self.address = address

    def get_extra_info(self, name: str, default: object = None) -> object:
        return (self.address, 1) if name == "peername" else default


@pytest.mark.parametrize(
    ("nearest", "headers", "expected"),
    [
        ("192.0.2.1", {}, "192.0.2.1"),
        ("192.0.2.1", {"X-Forwarded-For": "192.0.2.9"}, "192.0.2.1"),
        ("192.0.2.1", {"Forwarded": "for=192.0.2.9"}, "192.0.2.1"),
        ("10.0.0.1", {}, "10.0.0.1"),
        ("10.0.0.1", {"X-Forwarded-For": "192.0.2.9"}, "192.0.2.9"),
        ("10.0.0.1", {"X-Forwarded-For": "192.0.2.9:4711"}, "192.0.2.9"),
        ("10.0.0.1", {"X-Forwarded-For": "1.1.1.1, 192.0.2.9, 10.0.0.2"}, "192.0.2.9"),
        ("10.0.0.1", {"X-Forwarded-For": "192.0.2.9, unknown"}, "10.0.0.1"),
        ("10.0.0.1", {"X-Forwarded-For": "10.0.0.3, 10.0.0.2"}, "10.0.0.3"),
        ("fd00::1", {"Forwarded": 'for=1.1.1.1, for="[2001:db8::7]:80";proto=https'}, "2001:db8::"),
        ("10.0.0.1", {"Forwarded": "for=_hidden"}, "10.0.0.1"),
        ("10.0.0.1", {"Forwarded": "for=192.0.2.9", "X-Forwarded-For": "192.0.2.9"}, "192.0.2.9"),
        ("10.0.0.1", {"Forwarded": "for=1.1.1.1", "X-Forwarded-For": "192.0.2.9"}, "10.0.0.1"),
        ("::ffff:10.0.0.1", {"X-Forwarded-For": "192.0.2.9"}, "192.0.2.9"),
    ],
)
def test_uses_only_addresses_added_by_trusted_proxies(
    nearest: str, headers: dict[str, str], expected: str
) -> None:
    transport = FromAddress(nearest)
    request = make_mocked_request("GET", "/", headers=headers, transport=transport)
    assert party(request, PROXIES).removesuffix("/64") == expected
    if is_trusted(nearest, PROXIES):
        lines = ["GET / HTTP/1.1", *map(": ".join, headers.items()), "", "X-Forwarded-For: 2.2.2.2"]
        received = "\r\n".join(lines).encode()
        assert forwarded_party(received, nearest, PROXIES).removesuffix("/64") == expected


def test_uses_forwarding_headers_only_when_complete() -> None:
    forged = b"GET / HTTP/1.1\r\nX-Forwarded-For: 1.1.1.1\r\n"
    assert forwarded_party(forged, "10.0.0.1", PROXIES) == "10.0.0.1"
    whole = forged + b"x-forwarded-for: 192.0.2.9\r\n\r\n"
    assert forwarded_party(whole, "10.0.0.1", PROXIES) == "192.0.2.9"


def test_ipv6_network_counts_as_one_party() -> None:
    assert party_of("2001:db8:0:7::1") == party_of("2001:db8:0:7:ffff::2") == "2001:db8:0:7::/64"
    assert party_of("2001:db8:0:7::1") != party_of("2001:db8:0:8::1")
    assert party_of("fe80::1%eth0") == party_of("fe80::2")
    assert party_of("::ffff:192.0.2.1") == "192.0.2.1"
