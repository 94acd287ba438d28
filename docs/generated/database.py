"""The errors of the gateway's database."""

from collections.abc import Iterator
from typing import Final

from docs.generated import table
from gateway.database.errors import PROBLEMS

SOURCE: Final = "gateway/database/errors.py"


def page() -> Iterator[str]:
    yield "# Database errors"
    yield (
        "A request that needs the gateway's database can fail with 503 and one of these codes. "
        "See [Troubleshoot database failures](gateway.md#troubleshoot-database-failures)."
    )
    rows = (
        (f"`{code}`", f"The database {description}.", fix)
        for code, (description, fix) in sorted(PROBLEMS.items())
    )
    yield table("Code | Cause | Fix", rows)
