"""An in-memory supply chain, with helpers to build and capture events."""

from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Any

from msgspec.structs import replace

from chain.block import Result
from chain.genesis import Genesis, Member, Parameters
from chain.types import Role
from ledger.genesis import genesis_writes
from ledger.ids import organization_owner
from ledger.schema.goods import (
    EventContent,
    EventEntry,
    ProductRegister,
    SupplyCapture,
)
from ledger.schema.quality import RecallOpen
from ledger.schema.supply_fields import (
    Amount,
    ClassQuantity,
    EventAction,
    EventKind,
    ItemGroup,
    LotFacts,
    Reading,
)
from ledger.state import DecodedState, Overlay
from ledger.supply import lookups
from ledger.supply.events.numbers import count_events
from tests.ledger.harness import (
    GENERAL,
    START_MS,
    DictState,
    Harness,
    digest,
    member,
    opening,
    person,
    principal,
)

ROLES: dict[str, Role] = {
    "manufacturer": "manufacturer",
    "rival": "manufacturer",
    "wholesaler": "wholesaler",
    "carrier": "carrier",
    "hospital": "hospital",
    "pharmacy": "pharmacy",
    "regulator": "regulator",
}
PREFIXES = {name: f"952114{number}" for number, name in enumerate(ROLES, 1)}
"""Each member's GS1 company prefix."""
GTIN = "09521141012345"
COLD = "09521141012352"
RIVALS = "09521142012368"
TAG = b"t" * 16


def members() -> tuple[Member, ...]:
    """Returns the members, each with one principal of every kind."""
    return tuple(
        replace(
            member(
                name,
                role,
                principal(f"{name}-service", "service"),
                principal(f"{name}-admin", "administrator"),
                principal(f"{name}-nurse", "clinician"),
                principal(f"{name}-auditor", "auditor"),
                principal(f"{name}-logger", "device"),
            ),
            gs1_prefixes=(PREFIXES[name],),
        )
        for name, role in ROLES.items()
    )


def pack(serial: str, gtin: str = GTIN) -> str:
    return f"01/{gtin}/21/{serial}"


def lot(name: str = "L1", gtin: str = GTIN) -> str:
    return f"01/{gtin}/10/{name}"


def groups(items: Sequence[str]) -> tuple[ItemGroup, ...]:
    """Returns the canonical groups for a list of items."""
    stems: dict[str, list[str]] = {}
    for item in sorted(set(items)):
        stem, _, name = item.rpartition("/")
        if not stem[:1].isdigit():
            stem, name = "", item
        stems.setdefault(stem, []).append(name)
    return tuple(ItemGroup(stem, tuple(sorted(stems[stem]))) for stem in sorted(stems))


def quantities(*amounts: tuple[str, int, int, str]) -> tuple[ClassQuantity, ...]:
    """Builds quantities from (class, mantissa, exponent, unit) tuples."""
    return tuple(ClassQuantity(each[0], Amount(*each[1:])) for each in sorted(amounts))


