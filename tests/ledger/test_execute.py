"""Execution: all or nothing, the same everywhere, and nothing that no block may hold."""

import os
import subprocess
import sys
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from typing import get_args

import pytest

from chain.block import OK, Result
from chain.errors import InvalidMessage, Rejected
from chain.genesis import Parameters
from chain.keys import EncryptionKey
from ledger.actions import Action
from ledger.execute import BlockContext, admissible, check, execute
from ledger.ids import access_id
from ledger.prepare import Prepared, prepare
from ledger.schema.care import (
    CarePlanRespond,
    CarePlanRevise,
    EmergencyClose,
    EmergencyReview,
    ErasureApprove,
    ErasureAttest,
    GoalReport,
    HoldRelease,
)
from ledger.schema.consent import (
    AccessDecide,
    AccessDispute,
    AccessResolve,
    ProxyRevoke,
    ReaderIntroduce,
)
from ledger.schema.fields import StandingKey
from ledger.schema.goods import GoodsAction
from ledger.schema.identity import (
    KeyLease,
    KeyRotate,
    LeaseDelegate,
    OrganizationRekey,
    PatientRegister,
    PrincipalEnroll,
)
from ledger.schema.person import PatientMerge, PatientSeparate, RecordMove
from ledger.schema.quality import QualityAction
from ledger.schema.record import RecordAmend, RecordRetract
from ledger.schema.recovery import (
    KeyReseal,
    PatientActivate,
    RecoveryCancel,
    RecoveryComplete,
    RecoveryOpen,
    RecoveryOverrule,
)
from ledger.schema.succession import HandoverAccept, HandoverOffer, KeyInherited
from ledger.state import DecodedState
from tests.ledger.consent_harness import (
    HOSPITAL_A,
    access,
    appointment,
    case_of,
    consent_of,
    emergency,
    erasure,
    grant,
    hold,
    plan,
    release,
    request,
    revoke,
    rotation,
)
from tests.ledger.governance_harness import (
    admission,
    announcement,
    departure,
    ready,
    removal,
    suspension,
    vote,
)
from tests.ledger.harness import (
    BLOCK_MS,
    ENCRYPTION,
    GENERAL,
    START_MS,
    DictState,
    Harness,
    digest,
    encoded,
    key,
    opening,
    person,
    put,
    record_by,
    record_of,
    registration,
)

ANNA_SIGNS = [("anna", key("anna"))]
CAROL_SIGNS = [("carol", key("carol"))]
FOR_B = consent_of("anna", "hospital-b")
FIRST_STATE = "c4b9c04f4ba297c23df80bcd2750b665d4e8ae86945a0db811d3a37f6f71f9a7"
RECORD = record_of("anna", "x-ray")


def a_year_of_care(harness: Harness) -> list[list[Prepared]]:
    """Blocks that use every kind of action, refused ones among them.

    An access has its id from the time of its block, so `harness` is one that commits nothing.
    """
    amend = RecordAmend(RECORD, 2, GENERAL, 0, digest("new"), digest("k"))
    enrol = PrincipalEnroll(person("doctor-new"), "clinician", key("x").public, ENCRYPTION)
    rotate = KeyRotate(person("nurse-a"), key("new").public, None, 5_000)
    return [
        [
            harness.prepared("doctor-a", registration("anna"), put(RECORD), approvals=ANNA_SIGNS),
            harness.prepared("admin-a", enrol),
            harness.prepared("doctor-b", put(RECORD)),
        ],
        [
            harness.prepared("nurse-a", amend),
            harness.prepared("nurse-a", rotate, approvals=[("nurse-a", key("new"))]),
            harness.prepared("doctor-b", opening(person("anna"))),
            harness.prepared("doctor-b", put(record_of("anna", "b"), "b"), amend),
            harness.prepared("doctor-b", put(record_of("anna", "b"), "b")),
        ],
        [harness.prepared("doctor-a", RecordRetract(RECORD, 3))],
        *_consents_and_accesses(harness),
        *_lost_phone(harness),
        *_care_and_erasure(harness),
        *_who_is_who(harness),
    ]


