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


async def test_rejected_approval_names_the_obstacle_of_the_approvers_own_part(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    a = harness.a
    card, wallet = await harness.liz()
    await join(harness, await admitted(harness), wallet)
    harness.clock.follow_real_time()
    (folder := tmp_path / "commands").mkdir()
    people = [Person("liz", a, wallet), Person("admin", a, a.staff["administrator"])]
    save_wallets(folder, harness, people)

    async def run(who: str, *words: str) -> Outcome:
        with settings(folder, a.runner.url):
            return await asyncio.to_thread(Terminal(capsys).run, *words, "--as", who, "--json")

    assert (await run("admin", "legal-hold", "place", "--patient", card.hex())).code == 0
    erasure = (await run("liz", "erasure", "request")).document["erasure"]
    # Only hospital B's part is due, and hospital A may not approve it.
    assert "erasure.on_hold" in (await run("admin", "erasure", "approve", erasure)).err
