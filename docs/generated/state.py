"""The tables of the ledger's state."""

import ast
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from docs.generated import ROOT, table
from ledger.rules import TABLES

SOURCE: Final = "ledger/schema/table.py"


def page() -> Iterator[str]:
    # Python discards the docstrings of variables, so they are read from the source.
    descriptions = {
        ast.unparse(declaration.target): ast.literal_eval(docstring.value)
        for path in (ROOT / "ledger" / "schema").glob("*.py")
        for declaration, docstring in pairwise(ast.parse(path.read_text("utf-8")).body)
        if isinstance(declaration, ast.AnnAssign) and isinstance(docstring, ast.Expr)
    }
    yield "# State keys"
    yield (
        "A key is a prefix followed by its parts. See [The "
        "state](../internals/execution.md#the-state)."
    )
    rows = (
        (f"`{t.prefix.decode()}`", ", ".join(part[0] for part in t.parts), descriptions[name])
        for name, t in TABLES.items()
    )
    yield table("Prefix | Parts | Description", sorted(rows))
