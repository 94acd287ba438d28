"""The keys that a read needs: those in the vault, and those that authors release for it.

The author's node releases a key in response to an access on the chain, so a reader waits for it
after logging the access. Must not know contents.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from client.crypto.category import CategoryKey, CategoryName
from client.errors import Tampered
from gateway.errors import ReadError, Unavailable, Unreadable
from gateway.keys.keyring import Keyring
from gateway.submitter import Submitter
from ledger import queries
from ledger.governance.succession import acting_for
from ledger.state import decoded

GRANT_TIMEOUT_S: Final = 5.0
"""How long a reader waits until the author's node has released a key."""

LOOK_S: Final = 0.25
"""How often to check for a released key while no block arrives."""

Found = dict[CategoryName, CategoryKey | ReadError]


@dataclass(frozen=True, slots=True)
class WantedKey:
    """`is_logged`: an access on the chain asks for the key."""

    name: CategoryName
    is_logged: bool


class AwaitedKeys:
    """Runs in the event loop."""

    def __init__(self, submitter: Submitter, keyring: Keyring, grant_timeout_s: float) -> None:
        self._submitter = submitter
        self._backend = submitter.backend
        self._keyring = keyring
        self._grant_timeout_s = grant_timeout_s

    async def holds(self, names: Sequence[CategoryName]) -> bool:
        """True if every key is available without waiting."""
        for name in dict.fromkeys(names):
            if not isinstance(await self._find(name), CategoryKey):
                return False
        return True

    async def keys(self, wanted: Sequence[WantedKey]) -> Found:
        """The key for each name, or the reason why there is none."""
        tip = self._backend.store.tip()
        assert tip is not None, "a running node has a genesis block"
        found: Found = {}
        awaited: list[CategoryName] = []
        for name, is_logged in {each.name: each.is_logged for each in wanted}.items():
            key = await self._find(name)
            if key is not None:
                found[name] = key
            elif is_logged and name.author != self._submitter.owner:
                awaited.append(name)
            else:
                found[name] = Unavailable(
                    "key.not_found", "this gateway does not have the key that opens it"
                )
        if awaited:
            await self._await(awaited, found, tip.header.height)
        for name in awaited:
            if name not in found:
                found[name] = await self._not_released(name)
        return found

    async def _find(self, name: CategoryName) -> CategoryKey | ReadError | None:
        try:
            return await self._keyring.find(name)
        except Tampered as refusal:
            return Unreadable(refusal.code)

    async def _await(self, awaited: Sequence[CategoryName], found: Found, after: int) -> None:
        """Checks again after every block above `after`, until all are found or the time is over."""
        height = after
        try:
            async with asyncio.timeout(self._grant_timeout_s):
                while not all(name in found for name in awaited):
                    height = await self._moved(height)
                    for name in awaited:
                        if name not in found and (key := await self._find(name)) is not None:
                            found[name] = key
        except TimeoutError:
            return

    async def _moved(self, height: int) -> int:
        """The next height, or after a moment the same one: a released key may arrive later than its
        block."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOOK_S):
                async for following in self._backend.heights(height):
                    return following
        return height

    async def _not_released(self, name: CategoryName) -> Unavailable:
        return Unavailable(
            "key.not_released", await self._backend.in_thread(lambda: self._why(name))
        )

    def _why(self, name: CategoryName) -> str:
        state = decoded(self._backend.store.state)
        author = queries.organization_of_owner(state, name.author)
        if author is None:
            return "waiting for the patient to release the key"
        member = acting_for(state, author)
        if member is None:
            return (
                f"{author} wrote this, and has left without a successor; only the patient can give "
                "the key, as a standing key with a consent"
            )
        return f"waiting for {member}'s node to release the key"
