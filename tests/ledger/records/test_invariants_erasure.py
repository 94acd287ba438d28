"""Model-based test of invariant 6 of docs/internals/ledger.md: erasing held data, and using erased
data."""

from collections import Counter
from dataclasses import dataclass, field

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from ledger.access import patient_queries as queries
from ledger.execute import execute
from ledger.schema.care import ErasureApprove, ErasureAttest, HoldLift
from ledger.schema.record import CategoryOpen, CategoryRotate, RecordAmend, RecordPut
from tests.ledger.consent_harness import (
    case_of,
    consent_of,
    decision,
    erasure,
    everything,
    grant,
    hold,
)
from tests.ledger.harness import BLOCK_MS, Harness, digest, opening, person, record_of
from tests.ledger.records.erased import erased_hashes

PATIENTS = ("anna", "ben")
CATEGORIES = tuple(bytes([number]) * 16 for number in range(3))
DATA_CONTROLLERS = ("admin-a", "admin-r")
MEMBERS = {"gateway-a": "hospital-a", "gateway-b": "hospital-b", "gateway-w": "wholesaler"}
RETENTION_MS = 6 * BLOCK_MS


@dataclass
class Written:
    """The model of a record: its category, its hashes and the time of its last version."""

    patient: str
    category: bytes
    hashes: list[bytes]
    at_ms: int


@dataclass
class Erasure:
    patient: str
    category: bytes | None
    record: bytes | None
    requested_ms: int
    done_ms: int = 0
    attested: set[str] = field(default_factory=set)


@dataclass
class Held:
    patient: str
    category: bytes | None
    lifted_ms: int = 0


