"""What concerns only other members costs a member's alerts nothing but a few reads to skip it."""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import ClaimDecide
from ledger.schema.supply_fields import LotFacts
from ledger.state import decoded
from ledger.supply.events.facts import facts_of
from ledger.supply.queries.alerts import _SOURCES, CORRECTED_MS, Source, View, _expiring
from node.api.routes.stock_alerts import stock_alerts
from tests.ledger.harness import CountingState
from tests.ledger.supply.bags import MEMBERS
from tests.ledger.supply.harness import (
    COLD,
    RIVALS,
    TAG,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
)
from tests.ledger.supply.quality.excursion_helpers import attach, warm
from tests.ledger.supply.quality_harness import (
    PRODUCT,
    closing,
    disposal,
    quarantine,
    quarantine_lift,
    recall,
    sold_to,
    suspect_report,
    verification_request,
    verification_response,
)
from tests.ledger.supply.stock_harness import notice

MEMBER = "rival"
DISPOSITIONS = ("damaged", "conformant", "completeness_verified")
FOREIGN = "00300010123455"
Cause = Callable[[SupplyHarness, int], Iterator[None]]
"""Raises an alert for members other than `MEMBER`, yields, and then ends it if time does not."""


def recalled(chain: SupplyHarness, number: int) -> Iterator[None]:
    name = str(number)
    assert chain.commission("manufacturer", pack(name), lot=name).ok
    assert chain.submit("manufacturer-admin", recall(lot(name), name=name)).ok
    yield
    assert chain.submit("manufacturer-admin", closing(name, lift=number % 2 == 0)).ok


def recalled_in_a_mixture(chain: SupplyHarness, number: int) -> Iterator[None]:
    """Recalls a pack by serial number, which the hospital has mixed and given."""
    name, bag = str(number), f"urn:bag:{number}"
    assert chain.commission("manufacturer", pack(name)).ok
    sold_to(chain, "hospital", pack(name))
    mixing = chain.event("transformation", None, "other", [pack(name)], outputs=groups([bag]))
    assert chain.capture("hospital", mixing).ok
    assert chain.dispense("hospital", bag).ok
    assert chain.submit("manufacturer-admin", recall(pack(name), name=name)).ok
    yield
    assert chain.submit("manufacturer-admin", closing(name)).ok


def recalled_entirely(chain: SupplyHarness, number: int) -> Iterator[None]:
    name = str(number)
    assert chain.commission("manufacturer", pack(name)).ok
    assert chain.submit("manufacturer-admin", recall(PRODUCT, name=name)).ok
    yield
    assert chain.submit("manufacturer-admin", closing(name)).ok


def suspected(chain: SupplyHarness, number: int) -> Iterator[None]:
    name = str(number)
    reports = [suspect_report(pack(name), name + each) for each in "ab"]
    assert chain.submit("pharmacy-nurse", *reports).ok
    yield
    for _ in questioned(chain, number):
        pass


def without_a_lot(chain: SupplyHarness, number: int) -> Iterator[None]:
    """Reports a tote that is unknown, or that was emptied and passed on."""
    name, tote = str(number), f"urn:tote:{number}"
    assert chain.submit("pharmacy-nurse", suspect_report(tote, name)).ok
    if number % 2:
        assert chain.commission("manufacturer", pack(name)).ok
        assert chain.pack("manufacturer", tote, pack(name)).ok
        assert chain.unpack("manufacturer", tote).ok
        sold_to(chain, "hospital", tote)
    yield


def questioned(chain: SupplyHarness, number: int) -> Iterator[None]:
    name = str(number)
    assert chain.submit("pharmacy-nurse", verification_request(pack(name), name)).ok
    yield
    assert chain.submit("manufacturer-admin", verification_response("genuine", name)).ok


def warmed(chain: SupplyHarness, number: int) -> Iterator[None]:
    item, case = pack(str(number), COLD), f"urn:case:{number}"
    assert chain.commission("manufacturer", item).ok
    assert chain.pack("manufacturer", case, item).ok
    attach(chain, "manufacturer", case)
    warm(chain, "manufacturer", case, 3)
    assert chain.detach("manufacturer", case, "manufacturer-logger").ok
    yield
    if number % 4 == 0:
        assert chain.unpack("manufacturer", case, item).ok
        case = item
    assert chain.submit("manufacturer-admin", disposal(case, "destroy" if number else "release")).ok
    if number:
        assert chain.observe("manufacturer", "destroying", case).ok


def quarantined(chain: SupplyHarness, number: int) -> Iterator[None]:
    subject = lot(str(number))
    assert chain.submit("manufacturer-admin", quarantine(subject)).ok
    yield
    assert chain.submit("manufacturer-admin", quarantine_lift(subject, "manufacturer")).ok


