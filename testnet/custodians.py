"""Chooses the key custodians of a test network's hospitals (ADR 0067)."""

from typing import Final

from client.builder import TransactionBuilder
from ledger.schema.custodians import CustodiansName
from testnet.state import Testnet

_CUSTODIANS: Final = ("wholesaler", "manufacturer")


def name_custodians(network: Testnet, builder: TransactionBuilder) -> None:
    """Names custodians for all of a hospital's unrestricted records, in its administrator's
    transaction `builder`. Adds nothing if the network is too small for both to have a node."""
    if set(_CUSTODIANS) <= {node.org for node in network.nodes}:
        builder.add(CustodiansName(_CUSTODIANS, "unrestricted"))
