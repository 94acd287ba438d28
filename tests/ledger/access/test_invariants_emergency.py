"""Model-based test of invariant 5 of docs/internals/ledger.md: emergencies end and are reviewed."""

from dataclasses import dataclass, field

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from chain.genesis import Parameters
from chain.types import DAY_MS
from ledger.access import patient_queries as queries
from ledger.access import task_queries
from ledger.ids import emergency_summary, organization_owner
from ledger.queries import principal
from ledger.schema.care import EmergencyClose, EmergencyReview
from tests.ledger.consent_harness import access, case_of, decision, emergency, everything
from tests.ledger.harness import BLOCK_MS, GENERAL, Harness, opening, person

PATIENTS = {"anna": "hospital-a", "ben": "hospital-b"}
"""The hospital that registered each patient."""
HOSPITALS = {"doctor-a": "hospital-a", "doctor-b": "hospital-b", "nurse-b": "hospital-b"}
OFFICERS = {"auditor-a": "hospital-a", "auditor-b": "hospital-b", "auditor-r": "regulator"}
OTHERS = ("admin-b", "gateway-b", "anna")
LIMITS = Parameters(emergency_ms=5 * BLOCK_MS, emergency_review_ms=10 * BLOCK_MS, emergencies_max=3)


@dataclass
class Emergency:
    id: bytes
    patient: str
    hospital: str
    opened_ms: int
    ends_ms: int
    review_by_ms: int
    reviewed: bool = False

    @property
    def owed_by(self) -> str | None:
        """Returns the patient's hospital, unless it opened the emergency."""
        home = PATIENTS[self.patient]
        return None if home == self.hospital else home


@dataclass
class Model:
    emergencies: list[Emergency] = field(default_factory=list)


