"""The procedure that all identity changes share (invariant 17 of docs/internals/ledger.md)."""

from typing import get_args

import pytest
from msgspec.structs import replace

from ledger.access.task_queries import identity_changes, identity_changes_open
from ledger.identity.changes import DECISION_MS_MAX
from ledger.schema.consent import ProxyRevoke
from ledger.schema.identity import KeyLease, KeyRotate, LeaseDelegate
from ledger.schema.identity_change import (
    IDENTITY_CHANGE,
    ChangeKind,
    ChangeStep,
    IdentityApprove,
    IdentityCancel,
    IdentityComplete,
    IdentityOverrule,
)
from ledger.state import decoded
from tests.ledger.consent_harness import ANNA, HOSPITAL_A, appointment, consent_of, grant
from tests.ledger.harness import (
    BLOCK_MS,
    Harness,
    first_keys,
    join_proposal,
    key,
    merger,
    new_change,
    person,
    recovery,
    registration,
    separation,
)

PROPOSALS = {
    "first_keys": first_keys("anna"),
    "recovery": recovery("anna", "phone"),
    "merge": merger("anna", "bert"),
    "separation": separation("anna", "bert"),
    "join": join_proposal("bert", "anna", "doctor-a"),
}
PROOFS = {"first_keys": [("anna", key("anna"))], "recovery": [("anna", key("phone"))]}
every_kind = pytest.mark.parametrize("change", get_args(ChangeKind), indirect=True)
with_keys = pytest.mark.parametrize("change", get_args(ChangeKind)[1:], indirect=True)


class Change:
    """An identity change of Anna's. Each step returns its result code."""

    def __init__(self, harness: Harness, kind: str) -> None:
        self.harness, self.kind, self.id = harness, kind, b""

    def propose(self, sender: str = "doctor-a", actor: str | None = None, *signers: str) -> str:
        change = new_change("bert" if self.kind == "join" else "anna", str(self.harness.height))
        action = replace(PROPOSALS[self.kind], change=change, actor=person(actor or sender))
        if self.kind == "join" and not actor and sender.startswith(("doctor", "nurse")):
            sender = f"gateway-{sender[-1]}"  # Only a gateway sends a join.
        approvals = [*PROOFS.get(self.kind, ()), *((each, key(each)) for each in signers)]
        result = self.harness.submit(sender, action, approvals=approvals)
        self.id = change if result.ok else self.id
        return result.code

    def approve(self, officer: str = "auditor-a", sender: str | None = None) -> str:
        return self.harness.submit(
            sender or officer, IdentityApprove(self.id, person(officer))
        ).code

    def start(self) -> None:
        assert (self.propose(), self.approve(), self.status) == ("ok", "ok", "waiting")

    def send(self, step: type[ChangeStep], sender: str) -> str:
        return self.harness.submit(sender, step(self.id)).code

    def finish(self) -> str:
        self.harness.pass_time(self.harness.parameters.recovery_wait_ms)
        return self.complete()

    def complete(self) -> str:
        needs_card = self.kind == "join" and self.status == "waiting"
        return self.send(IdentityComplete, "anna" if needs_card else "gateway-a")

    def deny(self, grantee: str, **scope: tuple[str, ...]) -> None:
        consent = consent_of("anna", grantee, str(self.harness.height))
        assert self.harness.submit("anna", grant(consent, "deny", **scope)).ok

    @property
    def status(self) -> str:
        entry = IDENTITY_CHANGE.get(decoded(self.harness.state), self.id)
        assert entry is not None
        return entry.status


@pytest.fixture
def change(harness: Harness, request: pytest.FixtureRequest) -> Change:
    kind = getattr(request, "param", "recovery")
    without_keys = {"first_keys": "anna", "join": "bert"}.get(kind)
    for name in ("bert", "anna"):
        if name == without_keys:
            harness.submit("gateway-a", registration(name))
        else:
            harness.register(name)
    if kind == "join":
        harness.submit("anna", grant(consent_of("anna", "hospital-a")))
    return Change(harness, kind)


@every_kind
def test_only_a_person_of_the_hospital_proposes(change: Change) -> None:
    assert change.propose("doctor-b") == "identity.not_hospital"
    patient = "anna" if change.kind == "join" else "bert"
    assert change.propose("auditor-a") == change.propose(patient) == "sender.wrong_kind"
    for_colleague = "sender.wrong_kind" if change.kind == "join" else "identity.not_proposer"
    assert change.propose("doctor-a", "nurse-a") == for_colleague
    for actor in ("gateway-a", "auditor-a", "doctor-b", "bert", "nobody"):
        assert change.propose("gateway-a", actor) == "identity.not_proposer"
    assert change.propose("gateway-a", "doctor-a") == "ok"
    again = replace(PROPOSALS[change.kind], change=change.id)
    assert change.harness.submit("gateway-a", again).code == "identity.exists"


