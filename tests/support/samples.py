"""Real FHIR bundles and EPCIS documents, which lie beside the checkout and are not part of it.

Where they are absent, tests that need them are skipped.
"""

from pathlib import Path
from typing import Final

_SAMPLES: Final = Path(__file__).parents[3] / "shared" / "data"
FHIR: Final = _SAMPLES / "fhir"
EPCIS: Final = _SAMPLES / "epcis"


def bundles() -> list[Path]:
    """The FHIR bundles; the folder has other documents too."""
    return [path for path in sorted(FHIR.glob("*.json")) if b'"Bundle"' in path.read_bytes()]
