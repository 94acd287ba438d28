"""Compares the outcome of every action for every kind of principal with `senders.txt`.

Each action is the example of an edge-case scenario, about a patient of hospital A. After a change,
review each difference: may that principal really do this? Then regenerate the file with
`--rewrite-transcripts`. Leased keys are invariant 19 of docs/internals/ledger.md.
"""

from collections.abc import Iterator
from copy import copy
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple

import pytest
from msgspec.structs import replace

from gateway.keys.rights import current_name, has_epoch_ended, is_opened_by
from ledger.access.decision import Actor, Target, decide, target_of
from ledger.actions import Action
from ledger.execute import execute
from ledger.ids import (
    OWNER_BYTES,
    access_id,
    emergency_summary,
    new_consent_id,
    organization_owner,
    owner_of,
)
from ledger.prepare import prepare
from ledger.rules import RULES
from ledger.schema.consent import ACCESS
from ledger.schema.fields import Purposes
from ledger.schema.identity import (
    ORGANIZATION,
    PRINCIPAL,
    PrincipalEnroll,
    PrincipalEntry,
    StaffKind,
    ValidKey,
)
from ledger.schema.identity_change import IDENTITY_CHANGE
from ledger.schema.record import CATEGORY, KEY_GRANT, RECORD, CategoryOpen, CategoryRotate
from ledger.state import decoded
from tests.ledger.consent_harness import HOSPITAL_A, access, grant
from tests.ledger.edge_cases.harness import KINDS, EdgeCaseHarness, Step
from tests.ledger.edge_cases.scenarios import BY_STAFF, SCENARIOS, enrolled_service, founding
from tests.ledger.edge_cases.trials import tag_of
from tests.ledger.harness import (
    ENCRYPTION,
    GENERAL,
    DictState,
    digest,
    key,
    person,
    put,
    record_of,
    registration,
)

TABLE: Final = Path(__file__).with_name("senders.txt")
HEADER: Final = """\
Who is accepted as the sender of each example action. All other principals are rejected.
"leased" is a key from an identity provider, and "denied" means that the patient has denied the
clinician, or the organization of any other staff. The wholesaler stands for all members that treat
no patients. "own sender" is the scenario's sender, if that is none of the other principals.
A patient without keys cannot deny anyone, so "denied" has no effect in their examples.
"gateway" is the service on a member's card, and "service" is one that an administrator enrolled.
"""
MEMBERS: Final = ("hospital-a", "hospital-b", "wholesaler")
PATIENT: Final = "anna "
LEASABLE: Final = ("administrator", "auditor", "clinician")
ENROLLED: Final[dict[str, StaffKind]] = {"feed": "service", "app": "app"}


class Sender(NamedTuple):
    member: str
    kind: str
    name: str
    leased: bool = False
    denied: bool = False


class Accepted(NamedTuple):
    """An accepted example, with the ledger before it and the entries that it wrote."""

    example: str
    sender: Sender
    before: EdgeCaseHarness
    writes: dict[bytes, bytes | None]


STAFF: Final = tuple(
    Sender(member, kind, f"{member}-{word}", leased, denied)
    for member in MEMBERS
    for denied in (False, True)
    for leased in (False, True)
    for word, kind in (KINDS | {"service": "gateway"} | ENROLLED).items()
    if kind in LEASABLE or not leased
)
OTHERS: Final = (
    Sender("others", "the patient", PATIENT),
    Sender("others", "another patient", "another patient"),
    Sender("others", "another's proxy", "another's proxy"),
)


def prepared_for(harness: EdgeCaseHarness, sender: Sender) -> EdgeCaseHarness:
    """Returns a copy of the ledger in which `sender` is denied or has a leased key."""
    then = copy(harness)
    then.state = DictState(harness.state.entries)
    if sender.denied and PRINCIPAL.key(person(PATIENT)) in then.state.entries:
        grantee = organization_owner(sender.member)
        if sender.kind == "clinician":
            grantee = person(sender.name)
        denial = Step(
            PATIENT, (grant(new_consent_id(person(PATIENT), grantee, bytes(16)), "deny"),), {}
        )
        # A patient without keys, or whose data is erased, cannot deny anyone.
        if then.outcome(denial) not in {"transaction.unknown_sender", "scope.erased"}:
            then.apply(denial)
    if sender.leased:
        state_key = PRINCIPAL.key(person(sender.name))
        lease = (ValidKey(key(sender.name).public, then.timestamp_ms + 60_000),)
        entry = replace(PRINCIPAL.decode(then.state.entries[state_key]), signing_keys=lease)
        then.state.entries[state_key] = PRINCIPAL.encode(entry)
    return then


