"""The header of the PROXY protocol, versions 1 and 2, with which a reverse proxy names its caller
before the TLS handshake: https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt."""

import re
from ipaddress import ip_address
from typing import Final, NamedTuple

_TEXT: Final = re.compile(rb"PROXY (?:TCP[46] ([0-9A-Fa-f.:]{2,45}) |UNKNOWN)[ -~]{0,92}\r\n")
_BINARY: Final = re.compile(rb"\r\n\r\n\x00\r\nQUIT\n([\x20\x21].)(..)", re.DOTALL)
_ADDRESS_BYTES: Final = {b"\x21\x11": 4, b"\x21\x21": 16}
"""By command and transport: a forwarded TCP connection over IPv4, or over IPv6."""


class Header(NamedTuple):
    """`source` is None where the proxy names nobody, as in its own health checks."""

    size: int
    source: str | None


def read_header(received: bytes) -> Header:
    """The header at the start of `received`; of size 0 unless there is a whole one. The protocol
    demands that it is sent in one piece."""
    if text := _TEXT.match(received):
        return Header(text.end(), text[1].decode() if text[1] else None)
    if binary := _BINARY.match(received):
        start, width = binary.end(), _ADDRESS_BYTES.get(binary[1], 0)
        size = start + int.from_bytes(binary[2])
        if start + width <= size <= len(received):
            return Header(size, str(ip_address(received[start : start + width])) if width else None)
    return Header(0, None)
