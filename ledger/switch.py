"""Continues a chain of version 1 under version 2 of the rules (docs/adr/0048).

This software cannot execute version 1, so no vote can activate version 2. Instead, version 2 says
that a state of version 1 is followed by a block of version 2. The operators agree on the block
after which that happens, and `node.maintenance.switch` holds each node to it.

The first block of version 2 writes that version to the state, even if it is empty, so neither
release can accept the other's block. Nothing is converted, because no certificate would cover the
new state root. The tables of version 1 stay as bytes that nothing reads, and their prefixes are
never reused.
"""

from typing import Final

from msgspec.structs import replace

from chain.genesis import Parameters
from ledger.schema.identity import PARAMETERS
from ledger.state import EntryReader, Overlay

RETIRED_VERSION: Final = 1
RETIRED_RELEASE: Final = "0.1.0rc1"
"""The last release that executes the retired version."""


def stored_parameters(state: EntryReader) -> Parameters:
    """Returns the parameters as the state has them, which may name the retired version."""
    found = state.read(PARAMETERS.prefix, PARAMETERS)
    assert found is not None, "the parameters are missing from the state"
    return found


def switched(parameters: Parameters) -> Parameters:
    """Returns the parameters of the block that follows a state with these `parameters`."""
    if parameters.rules_version == RETIRED_VERSION:
        return replace(parameters, rules_version=RETIRED_VERSION + 1)
    return parameters


def is_switching(state: EntryReader) -> bool:
    """Returns whether the next block is the first one after the retired version."""
    return stored_parameters(state).rules_version == RETIRED_VERSION


def record_switch(state: Overlay) -> None:
    """Records the new version in the first block after the retired one.

    That block's state root therefore never matches one that the retired rules computed, so neither
    release can accept a block of the other.
    """
    if is_switching(state):
        PARAMETERS.put(state, entry=switched(stored_parameters(state)))
        state.keep()
