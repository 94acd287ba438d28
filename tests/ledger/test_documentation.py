"""Actions and tables are documented, and invariant citations match docs/ledger.md."""

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, get_args

import pytest

from ledger.access.patient_queries import local_log
from ledger.actions import Action
from ledger.governance.lost_quorum import recover
from ledger.queries import validators
from ledger.request import BlockContext
from ledger.rules import RULES, TABLES
from ledger.schema.goods import (
    LotAmend,
    PartyRegister,
    ProductRegister,
    ProductShare,
    RegisterAssign,
)
from ledger.schema.identity import KeyRotate
from ledger.schema.stock import NoticePost
from ledger.schema.supply_fields import LotFacts
from ledger.state import DecodedState, Overlay
from ledger.supply.cards import ask_for_count
from tests.ledger.care_scenario import care_scenario
from tests.ledger.governance_harness import agree, card_of, change, decide, joining, leave
from tests.ledger.harness import Harness, digest, key, person
from tests.ledger.supply.harness import (
    COLD,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
    reading,
)
from tests.ledger.supply.quality_harness import (
    CASE,
    acknowledgment,
    closing,
    quarantine,
    recall,
    suspect_report,
    verification_request,
    verification_response,
)
from tests.ledger.supply.stock_harness import register_group

ROOT: Final = Path(__file__).parents[2]
PAGE: Final = (ROOT / "docs" / "ledger.md").read_text()
FOLDERS: Final = ("ledger", "node", "gateway", "client", "simulator", "tests", "docs")
_CITATION: Final = re.compile(r"\b[Ii]nvariants?\s+(\d+(?:(?:,\s+|\s+and\s+|\s+to\s+)\d+)*)")


def cited(text: str) -> Iterator[int]:
    """Yields the invariant numbers that a text cites, as in "invariants 2, 3 and 7 to 9"."""
    for numbers in _CITATION.findall(text):
        for part in re.split(r",\s+|\s+and\s+", numbers):
            first, *last = map(int, re.split(r"\s+to\s+", part))
            yield from range(first, (last or [first])[0] + 1)


def test_every_action_is_documented() -> None:
    assert set(RULES) == set(get_args(Action))
    assert not [kind for kind in RULES if not kind.__doc__]


def test_every_key_is_listed_and_no_other() -> None:
    """`TABLES` has every table that the schema declares, and each has a description."""
    described = {}
    for path in (ROOT / "ledger" / "schema").glob("*.py"):
        for node, following in pairwise([*ast.parse(path.read_text()).body, ast.Pass()]):
            match node:
                case ast.AnnAssign(
                    target=ast.Name(name), value=ast.Call(ast.Name("Table" | "MeteredTable"))
                ):
                    assert name not in described
                    described[name] = isinstance(following, ast.Expr)
    assert described == dict.fromkeys(TABLES, True)


def test_no_prefix_begins_with_another() -> None:
    """Otherwise one table's entries could fall in another table's key range."""
    for one, following in pairwise(sorted(each.prefix for each in TABLES.values())):
        assert not following.startswith(one)


def test_every_table_is_used_with_its_entry_type(monkeypatch: pytest.MonkeyPatch) -> None:
    """Watches all reads and writes in scenarios that touch every table."""
    seen: dict[bytes, set[type]] = defaultdict(set)

    def watch(method: Callable[..., Any]) -> Callable[..., Any]:
        def watched(self: object, key: bytes, codec: Any, *entry: Any) -> Any:
            table = next(each for each in TABLES.values() if key.startswith(each.prefix))
            seen[table.prefix].add(codec.shape)
            return method(self, key, codec, *entry)

        return watched

    monkeypatch.setattr(DecodedState, "read", watch(DecodedState.read))
    monkeypatch.setattr(Overlay, "write", watch(Overlay.write))
    care = Harness()
    for block in care_scenario(Harness()):
        care.commit(*block)
    local_log(care.state, "hospital-a")
    blocking = KeyRotate(person("doctor-a"), key("nobody").public, None, 0)
    assert Harness().submit("admin-a", blocking).ok
    supply_scenario(SupplyHarness())
    ask_for_count(Overlay(DecodedState(care.state)), "hospital-a", lot(), 0)
    changing = Harness()
    agree(changing, joining("in", card_of("clinic")), "clinic")
    leave(changing, "hospital-a", "clinic")
    assert decide(Harness(), change("terms", term_blocks=5), ("admin-a", "admin-b", "admin-w")).ok
    lost = Harness()
    survivors = ("hospital-a", "hospital-b")
    recover(
        Overlay(DecodedState(lost.state)), BlockContext(1, 1), validators(lost.state), survivors
    )
    assert seen == {each.prefix: {each.shape} for each in TABLES.values()}, (
        "use each new table in tests/ledger/care_scenario.py, or in supply_scenario below"
    )


