"""Follows references from the records that state recalled goods to the records of their use.

A reference stands for every version that its drug or device has had since the use was written.
Where the goods of such a version cannot be known, every recall lists the use.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Final, NamedTuple, TypeAlias

from gateway.fhir.goods import Goods
from gateway.fhir.goods_hints import BY_CODE
from gateway.fhir.search.entry import Entry
from gateway.fhir.search.parameters import CONTAINS_USE
from gateway.fhir.supported import DRUG_TYPES, NOT_GIVEN, USED_TYPES, USING_TYPES
from gateway.index.former_goods import EVERY_VERSION, NO_GOODS, Former
from gateway.index.inbox_names import goods_id
from gateway.index.record_index import RecordIndex
from gateway.repository.recalls.goods import Cautions, RecalledGoods
from ledger import queries
from ledger.access.decision import first_written_ms
from ledger.ids import owner_of
from ledger.records.scopes import is_record_erased
from ledger.state import DecodedState

_UNSTATED: Final = ("", "", "")


class Match(NamedTuple):
    """A `record` that states `goods`, or whose references lead to them. `changed_ms` is when any
    record on that way was last written, because each of them can cause the match. `is_parent`
    is true if the way leads from a component to its device. `version` is set if the record no
    longer matches, and is the last version that did."""

    record: bytes
    type: str
    goods: Goods
    cautions: Cautions
    changed_ms: int = -1
    is_parent: bool = False
    version: int | None = None

    def used_by(self, record: bytes, entry: Entry) -> Match:
        """Returns the match of a record that refers to this one."""
        return self._replace(record=record, type=entry.type, version=None)

    def formerly(self, former: Former, entry: Entry) -> Match:
        """Returns the match of an earlier version. It shows no goods, because those who read the
        use may not be allowed to read that version."""
        unsure = self._replace(goods=_UNSTATED, cautions=_doubted(self.cautions))
        return unsure._replace(record=former.record, type=entry.type, version=former.version)


_Step: TypeAlias = tuple[Match, Entry]


def find_uses(
    index: RecordIndex,
    state: DecodedState,
    recalled: RecalledGoods,
    candidates: Iterable[tuple[bytes, Entry]],
) -> tuple[list[Match], dict[bytes, list[str]]]:
    """Returns the records that say that recalled goods were used, each with its surest match, and
    the IDs by which a rejected write may refer to each of those drugs and devices.
    `candidates` are the records that have the goods' terms."""
    search = _Search(index, state, recalled)
    search.start(candidates)
    search.run()
    return sorted(search.found.values()), search.references


