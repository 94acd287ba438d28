"""Model-based test of invariants 2, 3 and 4 of docs/internals/ledger.md. The model uses plain lists
and linear search."""

from dataclasses import dataclass, field
from itertools import product

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from ledger.access import patient_queries
from ledger.schema.consent import ProxyRevoke
from ledger.schema.fields import Effect, Period, Permission, Purpose
from ledger.schema.record import RecordPut
from tests.ledger.consent_harness import (
    IMAGING,
    access,
    appointment,
    consent_of,
    decision,
    everything,
    grant,
    key_grant,
    revoke,
    rotation,
)
from tests.ledger.consent_harness import logged as logged_id
from tests.ledger.harness import (
    BLOCK_MS,
    GENERAL,
    Harness,
    digest,
    key,
    opening,
    person,
    record_of,
)

CATEGORIES = (GENERAL, IMAGING)
READERS = {
    "doctor-a": "hospital-a",
    "nurse-a": "hospital-a",
    "doctor-b": "hospital-b",
    "nurse-b": "hospital-b",
}
GRANTEES = ("doctor-b", "hospital-b", "doctor-a", "hospital-a")
PURPOSES: tuple[Purpose, ...] = ("HRESCH", "TREAT")
SENDERS = ("anna", "ben", "carol", "doctor-a", "doctor-b", "admin-a")
PERMISSIONS: tuple[Permission, ...] = ("consent", "read")
SCOPES = st.sampled_from(((), (GENERAL,), (IMAGING,), tuple(sorted(CATEGORIES))))
STEPS = st.integers(-3, 6)


@dataclass
class Consent:
    """The model of a consent."""

    id: bytes
    grantee: str
    effect: Effect
    purposes: tuple[Purpose, ...]
    categories: tuple[bytes, ...]
    period: Period | None
    from_ms: int
    until_ms: int | None
    signer: str
    revoked: bool = False

    @property
    def is_own_denial(self) -> bool:
        return (self.effect, self.signer) == ("deny", "anna")

    @property
    def is_delegated(self) -> bool:
        return self.effect == "permit" and self.signer != "anna"

    def weight(self) -> list[int]:
        parts = (self.grantee in READERS, self.categories, self.purposes, self.period)
        return [int(bool(part)) for part in parts]

    def is_covered_by(self, denial: Consent, now: int) -> bool:
        """Returns True for a permission whose every future read the denial also applies to."""
        both, far = (self, denial), 2**47
        ends = {end for each in both for end in (each.from_ms, each.until_ms) if end and end > now}
        made = {end for it in both if it.period for end in (it.period.start_ms, it.period.end_ms)}
        reads = product(
            (*CATEGORIES, b"other"), (*PURPOSES, "HPAYMT"), (0, *made, far), (now, *ends, far)
        )
        own = [each for each in reads if self.fits(self.grantee, *each)]
        permits = self.effect == "permit"
        return permits and bool(own) and all(denial.fits(self.grantee, *each) for each in own)

    def fits(
        self, reader: str, category: bytes, purpose: str, made_ms: int | None, now: int
    ) -> bool:
        in_time = self.from_ms <= now and (self.until_ms is None or now < self.until_ms)
        for_him = self.grantee in {reader, READERS.get(reader)}
        about = not self.categories or category in self.categories
        implied = not self.purposes and (self.effect == "deny" or purpose != "HRESCH")
        why = implied or purpose in self.purposes
        if self.period is None:
            when = True
        elif made_ms is None:
            when = self.effect == "deny"
        else:
            when = self.period.start_ms <= made_ms < self.period.end_ms
        return not self.revoked and in_time and for_him and about and why and when


@dataclass
class Appointment:
    permissions: tuple[Permission, ...]
    categories: tuple[bytes, ...]
    until_ms: int | None
    ended: bool = False

    def covers(self, permission: Permission, categories: tuple[bytes, ...], now: int) -> bool:
        in_time = not self.ended and (self.until_ms is None or now < self.until_ms)
        whole = not self.categories or (
            bool(categories) and set(categories) <= set(self.categories)
        )
        return in_time and permission in self.permissions and whole


