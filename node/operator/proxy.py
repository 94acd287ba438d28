"""Reads the [outgoing] settings, which all requests to services outside the consortium follow."""

import re
from urllib.parse import urlsplit

from client.proxy import DIRECT, Proxy
from node.operator.config import NodeConfig
from node.operator.errors import InvalidSetting
from node.operator.keys import read_secret


def outgoing_proxy(config: NodeConfig) -> Proxy:
    """Returns the configured proxy. Raises `OperatorError` if its settings are unusable."""
    url, path = config.outgoing_proxy, config.outgoing_proxy_credentials_file
    exceptions = config.outgoing_proxy_exceptions
    if url is None:
        if path is not None or exceptions:
            raise InvalidSetting(
                "[outgoing] has exceptions or credentials, but no proxy",
                fix="set outgoing.proxy, or remove the other settings",
            )
        return DIRECT
    if not _has_address(url):
        cause = f"outgoing.proxy has an invalid host or port: {url}"
        raise InvalidSetting(cause, fix="write http://HOST:PORT, with a port from 1 to 65535")
    for rule in exceptions:
        if not re.fullmatch(r"\*|(\*\.)?[\w.:\[\]-]+(/\d+)?", rule, re.ASCII):
            raise InvalidSetting(
                f"outgoing.proxy_exceptions has the invalid entry {rule!r}",
                fix='list hosts, domains or networks, such as ["hospital.example", "10.0.0.0/8"]',
            )
    if path is None:
        return Proxy(url, exceptions)
    credentials = read_secret(path, "outgoing.proxy_credentials_file")
    if not re.fullmatch(rb"[ -9;-~]+:[ -~]*", credentials):
        raise InvalidSetting(
            f"outgoing.proxy_credentials_file: {path} is malformed",
            fix="write one line in ASCII, USER:PASSWORD",
        )
    return Proxy(url, exceptions, credentials.decode())


def _has_address(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return bool(parts.hostname and parts.port)
    except ValueError:
        return False