def _who_is_who(harness: Harness) -> list[list[Prepared]]:
    bert, carl, doctor = person("bert"), person("carl"), person("doctor-a")
    old, new = record_of("bert", "x-ray"), record_of("carl", "x-ray")
    return [
        [
            harness.prepared("doctor-a", registration(name), approvals=[(name, key(name))])
            for name in ("bert", "carl")
        ],
        [
            harness.prepared("doctor-a", put(old, "bert's"), put(new, "carl's")),
            harness.prepared("gateway-a", PatientMerge(bert, carl, doctor)),
            harness.prepared("doctor-a", RecordMove(old, 1, new)),
            harness.prepared("gateway-a", PatientSeparate(bert, carl, doctor)),
            harness.prepared("doctor-a", RecordMove(old, 1, new)),
        ],
    ]


def _lost_phone(harness: Harness) -> list[list[Prepared]]:
    dora, old, new = person("dora"), key("dora"), key("dora's new phone")
    return [
        [
            harness.prepared(
                "doctor-a", PatientRegister(dora, None, None, GENERAL, digest("dora"))
            ),
            harness.prepared(
                "doctor-a", PatientActivate(dora, old.public, ENCRYPTION), approvals=[("dora", old)]
            ),
            harness.prepared(
                "doctor-a", RecoveryOpen(dora, new.public, ENCRYPTION), approvals=[("dora", new)]
            ),
        ],
        [
            harness.prepared(
                "gateway-a", KeyReseal(dora, START_MS + 8 * BLOCK_MS, GENERAL, 0, digest("again"))
            ),
            harness.prepared("dora", RecoveryCancel(dora)),
            harness.prepared("auditor-r", RecoveryOverrule(dora, new.public)),
            harness.prepared("gateway-a", RecoveryComplete(dora, new.public)),
            harness.prepared("dora", RecoveryComplete(dora, new.public)),
        ],
    ]


def _consents_and_accesses(harness: Harness) -> list[list[Prepared]]:
    by_carol = consent_of("anna", "doctor-b")
    standing = StandingKey(GENERAL, HOSPITAL_A, 0, digest("standing"))
    claim = access("read", RECORD, actor="doctor-b", cited=FOR_B)
    read_at = access_id(claim.access, START_MS + 6 * BLOCK_MS)
    return [
        [
            harness.prepared("anna", appointment("carol", new=True), approvals=CAROL_SIGNS),
        ],
        [
            harness.prepared("carol", grant(by_carol, purposes=("HRESCH",), standing=(standing,))),
            harness.prepared("doctor-b", request("please")),
            harness.prepared(
                "anna", grant(FOR_B), AccessDecide(case_of("anna", "please"), "permit", FOR_B)
            ),
            harness.prepared("anna", ProxyRevoke(person("anna"), person("carol"))),
            harness.prepared("carol", revoke(FOR_B)),
        ],
        [harness.prepared("doctor-b", claim)],
        [
            harness.prepared("gateway-a", rotation(1), release(read_at, epoch=1)),
            harness.prepared("gateway-b", ReaderIntroduce(read_at, digest("Dr B"))),
            harness.prepared("anna", revoke(FOR_B), AccessDispute(read_at, None)),
            harness.prepared("auditor-a", AccessResolve(read_at, "justified", digest("fine"))),
        ],
    ]


