"""Builds the events and decisions of a story, and commits them to a view.

A time is `08:00` on the first day, or `35d 08:00` on a later one. A quantity is `(LOT, 10)`, or
`(LOT, 10, "MLT")` with a unit.
"""

from itertools import count
from typing import NamedTuple

from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.supply_fields import NO_PATIENT, LotFacts, Reading
from supply.view.captures import Capture, capture_facts
from supply.view.engine.fold import Fold
from supply.view.engine.keys import encode_key, encode_value
from supply.view.facts import BlockFacts, Decision, Limits, Recall, Registration
from supply.view.rules.judge import JUDGE
from supply.view.view import View
from tests.ledger.supply.harness import COLD, GTIN, TAG, groups, lot, pack, quantities

MAKER, WHOLESALER, HOSPITAL, PHARMACY = "manufacturer", "wholesaler", "hospital", "pharmacy"
REGULATOR, CARRIER = "regulator", "carrier"
LOT, A, B, C = lot(), pack("A"), pack("B"), pack("C")
"""The packs A, B and C belong to LOT."""
VACCINE, COLD_PACK, KIT = lot("L1", COLD), pack("A", COLD), pack("K", COLD)
"""These must stay between 2 and 8 degrees, apart from one hour."""
UNIT_GTIN = "09521145000010"
UNIT_DOSES = lot("U1", UNIT_GTIN)
CASE, CASE_2, CASE_3, TOTE = (f"00/39521141000000000{number}" for number in range(4))
BAG = "urn:example:bag:1"
HOUR_MS = 3_600_000
START_MS = 20_000 * DAY_MS
NO_CONTENT = EventContent(bytes(16), 0, bytes(32), bytes(32))
_KEYS = count(1)


def ms(time):
    days, _, clock = time.rpartition("d ")
    hours, minutes = map(int, clock.split(":"))
    return START_MS + int(days or 0) * DAY_MS + (hours * 60 + minutes) * 60_000


class Told(NamedTuple):
    """An action, and what consensus knows about it."""

    action: SupplyCapture
    capture: Capture

    @property
    def member(self):
        return self.capture.member

    @property
    def committed_ms(self):
        return self.capture.committed_ms

    def at(self, committed_ms):
        return self._replace(capture=self.capture._replace(committed_ms=committed_ms))

    def knowing(self, **fields):
        return self._replace(capture=self.capture._replace(**fields))


def new_key():
    return next(_KEYS).to_bytes(32)


def split(goods):
    items = [name for name in goods if isinstance(name, str)]
    amounts = [
        (*amount[:2], 0, (*amount, "")[2]) for amount in goods if not isinstance(amount, str)
    ]
    return groups(items), quantities(*amounts)


def action_of(kind, action, step, items=(), **fields):
    blank = dict.fromkeys(("declaration", "disposition", "parent", "transformation", "lot"))
    blank |= dict.fromkeys(("receiver", "tag"))
    blank |= dict.fromkeys(("conditions", "quantities", "outputs", "output_quantities"), ())
    blank |= {"devices": (), "readings": (), "binding": True, "content": NO_CONTENT}
    given = {"event": new_key(), "kind": kind, "action": action, "step": step, "items": items}
    return SupplyCapture(**blank | given | fields)


# Events. Each is committed at `sent`, or at once.


def event(member, time, step, *goods, kind="object", action="OBSERVE", sent=None, **fields):
    items, amounts = split(goods)
    captured = action_of(
        kind, action, step, items, quantities=amounts, event_time_ms=ms(time), **fields
    )
    is_observer = member in {REGULATOR, CARRIER}
    return Told(captured, Capture(member, ms(sent or time), is_from_observer=is_observer))


def make(*goods, lot_number="L1", expires=None, by=MAKER, time="00:00", **fields):
    facts = LotFacts(lot_number, expires and ms(expires))
    return event(by, time, "commissioning", *goods, action="ADD", lot=facts, **fields)


def take_in(member, *goods, **fields):
    """An intake from a supplier outside the consortium."""
    return make(*goods, by=member, vouched=True, **fields)


def fill(member, time, container, *goods, **fields):
    fields = {"kind": "aggregation", "action": "ADD", "parent": container} | fields
    return event(member, time, "packing", *goods, **fields)


def unpack(member, time, container, *goods):
    fields = {"kind": "aggregation", "action": "DELETE", "parent": container}
    return event(member, time, "unpacking", *goods, **fields)


def ship(member, time, receiver, *goods, **fields):
    """A `receiver` of None is a customer outside the consortium."""
    return event(member, time, "shipping", *goods, receiver=receiver, **fields)


def receive(member, time, *goods, **fields):
    return event(member, time, "receiving", *goods, **fields)


def deliver(receiver, *goods, sender=MAKER, shipped="00:10", received="03:30"):
    return ship(sender, shipped, receiver, *goods), receive(receiver, received, *goods)


def dispense(member, time, *goods, **fields):
    return event(member, time, "dispensing", *goods, tag=TAG, **fields)


