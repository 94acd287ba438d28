"""Computes the ledger's access decision for all of a patient's records in bulk.

For one category and author, the decision depends only on when a record was written, and changes
only at the boundaries of the consents' data periods. One decision per interval is enough.
"""

from collections.abc import Collection, Iterator
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias

from ledger import queries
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

Periods: TypeAlias = tuple[tuple[int, int], ...]
"""Half-open intervals of record write times, in Unix milliseconds."""
ALWAYS: Final[Periods] = ((0, END_MS),)


class GroupKey(NamedTuple):
    """Identifies all records of one owner with the same category and author."""

    owner: bytes
    category: bytes
    author: bytes


def named_staff(state: DecodedState, member: str, patient: bytes) -> list[bytes]:
    """Returns the staff of `member` whom an active consent of `patient` names individually. Raises
    `OverflowError` if the patient's consents have too many different grantees."""
    grantees: dict[bytes, None] = {}
    for each in person_of(state, patient).covering(patient):
        prefix = ACTIVE_CONSENTS.key(each, b"")
        for key, _ in state.scan(prefix):
            grantees[key.removeprefix(prefix)] = None
            if len(grantees) > GRANTEES_MAX:
                raise OverflowError("a patient's consents name too many different readers")
    return [
        each
        for each in grantees
        if (entry := queries.principal(state, each)) is not None and entry.organization == member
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
        (patient,) = {each.owner for each in groups}
        self._state, self._actor, self._at_ms = state, Actor(reader, member), at_ms
        own = organization_owner(member)
        consents = list(_consents(state, patient, (reader, own)))
        changes = [each.valid_from_ms for each in consents]
        changes += [each.valid_until_ms or END_MS for each in consents]
        person = person_of(state, patient)
        changes += [at for it in person.authorities(patient) for at in (it.from_ms, it.others_ms)]
        named = {category for each in consents for category in each.categories}
        named.update(derived_categories(patient).values())
        for _, emergency in latest_emergencies(state, patient, member):
            changes += (emergency.opened_ms, emergency.ends_ms)
            named.update(emergency.categories)
        for linked in person.covering(patient):
            named.update(counterparts(state, tuple(named), linked, patient))
        self.until_ms = min([END_MS, *(each for each in changes if each > at_ms)])
        ends = {
            min(end, END_MS)
            for each in consents
            if each.data_period is not None and each.is_active(at_ms)
            for end in (each.data_period.start_ms, each.data_period.end_ms)
        }
        self._ends = sorted({0, END_MS, *ends})
        # Categories that no consent or emergency names share a decision, as do all other authors
        # that the same keys cover.
        alike: dict[tuple[bytes | None, bool, bool, tuple[bytes, ...]], list[GroupKey]] = {}
        self._scope = scope_of(state, patient)
        for group in groups:
            if not self._scope.erased:
                category = group.category if group.category in named else None
                covered = keys_cover(state, Target(*group, None, None))
                governors = person.governors(patient, at_ms, group.author)
                alike.setdefault((category, group.author == own, covered, governors), []).append(
                    group
                )
        self._alike = tuple(alike.values())
        each_period = max(1, len(alike)) * (_DECISION_COST + len(consents)) + len(groups)
        self.cost = (len(self._ends) - 1) * each_period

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
        return tuple((max(start, first_ms), end) for start, end in periods if end > first_ms)

    def _periods(self, group: GroupKey, purpose: Purpose) -> Periods:
        periods: list[tuple[int, int]] = []
        for start, end in pairwise(self._ends):
            target = Target(*group, None, start)
            if decide_for_staff(self._state, self._actor, target, purpose, self._at_ms).permit:
                joins = bool(periods) and periods[-1][1] == start
                periods.append((periods.pop()[0] if joins else start, end))
        return tuple(periods)


def _consents(
    state: DecodedState, patient: bytes, grantees: Collection[bytes]
) -> Iterator[ConsentEntry]:
    for each in person_of(state, patient).covering(patient):
        for grantee in grantees:
            listed = ACTIVE_CONSENTS.get(state, each, grantee)
            for consent in () if listed is None else listed.consents:
                entry = CONSENT.get(state, consent)
                assert entry is not None, "an indexed consent is missing from the state"
                yield entry