class Emergencies(RuleBasedStateMachine):
    """Two hospitals open emergencies for two patients, whose summaries the wholesaler wrote."""

    def __init__(self) -> None:
        super().__init__()
        self.harness = Harness(LIMITS)
        self.model = Model()
        self.count = 0

    @initialize()
    def begin(self) -> None:
        # The author must be a third member, and only one that treats patients can write freely.
        self.harness.set_role("wholesaler", "clinic")
        for patient, hospital in PATIENTS.items():
            self.harness.register(patient, f"gateway-{hospital[-1]}")
            summary = emergency_summary(person(patient))
            assert self.harness.submit("gateway-w", opening(person(patient), summary)).ok
        self.harness.set_role("wholesaler", "wholesaler")

    @property
    def now(self) -> int:
        return self.harness.next_block.timestamp_ms

    def is_active(self, hospital: str, patient: str) -> list[Emergency]:
        return [
            each
            for each in self.model.emergencies
            if (each.hospital, each.patient) == (hospital, patient) and self.now < each.ends_ms
        ]

    @rule(
        sender=st.sampled_from((*HOSPITALS, *HOSPITALS, *OTHERS)),
        patient=st.sampled_from(sorted(PATIENTS)),
        wide=st.integers(0, 5),
    )
    def open(self, sender: str, patient: str, wide: int) -> None:
        self.count += 1
        now, hospital = self.now, HOSPITALS.get(sender, "")
        today = [
            each.hospital
            for each in self.model.emergencies
            if each.opened_ms // DAY_MS == now // DAY_MS
        ]
        room = today.count(hospital) < LIMITS.emergencies_max
        allowed = sender in HOSPITALS and room and not self.is_active(hospital, patient) and wide
        categories = () if wide else (GENERAL,)
        action = emergency(str(self.count), patient, categories)
        assert self.harness.submit(sender, action).ok == bool(allowed)
        if allowed:
            ends_ms = now + LIMITS.emergency_ms
            deadline = ends_ms + LIMITS.emergency_review_ms
            self.model.emergencies.append(
                Emergency(
                    case_of(patient, str(self.count)), patient, hospital, now, ends_ms, deadline
                )
            )

    @precondition(lambda self: self.model.emergencies)
    @rule(sender=st.sampled_from((*HOSPITALS, *HOSPITALS, *OTHERS)), place=st.integers(-3, -1))
    def close(self, sender: str, place: int) -> None:
        now, case = self.now, self.model.emergencies[max(place, -len(self.model.emergencies))]
        allowed = HOSPITALS.get(sender) == case.hospital and now < case.ends_ms
        assert self.harness.submit(sender, EmergencyClose(case.id)).ok == allowed
        if allowed:
            case.ends_ms = now

    @precondition(lambda self: self.model.emergencies)
    @rule(data=st.data(), sender=st.sampled_from((*OFFICERS, *OFFICERS, *HOSPITALS, *OTHERS)))
    def review(self, data: st.DataObject, sender: str) -> None:
        now, case = self.now, data.draw(st.sampled_from(self.model.emergencies))
        officer = OFFICERS.get(sender, case.hospital) != case.hospital
        allowed = officer and now >= case.ends_ms and not case.reviewed
        action = EmergencyReview(case.id, "justified", None)
        assert self.harness.submit(sender, action).ok == allowed
        if allowed:
            case.reviewed = True

    @precondition(lambda self: self.model.emergencies)
    @rule(data=st.data(), sender=st.sampled_from(tuple(HOSPITALS)), latest=st.booleans())
    def read(self, data: st.DataObject, sender: str, latest: bool) -> None:
        """Logs an access that cites an arbitrary emergency."""
        self.count += 1
        known = self.model.emergencies[-1:] if latest else self.model.emergencies
        case = data.draw(st.sampled_from(known))
        claim = access(
            str(self.count),
            actor=sender,
            patient=case.patient,
            category=emergency_summary(person(case.patient)),
            author=WHOLESALER,
            purpose="ETREAT",
            basis="emergency",
            cited=case.id,
        )
        allowed = case in self.is_active(HOSPITALS[sender], case.patient)
        assert self.harness.submit(sender, claim).ok == allowed

    @rule(blocks=st.sampled_from((1, 2, 4, 8, 12)))
    def wait(self, blocks: int) -> None:
        self.harness.pass_time(blocks * BLOCK_MS)

    @invariant()
    def emergency_access_matches_model(self) -> None:
        for reader, hospital in HOSPITALS.items():
            for patient in PATIENTS:
                summary = everything(patient, emergency_summary(person(patient)), WHOLESALER)
                found = decision(self.harness, reader, summary, "ETREAT")
                expected = self.is_active(hospital, patient)
                assert [found.cited] == ([each.id for each in expected] or [None])
                other = everything(patient, GENERAL, WHOLESALER)
                assert not decision(self.harness, reader, other, "ETREAT").permit

    @invariant()
    def reviews_are_listed_for_reviewers(self) -> None:
        waiting = [each for each in self.model.emergencies if not each.reviewed]
        for hospital in set(OFFICERS.values()):
            owed = [
                each
                for each in waiting
                if each.owed_by in {hospital, None} and each.hospital != hospital
            ]
            listed = task_queries.reviews_due(self.harness.state, hospital, limit=99)
            assert [each.entry.review_by_ms for each in listed] == sorted(
                each.review_by_ms for each in owed
            )
            assert {each.emergency for each in listed} == {each.id for each in owed}
            opened = task_queries.unreviewed_of(self.harness.state, hospital, limit=99)
            assert [each.emergency for each in opened] == [
                each.id for each in waiting if each.hospital == hospital
            ]

    @invariant()
    def every_reviewer_is_from_outside(self) -> None:
        for case in self.model.emergencies:
            entry = queries.emergency(self.harness.state, case.id)
            assert entry is not None
            assert (entry.ends_ms, entry.reviewed_by is not None) == (case.ends_ms, case.reviewed)
            if entry.reviewed_by is not None:
                reviewer = principal(self.harness.state, entry.reviewed_by)
                assert reviewer is not None
                assert reviewer.organization != entry.organization


WHOLESALER = organization_owner("wholesaler")
TestEmergencies = pytest.mark.long(Emergencies.TestCase)
TestEmergencies.settings = settings(max_examples=60, stateful_step_count=50, deadline=None)