@pytest.mark.guarantee("G15", "P53")
@every_kind
def test_change_needs_the_signature_of_an_officer_with_a_wallet(change: Change) -> None:
    harness = change.harness
    assert harness.submit("admin-a", LeaseDelegate(person("gateway-a"), ("auditor",))).ok
    assert change.propose() == "ok"
    assert change.finish() == "identity.not_due"
    lease = KeyLease(person("ada"), "auditor", key("ada").public, 2**45)
    assert harness.submit("gateway-a", lease).ok
    for officer in ("ada", "doctor-a", "nurse-a", "admin-a", "gateway-a", "auditor-b", "admin-r"):
        assert change.approve(officer) == "identity.not_approver"
    assert change.approve(sender="doctor-a") == "approval.missing"
    approval, forged = IdentityApprove(change.id, person("auditor-a")), [("auditor-a", key("x"))]
    assert harness.submit("doctor-a", approval, approvals=forged).code == "approval.missing"
    assert change.status == "proposed"


@pytest.mark.guarantee("P54")
@every_kind
def test_approval_is_for_one_change_and_the_wait_follows_it(change: Change) -> None:
    harness, first = change.harness, Change(change.harness, change.kind)
    assert first.propose() == "ok"
    harness.pass_time(harness.parameters.recovery_wait_ms)
    change.start()
    assert change.approve() == "identity.not_pending", "a second approval would restart the wait"
    harness.pass_time(harness.parameters.recovery_wait_ms - 3 * BLOCK_MS)
    assert change.send(IdentityComplete, "gateway-a") == "identity.not_due"
    assert change.complete() == "ok"
    assert (first.status, change.status) == ("proposed", "completed")
    assert change.approve() == change.finish() == "identity.not_pending"
    assert [it[1] for it in identity_changes_open(harness.state, "hospital-a", 9)] == [first.id]
    concerned = [ANNA, HOSPITAL_A, *([] if change.kind in PROOFS else [person("bert")])]
    for owner in concerned:
        assert [it[1] for it in identity_changes(harness.state, owner, 9)][-2:] == [
            first.id,
            change.id,
        ]


@every_kind
def test_proposal_expires(change: Change) -> None:
    assert change.propose() == "ok"
    assert change.send(IdentityCancel, "gateway-a") == "identity.not_party"
    change.harness.pass_time(DECISION_MS_MAX)
    assert change.approve() == "identity.expired"
    assert (change.send(IdentityCancel, "gateway-a"), change.status) == ("ok", "withdrawn")


@with_keys
def test_change_needs_no_wait_once_every_key_holder_agrees(change: Change) -> None:
    assert change.propose() == change.send(IdentityComplete, "anna") == "ok"
    assert change.status == "proposed"
    assert change.approve() == "ok"
    if change.kind not in {"recovery", "join"}:
        assert change.status == "waiting"
        assert change.send(IdentityComplete, "bert") == "ok"
    assert change.status == "completed"


def test_proof_of_a_new_key_is_not_the_patients_agreement(change: Change) -> None:
    harness, merge = change.harness, PROPOSALS["merge"]
    signers = [*PROOFS["recovery"], ("bert", key("bert"))]
    assert harness.submit("doctor-a", PROPOSALS["recovery"], merge, approvals=signers).ok
    change.id = merge.change
    assert (change.approve(), change.status) == ("ok", "waiting")


@pytest.mark.guarantee("G15", "P53")
@with_keys
def test_denied_person_cannot_propose(change: Change) -> None:
    change.deny("doctor-a", purposes=("HPAYMT",))
    assert change.propose() == change.propose("gateway-a", "doctor-a") == "identity.denied"
    assert change.propose("nurse-a") == "ok"


@pytest.mark.parametrize("change", ["merge", "separation"], indirect=True)
def test_the_other_patient_also_denies_and_objects(change: Change) -> None:
    assert change.harness.submit("bert", grant(consent_of("bert", "nurse-a"), "deny")).ok
    assert change.propose("nurse-a") == "identity.denied"
    change.start()
    assert (change.send(IdentityCancel, "bert"), change.status) == ("ok", "objected")


# Denying the hospital ends the permission that a join needs.
@pytest.mark.guarantee("P53")
@pytest.mark.parametrize("change", ["recovery", "merge", "separation"], indirect=True)
def test_regulator_approves_if_the_patient_denies_the_hospital(change: Change) -> None:
    change.deny("hospital-a", purposes=("HRESCH",))
    change.start()
    change.deny("hospital-a")
    assert change.finish() == "identity.needs_regulator"
    assert change.propose("admin-a") == "ok"
    assert change.approve() == "identity.needs_regulator"
    assert change.approve("auditor-r") == change.finish() == "ok"


@pytest.mark.guarantee("P53")
@every_kind
@pytest.mark.parametrize("staff", ["doctor-a", "auditor-a"])
@pytest.mark.parametrize("event", ["blocked", "suspended"])
def test_waiting_change_ends_with_its_grounds(change: Change, staff: str, event: str) -> None:
    change.start()
    assert change.send(IdentityCancel, "gateway-a") == "identity.not_party"
    if event == "blocked":
        block = KeyRotate(person(staff), key("nobody").public, None, 0)
        assert change.harness.submit("admin-a", block).ok
    else:
        change.harness.suspend(person(staff))
    assert change.finish() == "identity.void"
    assert (change.send(IdentityCancel, "gateway-a"), change.status) == ("ok", "withdrawn")


