"""Pending transactions that were signed with a replaced key harm no one but their sender."""

from msgspec.structs import replace

from chain.keys import SigningKey
from chain.transaction import SIGNED, Transaction, sign_transaction
from ledger.actions import ACTION, Action
from ledger.ids import member_owned
from ledger.schema.identity import KeyRotate
from simulator.consortium import VALID_MS, enroll_action
from simulator.simulation import Simulation
from tests.simulator.defects import gossip

CLINICIAN = member_owned(bytes(range(16)), "a")
OLD, NEW = SigningKey(b"o" * 32), SigningKey(b"n" * 32)


def commit(simulation: Simulation, *actions: Action) -> None:
    raw = simulation.consortium.transaction("a", simulation.signing_ms("a"), *actions)
    submission = simulation.submit("a", raw=raw)
    simulation.advance(0.2)
    assert submission.state == "acknowledged"


def test_backups_drop_a_transaction_whose_key_was_replaced() -> None:
    """The primary never receives the transaction, and cannot admit it after the replacement."""
    with Simulation(4) as simulation:
        simulation.start()
        simulation.advance(0.5)
        commit(simulation, replace(enroll_action(CLINICIAN), signing_key=OLD.public))
        actions = (ACTION.encode(enroll_action(bytes(16))),)
        until_ms = simulation.signing_ms("a") + VALID_MS
        pending = Transaction(CLINICIAN, bytes(16), until_ms, actions, ())
        raw = SIGNED.encode(sign_transaction(pending, OLD, simulation.genesis.hash))
        gossip(simulation, raw, to="bcd")
        simulation.advance(0.1)
        commit(simulation, KeyRotate(CLINICIAN, NEW.public, None, 0))
        simulation.advance(3)
        for machine in simulation.machines.values():
            assert machine.process is not None
            node = machine.process.node
            assert node.parts.mempool.find(raw) is None
            assert (node.engine.replica.primary, node.engine.replica.view) == ("a", 0)
