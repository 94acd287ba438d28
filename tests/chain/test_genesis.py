"""Genesis files: the JSON and binary forms agree, and invalid ones are rejected."""

import json

import msgspec
import pytest

from chain.document import from_document, schema, to_document
from chain.errors import InvalidMessage
from chain.genesis import GENESIS, Genesis, Member, check_genesis
from tests.chain.harness import Harness
from tests.support.encryption import hybrid_key


def test_json_and_binary_forms_have_the_same_hash(harness: Harness) -> None:
    document = json.loads(json.dumps(to_document(harness.genesis)))
    again = from_document(Genesis, document)
    assert again == harness.genesis
    assert again.hash == harness.genesis.hash
    assert GENESIS.decode(GENESIS.encode(again)) == again
    check_genesis(again)


@pytest.mark.parametrize(
    ("path", "value", "code", "field"),
    [
        (("members", 0, "role"), "spa", "document.wrong_value", "members[0].role"),
        (("members", 0, "colour"), 1, "document.unknown_field", "members[0].*"),
        (("members", 0, "id"), "A", "document.wrong_value", "members[0].id"),
        (("members", 1, "node", "consensus_key"), "zz", "document.wrong_value",
         "members[1].node.consensus_key"),
        (("members",), {}, "document.wrong_type", "members"),
        (("time_ms",), "1", "document.wrong_value", "time_ms"),
    ],
)  # fmt: skip
def test_invalid_json_is_rejected_with_the_field_name(
    harness: Harness, path: tuple[str | int, ...], value: object, code: str, field: str
) -> None:
    document = json.loads(json.dumps(to_document(harness.genesis)))
    place = document
    for step in path[:-1]:
        place = place[step]
    place[path[-1]] = value
    with pytest.raises(InvalidMessage) as caught:
        from_document(Genesis, document)
    assert (caught.value.code, caught.value.field) == (code, field)


def test_json_errors_never_echo_the_input(harness: Harness) -> None:
    honest = json.dumps(to_document(harness.genesis))
    for old, new in (
        ('"hospital"', '"MARISOL"'),
        ('"role"', '"MARISOL"'),
        ('"chain_id": "net"', '"chain_id": "MARISOL VASQUEZ"'),
    ):
        with pytest.raises(InvalidMessage) as caught:
            from_document(Genesis, json.loads(honest.replace(old, new, 1)))
        assert "MARISOL" not in f"{caught.value} {caught.value.cause} {caught.value.field}"
        assert caught.value.cause


def test_unknown_field_error_gives_its_position_and_the_known_fields(harness: Harness) -> None:
    document = to_document(harness.genesis.members[0]) | {"colour": 1}
    with pytest.raises(InvalidMessage) as caught:
        from_document(Member, document)
    assert caught.value.field == "*"
    assert caught.value.cause.startswith(
        f"field number {len(document)} is unknown; expected one of"
    )
    assert "encryption_key" in caught.value.cause


def replace_member(genesis: Genesis, **changes: object) -> Genesis:
    first = msgspec.structs.replace(genesis.members[0], **changes)
    return msgspec.structs.replace(genesis, members=(first, *genesis.members[1:]))


def test_rejects_invalid_genesis(harness: Harness) -> None:
    genesis = harness.genesis
    replace = msgspec.structs.replace
    node = genesis.members[0].node
    assert node is not None
    bad = {
        "text.unclear": replace_member(genesis, name="Hospital\x1b[2J"),
        "key.invalid_point": replace_member(genesis, encryption_key=hybrid_key(bytes(32))),
        "certificate.malformed": replace_member(
            genesis, node=replace(node, transport_certificate=b"certificate")
        ),
        "address.malformed": replace_member(genesis, node=replace(node, addresses=("3\0\0",))),
        "genesis.repeated_certificate": replace_member(
            genesis, node=replace(genesis.members[1].node, consensus_key=node.consensus_key)
        ),
        "genesis.proposer": replace(genesis, first_proposer="nobody"),
        "genesis.members": replace(genesis, members=genesis.members[::-1]),
        "genesis.repeated_principal": replace_member(
            genesis, principals=genesis.members[1].principals
        ),
        "genesis.no_administrator": replace_member(
            genesis,
            principals=(replace(genesis.members[0].principals[0], kind="clinician"),),
        ),
        "parameters.out_of_range": replace(
            genesis, parameters=replace(genesis.parameters, timeout_ms_max=10)
        ),
    }
    for code, candidate in bad.items():
        with pytest.raises(InvalidMessage) as caught:
            check_genesis(candidate)
        assert caught.value.code == code


def test_schema_describes_the_json_form(harness: Harness) -> None:
    described = schema(Genesis)
    assert set(described["properties"]) == set(to_document(harness.genesis))
    assert described["additionalProperties"] is False