def supply_scenario(chain: SupplyHarness) -> None:
    """Runs a scenario that touches every supply chain table."""
    one, two = pack("1", COLD), pack("2", COLD)
    bulk = quantities((lot("bulk", COLD), 5, 0, "KGM"))
    register_group(chain)
    owed = quantities((lot("owed"), 5, 0, ""))
    assert chain.commission("manufacturer", quantities=owed, event_time_ms=0).ok
    for receiver, at_ms in (("hospital", chain.timestamp_ms), ("pharmacy", chain.timestamp_ms - 9)):
        fields: dict[str, Any] = {"quantities": owed, "event_time_ms": at_ms, "may_wait": True}
        assert chain.ship("manufacturer", receiver, **fields).ok
    assert chain.submit("manufacturer-service", PartyRegister("9521141000014")).ok
    assert chain.submit("manufacturer-service", ProductShare(COLD, "hospital", digest("sealed"))).ok
    expires_ms = chain.timestamp_ms + 900_000_000
    assert chain.commission("manufacturer", one, two, expires_ms=expires_ms, quantities=bulk).ok
    assert chain.pack("manufacturer", CASE, one).ok
    assert chain.attach("manufacturer", CASE, "manufacturer-logger").ok
    start_ms = chain.timestamp_ms
    chain.pass_time(4_000_000)
    warm = reading("manufacturer-logger", start_ms, start_ms + 4_000_000, 12_000, 12_000)
    assert chain.observe("manufacturer", "sensor_reporting", CASE, readings=(warm,)).ok
    assert chain.unpack("manufacturer", CASE).ok
    mixed = chain.event(
        "transformation",
        None,
        "x",
        quantities=bulk,
        outputs=groups(["urn:bag"]),
        lot=LotFacts("BAG", None),
        part_of=bytes(32),
        transformation=bytes(32),
    )
    assert chain.capture("manufacturer", mixed).ok
    assert chain.commission("manufacturer", quantities=bulk).ok
    assert chain.ship("manufacturer", "hospital", two, quantities=bulk).ok
    assert chain.receive("hospital", two).ok
    assert chain.pack("hospital", "urn:tote", two).ok
    assert chain.dispense("hospital", two).ok
    vague = quantities((lot("owed"), 1, 0, "KGM"))
    assert chain.observe("pharmacy", "inspecting", quantities=vague, disposition="damaged").ok
    assert chain.capture("hospital", chain.event("transformation", None, "x", binding=False)).ok
    chain.recall(pack("faulty"))
    assert chain.commission("manufacturer", pack("sold")).ok
    assert chain.ship("manufacturer", None, pack("sold")).ok
    assert chain.commission("hospital", pack("sold"), vouched=True).ok
    assert chain.commission("pharmacy", pack("sold"), vouched=True).ok
    foreign = pack("1", "09529999000013")
    assert chain.commission("pharmacy", foreign, expires_ms=expires_ms, vouched=True).ok
    assert chain.commission("manufacturer", quantities=bulk).ok
    assert chain.ship("manufacturer", None, quantities=bulk).ok
    assert chain.receive("manufacturer", quantities=bulk, disposition="returned", vouched=True).ok
    assert chain.pack("manufacturer", "urn:crate", quantities=bulk).ok
    assert chain.dispense("hospital", quantities=bulk).ok  # The receipt is implied.
    for _ in range(16):
        assert chain.observe("manufacturer", "inspecting", one).ok
    late = pack("late")
    assert chain.commission("manufacturer", late).ok
    chain.pass_time(60_000)
    assert chain.pack("manufacturer", "urn:box", late).ok
    unpacked_ms = chain.timestamp_ms + 30_000
    chain.pass_time(60_000)
    assert chain.ship("manufacturer", "hospital", "urn:box").ok
    assert chain.receive("hospital", "urn:box").ok
    assert chain.unpack("manufacturer", "urn:box", late, event_time_ms=unpacked_ms).ok
    refill = pack("refill")
    assert chain.commission("manufacturer", refill).ok
    assert chain.pack("manufacturer", "urn:bin", refill).ok
    assert chain.pack("manufacturer", "urn:cart", "urn:bin").ok
    taken_ms = chain.timestamp_ms + 30_000
    chain.pass_time(60_000)
    assert chain.pack("manufacturer", "urn:bin", refill, may_wait=True).ok
    for step, names in enumerate((("urn:cart", "urn:bin"), ("urn:bin",))):
        assert chain.unpack("manufacturer", *names, event_time_ms=taken_ms + step, may_wait=True).ok
    stray, made_ms = pack("stray"), chain.timestamp_ms
    assert chain.commission("manufacturer", stray).ok
    chain.pass_time(60_000)
    assert chain.ship("manufacturer", "hospital", stray).ok
    assert chain.ship(
        "manufacturer", "pharmacy", stray, event_time_ms=made_ms + 30_000, may_wait=True
    ).ok
    assert chain.dispense("hospital", pack("unknown"), binding=False).ok
    five, ten = (quantities((lot("counted"), count, 0, "")) for count in (5, 10))
    assert chain.commission("manufacturer", lot=None, quantities=ten).ok
    assert chain.pack("manufacturer", "urn:counted", quantities=five).ok
    assert chain.ship("manufacturer", "pharmacy", "urn:counted", quantities=five).ok
    assert chain.receive("pharmacy", quantities=five).ok
    complete = "completeness_verified"
    assert chain.observe("pharmacy", "stock_taking", disposition=complete, quantities=ten).ok
    assert chain.observe("pharmacy", "holding", quantities=five, stands_for=bytes(32)).ok
    actions = (
        recall(lot(gtin=COLD), late),
        acknowledgment(),
        closing(lift=True),
        RegisterAssign(COLD, "rival"),
        LotAmend(lot(gtin=COLD), expires_ms + 1, "Shortage"),
        quarantine(one),
        suspect_report(one),
        suspect_report(pack("never-made"), "early"),
        verification_request(one),
        verification_response("genuine"),
        NoticePost("shortage", f"01/{COLD}", None, expires_ms, ""),
        ProductRegister("09521141012369", None, 0, None, False, None, None, group="197361"),
    )
    assert chain.submit("manufacturer-admin", *actions).ok


