"""Lists the patients who were transferred here, and whose details the gateway has yet to read.

Until it has, any of the hospital's own charts may be about one of them.
"""

import asyncio
from typing import Final

WAIT_S: Final = 2.0
"""For how long after a transfer requests wait for its patient's details, instead of warning."""


class Unidentified:
    """The pseudonyms of those patients. Change and await them only in the event loop."""

    def __init__(self) -> None:
        self._waited: dict[bytes, asyncio.Event] = {}

    def patients(self) -> tuple[bytes, ...]:
        return tuple(self._waited)

    def add(self, patient: bytes) -> None:
        if patient not in self._waited:
            waited = self._waited[patient] = asyncio.Event()
            asyncio.get_running_loop().call_later(WAIT_S, waited.set)

    def discard(self, patient: bytes) -> None:
        if waited := self._waited.pop(patient, None):
            waited.set()

    async def wait(self) -> None:
        """Waits until each patient is identified, or has been listed for `WAIT_S`."""
        for waited in tuple(self._waited.values()):
            await waited.wait()
