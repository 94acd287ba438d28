"""Helpers for tests of patient identity, merges and separations."""

from functools import partial
from typing import Any

from chain.exact_json import canonical
from gateway.records.writing import Draft
from ledger.identity.persons import has_keys
from ledger.schema.identity_change import (
    IDENTITY_CHANGE,
    IdentityApprove,
    IdentityChangeEntry,
    IdentityComplete,
)
from ledger.state import decoded
from tests.gateway.http.harness import Harness, Hospital, Reply, patient

POLICY = {"system": "http://insurer.example/policy", "value": "P1"}


def person(family: str, number: str | None, birth_date: str = "1970-01-01", **more: Any) -> Any:
    """A Patient with an insurance policy, and perhaps with a record number."""
    numbers = [] if number is None else patient("", number)["identifier"]
    return patient(family, birthDate=birth_date, **more) | {"identifier": [POLICY, *numbers]}


def pseudonym(reply: Reply) -> str:
    assert reply.status in {200, 201}, reply.body
    return str(reply.document["id"])[:32]


async def rewrite(site: Hospital, fhir_id: str, resource: Any, last: int) -> None:
    """Writes `resource` as versions 2 to `last` of the record `fhir_id`."""
    record, content, writer = bytes.fromhex(fhir_id), canonical(resource), site.gateway.writer
    destination = await writer.destination_of(record)
    assert destination is not None

    def compose(start: int, draft: Draft) -> None:
        for version in range(start, min(start + 256, last + 1)):
            draft.amend(destination, record, version, content)

    for start in range(2, last + 1, 256):
        await writer.write([destination], partial(compose, start))


ROUTES = "/v1/gateway/patients"


async def repair(
    harness: Harness,
    action: str,
    body: Any,
    who: str = "clinician",
    hospital: Hospital | None = None,
) -> Reply:
    site = hospital or harness.a
    headers = {"Content-Type": "application/json"}
    url = f"{site.runner.url}{ROUTES}/{action}"
    return await site.post(url, body, who=who, headers=headers)


def change_of(harness: Harness, change: str) -> IdentityChangeEntry:
    entry = IDENTITY_CHANGE.get(decoded(harness.solo.store.state), bytes.fromhex(change))
    assert entry is not None
    return entry


async def approve(harness: Harness, change: str) -> None:
    officer = harness.hospitals.staff[change_of(harness, change).organization]["auditor"]
    await harness.submit(officer, IdentityApprove(bytes.fromhex(change), officer.principal))


async def agree(harness: Harness, change: str) -> None:
    """Has everyone who holds keys agree to an approved change, which ends its waiting period."""
    for each in change_of(harness, change).patients:
        is_open = change_of(harness, change).status != "completed"
        if is_open and has_keys(decoded(harness.solo.store.state), each):
            await harness.submit(harness.wallet(each), IdentityComplete(bytes.fromhex(change)))


async def repaired(
    harness: Harness, action: str, body: Any, hospital: Hospital | None = None
) -> Reply:
    """Proposes a merge or separation and, unless that fails, sees it through to the end."""
    reply = await repair(harness, action, body, hospital=hospital)
    if reply.status == 200:
        await approve(harness, reply.document["change"])
        await agree(harness, reply.document["change"])
        await harness.settled()
    return reply


async def duplicates(harness: Harness, *, number: bool = True) -> Any:
    """Returns the possible duplicates that share a patient number or, if not `number`, the rest."""
    reply = await harness.a.get(f"{harness.a.runner.url}{ROUTES}/duplicates", who="service")
    return [each for each in reply.document["duplicates"] if each["number"] == number]
