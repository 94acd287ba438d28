"""Honest histories of a lot without serial numbers, and where its bags really end up.

An event is a line such as `H shipping 4 P`: a member, a business step, containers, a number of
bags, and a receiver or the words `returned`, `intake` or `outside`. A count that is `short` finds
that an unpacked bag has been lost. A receipt may end with `from` and its sender, which the ledger
is not told if `unnamed` follows. An inspection may find bags `damaged`, or `conformant` again.
Damaged bags are the first to be destroyed, and to be shipped as `returned`.
"""

from collections import Counter
from random import Random
from typing import Any

from ledger.schema.goods import SupplyCapture
from ledger.supply.events.steps import WARD
from ledger.supply.quality.conditions import DISPOSITIONS
from tests.ledger.supply.harness import TAG, groups, lot, pack, quantities
from tests.supply.view.telling import START_MS, action_of

MEMBERS = {"M": "manufacturer", "W": "wholesaler", "H": "hospital", "P": "pharmacy"}
CONTAINERS = ("case", "tote", "pallet")
LOOSE = (
    *("shipping {n} {to}", "receiving {n}") * 3,
    *("shipping {n} outside", "receiving {n} returned intake"),
    *("dispensing {n}", "receiving {n} returned", "administering 1", "compounding 1"),
)
COUNTS = ("stock_taking {n}",)
CASES = (
    *("packing {case} {n}", "unpacking {case} {n}", "unpacking {case}"),
    *("shipping {case} {to}", "receiving {case}"),
)
PALLETS = (
    *("packing pallet {case}", "unpacking pallet {case}"),
    *("shipping pallet {to}", "receiving pallet"),
)
LOSSES = ("stock_taking {n} short",)
WRITE_OFFS = ("destroying 1", "destroying {n}", "retail_selling 1")
VOIDS = ("void_shipping {n} {to}", "void_shipping {case} {to}")
RETURNS = (
    *("shipping {n} returned {to}", "receiving {n} returned from {to}"),
    *("shipping {n} {to}", "receiving {n} from {to}"),
    *("dispensing {n}", "receiving {n} returned ward"),
)
"""Use these instead of `LOOSE`, whose receipts do not say where their goods are from."""
RIVALS = (
    *("shipping 4 W", "shipping 1 P", "shipping 2 P", "shipping 2 P"),
    *("void_shipping 1 P", "void_shipping 2 P", "receiving {n} from {to} unnamed"),
    *("receiving 2 from {to} unnamed", "receiving 4 from H unnamed") * 3,
)
"""Two members deliver to a third, whose receipts do not name them, and void some deliveries."""
REFUSALS = ("void_shipping {n} from {to}", "inspecting {n} conformant")
"""A receiver voids a delivery, whose sender must then release it."""
WARDS = (
    *("dispensing {n}", "dispensing case", "dispensing pallet", "packing pallet case"),
    *("receiving {n} returned ward", "receiving case returned ward"),
    *("receiving pallet returned ward", "packing case {n}"),
)
"""If a ward returns bags out of its only case, it keeps the rest, and the case comes back empty."""
SIGHTINGS = ("storing {n}", "inspecting {n}", "storing {case}", "inspecting {case}")
HOLDS = ("inspecting {n} damaged", "inspecting {n} conformant")
ENDINGS = (
    *("shipping {case} outside", "receiving {case} returned", "dispensing {case}"),
    *("destroying {case}", "decommissioning {case}", "compounding {case}"),
)


