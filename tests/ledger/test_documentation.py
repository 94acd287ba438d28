"""Actions and tables are documented, and invariant citations match docs/internals/ledger.md."""

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, get_args

import pytest
from msgspec.structs import replace

from ledger.access.patient_queries import local_log
from ledger.actions import Action
from ledger.governance.lost_quorum import recover
from ledger.queries import validators
from ledger.request import BlockContext
from ledger.rules import RULES, TABLES
from ledger.schema.care import ErasureApprove
from ledger.schema.goods import (
    PartyRegister,
    ProductShare,
)
from ledger.schema.identity import KeyRotate
from ledger.schema.quality import RecallMatch
from ledger.schema.retired import RETIRED_PREFIXES
from ledger.schema.stock import NoticePost
from ledger.state import DecodedState, Overlay
from tests.ledger.care_scenario import care_scenario
from tests.ledger.consent_harness import erasure
from tests.ledger.desk_harness import signed, transfer, with_otto
from tests.ledger.governance_harness import agree, card_of, change, decide, joining, leave
from tests.ledger.harness import Harness, digest, key, person, put, record_of
from tests.ledger.supply.harness import (
    COLD,
    SupplyHarness,
    lot,
    pack,
)
from tests.ledger.supply.quality_harness import (
    RECALL,
    acknowledgment,
    quarantine,
    recall,
    suspect_report,
    verification_request,
    verification_response,
)

ROOT: Final = Path(__file__).parents[2]
PAGE: Final = (ROOT / "docs" / "internals" / "ledger.md").read_text()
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
                case ast.AnnAssign(target=ast.Name(name), value=ast.Call(ast.Name("Table"))):
                    assert name not in described
                    described[name] = isinstance(following, ast.Expr)
    assert described == dict.fromkeys(TABLES, True)


def test_no_prefix_begins_with_another() -> None:
    """Otherwise a table's key range could have entries of another, or of a retired one."""
    prefixes = [table.prefix for table in TABLES.values()]
    for prefix, following in pairwise(sorted([*prefixes, *RETIRED_PREFIXES])):
        assert not following.startswith(prefix)


def test_every_released_prefix_is_in_use_or_retired() -> None:
    released = (ROOT / "tests" / "ledger" / "released_prefixes.txt").read_bytes().split()
    prefixes = {table.prefix for table in TABLES.values()}
    assert set(released) - prefixes == set(RETIRED_PREFIXES)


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
    erase_letter(Harness())
    sharing = with_otto()
    assert sharing.submit("doctor-b", signed()).ok
    assert sharing.submit("doctor-a", transfer()).ok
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


def erase_letter(harness: Harness) -> None:
    harness.register("anna")
    file, letter = record_of("anna", "file"), record_of("anna", "letter")
    written = replace(put(letter, "letter"), files=(file,))
    assert harness.submit("gateway-a", put(file, "file"), written).ok
    asked = erasure(record=letter)
    assert harness.submit("anna", asked).ok
    assert harness.submit("admin-a", ErasureApprove(asked.erasure)).ok


def supply_scenario(chain: SupplyHarness) -> None:
    """Runs a scenario that touches every supply chain table."""
    item = pack("1", COLD)
    commissioning = chain.event("object", "ADD", "commissioning", [item])
    assert chain.capture("manufacturer", commissioning).ok
    assert chain.declare("manufacturer", commissioning).ok
    actions = (
        PartyRegister("9521141000014"),
        ProductShare(COLD, "hospital", digest("sealed")),
        recall(lot(gtin=COLD)),
        acknowledgment(),
        quarantine(lot(gtin=COLD)),
        suspect_report(item),
        verification_request(item),
        verification_response("genuine"),
        NoticePost("shortage", f"01/{COLD}", None, chain.timestamp_ms + 60_000, ""),
    )
    assert chain.submit("manufacturer-admin", *actions).ok
    assert chain.submit("hospital-service", RecallMatch(RECALL)).ok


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
            wrong.append(f"{path}: does not name docs/internals/ledger.md")
        wrong += [f"{path}: {each}" for each in numbers if f"\n### {each}. " not in PAGE]
    assert not wrong


def test_citations_are_found() -> None:
    text = "(invariant 3), Invariants 7 to\n9 and 13, invariants 1, 2 and 5; invariant S1"
    assert list(cited(text)) == [3, 7, 8, 9, 13, 1, 2, 5]
