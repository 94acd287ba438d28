"""Hospital B searches while hospital A, which wrote some of the records, grants no keys."""

from typing import Any

import pytest

from client.wallets.wallet import Wallet
from gateway.keys.awaited_keys import AwaitedKeys
from ledger.schema.consent import AccessEntry
from tests.gateway.http.harness import Harness, Reply

LISTS = ("Condition", "Observation", "Procedure", "Patient")


class Outage:
    """Liz permits hospital B, which wrote a Condition and has no key of hospital A."""

    def __init__(self, harness: Harness, patch: pytest.MonkeyPatch) -> None:
        self.harness, self.waits = harness, 0
        wait = AwaitedKeys._wait_for_grants

        async def counted(*arguments: Any) -> None:
            self.waits += 1
            await wait(*arguments)

        patch.setattr(AwaitedKeys, "_wait_for_grants", counted)
        harness.b.gateway.reader._awaited_keys._grant_timeout_s = 0.01

    async def begin(self) -> tuple[Wallet, bytes]:
        """Returns Liz's wallet and her permission."""
        self.liz, wallet = await self.harness.liz()
        consent = await self.harness.grant(wallet)
        own = {"resourceType": "Condition", "subject": {"reference": f"Patient/{self.liz.hex()}"}}
        assert (await self.harness.b.post("/Condition", own)).status == 201
        await self.harness.a.stop()
        return wallet, consent

    async def search(self, kind: str, who: str = "clinician") -> Reply:
        name = "_id" if kind == "Patient" else "patient"
        return await self.harness.b.get(f"/{kind}?{name}={self.liz.hex()}", who=who)

    def unreleased(self) -> list[AccessEntry]:
        author = self.harness.a.gateway.chain.owner
        entries = self.harness.accesses(self.liz)
        return [
            entry
            for entry in entries
            if any(content.author == author for content in entry.contents)
        ]


@pytest.fixture
def outage(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> Outage:
    return Outage(harness, monkeypatch)


async def test_lists_warn_and_only_the_first_waits_and_is_logged(outage: Outage) -> None:
    await outage.begin()
    await outage.search("Condition")
    logged, b = outage.unreleased(), outage.harness.b
    assert logged
    for who in ("clinician", "service"):
        replies = [await outage.search(kind, who) for kind in LISTS]
        everything = f"/Patient/{outage.liz.hex()}/$everything"
        replies += [await b.get(everything + query, who=who) for query in ("", "?_type=Procedure")]
        assert [reply.status for reply in replies] == [200] * 6
        assert [len(reply.resources) for reply in replies] == [1, 0, 0, 0, 1, 0]
        for reply in replies:
            assert b"search.incomplete" in reply.body
            assert b"awaited-member" in reply.body
    read = await b.get(f"/Patient/{outage.liz.hex()}")
    assert (read.status, read.reason) == (503, "key.not_granted")
    assert (outage.waits, outage.unreleased()) == (1, logged)


async def test_key_is_asked_for_again_once_its_author_is_connected(outage: Outage) -> None:
    await outage.begin()
    await outage.search("Condition")
    logged = len(outage.unreleased())
    chain: Any = outage.harness.b.gateway.chain
    chain.peers = lambda: [{"member": "hospital-a", "connected": False}]
    await outage.search("Condition")
    assert (outage.waits, len(outage.unreleased())) == (1, logged)
    chain.peers = lambda: [{"member": "hospital-a", "connected": True}]
    await outage.search("Condition")
    assert outage.waits == 2
    assert len(outage.unreleased()) > logged


async def test_key_is_asked_for_again_if_the_logged_access_would_not_get_it(outage: Outage) -> None:
    wallet, consent = await outage.begin()
    await outage.search("Condition")
    await outage.harness.revoke(wallet, consent)
    assert b"awaited-member" not in (await outage.search("Condition")).body
    renewed = await outage.harness.grant(wallet)
    await outage.search("Condition")
    await outage.search("Condition")
    assert outage.waits == 2
    assert any(entry.cited == renewed for entry in outage.unreleased())
