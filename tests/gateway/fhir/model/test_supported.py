"""A resource type is declared once, in `supported.py`, and everything else is generated."""

import re
from pathlib import Path

from gateway.fhir.model.r4 import R4
from gateway.fhir.model.search.parameters import TYPES, code_first, parameters_of
from gateway.fhir.model.supported import SUPPORTED

ROOT = Path(__file__).parents[4]


def test_every_supported_type_has_definitions() -> None:
    assert R4.resources.keys() == SUPPORTED.keys(), "run scripts/definitions"
    assert set(TYPES) == {name for name, each in SUPPORTED.items() if each.allows("search-type")}


def test_no_other_code_lists_the_types() -> None:
    """A type without special rules is named in one place only. The web app has headings and labels
    for some types, and shows the rest under "Other entries"."""
    ordinary = re.compile(r"\b(?:SupplyDelivery|FamilyMemberHistory)\b")
    naming = [
        file.relative_to(ROOT).as_posix()
        for package in ("cli", "client", "gateway", "ledger", "node", "testnet", "web")
        for file in (ROOT / package).rglob("*")
        if file.suffix in {".py", ".js"} and "node_modules" not in file.parts
        if ordinary.search(file.read_text("utf-8"))
    ]
    assert naming == ["gateway/fhir/model/supported.py"]


def test_index_can_store_every_parameter() -> None:
    for kind in TYPES:
        table = parameters_of(kind)
        assert len(table) <= 62, "the bits of a bigint, for :missing"
        assert set(R4.resources[kind].compartment) <= table.keys()
        for pair in (one for each in table.values() for one in each.pairs):
            coded, valued = sorted((table[name] for name in pair.names), key=code_first)
            assert coded.kind == "token"
            assert not pair.within or valued.kind in {"token", "reference", "quantity"}
