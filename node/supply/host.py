"""What a node needs from the place where its supply view is kept, and how that place can fail."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager
from typing import Final, Literal, Protocol

from node.health.warnings import NodeWarning
from supply.view.answers.findings import Finding
from supply.view.facts import BlockFacts, Fact
from supply.view.snapshot import Progress, Snapshot

FaultKind = Literal["unusable", "disk", "stopped", "defect"]
_TEXTS: Final[dict[FaultKind, tuple[str, str]]] = {
    "unusable": (
        "the supply view {}, so the node rebuilds it, and answers no question about goods",
        "wait about a minute for each million packs, and use another node until then",
    ),
    "disk": (
        "the supply view cannot use its disk ({})",
        (
            "free up space for the folder supply in the node's directory, or check its owner and "
            "disk; the view then continues by itself"
        ),
    ),
    "stopped": (
        "the supply view's process {}",
        "the node starts it again; if this repeats, check the machine's free memory",
    ),
    "defect": (
        "the supply view hit a defect in Medlock ({})",
        "please report it with this text, and ask another node about goods",
    ),
}


class ViewError(Exception):
    """A fault of the supply view. It never stops the node."""

    def __init__(self, kind: FaultKind, detail: str) -> None:
        self.kind = kind
        cause, self.fix = _TEXTS[kind]
        self.cause = cause.format(detail)
        super().__init__(self.cause)

    def warning(self) -> NodeWarning:
        if self.kind == "unusable":
            return NodeWarning("supply.view_rebuilding", self.cause, self.fix)
        return NodeWarning("supply.view_failing", self.cause, self.fix)


class ViewHost(Protocol):
    """Keeps a node's supply view. Any method may raise `ViewError`, and `open` or `rebuild` must
    then come before the next write."""

    is_in_memory: bool
    """Whether `snapshot` must be used in the event loop, where the view is also written."""

    @property
    def parked(self) -> int:
        """The number of parked facts."""

    async def open(self, *, has_goods: bool) -> Progress:
        """Opens the stored view. `has_goods` says that more facts are likely to come."""

    async def rebuild(self, batches: AsyncIterator[list[BlockFacts]]) -> None:
        """Replaces the view with one of these blocks. An unfinished rebuild leaves no view."""

    async def add(self, blocks: list[BlockFacts]) -> None: ...

    async def run_parked(self) -> None:
        """Runs the parked facts. `add` and `trial` may be called meanwhile. If this fails, the
        view stays open."""

    async def trial(self, facts: list[Fact]) -> list[Finding] | None:
        """Returns the findings that `facts` would get, or None if they would be parked."""

    def snapshot(self) -> AbstractContextManager[Snapshot]:
        """Returns the view as it is now, for reading. Blocking."""

    async def prepare[T](self, work: Callable[[], T]) -> T:
        """Runs blocking work that makes facts, where it delays no vote and no request."""

    async def watch(self) -> None:
        """Runs until it raises a fault that came between requests, such as a deleted file."""
