"""The error codes of commands and of the ledger."""

from collections.abc import Iterator
from typing import Final

from docs.generated import table
from ledger.codes import INVALID, REJECTIONS
from node.operator.errors import ERRORS

SOURCE: Final = "node/operator/errors.py"


def page() -> Iterator[str]:
    yield "# Error codes"
    yield "## Command errors"
    yield "With `--json`, a command prints an `error` object to stderr, with one of these numbers."
    yield "Scripts should use its `code` and `field`, which are the API's if a request failed."
    for number, error in sorted(ERRORS.items()):
        yield f"### {number}: {error.cause}"
        yield f"Default code: `{error.code}`. Exit status: {error.kind.exit_code}."
        details = f"- Reason: {error.why}\n- Fix: {error.fix}"
        yield details.replace("<", "&lt;")  # Markdown would treat <principal> as an HTML tag.
    for title, meaning, codes in (
        ("Rejected transactions", "The transaction violates a rule and has no effect.", REJECTIONS),
        ("Invalid transactions", "No block may contain the transaction.", INVALID),
    ):
        yield f"## {title}\n\n{meaning}"
        yield table("Code | Cause | Fix", ((f"`{code}`", *codes[code]) for code in sorted(codes)))
