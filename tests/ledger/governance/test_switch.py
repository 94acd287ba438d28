"""The block after a state of version 1 runs under version 2, and records that."""

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.genesis import Parameters
from ledger import queries
from ledger.governance import lost_quorum
from ledger.schema.consortium import ACTIVATION, ActivationEntry
from ledger.schema.identity import PARAMETERS
from ledger.state import Overlay, decoded
from ledger.switch import stored_parameters
from node.operator.founding import NEW_NETWORK
from tests.ledger.governance_harness import activation, change, vote
from tests.ledger.harness import Harness

OLD = replace(NEW_NETWORK, rules_version=1)
NEW = replace(OLD, rules_version=2)


def rewind(harness: Harness) -> None:
    """Gives the state the parameters that the old release leaves."""
    harness.parameters = NEW
    harness.state.entries[PARAMETERS.key()] = PARAMETERS.encode(OLD)


def stored(harness: Harness) -> Parameters:
    return stored_parameters(decoded(harness.state))


@pytest.fixture
def harness() -> Harness:
    made = Harness()
    rewind(made)
    return made


def test_only_the_first_block_records_the_switch(harness: Harness) -> None:
    assert queries.parameters(harness.state) == NEW
    assert harness.commit().writes == {PARAMETERS.key(): PARAMETERS.encode(NEW)}
    assert harness.commit().writes == {}


def test_the_first_block_can_change_a_parameter(harness: Harness) -> None:
    assert harness.submit("admin-a", change("terms", term_blocks=5)) == OK
    for administrator in ("admin-a", "admin-b"):
        assert harness.submit(administrator, vote("terms")) == OK
    rewind(harness)
    assert harness.submit("admin-w", vote("terms")) == OK
    assert stored(harness) == replace(NEW, term_blocks=5)


def test_a_recovery_records_the_switch(harness: Harness) -> None:
    validators = queries.validators(harness.state)
    state = Overlay(decoded(harness.state))
    lost_quorum.recover(state, harness.next_block, validators, validators.members[:2])
    assert state.encoded()[PARAMETERS.key()] == PARAMETERS.encode(NEW)


def test_the_switch_needs_no_activation(harness: Harness) -> None:
    scheduled = ActivationEntry(2, "0.2.0", harness.timestamp_ms + 3_600_000, None)
    harness.state.entries[ACTIVATION.key()] = ACTIVATION.encode(scheduled)
    assert harness.submit("admin-a", activation("two", 2)).code == "proposal.no_change"
    assert stored(harness) == NEW
    harness.pass_time(3_600_000)
    harness.commit()
    assert stored(harness) == NEW
