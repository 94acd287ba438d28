"""The EPCIS terms that hold or release goods."""

from collections.abc import Iterator, Mapping
from typing import Final

from docs.generated import table
from ledger.supply.quality.conditions import ALERTS, DISPOSITIONS, STEPS, Verdict

SOURCE: Final = "ledger/supply/quality/conditions.py"


def page() -> Iterator[str]:
    yield "# EPCIS terms that hold goods"
    yield (
        "An event with one of these terms holds its goods, unless it takes them out of stock. "
        "An object event with the action `DELETE` counts as `decommissioning`."
    )
    yield table(
        "Field | Terms",
        (
            ("Business step", _terms(STEPS, "hold")),
            ("Disposition or persistent disposition", _terms(DISPOSITIONS, "hold")),
            ("Sensor alert", _terms(ALERTS, "hold")),
        ),
    )
    yield (
        f"These dispositions can release goods: {_terms(DISPOSITIONS, 'release')}. "
        "[Hold and release goods](../pharmacy.md#hold-and-release-goods) says when they do. "
        "An event that unsets one of them as a persistent disposition holds its goods."
    )


def _terms(verdicts: Mapping[str, Verdict | None], wanted: Verdict) -> str:
    return ", ".join(f"`{term}`" for term, verdict in verdicts.items() if verdict == wanted)