def _care_and_erasure(harness: Harness) -> list[list[Prepared]]:
    crash, knee = case_of("anna", "crash"), case_of("anna", "knee")
    gone = case_of("anna", "erasure")
    rekeyed = EncryptionKey(1, b"f" * 32)
    resealed = KeyReseal(person("anna"), 1, GENERAL, 0, digest("resealed too late"))
    return [
        [
            harness.prepared("doctor-b", emergency("crash")),
            harness.prepared("nurse-b", EmergencyClose(crash)),
            harness.prepared("auditor-a", EmergencyReview(crash, "justified", None)),
            harness.prepared("doctor-a", plan("knee"), CarePlanRevise(knee, 2, digest("better"))),
            harness.prepared(
                "anna",
                CarePlanRespond(knee, 2, "accept", digest("gladly")),
                GoalReport(knee, person("report"), digest("it bends")),
            ),
        ],
        [
            harness.prepared("admin-r", hold()),
            harness.prepared("anna", erasure()),
            harness.prepared("admin-r", HoldRelease(case_of("anna", "hold"))),
            harness.prepared("anna", erasure()),
            harness.prepared("admin-a", ErasureApprove(gone)),
            harness.prepared("gateway-b", ErasureAttest(gone)),
        ],
        [
            harness.prepared("admin-a", suspension("out", "wholesaler"), vote("out")),
            harness.prepared("admin-w", vote("out")),
            harness.prepared("admin-b", vote("out")),
            harness.prepared("admin-r", vote("out")),
            harness.prepared("gateway-w", put(record_by("wholesaler", "late"))),
        ],
        [
            harness.prepared("admin-r", announcement(harness, "regulator")),
            harness.prepared("admin-a", admission("in", "regulator"), vote("in")),
            harness.prepared("admin-b", vote("in")),
            harness.prepared("admin-b", vote("in", "for", ready(harness, "regulator"))),
            harness.prepared("admin-w", announcement(harness, "wholesaler", 1)),
        ],
        [
            harness.prepared("admin-b", OrganizationRekey(rekeyed, 0)),
            harness.prepared("admin-b", LeaseDelegate(person("gateway-b"), ("clinician",))),
            harness.prepared(
                "gateway-b", KeyLease(person("ada"), "clinician", key("ada").public, 0)
            ),
        ],
        [
            harness.prepared("admin-a", removal("seat", "hospital-b", forced=True), vote("seat")),
            harness.prepared("admin-r", vote("seat")),
            harness.prepared(
                "admin-a", departure("gone", "hospital-b", "hospital-a"), vote("gone")
            ),
            harness.prepared("gateway-b", HandoverOffer(person("gone"), rekeyed, digest("keys"))),
            harness.prepared("gateway-a", HandoverAccept(person("gone"), digest("keys"))),
            harness.prepared("admin-r", vote("gone")),
            harness.prepared("gateway-a", KeyInherited("hospital-b", resealed)),
        ],
    ]


def story_digest() -> str:
    """A digest over every result and every write, in order."""
    harness = Harness()
    digest_of_all = sha256()
    for block in a_year_of_care(Harness()):
        execution = harness.commit(*block)
        digest_of_all.update(repr(execution.results).encode())
        for name, value in execution.writes.items():
            digest_of_all.update(repr((name, value)).encode())
    return digest_of_all.hexdigest()


def test_the_story_has_all_kinds_but_the_supply_chains_and_both_ends() -> None:
    harness = Harness()
    blocks = a_year_of_care(harness)
    results = [harness.commit(*block).results for block in blocks]
    assert [[result.code for result in block] for block in results] == [
        ["ok", "ok", "record.exists"],
        ["ok", "ok", "ok", "record.not_author", "ok"],
        ["ok"],
        ["ok"],
        ["ok", "ok", "ok", "ok", "proxy.not_appointed"],
        ["ok"],
        ["ok", "ok", "ok", "ok"],
        ["ok", "ok", "ok"],
        ["ok", "ok", "ok", "recovery.not_due", "ok"],
        ["ok", "ok", "ok", "ok", "ok"],
        ["ok", "erasure.on_hold", "ok", "ok", "ok", "ok"],
        ["ok", "proposal.concerned", "ok", "ok", "organization.suspended"],
        ["ok", "ok", "validator.not_ready", "ok", "organization.suspended"],
        ["ok", "ok", "ok"],
        ["ok", "ok", "ok", "ok", "ok", "ok", "scope.erased"],
        ["ok", "ok"],
        ["ok", "ok", "record.not_separated", "ok", "ok"],
    ]
    kinds = {type(action) for block in blocks for each in block for action in each.actions}
    assert kinds == set(get_args(Action)) - set(get_args(GoodsAction | QualityAction))


def test_the_first_blocks_of_the_story_lead_to_the_state_they_always_led_to() -> None:
    """Blocks from before consents were there replay to the same bytes under the rules of today."""
    harness = Harness()
    for block in a_year_of_care(Harness())[:3]:
        harness.commit(*block)
    names = (b"record/", b"record-version/", b"category/", b"principal/" + person("anna"))
    entries = {
        name: value for name, value in harness.state.entries.items() if name.startswith(names)
    }
    digest_of_all = sha256()
    for name in sorted(entries):
        digest_of_all.update(repr((name, entries[name])).encode())
    assert digest_of_all.hexdigest() == FIRST_STATE


