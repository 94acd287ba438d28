"""Runs copycats against every action in the rule table (ADR 0060).

A copycat sees a pending transaction and commits the same actions first. The victim must still
commit, unless `SHARED` says that both are entitled to make this very change.
"""

from collections.abc import Iterator
from copy import copy
from typing import Final, NamedTuple, get_args

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.ownership import owned
from ledger.execute import ExecutionFailed
from ledger.ids import (
    SUFFIX_BYTES,
    device_of,
    gateway_owner,
    member_owned,
    new_record_id,
    organization_owner,
)
from ledger.ownership import check_ownership
from ledger.prepare import prepare
from ledger.rules import RULES, attachments_of
from ledger.schema.consent import ProxyAppoint
from ledger.schema.consortium import OrganizationAdmit, ProposalOpen
from ledger.schema.fields import Permission
from ledger.schema.identity import (
    DELEGATION,
    PRINCIPAL,
    STAFF_KINDS,
    KeyLease,
    LeaseDelegate,
    PatientRegister,
    PrincipalEnroll,
    PrincipalEntry,
)
from ledger.schema.record import CategoryOpen, RecordPut
from ledger.state import decoded
from tests.ledger.consent_harness import access
from tests.ledger.edge_cases.harness import KINDS, ROLES, EdgeCaseHarness, Step, by
from tests.ledger.edge_cases.owners import GATEWAY_IDS, Owners
from tests.ledger.edge_cases.scenarios import SCENARIOS, founding
from tests.ledger.edge_cases.trials import tag_of
from tests.ledger.edge_cases.values import locations_of, replaced
from tests.ledger.governance_harness import card_of
from tests.ledger.harness import ENCRYPTION, DictState, key, person

TWIN: Final = "twin"
"""A colleague with all of the victim's rights or, for a patient, a proxy with every permission."""
DECISIONS: Final = {
    "access.decide": "access.decided_already",
    "consent.revoke": "consent.revoked_already",
    "access.resolve": "access.resolved_already",
    "emergency.review": "emergency.reviewed_already",
    "erasure.approve": "erasure.not_pending",
    "erasure.cancel": "erasure.not_pending",
    "hold.lift": "hold.lifted_already",
    "identity.approve": "identity.not_pending",
    "identity.cancel": "identity.not_pending",
    "identity.overrule": "identity.not_objected",
    "proposal.recount": "proposal.ended",
    "recall.close": "recall.closed",
}
"""Decisions on an existing entry, which a regulator or another member may also make."""
SHARED_BY_MEMBERS: Final = DECISIONS | {
    "register.assign": "assignment.not_permitted",  # A regulator's offer overrides the owner's.
}
"""The victim's error for each action in which another member can come first."""
SHARED: Final = DECISIONS | {
    "access.dispute": "access.disputed_already",
    "careplan.revise": "careplan.version_out_of_order",
    "category.rotate": "category.epoch_out_of_order",
    "custodians.approve": "custodians.not_proposed",
    "discovery.answer": "discovery.not_awaited",
    "discovery.close": "discovery.closed",
    "emergency.close": "emergency.not_open",
    "erasure.attest": "erasure.attested_already",
    "gateway.fence": "gateway.fenced",
    "gateway.store": "gateway.store_changed",
    "handover.accept": "handover.not_approved",
    "key.grant": "key.granted_already",
    "key.inherited": "key.granted_already",
    "key.reseal": "key.granted_already",
    "organization.rekey": "key.in_use",
    "proposal.vote": "proposal.voted_already",
    "quarantine.place": "quarantine.exists",
    "recall.match": "recall.awaited",
    "record.amend": "record.version_out_of_order",
    "record.move": "scope.erased",
    "record.reseal": "record.not_resealable",
    "record.retract": "record.retracted",
    "share.grant": "key.granted_already",
    "verification.respond": "verification.answered",
    # These names belong to the organization.
    "category.open": "category.already_open",
    "principal.enroll": "principal.exists",  # Administrators can replace any staff keys anyway.
    "product.register": "product.key_fixed",
    "source.put": "record.exists",
    "supply.capture": "supply.event_exists",
}
"""The victim's error for each action in which a colleague or a proxy can come first."""


class Race(NamedTuple):
    """The outcomes of a copy and then of the original."""

    tag: str
    is_colleague: bool
    takes_attachment: bool
    copycat: str
    victim: str


