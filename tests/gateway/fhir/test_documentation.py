"""The FHIR guide matches the code's error codes and URNs."""

import re
from pathlib import Path

from docs.generated.gateway_codes import FHIR, codes_in

ROOT = Path(__file__).parents[3]
PAGE = "".join(page.read_text() for page in sorted(ROOT.glob("docs/**/fhir*.md")))
CODE = re.compile(r'"((?:fhir|bundle|consent|condition|reference|json)\.[a-z_0-9]+)"')


def test_documents_every_error_code() -> None:
    sources = [
        *(ROOT / "gateway" / "fhir").glob("*.py"),
        ROOT / "chain" / "exact_json.py",
    ]
    listed = codes_in(FHIR)
    for source in sources:
        for code in CODE.findall(source.read_text()):
            assert code in listed or f"`{code}`" in PAGE, code


def test_documents_every_medlock_urn() -> None:
    named = (ROOT / "gateway" / "fhir" / "names.py").read_text()
    for urn in re.findall(r'"(urn:medlock:[a-z:]+)"', named):
        assert urn in PAGE, urn
