"""Two hospitals each approve their own part of a joined person's erasure."""

import asyncio
from pathlib import Path

import pytest

from tests.cli.member_commands import settings
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.http.decision_table import Person
from tests.gateway.http.harness import Harness
from tests.gateway.http.helpers import save_wallets
from tests.gateway.http.joins import admitted, join


async def test_each_approver_is_told_about_their_own_part(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    a = harness.a
    card, wallet = await harness.liz()
    guest = await admitted(harness)
    await join(harness, guest, wallet)
    harness.clock.follow_real_time()
    (folder := tmp_path / "commands").mkdir()
    people = [Person("liz", a, wallet), Person("admin", a, a.staff["administrator"])]
    people.append(Person("officer", harness.b, harness.b.staff["auditor"]))
    save_wallets(folder, harness, people)

    async def run(who: str, *words: str) -> Outcome:
        with settings(folder, a.runner.url):
            return await asyncio.to_thread(Terminal(capsys).run, *words, "--as", who, "--json")

    assert (await run("admin", "legal-hold", "place", "--patient", card.hex())).code == 0
    erasure = (await run("liz", "erasure", "request")).document["erasure"]
    # Only hospital B's part is due, and hospital A may not approve it.
    assert "erasure.on_hold" in (await run("admin", "erasure", "approve", erasure)).err

    # Hospital B's privacy officer may not learn whether the card's ID exists.
    hidden = (await run("officer", "erasure", "approve", erasure)).error
    assert hidden == (await run("officer", "erasure", "approve", "ab" * 32)).error
    assert "erasure list --patient" in hidden["fix"]
    listed = await run("officer", "erasure", "list", "--patient", guest[:32])
    approved = await run("officer", "erasure", "approve", listed.document["erasures"][0]["id"])
    assert approved.document["status"] == "partly erased"