def claimed(chain: SupplyHarness, number: int) -> Iterator[None]:
    items = [pack(str(number), FOREIGN)]
    intake = chain.event("object", "ADD", "x", items, lot=LotFacts("L1", None), vouched=True)
    assert chain.capture("pharmacy", intake).ok
    assert chain.capture("hospital", intake).ok
    yield
    assert chain.submit("regulator-admin", ClaimDecide("hospital", facts_of(intake), False)).ok


def copied(chain: SupplyHarness, number: int) -> Iterator[None]:
    item, case, at_ms = pack(str(number)), f"urn:case:{number}", chain.timestamp_ms - 9
    assert chain.commission("manufacturer", item, event_time_ms=at_ms).ok
    assert chain.pack("manufacturer", case, item, event_time_ms=at_ms + 1).ok
    assert chain.ship("manufacturer", "hospital", item, event_time_ms=at_ms + 3).ok
    assert chain.ship("manufacturer", "wholesaler", case, event_time_ms=at_ms + 2).ok
    yield


def disputed(chain: SupplyHarness, number: int) -> Iterator[None]:
    item, case, at_ms = pack(str(number)), f"urn:case:{number}", chain.timestamp_ms - 9
    assert chain.commission("manufacturer", item, event_time_ms=at_ms).ok
    assert chain.pack("manufacturer", case, item, event_time_ms=at_ms + 1).ok
    assert chain.ship("manufacturer", "hospital", case, event_time_ms=at_ms + 3).ok
    assert chain.unpack("manufacturer", case, item, event_time_ms=at_ms + 2).ok
    assert chain.dispense("hospital", item, binding=False, disputes=True).ok
    yield


def taken_in(chain: SupplyHarness, number: int) -> Iterator[None]:
    item = pack(str(number))
    assert chain.commission("manufacturer", item).ok
    assert chain.ship("manufacturer", None, item).ok
    assert chain.commission("hospital", item, vouched=True).ok
    yield


def reported_by_lot(chain: SupplyHarness, number: int) -> Iterator[None]:
    name, at_ms = str(number), chain.timestamp_ms
    assert chain.commission("manufacturer", pack(name), lot=name).ok
    assert chain.ship("manufacturer", "hospital", pack(name), event_time_ms=at_ms + 1).ok
    fields: dict[str, Any] = {
        "quantities": quantities((lot(name), 1, 0, "")),
        "event_time_ms": at_ms,
    }
    assert chain.observe("manufacturer", "inspecting", disposition="damaged", **fields).ok
    assert chain.submit("manufacturer-admin", quarantine_lift(lot(name), "manufacturer")).ok
    yield


def expiring(after_ms: int) -> Cause:
    def cause(chain: SupplyHarness, number: int) -> Iterator[None]:
        name, expires_ms = str(number), chain.timestamp_ms + after_ms
        assert chain.commission("manufacturer", pack(name), lot=name, expires_ms=expires_ms).ok
        yield
        assert chain.observe("manufacturer", "destroying", pack(name)).ok

    return cause


def needed(chain: SupplyHarness, number: int) -> Iterator[None]:
    name, expires_ms = str(number), chain.timestamp_ms + 9 * DAY_MS
    assert chain.commission("manufacturer", pack(name), lot=name, expires_ms=expires_ms).ok
    need = notice(chain, "need", lot(name), days=80)
    assert chain.submit("hospital-nurse", need).ok
    yield
    until_ms = chain.timestamp_ms + DAY_MS if number % 2 else None
    assert chain.submit("hospital-nurse", replace(need, until_ms=until_ms)).ok


def story(text: str, order: str, ending: str = "") -> Cause:
    """Gives the hospital 10 bags of a new lot. The events in `text` are dated in the order of the
    text, and arrive in `order` and then in the order `ending`."""

    def cause(chain: SupplyHarness, number: int) -> Iterator[None]:
        name, start_ms = str(number), chain.timestamp_ms - 100
        lines = f"{text}, M shipping 10 H, H receiving 10".split(", ")

        def capture(index: int) -> None:
            who, step, *words = lines[index].split()
            named = [f"urn:{it}:{name}" for it in words if it in {"case", "tote"}]
            amounts = [(lot(name), int(it), 0, "") for it in words if it.isdigit()]
            fields: dict[str, Any] = {
                "event_time_ms": start_ms + index,
                "quantities": quantities(*amounts),
                "receiver": MEMBERS.get(words[-1]),
                "disposition": words[-1] if words[-1] in DISPOSITIONS else None,
                "tag": TAG if step == "dispensing" else None,
                "may_wait": True,
            }
            if step.endswith("packing"):
                send = chain.pack if step == "packing" else chain.unpack
                assert send(MEMBERS[who], *named, **fields).ok
            else:
                assert chain.observe(MEMBERS[who], step, *named, **fields).ok

        bags = quantities((lot(name), 10, 0, ""))
        assert chain.commission("manufacturer", lot=name, quantities=bags, event_time_ms=0).ok
        for index in (-2, -1, *map(int, order)):
            capture(index)
        yield
        for index in map(int, ending):
            capture(index)

    return cause


