"""Decides whether this software may continue a chain of the retired rules (docs/adr/0048).

It may if the operator has named the store's last block, and the old release has voted for no block
above it. Such a block may have been committed elsewhere, and this software could not execute it.
"""

from contextlib import closing

from chain.block import Header
from chain.genesis import Genesis
from consensus.votes import VOTE_RECORD
from ledger.switch import RETIRED_RELEASE, RETIRED_VERSION
from node.blocks.switch_votes import voted_blocks
from node.operator.directory import Directory
from node.operator.errors import RulesRetired, SwitchRefused
from storage.disk import UnchangedDisk
from storage.votes import VoteStore


def check_switch(directory: Directory, tip: Header, switch_after: str | None) -> None:
    """Raises `SwitchRefused` unless the node in `directory` may switch after its last block,
    `tip`. Changes nothing."""
    last = f"block {tip.height}, whose hash is {tip.hash.hex()}"
    if switch_after is None:
        raise SwitchRefused(
            f"switch_after is not set, and this chain of Medlock {RETIRED_RELEASE} ends at {last}",
            fix=(
                "once all members have stopped their nodes at that same block, put "
                f'switch_after = "{tip.hash.hex()}" on the first line of node.toml. Until then, '
                f"run Medlock {RETIRED_RELEASE}. If the others have already switched at a later "
                "block, move data/ away and run medlock chain import"
            ),
        )
    if switch_after != tip.hash.hex():
        raise SwitchRefused(f"switch_after is {switch_after}, but this node's chain ends at {last}")
    if has_old_vote(directory, tip.height):
        raise SwitchRefused(
            f"this node has voted for a block after block {tip.height}, which switch_after names"
        )


def check_fresh_start(genesis: Genesis) -> None:
    """Raises `RulesRetired` if a node without a store could not execute the first blocks."""
    if genesis.parameters.rules_version == RETIRED_VERSION:
        raise RulesRetired(
            f"this node has no blocks, and the chain begins with version {RETIRED_VERSION} of the "
            "rules, which this software cannot execute",
            fix=(
                "run medlock chain import with another member's node or export, or run Medlock "
                f"{RETIRED_RELEASE} if the members have not switched yet"
            ),
        )


def has_old_vote(directory: Directory, height: int) -> bool:
    """Returns whether the old release in `directory` has voted for a block above `height`."""
    with closing(VoteStore(directory.votes_path, UnchangedDisk())) as votes:
        stored = votes.load()
        new_votes = votes.switch_votes()
    # A node that has lost its record abstains at the next height, so it contradicts no vote.
    if stored.record is None:
        return False
    record = VOTE_RECORD.decode(stored.record)
    if record.height > height + 1:
        return True
    return not voted_blocks(record, height + 1) <= new_votes
