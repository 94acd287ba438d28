"""Independent random streams derived from one seed."""

from random import Random


class Streams:
    """Named random number generators, so that drawing from one does not affect the others.

    A stream's name is part of its seed: renaming a stream changes the runs that tests rely on.
    """

    def __init__(self, seed: int | str) -> None:
        self.seed = seed
        self._streams: dict[str, Random] = {}

    def __getitem__(self, name: str) -> Random:
        stream = self._streams.get(name)
        if stream is None:
            # String seeds are hashed with SHA-512, independent of PYTHONHASHSEED.
            stream = self._streams[name] = Random(f"{self.seed}/{name}")  # noqa: S311
        return stream
