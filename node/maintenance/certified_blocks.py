"""Checks the blocks of a chain export by their certificates, without executing them.

A quorum's certificate vouches for each header, and the headers' roots cover the transactions,
results, validator sets and state.
"""

from chain.block import result_root
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.lineage import Checkpoint, check_step, recovered
from chain.merkle import MerkleTree
from chain.transaction import SIGNED
from chain.validators import ValidatorSet
from node.blocks.chain_file import ChainEntry
from storage.blocks import block_changes
from storage.unfinished import UnfinishedStore


class CertifiedBlocks:
    """Adds blocks to `store`, after those that it has. None may contradict `checkpoint`."""

    def __init__(
        self, store: UnfinishedStore, genesis: Genesis, checkpoint: Checkpoint | None
    ) -> None:
        self._store = store
        self._genesis = genesis
        self._checkpoint = checkpoint
        self._recovered = recovered(checkpoint)
        self.tip = store.tip()
        """The header of the last block that has been verified and stored."""
        stored = store.validators_at(self.tip.height + 1)
        self._validators = ValidatorSet.decode(stored) if stored else genesis.validators

    def add(self, entry: ChainEntry) -> None:
        """Verifies and stores the next block. Raises `InvalidMessage`."""
        block, results, following = entry.block, entry.results, entry.next_validators
        header, validators = block.header, self._validators
        if (header.height, header.parent_hash) != (self.tip.height + 1, self.tip.hash):
            raise InvalidMessage("block.other_parent", "header")
        check_step(header, entry.certificate, validators, self._genesis, self._recovered, "")
        if self._checkpoint is not None:
            self._checkpoint.check_header(header)
        if header.history_root != self._store.history_root(self.tip):
            raise InvalidMessage("block.other_root", "header.history_root")
        if following is not None:
            validators = ValidatorSet.decode(following)
        changes = header.next_validators_hash != header.validators_hash
        if validators.hash != header.next_validators_hash or changes != (following is not None):
            raise InvalidMessage("chain.other_validators", "next_validators")
        ids = [SIGNED.decode(raw).id for raw in block.transactions]
        if MerkleTree(block.transactions).root != header.transaction_root:
            raise InvalidMessage("chain.other_transactions", "transactions")
        if len(results) != len(ids) or result_root(results) != header.result_root:
            raise InvalidMessage("chain.other_results", "results")
        before = self._store.transactions_count()
        writes = block_changes(block, entry.certificate, results, following, ids, before)
        self._store.add_block(header, writes)
        self.tip, self._validators = header, validators