def sent_by(step: Step, sender: Sender) -> Step:
    """Returns the example as `sender` would send it: a person acts in their own name."""
    action, name = step.actions[-1], sender.name
    for field in ("actor", "officer"):
        if getattr(action, field, None) and sender.kind != "gateway" and name != step.sender:
            action = replace(action, **{field: person(name)})
    return step._replace(sender=name, actions=(*step.actions[:-1], action))


def try_senders(harness: EdgeCaseHarness, example: str, step: Step) -> Iterator[Accepted]:
    senders = [*STAFF, *OTHERS]
    if step.sender not in {each.name for each in senders}:
        senders.append(Sender("others", "own sender", step.sender))
    for sender in senders:
        if PRINCIPAL.key(person(sender.name)) not in harness.state.entries:
            continue
        then = prepared_for(harness, sender)
        attempt = sent_by(step, sender)
        if then.outcome(attempt) == "ok":
            transaction = prepare(then.signed(attempt), then.parameters)
            writes = execute(then.state, then.next_block, [transaction]).writes
            yield Accepted(example, sender, then, writes)


@pytest.fixture(scope="module")
def accepted() -> list[Accepted]:
    harness = EdgeCaseHarness()
    harness.apply(harness.run_until_example(founding(harness)))
    for name, kind in (("another patient", "patient"), ("another's proxy", "proxy")):
        entry = PrincipalEntry("hospital-a", kind, (ValidKey(key(name).public, None),), ENCRYPTION)  # type: ignore[arg-type]
        harness.state.entries[PRINCIPAL.key(person(name))] = PRINCIPAL.encode(entry)
    for member, (word, enrolled) in product(MEMBERS, ENROLLED.items()):
        name = f"{member}-{word}"
        purposes: Purposes = ("TREAT",) if enrolled == "service" else ()
        enrollment = PrincipalEnroll(person(name), enrolled, key(name).public, ENCRYPTION, purposes)
        harness.apply(Step(f"{member}-admin", (enrollment,), {}))
    founded, founded_ms = harness.state, harness.timestamp_ms
    found: list[Accepted] = []
    seen: set[str] = set()
    for scenario in SCENARIOS:
        harness.state, harness.timestamp_ms = DictState(founded.entries), founded_ms
        step = harness.run_until_example(scenario(harness, ""))
        if tag_of(step) not in seen or tag_of(step) == "access.log" or scenario in BY_STAFF:
            seen.add(tag_of(step))
            found += try_senders(harness, f"{tag_of(step)} ({scenario.__name__})", step)
    return found


def test_every_action_has_a_row(accepted: list[Accepted]) -> None:
    tags = {str(kind.__struct_config__.tag) for kind in RULES}
    assert {each.example.split()[0] for each in accepted} == tags, (
        "add an example of each new action to SCENARIOS in tests/ledger/edge_cases/scenarios.py"
    )


@pytest.mark.guarantee("G27")
def test_accepted_senders_are_unchanged(
    accepted: list[Accepted], request: pytest.FixtureRequest
) -> None:
    rows: dict[str, dict[str, list[str]]] = {}
    for example, sender, _, _ in accepted:
        group = f"{sender.member}{', denied' * sender.denied}"
        names = rows.setdefault(example, {}).setdefault(group, [])
        names.append(f"{'leased ' * sender.leased}{sender.kind}")
    now = HEADER + "".join(
        f"\n{example}\n"
        + "".join(f"  {group}: {', '.join(names)}\n" for group, names in row.items())
        for example, row in sorted(rows.items())
    )
    if request.config.getoption("--rewrite-transcripts"):
        TABLE.write_text(now, "utf-8")
    assert now == TABLE.read_text("utf-8"), (
        "run this file with --rewrite-transcripts, and review the diff of senders.txt"
    )


def is_person_on_staff(each: Accepted) -> bool:
    return each.sender.member in MEMBERS and each.sender.kind not in {"gateway", "service"}


