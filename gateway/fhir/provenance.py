"""Builds the FHIR Provenance (R4 §6.3) of a record's version: its author, signer and commit time,
and the receipt with which anyone can verify it offline."""

from base64 import b64encode
from collections.abc import Iterator
from typing import Final

from gateway.fhir.identity import instant, provenance_id, record_id
from gateway.fhir.names import (
    DATA_OPERATION,
    TRANSACTION,
    Party,
    Resource,
    coding,
    concept,
    reference_to,
    source_of,
)
from ledger.schema.record import RecordEntry

RECEIPT_FORMAT: Final = "application/vnd.medlock.receipt"
"""The media type of the receipts that `medlock receipt verify` reads."""
_PARTICIPANT: Final = "http://terminology.hl7.org/CodeSystem/provenance-participant-type"
_SIGNATURE: Final = "urn:iso-astm:E1762-95:2013"
_SOURCE_SIGNATURE: Final = "1.2.840.10065.1.12.1.14"


def provenance(
    record: bytes,
    entry: RecordEntry,
    resource_type: str,
    author: Party,
    actor: Party,
    signer: Party,
    receipt: bytes | None = None,
) -> Resource:
    """Returns the Provenance of the version of `record` that the ledger `entry` describes.

    `author` is the organization, or the patient for self-reports. `actor` made the change, and
    `signer` signed the transaction. The encoded `receipt` is embedded if given.
    """
    at = instant(entry.timestamp_ms)
    target = f"{resource_type}/{record_id(record)}/_history/{entry.version}"
    found: Resource = {
        "resourceType": "Provenance",
        "id": provenance_id(record, entry.version),
        "meta": {
            "versionId": "1",
            "lastUpdated": at,
            "source": source_of(entry.organization, entry.actor),
        },
        "target": [{"reference": target}],
        "occurredDateTime": at,
        "recorded": at,
        "activity": concept(DATA_OPERATION, _activity(entry)),
        "agent": list(_agents(author, actor, signer)),
        "entity": [
            {
                "role": "source",
                "what": {"identifier": {"system": TRANSACTION, "value": entry.transaction.hex()}},
            }
        ],
    }
    if receipt is not None:
        found["signature"] = [
            {
                "type": [coding(_SIGNATURE, _SOURCE_SIGNATURE, "Source Signature")],
                "when": at,
                "who": reference_to(signer),
                "sigFormat": RECEIPT_FORMAT,
                "data": b64encode(receipt).decode(),
            }
        ]
    return found


def _activity(entry: RecordEntry) -> str:
    if entry.retracted:
        return "NULLIFY"
    return "CREATE" if entry.version == 1 else "UPDATE"


def _agents(author: Party, actor: Party, signer: Party) -> Iterator[Resource]:
    yield {"type": concept(_PARTICIPANT, "author"), "who": reference_to(author)}
    for role, party, named in (("enterer", actor, author), ("assembler", signer, actor)):
        if party != named:
            yield {
                "type": concept(_PARTICIPANT, role),
                "who": reference_to(party),
                "onBehalfOf": reference_to(author),
            }
