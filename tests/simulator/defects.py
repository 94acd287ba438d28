"""Helpers for simulations in which a transaction hits a planted defect."""

from collections.abc import Iterable
from typing import Final

from node.peer_messages import dispatch_frame
from p2p.mesh import Channel
from p2p.wire import TransactionBatch, TransactionItem, encode
from simulator.checks.invariants import INVARIANTS, NoDefects
from simulator.simulation import Simulation

DEFECTS_ALLOWED: Final = tuple(each for each in INVARIANTS if each is not NoDefects)
"""The invariants that must hold although a rule raises."""


def gossip(simulation: Simulation, *raws: bytes, to: Iterable[str] = "abcd") -> None:
    """Delivers transactions to the nodes `to` as gossip, which admission does not execute."""
    frame = encode(TransactionBatch(tuple(TransactionItem(raw, ()) for raw in raws)))
    for name in to:
        process = simulation.machines[name].process
        assert process is not None
        process.context.run(
            dispatch_frame, process.node, "c" if name == "d" else "d", Channel.BULK, *frame
        )
