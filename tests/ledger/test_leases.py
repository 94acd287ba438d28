"""Invariant 19 of docs/ledger.md: leased keys end, and nobody makes a lasting key of one."""

import pytest

from chain.block import OK
from chain.errors import InvalidMessage
from ledger import queries
from ledger.identity.leases import LEASE_MS_MAX
from ledger.schema.identity import (
    SIGNING_KEYS_MAX,
    KeyLease,
    KeyRotate,
    LeaseDelegate,
    LeasedKind,
    PrincipalEnrol,
)
from tests.ledger.harness import BLOCK_MS, ENCRYPTION, World, key, person

FOR_EVER = 2**47
DELEGATION = LeaseDelegate(person("gateway-a"), ("administrator", "clinician"))


def lease(
    name: str, kind: LeasedKind = "clinician", browser: str = "", until_ms: int = FOR_EVER
) -> KeyLease:
    return KeyLease(person(name), kind, key(name + browser).public, until_ms)


@pytest.fixture(autouse=True)
def delegated(world: World) -> None:
    assert world.submit("admin-a", DELEGATION) == OK


def test_the_first_lease_enrols_and_ends_after_five_minutes(world: World) -> None:
    assert world.submit("gateway-a", lease("ada")) == OK
    assert person("ada") in queries.staff_of(world.state, "hospital-a", 10)
    world.pass_time(LEASE_MS_MAX - 2 * BLOCK_MS)
    assert world.register("anna", "ada") == OK
    with pytest.raises(InvalidMessage, match="unknown_sender"):
        world.register("bert", "ada")
    assert world.submit("gateway-a", lease("ada")) == OK
    assert world.register("bert", "ada") == OK


def test_each_browser_has_a_key_that_ends_by_itself(world: World) -> None:
    browsers = [str(each) for each in range(SIGNING_KEYS_MAX + 1)]
    for each in browsers:
        assert world.submit("gateway-a", lease("ada", browser=each)) == OK
    assert world.submit("gateway-a", lease("ada", browser="1", until_ms=0)) == OK
    valid = queries.sender_keys(world.state, person("ada"), world.timestamp_ms)
    assert valid == tuple(key("ada" + each).public for each in browsers[2:])


def test_only_what_an_administrator_has_delegated_is_leased(world: World) -> None:
    assert world.submit("gateway-a", lease("ada", "auditor")).code == "lease.not_delegated"
    assert world.submit("gateway-b", lease("ada")).code == "lease.not_delegated"
    assert world.submit("gateway-a", DELEGATION).code == "principal.not_administrator"
    for other in ("gateway-b", "doctor-a", "nobody"):
        refused = world.submit("admin-a", LeaseDelegate(person(other), ("clinician",)))
        assert refused.code == "lease.not_own_service"
    assert world.submit("admin-a", LeaseDelegate(person("gateway-a"), ())) == OK
    assert world.submit("gateway-a", lease("ada")).code == "lease.not_delegated"


def test_a_lease_takes_over_nobody(world: World) -> None:
    world.register("anna")
    assert world.submit("admin-b", LeaseDelegate(person("gateway-b"), ("clinician",))) == OK
    assert world.submit("gateway-b", lease("bo")) == OK
    assert world.submit("gateway-a", lease("ada", "administrator")) == OK
    for name in ("doctor-a", "anna", "bo", "ada"):
        assert world.submit("gateway-a", lease(name)).code == "principal.exists"


def test_nobody_gives_a_lasting_key_to_a_leased_principal(world: World) -> None:
    assert world.submit("gateway-a", lease("ada")) == OK
    lasting = KeyRotate(person("ada"), key("kept").public, None, 0)
    for sender in ("ada", "admin-a"):
        assert world.submit(sender, lasting, approvals=[("ada", key("kept"))]).code == "key.leased"


def test_a_leased_administrator_cannot_stay_in_power(world: World) -> None:
    assert world.submit("gateway-a", lease("ada", "administrator")) == OK
    kept = key("kept").public
    for action in (
        PrincipalEnrol(person("ada again"), "administrator", kept, ENCRYPTION),
        KeyRotate(person("admin-a"), kept, None, 0),
        DELEGATION,
    ):
        assert world.submit("ada", action).code == "lease.needs_wallet"
    assert world.submit("ada", KeyRotate(person("sensor-a"), kept, None, 0)) == OK


def test_a_leased_administrator_cannot_take_over_the_service_that_leases(world: World) -> None:
    assert world.submit("gateway-a", lease("ada", "administrator")) == OK
    taken = KeyRotate(person("gateway-a"), key("kept").public, None, 0)
    assert world.submit("ada", taken).code == "lease.needs_wallet"
    assert world.submit("admin-a", taken) == OK
