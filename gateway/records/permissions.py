"""Determines which records a requester may read, using the ledger's access rules.

Each evaluation uses one state snapshot and one timestamp. All methods block.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import product, takewhile
from typing import Final

from chain.types import PrincipalKind
from client.inbox_flags import is_inbox_flag
from gateway.core.errors import Denied, Erased, ReadError, Retracted, TooLarge, Unknown
from gateway.records.emergency_details import original_of
from gateway.records.permitted_periods import GroupKey
from ledger import queries
from ledger.access import patient_queries
from ledger.access.decision import (
    EMERGENCY_PURPOSE,
    TREATMENT,
    Actor,
    Decision,
    Target,
    author_of,
    blocking_reason,
    is_restricted,
    open_emergency,
    reaches_category,
    reader_blocking_reason,
    target_of,
)
from ledger.access.task_queries import identity_changes
from ledger.identity.links import counterpart, counterparts, person_of
from ledger.identity.persons import hospital_of
from ledger.ids import emergency_summary, organization_owner, owner_of, restricted_category
from ledger.records.moves import is_unfinished_copy
from ledger.records.scopes import is_record_erased
from ledger.schema.care import ERASED_RECORD
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry
from ledger.schema.fields import BasisKind, Cited, Purpose
from ledger.schema.record import RECORD, RecordEntry
from ledger.state import DecodedState, StateReader, decoded

PAGE: Final = 256
_ANY: Final = bytes(16)
"""An ID that stands for any category or author that no consent names, in access checks."""
GROUPS_MAX: Final = 4_096
"""Checking access raises `TooLarge` if an owner has this many (category, author) pairs."""
_PATIENT: Final[PrincipalKind] = "patient"


def _unlimited(_size: int) -> None:
    """Accepts a read of any size, for work that no response waits for."""


@dataclass(frozen=True, slots=True)
class Requester:
    """A reader from the gateway's organization and the purpose of the read.

    For an app, `consent` is the consent with which a patient connected it. Reads are limited to
    that consent, even if other patients have also given the app one.
    """

    principal: bytes
    purpose: Purpose
    consent: bytes | None = None
    user: bytes | None = None
    """The ID of the person for whom a service reads. It is logged, and changes no decision."""
    reserve: Callable[[int], None] = field(default=_unlimited, compare=False, repr=False)
    """Receives the size of a read before it is logged, and raises an error to refuse it."""

    @property
    def is_app(self) -> bool:
        return self.consent is not None


@dataclass(frozen=True, slots=True)
class Group:
    """All records of one owner with the same category and author.

    `decision` covers the whole group. It is None for an organization's own records, which every
    member may read, unless they are erased or the reader is blocked. `per_record` is true if the
    group is denied as a whole, but a consent limited to a period may permit some of its records.
    """

    owner: bytes
    category: bytes
    author: bytes
    decision: Decision | None
    per_record: bool

    @property
    def permit(self) -> bool:
        """Whether every record of this owner, category and author may be read."""
        return self.decision is None or self.decision.permit


@dataclass(frozen=True, slots=True)
class Basis:
    """What permits a read, such as a consent or an emergency. `cited` identifies that consent or
    emergency, if any, for the access log."""

    kind: BasisKind
    cited: Cited | None


@dataclass(frozen=True, slots=True)
class ReadPlan:
    """A permitted read of the record version `entry`.

    `basis` is the grounds for the read, or None for an organization's record, whose reads are not
    logged. If `whole_group` is true, the access log entry covers all of the author's records in the
    category.
    """

    record: bytes
    version: int | None
    entry: RecordEntry
    author: bytes
    category: bytes
    basis: Basis | None
    whole_group: bool = False


class Permissions:
    """The access decisions for one requester, state snapshot and timestamp."""

    def __init__(self, state: StateReader, requester: Requester, member: str, at_ms: int) -> None:
        """`member` is the requester's organization, and `at_ms` is the block time of the read."""
        self._state = decoded(state)
        self._requester = requester
        self._member = member
        self._actor = Actor(requester.principal, member)
        self._at_ms = at_ms
        self._groups: dict[bytes, dict[tuple[bytes, bytes], Group]] = {}

    @property
    def purpose(self) -> Purpose:
        return self._requester.purpose

    def may_ask_about(self, patient: bytes, author: bytes | None = None) -> bool:
        """Returns whether the requester may ask for records of `patient`, or for those that
        `author` wrote. Only apps are limited: a connection covers what its patient's ID governs."""
        if (consent := self._requester.consent) is None:
            return True
        return owner_of(consent) in self._governors(patient, author)

    def _governors(self, patient: bytes, author: bytes | None = None) -> tuple[bytes, ...]:
        return person_of(self._state, patient).governors(patient, self._at_ms, author)

    # Groups.

    def groups(self, owner: bytes) -> tuple[Group, ...]:
        """Returns the access decision for each category and author of the records of `owner`.
        Raises `Unknown` if there is no such patient or organization."""
        if owner not in self._groups:
            self._check_known(owner)
            self._groups[owner] = {
                (category, author): self._group(owner, category, author)
                for category, author in self._categories(owner)
            }
        return tuple(self._groups[owner].values())

    def searchable(self, only: Collection[GroupKey] | None) -> Collection[GroupKey] | None:
        """Returns the (owner, category, author) groups that the requester may search, or None for
        no limit. For an app, these are the groups that its consent covers. If `only` is given, the
        result has no groups outside it."""
        if self._requester.consent is None:
            return only
        ids = person_of(self._state, owner_of(self._requester.consent)).ids
        groups = (group for patient_id in ids for group in self.groups(patient_id))
        keys = (
            GroupKey(group.owner, group.category, group.author)
            for group in groups
            if group.permit or group.per_record
        )
        return {key for key in keys if only is None or key in only}

    def covers_whole_record(self, patient: bytes) -> bool:
        """Returns whether consents let the requester read all current and future records of
        `patient`, from any author and in every category except the restricted one."""
        named = {
            category
            for covering_id in person_of(self._state, patient).covering(patient)
            for entry in self._consents(covering_id)
            for category in counterparts(self._state, entry.categories, covering_id, patient)
        }
        decisions = (
            self._decide(Target(patient, category, _ANY, None, None))
            for category in {_ANY, *named} - {restricted_category(patient)}
        )
        return all(decision.permit or decision.why == "scope.erased" for decision in decisions)

    def covers_usual_categories(self, patient: bytes) -> bool:
        """Returns whether the requester may read whatever their own organization writes in the
        general category and the emergency summary of `patient`."""
        entry, author = queries.principal(self._state, patient), organization_owner(self._member)
        usual = (entry.general if entry else None) or _ANY, emergency_summary(patient)
        return all(
            self._decide(Target(patient, category, author, None, None)).permit for category in usual
        )

    def check_all_own(self, patient: bytes) -> None:
        """Raises `Denied` or `Erased` unless the requester may read whatever their own organization
        writes about `patient`, in any category."""
        author = organization_owner(self._member)
        categories = {_ANY, emergency_summary(patient), restricted_category(patient)}
        for pseudonym in person_of(self._state, patient).covering(patient):
            for entry in self._consents(pseudonym):
                categories.update(counterparts(self._state, entry.categories, pseudonym, patient))
        for category in sorted(categories):
            self._basis(Target(patient, category, author, None, None))

    def sees_any(self, patient: bytes) -> bool:
        """Returns whether the requester may read some of the records of `patient`."""
        return any(group.permit or group.per_record for group in self.groups(patient))

    def withholds_linked(self, patient: bytes) -> bool:
        """Returns whether `patient` is one of several linked IDs, and has records that no consent
        fully releases to the requester. Restricted records do not count, because even their
        existence is hidden."""
        others = [other for other in person_of(self._state, patient).ids if other != patient]
        return bool(others) and any(
            self._denial(Target(patient, group.category, group.author, None, None)) is None
            and self._is_unexpectedly_withheld(group, others)
            for group in self.groups(patient)
            if not group.permit and group.category != restricted_category(patient)
        )

    def _is_unexpectedly_withheld(self, group: Group, others: Collection[bytes]) -> bool:
        """Returns False if the requester would also miss such records of a person with one ID, and
        knows that: they have an emergency, or one hospital's merged IDs are all treated alike."""
        hospital = hospital_of(self._state, group.owner)
        is_joined = any(hospital_of(self._state, other) != hospital for other in others)
        if is_joined and not self.has_emergency(group.owner):
            return True
        for other in others:
            category = counterpart(self._state, group.category, group.owner, other)
            if self._decide(Target(other, category, group.author, None, None)).permit:
                return True
        return False

    def has_emergency(self, patient: bytes) -> bool:
        """Returns whether the requester reads under an open emergency that covers `patient`."""
        target = Target(patient, emergency_summary(patient), _ANY, None, None)
        purpose = self._requester.purpose
        return open_emergency(self._state, self._actor, target, purpose, self._at_ms) is not None

    def sees(self, owner: bytes, category: bytes, author: bytes, record: bytes) -> bool:
        """Returns whether `record` may appear in the requester's search results."""
        if owner not in self._groups:
            try:
                self.groups(owner)
            except Unknown:
                return False
        group = self._groups[owner].get((category, author))
        if group is None or not (group.permit or group.per_record):
            return False
        if is_record_erased(self._state, record):
            return False
        return group.permit or self._is_record_permitted(record)

    def _is_record_permitted(self, record: bytes) -> bool:
        target = target_of(self._state, record)
        return target is not None and self._decide(target).permit

    def _check_known(self, owner: bytes) -> None:
        principal = queries.principal(self._state, owner)
        is_patient = principal is not None and principal.kind == _PATIENT
        ids = person_of(self._state, owner).ids if is_patient else ()
        is_known = any(map(self.may_ask_about, ids))
        if not is_known and not self._is_organization(owner):
            raise Unknown("patient.unknown")

    def _categories(self, owner: bytes) -> Iterator[tuple[bytes, bytes]]:
        after: tuple[bytes, bytes] | None = None
        for _ in range(0, GROUPS_MAX, PAGE):
            page = queries.categories_of(self._state, owner, PAGE, after)
            for category, author, _ in page:
                yield category, author
            if len(page) < PAGE:
                return
            after = page[-1][:2]
        raise TooLarge

    def _group(self, owner: bytes, category: bytes, author: bytes) -> Group:
        target = Target(owner, category, author, None, None)
        if self._is_organization(owner):
            return Group(owner, category, author, self._denial(target), per_record=False)
        decision = self._decide(target)
        if not self._is_approved(target):
            return Group(owner, category, author, decision, per_record=False)
        denied_in_part = any(consent.specificity.data_period for consent in decision.considered)
        per_record = not decision.permit and (denied_in_part or self._has_data_period(target))
        return Group(owner, category, author, decision, per_record)

    def _has_data_period(self, target: Target) -> bool:
        """Returns whether the patient in `target` has given the requester an unrevoked consent that
        is limited to the records written in some period."""
        consents = self._consents(*self._governors(target.patient, target.author))
        return any(
            consent.effect == "permit" and consent.data_period is not None for consent in consents
        )

    def _consents(self, *patients: bytes) -> Iterator[ConsentEntry]:
        """Yields the consents of `patients` to the requester or their organization that the ledger
        lists as active. Some may have expired or not begun."""
        grantees = (self._actor.principal, organization_owner(self._member))
        for patient, grantee in product(patients, grantees):
            listed = ACTIVE_CONSENTS.get(self._state, patient, grantee)
            if listed is None:
                continue
            for consent in listed.consents:
                entry = CONSENT.get(self._state, consent)
                assert entry is not None, "an indexed consent is missing from the state"
                yield entry

    def hides(self, record: bytes) -> bool:
        """Returns whether even the existence of `record` must be hidden from the requester. That
        applies to a restricted record that they may not read, and for an app, to other patients'
        records."""
        owner = owner_of(record)
        if not self.may_ask_about(owner) and not self._is_organization(owner):
            return True
        return is_restricted(self._state, record) and not self._is_record_permitted(record)

    def omits(self, record: bytes, entry: RecordEntry | None = None) -> bool:
        """Returns whether lists must leave out `record`, because it is an inbox's Flag or copies
        a Patient's details. Only in an emergency does an up-to-date copy stand in for a Patient
        that is denied."""
        if is_inbox_flag(record):
            return True
        original = original_of(self._state, record, entry)
        if original is None:
            return False
        if self._requester.purpose != EMERGENCY_PURPOSE or self._is_record_permitted(original):
            return True
        copy, patient = RECORD.get(self._state, record), RECORD.get(self._state, original)
        assert copy is not None, "a copy is missing from the state"
        assert patient is not None, "a copy's Patient is missing from the state"
        return patient.timestamp_ms > copy.timestamp_ms or is_record_erased(self._state, original)

    def hides_display(self, record: bytes) -> bool:
        """Returns whether a reference to `record` must not say what it is about: it is hidden from
        the requester, or it has moved, and may have been restricted since."""
        if self.hides(record):
            return True
        if is_restricted(self._state, record):
            return False
        tombstone = ERASED_RECORD.get(self._state, record)
        return tombstone is not None and owner_of(tombstone.erasure) != owner_of(record)

    def hides_unidentified(self, owner: bytes, author: bytes) -> bool:
        """Returns whether what `author` wrote about `owner` must lose the displays of clinical
        references without a record ID. Their targets are unknown, so any may be restricted."""
        if self._is_organization(owner):
            return False
        return self.hides_category(owner, restricted_category(owner), author)

    def hides_category(self, owner: bytes, category: bytes, author: bytes) -> bool:
        """Returns whether `category` is the restricted category of `owner`, and the requester may
        not read all of the records that `author` wrote in it."""
        target = Target(owner, category, author, None, None)
        return category == restricted_category(owner) and not self._decide(target).permit

    # Records.

    def plan(self, record: bytes, version: int | None = None) -> ReadPlan:
        """Authorizes reading `version` of `record`, by default the latest, and returns the plan for
        that read. Raises `ReadError` if the version is unknown, erased, retracted or denied."""
        entry = queries.record(self._state, record)
        if entry is not None and version is not None:
            entry = queries.record_version(self._state, record, version)
        target = target_of(self._state, record)
        if entry is None or target is None or self.hides(record):
            raise Unknown
        if is_unfinished_copy(self._state, record):
            raise Unknown
        basis = self._basis(target)
        content = entry.content
        if content is None:
            raise Retracted
        moved = content.category != target.category
        if moved:
            # This earlier version was in a different category, which must permit the read too.
            basis = self._basis(Target(target.patient, content.category, target.author, None, None))
        if version is not None and is_record_erased(self._state, record, entry):
            raise Erased
        return ReadPlan(
            record, version, entry, target.author, content.category, basis, whole_group=moved
        )

    def readable_groups(self, owner: bytes) -> dict[tuple[bytes, bytes], Group]:
        """Returns the groups of records of `owner` that the requester may read fully or in part,
        keyed by (category, author). Raises `Unknown` or `Erased` if `owner` is unknown or erased,
        and `Denied` if there are records but none is permitted."""
        groups = self.groups(owner)
        readable = {
            (group.category, group.author): group
            for group in groups
            if group.permit or group.per_record
        }
        if groups and not readable:
            raise _error_for_groups(groups)
        return readable

    def plans_of(self, owner: bytes, among: Iterable[bytes] | None = None) -> list[ReadPlan]:
        """Returns a `ReadPlan` for each current record of `owner` that the requester may read.
        `among` limits the result to those record IDs. Raises `Unknown` or `Erased` if `owner` is
        unknown or erased, and `Denied` if there are records but none is permitted."""
        groups, plans = self.readable_groups(owner), []
        records = (
            RECORD.scan(self._state, owner)
            if among is None
            else ((record, queries.record(self._state, record)) for record in among)
        )
        for record, entry in records:
            if entry is None or entry.content is None:
                continue
            group = groups.get((entry.content.category, author_of(record, entry)))
            if group is None or self.omits(record, entry):
                continue
            if (plan := self._plan_in(group, record, entry)) is not None:
                plans.append(plan)
        return plans

    def _plan_in(self, group: Group, record: bytes, entry: RecordEntry) -> ReadPlan | None:
        if group.permit:
            if is_record_erased(self._state, record) or is_unfinished_copy(self._state, record):
                return None
            basis = _cited(group.decision)
            return ReadPlan(
                record, None, entry, group.author, group.category, basis, whole_group=True
            )
        try:
            return self.plan(record)
        except ReadError:
            return None

    # Bulk exports.

    @property
    def state(self) -> DecodedState:
        return self._state

    def names_purpose(self, patient: bytes) -> bool:
        """Returns whether an active consent that governs `patient` permits the requester and
        explicitly lists their purpose of use."""
        return any(
            consent.effect == "permit"
            and self._requester.purpose in consent.purposes
            and consent.is_active(self._at_ms)
            for consent in self._consents(*self._governors(patient))
        )

    def widened_ms(self, patient: bytes) -> int:
        """Returns the latest time at which the requester's access to `patient` grew, because a
        permitting consent began, a denying one ended, or a link changed. The result is in Unix
        milliseconds, or -1 if it never did."""
        times, grantees = [-1], (self._actor.principal, organization_owner(self._member))
        person = person_of(self._state, patient)
        times += [
            at
            for authority in person.authorities(patient)
            for at in (authority.from_ms, authority.others_ms)
            if at
        ]
        for _, _, change in identity_changes(self._state, patient, limit=None):
            if change.status == "completed" and change.ended_ms is not None:
                times.append(change.ended_ms)
        for owner, grantee in product(person.covering(patient), grantees):
            for _, consent in CONSENT.scan(self._state, owner + grantee):
                if self._requester.purpose not in consent.covered_purposes:
                    continue
                if consent.effect == "deny":
                    times += filter(None, (consent.revoked_ms, consent.valid_until_ms))
                elif consent.is_active(self._at_ms):
                    times.append(max(consent.granted_ms, consent.valid_from_ms))
        return max(time_ms for time_ms in times if time_ms <= self._at_ms)

    def export_plan(self, record: bytes, version: int) -> ReadPlan | None:
        """Authorizes reading `version` of `record` in a bulk export. Returns None if it is denied.

        For a retraction, the version before it is read. A record that another organization wrote
        needs a consent that explicitly lists the purpose of use, and cannot be exported for
        treatment. Raises `Denied` if the requester is blocked from all reads.
        """
        if why := reader_blocking_reason(self._state, self._actor, self._requester.purpose):
            raise Denied(Decision(False, None, None, why, ()))
        current, owner = queries.record(self._state, record), owner_of(record)
        if current is None or (current.retracted and current.version != version):
            return None
        if self.omits(record, current):
            return None
        entry = current
        if current.version != version:
            entry = queries.record_version(self._state, record, version) or current
        if entry.retracted:
            entry = queries.record_version(self._state, record, version - 1) or entry
        assert entry.content is not None, "the version before a retraction must have content"
        self.groups(owner)
        group = self._groups[owner].get((entry.content.category, author_of(record, entry)))
        if group is None or not (group.permit or group.per_record):
            return None
        plan = self._plan_in(group, record, entry) if group.permit else None
        decisions = [group.decision] if group.permit else []
        if entry is not current or not group.permit:
            try:
                single = self.plan(record, entry.version)
            except ReadError:
                return None
            plan = plan or single
            decisions.append(self.decision(record))
        is_own = group.author == organization_owner(self._member)
        return plan if is_own or all(map(self._permits_export, decisions)) else None

    def _permits_export(self, decision: Decision | None) -> bool:
        if decision is None:
            return True
        standing = takewhile(lambda consent: consent.effect == "permit", decision.considered)
        is_named = any(consent.specificity.purpose for consent in standing)
        return is_named and self._requester.purpose not in TREATMENT

    # Decisions.

    def decision(self, record: bytes) -> Decision | None:
        """Returns the access decision for `record`. Returns None for an organization's record,
        which every member may read, unless it is erased or the requester is blocked. Raises
        `Unknown` if the record does not exist or is hidden from the requester."""
        target = target_of(self._state, record)
        if target is None or self.hides(record):
            raise Unknown
        return self._decision(target)

    def _decision(self, target: Target) -> Decision | None:
        return (
            self._denial(target) if self._is_organization(target.patient) else self._decide(target)
        )

    def _basis(self, target: Target) -> Basis | None:
        """Returns the grounds for reading the record or category `target`, or None if an
        organization owns it. Raises `Denied` or `Erased` if it may not be read."""
        decision = self._decision(target)
        if decision is not None and not decision.permit:
            raise _error_for(decision)
        return _cited(decision)

    def _decide(self, target: Target) -> Decision:
        if not self._is_approved(target):
            return Decision(False, None, None, "nothing_permits", ())
        purpose = self._requester.purpose
        return patient_queries.decision(self._state, self._actor, target, purpose, self._at_ms)

    def _is_approved(self, target: Target) -> bool:
        """Returns False if the requester is an app, and the consent with which it was connected
        does not cover the record or category `target`."""
        if self._requester.consent is None:
            return True
        entry = CONSENT.get(self._state, self._requester.consent)
        card = owner_of(self._requester.consent)
        return (
            entry is not None
            and entry.is_active(self._at_ms)
            and self.may_ask_about(target.patient, target.author)
            and reaches_category(self._state, entry, card, target.patient, target.category)
        )

    def _denial(self, target: Target) -> Decision | None:
        """Returns a denial if something overrides all consents for the record or category `target`,
        such as a suspension of the requester. Otherwise returns None."""
        why = blocking_reason(self._state, self._actor, target, self._requester.purpose)
        return None if why is None else Decision(False, None, None, why, ())

    def _is_organization(self, owner: bytes) -> bool:
        return queries.organization_of_owner(self._state, owner) is not None


def _cited(decision: Decision | None) -> Basis | None:
    if decision is None:
        return None
    assert decision.basis is not None, "a decision that permits access must have a basis"
    return Basis(decision.basis, decision.cited)


def _error_for_groups(groups: Collection[Group]) -> ReadError:
    """Returns the error to raise when a read is denied for all `groups` of a patient's records. It
    prefers a denial that involved consents, which tells the reader the most."""
    usual = [group for group in groups if group.category != restricted_category(group.owner)]
    decisions = [group.decision for group in usual or groups if group.decision is not None]
    decisions.sort(key=lambda decision: (decision.why == "scope.erased", -len(decision.considered)))
    return _error_for(decisions[0])


def _error_for(decision: Decision) -> ReadError:
    return Erased() if decision.why == "scope.erased" else Denied(decision)