class SupplyHarness(Harness):
    """A `Harness` with two products of the manufacturer (one refrigerated) and one of a rival.
    `more` has the roles of further members, which have only an administrator."""

    def __init__(
        self, parameters: Parameters | None = None, more: Mapping[str, Role] | None = None
    ) -> None:
        super().__init__(parameters)
        others = (
            member(name, role, principal(f"{name}-admin", "administrator"))
            for name, role in (more or {}).items()
        )
        genesis = Genesis("net", START_MS, self.parameters, (*members(), *others), "manufacturer")
        self.state = DictState(dict(genesis_writes(genesis)))
        self._events = count()
        for name in ROLES:
            assert self.submit(f"{name}-service", opening(organization_owner(name))).ok
        for manufacturer, gtin, range_mc in (
            ("manufacturer", GTIN, None),
            ("manufacturer", COLD, (2_000, 8_000)),
            ("rival", RIVALS, None),
        ):
            registered = ProductRegister(
                gtin, range_mc, 3_600_000, 1_800_000, False, 1_000_000_000, digest("seals")
            )
            assert self.submit(f"{manufacturer}-service", registered).ok

    def entry(self, number: int | None = None) -> EventEntry:
        """Returns the entry of an event, by default the latest."""
        found = lookups.event(self.state, number or count_events(DecodedState(self.state)))
        assert found is not None
        return found

    def capture(self, who: str, event: SupplyCapture) -> Result:
        """Captures an event as the service of `who` and returns the result."""
        return self.submit(f"{who}-service", event)

    def event(
        self,
        kind: EventKind,
        action: EventAction | None,
        step: str,
        items: Sequence[str] = (),
        **fields: Any,
    ) -> SupplyCapture:
        """Builds an event with a new id. `fields` overrides fields of `SupplyCapture`."""
        number = next(self._events)
        values: dict[str, Any] = {
            "event": digest(f"event {number}"),
            "declaration": None,
            "kind": kind,
            "action": action,
            "step": step,
            "disposition": None,
            "conditions": (),
            "binding": True,
            "event_time_ms": self.timestamp_ms,
            "items": groups(items),
            "quantities": (),
            "parent": None,
            "outputs": (),
            "output_quantities": (),
            "transformation": None,
            "lot": None,
            "receiver": None,
            "devices": (),
            "readings": (),
            "tag": None,
            "content": EventContent(GENERAL, 0, digest("document"), digest("commitment")),
        }
        return SupplyCapture(**{**values, **fields})

    def commission(
        self,
        who: str,
        *items: str,
        lot: str | None = "L1",
        expires_ms: int | None = None,
        **fields: Any,
    ) -> Result:
        facts = None if lot is None else LotFacts(lot, expires_ms)
        return self.capture(
            who, self.event("object", "ADD", "commissioning", items, lot=facts, **fields)
        )

    def pack(self, who: str, parent: str, *items: str, **fields: Any) -> Result:
        event = self.event("aggregation", "ADD", "packing", items, parent=parent, **fields)
        return self.capture(who, event)

    def unpack(self, who: str, parent: str, *items: str, **fields: Any) -> Result:
        event = self.event("aggregation", "DELETE", "unpacking", items, parent=parent, **fields)
        return self.capture(who, event)

    def ship(self, who: str, receiver: str | None, *items: str, **fields: Any) -> Result:
        event = self.event("object", "OBSERVE", "shipping", items, receiver=receiver, **fields)
        return self.capture(who, event)

    def receive(self, who: str, *items: str, **fields: Any) -> Result:
        return self.capture(who, self.event("object", "OBSERVE", "receiving", items, **fields))

    def observe(self, who: str, step: str, *items: str, **fields: Any) -> Result:
        return self.capture(who, self.event("object", "OBSERVE", step, items, **fields))

    def dispense(self, who: str, *items: str, **fields: Any) -> Result:
        return self.observe(who, "dispensing", *items, **{"tag": TAG, **fields})

    def change(self, *changes: Callable[[Overlay], None]) -> None:
        """Applies `changes` directly to the state."""
        overlay = Overlay(DecodedState(self.state))
        for change in changes:
            change(overlay)
        overlay.keep()
        self.state.apply(overlay.encoded())

    def recall(self, item_class: str) -> None:
        """Recalls a lot, or a product by its GTIN, as the regulator."""
        name = item_class if "/" in item_class else f"01/{item_class}"
        opened = RecallOpen(digest(f"recall of {name}")[:16], (name,), True, "I", None)
        assert self.submit("regulator-admin", opened).ok

    def attach(self, who: str, parent: str, *devices: str, **fields: Any) -> Result:
        """Attaches the named devices to the parent."""
        named = tuple(sorted(person(each) for each in devices))
        event = self.event("association", "ADD", "x", parent=parent, devices=named, **fields)
        return self.capture(who, event)

    def detach(self, who: str, parent: str, *devices: str, **fields: Any) -> Result:
        named = tuple(sorted(person(each) for each in devices))
        event = self.event("association", "DELETE", "x", parent=parent, devices=named, **fields)
        return self.capture(who, event)

    def declare(self, who: str, event: SupplyCapture) -> Result:
        """Withdraws `event` with an error declaration."""
        number = next(self._events)
        return self.capture(who, replace(event, declaration=digest(f"declaration {number}")))


def reading(
    name: str, from_ms: int, to_ms: int, min_mc: int = 4_000, max_mc: int = 5_000
) -> Reading:
    return Reading(person(name), from_ms, to_ms, min_mc, max_mc)
