"""Says how far the gateway's block consumers have come."""

from collections.abc import Sequence

from gateway.core.follower import Follower


class Followers:
    """The followers of one gateway. None is `running` until the gateway starts."""

    def __init__(self) -> None:
        self.running: Sequence[Follower] = ()

    def height(self, name: str) -> int:
        """Returns the last height that the block consumer `name` has processed."""
        return max((follower.height(name) for follower in self.running), default=0)

    def heights(self) -> dict[str, int]:
        return {
            name: height for follower in self.running for name, height in follower.heights().items()
        }

    def expedited_height(self, names: Sequence[str], needed: int) -> int:
        """Returns the lowest height that the block consumers `names` have processed. If that is
        below `needed`, tells the followers to deliver blocks without their usual delay."""
        height = min(map(self.height, names))
        if height < needed:
            for follower in self.running:
                follower.expedite(needed)
        return height
