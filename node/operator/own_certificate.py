"""Lets a command recognize the node of a directory over TLS."""

import asyncio

import aiohttp

from node.operator.directory import Directory


class OwnCertificate(aiohttp.Fingerprint):
    """Accepts only the certificate that a directory's node has loaded, whatever its names, issuer
    and dates. Each connection looks it up, because the node may start or reload meanwhile."""

    def __init__(self, directory: Directory) -> None:
        super().__init__(bytes(32))  # This matches no certificate.
        self._directory = directory

    def check(self, transport: asyncio.Transport) -> None:
        running = self._directory.running()
        loaded = bytes.fromhex(running.fingerprint) if running else b""
        aiohttp.Fingerprint(loaded or self.fingerprint).check(transport)
