"""Admitting organizations by vote."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.card import Card, card_fingerprint, sign_card
from chain.errors import InvalidMessage
from chain.genesis import Genesis, Member, Parameters
from ledger import queries
from ledger.genesis import genesis_writes
from ledger.governance import organizations
from ledger.ids import organization_owner
from ledger.prepare import check_embedded_signatures
from ledger.schema.consortium import (
    DECISION,
    PROPOSAL,
    RECENT_ACTIONS,
    VALIDATOR_CHANGES,
    VOTE,
)
from ledger.schema.identity import RESERVED_ID, VALIDATOR_SET, PrincipalEnroll
from ledger.schema.succession import ADMISSION
from tests.ledger.edge_cases.values import edge_values, fields_of, locations_of, replaced
from tests.ledger.governance_harness import (
    admission,
    announcement,
    announcing,
    card_of,
    decide,
    joining,
    keys_of,
    node_of,
    ready,
    removal,
    suspension,
    vote,
)
from tests.ledger.harness import (
    ENCRYPTION,
    START_MS,
    DictState,
    Harness,
    genesis,
    key,
    members,
    person,
    principal,
)

LABORATORY = sign_card(
    replace(card_of("laboratory").member, gs1_prefixes=("7654321",)), keys_of("laboratory")
)
THREE = ("admin-a", "admin-b", "admin-w")
CARD = "actions[0].subject.card"


def enrollment(name: str, identifier: bytes | None = None) -> PrincipalEnroll:
    return PrincipalEnroll(identifier or person(name), "clinician", key(name).public, ENCRYPTION)


def resigned(**changes: object) -> Card:
    keys = [*keys_of("laboratory"), key("hospital-a votes"), key("hospital-a connects"), key("x")]
    return sign_card(replace(LABORATORY.member, **changes), keys)


def opened(harness: Harness, card: Card) -> Result:
    """Runs all of a node's checks on a proposal to admit `card`."""
    try:
        prepared = harness.prepared("admin-a", joining(f"at {harness.height}", card))
        check_embedded_signatures(prepared, genesis().hash)
    except InvalidMessage as rejection:
        return Result(rejection.code, rejection.field)
    return harness.commit(prepared).results[0]


def test_supermajority_admits_a_member_that_can_sign_and_vote(
    harness: Harness,
) -> None:
    assert decide(harness, joining("in", LABORATORY), THREE[:2]) == OK
    assert queries.organization(harness.state, "laboratory") is None
    assert harness.submit("admin-w", vote("in")) == OK
    assert harness.submit("laboratory admin", enrollment("ada")) == OK
    assert "laboratory" not in queries.validators(harness.state), "that needs a separate vote"
    assert decide(harness, suspension("out", "regulator"), ("admin-a", "admin-b")) == OK
    assert harness.submit("admin-r", enrollment("bob")) == OK, "two of four are no longer enough"
    assert harness.submit("laboratory admin", vote("out")) == OK
    assert harness.submit("admin-r", enrollment("cleo")).code == "organization.suspended"


def test_no_one_can_block_an_admission_by_taking_its_ids(harness: Harness) -> None:
    card = card_of("clinic")
    assert harness.submit("admin-a", joining("in", card)) == OK
    for taken in (organization_owner("clinic"), *(each.id for each in card.principals)):
        squatter = PrincipalEnroll(taken, "device", key("squatter").public, ENCRYPTION)
        assert harness.submit("admin-w", squatter).code == "principal.id_reserved"
    assert decide(harness, joining("again", card), ("admin-a", "admin-b", "admin-r")) == OK


def test_no_one_can_block_an_admission_by_announcing_its_node(harness: Harness) -> None:
    node = LABORATORY.node
    assert node is not None
    own, statement = node_of("wholesaler"), ready(harness, "wholesaler")
    taken = announcing(replace(own, consensus_key=node.consensus_key), statement)
    assert harness.submit("admin-w", taken).code == "readiness.other_key"
    taken = announcing(replace(own, transport_certificate=node.transport_certificate), statement)
    replayed = announcement(harness, "laboratory").transport_signature
    for each in (taken, replace(taken, transport_signature=replayed)):
        with pytest.raises(InvalidMessage, match="not_owned"):
            check_embedded_signatures(harness.prepared("admin-w", each), genesis().hash)
    assert harness.submit("admin-a", joining("in", LABORATORY)) == OK
    assert [harness.submit(each, vote("in")) for each in THREE] == [OK] * 3
    moved = replace(node, addresses=("moved:7000",))
    assert harness.submit("laboratory admin", announcing(moved, ready(harness, "laboratory"))) == OK


