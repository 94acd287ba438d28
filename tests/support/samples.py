"""Third-party FHIR, EPCIS and HL7 v2 files. docs/internals/testing.md lists their sources.

They are read from `MEDLOCK_TEST_DATA`, by default `../shared/data`. A test that needs them uses the
`fhir`, `epcis` or `hl7v2` fixture, which makes it `long`.
"""

import os
from pathlib import Path
from typing import Final

import pytest

PATH_VARIABLE: Final = "MEDLOCK_TEST_DATA"
DATA: Final = Path(
    os.environ.get(PATH_VARIABLE) or Path(__file__).parents[3] / "shared" / "data"
).absolute()
FHIR: Final = DATA / "fhir"
EPCIS: Final = DATA / "epcis"
HL7V2: Final = DATA / "hl7v2"
FOLDERS: Final = (FHIR, EPCIS, HL7V2)


def missing(folder: Path) -> str:
    """Returns what to tell the user if `folder` is missing or empty."""
    return (
        f"test data not found: {folder}. Set {PATH_VARIABLE} to the folder that "
        '"Third-party test data" in docs/internals/testing.md describes.'
    )


def is_present(folder: Path) -> bool:
    return folder.is_dir() and any(folder.iterdir())


def require(folder: Path) -> Path:
    """Returns `folder` if it has files. Otherwise skips the running test."""
    if not is_present(folder):
        pytest.skip(missing(folder))
    return folder


def bundles() -> list[Path]:
    """Returns the FHIR bundles, without the other documents in their folder."""
    return [path for path in sorted(FHIR.glob("*.json")) if b'"Bundle"' in path.read_bytes()]