def test_no_action_gives_staff_a_patients_key_or_an_unlogged_read(accepted: list[Accepted]) -> None:
    """Staff open a patient's next record only with a category key, or through an access that the
    decision permitted beforehand and that the patient's log shows under their name."""
    logged = 0
    for each in filter(is_person_on_staff, accepted):
        state, principal = decoded(each.before.state), person(each.sender.name)
        for state_key, raw in each.writes.items():
            for table in (CATEGORY, KEY_GRANT, RECORD):
                if state_key.startswith(table.prefix):
                    owner = state_key.removeprefix(table.prefix)[:OWNER_BYTES]
                    assert PRINCIPAL.get(state, owner) is None, (each.example, each.sender)
            if raw is not None and state_key.startswith(ACCESS.prefix):
                entry, logged = ACCESS.decode(raw), logged + 1
                assert (entry.actor, entry.deferred) == (principal, None)
                patient = owner_of(state_key.removeprefix(ACCESS.prefix))
                actor, at_ms = Actor(principal, each.sender.member), each.before.timestamp_ms
                for content in entry.contents:
                    target = Target(patient, content.category, content.author, None, None)
                    assert decide(state, actor, target, entry.purpose, at_ms).permit, each.sender
    assert logged


def with_patient(each: Accepted) -> Accepted:
    """Registers the patient if the example has none, since any action could expose a bystander."""
    if PRINCIPAL.key(person(PATIENT)) in each.before.state.entries:
        return each
    before = copy(each.before)
    before.state = DictState(before.state.entries)
    assert before.submit("hospital-a-service", registration(PATIENT)).ok
    return each._replace(before=before)


def write_next(after: EdgeCaseHarness, category: bytes) -> Target | None:
    """Has hospital A's gateway write a record for the patient, under the epoch that the real one
    would choose. Returns None if the patient or the category is erased."""
    patient, gateway, state = person(PATIENT), "hospital-a-service", decoded(after.state)
    name, seals = current_name(state, patient, category, HOSPITAL_A), digest("next seals")
    keys: tuple[Action, ...] = (CategoryOpen(patient, category, seals),)
    epoch = 0
    if name is not None:
        keys, epoch = (), name.epoch
        is_own = is_opened_by(state, name, person(gateway))
        if not is_own or has_epoch_ended(state, name, after.next_block.timestamp_ms):
            epoch += 1
            keys = (CategoryRotate(patient, category, epoch, seals),)
    record = record_of(PATIENT, category.hex())
    written = after.submit(gateway, *keys, replace(put(record, "next", category), epoch=epoch))
    assert written.code in {"ok", "scope.erased"}, written
    return target_of(decoded(after.state), record)


def opens(each: Accepted, after: EdgeCaseHarness, target: Target) -> bool:
    """Returns whether the sender made the key of a new record, was granted it, or chose a key to
    which it is sealed."""
    before, state, sender = (
        decoded(each.before.state),
        decoded(after.state),
        person(each.sender.name),
    )
    place = (target.patient, target.category, target.author)
    current = CATEGORY.get(state, *place)
    assert current is not None
    if current.opened_by == sender or KEY_GRANT.get(state, *place, current.epoch, sender):
        return True
    old, new = (ORGANIZATION.get(it, "hospital-a") for it in (before, state))
    assert old is not None
    assert new is not None
    # docs/reference/insiders.md lists this under what an administrator with a wallet can do.
    is_administrator = each.sender.kind == "administrator" and not each.sender.leased
    if old.encryption_key != new.encryption_key and not is_administrator:
        return True
    changes = [
        IDENTITY_CHANGE.decode(raw)
        for at, raw in each.writes.items()
        if raw and at.startswith(IDENTITY_CHANGE.prefix)
    ]
    by_two = any(it.approver and it.approver.principal != it.proposer.principal for it in changes)
    return (
        PRINCIPAL.get(before, target.patient) != PRINCIPAL.get(state, target.patient) and not by_two
    )


