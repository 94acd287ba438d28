"""Two hospitals each approve their own part of a joined person's erasure."""

import asyncio
from pathlib import Path

import pytest

from client.wallets.wallet import Wallet, recipient
from ledger.schema.care import ERASURE, ErasureApprove
from ledger.state import decoded
from tests.cli.member_commands import settings
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.http.apps import enroll_app
from tests.gateway.http.decision_table import Person
from tests.gateway.http.harness import Harness, Hospital
from tests.gateway.http.helpers import save_wallets
from tests.gateway.http.joins import admitted, allergic, join, result, wait_out, written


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


async def joined(harness: Harness) -> tuple[Wallet, str, str]:
    """Returns a card from hospital A, its joined pseudonym at B, and the path of B's result."""
    _, wallet = await harness.liz()
    guest = await admitted(harness)
    record = await written(harness.b, result("kept"))
    await join(harness, guest, wallet)
    wait_out(harness)
    return wallet, guest[:32], f"/Observation/{record}"


async def request_erasure(harness: Harness, wallet: Wallet) -> None:
    builder = harness.builder(wallet)
    builder.request_erasure(wallet.principal)
    await harness.finish(builder)


async def approve(harness: Harness, site: Hospital, owner: bytes) -> None:
    state = decoded(harness.solo.store.state)
    while parts := [
        part for part, entry in ERASURE.page(state, owner, 9) if entry.ended_ms is None
    ]:
        await harness.submit(site.staff["administrator"], ErasureApprove(parts[0]))
    await harness.settled()


@pytest.mark.parametrize("scope", [(), ("--category", "general")], ids=["all", "general"])
async def test_partly_erased_patient_denies_and_permits_by_command(
    harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str], scope: tuple[str, ...]
) -> None:
    a, b = harness.a, harness.b
    wallet, _, path = await joined(harness)
    await request_erasure(harness, wallet)
    await approve(harness, a, wallet.principal)
    harness.clock.follow_real_time()
    for site in (a, b):
        site.tokens.clear()
    (folder := tmp_path / "commands").mkdir()
    save_wallets(folder, harness, [Person("liz", a, wallet)])

    async def run(*words: str) -> None:
        with settings(folder, a.runner.url):
            done = await asyncio.to_thread(Terminal(capsys).run, *words, "--as", "liz", "--json")
        assert done.code == 0, done.out + done.err

    assert [(await site.get(path)).status for site in (a, b)] == [403, 200]
    await run("consent", "grant", b.staff["clinician"].principal.hex(), "--deny", *scope)
    await run("consent", "grant", "hospital-a", "--standing", *scope)
    assert [(await site.get(path)).status for site in (a, b)] == [200, 403]
    await run("erasure", "request", *scope)


async def test_emergency_is_opened_for_the_card_while_it_governs_anything(harness: Harness) -> None:
    wallet, guest, _ = await joined(harness)
    await request_erasure(harness, wallet)
    await approve(harness, harness.a, wallet.principal)
    details = await harness.b.get(f"{harness.b.runner.url}/v1/principals/{guest}")
    assert details.document["card"] == wallet.principal.hex()
    everything = f"/Patient/{wallet.principal.hex()}/$everything"
    assert (await harness.a.get(everything)).status == 403
    await allergic(harness.b, guest)
    builder = harness.builder(harness.a.staff["clinician"])
    note = builder.note("why", wallet.principal, (recipient(wallet),))
    builder.open_emergency(wallet.principal, note)
    await harness.finish(builder)
    found = await harness.a.get(everything, headers={"Purpose-Of-Use": "ETREAT"})
    types = [resource["resourceType"] for resource in found.resources]
    assert types.count("AllergyIntolerance") == 1
    opened = f"/v1/patients/{wallet.principal.hex()}/emergencies"
    listed = await harness.a.get(harness.a.runner.url + opened)
    assert listed.status == 200, listed.body
    assert len(listed.document["items"]) == 1
    assert (await harness.b.get(harness.b.runner.url + opened)).status == 404


async def test_app_stays_connected_until_the_last_part_is_erased(
    harness: Harness, tmp_path: Path
) -> None:
    wallet, guest, path = await joined(harness)
    app = await enroll_app(harness, harness.b, tmp_path)
    tokens = await app.connect(wallet, await app.permit(wallet))
    await request_erasure(harness, wallet)
    await approve(harness, harness.a, wallet.principal)
    refreshed = await app.refresh(tokens)
    assert refreshed.status == 200, refreshed.body
    assert (await app.get(refreshed.document, path)).status == 200
    await approve(harness, harness.b, bytes.fromhex(guest))
    assert (await app.refresh(refreshed.document)).status == 400
    with harness.b.gateway.database.reading() as rows:
        assert rows.all("SELECT 1 FROM app_connection") == []
