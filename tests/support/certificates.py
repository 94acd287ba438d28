"""TLS certificates for tests, self-signed or from a private certificate authority."""

import datetime as dt
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from node.api.server.listener import TlsFiles


def certificate_for(
    directory: Path,
    *names: str,
    days: tuple[int, int] = (-1, 1),
    owner: str = "node",
    issuer: TlsFiles | None = None,
) -> TlsFiles:
    """Creates a self-signed certificate for `names`, valid for the range of `days` from today.

    An `issuer` signs it instead. An `owner` other than the default may itself issue certificates.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, owner)])
    signer: Any = key
    signer_name = subject
    if issuer is not None:
        signer = serialization.load_pem_private_key(issuer.key.read_bytes(), None)
        signer_name = x509.load_pem_x509_certificate(issuer.certificate.read_bytes()).subject
    now = dt.datetime.now(dt.UTC)
    alternatives = [
        x509.IPAddress(ip_address(name)) if name[0].isdigit() else x509.DNSName(name)
        for name in names
    ]
    # Python's own default context rejects a chain without key usages and key identifiers.
    usage = x509.KeyUsage(True, False, False, False, False, owner != "node", False, False, False)
    signer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(signer_name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(now + dt.timedelta(days=days[0]))
        .not_valid_after(now + dt.timedelta(days=days[1]))
        .add_extension(x509.BasicConstraints(owner != "node", None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(signer_id, critical=False)
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
    certificate = builder.sign(signer, hashes.SHA256())
    files = TlsFiles(directory / "api.pem", directory / "api.key")
    files.certificate.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    files.key.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )
    files.key.chmod(0o600)
    return files


class Authority:
    """A private certificate authority in the new folder `path`. Clients trust the file `root`."""

    def __init__(self, path: Path) -> None:
        (path / "issuing").mkdir(parents=True)
        root = certificate_for(path, "root.example", owner="root")
        self._issuer = certificate_for(path / "issuing", "ca.example", owner="issuing", issuer=root)
        self.root = root.certificate

    def issue(self, directory: Path, *names: str, days: tuple[int, int] = (-1, 1)) -> TlsFiles:
        """Writes `api.key`, and `api.pem` with the certificate and that of its issuer."""
        files = certificate_for(directory, *names, days=days, issuer=self._issuer)
        with files.certificate.open("ab") as chain:
            chain.write(self._issuer.certificate.read_bytes())
        return files
