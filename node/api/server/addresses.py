"""Identifies the source of a request, from its connection or from a trusted reverse proxy.

A source is the address range that one client controls: one IPv4 address, or an IPv6 /64 (RFC 6177).
Reverse proxies report it in HTTP headers or, before the TLS handshake, with version 1 or 2 of the
PROXY protocol (https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt).
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import (
    IPv4Address,
    IPv4Network,
    IPv6Address,
    IPv6Network,
    ip_address,
    ip_network,
)
from typing import Final, NamedTuple, TypeAlias

from aiohttp import web

Address: TypeAlias = IPv4Address | IPv6Address
Network: TypeAlias = IPv4Network | IPv6Network
_PARTY_BITS: Final = 64
_FORWARDING: Final = re.compile(r"\r\n(forwarded|x-forwarded-for):([^\r]*)")
_FOR: Final = re.compile(r'(?:^|;)\s*for="?([^";]*)')
_PROXY_V1: Final = re.compile(rb"PROXY (?:TCP[46] ([0-9A-Fa-f.:]{2,45}) |UNKNOWN)[ -~]{0,92}\r\n")
_PROXY_V2: Final = re.compile(rb"\r\n\r\n\x00\r\nQUIT\n([\x20\x21].)(..)", re.DOTALL)
_ADDRESS_BYTES: Final = {b"\x21\x11": 4, b"\x21\x21": 16}
"""Maps the two bytes of a PROXY protocol version 2 header that specify IPv4 or IPv6 to the length
of an address in bytes."""


def party_of(text: str) -> str:
    """Returns the address range that counts as one client for the IP address `text`: the /64
    network for IPv6, or the address itself for IPv4. Other text is returned unchanged."""
    address = _address(text)
    if isinstance(address, IPv6Address):
        return str(ip_network((address, _PARTY_BITS), strict=False))
    return text if address is None else str(address)


def party(request: web.Request, trusted: Sequence[Network]) -> str:
    """Returns the address range of the client that sent `request`, possibly through the `trusted`
    reverse proxies.

    Each proxy appends the address that it sees to a forwarding header. That header is read backward
    up to the first untrusted address, because the client could have forged any before it.
    """
    nearest = request.remote or ""
    if not is_trusted(nearest, trusted):
        return party_of(nearest)
    return _source_behind(nearest, _lists(request), trusted)


def forwarded_party(received: bytes, proxy: str, trusted: Sequence[Network]) -> str:
    """Returns the address range of the client behind the reverse proxy at the address `proxy`, from
    the forwarding headers in `received`, the first bytes of an HTTP request. Falls back to the
    proxy's own range if the headers are incomplete or disagree. `trusted` has the networks of all
    trusted reverse proxies."""
    head, end, _ = received.partition(b"\r\n\r\n")
    if not end:  # The proxy's own header may still follow one that the caller forged.
        return party_of(proxy)
    lists: dict[str, list[str]] = {}
    for name, value in _FORWARDING.findall(head.decode("latin-1").lower()):
        hops = value.split(",")
        if name == "forwarded":
            hops = [found[1] if (found := _FOR.search(hop)) else "" for hop in hops]
        lists.setdefault(name, []).extend(_strip_port(hop.strip()) for hop in hops)
    return _source_behind(proxy, lists.values(), trusted)


def _source_behind(nearest: str, lists: Iterable[Sequence[str]], trusted: Sequence[Network]) -> str:
    sources = {party_of(_caller(hops, nearest, trusted)) for hops in lists}
    # A proxy sets one of the two headers and may pass on a forged copy of the other. If they
    # disagree, there is no way to tell which is real, so the request counts against the proxy.
    return sources.pop() if len(sources) == 1 else party_of(nearest)


def is_trusted(text: str, trusted: Sequence[Network]) -> bool:
    """Returns whether the address `text` belongs to one of the `trusted` reverse proxies."""
    address = _address(text) if trusted else None
    return address is not None and any(address in network for network in trusted)


def _caller(hops: Sequence[str], nearest: str, trusted: Sequence[Network]) -> str:
    for hop in reversed(hops):
        if _address(hop) is None:
            break  # "unknown" or an obfuscated name: only the last proxy is known
        nearest = hop
        if not is_trusted(hop, trusted):
            break
    return nearest


def _lists(request: web.Request) -> Iterator[Sequence[str]]:
    """Yields the client and proxy addresses in each of the headers `Forwarded` (RFC 7239) and
    `X-Forwarded-For` that is present, as one list per header."""
    if "Forwarded" in request.headers:
        yield [_strip_port(hop.get("for", "")) for hop in request.forwarded]
    if sources := request.headers.getall("X-Forwarded-For", []):
        yield [_strip_port(hop.strip()) for hop in ",".join(sources).split(",")]


def _strip_port(node: str) -> str:
    if node.startswith("["):
        return node[1:].partition("]")[0]
    return node.partition(":")[0] if node.count(":") == 1 else node


def _address(text: str) -> Address | None:
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


class ProxyHeader(NamedTuple):
    """A PROXY protocol header. `source` is None if it names no client, as in health checks."""

    size: int
    source: str | None


def read_proxy_header(received: bytes) -> ProxyHeader:
    """Parses the PROXY protocol header at the start of `received`. The result has size 0 if the
    header is absent or incomplete. The protocol requires it to be sent in one piece."""
    if text := _PROXY_V1.match(received):
        return ProxyHeader(text.end(), text[1].decode() if text[1] else None)
    if binary := _PROXY_V2.match(received):
        start, width = binary.end(), _ADDRESS_BYTES.get(binary[1], 0)
        size = start + int.from_bytes(binary[2])
        if start + width <= size <= len(received):
            return ProxyHeader(
                size, str(ip_address(received[start : start + width])) if width else None
            )
    return ProxyHeader(0, None)
