"""One opening of a chart is one look, in every list and count."""

from typing import Any

from ledger.access.looks import PAUSE_MS
from tests.gateway.http.harness import Harness, Hospital, observation, patient


async def listed(at: Hospital, path: str) -> list[Any]:
    """Returns a list as the privacy officer, one item per page so that pages cut through looks."""
    items, after = [], ""
    while True:
        page = (await at.get(f"{at.runner.url}/v1/{path}?limit=1{after}", who="auditor")).document
        items += page["items"]
        if page["next"] is None:
            return items
        after = f"&after={page['next']}"


async def counts(at: Hospital) -> list[Any]:
    path = f"/v1/organizations/{at.gateway.chain.member}/access-counts"
    return (await at.get(at.runner.url + path, who="auditor")).document["items"]


async def test_an_opening_is_one_look_in_every_list(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    await harness.grant(wallet)
    own = observation() | {"subject": {"reference": f"Patient/{liz.hex()}"}}
    assert (await harness.b.post("/Observation", own)).status == 201
    for openings in (1, 2):
        harness.clock.now_s += PAUSE_MS / 1_000 + 1
        harness.a.tokens.clear()
        harness.b.tokens.clear()
        for path in ("/$everything", "", "/$everything", ""):
            assert (await harness.b.get(f"/Patient/{liz.hex()}{path}")).status == 200
        await harness.commit_reads()
        staff = [row["logged"] for row in await listed(harness.b, "gateway/accesses")]
        for entries in (staff, await listed(harness.a, f"patients/{liz.hex()}/accesses")):
            assert len(entries) > 2 * openings
            assert [entry["continues"] for entry in entries].count(None) == openings
        rows = await counts(harness.b)
        assert sum(row["looks"] for row in rows) == openings
        on_basis = {row["basis"]: row["looks_on_basis"] for row in rows}
        assert on_basis == {"author": openings, "consent": openings}


async def test_a_search_by_name_opens_no_chart(harness: Harness) -> None:
    liz, _ = await harness.liz()
    await harness.a.post("/Patient", patient("Lizzard"))
    assert len((await harness.a.get("/Patient?family=Liz")).resources) == 2
    await harness.a.get(f"/Patient/{liz.hex()}/$everything")
    await harness.commit_reads()
    found = [row["only_details"] for row in await listed(harness.a, "gateway/accesses")]
    assert found[:2] == [True, True]
    assert False in found[2:]
