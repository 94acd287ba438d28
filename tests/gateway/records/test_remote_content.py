"""A gateway whose node cannot fetch a record fails the whole request instead of leaving it out."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from ledger import queries
from node.backend import Busy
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
            patch.setattr(solo, "obtain", obtain)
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
        monkeypatch.setattr("gateway.records.reading.WHOLE_BYTES_MAX", 100)
        reply = await harness.b.get(f"/Observation/{created.document['id']}")
        assert b"read.too_large" in reply.body