class Bags:
    """The real places of 10 bags, which start at the hospital."""

    def __init__(self) -> None:
        self.bags = Counter({"H": 10})
        """The bags that are directly in each place or container."""
        self.places: dict[str, str] = {}
        """The place of each container. `>H` means on the way to H."""
        self.damaged = Counter[str]()
        """How many of the unpacked bags in each place are set aside."""
        self._sent = Counter[tuple[str, str, str]]()
        """What is surely underway, by sender, receiver, and container or kind of shipping."""
        self._counted: set[str] = set()
        self._used: set[str] = set()
        """The containers that have come back from a ward, or out of one that has. The ledger lets
        no one pack or sell them (`supply.in_use`)."""

    def total(self, place: str) -> int:
        inside = [it for it, around in self.places.items() if around == place]
        return self.bags[place] + sum(map(self.total, inside))

    def contents(self, container: str) -> dict[str, int]:
        """Returns the bags directly in `container`, and in each one inside it that has any."""
        found = {container: self.bags[container]} if self.bags[container] else {}
        for case in (it for it, around in self.places.items() if around == container):
            found |= self.contents(case)
        return found

    def _open_on(self, ward: str) -> None:
        """Unpacks the cases on a ward, which throws them away."""
        for case in [it for it, place in self.places.items() if place == ward]:
            self._open_on(case)
            self.bags[ward] += self.bags.pop(case, 0)
            self.places[case] = "used"

    def _empty_on(self, ward: str, count: int) -> None:
        """Empties a ward's only container if a return of `count` needs its bags."""
        full = [it for it, place in self.places.items() if place == ward and self.total(it)]
        if len(full) == 1 and self.bags[ward] < count <= self.total(ward) and self.bags[full[0]]:
            self.bags[ward] += self.bags.pop(full[0])

    def _count(self, who: str, count: int, lost: int) -> bool:
        if count != self.total(who) - lost or self.bags[who] < lost:
            return False
        self.bags.update({who: -lost, f"{who} lost": lost})
        self._counted.update(sender for sender, _, _ in +self._sent if sender == who)
        return True

    def _inspect(self, who: str, count: int, word: str) -> bool:
        if word in CONTAINERS:
            return self.places.get(word) == who
        damaged = self.damaged[who] + count * {"damaged": 1, "conformant": -1}.get(word, 0)
        if damaged < 0 or max(count, damaged) > self.bags[who]:
            return False
        self.damaged[who] = damaged
        return True

    def happen(self, line: str) -> bool:
        """Applies an event, or returns False if it is physically impossible."""
        who, step, *words = line.removesuffix(" unnamed").split()
        count = sum(int(it) for it in words if it.isdigit())
        if step in {"storing", "inspecting"}:
            return self._inspect(who, count, words[-1])
        kind = next((it for it in words if it in {*CONTAINERS, "returned"}), "")
        route = (words[-1], who, kind) if "from" in words else (who, words[-1], kind)
        is_void = step == "void_shipping"
        if is_void and route[0] in self._counted:
            return False  # Voided goods never left, so that count would have included them.
        if (is_void or "from" in words) and self._sent[route] < (count or 1):
            return False
        if words[-1] == "ward" and count:
            self._empty_on(f"{who} ward", count)
        moved = words[-1] if step == "packing" else words[0] if step == "shipping" else ""
        is_used = moved in self._used
        if is_used or not self._move(who, step, words, count):
            return False
        self._note(step, words, route, count)
        return True

    def _note(self, step: str, words: list[str], route: tuple[str, str, str], count: int) -> None:
        """Keeps track of what an event means for those that may follow it."""
        who, kind = route[1] if "from" in words else route[0], route[2]
        is_void = step == "void_shipping"
        if words[-1] == "ward" and kind in CONTAINERS:
            self._used |= {kind, *(it for it, place in self.places.items() if place == kind)}
        if step == "unpacking" and words[0] in self._used:
            self._used.update(it for it in words if it in CONTAINERS)
        if is_void or "from" in words:
            self._sent[route] -= count or 1
        elif step == "shipping" and words[-1] in MEMBERS:
            self._sent[route] += count or 1
        elif step == "receiving":  # The goods may be from any sender.
            self._sent -= Counter({it: count or 1 for it in self._sent if it[1] == who})

    def _move(self, who: str, step: str, words: list[str], count: int) -> bool:
        named = [it for it in words if it in CONTAINERS]
        if step == "stock_taking":
            return self._count(who, count, lost=int("short" in words))
        if step == "administering" and not self.bags[f"{who} ward"]:
            self._open_on(f"{who} ward")
        if step == "decommissioning" and self.total(named[0]):
            return False
        parent = named.pop(0) if step.endswith("packing") else ""
        is_refill = step == "packing" and self.places.get(parent) in {
            f"{who} ward",
            f"{who} outside",
        }
        if (
            is_refill and self.bags[parent] and count <= self.bags[who]
        ):  # The case has come back empty.
            self.bags[self.places.pop(parent)] += self.bags.pop(parent, 0)
        if (parent and self.places.get(parent, who) != who) or words[-1] == who:
            return False
        if who == "W" and step in {"dispensing", "administering", "compounding", "retail_selling"}:
            return False
        is_away = words[-1] in {"outside", "intake"} or (named and words[-1] == "returned")
        away = f"{who} outside" if is_away else ""
        ward, is_local = f"{who} ward", words[-1] in {"returned", "ward"}
        source, target = {
            "shipping": (who, away or f">{words[-1]}"),
            "receiving": (away or (ward if is_local else f">{who}"), who),
            "dispensing": (who, ward),
            "administering": (ward if self.bags[ward] else who, "used"),
            "void_shipping": (f">{who}", words[-1]) if "from" in words else (f">{words[-1]}", who),
            "retail_selling": (who, "used"),
            "compounding": (who, "used"),
            "destroying": (who, "used"),
            "decommissioning": (who, "used"),
            "packing": (who, parent),
            "unpacking": (parent, who),
        }[step]
        if named and self.places.get(named[0]) == source:
            self.places[named[0]] = target
        elif named or not self._carry(step, words, source, target, count or self.bags[source]):
            return False
        if parent:
            self.places[parent] = who
        return True

    def _carry(self, step: str, words: list[str], source: str, target: str, count: int) -> bool:
        """Moves unpacked bags, unless no one could tell how many of them are damaged."""
        there, damaged = self.bags[source], self.damaged[source]
        is_arrival = source[0] == ">" or source.endswith("outside")
        if is_arrival and 0 < damaged < there != count:
            return False
        takes_damaged = step == "destroying" or (step == "shipping" and "returned" in words)
        taken = min(count, damaged) if takes_damaged or is_arrival else 0
        if not 0 < count <= there - damaged + taken:
            return False
        self.bags.update({source: -count, target: count})
        is_refusal = step == "void_shipping" and "from" in words
        self.damaged[source] -= taken
        self.damaged[target] += count if is_refusal else taken * (target != "used")
        return True