def test_rejects_a_new_member_whose_owner_id_belongs_to_a_principal(harness: Harness) -> None:
    earlier = PrincipalEnroll(organization_owner("clinic"), "device", key("x").public, ENCRYPTION)
    assert harness.submit("admin-w", earlier) == OK
    result = harness.submit("admin-a", joining("in", card_of("clinic")))
    assert result.code == "organization.id_taken"


def test_admitted_members_match_a_genesis_with_all_of_them() -> None:
    first, *others = (card_of(name) for name in ("a", "b", "c", "d"))
    harness = Harness()
    founded = Genesis("net", START_MS, Parameters(rules_version=3), (first.member,), "a")
    harness.state = DictState(dict(genesis_writes(founded)))
    for count, card in enumerate(others, 1):
        voters = [f"{name} admin" for name in "abc"[:count]]
        assert decide(harness, joining(card.id, card), voters) == OK
    for card in others:
        voters = [f"{name} admin" for name in "abcd" if name != card.id]
        assert decide(
            harness, admission(f"validator {card.id}", card.id), voters, [ready(harness, card.id)]
        ).ok
    everybody = replace(founded, members=tuple(each.member for each in (first, *others)))
    history = (RESERVED_ID, PROPOSAL, VOTE, ADMISSION, DECISION, RECENT_ACTIONS, VALIDATOR_CHANGES)
    entries = {
        name: value
        for name, value in harness.state.entries.items()
        if not name.startswith(tuple(each.prefix for each in history))
    }
    assert entries == genesis_writes(everybody)
    assert entries[VALIDATOR_SET.key()] != genesis_writes(founded)[VALIDATOR_SET.key()]


THEIRS = members()[0].node
assert THEIRS is not None
assert LABORATORY.node is not None
ADMINISTRATOR = LABORATORY.principals[0]
REFUSED = {
    "a member's id": (resigned(id="regulator"), "organization.exists", "id"),
    "a principal's id": (
        resigned(principals=(replace(ADMINISTRATOR, id=person("nurse-a")),)),
        "principal.exists",
        "principals[0].id",
    ),
    "a member's owner id": (
        resigned(principals=(replace(ADMINISTRATOR, id=organization_owner("regulator")),)),
        "principal.id_reserved",
        "principals[0].id",
    ),
    "its own owner id": (
        resigned(principals=(replace(ADMINISTRATOR, id=organization_owner("laboratory")),)),
        "principal.id_reserved",
        "principals[0].id",
    ),
    "a member's consensus key": (
        resigned(node=replace(LABORATORY.node, consensus_key=THEIRS.consensus_key)),
        "node.key_taken",
        "node.consensus_key",
    ),
    "a member's certificate": (
        resigned(node=replace(LABORATORY.node, transport_certificate=THEIRS.transport_certificate)),
        "node.certificate_taken",
        "node.transport_certificate",
    ),
    "no administrator": (
        resigned(principals=LABORATORY.principals[1:]),
        "genesis.no_administrator",
        "principals",
    ),
    "a patient": (
        resigned(principals=(ADMINISTRATOR, principal("x", "patient"))),
        "card.not_staff",
        "principals[1].kind",
    ),
    "nine principals": (
        replace(LABORATORY, principals=tuple(principal(str(n), "administrator") for n in range(9))),
        "card.too_many_principals",
        "principals",
    ),
    "a signature left out": (
        replace(LABORATORY, signatures=LABORATORY.signatures[:-1]),
        "card.not_signed",
        "signatures",
    ),
}