def test_invariants_are_numbered_and_cited_by_their_tests() -> None:
    sections = re.findall(r"^### (\d+)\. .*?(?=^##)", PAGE, re.MULTILINE | re.DOTALL)
    assert sections == [str(number) for number in range(1, len(sections) + 1)]
    for section in re.finditer(r"^### (\d+)\. .*?(?=^##)", PAGE, re.MULTILINE | re.DOTALL):
        tests = re.findall(r"`(tests/[a-z_/]+\.py)`", section[0])
        assert tests
        for test in tests:
            assert int(section[1]) in set(cited((ROOT / test).read_text())), (section[1], test)


def test_citations_name_the_page_and_an_existing_invariant() -> None:
    wrong = []
    for path in (path for folder in FOLDERS for path in (ROOT / folder).rglob("*.[mp][dy]")):
        text = path.read_text()
        numbers = set(cited(text)) if "nvariant" in text else set()
        if numbers and "ledger.md" not in text:
            wrong.append(f"{path}: does not name docs/ledger.md")
        wrong += [f"{path}: {each}" for each in numbers if f"\n### {each}. " not in PAGE]
    assert not wrong


def test_citations_are_found() -> None:
    text = "(invariant 3), Invariants 7 to\n9 and 13, invariants 1, 2 and 5; invariant S1"
    assert list(cited(text)) == [3, 7, 8, 9, 13, 1, 2, 5]
