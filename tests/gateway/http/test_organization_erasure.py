"""An organization erases its own records, which every member could read until then."""

import asyncio
from pathlib import Path

import pytest

from ledger import queries
from tests.cli.member_commands import settings
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.http.decision_table import Person
from tests.gateway.http.harness import Harness
from tests.gateway.http.helpers import save_wallets


@pytest.mark.guarantee("P35")
async def test_two_officers_erase_every_version(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    harness.clock.follow_real_time()
    a, b, place = harness.a, harness.b, {"resourceType": "Location", "name": "Liz's home"}
    amended, deleted, kept = [(await a.post("/Location", place)).document["id"] for _ in range(3)]
    await a.put(f"/Location/{amended}", place | {"id": amended, "name": "Liz's house"})
    await a.delete(f"/Location/{deleted}")
    versions = [(amended, 1), (amended, 2), (deleted, 1)]
    urls = [f"/Location/{amended}", *(f"/Location/{it}/_history/{n}" for it, n in versions)]
    assert {(await b.get(url)).status for url in urls} == {200}
    people = [Person(kind, a, a.staff[kind]) for kind in ("administrator", "auditor", "clinician")]
    (folder := tmp_path / "commands").mkdir()
    save_wallets(folder, harness, [*people, Person("other", b, b.staff["administrator"])])

    async def run(who: str, *words: str) -> Outcome:
        with settings(folder, a.runner.url):
            command = ("erasure", *words, "--as", who, "--json")
            return await asyncio.to_thread(Terminal(capsys).run, *command)

    request = ("request", "--record", amended, "--record", deleted)
    assert "erasure.not_own_records" in (await run("clinician", *request)).err
    assert "erasure.not_own_records" in (await run("other", *request)).err
    everything = await run("administrator", "request", "--patient", kept[:32])
    assert "erasure.not_own_records" in everything.err
    erasure = (await run("administrator", *request)).document["erasure"]
    for who in ("other", "administrator"):
        assert "erasure.not_approver" in (await run(who, "approve", erasure)).err
    assert (await run("auditor", "approve", erasure)).document["status"] == "erased"
    await harness.settled()

    for record, version in versions:
        entry = queries.record_version(harness.solo.store.state, bytes.fromhex(record), version)
        assert entry is not None
        assert entry.content is not None
        assert harness.solo.attachments.erased(entry.content.ciphertext)
    for member in (a, b):
        assert {(await member.get(url)).status for url in urls} == {410}
        for url in ("/Location?name=Liz", "/Location/_history"):
            assert [each["id"] for each in (await member.get(url)).resources] == [kept]
    assert (await a.put(urls[0], place | {"id": amended})).status == 410
    attestations = (await run("auditor", "status", erasure)).document["attestations"]
    assert {bool(each["attested_ms"]) for each in attestations} == {True}
