"""Mutual TLS 1.3 that trusts only the members' own certificates.

OpenSSL rejects unknown certificates during the handshake, but could accept one that a member issued
to someone else. So the peer's certificate must also match a member's byte for byte.
"""

import os
import ssl
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from hmac import compare_digest
from pathlib import Path
from tempfile import NamedTemporaryFile

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from chain.errors import InvalidMessage
from chain.keys import SigningKey
from chain.transport import check_transport_certificate, transport_certificate


class Identity:
    """A node's transport key and its DER certificate."""

    __slots__ = ("certificate_der", "key")

    def __init__(self, key: SigningKey) -> None:
        self.key = key
        self.certificate_der = transport_certificate(key)

    def to_pem(self) -> bytes:
        """Returns the private key and the certificate as PEM for OpenSSL. The result is secret."""
        key_pem = Ed25519PrivateKey.from_private_bytes(self.key.seed).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
        return key_pem + ssl.DER_cert_to_PEM_cert(self.certificate_der).encode()


class TrustedPeers:
    """The TLS contexts for one set of members. Create a new instance when the members change."""

    def __init__(
        self,
        identity: Identity,
        certificates: Mapping[str, bytes],
        former: Iterable[tuple[str, bytes]] = (),
        own_member: str | None = None,
    ) -> None:
        """Creates the TLS contexts. `certificates` maps the other members' IDs to their TLS
        certificates in DER format. `former` has (member, certificate) pairs for certificates that
        were recently replaced and are still accepted. The other nodes of `own_member` have this
        node's certificate."""
        self.server = _context(ssl.PROTOCOL_TLS_SERVER, identity)
        self.client = _context(ssl.PROTOCOL_TLS_CLIENT, identity)
        self.unusable: dict[str, str] = {}
        """The members that cannot connect because their certificate is unusable, with the
        reason."""
        self._fingerprints: list[tuple[bytes, str]] = []
        for member, der in (*certificates.items(), *former):
            error = (
                self._trust(der)
                if der != identity.certificate_der
                else "is the same as this node's"
            )
            if error is None:
                self._fingerprints.append((sha256(der).digest(), member))
            else:
                self.unusable[member] = f"the certificate {error}"
        if own_member is not None:
            self.server.load_verify_locations(cadata=identity.certificate_der)
            self.client.load_verify_locations(cadata=identity.certificate_der)
            self._fingerprints.append((sha256(identity.certificate_der).digest(), own_member))

    def _trust(self, der: bytes) -> str | None:
        """Trusts the TLS certificate `der` for inbound and outbound connections. Returns None on
        success, and otherwise the reason why the certificate is unusable."""
        try:
            check_transport_certificate(der, "transport_certificate")
            self.server.load_verify_locations(cadata=der)
            self.client.load_verify_locations(cadata=der)
        except InvalidMessage as fault:
            return f"is invalid: {fault.code}"
        except ssl.SSLError as error:
            return f"cannot be loaded: {error.reason}"
        return None

    def member_of(self, certificate_der: bytes | None) -> str | None:
        """Returns the member that owns the certificate, or None. Runs in constant time."""
        presented = sha256(certificate_der or b"").digest()
        found = None
        for fingerprint, member in self._fingerprints:
            if compare_digest(fingerprint, presented):
                found = member
        return found


def _context(side: int, identity: Identity) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.maximum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | ssl.VERIFY_X509_STRICT
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    if side == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # a resumed session would skip the certificate check
    with _file_with(identity.to_pem()) as path:
        context.load_cert_chain(path)
    return context


@contextmanager
def _file_with(pem: bytes) -> Iterator[Path]:
    """Yields a file containing `pem`, because `ssl` reads keys only from files. Where possible the
    file is in memory, so that the unencrypted key never reaches the disk."""
    if hasattr(os, "memfd_create") and Path("/proc/self/fd").is_dir():
        descriptor = os.memfd_create("identity", os.MFD_CLOEXEC)
        with os.fdopen(descriptor, "wb") as file:
            file.write(pem)
            file.flush()
            yield Path(f"/proc/self/fd/{descriptor}")
        return
    with NamedTemporaryFile("wb") as private:  # created with mode 0600
        private.write(pem)
        private.flush()
        yield Path(private.name)