class Erasures(RuleBasedStateMachine):
    """Hospital A writes about two patients, who request full or partial erasure."""

    def __init__(self) -> None:
        super().__init__()
        self.harness = Harness()
        self.count = 0
        self.epochs = Counter[tuple[str, bytes]]()
        self.records: dict[bytes, Written] = {}
        self.erasures: dict[str, Erasure] = {}
        self.holds: dict[str, Held] = {}

    @initialize()
    def begin(self) -> None:
        self.harness.set_parameters(retention_ms=RETENTION_MS)
        for patient in PATIENTS:
            self.harness.register(patient)
            opened = [opening(person(patient), each) for each in CATEGORIES]
            assert self.harness.submit("gateway-a", *opened).ok

    @property
    def now(self) -> int:
        return self.harness.next_block.timestamp_ms

    def name(self) -> str:
        self.count += 1
        return str(self.count)

    def gone(self, patient: str) -> bool:
        return any(
            each.done_ms and (each.patient, each.category, each.record) == (patient, None, None)
            for each in self.erasures.values()
        )

    def record_gone(self, record: bytes) -> bool:
        return self.records[record].hashes[0] in self.tombstoned()

    def rotation(self, patient: str, category: bytes) -> CategoryRotate:
        epoch = self.epochs[patient, category] + 1
        return CategoryRotate(person(patient), category, epoch, digest(self.name()))

    def covered(self, erasure: Erasure) -> list[Written]:
        return [
            each
            for record, each in self.records.items()
            if each.patient == erasure.patient
            and erasure.record in {None, record}
            and erasure.category in {None, each.category}
            and not 0 < erasure.done_ms < each.at_ms
        ]

    def tombstoned(self) -> set[bytes]:
        return {
            each
            for erasure in self.erasures.values()
            if erasure.done_ms
            for written in self.covered(erasure)
            for each in written.hashes
        }

    def held(self, patient: str, category: bytes | None, *, wholly: bool = False) -> bool:
        return any(
            not each.lifted_ms
            and each.patient == patient
            and ((category is None and not wholly) or each.category in {None, category})
            for each in self.holds.values()
        )

    @rule(patient=st.sampled_from(PATIENTS), category=st.sampled_from(CATEGORIES))
    def put(self, patient: str, category: bytes) -> None:
        now, name = self.now, self.name()
        record = record_of(patient, name)
        allowed = not self.gone(patient)
        key = self.rotation(patient, category)
        action = RecordPut(record, category, key.epoch, digest(name), digest("k"))
        assert self.harness.submit("gateway-a", key, action).ok == allowed
        if allowed:
            self.epochs[patient, category] += 1
            self.records[record] = Written(patient, category, [digest(name)], now)

    @precondition(lambda self: self.records)
    @rule(data=st.data())
    def amend(self, data: st.DataObject) -> None:
        now, name = self.now, self.name()
        record = data.draw(st.sampled_from(sorted(self.records)))
        written = self.records[record]
        version = len(written.hashes) + 1
        epoch = self.epochs[written.patient, written.category]
        action = RecordAmend(record, version, written.category, epoch, digest(name), digest("k"))
        allowed = not self.record_gone(record)
        assert self.harness.submit("gateway-a", action).ok == allowed
        if allowed:
            written.hashes.append(digest(name))
            written.at_ms = now

    @precondition(lambda self: self.tombstoned())
    @rule(data=st.data(), patient=st.sampled_from(PATIENTS))
    def reference_erased(self, data: st.DataObject, patient: str) -> None:
        hash_again = data.draw(st.sampled_from(sorted(self.tombstoned())))
        record = record_of(patient, self.name())
        action = RecordPut(record, CATEGORIES[0], 0, hash_again, digest("k"))
        assert self.harness.submit("gateway-a", action).code == "attachment.erased"

    @rule(
        sender=st.sampled_from((*PATIENTS, "admin-a")),
        patient=st.sampled_from(PATIENTS),
        category=st.none() | st.sampled_from(CATEGORIES),
    )
    def ask(self, sender: str, patient: str, category: bytes | None) -> None:
        self._ask(sender, patient, category, None)

    @precondition(lambda self: self.records)
    @rule(data=st.data())
    def request_record_erasure(self, data: st.DataObject) -> None:
        record = data.draw(st.sampled_from(sorted(self.records)))
        patient = self.records[record].patient
        self._ask(patient, patient, None, record)

    def _ask(self, sender: str, patient: str, category: bytes | None, record: bytes | None) -> None:
        name = self.name()
        where = category if record is None else self.records[record].category
        gone = self.gone(patient) if record is None else self.record_gone(record)
        allowed = sender == patient and not gone and not self.held(patient, where, wholly=True)
        action = erasure(name, patient, category, record)
        assert self.harness.submit(sender, action).ok == allowed
        if allowed:
            self.erasures[name] = Erasure(patient, category, record, self.harness.timestamp_ms)

    @precondition(lambda self: self.erasures)
    @rule(
        data=st.data(),
        sender=st.sampled_from((*DATA_CONTROLLERS, *DATA_CONTROLLERS, "admin-b", "anna")),
    )
    def approve(self, data: st.DataObject, sender: str) -> None:
        """Runs all steps of an erasure in one transaction, so that it is atomic."""
        now = self.now
        name = data.draw(st.sampled_from(sorted(self.erasures)))
        wanted = self.erasures[name]
        where = wanted.category
        if wanted.record is not None:
            where = self.records[wanted.record].category
        lifts = [each.lifted_ms for each in self.holds.values() if each.patient == wanted.patient]
        writes = [each.at_ms for each in self.covered(wanted)]
        if wanted.requested_ms < min(max(lifts, default=0), max(writes, default=0)):
            return  # It would be divided to spare later care, as test_erasure_requests.py checks.
        young = any(now < each.at_ms + RETENTION_MS for each in self.covered(wanted))
        allowed = (
            sender in DATA_CONTROLLERS
            and not wanted.done_ms
            and not self.held(wanted.patient, where)
            and not young
            and (wanted.record is not None or not self.gone(wanted.patient))
        )
        steps = [ErasureApprove(case_of(wanted.patient, name))] * 2
        assert self.harness.submit(sender, *steps).ok == allowed
        if allowed:
            wanted.done_ms = self.harness.timestamp_ms

    @rule(
        patient=st.sampled_from(PATIENTS),
        category=st.sampled_from(CATEGORIES),
        held=st.sampled_from(("", "category", "patient")),
    )
    def erase_validly(self, patient: str, category: bytes, held: str) -> None:
        """Runs a complete valid erasure, which random inputs produce too rarely."""
        before = set(self.erasures)
        self.ask(patient, patient, category)
        for name in self.erasures.keys() - before:
            self.harness.pass_time(RETENTION_MS)
            steps = [ErasureApprove(case_of(patient, name))] * 2
            if held:
                self.hold("admin-r", patient, category if held == "category" else None)
                assert self.harness.submit("admin-a", *steps).code == "erasure.on_hold"
                lifted, placed = list(self.holds.items())[-1]
                assert self.harness.submit("admin-r", HoldLift(case_of(patient, lifted))).ok
                placed.lifted_ms = self.harness.timestamp_ms
            assert self.harness.submit("admin-a", *steps).ok
            self.erasures[name].done_ms = self.harness.timestamp_ms

    @precondition(lambda self: self.erasures)
    @rule(data=st.data(), sender=st.sampled_from((*MEMBERS, "admin-r", "anna")))
    def attest(self, data: st.DataObject, sender: str) -> None:
        name = data.draw(st.sampled_from(sorted(self.erasures)))
        wanted, member = self.erasures[name], MEMBERS.get(sender)
        allowed = wanted.done_ms > 0 and member is not None and member not in wanted.attested
        action = ErasureAttest(case_of(wanted.patient, name))
        assert self.harness.submit(sender, action).ok == allowed
        if allowed:
            assert member is not None
            wanted.attested.add(member)

    @rule(
        sender=st.sampled_from((*DATA_CONTROLLERS, "admin-b", "anna")),
        patient=st.sampled_from(PATIENTS),
        category=st.none() | st.sampled_from(CATEGORIES),
    )
    def hold(self, sender: str, patient: str, category: bytes | None) -> None:
        name = self.name()
        allowed = sender in DATA_CONTROLLERS and not self.gone(patient)
        assert self.harness.submit(sender, hold(name, patient, category)).ok == allowed
        if allowed:
            self.holds[name] = Held(patient, category)

    @precondition(lambda self: self.holds)
    @rule(data=st.data())
    def lift(self, data: st.DataObject) -> None:
        name = data.draw(st.sampled_from(sorted(self.holds)))
        held = self.holds[name]
        action = HoldLift(case_of(held.patient, name))
        assert self.harness.submit("admin-r", action).ok == (not held.lifted_ms)
        held.lifted_ms = held.lifted_ms or self.harness.timestamp_ms

    @rule(patient=st.sampled_from(PATIENTS), category=st.none() | st.sampled_from(CATEGORIES))
    def grant(self, patient: str, category: bytes | None) -> None:
        consent = consent_of(patient, "hospital-b", self.name())
        categories = () if category is None else (category,)
        action = grant(consent, purposes=("HRESCH",), categories=categories)
        result = self.harness.submit(patient, action)
        assert (result.code == "scope.erased") == self.gone(patient)

    @rule(blocks=st.integers(1, 8))
    def wait(self, blocks: int) -> None:
        self.harness.pass_time(blocks * BLOCK_MS)

    @invariant()
    def only_erased_scopes_are_closed(self) -> None:
        for patient in PATIENTS:
            for category in CATEGORIES:
                closed = self.gone(patient)
                found = decision(self.harness, "doctor-a", everything(patient, category))
                assert found.why == ("scope.erased" if closed else "author")
                opened = CategoryOpen(person(patient), category, digest("other seals"))
                prepared = self.harness.prepared("gateway-b", opened)
                (result,) = execute(self.harness.state, self.harness.next_block, [prepared]).results
                assert (result.code == "scope.erased") == closed

    @invariant()
    def tombstones_match_erased_scopes(self) -> None:
        tombstoned = self.tombstoned()
        for record, written in self.records.items():
            gone = self.record_gone(record)
            assert decision(self.harness, "doctor-a", record).permit == (not gone)
            for each in written.hashes:
                assert queries.is_erased(self.harness.state, each) == (each in tombstoned) == gone

    @invariant()
    def attestations_match_model(self) -> None:
        for name, wanted in self.erasures.items():
            case = case_of(wanted.patient, name)
            found = dict(queries.attestations(self.harness.state, case))
            assert set(found) == set(MEMBERS.values())
            assert {member for member, entry in found.items() if entry} == wanted.attested
            hashes = erased_hashes(self.harness.state, case)
            mine = {each for written in self.covered(wanted) for each in written.hashes}
            assert mine <= set(hashes) if wanted.done_ms else hashes == ()


TestErasures = pytest.mark.long(Erasures.TestCase)
TestErasures.settings = settings(max_examples=60, stateful_step_count=50, deadline=None)
