"""Basic state queries, their pagination, and the genesis state."""

import msgspec
import pytest

from chain.errors import InvalidMessage
from chain.genesis import GenesisPrincipal, Parameters
from ledger import queries
from ledger.genesis import genesis_writes
from ledger.ids import new_record_id, organization_owner, owner_of
from ledger.schema.record import RECORD, RECORD_VERSION, RecordAmend
from ledger.state import DECODED_ENTRIES_MAX, DecodedState
from tests.ledger.harness import (
    ENCRYPTION,
    GENERAL,
    START_MS,
    DictState,
    Harness,
    digest,
    genesis,
    key,
    opening,
    person,
    put,
    record_of,
)

X_RAY = record_of("anna", "x-ray")


def test_first_state_contains_the_genesis(harness: Harness) -> None:
    start = genesis()
    assert queries.parameters(harness.state) == start.parameters
    assert queries.validators(harness.state) == start.validators
    assert [entry.id for entry in queries.members(harness.state)] == [
        "hospital-a",
        "hospital-b",
        "regulator",
        "wholesaler",
    ]
    for member in start.members:
        entry = queries.organization(harness.state, member.id)
        assert entry is not None
        assert (entry.name, entry.role, entry.node) == (member.name, member.role, member.node)
        assert entry.encryption_key == member.encryption_key
        owner = organization_owner(member.id)
        assert queries.organization_of_owner(harness.state, owner) == member.id
        for principal in member.principals:
            found = queries.principal(harness.state, principal.id)
            assert found is not None
            assert (found.organization, found.kind) == (member.id, principal.kind)
            assert queries.sender_keys(harness.state, principal.id, START_MS) == (
                principal.signing_key,
            )


def test_missing_entries_are_none(harness: Harness) -> None:
    nobody = person("nobody")
    assert queries.organization(harness.state, "nobody") is None
    assert queries.organization_of_owner(harness.state, nobody) is None
    assert queries.principal(harness.state, nobody) is None
    assert queries.sender_keys(harness.state, nobody, START_MS) == ()
    assert queries.category(harness.state, nobody, GENERAL, nobody) is None
    assert queries.categories_of(harness.state, nobody, limit=9) == ()
    assert queries.record(harness.state, X_RAY) is None
    assert queries.record_version(harness.state, X_RAY, 1) is None
    assert queries.record_versions(harness.state, X_RAY, limit=9) == ()
    assert RECORD.page(harness.state, nobody, limit=9) == ()


def test_rejects_an_unsupported_rules_version(harness: Harness) -> None:
    with pytest.raises(InvalidMessage) as caught:
        genesis_writes(genesis(Parameters(rules_version=4)))
    assert caught.value.code == "rules.unknown_version"


def test_genesis_principal_cannot_use_an_owner_id() -> None:
    start = genesis()
    thief = GenesisPrincipal(
        organization_owner("hospital-b"), "clinician", key("thief").public, ENCRYPTION
    )
    first = msgspec.structs.replace(
        start.members[0], principals=(*start.members[0].principals, thief)
    )
    changed = msgspec.structs.replace(start, members=(first, *start.members[1:]))
    with pytest.raises(InvalidMessage) as caught:
        genesis_writes(changed)
    assert (caught.value.code, caught.value.field) == (
        "genesis.reserved_principal",
        "members[1].id",
    )


def test_records_are_paginated_per_owner(harness: Harness) -> None:
    for patient in ("anna", "ben"):
        harness.register(patient)
        for number in range(5):
            harness.submit("gateway-a", put(record_of(patient, str(number))))
    expected = sorted(record_of("anna", str(number)) for number in range(5))
    found: list[bytes] = []
    while page := RECORD.page(
        harness.state, person("anna"), limit=2, after=found[-1] if found else b""
    ):
        assert len(page) <= 2
        found += [record for record, _ in page]
    assert found == expected


def test_versions_are_paginated_in_numeric_order(harness: Harness) -> None:
    harness.register("anna")
    amendments = [
        RecordAmend(X_RAY, version, GENERAL, 0, digest(str(version)), digest("k"))
        for version in range(2, 301)
    ]
    assert harness.submit("gateway-a", put(X_RAY), *amendments).ok
    found: list[int] = []
    while page := queries.record_versions(
        harness.state, X_RAY, limit=70, after=found[-1] if found else 0
    ):
        assert len(page) <= 70
        found += [entry.version for entry in page]
    assert found == list(range(1, 301))
    for version in (1, 256, 300):
        entry = queries.record_version(harness.state, X_RAY, version)
        assert entry is not None
        assert entry.version == version
    assert queries.record_version(harness.state, X_RAY, 0) is None
    assert queries.record_version(harness.state, X_RAY, 301) is None


def test_categories_are_paginated_per_owner(harness: Harness) -> None:
    harness.register("anna")
    harness.submit("gateway-b", opening(person("anna")))
    harness.submit("gateway-b", opening(person("anna"), b"imaging".ljust(16, b".")))
    pages = []
    after = None
    while page := queries.categories_of(harness.state, person("anna"), limit=1, after=after):
        pages += page
        after = page[-1][:2]
    assert {(category, author) for category, author, _ in pages} == {
        (GENERAL, organization_owner("hospital-a")),
        (GENERAL, organization_owner("hospital-b")),
        (b"imaging".ljust(16, b"."), organization_owner("hospital-b")),
    }
    assert len(pages) == 3


def test_a_record_id_begins_with_its_owner() -> None:
    record = new_record_id(person("anna"), bytes(16), person("anna"))
    assert owner_of(record) == person("anna")
    assert RECORD.key(record) == b"record/" + record
    assert RECORD_VERSION.key(record, 258) == b"record-version/" + record + b"\x00\x00\x01\x02"
    with pytest.raises(AssertionError):
        new_record_id(person("anna"), bytes(15), person("anna"))
    with pytest.raises(AssertionError):
        new_record_id(bytes(15), bytes(16), person("anna"))


def test_decoded_state_cache_is_bounded(harness: Harness) -> None:
    class Counting(DictState):
        reads = 0

        def get(self, name: bytes) -> bytes | None:
            self.reads += 1
            return super().get(name)

    state = Counting(harness.state.entries)
    remembered = DecodedState(state)
    for _ in range(3):
        assert queries.principal(remembered, person("doctor-a")) is not None
        assert queries.principal(remembered, person("nobody")) is None
    assert state.reads == 2
    for number in range(DECODED_ENTRIES_MAX):
        queries.principal(remembered, number.to_bytes(16, "big"))
    state.reads = 0
    assert queries.principal(remembered, person("doctor-a")) is not None
    assert state.reads == 1