class _Search:
    """One walk from the records that state or once stated recalled goods to their uses."""

    def __init__(self, index: RecordIndex, state: DecodedState, recalled: RecalledGoods) -> None:
        self._index = index
        self._state = state
        self._cautions_of = cache(lambda goods: list(recalled.matches(goods)))
        self._pending = deque[_Step]()
        """A stack with the surest matches on top, so that those reach a record first."""
        self._former_users = defaultdict[str, list[tuple[Former, Entry]]](list)
        """The earlier versions of mixtures and components, by the ID that they referred to."""
        self.found: dict[bytes, Match] = {}
        self.references = defaultdict[bytes, list[str]](list)

    def start(self, candidates: Iterable[tuple[bytes, Entry]]) -> None:
        steps = []
        for record, entry in candidates:
            steps += [(match, entry) for match in self._stated(record, entry)]
        for former in self._index.former_goods():
            entry = former.entry or NO_GOODS
            for match in self._stated(former.record, entry):
                steps.append((match.formerly(former, entry), entry))
            for name in entry.targets:
                self._former_users[name].append((former, entry))
            parts = map(bytes.fromhex, entry.targets)
            if former.entry is None or any(is_record_erased(self._state, part) for part in parts):
                unknown = Match(former.record, entry.type, _UNSTATED, ("goods_erased",))
                self._pending.append((unknown._replace(version=former.version), entry))
        self._pending += sorted(steps, key=lambda step: -len(step[0].cautions))

    def run(self) -> None:
        seen = set()
        while self._pending:
            match, entry = self._pending.pop()
            if (match.record, match.version) in seen:
                continue
            seen.add((match.record, match.version))
            if stored := queries.record(self._state, match.record):
                match = match._replace(changed_ms=max(match.changed_ms, stored.timestamp_ms))
            is_used = entry.type in USED_TYPES and self._follow(match, entry)
            if is_used and entry.type in DRUG_TYPES:
                continue
            if _is_given(self._index, match, entry):
                self.found.setdefault(match.record, match)
                self._pending.extendleft(_parents(self._index, match, entry))

    def _stated(self, record: bytes, entry: Entry) -> Iterator[Match]:
        for goods in entry.goods:
            product, lot, serial = goods
            gtin = "" if product.startswith(BY_CODE) else product
            for cautions in self._cautions_of(goods):
                yield Match(record, entry.type, (gtin, lot, serial), cautions)
        if "lot" in entry.cut:
            yield Match(record, entry.type, _UNSTATED, ("partly_indexed",))

    def _follow(self, match: Match, entry: Entry) -> bool:
        """Adds the uses of a drug or device, and returns whether any of them is certain."""
        names = (value for _, value in entry.tokens.get("identifier", ()))
        self.references[match.record] += [goods_id(match.record), *names]
        users = list(self._index.referring_to(match.record))
        naming = list(self._index.naming(entry))
        if match.version is not None:
            users = [user for user in users if match.record.hex() in dict(user[1].used)]
            users = [user for user in users if _may_have_used(self._state, match, *user)]
            naming = [user for user in naming if _may_have_used(self._state, match, *user)]
        if match.is_parent:  # Its other components have lots of their own.
            users = [(record, use) for record, use in users if use.type != "Device"]
        else:
            for former, use in self._former_users.get(match.record.hex(), ()):
                self._pending.appendleft((match.formerly(former, use), use))
        uses = [(record, use) for record, use in users if use.type in USING_TYPES]
        self._pending += [(match.used_by(record, use), use) for record, use in uses]
        # These are only possible matches. Other batches may have the same identifier, and the
        # reference may be outside the dose that a record contains.
        unsure = match._replace(cautions=_doubted(match.cautions))
        for record, use in (*naming, *users):
            if use.type in USING_TYPES or CONTAINS_USE in use.tokens:
                self._pending.appendleft((unsure.used_by(record, use), use))
        return bool(uses)


def _may_have_used(state: DecodedState, former: Match, user: bytes, entry: Entry) -> bool:
    """Returns whether the record `user` can mean the earlier version of a drug or device."""
    if former.version is None or former.version == EVERY_VERSION:
        return True
    replacement = queries.record_version(state, former.record, former.version + 1)
    versions = [version for name, version in entry.used if name == former.record.hex()]
    if replacement is None or any(0 < version <= former.version for version in versions):
        return True
    if versions and all(versions):  # It names only later versions.
        return False
    return first_written_ms(state, user) <= replacement.timestamp_ms


def _is_given(index: RecordIndex, match: Match, entry: Entry) -> bool:
    """Returns whether a record says by itself that its goods were used. An earlier version does
    so only for a Device that still exists, which may be the only record of an implant."""
    if match.version is not None:
        current = index.entries([match.record], "Device").get(match.record)
        if current is None or entry.type != "Device":
            return False
        entry = current
    statuses = (code for _, code in entry.tokens.get("status", ()))
    return CONTAINS_USE in entry.tokens or NOT_GIVEN.isdisjoint(statuses)


def _parents(index: RecordIndex, match: Match, entry: Entry) -> list[tuple[Match, Entry]]:
    """Returns the devices that a matching one is part of, because a procedure may name only those.
    They must have the same owner, or one record could list all the patients of a shared console."""
    targets = map(bytes.fromhex, entry.targets if entry.type == "Device" else ())
    owned = [target for target in targets if owner_of(target) == owner_of(match.record)]
    unsure = match._replace(cautions=_doubted(match.cautions), is_parent=True)
    found = index.entries(owned, "Device") if owned else {}
    return [(unsure.used_by(record, device), device) for record, device in found.items()]


def _doubted(cautions: Cautions) -> Cautions:
    return (*(caution for caution in cautions if caution != "lot_unknown"), "lot_unknown")
