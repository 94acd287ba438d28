"""The ledger's decision for all records of a patient at once.

Within a group of records, the decision depends only on when a record was written, and changes only
at the ends of the consents' data periods. So one decision between two ends holds for everything
written there. Must not know the database.
"""

from collections.abc import Collection, Iterator
from itertools import pairwise
from typing import Final, NamedTuple, TypeAlias

from ledger import queries
from ledger.access.decision import Actor, Target, decide_for_staff
from ledger.identity.persons import same_person
from ledger.ids import emergency_summary, organization_owner
from ledger.records.scopes import is_erased, scope_of
from ledger.schema.care import EMERGENCY, EMERGENCY_LATEST
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry
from ledger.schema.fields import Purpose
from ledger.state import DecodedState

ANY_STAFF: Final = b""
"""Stands for everybody of the organization whom none of the patient's consents names."""
END_MS: Final = (1 << 43) - 1
"""Later than every block (the year 2248), and small enough to be part of a 63-bit number."""
GRANTEES_MAX: Final = 4_096
"""Grantees of one patient among whom the organization's clinicians are looked for."""
_DECISION_COST: Final = 10
"""What a decision costs apart from its consents, each of which costs 1."""

Periods: TypeAlias = tuple[tuple[int, int], ...]
"""Times of writing (UTC milliseconds), each from its first up to, not including, its second."""
ALWAYS: Final[Periods] = ((0, END_MS),)


class GroupKey(NamedTuple):
    """Names all records of one owner with the same category and author."""

    owner: bytes
    category: bytes
    author: bytes


def named_staff(state: DecodedState, member: str, patient: bytes) -> list[bytes]:
    """The clinicians of `member` whom a consent of this person names.

    Raises `OverflowError` if there are more than `GRANTEES_MAX` grantees.
    """
    grantees: dict[bytes, None] = {}
    for each in same_person(state, patient):
        prefix = ACTIVE_CONSENTS.key(each, b"")
        for key, _ in state.scan(prefix):
            grantees[key.removeprefix(prefix)] = None
            if len(grantees) > GRANTEES_MAX:
                raise OverflowError("a patient's consents name too many grantees")
    return [
        each
        for each in grantees
        if (entry := queries.principal(state, each)) is not None and entry.organization == member
    ]


class PermittedPeriods:
    """What one reader of `member` may see of a patient's `groups` at the time `at_ms`, apart from
    whether the reader is suspended, and from records that were erased individually.

    `cost` estimates one call of `of`, in consents examined; `until_ms` is when time alone may
    change its answer.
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
        named = {category for each in consents for category in each.categories}
        latest = EMERGENCY_LATEST.get(state, patient, own)
        emergency = None if latest is None else EMERGENCY.get(state, latest.case)
        if emergency is not None:
            changes += (emergency.opened_ms, emergency.ends_ms)
            named |= {emergency_summary(patient), *emergency.categories}
        self.until_ms = min([END_MS, *(each for each in changes if each > at_ms)])
        ends = {
            min(end, END_MS)
            for each in consents
            if each.data_period is not None and each.in_force(at_ms)
            for end in (each.data_period.start_ms, each.data_period.end_ms)
        }
        self._ends = sorted({0, END_MS, *ends})
        # Categories that nothing names are decided alike, and so are all other authors.
        alike: dict[tuple[bytes | None, bool], list[GroupKey]] = {}
        scope = scope_of(state, patient)
        for group in groups:
            if not is_erased(scope, group.category):
                category = group.category if group.category in named else None
                alike.setdefault((category, group.author == own), []).append(group)
        self._alike = tuple(alike.values())
        each_period = max(1, len(alike)) * (_DECISION_COST + len(consents)) + len(groups)
        self.cost = (len(self._ends) - 1) * each_period

    def of(self, purpose: Purpose) -> dict[GroupKey, Periods]:
        """The periods whose records may be read for `purpose`; erased groups are left out."""
        found: dict[GroupKey, Periods] = {}
        for groups in self._alike:
            found |= dict.fromkeys(groups, self._periods(groups[0], purpose))
        return found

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
    for each in same_person(state, patient):
        for grantee in grantees:
            listed = ACTIVE_CONSENTS.get(state, each, grantee)
            for consent in () if listed is None else listed.consents:
                entry = CONSENT.get(state, consent)
                assert entry is not None, "listed consents are in the state"
                yield entry
