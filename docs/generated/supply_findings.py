"""The findings that a supply chain event can get."""

from collections.abc import Iterator
from typing import Final

from docs.generated import table
from ledger.codes import REJECTIONS
from ledger.supply.view_codes import VIEW_CODES
from supply.view.answers.findings import ATTEMPTS, EXPLICABLE

SOURCE: Final = "ledger/supply/view_codes.py"
_PREFIX: Final = "supply."


def page() -> Iterator[str]:
    yield "# Supply chain findings"
    yield (
        "A [finding](../pharmacy.md#resolve-a-finding) says that a committed event does not add "
        "up. If a missing event could explain it, the event [waits](epcis.md#waiting-events). "
        "Other members then see some findings as an attempt, unless the finding "
        "[blames no one](supply-rules.md#who-is-blamed)."
    )
    yield table("Finding | Cause | Fix | Can wait | Attempt", map(_row, _names()))


def _names() -> list[str]:
    names = {*ATTEMPTS, *EXPLICABLE}
    for code in VIEW_CODES:
        if code.startswith(_PREFIX):
            names.add(code.removeprefix(_PREFIX))
    names.remove("behind")  # It says that an event has yet to be judged.
    return sorted(names)


def _row(name: str) -> tuple[str, ...]:
    code = _PREFIX + name
    cause, fix = REJECTIONS[code]
    can_wait = "yes" if name in EXPLICABLE else "no"
    attempt = f"`{ATTEMPTS[name]}`" if name in ATTEMPTS else ""
    return f"`{code}`", cause, fix, can_wait, attempt
