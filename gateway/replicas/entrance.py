"""Makes a request independent of the replica at which it arrives."""

import hmac
import math
from collections.abc import Callable
from functools import partial
from typing import Final

from chain.errors import Rejected
from gateway.core.chain import Chain
from gateway.core.fence import Fence
from gateway.core.shared_map import SharedMap
from gateway.core.shared_state import SharedState
from gateway.keys.vault import Vault
from node.backend import Busy
from node.health.condition import Reason

_EXPIRY_BYTES: Final = 8


class UseAnotherReplicaError(Busy):
    """Raised if this replica cannot answer as the others would."""

    fix = "send the request again, so that the load balancer can pick another replica"


class Entrance:
    """What the API does before a request or a sign-in. `disqualified()` returns why this replica
    must serve no data, if it must not."""

    def __init__(
        self,
        chain: Chain,
        vault: Vault,
        shared: SharedState,
        fence: Fence,
        disqualified: Callable[[], Reason | None],
    ) -> None:
        self._chain = chain
        self._siblings = chain.siblings
        self._shared = shared
        self._fence = fence
        self._disqualified = disqualified
        self._token_secret = vault.derive(b"tokens")
        self._expiries = SharedMap(vault.database, "assertion expiries", shared)
        self.latest_issued_ms = chain.clock.wall_ms()
        """The time of issue of the latest assertion that this replica may have accepted."""

    def exist(self) -> bool:
        """Returns whether the member has other replicas."""
        return bool(self._siblings.others())

    def token_key(self) -> bytes:
        """Returns the key that seals access tokens. Neither key file is enough to derive it."""
        return hmac.digest(self._token_secret, self._chain.wallet.signing_seed, "sha256")

    async def catch_up(self) -> bool:
        """Fetches all that another replica may have acknowledged. Returns False if no replica
        reaches a quorum, so that nobody can know. Raises `Busy` if another replica must answer."""
        is_current = await self._chain.begin_request()
        if (reason := self._disqualified()) is not None:
            raise UseAnotherReplicaError(reason.code, reason.cause)
        if not is_current and self._siblings.may_another_work():
            cause = "this replica cannot confirm that it is up to date, but another one may"
            raise UseAnotherReplicaError("replica.behind", cause)
        await self._shared.catch_up()
        return is_current

    async def admits_issued(self, issued_s: float, now_s: float) -> bool:
        """Returns whether no other replica can have accepted an assertion that was issued at that
        Unix time. Only the holder of the fencing token accepts them. Raises like `catch_up`."""
        siblings = self._siblings
        monotonic_s = self._chain.clock.monotonic_s() - (now_s - issued_s)
        is_holder = await self.catch_up() and await self._take_fence()
        # This comes before any wait, so that a replica that takes over meanwhile learns of it.
        self.latest_issued_ms = max(self.latest_issued_ms, math.ceil(issued_s * 1_000))
        if not is_holder:
            return monotonic_s > siblings.deferred_until_s
        if monotonic_s > max(self._fence.taken_over_s, siblings.cut_off_s):
            return True
        # The assertion is older than the takeover, so only the others know whether they have it.
        reports = await siblings.reports_since(self._chain.tip().height)
        if reports is None:
            return False
        return all(issued_s * 1_000 > report.latest_issued_ms for report in reports)

    async def _take_fence(self) -> bool:
        try:
            await self._fence.take()
        except Rejected:  # The patients of a suspended member must still sign in.
            return False
        return True

    async def admits_expiring(self, expires_s: float) -> bool:
        """Returns whether no other replica can have accepted an assertion that has only an expiry
        time. Each replica shares the latest one that it has accepted. Raises like `catch_up`."""
        in_thread = self._chain.in_thread
        await self.catch_up()
        if expires_s <= await in_thread(self._latest_elsewhere_s):
            return False
        await in_thread(partial(self._note_expiry, math.ceil(expires_s)))
        await self._shared.flush_if_possible()
        # Of two replicas that get the same assertion at once, the later one sees the other now.
        await self._shared.catch_up()
        return expires_s > await in_thread(self._latest_elsewhere_s)

    def _latest_elsewhere_s(self) -> int:
        own = bytes([self._siblings.number])
        others = (expiry for name, expiry in self._expiries.items() if name != own)
        return max(map(int.from_bytes, others), default=0)

    def _note_expiry(self, expires_s: int) -> None:
        own = bytes([self._siblings.number])
        with self._expiries.writing():
            if expires_s > int.from_bytes(self._expiries.get(own) or b""):
                self._expiries.put(own, expires_s.to_bytes(_EXPIRY_BYTES))
