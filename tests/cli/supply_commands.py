"""Runs supply commands against one validator."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, ClassVar

from client.genesis_file import save_genesis
from testnet.goods import events, names
from testnet.goods.events import Event
from tests.cli.member_commands import (
    CommandNode,
    MemberCommands,
    StaffedConsortium,
    save_wallets,
    serve_node,
)

PRODUCT = names.gtin(10_101)
LOT = "L1"
EXPIRY = "2031-06-30"
EXPIRES_MS = 1_940_630_400_000
"""The end of `EXPIRY` in UTC."""
_NUMBERS = count(1)


class SupplyConsortium(StaffedConsortium):
    members: ClassVar[tuple[tuple[str, Any], ...]] = (
        ("hospital-a", "hospital"),
        ("hospital-b", "hospital"),
        ("manufacturer", "manufacturer"),
        ("regulator", "regulator"),
        ("wholesaler", "wholesaler"),
    )


@contextmanager
def serve_supply_node(path: Path) -> Iterator[tuple[CommandNode, str]]:
    """Serves a new supply consortium, and yields the node and its address."""
    staffed_consortium = SupplyConsortium()
    save_wallets(path, staffed_consortium)
    save_genesis(path / "genesis.json", staffed_consortium.genesis)
    with serve_node(staffed_consortium, path) as (command_node, address):
        yield command_node, address


@dataclass
class SupplyCommands(MemberCommands):
    """A runner for supply commands that gives every test its own goods."""

    def register(self) -> None:
        """Registers the parties and a refrigerated product."""
        for member in ("manufacturer", "wholesaler", "hospital-a", "hospital-b"):
            number = names.gln(member)
            self.ok("supply", "party", "register", number, "--as", f"{member}-administrator")
        self.ok(
            *("supply", "product", "register", PRODUCT, "--temperature", 2, 8),
            *("--as", "manufacturer-administrator"),
        )

    def fresh(self, size: int) -> list[str]:
        """Returns identifiers of packs that have not been commissioned."""
        return [names.pack(PRODUCT, f"T{next(_NUMBERS):06}") for _ in range(size)]

    def unit(self, member: str = "manufacturer") -> str:
        return names.sscc(next(_NUMBERS), member)

    def document(self, *made: Event) -> Path:
        text = json.dumps(events.document(made, 1_700_000_000_000))
        return self.file(f"events-{next(_NUMBERS)}.json", text)

    def capture(self, member: str, *made: Event, more: Sequence[object] = ()) -> Any:
        file = self.document(*made)
        return self.ok("supply", "capture", file, *more, "--as", member)

    def commission(self, size: int = 1, lot: str = LOT, expiry: str = EXPIRY) -> list[str]:
        packs = self.fresh(size)
        at_ms = 1_700_000_000_000
        self.capture(
            "manufacturer", events.commissioning("manufacturer", packs, lot, expiry, at_ms)
        )
        return packs

    def delivered(self, size: int = 1) -> list[str]:
        """Commissions packs and delivers them to hospital A."""
        packs = self.commission(size)
        self.capture(
            "manufacturer", events.shipping("manufacturer", packs, "hospital-a", 1_700_000_000_000)
        )
        self.capture("hospital-a", events.receiving("hospital-a", packs, 1_700_000_000_000))
        return packs

    def locate(self, name: str) -> Any:
        return self.ok("supply", "locate", name, "--as", "regulator")