class OwnedHarness(EdgeCaseHarness):
    """A ledger that checks owner tags, as a node does."""

    def __init__(self) -> None:
        super().__init__()
        self.owners = Owners(self.gateways)

    def fork(self) -> OwnedHarness:
        other = copy(self)
        other.state = DictState(self.state.entries)
        return other

    def entry_of(self, name: str) -> PrincipalEntry:
        return PRINCIPAL.decode(self.state.entries[PRINCIPAL.key(self.owners.sender(name))])

    def tagged(self, step: Step) -> Step:
        entry, sender = self.entry_of(step.sender), self.owners.sender(step.sender)
        for action in step.actions:
            for _, digest in attachments_of(action):
                self.owners.attachments[digest] = owned(digest, sender)
        is_staff = entry.kind in STAFF_KINDS
        author = organization_owner(entry.organization) if is_staff else sender
        gateway = gateway_owner(entry.organization) if entry.gateway else None
        return self.owners.tagged(step, author, gateway)

    def apply(self, step: Step) -> None:
        assert self.attempt(self.tagged(step)) == "ok", step

    def attempt(self, step: Step) -> str:
        """Commits `step` if a node would admit it, and returns its code."""
        prepared = prepare(self.signed(step), self.parameters)
        try:
            check_ownership(decoded(self.state), prepared)
            return self.commit(prepared).results[0].code
        except InvalidMessage as error:
            return error.code
        except ExecutionFailed as failure:
            if failure.errors:
                raise
            return failure.refused[0].code

    def add_twin(self, victim: str, *, has_gateway_id: bool) -> None:
        entry, sender = self.entry_of(victim), self.owners.sender(victim)
        entries, twin = self.state.entries, person(TWIN)
        is_patient = entry.kind == "patient"
        keys = (replace(entry.signing_keys[-1], public_key=key(TWIN).public),)
        cloned = replace(entry, kind="proxy" if is_patient else entry.kind, signing_keys=keys)
        # The gateways on a member's card share their ids, so that one can replace another.
        cloned = replace(cloned, gateway=entry.gateway and not has_gateway_id, purposes=("TREAT",))
        entries[PRINCIPAL.key(twin)] = PRINCIPAL.encode(cloned)
        if is_patient:
            permissions = tuple(sorted(get_args(Permission)))
            appointment = ProxyAppoint(twin, None, permissions, (), None, None, False)
            self.attempt(Step(victim, (appointment,), {"proxy": key(TWIN)}))
        if DELEGATION.key(sender) in entries:
            entries[DELEGATION.key(twin)] = entries[DELEGATION.key(sender)]


def in_own_name(step: Step, victim: bytes) -> Step:
    """Returns a copied `step` with the copycat's own attachments, and the copycat as its actor."""
    actions, copycat = [], person(step.sender)
    for action in step.actions:
        named, changed = {digest for _, digest in attachments_of(action)}, action
        for spot in locations_of(action):
            if isinstance(spot.value, bytes) and spot.value in named:
                changed = replaced(changed, spot.steps, owned(spot.value, copycat))
            elif spot.steps in {("actor",), ("officer",)} and spot.value == victim:
                changed = replaced(changed, spot.steps, copycat)
        actions.append(changed)
    return step._replace(actions=tuple(actions))


def races_against(harness: OwnedHarness, step: Step) -> Iterator[Race]:
    has_gateway_id = any(isinstance(each, GATEWAY_IDS) for each in step.actions)
    harness.add_twin(step.sender, has_gateway_id=has_gateway_id)
    assert harness.fork().attempt(step) == "ok", step
    home = harness.entry_of(step.sender).organization
    for name in {TWIN, *(f"{it}-{word}" for it in ROLES for word in KINDS)} - {step.sender}:
        verbatim = step._replace(sender=name)
        copies = {False: in_own_name(verbatim, harness.owners.sender(step.sender))}
        if any(map(attachments_of, step.actions)):
            copies[True] = verbatim
        for takes_attachment, copied in copies.items():
            then = harness.fork()
            code = then.attempt(copied)
            then.timestamp_ms = harness.timestamp_ms  # Both are in one block.
            victim = then.attempt(step) if code == "ok" else "ok"
            is_colleague = harness.entry_of(name).organization == home
            yield Race(tag_of(step), is_colleague, takes_attachment, code, victim)


