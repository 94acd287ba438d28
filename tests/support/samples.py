"""Third-party FHIR, EPCIS and HL7 v2 files. docs/contributing.md lists their sources.

They are read from `MEDLOCK_TEST_DATA`, by default `../shared/data`. A test that needs them uses the
`fhir`, `epcis` or `hl7v2` fixture, which makes it `long`. If they are missing, the test is skipped,
or fails if `MEDLOCK_REQUIRE_TEST_DATA` is set and not empty.
"""

import os
from pathlib import Path
from typing import Final

import pytest

PATH_VARIABLE: Final = "MEDLOCK_TEST_DATA"
REQUIRE_VARIABLE: Final = "MEDLOCK_REQUIRE_TEST_DATA"
DATA: Final = Path(
    os.environ.get(PATH_VARIABLE) or Path(__file__).parents[3] / "shared" / "data"
).absolute()
FHIR: Final = DATA / "fhir"
EPCIS: Final = DATA / "epcis"
HL7V2: Final = DATA / "hl7v2"
MISSING: Final = "test data not found"
_REQUIRED: Final = bool(os.environ.get(REQUIRE_VARIABLE))


def require(folder: Path) -> Path:
    """Returns `folder` if it exists. Otherwise skips or fails the running test."""
    if folder.is_dir():
        return folder
    if _REQUIRED:
        fix = f"set {PATH_VARIABLE} to its location, or {REQUIRE_VARIABLE}= to skip this test"
        pytest.fail(f"{MISSING}: {folder}; {fix}", pytrace=False)
    pytest.skip(f"{MISSING}: {folder}")


def bundles() -> list[Path]:
    """Returns the FHIR bundles, without the other documents in their folder."""
    return [path for path in sorted(FHIR.glob("*.json")) if b'"Bundle"' in path.read_bytes()]
