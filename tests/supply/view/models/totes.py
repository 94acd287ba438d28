"""A model of three packs and three totes that go back and forth among three members, so that most
events concern the same goods. An event is a line such as "M shipping K H"."""

from collections.abc import Callable, Collection
from random import Random
from typing import Any

from ledger.schema.goods import SupplyCapture
from tests.ledger.supply.harness import TAG, groups, pack
from tests.supply.view.telling import action_of

MEMBERS = {"M": "manufacturer", "W": "wholesaler", "H": "hospital"}
PACKS, TOTES, INFUSION = "abc", "KLP", "i"
ITEMS = {**{it: pack(it) for it in PACKS}, **{it: f"urn:{it}" for it in TOTES + INFUSION}}
_DISPOSITIONS = ("returned", "damaged", "conformant")


class World:
    """Moves goods at random, and reports every step in `lines`. `listing` is the share of a
    tote's contents that events list beside it. `quirks` are further things that may happen:

    - `stored`: a receiver only stores a delivery, without reporting its receipt
    - `split`: a pack comes back without the tote in which it was sold or dispensed
    - `slow`: a delivery is still on its way while other goods move
    - `damaged`: a member reports damage, and then releases, destroys or returns the goods
    - `held`: damaged goods are unpacked, repacked and returned until their reporter releases them
    """

    def __init__(
        self, random: Random, length: int, listing: float = 0, quirks: Collection[str] = ()
    ) -> None:
        self.lines: list[str] = []
        self._random = random
        self._listing = listing
        self._quirks = quirks
        self._underway: dict[str, tuple[str, str]] = {}
        self._holder = dict.fromkeys(PACKS, "M")
        self._tote: dict[str, str] = {}
        self._filler: dict[str, str] = {}
        self._seller: dict[str, str] = {}
        self._retired: set[str] = set()
        self._on_ward: set[str] = set()
        self._used: set[str] = set()
        self._reporters: dict[str, set[str]] = {it: set() for it in ITEMS}
        self.given: dict[str, set[int]] = {it: set() for it in ITEMS}
        """The lines in which each item went to a patient or an outside customer."""
        self.shipped: dict[int, dict[str, str]] = {}
        """The items that each line shipped or dispensed, with the tote around each, or ""."""
        for item, tote in [("a", "K"), ("b", "K"), ("K", "P")][: random.randint(1, 3)]:
            self._pack(item, tote)
        steps: list[Callable[..., None]] = [
            self._ship,
            self._pack,
            self._empty,
            self._dispense,
            self._sell,
            self._destroy,
        ]
        steps += [self._void, self._observe, self._damage, self._judge]
        weights = (8, 4, 2, 5, 2, 0.3, 2, 2, 8 * ("damaged" in quirks), 14 * ("held" in quirks))
        for _ in range(4 * length):
            item = random.choice("aabcKKLP")
            if len(self.lines) >= length:
                break
            if item in self._underway:
                self._receive(item, *self._underway.pop(item))
            elif item in PACKS and self._tote.get(item) in self._seller and self._has("split"):
                self._return_alone(item)
            elif item in self._seller:
                self._come_back(item)
            elif self._holder.get(item) and not set(PACKS).isdisjoint(self._within(item)):
                self._try(random.choices(steps, weights)[0], item)

    def _try(self, step: Callable[[str], None], item: str) -> None:
        if item in self._used:  # Used goods cannot be shipped or packed.
            step = self._random.choice([self._dispense, self._empty])
        if step in (self._dispense, self._sell, self._void) and self._is_blocked(item):
            step = self._judge
        if item not in self._retired:
            step(item)

    def _has(self, quirk: str) -> bool:
        return quirk in self._quirks and self._random.random() < 0.5

    def _children(self, tote: str) -> list[str]:
        return [item for item, around in self._tote.items() if around == tote]

    def _within(self, item: str) -> list[str]:
        return [item, *(it for child in self._children(item) for it in self._within(child))]

    def is_held(self, item: str) -> bool:
        return bool(self._reporters[item]) or (
            item in self._tote and self.is_held(self._tote[item])
        )

    def _is_blocked(self, item: str) -> bool:
        return any(map(self.is_held, self._within(item)))

    def _spill(self, tote: str) -> None:
        for item in self._children(tote):
            self._reporters[item] |= self._reporters[self._tote.pop(item)]

    def _listed(self, item: str) -> str:
        """Returns the words with which an event names `item`."""
        inside = self._within(item)[1:] if self._listing else []
        return " ".join([item, *(it for it in inside if self._random.random() < self._listing)])

    def _report(self, item: str, step: str, rest: str = "") -> None:
        """Reports a step of `item`, after unpacking it from the outermost tote inward."""
        if item in self._tote:
            self._report(tote := self._tote.pop(item), "unpacking", item)
            self._reporters[item] |= self._reporters[tote]
        if step:
            named = item if step.endswith("packing") else self._listed(item)
            self.lines.append(f"{self._holder[item]} {step} {named} {rest}".strip())
        if step in {"shipping", "dispensing"}:
            places = {it: self._tote.get(it, "") for it in self._within(item)}
            self.shipped[len(self.lines) - 1] = places
        for each in self._within(item) if step == "dispensing" or rest == "outside" else ():
            self.given[each].add(len(self.lines) - 1)

    def _ship(self, item: str) -> None:
        receiver = self._random.choice([it for it in MEMBERS if it != self._holder[item]])
        mark = " returned" if self._random.random() < 0.2 or self._is_blocked(item) else ""
        self._report(item, "shipping", f"{mark} {receiver}".strip())
        if self._has("slow"):
            self._holder.update(dict.fromkeys(self._within(item), ""))
            self._underway[item] = receiver, mark
        else:
            self._receive(item, receiver, mark)

    def _receive(self, item: str, receiver: str, mark: str) -> None:
        self._holder.update(dict.fromkeys(self._within(item), receiver))
        if self._has("stored"):
            self.lines.append(f"{receiver} storing {item}")
            return
        scanned = self._children(item) if self._random.random() < 0.3 else []
        named = " ".join(map(self._listed, scanned or [item]))
        self.lines.append(f"{receiver} receiving {named}{mark}")
        if scanned:  # The receiver scans only the contents, and throws the tote away.
            self._retired.add(item)
            self._spill(item)
        elif self._children(item) and self._random.random() < 0.2:  # It scans both.
            self.lines.append(f"{receiver} receiving {self._children(item)[0]}{mark}")

    def _void(self, item: str) -> None:
        receiver = self._random.choice([it for it in MEMBERS if it != self._holder[item]])
        self._report(item, "shipping", receiver)
        self._report(item, "void_shipping", receiver)

    def _observe(self, item: str) -> None:
        step = self._random.choice(["storing", "inspecting"])
        self.lines.append(f"{self._holder[item]} {step} {item}")

    def _damage(self, item: str) -> None:
        member = self._holder[item]
        self.lines.append(f"{member} inspecting {item} damaged")
        ending = self._random.choice(["released"] * 3 + ["destroyed", "returned", "sorted"])
        for bad in self._children(item)[:1] if ending == "sorted" else ():
            self._report(bad, "")  # It keeps its hold.
            self._retired.update(self._within(bad))
        if ending == "returned" and member != "M":
            self._report(item, "shipping", "returned M")
            self._holder.update(dict.fromkeys(self._within(item), "M"))
            self._report(item, "receiving", "returned")
        if ending in {"destroyed", "returned"}:
            self._destroy(item)
        else:
            self.lines.append(f"{self._holder[item]} inspecting {item} conformant")

    def _judge(self, item: str) -> None:
        member = self._holder[item]
        held = [it for it in ITEMS if self._reporters[it] == {member} == {self._holder.get(it)}]
        if (held := [it for it in held if it not in self._retired]) and self._random.random() < 0.7:
            self._reporters[item := self._random.choice(held)].clear()
            self.lines.append(f"{member} inspecting {item} conformant")
        else:
            self._reporters[item].add(member)
            self.lines.append(f"{member} inspecting {item} damaged")

    def _pack(self, item: str, tote: str = "") -> None:
        tote, member = tote or self._random.choice(TOTES), self._holder[item]
        if self._listing and self._filler.setdefault(tote, member) != member:
            return  # Without a company prefix, only a receipt of the tote alone shows whose it was.
        if self._seller.get(tote) == member and item in PACKS:  # The tote has come back empty.
            self._retired.update(self._within(tote)[1:])
            self._tote = {it: around for it, around in self._tote.items() if around != tote}
            self._on_ward.discard(tote)
            del self._seller[tote]
        is_sold = any(tote in self._within(each) for each in self._seller)
        is_at_hand = self._holder.get(tote, member) == member and not is_sold
        if is_at_hand and tote not in self._retired and (item in PACKS or item < tote):
            self._holder[tote] = member
            self._report(item, "")
            self._report(tote, "packing", self._listed(item))
            self._tote[item] = tote
            self._used.update(self._within(tote) if tote in self._used else ())

    def _empty(self, item: str) -> None:
        if item in TOTES:
            self._report(item, "unpacking")
            self._spill(item)
            if self._random.random() < 0.3:
                self._destroy(item, "decommissioning")

    def _destroy(self, item: str, step: str = "destroying") -> None:
        self._report(item, step)
        self._retired.update(self._within(item))

    def _dispense(self, item: str) -> None:
        if self._holder[item] == "H":
            self._sell(item, "dispensing", "")
            self._on_ward.add(item)

    def _sell(self, item: str, step: str = "shipping", rest: str = "outside") -> None:
        self._report(item, step, rest)
        self._seller[item] = self._holder[item]
        for each in self._within(item):
            del self._holder[each]

    def _come_back(self, item: str) -> None:
        spare = [it for it in PACKS if self._holder.get(it) == self._seller[item]]
        spare = [it for it in spare if it not in self._used | self._retired]
        if spare and item in TOTES and self._random.random() < 0.5:
            self._pack(spare[0], item)
        else:
            self._take_return(item)

    def _return_alone(self, item: str) -> None:
        self._seller[item] = self._seller[tote := self._tote.pop(item)]
        self._on_ward -= {item}
        self._on_ward |= {item} if tote in self._on_ward | self._used else set()
        self._take_return(item)

    def _take_return(self, item: str) -> None:
        self._holder.update(dict.fromkeys(self._within(item), self._seller.pop(item)))
        self._used.update(self._within(item) if item in self._on_ward else ())
        self._report(item, "receiving", "returned")


def event_of(line: str, at_ms: int) -> SupplyCapture:
    _, step, *words = line.split()
    named = [ITEMS[each] for each in words if each in ITEMS]
    fields: dict[str, Any] = {
        "event_time_ms": at_ms,
        "receiver": MEMBERS.get(words[-1]),
        "disposition": next((it for it in words if it in _DISPOSITIONS), None),
        "tag": TAG if step in {"dispensing", "administering"} else None,
    }
    if step == "compounding":
        made = groups(named[1:])
        return action_of("transformation", None, "other", groups(named[:1]), outputs=made, **fields)
    if not step.endswith("packing"):
        return action_of("object", "OBSERVE", step, groups(named), **fields)
    action: Any = "ADD" if step == "packing" else "DELETE"
    return action_of("aggregation", action, step, groups(named[1:]), parent=named[0], **fields)
