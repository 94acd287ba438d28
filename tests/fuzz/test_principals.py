"""Checks principals and their keys against a simple model, with random valid and invalid actions.

Records have their own state machine among the ledger tests.
"""

from dataclasses import dataclass

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from ledger import queries
from ledger.schema.identity import KeyRotate, PrincipalEnroll, StaffKind
from ledger.schema.identity_change import IdentityApprove
from tests.ledger.harness import (
    BLOCK_MS,
    ENCRYPTION,
    Harness,
    first_keys,
    key,
    members,
    person,
    registration,
)
from tests.support import campaign

NEWCOMERS = ("carla", "dan", "eve")
GATEWAYS = ("gateway-a", "gateway-w")
FOUNDERS = ("admin-a", "doctor-a", "sensor-a", "guardian-a", "admin-b", "admin-w", *GATEWAYS)
NAMES = st.sampled_from((*FOUNDERS, *NEWCOMERS))
STAFF: tuple[StaffKind, ...] = ("administrator", "clinician", "device", "service", "auditor")
KEYS = st.sampled_from(("k1", "k2", "k3", "k4", "k5", "k6"))
OVERLAPS_MS = st.sampled_from((0, 1, 5_000, 60_000, 10**12))


@dataclass
class Model:
    """A principal, with the name and expiry time of each of its keys."""

    organization: str
    kind: str
    keys: list[tuple[str, int | None]]

    def after(self, new: str, now_ms: int, overlap_ms: int) -> list[tuple[str, int | None]] | None:
        """Returns the keys after a rotation to `new`, or None if that rotation is not allowed."""
        end_ms = now_ms + overlap_ms
        old = [
            (name, end_ms if expiry is None else min(expiry, end_ms)) for name, expiry in self.keys
        ]
        valid = [(name, expiry) for name, expiry in old if expiry > now_ms]
        if new in {name for name, _ in self.keys} or len(valid) >= 4:
            return None
        return [*valid, (new, None)]


class Principals(RuleBasedStateMachine):
    """Enrolls staff, registers patients and rotates keys, with and without authorization."""

    def __init__(self) -> None:
        super().__init__()
        self.harness = Harness()
        people = {person(name): name for name in FOUNDERS}
        self.model = {
            people[each.id]: Model(organization.id, each.kind, [(people[each.id], None)])
            for organization in members()
            for each in organization.principals
            if each.id in people
        }
        assert self.model.keys() == set(FOUNDERS)

    @rule(sender=NAMES, name=NAMES, kind=st.sampled_from(STAFF))
    def enroll(self, sender: str, name: str, kind: StaffKind) -> None:
        if (acting := self.model.get(sender)) is None:
            return
        action = PrincipalEnroll(person(name), kind, key(name).public, ENCRYPTION)
        allowed = acting.kind == "administrator" and name not in self.model
        assert self.harness.submit(sender, action).ok == allowed
        if allowed:
            self.model[name] = Model(acting.organization, kind, [(name, None)])

    @rule(sender=NAMES, name=NAMES, proven=st.booleans())
    def register(self, sender: str, name: str, proven: bool) -> None:
        if (acting := self.model.get(sender)) is None:
            return
        allowed = sender == "gateway-a" and name not in self.model and proven
        keys = first_keys(
            name, sender if acting.kind != "service" else f"doctor-{acting.organization[-1]}"
        )
        approval = IdentityApprove(keys.change, person("auditor-r"))
        approvals = [(each, key(each)) for each in ("auditor-r", name)[: 1 + proven]]
        result = self.harness.submit(
            sender, registration(name), keys, approval, approvals=approvals
        )
        assert result.ok == allowed
        if allowed:
            self.model[name] = Model(acting.organization, "patient", [(name, None)])

    @rule(sender=NAMES, name=NAMES, new=KEYS, overlap_ms=OVERLAPS_MS, prover=KEYS)
    def rotate(self, sender: str, name: str, new: str, overlap_ms: int, prover: str) -> None:
        """Rotates a key. `prover` is the co-signing key, which is sometimes not the new one."""
        if (acting := self.model.get(sender)) is None:
            return
        proven = prover in {new, "k1", "k2"}
        proof = key(new) if proven else key(prover)
        subject = self.model.get(name)
        now_ms = self.harness.timestamp_ms + BLOCK_MS
        keys = subject.after(new, now_ms, overlap_ms) if subject else None
        authorized = subject is not None and (
            acting is subject
            or (
                acting.kind == "administrator"
                and acting.organization == subject.organization
                and subject.kind in STAFF
            )
        )
        short = overlap_ms <= self.harness.parameters.key_overlap_ms_max
        allowed = authorized and short and proven and keys is not None
        action = KeyRotate(person(name), key(new).public, None, overlap_ms)
        assert self.harness.submit(sender, action, approvals=[(name, proof)]).ok == allowed
        if allowed:
            assert subject is not None
            assert keys is not None
            subject.keys = keys

    @rule(name=st.sampled_from(FOUNDERS), new=KEYS, overlap_ms=OVERLAPS_MS)
    def rotate_own_key(self, name: str, new: str, overlap_ms: int) -> None:
        """Rotates the sender's own key, which `rotate` generates too rarely."""
        self.rotate(name, name, new, overlap_ms, new)

    @rule(ms=st.sampled_from((1, 4_000, 60_000)))
    def pass_time(self, ms: int) -> None:
        self.harness.pass_time(ms)

    @invariant()
    def state_matches_model(self) -> None:
        for name in (*FOUNDERS, *NEWCOMERS):
            entry = queries.principal(self.harness.state, person(name))
            known = self.model.get(name)
            assert (entry is None) == (known is None)
            if entry is None or known is None:
                continue
            assert (entry.organization, entry.kind) == (known.organization, known.kind)
            stored = [(each.public_key, each.valid_until_ms) for each in entry.signing_keys]
            assert stored == [(key(each).public, expiry) for each, expiry in known.keys]


TestPrincipals = Principals.TestCase
TestPrincipals.settings = settings(campaign.budget(40), stateful_step_count=30)
