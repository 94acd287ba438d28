"""The parameters and rules version that apply to the next height."""

import logging
from typing import Final

from msgspec.structs import asdict

from chain.block import Header
from consensus.timing import Timing
from ledger.execute import check_validity
from ledger.prepare import Prepared, prepare_again
from ledger.queries import highest_parameters_in, latest_activation, parameters_in
from ledger.state import decoded
from ledger.switch import is_switching
from node.clock import next_block_ms
from node.operator.software import check_software
from p2p.versions import SoftwareVersion
from storage.protocols import Store

_LOG: Final = logging.getLogger("medlock.node")


class ActiveParameters:
    """The consortium's parameters as of the latest block. Each change creates a new instance."""

    def __init__(self, store: Store, software: SoftwareVersion) -> None:
        """Raises `OperatorError` if `software` is too old for the next block's rules version."""
        self._store = store
        self.height = self._tip().height + 1
        state = decoded(store.state)
        self.software = software
        self.parameters = parameters_in(state)
        self.is_switching = is_switching(state)
        self.highest = highest_parameters_in(state)
        self.activation = latest_activation(state)
        check_software(software, self.parameters.rules_version, self.activation)

    @property
    def timing(self) -> Timing:
        """The consensus timeouts that these parameters specify."""
        return Timing(
            base_s=self.parameters.timeout_base_ms / 1_000,
            cap_s=self.parameters.timeout_ms_max / 1_000,
            idle_s=self.parameters.idle_timeout_ms / 1_000,
        )

    @property
    def window_ms(self) -> int:
        """For how many milliseconds the ID of a committed transaction must be remembered, so that
        the transaction is not executed twice."""
        # Use the highest value ever set, not the current one: after a decrease, a transaction with
        # a longer validity becomes admissible again shortly before it expires.
        return 2 * self.highest.validity_ms_max

    def revalidate(self, prepared: Prepared, wall_ms: int) -> Prepared:
        """Rechecks the admitted transaction `prepared` under these parameters at the clock time
        `wall_ms`, and returns it. Raises `InvalidMessage` if the next block cannot include it."""
        at_ms = next_block_ms(wall_ms, self._tip())
        # Only block time expires a transaction, because this node's clock may be ahead.
        if prepared.transaction.valid_until_ms > at_ms:
            check_validity(prepared, self.parameters, at_ms)
        return prepare_again(prepared, self.parameters)

    def log_changes(self, before: ActiveParameters) -> None:
        """Logs the parameters that differ from `before`."""
        old = asdict(before.parameters)
        changes = [f"{k}={v}" for k, v in asdict(self.parameters).items() if v != old[k]]
        if changes:
            _LOG.info("parameters changed from height %d: %s", self.height, ", ".join(changes))

    def _tip(self) -> Header:
        tip = self._store.tip()
        assert tip is not None, "the store has no genesis block"
        return tip.header