def send_to_ward(time, *goods):
    return event(HOSPITAL, time, "dispensing", *goods, tag=NO_PATIENT)


def administer(time, *goods, **fields):
    return event(HOSPITAL, time, "administering", *goods, tag=TAG, **fields)


def write_off(time, *goods, step="decommissioning", **fields):
    return event(HOSPITAL, time, step, *goods, action="DELETE", **fields)


def inspect(member, time, result, *goods, **fields):
    return event(member, time, "inspecting", *goods, disposition=result, **fields)


def reading(start, end, degrees, device=None):
    return Reading(device, ms(start), ms(end), degrees * 1_000, degrees * 1_000)


def measure(member, time, goods, *readings, **fields):
    return event(member, time, "sensor_reporting", goods, readings=readings, **fields)


def read_logger(time, container, warm_from, warm_until, **fields):
    return measure(HOSPITAL, time, container, reading(warm_from, warm_until, 20), **fields)


def take_stock(time, amount, **fields):
    fields = {"disposition": "completeness_verified"} | fields
    if not amount:  # EPCIS has no quantity of zero.
        amount, fields["action"] = 1, "DELETE"
    return event(HOSPITAL, time, "stock_taking", (LOT, amount), **fields)


def transform(time, inputs, outputs, **fields):
    items, amounts = split(outputs)
    fields |= {"kind": "transformation", "action": None}
    return event(
        HOSPITAL, time, "other", *inputs, outputs=items, output_quantities=amounts, **fields
    )


def declare_error(wrong, time):
    return Told(replace(wrong.action, declaration=new_key()), wrong.at(ms(time)).capture)


# Other facts.


def register(gtin, member=MAKER, **terms):
    return Registration(member=member, committed_ms=START_MS, product=f"01/{gtin}", **terms)


PRODUCTS = (register(GTIN), register(COLD, limits=Limits(2_000, 8_000, HOUR_MS)))


def decide(member, time, kind, subject, **fields):
    defaults = {"acts_for": (member,), "is_from_regulator": member == REGULATOR}
    if kind == "lift":
        defaults["organization"] = member
    fields = defaults | fields
    return Decision(member=member, committed_ms=ms(time), kind=kind, subject=subject, **fields)


def lift(time, name):
    return decide(HOSPITAL, time, "lift", name)


def recall(time, *scope, by=MAKER, **fields):
    fields = {"recall": new_key()[-16:], "is_from_regulator": by == REGULATOR} | fields
    return Recall(member=by, committed_ms=ms(time), scope=scope, **fields)


# Committing.


class Chain:
    """Commits each entry of a story in a block of its own."""

    def __init__(self, *entries, products=PRODUCTS, path=None):
        self.view = View(path)
        self.now_ms = START_MS
        self._height = 0
        self._events = 0
        self._numbers = {}
        self.commit(*products, *entries)

    def number(self, told):
        """Returns an event's number on the chain."""
        return self._numbers[told.action.declaration or told.action.event, told.action.binding]

    def facts(self, entry):
        if not isinstance(entry, Told):
            return [entry]
        action = entry.action
        self._events += 1
        self._numbers[action.declaration or action.event, action.binding] = self._events
        return capture_facts(action, entry.capture._replace(event=self._events))

    def block(self, *entries):
        self._height += 1
        self.now_ms = max(self.now_ms, *(entry.committed_ms for entry in entries))
        facts = tuple(fact for entry in entries for fact in self.facts(entry))
        return BlockFacts(self._height, self._height.to_bytes(32), facts)

    def commit(self, *entries):
        for entry in entries:
            self.view.add([self.block(entry)])
            if self.view.has_parked:
                self.view.catch_up()

    def park(self, *entries):
        self.view.load([self.block(entry) for entry in entries])

    def ask(self, query, *arguments, **options):
        with self.view.snapshot() as snapshot:
            answer = query(snapshot, *arguments, **options)
            return list(answer) if hasattr(answer, "__next__") else answer

    def assert_equals_fold(self):
        """Checks the view's tables against the pure function of the facts that are not parked."""
        with self.view.snapshot() as snapshot:
            numbers = set(range(1, snapshot.next_number)) - snapshot.parked().keys()
            fold = Fold(JUDGE)
            fold.run(map(snapshot.fact, sorted(numbers)))
            read = snapshot.database.execute
            cells = dict(read("SELECT key, value FROM cell ORDER BY key, position"))
            totals = {(key, part): int(amount) for key, part, amount in read("SELECT * FROM total")}
            rows = {(key, position): value for key, position, value in read("SELECT * FROM output")}
        assert cells == {encode_key(key): encode_value(value) for key, value in fold.cells.items()}
        assert totals == {
            (encode_key(key), encode_value(part).decode()): amount
            for key, parts in fold.totals.items()
            for part, amount in parts.items()
            if amount
        }
        assert rows == {
            (encode_key(key), position): encode_value(value)
            for (key, position), value in fold.rows.items()
        }
