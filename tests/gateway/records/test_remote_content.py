"""A gateway whose node cannot fetch a record fails the whole request instead of leaving it out."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from chain.transaction import AttachmentRef, Transaction
from ledger import queries
from ledger.actions import ACTION, Action
from ledger.ids import organization_owner
from ledger.schema.record import CategoryOpen, RecordAmend, RecordPut
from node.backend import Busy
from node.blocks.references import foreign_content
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import observation, served


async def test_every_read_answers_503_until_the_content_can_be_fetched(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with served(hospitals, tmp_path) as harness:
        liz, wallet = await harness.liz()
        created = await harness.a.post("/Observation", observation(f"Patient/{liz.hex()}"))
        name = created.document["id"]
        await harness.grant(wallet)
        solo = harness.b.solo
        entry = queries.record(solo.store.state, bytes.fromhex(name))
        assert entry is not None
        assert entry.content is not None
        remote = entry.content.ciphertext

        async def obtain(hashes: Sequence[bytes], **_: bool) -> None:
            if remote in hashes:
                raise Busy("attachment.missing", "no holder is in reach")

        paths = (
            f"/Observation/{name}",
            f"/Observation/{name}/_history",
            f"/Observation/{name}/_history/1",
            f"/Observation?patient={liz.hex()}",
            f"/Observation?patient={liz.hex()}&_summary=count",
            f"/Observation?_id={name}",
            f"/Patient/{liz.hex()}/$everything",
            f"/Patient?_id={liz.hex()}&_revinclude=Observation:subject",
            f"/Provenance?patient={liz.hex()}",
        )
        with monkeypatch.context() as patch:
            patch.setattr(harness.b.solo, "obtain", obtain)
            statuses = {each: (await harness.b.get(each)).status for each in paths}
        assert statuses == dict.fromkeys(paths, 503)
        assert {(await harness.b.get(each)).status for each in paths} == {200}


@pytest.mark.parametrize("absence", ["has_remote", "_missing"])
async def test_size_limit_holds_if_the_size_was_understated_or_unknown(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, absence: str
) -> None:
    async with served(hospitals, tmp_path) as harness:
        liz, wallet = await harness.liz()
        created = await harness.a.post("/Observation", observation(f"Patient/{liz.hex()}"))
        await harness.grant(wallet)
        store = harness.b.solo.attachments

        async def obtain(*_: object, **__: bool) -> None:
            monkeypatch.setattr(store, "size", lambda _: 200)
            monkeypatch.setattr(store, "_missing", 0)

        monkeypatch.setattr(store, absence, 1)
        monkeypatch.setattr(store, "size", lambda _: 1)
        monkeypatch.setattr(harness.b.solo, "obtain", obtain)
        monkeypatch.setattr("gateway.records.read_decisions.WHOLE_BYTES_MAX", 100)
        reply = await harness.b.get(f"/Observation/{created.document['id']}")
        assert b"read.too_large" in reply.body


async def test_node_skips_only_other_members_records_of_patients(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    async with served(hospitals, tmp_path) as harness:
        liz, _ = await harness.liz()
        new, amended, directory, seals, both = hashes = [bytes([each]) * 32 for each in range(5)]
        name, commitment = bytes(16), bytes(32)
        actions: tuple[Action, ...] = (
            RecordPut(liz + name, name, 0, new, commitment, None),
            RecordAmend(liz + name, 2, name, 0, amended, commitment, None),
            RecordPut(
                organization_owner("hospital-a") + name, name, 0, directory, commitment, None
            ),
            CategoryOpen(liz, name, seals),
            # An author must not hide a sealed key from others by also naming it as a record.
            RecordPut(liz + name, name, 0, both, commitment, None),
            CategoryOpen(liz, name, both),
        )
        transaction = Transaction(
            harness.a.staff["clinician"].principal,
            name,
            0,
            tuple(map(ACTION.encode, actions)),
            tuple(AttachmentRef(each, 1) for each in hashes),
        )
        store = harness.a.solo.store
        assert foreign_content(store, "hospital-b", transaction) == {new, amended}
        assert foreign_content(store, "hospital-a", transaction) == set()
