"""The FHIR guide matches the code's types, error codes, limits and URNs."""

import re
from pathlib import Path

from client import fhir_json
from gateway.fhir import bundles, narrative, outcome, planning, primitives
from gateway.fhir.supported import SUPPORTED
from gateway.fhir.validation import DEPTH_MAX, ELEMENTS_MAX
from ledger.schema.fields import CATEGORIES_MAX

ROOT = Path(__file__).parents[3]
PAGE = "".join(page.read_text() for page in sorted(ROOT.glob("docs/fhir*.md")))
CODE = re.compile(r'"((?:fhir|bundle|consent|condition|reference|json)\.[a-z_0-9]+)"')


def test_documents_every_type() -> None:
    for name in SUPPORTED:
        assert re.search(rf"\b{name}\b", PAGE), name


def test_documents_every_error_code() -> None:
    sources = [
        *(ROOT / "gateway" / "fhir").glob("*.py"),
        ROOT / "client" / "fhir_json.py",
    ]
    for source in sources:
        for code in CODE.findall(source.read_text()):
            assert f"`{code}`" in PAGE, code


def test_documented_limits_are_correct() -> None:
    for words, limit in (
        ("Entries in a bundle", bundles.ENTRIES_MAX),
        ("Conditions in a bundle", planning.LOOKUPS_MAX),
        ("Nesting depth of a resource", DEPTH_MAX),
        ("Values in a resource", ELEMENTS_MAX),
        ("Nesting depth of JSON", fhir_json.DEPTH_MAX),
        ("Characters in a string", primitives.STRING_LENGTH_MAX),
        ("Nesting depth of a narrative", narrative.DEPTH_MAX),
        ("Issues in one response", outcome.ISSUES_MAX),
        ("Categories in a Consent", CATEGORIES_MAX),
    ):
        assert f"| {words} | {limit:,} |" in PAGE
    assert f"±{primitives.DECIMAL_EXPONENT_MAX}" in PAGE


def test_documents_every_medlock_urn() -> None:
    named = (ROOT / "gateway" / "fhir" / "names.py").read_text()
    for urn in re.findall(r'"(urn:medlock:[a-z:]+)"', named):
        assert urn in PAGE, urn
