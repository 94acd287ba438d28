"""Leased keys expire and cannot be made permanent (invariant 19 of docs/internals/ledger.md)."""

import pytest

from chain.block import OK
from chain.errors import InvalidMessage
from ledger import queries
from ledger.identity.leases import LEASE_MS_MAX
from ledger.queries import sender_keys
from ledger.schema.identity import (
    SIGNING_KEYS_MAX,
    KeyLease,
    KeyRotate,
    LeaseDelegate,
    LeasedKind,
    OrganizationRekey,
    PrincipalBlock,
    PrincipalEnroll,
)
from tests.ledger.consent_harness import request
from tests.ledger.harness import BLOCK_MS, ENCRYPTION, Harness, key, person
from tests.support.encryption import hybrid_key

FOR_EVER = 2**47
DELEGATION = LeaseDelegate(person("gateway-a"), ("administrator", "clinician"))


def lease(
    name: str, kind: LeasedKind = "clinician", browser: str = "", until_ms: int = FOR_EVER
) -> KeyLease:
    return KeyLease(person(name), kind, key(name + browser).public, until_ms)


@pytest.fixture(autouse=True)
def delegated(harness: Harness) -> None:
    assert harness.submit("admin-a", DELEGATION) == OK


def test_first_lease_enrolls_and_expires_after_five_minutes(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("gateway-a", lease("ada")) == OK
    assert person("ada") in queries.staff_of(harness.state, "hospital-a", 10)
    harness.pass_time(LEASE_MS_MAX - 2 * BLOCK_MS)
    assert (
        harness.submit("ada", request("first", until_ms=harness.timestamp_ms + 2 * BLOCK_MS)) == OK
    )
    with pytest.raises(InvalidMessage, match="unknown_sender"):
        harness.submit("ada", request("second"))
    assert harness.submit("gateway-a", lease("ada")) == OK
    assert harness.submit("ada", request("second")) == OK


def test_each_browsers_key_expires_independently(harness: Harness) -> None:
    browsers = [str(each) for each in range(SIGNING_KEYS_MAX + 1)]
    for each in browsers:
        assert harness.submit("gateway-a", lease("ada", browser=each)) == OK
    assert harness.submit("gateway-a", lease("ada", browser="1", until_ms=0)) == OK
    valid = queries.sender_keys(harness.state, person("ada"), harness.timestamp_ms)
    assert valid == tuple(key("ada" + each).public for each in browsers[2:])


def test_leases_require_a_delegation(harness: Harness) -> None:
    assert harness.submit("gateway-a", lease("ada", "auditor")).code == "lease.not_delegated"
    assert harness.submit("gateway-b", lease("ada")).code == "lease.not_delegated"
    assert harness.submit("gateway-a", DELEGATION).code == "sender.wrong_kind"
    for other in ("gateway-b", "doctor-a", "nobody"):
        refused = harness.submit("admin-a", LeaseDelegate(person(other), ("clinician",)))
        assert refused.code == "lease.not_own_service"
    assert harness.submit("admin-a", LeaseDelegate(person("gateway-a"), ())) == OK
    assert harness.submit("gateway-a", lease("ada")).code == "lease.not_delegated"


def test_lease_cannot_take_over_an_existing_principal(harness: Harness) -> None:
    harness.register("anna")
    assert harness.submit("admin-b", LeaseDelegate(person("gateway-b"), ("clinician",))) == OK
    assert harness.submit("gateway-b", lease("bo")) == OK
    assert harness.submit("gateway-a", lease("ada", "administrator")) == OK
    for name in ("doctor-a", "anna", "bo", "ada"):
        assert harness.submit("gateway-a", lease(name)).code == "principal.exists"


def test_leased_principal_cannot_get_a_permanent_key(harness: Harness) -> None:
    assert harness.submit("gateway-a", lease("ada")) == OK
    lasting = KeyRotate(person("ada"), key("kept").public, None, 1)
    for sender, code in (("ada", "lease.needs_wallet"), ("admin-a", "key.leased")):
        assert harness.submit(sender, lasting, approvals=[("ada", key("kept"))]).code == code


def test_blocked_principal_gets_no_lease(harness: Harness) -> None:
    assert harness.submit("gateway-a", lease("ada")) == OK
    assert harness.submit("admin-a", PrincipalBlock(person("ada"), blocked=True)) == OK
    assert harness.submit("gateway-a", lease("ada")).code == "principal.blocked"
    assert harness.submit("admin-a", PrincipalBlock(person("ada"), blocked=False)) == OK
    assert sender_keys(harness.state, person("ada"), harness.timestamp_ms) == ()
    assert harness.submit("gateway-a", lease("ada")) == OK


def test_leased_administrator_cannot_extend_their_privileges(harness: Harness) -> None:
    assert harness.submit("gateway-a", lease("ada", "administrator")) == OK
    kept = key("kept").public
    for action in (
        PrincipalEnroll(person("ada again"), "administrator", kept, ENCRYPTION),
        KeyRotate(person("admin-a"), kept, None, 0),
        PrincipalEnroll(person("a service"), "service", kept, ENCRYPTION),
        KeyRotate(person("doctor-a"), kept, None, 0),
        OrganizationRekey(hybrid_key(b"k" * 32), 0),
        DELEGATION,
    ):
        assert harness.submit("ada", action).code == "lease.needs_wallet"


def test_leased_administrator_cannot_take_over_the_leasing_service(harness: Harness) -> None:
    assert harness.submit("gateway-a", lease("ada", "administrator")) == OK
    taken = KeyRotate(person("gateway-a"), key("kept").public, None, 0)
    assert harness.submit("ada", taken).code == "lease.needs_wallet"
    assert harness.submit("admin-a", taken) == OK
