"""An export with `_since` asks for a full export after a change that it cannot express."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec.structs import replace

from client.wallets.wallet import card, new_wallet
from ledger.ids import emergency_summary, new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest
from ledger.schema.identity_change import IdentityComplete
from ledger.schema.recovery import PatientActivate
from tests.gateway.http.exports import allow, download, manifest
from tests.gateway.http.harness import Harness, Hospital, observation, patient
from tests.gateway.http.joins import NO_KEYS, wait_out
from tests.gateway.http.patients import repaired

RESTRICTED = {"security": [{"code": "R"}]}


@dataclass
class Story:
    """At hospital A, Ann and her duplicate are merged. She permits hospital B. Bea does not."""

    harness: Harness
    ann: bytes = b""
    duplicate: bytes = b""
    bea: bytes = b""
    consent: bytes = b""
    record: str = ""
    restricted: str = ""

    async def begin(self) -> None:
        self.ann, self.duplicate = await self.admit("Ann", "1"), await self.admit("Ann", "2")
        self.bea = await self.admit("Bea", "3")
        await self.merge_into_ann(self.duplicate)
        self.record = await self.write(self.ann)
        self.restricted = await self.write(self.ann, meta=RESTRICTED)
        self.consent = await self.harness.grant(
            self.harness.wallet(self.ann), purposes=("HOPERAT",)
        )

    async def admit(self, name: str, number: str) -> bytes:
        reply = await self.harness.a.post("/Patient", patient(name, number))
        return bytes.fromhex(reply.document["id"][:32])

    async def merge_into_ann(self, other: bytes) -> None:
        pair = {"patient": other.hex(), "into": self.ann.hex()}
        assert (await repaired(self.harness, "merge", pair)).status == 200

    async def erase(self, owner: bytes, *records: bytes) -> None:
        case = new_case_id(owner, bytes(16), owner)
        await self.harness.submit(self.harness.wallet(owner), ErasureRequest(case, None, records))
        await self.harness.submit(self.harness.a.staff["administrator"], ErasureApprove(case))

    async def separate(self, *records: str) -> None:
        body = {"patient": self.ann.hex(), "other": self.duplicate.hex(), "records": list(records)}
        reply = await repaired(self.harness, "separate", body)
        assert reply.status == 200, reply.body

    async def grant(self, owner: bytes, effect: str, purpose: str) -> None:
        await self.harness.grant(self.harness.wallet(owner), effect=effect, purposes=(purpose,))

    async def change(self, record: str, **elements: Any) -> None:
        path = f"/Observation/{record}"
        stored = (await self.harness.a.get(path)).document
        assert (await self.harness.a.put(path, stored | elements)).status == 200

    async def write(self, owner: bytes, **elements: Any) -> str:
        result = observation(f"Patient/{owner.hex()}", **elements)
        return str((await self.harness.a.post("/Observation", result)).document["id"])

    async def restrict_and_delete(self) -> None:
        await self.change(self.record, meta=RESTRICTED)
        assert (await self.harness.a.ask("DELETE", f"/Observation/{self.record}")).status == 204

    async def restrict_new_record(self) -> None:
        await self.change(await self.write(self.ann), meta=RESTRICTED)

    async def revoke(self) -> None:
        await self.harness.revoke(self.harness.wallet(self.ann), self.consent)


CHANGES: dict[str, tuple[Callable[[Story], Awaitable[None]], str]] = {
    "revocation": (Story.revoke, "b"),
    "denial": (lambda story: story.grant(story.ann, "deny", "HOPERAT"), "b"),
    "denial of another purpose": (lambda story: story.grant(story.ann, "deny", "TREAT"), ""),
    "new permission": (lambda story: story.grant(story.bea, "permit", "HOPERAT"), ""),
    "erased record": (lambda story: story.erase(story.ann, bytes.fromhex(story.record)), "ab"),
    "erased patient without a consent": (lambda story: story.erase(story.bea), "a"),
    "separation": (Story.separate, "b"),
    "move": (lambda story: story.separate(story.record), "ab"),
    "label": (lambda story: story.change(story.record, meta=RESTRICTED), "b"),
    "label and deletion": (Story.restrict_and_delete, "b"),
    "label on a record that was never exported": (Story.restrict_new_record, ""),
    "update": (lambda story: story.change(story.record, status="amended"), ""),
    "restricted update": (lambda story: story.change(story.restricted, status="amended"), ""),
}
"""Each change, and the hospitals whose next export must ask for a full one."""


async def export(site: Hospital, since: str = "") -> tuple[str, bool]:
    """Returns the export's `transactionTime`, and whether it asks for a full export."""
    allow(site, "HOPERAT")
    listed = await manifest(site, "/Patient/$export" + (f"?_since={since}" if since else ""))
    notes = str(await download(site, listed["error"]))
    return listed["transactionTime"], "export.full_needed" in notes


@pytest.mark.parametrize("name", CHANGES)
async def test_only_the_next_export_asks_for_a_full_one(harness: Harness, name: str) -> None:
    story, (change, asking) = Story(harness), CHANGES[name]
    await story.begin()
    sites = {"a": harness.a, "b": harness.b}
    before = {letter: (await export(site))[0] for letter, site in sites.items()}
    await change(story)
    await harness.settled()
    for letter, site in sites.items():
        after, asks = await export(site, before[letter])
        assert asks == (letter in asking), letter
        assert not (await export(site, after))[1], letter


async def test_export_asks_for_a_full_one_after_a_move_to_a_closed_category(
    harness: Harness,
) -> None:
    story = Story(harness)
    await story.begin()
    closed = (emergency_summary(story.ann),)
    wallet = harness.wallet(story.ann)
    await harness.grant(wallet, effect="deny", purposes=("HOPERAT",), categories=closed)
    medicine = {
        "resourceType": "MedicationStatement",
        "status": "stopped",
        "subject": {"reference": f"Patient/{story.ann.hex()}"},
        "medicationCodeableConcept": {"text": "Warfarin"},
    }
    stored = (await harness.a.post("/MedicationStatement", medicine)).document
    before, _ = await export(harness.b)
    # Current medication moves into the emergency summary.
    await harness.a.put(f"/MedicationStatement/{stored['id']}", stored | {"status": "active"})
    assert (await export(harness.b, before))[1]


async def test_export_asks_for_a_full_one_once_provisional_keys_are_confirmed(
    harness: Harness,
) -> None:
    admitted = await harness.a.post("/Patient", patient("Ann"), **NO_KEYS)
    ann = bytes.fromhex(admitted.document["id"][:32])
    phone = replace(new_wallet("patient", None, harness.hospitals.random), principal=ann)
    clinician, keys = harness.a.staff["clinician"], card(phone)
    builder = harness.builder(clinician)
    change = builder.new_case(ann)
    builder.add(PatientActivate(change, clinician.principal, keys.signing_key, keys.encryption_key))
    builder.approve_by(ann, phone.signing_key)
    builder.approve_change(change, harness.a.staff["auditor"])
    await harness.finish(builder)
    await harness.grant(phone, purposes=("HOPERAT",))
    before, _ = await export(harness.b)
    assert not (await export(harness.b, before))[1]
    wait_out(harness)
    await harness.submit(harness.a.staff["service"], IdentityComplete(change))
    assert (await export(harness.b, before))[1]
