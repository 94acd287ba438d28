"""Whom a request comes from: the address of the connection, or what a trusted proxy says of it.

An address stands here for what one party controls: a whole /64 of IPv6 (RFC 6177), one address of
IPv4.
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
"""By command and transport: a forwarded TCP connection over IPv4, or over IPv6."""


def party_of(text: str) -> str:
    """The party behind the address `text`; `text` itself where it is none."""
    address = _address(text)
    if isinstance(address, IPv6Address):
        return str(ip_network((address, _PARTY_BITS), strict=False))
    return text if address is None else str(address)


def party(request: web.Request, trusted: Sequence[Network]) -> str:
    """The party that `request` comes from.

    Proxies append the address that they see, so the list is read from its end, up to the first
    address that is no trusted proxy's: what stands before it is the caller's own invention.
    """
    nearest = request.remote or ""
    if not is_trusted(nearest, trusted):
        return party_of(nearest)
    return _behind(nearest, _lists(request), trusted)


def forwarded_party(received: bytes, proxy: str, trusted: Sequence[Network]) -> str:
    """The same as `party`, from the first bytes that a trusted `proxy` has sent on a connection."""
    head, end, _ = received.partition(b"\r\n\r\n")
    if not end:  # The proxy's own header may be still to come, after one that the caller forged.
        return party_of(proxy)
    lists: dict[str, list[str]] = {}
    for name, value in _FORWARDING.findall(head.decode("latin-1").lower()):
        hops = value.split(",")
        if name == "forwarded":
            hops = [found[1] if (found := _FOR.search(each)) else "" for each in hops]
        lists.setdefault(name, []).extend(_bare(each.strip()) for each in hops)
    return _behind(proxy, lists.values(), trusted)


def _behind(nearest: str, lists: Iterable[Sequence[str]], trusted: Sequence[Network]) -> str:
    told = {party_of(_caller(hops, nearest, trusted)) for hops in lists}
    # A proxy writes one of the two headers and may pass on the other as the caller wrote it. Where
    # they differ, nobody knows which is which, and the request counts for the proxy.
    return told.pop() if len(told) == 1 else party_of(nearest)


def is_trusted(text: str, trusted: Sequence[Network]) -> bool:
    """Whether the address `text` is that of a trusted proxy."""
    address = _address(text) if trusted else None
    return address is not None and any(address in network for network in trusted)


def _caller(hops: Sequence[str], nearest: str, trusted: Sequence[Network]) -> str:
    for hop in reversed(hops):
        if _address(hop) is None:
            break  # "unknown", or an invented name: the last proxy is all that is known
        nearest = hop
        if not is_trusted(hop, trusted):
            break
    return nearest


def _lists(request: web.Request) -> Iterator[Sequence[str]]:
    """The addresses of `Forwarded` (RFC 7239) and of `X-Forwarded-For`, where they are there."""
    if "Forwarded" in request.headers:
        yield [_bare(each.get("for", "")) for each in request.forwarded]
    if told := request.headers.getall("X-Forwarded-For", []):
        yield [_bare(each.strip()) for each in ",".join(told).split(",")]


def _bare(node: str) -> str:
    """An address without the port that may stand behind it."""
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
    """`source` is None where the proxy names nobody, as in its own health checks."""

    size: int
    source: str | None


def read_proxy_header(received: bytes) -> ProxyHeader:
    """The header at the start of `received`; of size 0 unless there is a whole one. The protocol
    demands that it is sent in one piece."""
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
