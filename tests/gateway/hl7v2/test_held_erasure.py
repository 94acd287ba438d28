"""Staff erase a patient whom a feed registered, while a legal hold lasts and care goes on."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.cli.member_commands import settings
from tests.cli.terminal import Terminal
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import MRN, open_ward, oru, pid
from tests.gateway.http.decision_table import Person
from tests.gateway.http.helpers import save_wallets


@pytest.mark.guarantee("G4", "C19")
@pytest.mark.parametrize("is_partial", [False, True])
async def test_care_during_and_after_the_hold_is_kept(
    hospitals: Hospitals, tmp_path: Path, capsys: pytest.CaptureFixture[str], *, is_partial: bool
) -> None:
    async with open_ward(hospitals, tmp_path) as ward:
        harness, a = ward.harness, ward.harness.a
        harness.clock.follow_real_time()
        (folder := tmp_path / "commands").mkdir()
        kinds = ("administrator", "auditor", "clinician")
        save_wallets(folder, harness, [Person(each, a, a.staff[each]) for each in kinds])

        async def run(who: str, *words: str) -> Any:
            with settings(folder, a.runner.url):
                done = await asyncio.to_thread(Terminal(capsys).run, *words, "--as", who, "--json")
            assert done.code == 0, done.err
            await harness.settled()
            return done.document

        async def results() -> set[str]:
            found = await a.get(f"/Observation?patient.identifier={MRN}|1")
            return {each.get("valueString") for each in found.resources}

        assert await ward.send(oru(1, pid(), "O1", K="before")) == "AA"
        about = ("--patient", (await ward.stored("Patient"))[0]["id"][:32])
        erasure = (await run("clinician", "erasure", "request", *about))["erasure"]
        scope = ("--category", "restricted") if is_partial else ()
        hold = (await run("administrator", "legal-hold", "place", *about, *scope))["hold"]
        if is_partial:
            await run("auditor", "erasure", "approve", erasure)
            assert await ward.stored("Observation") == []
        assert await ward.send(oru(2, pid(), "O2", K="during")) == "AA"
        await run("administrator", "legal-hold", "lift", hold)
        assert (await run("auditor", "erasure", "approve", erasure))["status"] == "partly erased"
        assert [each["valueString"] for each in await ward.stored("Observation")] == ["during"]
        assert await results() == {"during"}
        assert await ward.send(oru(3, pid(), "O3", K="after")) == "AA"
        assert await results() == {"during", "after"}
