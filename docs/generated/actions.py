"""The ledger's actions."""

import inspect
from collections.abc import Iterator
from typing import Final

from ledger.rules import RULES
from ledger.senders import Senders

SOURCE: Final = "ledger/rules.py"


def page() -> Iterator[str]:
    yield "# Ledger actions"
    yield "A transaction contains one or more actions. See [The ledger](../internals/ledger.md)."
    for kind, rule in sorted(RULES.items(), key=lambda row: str(row[0].__struct_config__.tag)):
        weight = f"{rule.weight}{' plus a variable part' if rule.more else ''}"
        fields = ", ".join(f"`{name}`" for name in kind.__struct_fields__)
        yield f"## {kind.__struct_config__.tag}\n\n{inspect.getdoc(kind)}"
        senders = ", ".join(str(sender.name).lower() for sender in rule.senders & ~Senders.LEASED)
        keys = "wallet or leased" if Senders.LEASED in rule.senders else "wallet only"
        yield f"- Kinds of sender: {senders}\n- Signing key: {keys}"
        yield f"- Fields: {fields}\n- Lane: {rule.lane.name.lower()}\n- Weight: {weight}"
