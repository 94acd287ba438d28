"""A member's replicas follow the chain, take transactions and report to each other."""

from p2p.wire import ReplicaReport
from simulator.simulation import Simulation


def test_a_replica_takes_transactions_while_its_members_node_is_down() -> None:
    with Simulation() as simulation:
        replica = simulation.replica("a")
        simulation.start()
        simulation.advance(2.0)
        simulation.crash("a")
        submission = simulation.submit(replica, attachment_bytes=20_000)
        simulation.until(lambda: submission.state == "acknowledged")
        assert simulation.machines[replica].process.backend.reasons() == ()


def test_a_report_reaches_only_the_replicas_of_its_member() -> None:
    with Simulation() as simulation:
        for member in "ab":
            simulation.replica(member)
        simulation.start()
        simulation.advance(2.0)
        heard = []
        for name, machine in simulation.machines.items():
            machine.process.backend.on_report(
                lambda number, _, name=name: heard.append((name, number))
            )
        report = ReplicaReport(bytes(16), True, {"grants": 1}, (), 1, "0.1.0", None, {}, 0)
        simulation.machines["a/1"].process.backend.send_report(report)
        simulation.advance(1.0)
        assert sorted(heard) == [("a", 1)]
