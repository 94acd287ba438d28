"""Computes the ledger's access decision for all of a patient's records in bulk.

For one category and author, the decision depends only on when a record's first and current versions
were written, and changes only at the boundaries of the consents' data periods. One decision per
pair of intervals is enough. Only denials depend on the current version.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterator
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias

from ledger import queries
from ledger.access.care_relationships import named_authors
from ledger.access.decision import Actor, Target, decide_for_staff, keys_cover, latest_emergencies
from ledger.identity.links import counterparts, person_of
from ledger.ids import derived_categories, organization_owner
from ledger.records.scopes import category_scope, scope_of
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry
from ledger.schema.fields import Purpose
from ledger.state import DecodedState

ANY_STAFF: Final = b""
"""The reader ID that stands for all staff whom a patient's consents do not name individually."""
END_MS: Final = (1 << 43) - 1
"""The end of an open-ended period: the latest time (in 2248) that fits into a row id."""
GRANTEES_MAX: Final = 4_096
"""The maximum number of different grantees that one patient's consents can name before
`named_staff` fails."""
_DECISION_COST: Final = 10
"""For estimating query cost: one access decision takes as long as examining this many consents."""


class Times(NamedTuple):
    """Half-open intervals for the times of a record's current and first versions, in Unix ms."""

    start_ms: int
    end_ms: int
    created_start_ms: int
    created_end_ms: int


Periods: TypeAlias = tuple[Times, ...]
ALWAYS: Final[Periods] = (Times(0, END_MS, 0, END_MS),)


class GroupKey(NamedTuple):
    """Identifies all records of one owner with the same category and author."""

    owner: bytes
    category: bytes
    author: bytes


def named_staff(state: DecodedState, member: str, patient: bytes) -> list[bytes]:
    """Returns the staff of `member` whom an active consent of `patient` names individually. Raises
    `OverflowError` if the patient's consents have too many different grantees."""
    grantees: dict[bytes, None] = {}
    for covering_id in person_of(state, patient).covering(patient):
        prefix = ACTIVE_CONSENTS.key(covering_id, b"")
        for key, _ in state.scan(prefix):
            grantees[key.removeprefix(prefix)] = None
            if len(grantees) > GRANTEES_MAX:
                raise OverflowError("a patient's consents name too many different readers")
    return [
        grantee
        for grantee in grantees
        if (entry := queries.principal(state, grantee)) is not None and entry.organization == member
    ]


