"""The parts from which a real or simulated node is assembled."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from chain.genesis import Genesis
from chain.lineage import Checkpoint
from chain.peers import node_name
from client.genesis_file import MemberList
from node.blocks.mempool import Mempool
from node.blocks.objects import ObjectMover
from node.clock import Clock
from node.health.metrics import Metrics
from node.operator.software import installed_software
from node.supply.host import ViewHost
from node.supply.memory_host import MemoryHost
from node.workers import Workers
from p2p.mesh import Mesh
from p2p.versions import SoftwareVersion
from storage.attachments import AttachmentStore
from storage.protocols import Store


@dataclass(frozen=True)
class Parts:
    """The components of a node, real or simulated.

    `api_workers` admit transactions and serve reads for clients and peers. They are separate from
    the consensus `workers`, so that this load cannot delay votes.
    """

    me: str
    genesis: Genesis
    store: Store
    attachments: AttachmentStore
    mesh: Mesh
    mempool: Mempool
    clock: Clock
    workers: Workers
    api_workers: Workers
    metrics: Metrics
    addresses: Mapping[str, str] = field(default_factory=dict)
    """Peer addresses, by member, that override those on the chain."""
    later_members: MemberList | None = None
    """A recent member list, used to find peers until the node has reached the list's checkpoint.
    The node accepts no block that contradicts that checkpoint."""
    software: SoftwareVersion = field(default_factory=installed_software)
    objects: ObjectMover | None = None
    keeps_all: bool = True
    """If False, other members' patient records are fetched only when they are read."""
    save_members: Callable[[MemberList], None] | None = None
    """Durably stores the `later_members` of the next start, or raises `OperatorError`."""
    view_host: ViewHost = field(default_factory=MemoryHost)
    """Where the supply view is kept."""
    replica: int = 0
    """The node's number within its member `me`. Only number 0 can vote."""

    @property
    def name(self) -> str:
        """The name by which peers know this node."""
        return node_name(self.me, self.replica)

    @property
    def checkpoint(self) -> Checkpoint | None:
        return None if self.later_members is None else self.later_members.checkpoint