def history(
    rng: Random, kinds: tuple[str, ...], length: int, start: tuple[str, ...] = ()
) -> tuple[list[str], Bags]:
    """Returns `length` events, which are of `kinds` after `start`, and their real outcome."""
    real, lines, members = Bags(), list(start), rng.choice(["HP", "HPW"])
    assert all(map(real.happen, start))
    for _ in range(500 * length):  # Nothing more can happen once all bags are used.
        if len(lines) == length:
            break
        who, to = rng.sample(members, 2)
        # Moving all that there is makes events depend on each other.
        count = rng.choice([rng.randint(1, 10), real.total(who) or 1, *(+real.bags).values()])
        line = f"{who} {rng.choice(kinds)}".format(n=count, to=to, case=rng.choice(CONTAINERS[:2]))
        if real.happen(line):
            lines.append(line)
    return lines, real


ITEMS = {**{it: pack(it) for it in "abcd"}, **{it: f"urn:{it}" for it in CONTAINERS}}
Story = list[tuple[str, SupplyCapture]]


def events_of(lines: list[str]) -> Story:
    """Returns the events in `lines`, dated in order. The hospital has ten bags to begin with."""
    story = []
    for index, line in enumerate(lines):
        who, step, *words = line.split()
        named = [ITEMS[each] for each in words if each in ITEMS]
        fields: dict[str, Any] = {
            "event_time_ms": START_MS - 100 + index,
            "quantities": quantities(*((lot(), int(it), 0, "") for it in words if it.isdigit())),
            "shipper" if "from" in words else "receiver": MEMBERS.get(words[-1]),
            "disposition": next((it for it in words if it in DISPOSITIONS), None),
            "tag": TAG if step in {"dispensing", "administering", "retail_selling"} else None,
            "vouched": "intake" in words,
            "may_wait": True,
        }
        if step == "void_shipping" and "from" in words:
            fields["receiver"] = MEMBERS[who]
        if "partly" in words:
            fields["disposition"] = "partially_dispensed"
        if "ward" in words:
            fields["shipper"] = MEMBERS[who]
        if WARD in words:
            fields["conditions"] = (WARD,)
        if step == "stock_taking":
            fields["disposition"] = "completeness_verified"
        if step.endswith("packing"):
            action: Any = "ADD" if step == "packing" else "DELETE"
            event = action_of(
                "aggregation", action, step, groups(named[1:]), parent=named[0], **fields
            )
        elif step == "compounding":
            made = groups([f"urn:infusion:{index}"])
            event = action_of(
                "transformation", None, "commissioning", groups(named), outputs=made, **fields
            )
        else:
            event = action_of("object", "OBSERVE", step, groups(named), **fields)
        story.append((MEMBERS[who], event))
    return story
