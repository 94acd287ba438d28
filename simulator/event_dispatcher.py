"""Forwards the events of simulated machines to the trace and to listeners, such as checkers."""

from collections.abc import Callable, Sequence

from consensus.messages import Message
from consensus.votes import VoteRecord
from simulator.checks.observers import Observer
from simulator.cluster import Cluster
from simulator.runtime.machine import Committed, Machine, MachineListener
from simulator.runtime.trace import Event


class EventDispatcher(MachineListener):
    """Passes what the simulated machines do, such as signing a vote or committing a block, to the
    trace, the invariant checkers and other listeners. Calls `cut(machine)` when a scheduled crash
    cuts a machine's power."""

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
        """The views that appeared in a certificate or an honest ViewChange."""

    def persisted(self, machine: Machine, record: VoteRecord, *, durable: bool) -> None:
        self._trace.add(
            Event(self._loop.now_us, "persist", machine.name, "", "", record.height, record.view)
        )
        for observer in self._observers:
            observer.persisted(machine, record, durable=durable)

    def signed(self, machine: Machine, message: Message) -> None:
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
        header, certificate = committed.block.header, committed.certificate
        if not certificate.is_recovery:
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
        for observer in self._observers:
            observer.contradicted(machine)

    def cut(self, machine: Machine) -> None:
        self._cut(machine)
