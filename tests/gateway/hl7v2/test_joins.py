"""A hospital's feeds keep sending while its patient is joined to another hospital's card."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from client.builder import Provision
from client.wallets.wallet import load_wallet
from gateway.patients import repairs
from ledger.schema.identity_change import IdentityComplete
from node.backend import Busy
from tests.gateway.harness import SECRET, Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, open_ward, oru, pid
from tests.gateway.http.harness import patient
from tests.gateway.http.patients import approve, repair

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


async def assert_moved(ward: Ward, card: bytes, *values: str) -> None:
    for _ in range(2):  # A move writes blocks of its own.
        await ward.harness.settled()
    stored = await ward.stored("Patient", "Encounter", "DiagnosticReport", "Observation")
    assert {each["person"] for each in stored} == {card}
    kinds = [each["resourceType"] for each in stored]
    assert (kinds.count("Patient"), kinds.count("Encounter")) == (1, 1)
    assert sorted(each["valueString"] for each in stored if "valueString" in each) == [*values]


async def test_messages_wait_for_a_move_that_a_restart_interrupts(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_ward(hospitals, tmp_path) as ward:
        await ward.accept(ADMISSION, EARLIER)
        writer, stuck = ward.harness.a.gateway.writer, asyncio.Event()
        write = writer.write

        async def once(*arguments: Any, **more: Any) -> None:
            await write(*arguments, **more)
            if "token" not in more:  # The join's proposal has one, and the move does not.
                stuck.set()
                await asyncio.Event().wait()

        monkeypatch.setattr(repairs, "_CHUNK_VERSIONS", 1)
        monkeypatch.setattr(writer, "write", once)
        card = await complete_join(ward)
        await stuck.wait()
        during = (adt("A02", 3, pid(), "V1", ward="ICU"), oru(4, pid(), "O2", K="later"))
        for each in during:
            with pytest.raises(Busy):
                await ward.send(each)
        await ward.restart()
        await assert_moved(ward, card, "earlier")
        await ward.accept(*during, ADMISSION, EARLIER)
        await assert_moved(ward, card, "earlier", "later")


@pytest.mark.parametrize(
    ("order", "values"), [("O1", ("overtaken",)), ("O2", ("earlier", "overtaken"))]
)
@pytest.mark.threads
async def test_message_that_the_move_overtakes_is_not_lost(
    hospitals: Hospitals,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    order: str,
    values: tuple[str, ...],
) -> None:
    async with open_ward(hospitals, tmp_path) as ward:
        await ward.accept(ADMISSION, EARLIER)
        writer, planned, moved = ward.harness.a.gateway.writer, asyncio.Event(), asyncio.Event()
        write = writer.write

        async def late(*arguments: Any, **more: Any) -> Any:
            monkeypatch.undo()
            planned.set()
            await moved.wait()
            return await write(*arguments, **more)

        monkeypatch.setattr(writer, "write", late)
        message = oru(3, pid(), order, K="overtaken")
        async with asyncio.TaskGroup() as tasks:
            sending = tasks.create_task(sent_or_repeated(ward, message))
            await planned.wait()
            card = await complete_join(ward)
            await assert_moved(ward, card, "earlier")
            moved.set()
        assert sending.result() == "AA"
        await assert_moved(ward, card, *values)


async def sent_or_repeated(ward: Ward, message: bytes) -> str:
    """Sends a message once more if it gets no acknowledgment, as an interface engine does."""
    try:
        return await ward.send(message)
    except Busy:
        return await ward.send(message)
