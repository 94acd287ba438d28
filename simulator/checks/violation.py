"""The result of a failed simulation."""


class Violation(Exception):  # noqa: N818 - what a simulation finds
    """An invariant was violated at a node and height."""

    def __init__(self, invariant: str, node: str, height: int, description: str) -> None:
        super().__init__(f"{invariant} at {node}, height {height}: {description}")
        self.invariant = invariant
        self.node = node
        self.height = height
        self.description = description

    def __reduce__(self) -> tuple[type["Violation"], tuple[str, str, int, str]]:
        return Violation, (self.invariant, self.node, self.height, self.description)
