"""A gateway whose database has gone back in time says so on every chart, until staff have acted."""

import shutil
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from client.inbox import INBOX
from client.wallets.wallet import recipient
from gateway.core.changes import mark_restored
from gateway.index.search import index as search_index
from gateway.keys.vault import GATEWAY_FOLDER
from tests.gateway.fhir.http.outcomes import causes
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, adt, open_ward, oru, pid, with_keys
from tests.gateway.http.helpers import erase

RESTORED = "gateway.restored"
REJECTED = oru(2, pid(), "O1", K="6.9").replace(b"||||||F", b"||||||?")


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        await ward.harness.settled()
        yield ward


def folder(ward: Ward) -> Path:
    return ward.path / "hospital-a" / GATEWAY_FOLDER


async def rebuild(ward: Ward) -> None:
    def remove_database() -> None:
        for file in folder(ward).glob("gateway.db*"):
            file.unlink()

    await ward.restart(meanwhile=remove_database)


async def inbox(ward: Ward, path: str = "", method: str = "GET") -> Any:
    a = ward.harness.a
    reply = await a.ask(method, f"{a.runner.url}{INBOX.path}{path}")
    assert reply.status == 200, reply.body
    return reply.document


async def listed(ward: Ward) -> dict[str, str]:
    """Returns the ID of an open entry for each code."""
    await ward.harness.settled()
    entries = (await inbox(ward))["items"]
    codes = {entry["code"]: entry["id"] for entry in entries}
    assert len(codes) == len(entries)
    return codes


async def warns(ward: Ward, person: bytes) -> bool:
    found = causes(await ward.harness.a.get(f"/Patient/{person.hex()}/$everything"))
    assert found in ([], ["unchecked"])
    return bool(found)


async def test_every_chart_warns_of_a_rebuild_and_of_each_entry_that_it_has_emptied(
    ward: Ward,
) -> None:
    anna, other = await with_keys(ward), await with_keys(ward, "2")
    assert (await ward.deliver(REJECTED)).startswith("AE")
    await ward.restart()
    assert (await warns(ward, anna), await warns(ward, other)) == (True, False)

    await rebuild(ward)
    assert await warns(ward, other), "even the first request must warn"
    await rebuild(ward)
    entries = await listed(ward)
    assert entries.keys() == {RESTORED, ""}
    assert "Send the HL7 v2 messages again" in (await inbox(ward, f"/{entries[RESTORED]}"))["text"]
    for entry in entries.values():
        assert (await warns(ward, anna), await warns(ward, other)) == (True, True)
        await inbox(ward, f"/{entry}/dismiss", "POST")
    await ward.restart()
    assert await listed(ward) == {}
    assert (await warns(ward, anna), await warns(ward, other)) == (False, False)


async def test_a_late_message_after_a_rebuild_meets_a_chart_that_warns(ward: Ward) -> None:
    anna = await with_keys(ward)
    await ward.accept(adt("A08", 1, pid(), "V1", ward="1"), adt("A08", 3, pid(), "V1", ward="1"))
    await rebuild(ward)
    await ward.send(adt("A08", 2, pid(), "V1", ward="2"))
    assert await warns(ward, anna)


@pytest.mark.parametrize("is_running", [False, True])
async def test_an_older_copy_of_the_database_is_noticed(ward: Ward, is_running: bool) -> None:
    copy = ward.path / "copy"

    def save() -> None:
        shutil.copytree(folder(ward), copy, ignore=shutil.ignore_patterns("local.*"))

    def restore() -> None:
        for file in folder(ward).glob("gateway.db*"):
            file.unlink()
        shutil.copytree(copy, folder(ward), dirs_exist_ok=True)

    if is_running:
        with ward.harness.a.gateway.database.writing():  # Nothing else changes the files meanwhile.
            save()
    else:
        await ward.restart(meanwhile=save)
    assert await listed(ward) == {}
    await ward.restart(meanwhile=restore)
    assert (await listed(ward)).keys() == {RESTORED}


async def test_a_restore_of_the_whole_directory_is_announced_by_its_commands(ward: Ward) -> None:
    await ward.restart(meanwhile=lambda: mark_restored(ward.path / "hospital-a"))
    assert (await listed(ward)).keys() == {RESTORED}


async def test_a_restore_during_an_erasure_opens_one_entry_and_keeps_nothing_erased(
    ward: Ward,
) -> None:
    anna = await with_keys(ward)
    assert (await ward.deliver(REJECTED)).startswith("AE")
    await ward.harness.a.stop()
    await erase(ward.harness, anna)
    await rebuild(ward)
    assert RESTORED in await listed(ward)
    assert (await ward.harness.a.get(f"/Patient/{anna.hex()}")).status == 410


async def test_erasing_what_the_gateway_could_never_read_loses_nothing(ward: Ward) -> None:
    harness, anna = ward.harness, await with_keys(ward)
    service, wallet = harness.a.staff["service"], harness.wallet(anna)
    builder = harness.builder(service)
    builder.put(b"{}", builder.open_category(anna, (recipient(wallet),)))
    await harness.finish(builder)
    await harness.settled()
    await erase(harness, anna)
    await harness.settled()
    assert await listed(ward) == {}


@pytest.mark.parametrize("is_indexed", [True, False])
async def test_an_erasure_of_a_patient_who_is_not_indexed_opens_the_entry(
    ward: Ward, monkeypatch: pytest.MonkeyPatch, is_indexed: bool
) -> None:
    anna = await with_keys(ward)
    await ward.harness.settled()
    await ward.harness.a.stop()
    await erase(ward.harness, anna)
    if not is_indexed:  # An upgrade empties the index, and the erased records cannot refill it.
        monkeypatch.setattr(search_index, "SCHEMA", replace(search_index.SCHEMA, version=1_000))
    await ward.restart()
    assert (RESTORED in await listed(ward)) is not is_indexed
    for entry in (await listed(ward)).values():
        await inbox(ward, f"/{entry}/dismiss", "POST")
    await ward.restart()
    assert await listed(ward) == {}
