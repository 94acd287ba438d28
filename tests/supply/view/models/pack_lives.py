"""What can happen to one pack in a hospital."""

from collections.abc import Iterator
from typing import NamedTuple

BACK = "receiving returned"


class Pack(NamedTuple):
    """The real state of a pack. Its `status` is the ledger's, or `shipped`."""

    status: str = "active"
    is_damaged: bool = False
    is_used: bool = False


def next_steps(pack: Pack) -> Iterator[tuple[str, Pack]]:
    """Yields what an honest hospital can do with a pack, and the result."""
    status, is_damaged, is_used = pack
    if status == "exported":
        yield f"{BACK} <customer", pack._replace(status="active")
    if status == "administered":  # The pack is empty.
        yield "destroying", pack
        yield "decommissioning inactive", pack
    if status not in {"active", "dispensed", "decommissioned"}:
        return
    verdict = "conformant" if is_damaged else "damaged"
    yield f"inspecting {verdict}", pack._replace(is_damaged=not is_damaged)
    yield "destroying", Pack("destroyed")
    if status == "active":
        yield "shipping returned >M", Pack("shipped")
    else:
        yield BACK, pack._replace(status="active")
    if not is_damaged:
        yield "administering", Pack("administered")
    if status == "decommissioned":
        yield "decommissioning inactive", pack  # Another system reports that too.
        return
    yield "decommissioning damaged", Pack("decommissioned", True, is_used)
    if not is_damaged:
        yield "decommissioning inactive", pack._replace(status="decommissioned")
        yield "decommissioning unknown", pack._replace(status="decommissioned")
    if status == "active" and not is_damaged:
        yield "dispensing", Pack("dispensed", is_used=True)
        if not is_used:
            yield "shipping >W", Pack("shipped")
            yield "shipping >customer", Pack("exported")


LOOSE = "M commissioning #, M shipping # >H, H receiving #"
PACKED = "M commissioning #, M packing case #, M shipping case >H, H receiving case"
STARTS = {
    "loose": (LOOSE, Pack()),
    "packed": (PACKED, Pack()),
    "ward": (f"{PACKED}, H dispensing case", Pack("dispensed", is_used=True)),
}