@pytest.mark.parametrize("hash_seed", ["0", "1"])
def test_same_blocks_same_writes_under_any_hash_seed(hash_seed: str) -> None:
    root = Path(__file__).parents[2]
    program = "from tests.ledger.test_execute import story_digest; print(story_digest())"
    there = subprocess.run(
        [sys.executable, "-c", program],
        cwd=root,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(root)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert there.stdout.strip() == story_digest()


def test_a_block_equals_its_transactions_one_by_one(harness: Harness) -> None:
    """Later transactions see what earlier ones of the block did, and nothing else differs."""
    together, apart = DictState(harness.state.entries), DictState(harness.state.entries)
    block = harness.next_block
    transactions = [
        harness.prepared("doctor-a", registration("anna"), approvals=ANNA_SIGNS),
        harness.prepared("doctor-a", put(RECORD, "one")),
        harness.prepared("doctor-a", put(RECORD, "two")),
        harness.prepared("nurse-a", RecordAmend(RECORD, 2, GENERAL, 0, digest("c"), digest("k"))),
        harness.prepared("nurse-a", RecordRetract(RECORD, 3)),
    ]
    execution = execute(together, block, transactions)
    together.apply(execution.writes)
    results = []
    for each in transactions:
        alone = execute(apart, block, [each])
        apart.apply(alone.writes)
        results += alone.results
    assert execution.results == tuple(results)
    assert [result.code for result in results] == ["ok", "ok", "record.exists", "ok", "ok"]
    assert together.entries == apart.entries


@pytest.mark.parametrize("position", range(5))
def test_one_action_that_fails_undoes_all_of_its_transaction(
    harness: Harness, position: int
) -> None:
    harness.register("anna")
    harness.submit("doctor-a", put(RECORD))
    actions: list[Action] = [
        RecordAmend(RECORD, 2, GENERAL, 0, digest("c"), digest("k")),
        put(record_of("anna", "second")),
        opening(person("anna"), b"imaging".ljust(16, b".")),
        RecordRetract(RECORD, 3),
    ]
    actions.insert(position, put(record_of("nobody", "x")))
    before = dict(harness.state.entries)
    execution = harness.commit(harness.prepared("doctor-a", *actions))
    assert execution.results == (Result("owner.unknown", f"actions[{position}].record"),)
    assert execution.writes == {}
    assert harness.state.entries == before
    actions.pop(position)
    assert harness.submit("doctor-a", *actions) == OK


def test_a_refused_transaction_leaves_its_neighbours_alone(harness: Harness) -> None:
    harness.register("anna")
    execution = harness.commit(
        harness.prepared("doctor-a", put(RECORD, "one")),
        harness.prepared("doctor-a", put(record_of("anna", "b")), put(RECORD, "two")),
        harness.prepared("doctor-a", put(record_of("anna", "b"), "b")),
    )
    assert [result.code for result in execution.results] == ["ok", "record.exists", "ok"]
    assert len(execution.writes) == 2


def test_a_bad_approval_undoes_everything(harness: Harness) -> None:
    harness.register("anna")
    before = dict(harness.state.entries)
    assert not harness.submit("doctor-a", put(RECORD), approvals=[("ben", key("ben"))]).ok
    assert harness.state.entries == before


def test_a_key_is_written_once_a_block_however_often_it_changes(harness: Harness) -> None:
    harness.register("anna")
    execution = harness.commit(
        harness.prepared("doctor-a", put(RECORD)),
        harness.prepared("doctor-a", RecordAmend(RECORD, 2, GENERAL, 0, digest("c"), digest("k"))),
        harness.prepared("doctor-a", RecordRetract(RECORD, 3)),
    )
    assert len(execution.writes) == 3


def test_no_transaction_writes_more_than_its_weight(harness: Harness) -> None:
    for block in a_year_of_care(harness):
        at = harness.next_block
        for each in block:
            assert len(execute(harness.state, at, [each]).writes) <= each.weight
        harness.commit(*block)


def test_executing_changes_nothing_but_what_it_returns(harness: Harness) -> None:
    before = dict(harness.state.entries)
    shared = DecodedState(harness.state)
    transaction = harness.prepared("doctor-a", registration("anna"), approvals=ANNA_SIGNS)
    first = execute(shared, harness.next_block, [transaction])
    assert harness.state.entries == before
    assert execute(shared, harness.next_block, [transaction]) == first


def test_an_empty_block_changes_nothing(harness: Harness) -> None:
    execution = execute(harness.state, harness.next_block, [])
    assert (execution.results, execution.writes) == ((), {})


def inadmissible(harness: Harness, prepared: Prepared, block: BlockContext) -> str:
    """The code, which all three ways to the ledger agree on."""
    codes = []
    for ask in (
        lambda: admissible(harness.state, block, prepared),
        lambda: check(harness.state, block, prepared),
        lambda: execute(harness.state, block, [prepared]),
    ):
        with pytest.raises(InvalidMessage) as caught:
            ask()
        codes.append(caught.value.code)
    assert all(one == other for one, other in pairwise(codes))
    return codes[0]


def test_a_transaction_has_its_time(harness: Harness) -> None:
    block = harness.next_block
    longest_ms = harness.parameters.validity_ms_max
    for valid_for_ms, code in (
        (-1, "transaction.expired"),
        (0, "transaction.expired"),
        (longest_ms + 1, "transaction.valid_too_long"),
    ):
        prepared = harness.prepared("doctor-a", put(RECORD), valid_for_ms=valid_for_ms)
        assert inadmissible(harness, prepared, block) == code
    for valid_for_ms in (1, longest_ms):
        prepared = harness.prepared("doctor-a", put(RECORD), valid_for_ms=valid_for_ms)
        assert admissible(harness.state, block, prepared) == (key("doctor-a").public,)


def test_a_stranger_sends_nothing(harness: Harness) -> None:
    prepared = harness.prepared("nobody", put(RECORD))
    assert inadmissible(harness, prepared, harness.next_block) == "transaction.unknown_sender"


def test_an_organizations_owner_id_is_no_sender(harness: Harness) -> None:
    transaction = harness.transaction("doctor-a", put(RECORD))
    forged = type(transaction)(
        record_of("hospital-a", "x")[:16],
        transaction.nonce,
        transaction.valid_until_ms,
        transaction.actions,
        transaction.attachments,
        (),
    )
    prepared = prepare(encoded(forged), harness.parameters)
    assert inadmissible(harness, prepared, harness.next_block) == "transaction.unknown_sender"


@pytest.mark.parametrize(
    ("limits", "code"),
    [
        (Parameters(actions_max=1), "transaction.too_many_actions"),
        (Parameters(attachments_max=1), "transaction.too_many_attachments"),
        (Parameters(transaction_weight_max=1), "transaction.too_heavy"),
        (Parameters(transaction_bytes_max=512), "transaction.too_large"),
        (Parameters(attachment_bytes_max=99), "transaction.attachment_too_large"),
    ],
)
def test_limits_are_judged_again_at_the_block(limits: Parameters, code: str) -> None:
    """A transaction waits in the pool while a vote may lower the limits."""
    earlier, now = Harness(), Harness(limits)
    actions = [put(record_of("anna", name), name) for name in ("one", "two", "three")]
    prepared = earlier.prepared("doctor-a", *actions)
    assert inadmissible(now, prepared, now.next_block) == code


def test_a_block_holds_a_transaction_once(harness: Harness) -> None:
    harness.register("anna")
    prepared = harness.prepared("doctor-a", put(RECORD))
    with pytest.raises(InvalidMessage) as caught:
        harness.commit(prepared, prepared)
    assert (caught.value.code, caught.value.field) == ("transaction.repeated", "transactions[1]")


def test_the_early_answer_is_the_final_one(harness: Harness) -> None:
    harness.register("anna")
    fine = harness.prepared("doctor-a", put(RECORD))
    check(harness.state, harness.next_block, fine)
    harness.commit(fine)
    second = harness.prepared("doctor-a", put(RECORD, "other"))
    before = dict(harness.state.entries)
    with pytest.raises(Rejected) as caught:
        check(harness.state, harness.next_block, second)
    assert harness.state.entries == before
    (result,) = harness.commit(second).results
    assert (caught.value.code, caught.value.field) == (result.code, result.field)