@every_kind
def test_no_clinician_can_stop_a_change_that_is_due(change: Change) -> None:
    change.start()
    change.harness.pass_time(change.harness.parameters.recovery_wait_ms)
    # For first keys, this is only a request, which a privacy officer would have to confirm.
    expected = "ok" if change.kind == "first_keys" else "identity.not_party"
    assert change.send(IdentityCancel, "nurse-a") == expected
    own = KeyRotate(person("doctor-a"), key("next").public, None, 0)
    assert change.harness.submit("doctor-a", own, approvals=[("doctor-a", key("next"))]).ok
    assert change.finish() == "ok"


@with_keys
def test_waiting_change_ends_when_its_proposer_is_denied(change: Change) -> None:
    change.start()
    change.deny("doctor-a")
    assert change.finish() == "identity.denied"


def test_change_does_not_extend_to_an_id_that_was_merged_in_later(change: Change) -> None:
    change.start()
    assert change.harness.approved("nurse-a", merger("bert", "anna", "nurse-a"), "anna", "bert").ok
    assert change.finish() == "identity.void"


@pytest.mark.guarantee("P54")
@with_keys
def test_objection_in_the_last_block_of_the_wait_stops_the_change(change: Change) -> None:
    change.start()
    harness = change.harness
    harness.pass_time(harness.parameters.recovery_wait_ms - BLOCK_MS)
    steps = (("anna", IdentityCancel(change.id)), ("gateway-a", IdentityComplete(change.id)))
    results = harness.commit(*(harness.prepared(*each) for each in steps)).results
    assert [each.code for each in results] == ["ok", "identity.not_pending"]


@pytest.mark.guarantee("G15", "P54")
@with_keys
def test_objection_stands_until_it_is_overruled(change: Change) -> None:
    earlier = Change(change.harness, change.kind)
    earlier.start()
    assert change.propose() == change.send(IdentityCancel, "anna") == "ok"
    assert change.propose("nurse-a") == "identity.objected"
    change.harness.pass_time(change.harness.parameters.recovery_wait_ms)
    assert earlier.send(IdentityComplete, "gateway-a") == "identity.objected"
    assert change.send(IdentityCancel, "nurse-a") == "identity.not_party"
    assert (change.send(IdentityCancel, "doctor-a"), change.status) == ("ok", "withdrawn")
    change.harness.pass_time(2 * DECISION_MS_MAX)
    assert change.propose() == "identity.objected"
    assert (change.send(IdentityOverrule, "auditor-b"), change.status) == ("ok", "withdrawn")
    assert change.propose() == "ok"


@pytest.mark.parametrize("change", ["merge"], indirect=True)
def test_patient_who_objected_can_still_agree_to_a_new_proposal(change: Change) -> None:
    assert change.propose() == change.send(IdentityCancel, "anna") == "ok"
    assert change.propose("doctor-a", None, "anna") == "ok"


@with_keys
def test_outside_officer_overrules_a_thiefs_objection(change: Change) -> None:
    change.start()
    assert change.send(IdentityOverrule, "auditor-b") == "identity.not_objected"
    assert change.send(IdentityCancel, "anna") == "ok"
    assert change.finish() == "identity.not_pending"
    assert change.send(IdentityOverrule, "auditor-a") == "identity.not_independent"
    assert change.send(IdentityOverrule, "auditor-b") == "ok"
    assert change.send(IdentityCancel, "anna") == "identity.overruled"
    assert change.send(IdentityComplete, "gateway-a") == "identity.not_due"
    assert change.finish() == "ok"


def test_late_overruling_does_not_resume_the_change(change: Change) -> None:
    change.start()
    assert change.send(IdentityCancel, "anna") == "ok"
    change.harness.pass_time(DECISION_MS_MAX)
    assert change.send(IdentityOverrule, "auditor-b") == "ok"
    assert change.finish() == "identity.not_pending"


def test_only_an_active_guardian_proxy_can_object(change: Change) -> None:
    change.start()
    signs, guardian = [("carol", key("carol"))], replace(appointment("carol"), guardian=True)
    ended = (guardian, ProxyRevoke(ANNA, person("carol")))
    for actions in ((appointment("carol", new=True),), ended):
        assert change.harness.submit("anna", *actions, approvals=signs).ok
        assert change.send(IdentityCancel, "carol") == "identity.not_party"
    for stranger in ("bert", "doctor-b", "auditor-b"):
        assert change.send(IdentityCancel, stranger) == "identity.not_party"
    assert change.harness.submit("anna", guardian, approvals=signs).ok
    assert (change.send(IdentityCancel, "carol"), change.status) == ("ok", "objected")
