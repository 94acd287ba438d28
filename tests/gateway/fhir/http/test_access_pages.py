"""AuditEvents are paged in the order of the access log, however long it is."""

from typing import Any

import pytest

from client.builder import AccessClaim
from gateway.repository import access_pages, ledger_resources
from tests.gateway.http.harness import Harness

BLOCKS = ((0, 3), (1, 40), (0, 2), (86_400, 35), (4_000, 1))
"""The seconds before each block, and its number of accesses."""
LOGGED = sum(count for _, count in BLOCKS)


async def with_log(harness: Harness) -> str:
    """Registers a patient, logs the accesses in `BLOCKS`, and returns the search for them. Those in
    the blocks with an odd count are the clinician's."""
    liz, _ = await harness.liz()
    chain = harness.a.gateway.chain
    record = bytes.fromhex((await harness.a.get(f"/Patient/{liz.hex()}")).document["id"])
    for pause_s, count in BLOCKS:
        harness.clock.now_s += pause_s
        reader = harness.a.staff["clinician" if count % 2 else "service"].principal
        builder = chain.builder()
        for _ in range(count):
            builder.log_access(AccessClaim(liz, reader, "TREAT", "author", records=(record,)))
        await harness.finish(builder)
    harness.a.tokens.clear()
    return f"/AuditEvent?patient={liz.hex()}"


async def pages(harness: Harness, url: str, who: str = "clinician") -> list[Any]:
    found = []
    link: str | None = url
    while link is not None:
        reply = await harness.a.get(link, who=who)
        assert reply.status == 200, reply.body
        found += reply.resources
        link = reply.link("next")
    return found


def ids(events: list[Any]) -> list[str]:
    return sorted(event["id"] for event in events)


@pytest.mark.slow
async def test_pages_list_what_a_whole_scan_finds(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    search = await with_log(harness)
    whole = await pages(harness, f"{search}&_total=accurate&_count=500")
    assert len(whole) > LOGGED
    times = sorted({event["recorded"].replace("+", "%2B") for event in whole})
    service = harness.a.staff["service"].principal.hex()
    queries = [
        (search, "clinician"),
        (f"{search}&date=gt{times[1]}&date=lt{times[-1]}", "clinician"),
        (f"{search}&agent:identifier={service}", "clinician"),
        ("/AuditEvent?", "auditor"),
        (f"/AuditEvent?date=ge{times[2]}&date=le{times[-2]}", "auditor"),
    ]
    expected = [await pages(harness, f"{url}&_total=accurate", who) for url, who in queries]
    for module in (access_pages, ledger_resources):
        monkeypatch.setattr(module, "LEDGER_SCAN_MAX", 20)
    for (url, who), wanted in zip(queries, expected, strict=True):
        assert len(wanted) > 20, url
        for sort, is_newest_first in (("", True), ("&_sort=-date", True), ("&_sort=date", False)):
            found = await pages(harness, f"{url}{sort}&_count=17", who)
            recorded = [event["recorded"] for event in found]
            assert ids(found) == ids(wanted), url + sort
            assert recorded == sorted(recorded, reverse=is_newest_first), url + sort


async def test_only_a_whole_result_or_an_accurate_search_has_a_total(harness: Harness) -> None:
    search = await with_log(harness)
    total = (await harness.a.get(f"{search}&_count=500")).document["total"]
    assert "total" not in (await harness.a.get(search)).document
    for counting in ("_total=accurate", "_summary=count", "_count=0"):
        assert (await harness.a.get(f"{search}&{counting}")).document["total"] == total