@pytest.fixture(scope="module")
def races() -> list[Race]:
    founded = OwnedHarness()
    founded.apply(founded.run_until_example(founding(founded)))
    found: list[Race] = []
    for scenario in SCENARIOS:
        harness = founded.fork()
        step = harness.run_until_example(scenario(harness, ""))
        found += races_against(harness, harness.tagged(step))
    return found


def test_every_action_meets_a_copycat(races: list[Race]) -> None:
    assert {each.tag for each in races} == {kind.__struct_config__.tag for kind in RULES}, (
        "add an example of each new action to SCENARIOS in tests/ledger/edge_cases/scenarios.py"
    )


def test_no_one_can_name_another_senders_attachment(races: list[Race]) -> None:
    assert {each.copycat for each in races if each.takes_attachment} == {"transaction.not_owner"}


@pytest.mark.parametrize("is_colleague", [False, True])
def test_victim_commits(races: list[Race], *, is_colleague: bool) -> None:
    lost = {
        (it.tag, it.victim) for it in races if it.victim != "ok" and it.is_colleague == is_colleague
    }
    assert lost == set((SHARED if is_colleague else SHARED_BY_MEMBERS).items()), (
        "if the action introduces an id, add it to NEW_IDS in ledger/ownership.py"
    )


def test_each_name_has_one_sender_in_its_organization() -> None:
    """Offers every form of a name to every colleague, in every action that could take it."""
    harness, member, public = OwnedHarness(), "hospital-a", key("new").public
    staff = {word: f"{member}-{word}" for word in KINDS} | {TWIN: TWIN}
    harness.add_twin(staff["service"], has_gateway_id=True)
    author, zeros = organization_owner(member), bytes(16)
    harness.apply(
        by(
            staff["admin"],
            *(LeaseDelegate(person(staff[it]), ("clinician",)) for it in ("service", TWIN)),
        )
    )
    harness.apply(by(TWIN, CategoryOpen(author, zeros, b"seals".ljust(32))))

    def takers(name: bytes) -> set[str]:
        found = set()
        for word, sender in staff.items():
            own = owned(bytes(32), person(sender))
            for action in (
                CategoryOpen(author, author, name),
                RecordPut(name, zeros, 0, own, own),
                PrincipalEnroll(name, "device", public, ENCRYPTION),
                KeyLease(name, "clinician", public, harness.timestamp_ms + 60_000),
                PatientRegister(name, zeros, own),
            ):
                step = by(sender, action)
                if harness.outcome(step) == "ok" and harness.fork().attempt(step) == "ok":
                    found.add(word)
        return found

    assert takers(member_owned(bytes(32), member)) == set()
    assert takers(member_owned(zeros, member)) == {"admin"}
    assert takers(owned(zeros, gateway_owner(member))) == {"service"}
    assert takers(new_record_id(author, zeros, author)) == {"service"}
    for word in ("service", TWIN):
        record = new_record_id(author, zeros, author, person(staff[word]))
        assert takers(record) == {word}
        assert not record.endswith(zeros[:SUFFIX_BYTES]), "a client-assigned id can be copied"
    foreign = new_record_id(author, zeros, organization_owner("hospital-b"), person(TWIN))
    assert takers(foreign) == set()


def test_exceptions_give_no_way_to_take_an_id() -> None:
    harness = OwnedHarness()
    pending, device = (
        member_owned(bytes(16), "hospital-a"),
        device_of("8004/9521141LOGGER", "hospital-a"),
    )
    public, thief = key("new").public, "wholesaler-admin"
    staff = tuple(replace(each, id=pending) for each in card_of("clinic").principals[:1])
    for action in (
        PrincipalEnroll(pending, "device", public, ENCRYPTION),
        replace(access("1", basis="author"), access=member_owned(bytes(32), "wholesaler")),
        PrincipalEnroll(device, "device", public, ENCRYPTION),
        PatientRegister(owned(bytes(16), public), bytes(16), owned(bytes(32), person(thief))),
        ProposalOpen(
            owned(bytes(16), person(thief)),
            OrganizationAdmit(replace(card_of("clinic"), principals=staff)),
        ),
    ):
        assert harness.attempt(Step(thief, (action,), {})) == "transaction.not_owner", action
    cosigned = Step(
        thief,
        (PrincipalEnroll(pending, "clinician", public, ENCRYPTION),),
        {"principal": key("new")},
    )
    assert harness.attempt(cosigned) == "transaction.not_owner"
