"""Where a subscription may send to: the hosts that the operator has listed, and no others.

The node is inside a hospital's network. A URL from a client must not make it connect to machines
that can only be reached from there (server-side request forgery). A list of what is allowed has no
gaps, in whichever notation an address is written and wherever a name leads. Redirects are not
followed.
"""

from collections.abc import Collection
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from chain.errors import InvalidMessage
from gateway.epcis.service.stored_queries import TARGET_CHARACTERS_MAX

CODE: Final = "epcis.target"


def check_target(url: str, hosts: Collection[str]) -> None:
    """Raises `InvalidMessage` unless `url` is on one of `hosts` and uses HTTPS or loopback.

    The node runs inside a hospital network, so a client's URL must not make it connect to internal
    machines (server-side request forgery). Unlike a denylist, an allowlist cannot be bypassed with
    another address notation or a DNS name. Redirects are never followed.
    """
    if len(url) > TARGET_CHARACTERS_MAX or not url.isascii() or not url.isprintable():
        raise _refused(f"at most {TARGET_CHARACTERS_MAX} printable characters")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port
    except ValueError:
        raise _refused("a URL") from None
    if parts.username is not None or parts.password is not None or parts.fragment or port == 0:
        raise _refused("a URL without a user name, password or fragment")
    if parts.scheme != "https" and not (parts.scheme == "http" and _is_this_machine(host)):
        raise _refused("an https URL")
    if host not in hosts:
        raise _refused("a host listed in [gateway] epcis_hosts")


def _is_this_machine(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


def _refused(expected: str) -> InvalidMessage:
    return InvalidMessage(CODE, "dest", f"expected {expected}")
