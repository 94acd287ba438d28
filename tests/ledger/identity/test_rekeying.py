"""Replacing a member's key ends all earlier epochs (invariant 18 of docs/internals/ledger.md)."""

import pytest
from msgspec.structs import replace

from chain.block import OK, Result
from chain.keys import EncryptionKey
from ledger import queries
from ledger.identity.rekeying import INTERVAL_MS_MIN
from ledger.ids import organization_owner, owner_of
from ledger.schema.identity import OrganizationRekey, PrincipalEnroll
from ledger.schema.record import CategoryRotate
from tests.ledger.harness import (
    BLOCK_MS,
    ENCRYPTION,
    GENERAL,
    Harness,
    digest,
    key,
    opening,
    person,
    put,
    record_by,
    record_of,
)
from tests.ledger.supply.harness import SupplyHarness, pack
from tests.support.encryption import hybrid_key

NEW, NEWER = hybrid_key(b"f" * 32), hybrid_key(b"g" * 32)
ENDED = Result("category.epoch_not_current", "actions[0].epoch")


@pytest.mark.guarantee("L10")
@pytest.mark.parametrize(
    ("author", "record"),
    [
        ("gateway-a", record_of("anna", "another author's")),
        ("gateway-b", record_of("anna", "the member's")),
        ("anna", record_of("anna", "a self-report")),
        ("gateway-w", record_by("wholesaler", "about no patient")),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_epochs_of_every_author_end_immediately(
    harness: Harness, author: str, record: bytes
) -> None:
    harness.register("anna")
    for each in ("gateway-b", "anna"):
        assert harness.submit(each, opening(person("anna"))) == OK
    assert harness.submit("gateway-w", opening(organization_owner("wholesaler"))) == OK
    assert harness.submit("admin-b", OrganizationRekey(NEW, 60_000)) == OK
    assert [each.encryption_key for each in queries.members(harness.state)][:2] == [ENCRYPTION, NEW]
    assert harness.submit(author, put(record)) == ENDED
    rotation = CategoryRotate(owner_of(record), GENERAL, 1, digest("next"))
    assert harness.submit(author, rotation, replace(put(record), epoch=1)) == OK


def test_event_epochs_end_too() -> None:
    chain = SupplyHarness()
    assert chain.commission("manufacturer", pack("1")).ok
    assert chain.submit("hospital-admin", OrganizationRekey(NEW, 0)).ok
    assert chain.commission("manufacturer", pack("2")) == Result(
        ENDED.code, "actions[0].content.epoch"
    )


@pytest.mark.guarantee("L10")
def test_epoch_opened_during_the_overlap_ends_with_it(harness: Harness) -> None:
    assert harness.submit("admin-b", OrganizationRekey(NEW, 4 * BLOCK_MS)) == OK
    assert harness.submit("admin-a", OrganizationRekey(NEW, 0)) == OK
    assert harness.register("anna") == OK
    assert harness.submit("gateway-a", put(record_of("anna", "during"))) == OK
    assert harness.submit("gateway-a", put(record_of("anna", "after"))) == ENDED
    assert harness.register("bert") == OK
    assert harness.submit("gateway-a", put(record_of("bert", "after"))) == OK


def test_only_an_administrator_rekeys_and_at_most_hourly(harness: Harness) -> None:
    def code(sender: str, key: EncryptionKey, overlap_ms: int = 0) -> str:
        return harness.submit(sender, OrganizationRekey(key, overlap_ms)).code

    assert code("gateway-b", NEW) == "sender.wrong_kind"
    assert code("admin-b", ENCRYPTION) == "key.in_use"
    assert code("admin-b", NEW, harness.parameters.key_overlap_ms_max + 1) == "key.overlap_too_long"
    assert code("admin-b", NEW) == "ok"
    harness.pass_time(INTERVAL_MS_MIN - 2 * BLOCK_MS)
    assert code("admin-b", NEWER) == "organization.rekey_too_soon"
    assert code("admin-b", NEWER) == "ok"
    assert code("admin-b", hybrid_key(b"3" * 32)) == "organization.rekey_too_soon"
    harness.pass_time(INTERVAL_MS_MIN)
    assert code("admin-b", NEW) == "key.in_use", "an earlier key may have been stolen"


def test_another_administrator_can_replace_the_key_once_within_the_hour(harness: Harness) -> None:
    second = PrincipalEnroll(person("second"), "administrator", key("second").public, ENCRYPTION)
    assert harness.submit("admin-b", second) == OK
    assert harness.submit("admin-b", OrganizationRekey(NEW, 0)) == OK
    assert harness.submit("second", OrganizationRekey(NEWER, 0)) == OK
    third = OrganizationRekey(hybrid_key(b"3" * 32), 0)
    for sender in ("admin-b", "second"):
        assert harness.submit(sender, third).code == "organization.rekey_too_soon"
