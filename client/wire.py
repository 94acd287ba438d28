"""Request formats and paths shared by the client and a node's HTTP API."""

import base64
import binascii
from typing import Annotated, Final

from msgspec import Meta

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.transaction import ATTACHMENTS_MAX

SUBMISSION_BYTES_MAX: Final = 4 << 20
CONTENT_TYPE: Final = "application/msgpack"
ASSERTION_TYPE: Final = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
"""The client assertion type of RFC 7523 §2.2."""
OWN_AUDIENCE: Final = "medlock_replica_audience"
"""The member of a replica's SMART configuration with an audience that only this replica accepts."""
TOKEN_PATH: Final = "/auth/token"  # noqa: S105 - a path
IDEMPOTENCY_HEADER: Final = "Idempotency-Key"
PATIENT_HEADER: Final = "Medlock-Patient"
"""The HTTP header that names the patient to whom every resource of a FHIR write must belong."""
CORRECTION_HEADER: Final = "Medlock-Correction"
"""The HTTP header that, if `true`, lets a FHIR update change a Patient's identifying details."""
USER_HEADER: Final = "Medlock-User"
"""The HTTP header in which a service names the person for whom it reads."""
BEHIND_HEADER: Final = "Medlock-Behind"
"""The response header that, if `true`, says that the node may have lacked recent blocks. A GET
request that has it takes such a node's rejection as it is."""
BEHIND: Final = "node.behind"
"""The error code that replaces a rejection while the node may lack recent blocks."""
CATEGORY_SYSTEM: Final = "urn:medlock:category"
"""The code system of the FHIR tag that selects a record's category."""
DISCOVERY_PATH: Final = "/.well-known/smart-configuration"
"""The path at which a node advertises its token endpoint."""


class Submission(Record, frozen=True):
    """The body of `POST /v1/transactions`.

    `transaction` is an encoded `SignedTransaction`. `attachments` contains its attachments that
    were not uploaded in advance, in any order.
    """

    transaction: bytes  # Admission checks the size first, and its error names the limit.
    attachments: Annotated[tuple[bytes, ...], Meta(max_length=ATTACHMENTS_MAX)]


SUBMISSION: Final = Codec[Submission](Submission, name="submission", bytes_max=SUBMISSION_BYTES_MAX)


def to_base64url(raw: bytes) -> str:
    """Encodes bytes as base64url without padding, which JSON uses for all bytes except IDs."""
    return base64.urlsafe_b64encode(raw, padded=False).decode()


def from_base64url(text: object, field: str) -> bytes:
    """Decodes canonical base64url. Raises `InvalidMessage` for any other value."""
    if not isinstance(text, str):
        raise InvalidMessage("document.wrong_type", field, "expected a string")
    try:
        raw = base64.b64decode(text, b"-_", padded=False, ignorechars=b"")
    except ValueError, binascii.Error:
        raise InvalidMessage("document.wrong_value", field, "expected base64url") from None
    if to_base64url(raw) != text:
        raise InvalidMessage("document.wrong_value", field, "the base64url text is not canonical")
    return raw


def from_hex(text: object, size: int, field: str) -> bytes:
    """Decodes exactly `size` bytes of lowercase hex. Raises `InvalidMessage` otherwise."""
    if not isinstance(text, str):
        raise InvalidMessage("document.wrong_type", field, "expected a string")
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        raise InvalidMessage("document.wrong_value", field, "expected hex digits") from None
    if raw.hex() != text or len(raw) != size:
        raise InvalidMessage("document.wrong_value", field, f"expected {2 * size} hex digits")
    return raw
