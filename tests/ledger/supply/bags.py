"""Honest histories of a lot without serial numbers, and where its bags really end up.

An event is a line such as `H shipping 4 P`: a member, a business step, containers, a number of
bags, and a receiver or the words `returned`, `intake` or `outside`. A count that is `short` finds
that an unpacked bag has been lost.
"""

from collections import Counter
from random import Random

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
LOSSES = ("stock_taking {n} short", "destroying 1")
ENDINGS = (
    *("shipping {case} outside", "receiving {case} returned", "dispensing {case}"),
    *("destroying {case}", "decommissioning {case}"),
)


class Bags:
    """The real places of 10 bags, which start at the hospital."""

    def __init__(self) -> None:
        self.bags = Counter({"H": 10})
        """The bags that are directly in each place or container."""
        self.places: dict[str, str] = {}
        """The place of each container. `>H` means on the way to H."""

    def total(self, place: str) -> int:
        inside = [it for it, around in self.places.items() if around == place]
        return self.bags[place] + sum(map(self.total, inside))

    def _count(self, who: str, count: int, lost: int) -> bool:
        if count != self.total(who) - lost or self.bags[who] < lost:
            return False
        self.bags.update({who: -lost, f"{who} lost": lost})
        return True

    def happen(self, line: str) -> bool:
        """Applies an event, or returns False if it is physically impossible."""
        who, step, *words = line.split()
        count = sum(int(it) for it in words if it.isdigit())
        named = [it for it in words if it in CONTAINERS]
        if step == "stock_taking":
            return self._count(who, count, lost=int("short" in words))
        if step == "decommissioning" and self.total(named[0]):
            return False
        parent = named.pop(0) if step.endswith("packing") else ""
        if (parent and self.places.get(parent, who) != who) or words[-1] == who:
            return False
        if who == "W" and step in {"dispensing", "administering", "compounding"}:
            return False
        is_away = words[-1] in {"outside", "intake"} or (named and "returned" in words)
        away = f"{who} outside" if is_away else ""
        ward = f"{who} ward"
        source, target = {
            "shipping": (who, away or f">{words[-1]}"),
            "receiving": (away or (ward if "returned" in words else f">{who}"), who),
            "dispensing": (who, ward),
            "administering": (ward if self.bags[ward] else who, "used"),
            "compounding": (who, "used"),
            "destroying": (who, "used"),
            "decommissioning": (who, "used"),
            "packing": (who, parent),
            "unpacking": (parent, who),
        }[step]
        if named and self.places.get(named[0]) == source:
            self.places[named[0]] = target
        elif not named and 0 < (count := count or self.bags[source]) <= self.bags[source]:
            self.bags.update({source: -count, target: count})
        else:
            return False
        if parent:
            self.places[parent] = who
        return True


def history(rng: Random, kinds: tuple[str, ...], length: int) -> tuple[list[str], Bags]:
    """Returns `length` events of the given `kinds`, and their real outcome."""
    real, lines, members = Bags(), list[str](), rng.choice(["HP", "HPW"])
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
