"""Limits on how often a member can repeat an action that adds lasting work for all others.

docs/internals/execution.md gives each action's limit, or the reason why it needs none.
"""

from typing import Final, NamedTuple

from chain.errors import Rejected
from ledger.request import Request
from ledger.schema.consortium import RECENT_ACTIONS, RecentActionsEntry

WINDOW_MS: Final = 30 * 86_400_000


class Rate(NamedTuple):
    """A rate limit: each member can take the action `name` up to `most` times in 30 days. Further
    attempts are rejected with `code`."""

    name: str
    most: int
    code: str

    def allowed_from_ms(self, recent: RecentActionsEntry | None) -> int:
        """Returns the block time from which a member may repeat a rate-limited action, given the
        `recent` times at which it took that action."""
        times_ms = () if recent is None else recent.times_ms
        return times_ms[-self.most] + WINDOW_MS if len(times_ms) >= self.most else 0

    def charge(self, request: Request, field: str) -> None:
        """Counts one action against this rate limit for the sender's organization, or raises
        `Rejected` if the organization has reached the limit."""
        member, now_ms = request.principal.organization, request.block.timestamp_ms
        recent = RECENT_ACTIONS.get(request.state, self.name, member) or RecentActionsEntry(())
        if now_ms < self.allowed_from_ms(recent):
            raise Rejected(self.code, field)
        entry = RecentActionsEntry((*recent.times_ms, now_ms)[-self.most :])
        RECENT_ACTIONS.put(request.state, self.name, member, entry=entry)


KEY_CHANGES: Final = Rate("consensus-key", 4, "node.too_many_key_changes")
"""The rate limit on validator key changes, each of which makes every later receipt larger."""
PROPOSALS: Final = Rate("proposal", 100, "proposal.too_many")
"""How many proposals a member may open in 30 days. Each takes the time of all administrators."""
WHILE_SUSPENDED: Final = Rate("while-suspended", 10, "organization.too_many_duties")
"""How often a suspended member may declare its object store or offer its keys. It could otherwise
repeat these two actions to fill the chain."""
RATES: Final = (KEY_CHANGES, PROPOSALS, WHILE_SUSPENDED)
"""All rate limits."""
RESET_BY_RESTORE: Final = (KEY_CHANGES, PROPOSALS)
"""The limits on an active member, which a restore resets, as stolen keys may have used them up."""