class Row(NamedTuple):
    """A `cause` of a source's alerts, and whether it `lasts` for good."""

    cause: Cause
    lasts: bool = False


SHIPPED = story("H shipping 10 P, P receiving 4, P receiving 6", "01", "2")
ROWS = {
    "_recalls": Row(recalled),
    "_recalls by serial number": Row(recalled_in_a_mixture),
    "_recalls of a product": Row(recalled_entirely),
    "_suspects": Row(suspected),
    "_suspects without a lot": Row(without_a_lot, lasts=True),
    "_suspects in dispute": Row(disputed, lasts=True),
    "_excursions": Row(warmed),
    "_quarantines": Row(quarantined),
    "_doubtful_holds": Row(
        story(
            "H packing case 10, H unpacking case 6, H inspecting 2 damaged, H shipping 4 P, "
            "P receiving 4, P inspecting 3 damaged" + ", P inspecting 3 conformant" * 2,
            "0234561",
            "7",
        )
    ),
    "_claims": Row(claimed),
    "_debts": Row(
        story(
            "H shipping 10 P, P receiving 10, P shipping 10 H, H receiving 10, H shipping 10 W",
            "40",
            "123",
        )
    ),
    "_contradictions": Row(copied),
    "_corrections": Row(story("H shipping 5 P, H void_shipping 5 P, P dispensing 3", "021")),
    "_lot_reports": Row(reported_by_lot, lasts=True),
    "_recounts": Row(
        story(
            "H packing case 5, H packing tote 5, H dispensing 1, H shipping case P, "
            "H stock_taking 5 completeness_verified",
            "0123",
            "4",
        )
    ),
    "_expired": Row(expiring(60_000)),
    "_verifications": Row(questioned),
    "_incoming": Row(SHIPPED),
    "_outgoing": Row(SHIPPED),
    "_taken_in": Row(taken_in),
    "_low_stock": Row(story("H dispensing 9", "0")),
    "_notices": Row(needed),
    "_expiring": Row(expiring(9 * DAY_MS)),
}
SKIPPING_READS = dict.fromkeys(("_suspects", "_excursions", "_quarantines", "_claims"), 5) | {
    "_suspects in dispute": 7,
    "_contradictions": 9,
    "_lot_reports": 5,
}
"""What it costs to skip over any number of others' inquiries to the member's own subjects."""


def sources(chain: SupplyHarness, member: str) -> dict[str, Source]:
    names = ("_taken_in", "_low_stock", "_notices")
    of_stock = dict(zip(names, stock_alerts(chain.recent(member), chain.gtins_in), strict=True))
    return {each.__name__: each for each in (*_SOURCES, _expiring)} | of_stock


def reads(chain: SupplyHarness, entries: dict[bytes, bytes], at_ms: int) -> dict[str, int]:
    counts = {}
    for name, source in sources(chain, MEMBER).items():
        state = CountingState(entries)
        view = View(decoded(state), MEMBER, at_ms)
        assert view.subjects  # The sources of a page share these reads.
        list(source(view, b""))
        counts[name] = state.reads
    return counts


@pytest.mark.parametrize("title", sorted({*sources(SupplyHarness(), MEMBER), *ROWS}))
def test_the_alerts_of_others_cause_no_reads(title: str) -> None:
    chain, row, own = SupplyHarness(), ROWS[title], pack("own", RIVALS)
    name = title.split(maxsplit=1)[0]
    assert chain.commission(MEMBER, own, expires_ms=chain.timestamp_ms + DAY_MS).ok
    holds = (recall(lot(gtin=RIVALS)), quarantine(own), suspect_report(own))
    assert chain.submit(f"{MEMBER}-admin", *holds).ok
    alone, causes = dict(chain.state.entries), [row.cause(chain, it) for it in range(8)]

    def grown(at_ms: int, allowed: int = 0) -> set[str]:
        before, after = reads(chain, alone, at_ms), reads(chain, chain.state.entries, at_ms)
        return {each for each in after if after[each] > before[each] + allowed * (each == name)}

    for each in causes:
        next(each)
    at_ms = chain.timestamp_ms + 3_600_000
    views = (View(decoded(chain.state), it, at_ms) for it in MEMBERS.values())
    assert any(found for it in views for _, found in sources(chain, it.member)[name](it, b""))
    allowed = SKIPPING_READS.get(title, SKIPPING_READS.get(name, 0))
    assert not grown(at_ms, allowed)
    for each in causes:
        next(each, None)
    # Contradictions are filed by period, so skipping over them ends only with the next one.
    ended_ms = chain.timestamp_ms + CORRECTED_MS * (1 + (name == "_contradictions"))
    assert row.lasts or not grown(ended_ms)
