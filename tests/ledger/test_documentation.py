"""docs/ledger.md says what the code does: actions, lanes, attachments, entries and their keys, and
every invariant that is cited."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, get_args

import pytest

from ledger.access.patient_queries import local_log
from ledger.actions import Action
from ledger.rules import RULES
from ledger.schema.goods import PartyRegister, ProductShare
from ledger.state import DecodedState, Overlay
from tests.ledger.governance_harness import agree, card_of, change, decide, joining, leave
from tests.ledger.harness import Harness, digest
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
    acknowledgement,
    answer,
    doubt,
    quarantine,
    question,
    recall,
)
from tests.ledger.test_execute import a_year_of_care

ROOT: Final = Path(__file__).parents[2]
PAGE: Final = (ROOT / "docs" / "ledger.md").read_text()
FOLDERS: Final = ("ledger", "node", "gateway", "client", "simulator", "tests", "docs")
_CITATION: Final = re.compile(r"\b[Ii]nvariants?\s+(\d+(?:(?:,\s+|\s+and\s+|\s+to\s+)\d+)*)")


def table(heading: str) -> list[list[str]]:
    """The rows of the first table below `heading`, without its head; cells without backticks."""
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    rows = [line for line in section.splitlines() if line.startswith("|")]
    return [[cell.strip().strip("`") for cell in row.split("|")[1:-1]] for row in rows[2:]]


def keys() -> dict[str, bytes]:
    """Every constant of `ledger.schema` that is a key, or what keys begin with, by its name."""
    return {
        name: value
        for path in (ROOT / "ledger" / "schema").glob("*.py")
        for name, value in vars(import_module(f"ledger.schema.{path.stem}")).items()
        if name.endswith(("_KEY", "_PREFIX")) and isinstance(value, bytes)
    }


def cited(text: str) -> Iterator[int]:
    """The numbers of the invariants that a text cites: "invariants 2, 3 and 7 to 9"."""
    for numbers in _CITATION.findall(text):
        for part in re.split(r",\s+|\s+and\s+", numbers):
            first, *last = map(int, re.split(r"\s+to\s+", part))
            yield from range(first, (last or [first])[0] + 1)


class AnyAction:
    """Has every field, and one of everything in it."""

    def __getattr__(self, name: str) -> "AnyAction":
        return AnyAction()

    def __iter__(self) -> "Iterator[AnyAction]":
        yield AnyAction()


def test_every_action_is_listed_with_its_lane_and_its_attachments_and_no_other() -> None:
    listed = {tag: (attachments, lane) for tag, _, _, attachments, lane in table("Actions")}
    expected = {}
    for kind in get_args(Action):
        rule = RULES[kind]
        names = [name.replace("[0]", "[]") for name, _ in rule.attachments(AnyAction())]
        expected[kind.__struct_config__.tag] = (", ".join(names), rule.lane.name.lower())
    assert listed == expected
    assert len(table("Actions")) == len(listed)


def test_every_key_is_listed_and_no_other() -> None:
    assert sorted(row[0] for row in table("State")) == sorted(
        value.decode("ascii") for value in keys().values()
    )


def test_no_key_begins_with_another() -> None:
    """Else an entry of one kind could stand under a key of another, or in its range."""
    for one, following in pairwise(sorted(keys().values())):
        assert not following.startswith(one)


def test_every_entry_is_listed_with_its_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """What is read and written under each key, in stories that touch all of them."""
    seen: dict[str, set[str]] = defaultdict(set)
    prefixes = [prefix for prefix, *_ in table("State")]

    def watch(method: Callable[..., Any]) -> Callable[..., Any]:
        def watched(self: object, key: bytes, codec: Any, *entry: Any) -> Any:
            for prefix in prefixes:
                if key.startswith(prefix.encode("ascii")):
                    seen[prefix].add(codec.shape.__name__)
            return method(self, key, codec, *entry)

        return watched

    monkeypatch.setattr(DecodedState, "read", watch(DecodedState.read))
    monkeypatch.setattr(Overlay, "write", watch(Overlay.write))
    care = Harness()
    for block in a_year_of_care(Harness()):
        care.commit(*block)
    local_log(care.state, "hospital-a")
    a_year_of_goods(SupplyHarness())
    changing = Harness()
    agree(changing, joining("in", card_of("clinic")), "clinic")
    leave(changing, "hospital-a", "clinic")
    assert decide(Harness(), change("terms", term_blocks=5), ("admin-a", "admin-b", "admin-w")).ok
    assert seen == {prefix: {entry} for prefix, _, entry, _ in table("State")}


def a_year_of_goods(chain: SupplyHarness) -> None:
    """Goods that leave an entry of every kind."""
    one, two = pack("1", COLD), pack("2", COLD)
    bulk = quantities((lot("bulk", COLD), 5, 0, "KGM"))
    assert chain.submit("maker-service", PartyRegister("9521141000014")).ok
    assert chain.submit("maker-service", ProductShare(COLD, "hospital", digest("sealed"))).ok
    expires_ms = chain.timestamp_ms + 900_000_000
    assert chain.commission("maker", one, two, expires_ms=expires_ms, quantities=bulk).ok
    assert chain.pack("maker", CASE, one).ok
    assert chain.attach("maker", CASE, "maker-logger").ok
    start_ms = chain.timestamp_ms
    chain.pass_time(4_000_000)
    warm = reading("maker-logger", start_ms, start_ms + 4_000_000, 12_000, 12_000)
    assert chain.observe("maker", "sensor_reporting", CASE, readings=(warm,)).ok
    assert chain.unpack("maker", CASE).ok
    mixed = chain.event("transformation", None, "x", quantities=bulk, outputs=groups(["urn:bag"]))
    assert chain.capture("maker", mixed).ok
    assert chain.commission("maker", quantities=bulk).ok
    assert chain.ship("maker", "hospital", two, quantities=bulk).ok
    assert chain.receive("hospital", two).ok
    assert chain.dispense("hospital", two).ok
    for _ in range(16):
        assert chain.observe("maker", "inspecting", one).ok
    actions = (
        recall(lot(gtin=COLD)),
        acknowledgement(),
        quarantine(one),
        doubt(one),
        question(one),
        answer("genuine"),
    )
    assert chain.submit("maker-admin", *actions).ok


def test_invariants_are_numbered_and_each_is_cited_by_a_test_that_it_names() -> None:
    sections = re.findall(r"^### (\d+)\. .*?(?=^##)", PAGE, re.MULTILINE | re.DOTALL)
    assert sections == [str(number) for number in range(1, len(sections) + 1)]
    for section in re.finditer(r"^### (\d+)\. .*?(?=^##)", PAGE, re.MULTILINE | re.DOTALL):
        tests = re.findall(r"`(tests/[a-z_/]+\.py)`", section[0])
        assert tests
        for test in tests:
            assert int(section[1]) in set(cited((ROOT / test).read_text())), (section[1], test)


def test_every_citation_names_the_page_and_an_invariant_that_is_there() -> None:
    wrong = []
    for path in (path for folder in FOLDERS for path in (ROOT / folder).rglob("*.[mp][dy]")):
        text = path.read_text()
        numbers = set(cited(text))
        if numbers and "ledger.md" not in text:
            wrong.append(f"{path}: does not name docs/ledger.md")
        wrong += [f"{path}: {each}" for each in numbers if f"\n### {each}. " not in PAGE]
    assert not wrong


def test_citations_are_found() -> None:
    text = "(invariant 3), Invariants 7 to\n9 and 13, invariants 1, 2 and 5; invariant S1"
    assert list(cited(text)) == [3, 7, 8, 9, 13, 1, 2, 5]