@pytest.mark.parametrize("what", REFUSED)
def test_rejects_a_card_with_taken_ids_or_keys(harness: Harness, what: str) -> None:
    card, code, field = REFUSED[what]
    assert opened(harness, card) == Result(code, f"{CARD}.{field}")


@pytest.mark.parametrize("index", range(len(LABORATORY.signatures)))
def test_every_signing_key_must_sign_the_card(harness: Harness, index: int) -> None:
    signatures = list(LABORATORY.signatures)
    signatures[index] = card_of("other").signatures[index]
    card = replace(LABORATORY, signatures=tuple(signatures))
    assert opened(harness, card) == Result("card.altered", f"{CARD}.signatures[{index}]")


def invalid_cards() -> Iterator[tuple[str, str, Card]]:
    """Yields (field, path, card) for every edge-case value in every field."""
    for location in locations_of(LABORATORY):
        pointer = "".join(f"[{at}]" if isinstance(at, int) else f".{at}" for at in location.steps)
        for value in edge_values(location):
            if value != location.value:
                yield location.field, pointer, replaced(LABORATORY, location.steps, value)


def test_rejects_a_card_modified_after_signing(harness: Harness) -> None:
    outcomes = [(field, opened(harness, card)) for field, _, card in invalid_cards()]
    assert [field for field, result in outcomes if result.ok] == []
    assert {field for field, _ in outcomes} >= fields_of(Card)


@pytest.mark.slow
def test_edge_case_cards_are_usable_or_rejected_with_the_field() -> None:
    """`edge_cases.txt` lists the values that are usable."""
    refused = set()
    for field, pointer, card in invalid_cards():
        harness = Harness()
        if not field.startswith("signatures"):
            try:
                card = sign_card(card.member, keys_of("laboratory"))  # noqa: PLW2901
            except KeyError:
                pointer = (pointer, ".signatures")  # noqa: PLW2901 - nobody has the odd key
        result = opened(harness, card)
        if result.ok:
            assert decide(harness, joining("in", card), THREE) == OK
            assert queries.organization(harness.state, card.id) is not None
            continue
        refused.add(field)
        if len(card.principals) > 1_000:
            assert result == Result("transaction.too_large", "transaction")
            continue
        below = result.field.removeprefix(CARD)
        holder = isinstance(pointer, str) and pointer.startswith(below) and below
        assert below.startswith(pointer) or holder, (pointer, result)
    assert fields_of(Card) - refused == {"node"}, "the node is optional"


def test_rechecks_conditions_at_each_vote(harness: Harness) -> None:
    assert decide(harness, joining("in", LABORATORY), THREE[:2]) == OK
    twin = resigned(id="twin")
    assert decide(harness, joining("twin", twin), THREE) == OK
    assert harness.submit("admin-w", vote("in", "for")).code == "principal.exists"


def test_consortium_has_a_maximum_size(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(organizations, "MEMBERS_MAX", len(members()) + 1)
    assert decide(harness, joining("in", LABORATORY), THREE) == OK
    assert opened(harness, card_of("sixth")).code == "organization.too_many"


def test_card_fingerprint_matches_the_genesis_member() -> None:
    assert type(LABORATORY.member) is Member
    assert card_fingerprint(LABORATORY) == card_fingerprint(LABORATORY.member)
    assert card_fingerprint(LABORATORY) != card_fingerprint(resigned(name="Other"))


def test_with_two_members_both_vote_on_validators() -> None:
    harness, first, second = Harness(), card_of("a"), card_of("b")
    founded = Genesis("net", START_MS, Parameters(rules_version=3), (first.member,), "a")
    harness.state, both = DictState(dict(genesis_writes(founded))), ("a admin", "b admin")
    assert decide(harness, joining("in", second), both[:1]) == OK
    assert decide(harness, admission("validator", "b"), both, [ready(harness, "b")]) == OK
    assert queries.validators(harness.state).members == ("a", "b")
    assert decide(harness, removal("out", "a", forced=True), both[1:]) == OK
    assert queries.validators(harness.state).members == ("a", "b"), "neither decides alone"
    assert harness.submit("a admin", vote("out")) == OK
    assert queries.validators(harness.state).members == ("b",)
