"""Recognizes HL7 v2 senders by their TLS certificate and their application name."""

import logging
import ssl
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from node.api.server.listener import TlsFiles, load_certificate
from node.operator.errors import InvalidSetting, OperatorError
from node.operator.hl7_senders import Sender

_LOG: Final = logging.getLogger("medlock.hl7v2")


class Credentials:
    """The configured HL7 v2 senders and their TLS certificates, whose paths are relative to
    `directory`. `tls` is the node's own certificate, or None for a port without TLS. Raises
    `OperatorError` if a certificate cannot be read or two senders cannot be told apart."""

    def __init__(self, senders: Iterable[Sender], directory: Path, tls: TlsFiles | None) -> None:
        self.senders = tuple(senders)
        self._files = {
            sender.name: directory / sender.certificate
            for sender in self.senders
            if sender.certificate
        }
        self._tls = tls
        self._changed = self._change_times()
        self._context, self._known = self._load()

    def context(self) -> ssl.SSLContext | None:
        """Returns the TLS context for a new connection, with any renewed certificates."""
        if (changed := self._change_times()) != self._changed:
            self._changed = changed
            try:
                self._context, self._known = self._load()
            except OperatorError as error:
                _LOG.error("the HL7 v2 port keeps its previous certificates: %s", error.cause)
        return self._context

    def is_pinned(self, fingerprint: bytes) -> bool:
        """Returns whether a sender is configured with the TLS certificate that has this SHA-256
        hash. The TLS handshake is not enough, because OpenSSL also accepts any certificate signed
        by a configured one."""
        return any(fingerprint == pinned for pinned, _ in self._known)

    def sender(self, fingerprint: bytes, application: str) -> Sender | None:
        """Returns the configured sender with this TLS certificate hash and sending `application`
        name (MSH-3), or None. Without TLS, `fingerprint` is empty."""
        return self._known.get((fingerprint, application)) or self._known.get((fingerprint, None))

    def _change_times(self) -> list[int]:
        own = () if self._tls is None else (self._tls.certificate, self._tls.key)
        times = []
        for path in (*own, *self._files.values()):
            with suppress(OSError):  # `_load` reports a file that is missing or unreadable.
                times.append(path.stat().st_ctime_ns)
        return times

    def _load(self) -> tuple[ssl.SSLContext | None, dict[tuple[bytes, str | None], Sender]]:
        context = None
        if self._tls is not None:
            context = load_certificate(self._tls).context
            context.verify_mode = ssl.CERT_REQUIRED
            context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN  # The CA need not be trusted.
            context.num_tickets = 0  # A resumed session would skip the certificate check.
        known: dict[tuple[bytes, str | None], Sender] = {}
        for sender in self.senders:
            fingerprint = b"" if context is None else _pin(context, self._files[sender.name])
            other = known.setdefault((fingerprint, sender.application), sender)
            if other is not sender:
                raise InvalidSetting(
                    f"the HL7 v2 senders {other.name} and {sender.name} cannot be told apart",
                    fix="give them different certificates or different applications",
                )
        return context, known


def _pin(context: ssl.SSLContext, path: Path) -> bytes:
    """Makes `context` trust the first certificate in a PEM file, and returns its SHA-256 hash."""
    try:
        der = x509.load_pem_x509_certificate(path.read_bytes()).public_bytes(Encoding.DER)
        context.load_verify_locations(cadata=der)
    except OSError, ValueError:
        raise InvalidSetting(
            f"cannot read an HL7 v2 sender's certificate from {path}",
            fix="save the sender's TLS client certificate there in PEM format",
        ) from None
    return sha256(der).digest()