def test_next_record_reaches_a_sender_only_as_permitted_and_logged(
    accepted: list[Accepted],
) -> None:
    """After each action, the sender's keys open no new record. They can fetch one only with an
    entry in the patient's log, and if that was permitted before or they opened an emergency."""
    patient, bases = person(PATIENT), set()
    for each in map(with_patient, accepted):
        if each.sender.member == "others" or each.sender.kind == "gateway":
            continue
        after = copy(each.before)
        entries = each.before.state.entries | each.writes
        after.state = DictState({at: raw for at, raw in entries.items() if raw is not None})
        after.timestamp_ms = each.before.next_block.timestamp_ms
        reader = Actor(person(each.sender.name), each.sender.member)
        for category, purpose in ((GENERAL, "TREAT"), (emergency_summary(patient), "ETREAT")):
            if (target := write_next(after, category)) is None:
                continue
            assert not opens(each, after, target), (each.example, each.sender)
            was, now = (
                decide(decoded(it.state), reader, target, purpose, after.timestamp_ms)
                for it in (each.before, after)
            )
            assert target.record is not None
            claim = {"purpose": purpose, "basis": now.basis or "author", "cited": now.cited}
            log = access(purpose, target.record, actor=each.sender.name, patient=PATIENT, **claim)
            is_fetched = after.submit(each.sender.name, log).ok
            assert is_fetched == now.permit, (each.example, each.sender)
            if is_fetched:
                shown = ACCESS.get(decoded(after.state), access_id(log.access, after.timestamp_ms))
                assert shown is not None
                assert (shown.actor, shown.records) == (reader.principal, (target.record,))
                assert was.permit or each.example.startswith("emergency.open"), each.example
                assert was.permit or now.basis == "emergency", each.sender
                bases.add(now.basis)
    assert bases == {"author", "consent", "emergency"}


def test_no_action_of_one_person_changes_a_patients_keys(accepted: list[Accepted]) -> None:
    """Only the second step of an identity change may do so."""
    for each in filter(is_person_on_staff, accepted):
        if PRINCIPAL.key(person(PATIENT)) in each.writes:
            assert each.example.startswith(("identity.approve", "identity.complete")), each.example


def test_enrolled_service_cannot_act_as_the_gateway(accepted: list[Accepted]) -> None:
    """It writes and reads in its own name, and handles no patient's keys or identity."""
    sent = [each for each in accepted if each.sender.kind == "service"]
    assert {"record.put", "access.log", "suspect.report"} <= {it.example.split()[0] for it in sent}
    for each in sent:
        assert not each.example.startswith(("patient.", "key.re", "reader.", "record.reseal"))
        for state_key, raw in each.writes.items():
            if state_key.startswith((CATEGORY.prefix, KEY_GRANT.prefix)):
                assert organization_owner(each.sender.member) in state_key, each.example
                assert person(PATIENT) not in state_key, each.example
            if raw is not None and state_key.startswith(ACCESS.prefix):
                assert ACCESS.decode(raw).deferred is None, each.example


@pytest.mark.guarantee("G27")
def test_only_the_gateway_names_another_actor() -> None:
    harness = EdgeCaseHarness()
    harness.apply(harness.run_until_example(founding(harness)))
    feed, enrollment = enrolled_service("feed")
    harness.apply(enrollment)
    founded, founded_ms, tried = harness.state, harness.timestamp_ms, set()
    for scenario in SCENARIOS:
        harness.state, harness.timestamp_ms = DictState(founded.entries), founded_ms
        step = harness.run_until_example(scenario(harness, ""))
        if hasattr(step.actions[-1], "actor"):
            action = replace(step.actions[-1], actor=person("hospital-a-nurse"))
            step = step._replace(actions=(*step.actions[:-1], action))
            if harness.outcome(step._replace(sender="hospital-a-service")) == "ok":
                tried.add(tag_of(step))
                assert harness.outcome(step._replace(sender=feed)) != "ok", tag_of(step)
    assert {"record.put", "record.amend", "access.log", "patient.merge"} <= tried


@pytest.mark.guarantee("G27")
def test_leased_key_sets_no_key_for_its_organization(accepted: list[Accepted]) -> None:
    leased = [each for each in accepted if each.sender.leased]
    assert leased
    for each in leased:
        if each.example.startswith(("proposal.", "identity.")):
            continue  # The other members, or a privacy officer with a wallet, approve these.
        lasting = (PRINCIPAL.prefix, ORGANIZATION.prefix, CATEGORY.prefix, KEY_GRANT.prefix)
        assert not [it for it in each.writes if it.startswith(lasting)], (each.example, each.sender)
