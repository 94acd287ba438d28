"""The endpoint that finds a recall's patients in medical records. Only a gateway serves it."""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.types import HEX, Milliseconds, PrincipalId, Unsigned
from client.endpoints import Endpoint
from client.redacted import Redacted

RecordCaution = Literal[
    "product_unknown",
    "lot_unknown",
    "serial_unknown",
    "partly_indexed",
    "former_number",
    "goods_erased",
]
RecordGap = Literal[
    "behind", "changed", "predecessor", "product_key", "rejected", "undecrypted", "unindexed"
]
REJECTED_MAX: Final = 1_000
MESSAGE_ID_BYTES: Final = 8
MessageId = Annotated[
    bytes, Meta(min_length=MESSAGE_ID_BYTES, max_length=MESSAGE_ID_BYTES, extra=HEX)
]


class AffectedRecord(Redacted, frozen=True):
    """A FHIR resource that names recalled goods, itself or through a reference. `gtin`, `lot` and
    `serial` are empty if they are not stated. With `cautions`, the patient is only possibly
    affected. `is_new` means that it was written after the organization's latest acknowledgment.
    With `former_number`, it is a Patient whose old number a dispensing of `written_ms` names."""

    reference: str
    gtin: str
    lot: str
    serial: str
    cautions: tuple[RecordCaution, ...]
    written_ms: Milliseconds
    is_new: bool


class AffectedPatient(Redacted, frozen=True):
    """A patient whose `records` name recalled goods. `name` and the patient `numbers` are empty
    unless the organization has a Patient resource that the caller may read. A dispensing that
    names one of the `aliases` is about the same person: those are the IDs and numbers of all
    records that were merged, except numbers that another patient has too."""

    patient: PrincipalId
    name: str
    numbers: tuple[str, ...]
    records: tuple[AffectedRecord, ...]
    aliases: tuple[str, ...]


class RejectedMessage(Redacted, frozen=True):
    """An HL7 v2 message, FHIR write or EPCIS request in the inbox that may name the goods.

    For HL7 v2, `sender` is the sender's name and `label` is the control ID (MSH-10). Otherwise,
    they are the caller's principal ID, and a resource type, a capture ID or `EPCIS request`. Both
    are empty if the gateway has lost its database since.
    """

    id: MessageId
    time_ms: Milliseconds
    sender: str
    label: str


class AffectedPatients(Redacted, frozen=True):
    """One page of affected patients. `unread` counts the matching records that are missing from
    it, because they are denied to the caller or cannot be read now. `gaps` names the records that
    were not searched: those in blocks that this node may lack or in queued capture jobs, those of a
    former member that this one took over, or those that failed to be decrypted or indexed. The
    first page has the newest `REJECTED_MAX` messages that cause the gap `rejected`. The gap
    `changed` means that the earlier pages may lack a patient by now, so start over. With
    `product_key`, a product's serial numbers are hidden, and could not be compared."""

    items: tuple[AffectedPatient, ...]
    unread: Unsigned
    next: str | None
    gaps: tuple[RecordGap, ...] = ()
    rejected: tuple[RejectedMessage, ...] = ()


RECALL_RECORDS: Final = Endpoint("/v1/recalls/{id}/records", AffectedPatients)
