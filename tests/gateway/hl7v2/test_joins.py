"""A hospital's feeds keep sending while its patient is joined to a card, or separated."""

from itertools import count
from pathlib import Path
from typing import Any

import pytest

from client.builder import Provision
from client.wallets.wallet import load_wallet
from gateway.patients import repairs
from ledger.schema.identity_change import IdentityComplete
from tests.gateway.harness import SECRET, Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, open_ward, oru, pid
from tests.gateway.http.harness import patient
from tests.gateway.http.patients import approve, repair
from tests.support.waiting import async_until

ALLERGY = "AL1|1|DA|PEN^Penicillin"
ADMISSION, EARLIER = adt("A01", 1, pid(), "V1"), oru(2, pid(), "O1", K="earlier")


async def complete_join(ward: Ward) -> bytes:
    """Joins the ward's only patient to a new card of hospital B's, and returns its pseudonym."""
    harness, (guest,) = ward.harness, await ward.people("Patient")
    card = bytes.fromhex((await harness.b.post("/Patient", patient("Ames"))).document["id"][:32])
    assert harness.b.gateway.wallets is not None
    wallet = load_wallet(harness.b.gateway.wallets.path(card), SECRET)
    builder = harness.builder(wallet)
    builder.grant_consent(card, harness.a.gateway.chain.owner, Provision())
    await harness.finish(builder)
    pair = {"patient": guest.hex(), "into": card.hex()}
    change = (await repair(harness, "join", pair)).document["change"]
    await approve(harness, change)
    await harness.submit(wallet, IdentityComplete(bytes.fromhex(change)))
    return card


@pytest.mark.parametrize("orders", [1, pytest.param(22, marks=pytest.mark.long)])
async def test_feed_is_acknowledged_right_after_a_join(
    hospitals: Hospitals, tmp_path: Path, orders: int
) -> None:
    values: dict[str, Any] = {f"C{each}": each for each in range(100)}
    async with open_ward(hospitals, tmp_path) as ward:
        await ward.accept(ADMISSION, *(oru(2, pid(), f"O{it}", **values) for it in range(orders)))
        before = ward.versions().keys()
        card = await complete_join(ward)
        await ward.accept(adt("A08", 3, pid(), "V1", ward="ICU"))
        await ward.harness.settled()
        assert {each for each in ward.versions() if each[:16] != card} == before
        assert b"ICU" in (await ward.harness.a.get(f"/Encounter?patient={card.hex()}")).body


@pytest.mark.parametrize("steps", [1, 3, 4])
@pytest.mark.threads
async def test_feed_continues_while_a_separation_is_interrupted(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, steps: int
) -> None:
    """The first steps copy the visit's history, the third moves the Patient, and more follow."""
    async with open_ward(hospitals, tmp_path) as ward:
        transfers = [adt("A02", it, pid(), "V1", ward=f"W{it}") for it in (2, 3)]
        await ward.accept(adt("A01", 1, pid(), "V1", ALLERGY), EARLIER, *transfers)
        harness, (stored,) = ward.harness, await ward.stored("Patient")
        body = {"patient": stored["id"][:32], "other": None, "records": [stored["id"]]}
        proposed = (await repair(harness, "separate", body)).document
        write, written = harness.a.gateway.writer.write, count(1)

        async def interrupted(*arguments: Any, **more: Any) -> None:
            await write(*arguments, **more)
            if next(written) >= steps:
                raise ValueError("interrupted")

        with monkeypatch.context() as patch:
            patch.setattr(repairs, "_CHUNK_VERSIONS", 1)
            patch.setattr(harness.a.gateway.writer, "write", interrupted)
            await approve(harness, proposed["change"])
            for _ in range(2):
                await harness.settled()
        for path in ("/Encounter", f"/Patient/{proposed['other']}/$everything?_type=Encounter"):
            visits = (await harness.a.get(path, who="service")).resources
            assert [each["meta"]["versionId"] for each in visits] in (["3"], [])
        await ward.accept(
            adt("A08", 4, pid(), "V1", ALLERGY, ward="ICU"), oru(5, pid(), "O1", K="later")
        )
        await ward.restart()
        await async_until(lambda: stored["person"] not in {it[:16] for it in ward.versions()})
        for _ in range(2):
            await harness.settled()
        assert [each[:16].hex() for each in ward.versions()] == [proposed["other"]] * 5
        assert [each["valueString"] for each in await ward.stored("Observation")] == ["later"]
