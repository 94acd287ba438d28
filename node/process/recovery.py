"""Notices that a node may have lost blocks, and holds back its answers until it has them again.

The file `DIR/recovering` keeps that knowledge across restarts, because the signs of a loss vanish
while the node catches up. A process that a quorum has confirmed once cannot go back anymore.
"""

import asyncio
import logging
from typing import Final

from node.backend import Backend
from node.member import MemberNode
from node.operator.directory import Directory

_LOG: Final = logging.getLogger("medlock.daemon")
POLL_S: Final = 0.05


class Recovery:
    """Sets and clears `Health.is_recovering`. Create it before the node serves or syncs."""

    def __init__(self, node: MemberNode, directory: Directory) -> None:
        self._node = node
        self._directory = directory
        if directory.recovering_path.exists() or self._is_older_than_other_parts():
            self._begin()

    async def run(self, backend: Backend) -> None:
        """Returns once the node and its gateway have every block that they may have had."""
        health = self._node.health
        while not await backend.confirm_current() and not self._has_last_copy():
            if not health.is_recovering and self._has_late_sign():
                self._begin()
            await asyncio.sleep(POLL_S)
        if not health.is_recovering:
            return
        height = self._node.engine.tip.header.height
        health.is_recovering = False
        _LOG.info("a quorum has confirmed that this node is up to date at block %d", height)
        # Searches wait for the gateway's indexes. After a restart, they could not know to.
        while not self._has_gateway_reached(height):  # noqa: ASYNC110 - it has no event for this
            await asyncio.sleep(POLL_S)
        self._directory.recovering_path.unlink(missing_ok=True)

    def _begin(self) -> None:
        self._directory.mark_recovering()
        self._node.health.is_recovering = True

    def _has_last_copy(self) -> bool:
        """Returns whether no later block is to be expected, although no quorum can vouch for that.

        Validators that have lost their vote records confirm nothing. Their heights are enough if
        every validator reports one, or if this node's operator has just accepted the loss.
        """
        if self._node.health.is_behind():
            return False
        replica = self._node.engine.replica
        if replica.validators_in_sync == len(replica.tip.validators.members):
            return True
        return replica.tip.header.timestamp_ms <= replica.unrecorded_ms

    def _is_older_than_other_parts(self) -> bool:
        """A chain without blocks counts too, because a deleted one looks the same."""
        node = self._node
        height = node.engine.tip.header.height
        if height == 0 or node.parts.attachments.position.height > height:
            return True
        replica = node.engine.replica
        return replica.is_below_record and replica.sealed is None

    def _has_late_sign(self) -> bool:
        """Returns whether a peer or the gateway's database has shown that this node knew more."""
        if self._node.engine.vote_record == "contradicted":
            return True
        gateway = self._node.health.gateway
        problem = None if gateway is None else gateway.database.problem
        return problem is not None and problem.code == "database.ahead"

    def _has_gateway_reached(self, height: int) -> bool:
        gateway = self._node.health.gateway
        return gateway is None or min(gateway.heights().values(), default=-1) >= height
