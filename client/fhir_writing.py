"""Stores FHIR resources through the gateway of the caller's organization."""

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

from chain.exact_json import Value, canonical, parse
from client import endpoints
from client.api import Client
from client.bundle import objects_at, read_entries
from client.errors import ApiError, OutcomeUnknown, gateway_error
from client.wire import CATEGORY_SYSTEM, IDEMPOTENCY_HEADER, PATIENT_HEADER
from ledger.ids import organization_owner, owner_of

_BY_NUMBER: Final = re.compile(r"Patient\?identifier=(?P<system>[^|&]+)\|(?P<value>[^|&]+)")


@dataclass(frozen=True, slots=True)
class Destination:
    """Where new records must be stored. If `patient` or `category` is None, the gateway chooses it.
    `demo_wallet` says whether to create a wallet for a new patient on a test network."""

    patient: bytes | None = None
    category: str | None = None
    demo_wallet: bool = True


@dataclass(frozen=True, slots=True)
class WrittenRecord:
    """A stored resource. `patient` is None if the record belongs to an organization."""

    id: bytes
    patient: bytes | None
    type: str

    @property
    def reference(self) -> str:
        """The relative FHIR reference to the resource, such as `Observation/ID`."""
        return f"{self.type}/{self.id.hex()}"


@dataclass(frozen=True, slots=True)
class Written(WrittenRecord):
    """The result of a write. It describes the first resource, and `records` lists them all.
    `transaction` and `height` are None if they could not be looked up."""

    records: tuple[WrittenRecord, ...]
    transaction: bytes | None
    height: int | None


async def put_bundle(api: Client, raw: bytes, destination: Destination, key: str) -> Written:
    """Posts a FHIR file to the gateway of the wallet's organization, which commits it in one
    transaction, and only once for each idempotency `key`. May raise `OutcomeUnknown`."""
    entries = read_entries(raw)
    for _, resource in entries:
        _address(resource, destination)
    bundle: dict[str, Value] = {
        "resourceType": "Bundle",
        "type": "transaction",
        "entry": [entry for entry, _ in entries],
    }
    match parse(raw):
        case {"resourceType": "Bundle", "meta": meta}:
            bundle["meta"] = meta  # Its security labels apply to every entry.
    headers = {} if destination.demo_wallet else {"Prefer": "no-demo-wallet"}
    headers[IDEMPOTENCY_HEADER] = key
    if destination.patient is not None:
        headers[PATIENT_HEADER] = destination.patient.hex()
    members = {organization_owner(member.id) for member in await api.members()}
    try:
        response = await api.write_fhir(canonical(bundle), headers, once=False)
    except ApiError as error:
        if error.is_refusal and error.attempts == 1:
            raise gateway_error(error) from None
        raise OutcomeUnknown(error) from None
    answers = [entry["response"] for entry in response["entry"]]
    records = []
    for answer in answers:
        kind, text = answer["location"].split("/")[:2]
        owner = owner_of(record := bytes.fromhex(text))
        records.append(WrittenRecord(record, None if owner in members else owner, kind))
    newest = max(range(len(answers)), key=lambda index: answers[index].get("lastModified", ""))
    return await written(api, records, newest)


async def written(api: Client, records: Sequence[WrittenRecord], newest: int = 0) -> Written:
    """Returns the result of storing `records`, with the transaction that last wrote the one at the
    index `newest`."""
    first, transaction, height = records[0], None, None
    # The write has succeeded, even if the caller may not look it up or the node has since stopped.
    with suppress(ApiError):
        transaction = (await api.get(endpoints.RECORD, records[newest].id)).entry.transaction
        height = (await api.transaction(transaction)).height
    return Written(first.id, first.patient, first.type, tuple(records), transaction, height)


def _address(resource: dict[str, Value], destination: Destination) -> None:
    """Adds the category and patient from `destination` to a FHIR `resource`.

    The category becomes a tag. If the resource refers to its patient by patient number, the
    reference also gets the pseudonym. The gateway rejects the resource if the number and the
    pseudonym belong to different people.
    """
    if destination.category is not None:
        tags: list[Value] = [tag for _, tag in objects_at(resource, ("meta.tag",))]
        meta = next((found for _, found in objects_at(resource, ("meta",))), {})
        resource["meta"] = {
            **meta,
            "tag": [{"system": CATEGORY_SYSTEM, "code": destination.category}, *tags],
        }
    for _, subject in objects_at(resource, ("subject", "patient")):
        number = _BY_NUMBER.fullmatch(str(subject.get("reference")))
        if number is not None and destination.patient is not None:
            subject["reference"] = f"Patient/{destination.patient.hex()}"
            subject["identifier"] = {
                name: unquote(part) for name, part in number.groupdict().items()
            }
