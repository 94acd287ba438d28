"""The resource types of the FHIR API."""

from collections.abc import Iterator
from typing import Final, get_args

from docs.generated import table
from gateway.fhir.ownership import SHAREABLE_TYPES
from gateway.fhir.supported import SUPPORTED, Interaction

SOURCE: Final = "gateway/fhir/supported.py"


def page() -> Iterator[str]:
    interactions = get_args(Interaction)
    yield "# FHIR resource types"
    yield (
        "The [FHIR API](../fhir.md) stores these types. Any other R4 resource can be contained in "
        "one of them, or be an entry of a document. Services can also create a "
        "[Subscription](fhir-subscriptions.md), which is not a record."
    )
    yield (
        f"*All* interactions are {', '.join(interactions)}, and conditional create, update, patch "
        "and delete. The [owner](fhir-ownership.md) of a record is one patient or the "
        "organization."
    )
    rows = []
    for name, support in sorted(SUPPORTED.items()):
        allowed = "All" if support.interactions == interactions else ", ".join(support.interactions)
        shareable = "yes" if name in SHAREABLE_TYPES else "no"
        rows.append((name, allowed, shareable, support.note))
    yield table("Type | Interactions | The organization can own it | Notes", rows)
