"""Restoring a member whose administrators' keys were stolen (invariant 21 of
docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.card import Card
from chain.errors import InvalidMessage
from ledger import queries
from ledger.execute import ExecutionFailed
from ledger.governance import queries as governance_queries
from ledger.governance import rates
from ledger.prepare import check_embedded_signatures
from ledger.rules import weight_of
from ledger.schema.consent import ProxyAppoint, ProxyKeys
from ledger.schema.consortium import StorageDeclare
from ledger.schema.identity import (
    KeyLease,
    KeyRotate,
    LeaseDelegate,
    OrganizationRekey,
    PrincipalEnroll,
)
from ledger.schema.identity_change import (
    IdentityApprove,
    IdentityCancel,
    IdentityComplete,
)
from tests.ledger.consent_harness import HOSPITAL_B, access, consent_of, grant, key_grant, logged
from tests.ledger.governance_harness import (
    agree,
    announcing,
    card_of,
    change,
    decide,
    joining,
    leave,
    node_of,
    ready,
    reinstatement,
    remove_validator,
    restoration,
    restore_card,
    suspension,
    vote,
)
from tests.ledger.harness import (
    ENCRYPTION,
    Harness,
    genesis,
    key,
    members,
    person,
    put,
    record_of,
    recovery,
    registration,
)
from tests.support.encryption import hybrid_key

A, OTHERS = "hospital-a", ("admin-b", "admin-r", "admin-w")
ADMIN, SERVICE = f"restored {A} admin", f"restored {A} service"
CARD = restore_card(A, "hospital")
THIEFS_KEY = hybrid_key(b"t" * 32)


def suspend(harness: Harness) -> None:
    agree(harness, suspension(f"suspend at {harness.height}", A), A)


def restore(harness: Harness, card: Card = CARD) -> None:
    suspend(harness)
    assert decide(harness, restoration(f"restore at {harness.height}", A, card), OTHERS) == OK


def enrollment(name: str) -> PrincipalEnroll:
    return PrincipalEnroll(person(name), "administrator", key(name).public, ENCRYPTION)


def keys_of(harness: Harness, name: str) -> tuple[bytes, ...]:
    return queries.sender_keys(harness.state, person(name), harness.next_block.timestamp_ms)


@pytest.mark.guarantee("G12", "L11")
def test_restore_returns_a_stolen_member_to_its_owners(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-a", put(record_of("anna", "x-ray"))) == OK
    stolen = KeyRotate(person("gateway-a"), key("thief").public, None, 0)
    assert harness.submit("admin-a", stolen, enrollment("thief")) == OK
    assert harness.submit("thief", OrganizationRekey(THIEFS_KEY, 0)) == OK
    staff = queries.staff_of(harness.state, A, 99)
    restore(harness, replace(CARD, name="Another name"))

    at_ms = harness.next_block.timestamp_ms
    assert len(staff) == 7
    assert not any(queries.sender_keys(harness.state, each, at_ms) for each in staff)
    assert all(keys_of(harness, each) for each in (ADMIN, SERVICE, "anna", "guardian-a", "admin-b"))
    entry = queries.organization(harness.state, A)
    assert entry is not None
    assert (entry.name, entry.encryption_key) == ("Hospital-A", CARD.encryption_key)
    assert entry.node == CARD.node
    assert A not in queries.validators(harness.state)
    assert governance_queries.suspended_members(harness.state) == ()
    assert queries.record(harness.state, record_of("anna", "x-ray")) is not None
    assert harness.submit(ADMIN, enrollment("colleague")) == OK
    assert keys_of(harness, "colleague")
    assert harness.submit(SERVICE, put(record_of("anna", "next"))).code == (
        "category.epoch_not_current"
    )


@pytest.mark.guarantee("G14")
def test_deciding_vote_does_the_same_work_however_much_the_thief_enrolled() -> None:
    def writes(enrolled: int) -> int:
        harness = Harness()
        actions = [enrollment(f"{n}") for n in range(enrolled)]
        for start in range(0, enrolled, 100):
            assert harness.submit("admin-a", *actions[start : start + 100]) == OK
        suspend(harness)
        assert decide(harness, restoration("p", A, CARD), OTHERS[:-1]) == OK
        written = harness.commit(harness.prepared(OTHERS[-1], vote("p"))).writes
        assert not any(keys_of(harness, f"{n}") for n in range(enrolled))
        return len(written)

    assert writes(1) == writes(300) <= weight_of(vote("p"))


@pytest.mark.guarantee("G12")
def test_thief_cannot_act_in_the_deciding_block_or_cosign_later(harness: Harness) -> None:
    suspend(harness)
    assert decide(harness, restoration("p", A, CARD), OTHERS[:-1]) == OK
    duty = harness.prepared("admin-a", StorageDeclare(None))
    block = harness.prepared(OTHERS[-1], vote("p")), duty
    with pytest.raises(ExecutionFailed) as failure:
        harness.commit(*block)
    assert failure.value.refused[1].code == "principal.blocked"
    assert harness.commit(block[0]).results == (OK,)
    approved = [("admin-a", key("admin-a"))]
    result = harness.submit("admin-b", enrollment("x"), approvals=approved)
    assert result.code == "approval.key_not_valid"


@pytest.mark.guarantee("G12")
def test_reinstatement_revives_no_one_and_a_second_restore_blocks_the_first(
    harness: Harness,
) -> None:
    restore(harness)
    suspend(harness)
    agree(harness, reinstatement("back", A), A)
    assert (keys_of(harness, "admin-a"), keys_of(harness, ADMIN)) == ((), (key(ADMIN).public,))
    restore(harness, restore_card(A, "hospital", " again"))
    assert keys_of(harness, "admin-a") == keys_of(harness, ADMIN) == ()
    assert keys_of(harness, f"{ADMIN} again")


def test_blocked_staff_return_only_with_new_signing_keys(harness: Harness) -> None:
    def lease(browser: str) -> KeyLease:
        return KeyLease(person("ada"), "clinician", key(browser).public, 2**47)

    def rotate(signing_key: bytes | None) -> str:
        action = KeyRotate(person("doctor-a"), signing_key, THIEFS_KEY, 60_000)
        return harness.submit(ADMIN, action).code

    assert harness.submit("admin-a", LeaseDelegate(person("gateway-a"), ("clinician",))) == OK
    assert harness.submit("gateway-a", lease("thief")) == OK
    restore(harness)
    assert (rotate(None), rotate(key("doctor-a").public)) == ("ok", "key.in_use")
    assert keys_of(harness, "doctor-a") == keys_of(harness, "ada") == ()
    assert rotate(key("new").public) == "ok"
    assert harness.submit(ADMIN, LeaseDelegate(person(SERVICE), ("clinician",))) == OK
    assert harness.submit(SERVICE, lease("new")) == OK
    assert keys_of(harness, "doctor-a") == keys_of(harness, "ada") == (key("new").public,)


@pytest.mark.guarantee("G12")
def test_thiefs_key_recoveries_and_votes_are_void(harness: Harness) -> None:
    stolen, genuine = recovery("anna", "phone", "admin-a"), recovery("anna", "phone", ADMIN)
    harness.register("anna")
    assert harness.give_keys("admin-a", stolen, "phone") == OK
    assert decide(harness, change("terms", term_blocks=5), ["admin-a"]) == OK
    restore(harness)
    assert harness.submit(ADMIN, vote("terms", "against")) == OK
    harness.pass_time(harness.parameters.recovery_wait_ms)
    for sender in (SERVICE, "anna"):
        assert harness.submit(sender, IdentityComplete(stolen.change)).code == "identity.void"
    assert harness.submit(SERVICE, IdentityCancel(stolen.change)) == OK
    assert harness.submit(ADMIN, genuine, approvals=[("anna", key("phone"))]) == OK
    assert harness.submit("auditor-r", IdentityApprove(genuine.change, person("auditor-r"))) == OK
    assert harness.submit("anna", IdentityComplete(genuine.change)) == OK


def test_thief_cannot_use_up_the_restored_members_limits(harness: Harness) -> None:
    assert set(rates.RATES) == {it for it in vars(rates).values() if isinstance(it, rates.Rate)}
    for number in range(rates.PROPOSALS.most):
        assert harness.submit("admin-a", suspension(f"{number}", "wholesaler")) == OK
    restore(harness)
    assert harness.submit(ADMIN, suspension("more", "wholesaler")) == OK


@pytest.mark.guarantee("G14")
def test_no_one_can_take_the_ids_on_a_restore_card(harness: Harness) -> None:
    harness.register("thief")
    keys = ProxyKeys(key(ADMIN).public, ENCRYPTION)
    takers = (
        ("admin-b", enrollment(ADMIN)),
        ("gateway-b", registration(ADMIN)),
        ("thief", ProxyAppoint(person(ADMIN), keys, ("read",), (), None, None, guardian=False)),
        ("admin-b", joining("p", replace(card_of("clinic"), principals=CARD.principals))),
    )
    for sender, action in takers:
        result = harness.submit(sender, action, approvals=[(ADMIN, key(ADMIN))])
        assert result.code == "principal.id_reserved"
    restore(harness)


def test_card_without_a_node_passes_if_an_accomplice_takes_the_certificate(
    harness: Harness,
) -> None:
    assert CARD.node is not None
    node = replace(node_of("wholesaler"), transport_certificate=CARD.node.transport_certificate)
    assert harness.submit("admin-w", announcing(node, ready(harness, "wholesaler"))) == OK
    suspend(harness)
    assert harness.submit("admin-b", restoration("p", A, CARD)).code == "node.certificate_taken"
    assert decide(harness, restoration("q", A, replace(CARD, node=None)), OTHERS) == OK
    assert keys_of(harness, ADMIN)


OLD = members()[0]
assert CARD.node is not None
assert OLD.node is not None


@pytest.mark.parametrize(
    ("changes", "code", "field"),
    [
        ({"id": "hospital-b"}, "restore.other_member", "id"),
        ({"role": "regulator"}, "restore.other_role", "role"),
        ({"encryption_key": OLD.encryption_key}, "key.in_use", "encryption_key"),
        ({"encryption_key": THIEFS_KEY}, "key.in_use", "encryption_key"),
        ({"principals": OLD.principals[:1]}, "principal.exists", "principals[0].id"),
        ({"node": OLD.node}, "node.key_taken", "node.consensus_key"),
        (
            {"node": replace(OLD.node, consensus_key=CARD.node.consensus_key)},
            "node.certificate_taken",
            "node.transport_certificate",
        ),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_rejects_a_card_for_another_member_or_with_stolen_keys(
    harness: Harness, changes: dict[str, object], code: str, field: str
) -> None:
    assert harness.submit("admin-a", OrganizationRekey(THIEFS_KEY, 0)) == OK
    suspend(harness)
    before = dict(harness.state.entries)
    result = harness.submit("admin-b", restoration("p", A, replace(CARD, **changes)))
    assert result == Result(code, f"actions[0].subject.card.{field}")
    assert harness.state.entries == before


@pytest.mark.parametrize(
    ("card", "genesis_hash", "code"),
    [
        (CARD, b"another network".ljust(32), "card.not_for_restore"),
        (card_of(A, "hospital"), genesis().hash, "card.not_for_restore"),
        (replace(CARD, encryption_key=THIEFS_KEY), genesis().hash, "card.altered"),
    ],
    ids=["another network", "admission card", "altered"],
)
def test_rejects_a_card_that_was_not_signed_for_a_restore_on_this_network(
    harness: Harness, card: Card, genesis_hash: bytes, code: str
) -> None:
    valid = harness.prepared("admin-b", restoration("p", A, CARD))
    check_embedded_signatures(valid, genesis().hash)
    prepared = harness.prepared("admin-b", restoration("p", A, card))
    with pytest.raises(InvalidMessage, match=code):
        check_embedded_signatures(prepared, genesis_hash)


def test_restores_only_a_suspended_member_that_is_not_the_last_validator(harness: Harness) -> None:
    def code() -> str:
        return harness.submit("admin-b", restoration("p", A, CARD)).code

    assert code() == "restore.not_suspended"
    remove_validator(harness, "hospital-b")
    remove_validator(harness, "wholesaler")
    suspend(harness)
    assert code() == "validator.last"
    former = Harness()
    leave(former, A)
    assert former.submit("admin-b", restoration("p", A, CARD)).code == "organization.former"


def test_restore_ends_the_competing_proposals(harness: Harness) -> None:
    suspend(harness)
    thiefs = restoration("thief's", A, restore_card(A, "hospital", " of the thief"))
    assert harness.submit("admin-w", thiefs, reinstatement("back", A)) == OK
    assert decide(harness, restoration("p", A, CARD), OTHERS) == OK
    suspend(harness)
    for name in ("thief's", "back"):
        assert harness.submit("admin-w", vote(name)).code == "proposal.overtaken"


def test_keys_that_were_granted_to_the_thief_can_be_granted_again(harness: Harness) -> None:
    def grant_key(reader: str) -> str:
        read = access(f"{harness.height}", actor=reader, author=HOSPITAL_B, cited=consent)
        assert harness.submit(reader, read) == OK
        return harness.submit("gateway-b", key_grant(logged(harness, read), sealed=reader)).code

    consent = consent_of("anna", A)
    harness.register("anna", "gateway-b")
    assert harness.submit("anna", grant(consent)) == OK
    assert harness.submit("admin-a", OrganizationRekey(THIEFS_KEY, 0)) == OK
    assert grant_key("doctor-a") == "ok"
    restore(harness)
    assert (grant_key(SERVICE), grant_key(SERVICE)) == ("ok", "key.granted_already")


@pytest.mark.guarantee("G13")
def test_successor_does_not_complete_a_suspended_members_key_recoveries(harness: Harness) -> None:
    harness.register("anna")
    stolen = recovery("anna", "thief", "admin-a")
    assert harness.give_keys("admin-a", stolen, "thief") == OK
    suspend(harness)
    leave(harness, A, "hospital-b")
    harness.pass_time(harness.parameters.recovery_wait_ms)
    assert harness.submit("gateway-b", IdentityComplete(stolen.change)).code == "identity.void"
    assert harness.submit("gateway-b", IdentityCancel(stolen.change)) == OK