class PermittedPeriods:
    """Computes which of a patient's records `reader` may see at `at_ms`, as ranges of write times.
    Reader suspensions and erasures of individual records are not considered.

    `cost` estimates the work of one evaluation, in consents examined. The result is valid until
    `until_ms` unless the state changes.
    """

    def __init__(
        self,
        state: DecodedState,
        member: str,
        reader: bytes,
        groups: Collection[GroupKey],
        at_ms: int,
    ) -> None:
        (patient,) = {group.owner for group in groups}
        self._state, self._actor, self._at_ms = state, Actor(reader, member), at_ms
        own = organization_owner(member)
        consents = list(_consents(state, patient, (reader, own)))
        changes = [consent.valid_from_ms for consent in consents]
        changes += [consent.valid_until_ms or END_MS for consent in consents]
        person = person_of(state, patient)
        changes += [
            at
            for authority in person.authorities(patient)
            for at in (authority.from_ms, authority.others_ms)
        ]
        named = {category for consent in consents for category in consent.categories}
        named.update(derived_categories(patient).values())
        for _, emergency in latest_emergencies(state, patient, member):
            changes += (emergency.opened_ms, emergency.ends_ms)
            named.update(emergency.categories)
        for linked in person.covering(patient):
            named.update(counterparts(state, tuple(named), linked, patient))
        self.until_ms = min([END_MS, *(change_ms for change_ms in changes if change_ms > at_ms)])
        self._ends = _ends(consents, at_ms)
        self._denial_ends = _ends([entry for entry in consents if entry.effect == "deny"], at_ms)
        # Categories that no consent or emergency names share a decision, as do all other authors
        # that no consent names and that the same keys cover.
        authors = {own, *named_authors(consents)}
        alike: dict[tuple[bytes | None, bytes | None, bool, tuple[bytes, ...]], list[GroupKey]] = {}
        self._scope = scope_of(state, patient)
        for group in groups:
            if not self._scope.erased:
                category = group.category if group.category in named else None
                covered = keys_cover(state, Target(*group, None, None))
                governors = person.governors(patient, at_ms, group.author)
                author = group.author if group.author in authors else None
                alike.setdefault((category, author, covered, governors), []).append(group)
        self._alike = tuple(alike.values())
        each_period = max(1, len(alike)) * (_DECISION_COST + len(consents)) + len(groups)
        self.cost = sum(len(self._later_ends(start)) for start in self._ends) * each_period

    def of(self, purpose: Purpose) -> dict[GroupKey, Periods]:
        """Maps each category and author to the ranges of write times of the records that may be
        read for the purpose of use `purpose`."""
        found: dict[GroupKey, Periods] = {}
        for groups in self._alike:
            periods = self._periods(groups[0], purpose)
            found |= {group: self._unerased(group, periods) for group in groups}
        return found

    def _unerased(self, group: GroupKey, periods: Periods) -> Periods:
        erased_ms = category_scope(self._scope, group.category).erased_ms
        first_ms = erased_ms + 1 if erased_ms else 0
        kept = (times for times in periods if times.end_ms > first_ms)
        return tuple(times._replace(start_ms=max(times.start_ms, first_ms)) for times in kept)

    def _later_ends(self, created_ms: int) -> list[int]:
        """Returns the times after `created_ms` at which an edit can get another decision."""
        return self._denial_ends[bisect_right(self._denial_ends, created_ms) :]

    def _periods(self, group: GroupKey, purpose: Purpose) -> Periods:
        periods: list[Times] = []
        previous: list[tuple[int, int]] = []
        for start, end in pairwise(self._ends):
            current = self._current_periods(group, purpose, start)
            created_ms = start
            if current and current == previous:  # Widen the previous rows instead of adding more.
                created_ms = periods[-1].created_start_ms
                del periods[-len(current) :]
            periods += [Times(*period, created_ms, end) for period in current]
            previous = current
        return tuple(periods)

    def _current_periods(
        self, group: GroupKey, purpose: Purpose, created_ms: int
    ) -> list[tuple[int, int]]:
        """Returns the permitted times of the current version of a record from `created_ms`."""
        periods: list[tuple[int, int]] = []
        for start, end in pairwise([0, *self._later_ends(created_ms)]):
            target = Target(*group, None, max(start, created_ms), created_ms)
            if decide_for_staff(self._state, self._actor, target, purpose, self._at_ms).permit:
                joins = bool(periods) and periods[-1][1] == start
                periods.append((periods.pop()[0] if joins else start, end))
        return periods


def _ends(consents: Collection[ConsentEntry], at_ms: int) -> list[int]:
    """Returns the boundaries of the data periods of the active `consents`, from 0 to `END_MS`."""
    ends = {0, END_MS}
    for consent in consents:
        if consent.data_period is not None and consent.is_active(at_ms):
            ends.add(min(consent.data_period.start_ms, END_MS))
            ends.add(min(consent.data_period.end_ms, END_MS))
    return sorted(ends)


def _consents(
    state: DecodedState, patient: bytes, grantees: Collection[bytes]
) -> Iterator[ConsentEntry]:
    for covering_id in person_of(state, patient).covering(patient):
        for grantee in grantees:
            listed = ACTIVE_CONSENTS.get(state, covering_id, grantee)
            if listed is None:
                continue
            for consent in listed.consents:
                entry = CONSENT.get(state, consent)
                assert entry is not None, "an indexed consent is missing from the state"
                yield entry