@dataclass
class Epoch:
    """The current epoch of one author's key."""

    number: int = 0
    opened_ms: int = 0


@dataclass
class Model:
    consents: list[Consent] = field(default_factory=list)
    appointments: dict[str, Appointment] = field(default_factory=dict)
    epochs: dict[bytes, Epoch] = field(default_factory=dict)
    ended_ms: dict[bytes, int] = field(default_factory=dict)
    records: dict[bytes, tuple[bytes, int]] = field(default_factory=dict)
    accesses: list[tuple[bytes, bytes, bytes | None, str]] = field(default_factory=list)
    granted: set[tuple[bytes, int]] = field(default_factory=set)


class Consents(RuleBasedStateMachine):
    """Random actions by random senders on Anna's data, which hospital A wrote."""

    def __init__(self) -> None:
        super().__init__()
        self.harness = Harness()
        self.model = Model()
        self.count = 0

    @initialize()
    def begin(self) -> None:
        for patient in ("anna", "ben"):
            self.harness.register(patient)
        self.harness.submit("anna", appointment("carol", "read", new=True), approvals=CAROL)
        self.model.appointments["carol"] = Appointment(("read",), (), None)
        self.harness.submit("gateway-a", opening(person("anna"), IMAGING))
        self.model.epochs = {category: Epoch() for category in CATEGORIES}
        self.model.ended_ms = dict.fromkeys(CATEGORIES, -1)

    @property
    def now(self) -> int:
        return self.harness.next_block.timestamp_ms

    def name(self) -> str:
        self.count += 1
        return str(self.count)

    def acts_for(self, sender: str, permission: Permission, categories: tuple[bytes, ...]) -> bool:
        if sender == "anna":
            return True
        known = self.model.appointments.get(sender)
        return known is not None and known.covers(permission, categories, self.now)

    def end_epochs(self, categories: tuple[bytes, ...], at_ms: int) -> None:
        for category in categories or CATEGORIES:
            self.model.ended_ms[category] = at_ms

    @rule(
        sender=st.sampled_from(SENDERS),
        grantee=st.sampled_from(GRANTEES),
        effect=st.sampled_from(("permit", "permit", "deny")),
        purposes=st.sampled_from(((), ("TREAT",), PURPOSES)),
        categories=SCOPES,
        period=st.none() | st.tuples(STEPS, st.integers(1, 8)),
        start=st.none() | STEPS,
        length=st.none() | st.integers(0, 9),
    )
    def grant(
        self,
        sender: str,
        grantee: str,
        effect: Effect,
        purposes: tuple[Purpose, ...],
        categories: tuple[bytes, ...],
        period: tuple[int, int] | None,
        start: int | None,
        length: int | None,
    ) -> None:
        now = self.now
        from_ms = now if start is None else now + start * BLOCK_MS
        until_ms = None if length is None else from_ms + length * BLOCK_MS
        data_period = None
        if period is not None:
            begins = now + period[0] * BLOCK_MS
            data_period = Period(begins, begins + period[1] * BLOCK_MS)
        consent = consent_of("anna", grantee, self.name())
        allowed = (
            self.acts_for(sender, "consent", categories)
            and from_ms >= now
            and (until_ms is None or until_ms > from_ms)
        )
        action = grant(
            consent,
            effect,
            purposes=purposes,
            categories=categories,
            data_period=data_period,
            start_ms=None if start is None else from_ms,
            until_ms=until_ms,
        )
        new = Consent(
            consent, grantee, effect, purposes, categories, data_period, from_ms, until_ms, sender
        )
        if allowed and new.is_delegated:
            if term_ms := self.model.appointments[sender].until_ms:
                new.until_ms, allowed = min(term_ms, until_ms or term_ms), from_ms < term_ms
            denials = (each for each in self.model.consents if each.is_own_denial)
            allowed &= not any(new.is_covered_by(each, now) for each in denials)
        assert self.harness.submit(sender, action).ok == allowed
        if allowed:
            self.model.consents.append(new)
            if effect == "deny":
                for each in self.model.consents:
                    each.revoked |= each.grantee == grantee and each.is_covered_by(new, now)
                self.end_epochs(categories, now)

    @rule(
        grantee=st.sampled_from(GRANTEES),
        effect=st.sampled_from(("permit", "deny")),
        categories=SCOPES,
    )
    def grant_validly(self, grantee: str, effect: Effect, categories: tuple[bytes, ...]) -> None:
        """Sends a valid grant, which random inputs produce too rarely."""
        self.grant("anna", grantee, effect, (), categories, None, None, None)

    @rule(
        grantee=st.sampled_from(GRANTEES),
        start=st.none() | STEPS,
        length=st.none() | st.integers(0, 4),
        period=st.none() | st.tuples(STEPS, st.integers(1, 8)),
    )
    def grant_for_a_time(
        self,
        grantee: str,
        start: int | None,
        length: int | None,
        period: tuple[int, int] | None,
    ) -> None:
        """Sends a grant that is valid except possibly for its period."""
        self.grant("anna", grantee, "permit", (), (), period, start, length)

    @precondition(lambda self: self.model.consents)
    @rule(data=st.data(), sender=st.sampled_from(("anna", *SENDERS)))
    def revoke(self, data: st.DataObject, sender: str) -> None:
        now = self.now
        consent = data.draw(st.sampled_from(self.model.consents))
        allowed = not consent.revoked and self.acts_for(sender, "consent", consent.categories)
        allowed &= sender == "anna" or not consent.is_own_denial
        assert self.harness.submit(sender, revoke(consent.id)).ok == allowed
        if allowed:
            consent.revoked = True
            if consent.effect == "permit":
                self.end_epochs(consent.categories, now)

    @rule(
        sender=st.sampled_from(("anna", "carol", "doctor-a")),
        proxy=st.sampled_from(("anna", "ben", "carol")),
        permissions=st.sampled_from((("consent",), ("read",), PERMISSIONS)),
        categories=SCOPES,
        length=st.none() | st.integers(1, 9),
        cosigns=st.booleans(),
    )
    def appoint(
        self,
        sender: str,
        proxy: str,
        permissions: tuple[Permission, ...],
        categories: tuple[bytes, ...],
        length: int | None,
        cosigns: bool,
    ) -> None:
        until_ms = None if length is None else self.now + length * BLOCK_MS
        action = appointment(proxy, *permissions, categories=categories, until_ms=until_ms)
        approvals = [(proxy, key(proxy))] if cosigns else []
        allowed = sender == "anna" and proxy != "anna" and cosigns
        assert self.harness.submit(sender, action, approvals=approvals).ok == allowed
        if allowed:
            self.end_appointment(proxy)
            self.model.appointments[proxy] = Appointment(permissions, categories, until_ms)

    @rule(sender=st.sampled_from(SENDERS), proxy=st.sampled_from(("ben", "carol")))
    def dismiss(self, sender: str, proxy: str) -> None:
        known = self.model.appointments.get(proxy)
        allowed = sender in {"anna", proxy} and known is not None and not known.ended
        action = ProxyRevoke(person("anna"), person(proxy))
        assert self.harness.submit(sender, action).ok == allowed
        if allowed:
            self.end_appointment(proxy)

    def end_appointment(self, proxy: str) -> None:
        known, now = self.model.appointments.get(proxy), self.harness.timestamp_ms
        if known is not None and not known.ended:
            known.ended = True
            self.end_epochs(known.categories, now)
            for each in self.model.consents:
                is_running = each.until_ms is None or now < each.until_ms
                each.revoked |= each.is_delegated and each.signer == proxy and is_running

    @rule(category=st.sampled_from(CATEGORIES), number=st.integers(0, 4))
    def put(self, category: bytes, number: int) -> None:
        """Writes a record as hospital A under an arbitrary epoch."""
        now, name = self.now, self.name()
        record = record_of("anna", name)
        epoch = self.model.epochs[category]
        allowed = number == epoch.number and epoch.opened_ms > self.model.ended_ms[category]
        action = RecordPut(record, category, number, digest(name), digest("k"))
        assert self.harness.submit("gateway-a", action).ok == allowed
        if allowed:
            self.model.records[record] = (category, now)

    @rule(category=st.sampled_from(CATEGORIES))
    def put_validly(self, category: bytes) -> None:
        self.put(category, self.model.epochs[category].number)

    @rule(category=st.sampled_from(CATEGORIES))
    def rotate(self, category: bytes) -> None:
        now, epoch = self.now, self.model.epochs[category]
        assert self.harness.submit("gateway-a", rotation(epoch.number + 1, category=category)).ok
        self.model.epochs[category] = Epoch(epoch.number + 1, now)

    @rule(blocks=st.integers(1, 6))
    def wait(self, blocks: int) -> None:
        self.harness.pass_time(blocks * BLOCK_MS)

    def expected(
        self, reader: str, category: bytes, purpose: str, made_ms: int | None, now: int
    ) -> tuple[bool, set[bytes]]:
        """Returns the model's decision and the consents that determine it."""
        fitting = [
            each
            for each in self.model.consents
            if each.fits(reader, category, purpose, made_ms, now)
        ]
        if any(each.is_own_denial for each in fitting):
            fitting = [each for each in fitting if not each.is_delegated]
        if not fitting:
            return False, set()
        heaviest = max(each.weight() for each in fitting)
        deciding = [each for each in fitting if each.weight() == heaviest]
        permit = all(each.effect == "permit" for each in deciding)
        return permit, {each.id for each in deciding}

    def author_may_read(
        self, reader: str, category: bytes, purpose: str, made_ms: int | None
    ) -> bool:
        """Models the author's right: a personal denial blocks a clinician, and a denial for the
        hospital blocks everything but treatment."""
        permit, deciding = self.expected(reader, category, purpose, made_ms, self.now)
        if permit or not deciding:
            return permit or purpose != "HRESCH"
        in_person = any(
            each.grantee == reader for each in self.model.consents if each.id in deciding
        )
        return purpose == "TREAT" and not in_person

    @rule(
        reader=st.sampled_from(("doctor-a", "nurse-a")),
        category=st.sampled_from(CATEGORIES),
        purpose=st.sampled_from(PURPOSES),
    )
    def log_as_author(self, reader: str, category: bytes, purpose: Purpose) -> None:
        claim = access(
            self.name(), actor=reader, category=category, purpose=purpose, basis="author"
        )
        allowed = self.author_may_read(reader, category, purpose, None)
        result = self.harness.submit(reader, claim)
        assert result.code == ("ok" if allowed else "access.basis_not_active")

    @rule(
        data=st.data(),
        reader=st.sampled_from(("doctor-b", "nurse-b")),
        category=st.sampled_from(CATEGORIES),
        purpose=st.sampled_from(PURPOSES),
    )
    def log(self, data: st.DataObject, reader: str, category: bytes, purpose: Purpose) -> None:
        """Logs an access that cites an arbitrary or nonexistent consent."""
        made_up = consent_of("anna", "hospital-b", "made up")
        cited = data.draw(st.sampled_from([each.id for each in self.model.consents] or [made_up]))
        record = data.draw(st.none() | st.sampled_from(sorted(self.model.records) or [None]))
        made_ms = None
        if record is not None:
            category, made_ms = self.model.records[record]
        named = () if record is None else (record,)
        claim = access(
            self.name(), *named, actor=reader, category=category, purpose=purpose, cited=cited
        )
        permit, deciding = self.expected(reader, category, purpose, made_ms, self.now)
        allowed = permit and cited in deciding
        result = self.harness.submit(reader, claim)
        assert result.code == ("ok" if allowed else "access.basis_not_active")
        if allowed:
            at = logged_id(self.harness, claim)
            self.model.accesses.append((at, category, record, reader))

    @precondition(lambda self: self.model.consents)
    @rule(
        category=st.sampled_from(CATEGORIES),
        reader=st.sampled_from(("doctor-b", "nurse-b")),
        answered=st.booleans(),
    )
    def log_validly(self, category: bytes, reader: str, answered: bool) -> None:
        """Logs an access that the consents permit, if any, and optionally grants its key."""
        permit, deciding = self.expected(reader, category, "TREAT", None, self.now)
        if not permit:
            return
        claim = access(self.name(), actor=reader, category=category, cited=min(deciding))
        assert self.harness.submit(reader, claim).ok
        at = logged_id(self.harness, claim)
        self.model.accesses.append((at, category, None, reader))
        if answered:
            self._grant_key(at, category, self.model.epochs[category].number)

    @precondition(lambda self: self.model.accesses)
    @rule(data=st.data())
    def grant_key(self, data: st.DataObject) -> None:
        """Checks that a key is granted once, for a committed access whose basis is active."""
        at, category, _, _ = data.draw(st.sampled_from(self.model.accesses))
        epoch = data.draw(st.integers(0, self.model.epochs[category].number + 1))
        self._grant_key(at, category, epoch)

    def _grant_key(self, at: bytes, category: bytes, epoch: int) -> None:
        assert not self.harness.submit("gateway-b", key_grant(at, category, epoch)).ok
        rests = self.basis_still_permits(at)
        result = self.harness.submit("gateway-a", key_grant(at, category, epoch))
        known = epoch <= self.model.epochs[category].number
        again = (category, epoch) in self.model.granted
        assert result.ok == (known and not again and rests)
        if result.ok:
            self.model.granted.add((category, epoch))

    @precondition(lambda self: self.model.accesses)
    @rule(data=st.data())
    def revoke_and_grant_key(self, data: st.DataObject) -> None:
        """Tries to grant a key after the consent was revoked."""
        at, category, _, _ = data.draw(st.sampled_from(self.model.accesses))
        entry = patient_queries.access(self.harness.state, at)
        assert entry is not None
        cited = next(each for each in self.model.consents if each.id == entry.cited)
        now = self.now
        assert self.harness.submit("anna", revoke(cited.id)).ok == (not cited.revoked)
        if not cited.revoked:
            cited.revoked = True
            self.end_epochs(cited.categories, now)
        number = self.model.epochs[category].number
        assert not self.harness.submit("gateway-a", key_grant(at, category, number)).ok

    def basis_still_permits(self, at: bytes) -> bool:
        entry = patient_queries.access(self.harness.state, at)
        assert entry is not None
        _, category, record, reader = next(each for each in self.model.accesses if each[0] == at)
        made_ms = None if record is None else self.model.records[record][1]
        permit, deciding = self.expected(reader, category, entry.purpose, made_ms, self.now)
        return permit and entry.cited in deciding

    @invariant()
    def decisions_match_model(self) -> None:
        now = self.now
        targets = [(everything(category=each), each, None) for each in CATEGORIES]
        recent = sorted(self.model.records.items())[-2:]
        for reader, hospital in READERS.items():
            for purpose in PURPOSES:
                for wanted, category, made_ms in (
                    *targets,
                    *((record, *where) for record, where in recent),
                ):
                    found = decision(self.harness, reader, wanted, purpose)
                    if hospital == "hospital-a":
                        allowed = self.author_may_read(reader, category, purpose, made_ms)
                        basis = "author" if allowed else None
                        assert (found.permit, found.basis) == (allowed, basis)
                        continue
                    permit, deciding = self.expected(reader, category, purpose, made_ms, now)
                    assert found.permit == permit
                    top = [
                        each
                        for each in found.considered
                        if each.specificity == found.considered[0].specificity
                    ]
                    assert {each.consent for each in top} == deciding

    @invariant()
    def proxies_read_within_their_scope(self) -> None:
        for proxy in ("ben", "carol"):
            for category in CATEGORIES:
                known = self.model.appointments.get(proxy)
                allowed = known is not None and known.covers("read", (category,), self.now)
                assert (
                    decision(self.harness, proxy, everything(category=category)).permit == allowed
                )


CAROL = [("carol", key("carol"))]
TestConsents = pytest.mark.long(Consents.TestCase)
TestConsents.settings = settings(max_examples=60, stateful_step_count=50, deadline=None)
