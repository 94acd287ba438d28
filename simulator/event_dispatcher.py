"""Passes the events of machines on to the trace and to all observers."""

from collections.abc import Callable, Sequence

from consensus.messages import Message
from consensus.votes import VoteRecord
from simulator.checks.observers import Observer
from simulator.cluster import Cluster
from simulator.reports.trace import Event
from simulator.runtime.machine import Committed, Machine, MachineListener


class EventDispatcher(MachineListener):
    """One per simulation. `cut` is called when an armed crash occurs."""

    def __init__(
        self,
        cluster: Cluster,
        observers: Sequence[Observer],
        cut: Callable[[Machine], None],
    ) -> None:
        self._loop = cluster.loop
        self._trace = cluster.trace
        self._validators = cluster.validators
        self._parameters = cluster.parameters
        self._observers = observers
        self._cut = cut
        self.views_seen: set[int] = set()
        """The views of all certificates."""

    def persisted(self, machine: Machine, record: VoteRecord, *, durable: bool) -> None:
        """See `MachineListener`."""
        self._trace.add(
            Event(self._loop.now_us, "persist", machine.name, "", "", record.height, record.view)
        )
        for observer in self._observers:
            observer.persisted(machine, record, durable=durable)

    def signed(self, machine: Machine, message: Message) -> None:
        """See `MachineListener`."""
        block_hash = getattr(message, "block_hash", b"")
        self._trace.add(
            Event(
                self._loop.now_us,
                "sign",
                machine.name,
                what=str(type(message).__struct_config__.tag),
                height=message.height,
                view=message.view,
                block=block_hash.hex()[:8],
            )
        )
        for observer in self._observers:
            observer.signed(machine, message)

    def committed(self, machine: Machine, committed: Committed) -> None:
        """See `MachineListener`."""
        header, certificate = committed.block.header, committed.certificate
        self.views_seen.add(certificate.view)
        self._trace.add(
            Event(
                self._loop.now_us,
                "commit",
                machine.name,
                height=header.height,
                view=certificate.view,
                block=header.hash.hex()[:8],
                note=f"{len(committed.transaction_ids)} transactions",
            )
        )
        self._validators.committed(machine, committed)
        self._parameters.committed(machine, committed)
        for observer in self._observers:
            observer.committed(machine, committed)

    def contradicted(self, machine: Machine) -> None:
        """See `MachineListener`."""
        for observer in self._observers:
            observer.contradicted(machine)

    def cut(self, machine: Machine) -> None:
        """See `MachineListener`."""
        self._cut(machine)
