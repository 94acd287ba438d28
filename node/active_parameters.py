"""The parameters and rules that the state sets for the next height, as a node applies them."""

import logging
from typing import Final

from msgspec.structs import asdict

from chain.block import Header
from consensus.timing import Timing
from ledger.execute import check_validity
from ledger.prepare import Prepared, prepare_again
from ledger.queries import highest_parameters_in, latest_activation, parameters_in
from ledger.state import decoded
from node.clock import next_block_ms
from node.software import check_software
from p2p.versions import SoftwareVersion
from storage.protocols import Store

_LOG: Final = logging.getLogger("medlock.node")


class ActiveParameters:
    """Read from the tip, and again after each block that changes any of it."""

    def __init__(self, store: Store, software: SoftwareVersion) -> None:
        """Raises `OperatorError` if `software` does not have the rules of the next height."""
        self._store = store
        self.height = self._tip().height + 1
        state = decoded(store.state)
        self.software = software
        self.parameters = parameters_in(state)
        self.highest = highest_parameters_in(state)
        self.activation = latest_activation(state)
        check_software(software, self.parameters.rules_version, self.activation)

    @property
    def timing(self) -> Timing:
        """The replica's time-outs."""
        return Timing(
            base_s=self.parameters.timeout_base_ms / 1_000,
            cap_s=self.parameters.timeout_ms_max / 1_000,
            idle_s=self.parameters.idle_timeout_ms / 1_000,
        )

    @property
    def window_ms(self) -> int:
        """How long the ids of committed transactions have to be remembered, so that they are not
        committed again."""
        # Not by the present value: after it is lowered, a transaction that was valid for longer
        # becomes admissible again shortly before it expires.
        return 2 * self.highest.validity_ms_max

    def revalidate(self, prepared: Prepared, wall_ms: int) -> Prepared:
        """A transaction that was admitted earlier, as it is under these parameters. Raises
        `InvalidMessage` if the next block cannot carry it."""
        at_ms = next_block_ms(wall_ms, self._tip())
        # Only the time of a block ends a transaction: this node's clock may be ahead.
        if prepared.transaction.valid_until_ms > at_ms:
            check_validity(prepared, self.parameters, at_ms)
        return prepare_again(prepared, self.parameters)

    def log_changes(self, before: "ActiveParameters") -> None:
        """Says which parameters differ from those `before`."""
        old = asdict(before.parameters)
        changes = [f"{k}={v}" for k, v in asdict(self.parameters).items() if v != old[k]]
        if changes:
            _LOG.info("from height %d on: %s", self.height, ", ".join(changes))

    def _tip(self) -> Header:
        tip = self._store.tip()
        assert tip is not None, "a node runs on a store with a genesis block"
        return tip.header
