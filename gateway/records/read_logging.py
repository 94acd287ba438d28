"""Logs reads before anything is decrypted.

Two kinds of reads are written to a local log and committed later. The first is a repeated read,
which follows the reader's recent on-chain access to the same category. The second is a read while
there is no quorum, when staff can read only the records that their organization wrote and, during
break-glass access, emergency summaries.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from chain.errors import InvalidMessage, Rejected
from client.builder import AccessClaim
from gateway.core.chain import Chain, NoQuorum
from gateway.core.errors import ReadError, Unavailable
from gateway.keys.awaited_keys import AwaitedKeys
from gateway.records.access_log import AccessLogger, Logged, action_of
from gateway.records.local_log import LocalLog, LocalLogBroken, LocalLogFull
from gateway.records.permissions import Permissions, ReadPlan, Requester
from gateway.records.read_claims import Permitted, claim_of, claims_of, key_name
from gateway.records.read_decisions import ReadDecider
from gateway.records.recent_reads import RecentReads
from ledger.access import patient_queries
from ledger.access.accesses import DEFERRABLE, repeatable
from ledger.access.decision import Actor
from ledger.ids import gateway_owner, new_case_id
from ledger.schema.consent import AccessedContent, LocalLogEntry
from ledger.schema.fields import RESEARCH
from ledger.state import decoded
from node.backend import Busy

TRIES_MAX: Final = 3
"""Maximum attempts to log a read. If its consent ends before the commit, it is authorized again."""
_Planner = Callable[[Permissions], Sequence[ReadPlan | ReadError]]


class ReadLogger:
    """Writes each read to the access log on the chain, or to the local log."""

    def __init__(
        self,
        chain: Chain,
        decider: ReadDecider,
        recent: RecentReads,
        awaited_keys: AwaitedKeys,
        access_logger: AccessLogger,
        local_log: LocalLog,
    ) -> None:
        self._chain = chain
        self._decider = decider
        self._recent = recent
        self._awaited_keys = awaited_keys
        self._access_logger = access_logger
        self._local_log = local_log
        local_log.follow(self._committed_local_log())

    async def log(
        self,
        requester: Requester,
        owners: Iterable[bytes],
        planner: _Planner,
        *,
        may_repeat: bool,
        is_continued: bool = False,
    ) -> list[Permitted | ReadError]:
        """Logs the reads that the callback `planner` chooses among the records of `owners`. Returns
        each read with its access log entry, or the error that prevents it. With `may_repeat`,
        repeated reads go to the local log. With `is_continued`, which is for a search's later
        pages, reads that a recent entry covers are not logged again."""

        def decide(permissions: Permissions) -> list[ReadPlan | Permitted | ReadError]:
            plans = self._decider.without_locked(planner(permissions))
            valid = [plan for plan in plans if isinstance(plan, ReadPlan)]
            settled = {plan: Permitted(plan, None) for plan in valid if plan.basis is None}
            if may_repeat:
                to_log = [plan for plan in valid if plan.basis]
                settled |= self._repeat(requester, to_log, is_continued=is_continued)
            return [
                settled.get(plan, plan) if isinstance(plan, ReadPlan) else plan for plan in plans
            ]

        outcomes = await self._decider.evaluate(requester, decide)
        for _ in range(TRIES_MAX):
            open_plans = [outcome for outcome in outcomes if isinstance(outcome, ReadPlan)]
            if not open_plans:
                break
            settled = await self._log_once(requester, open_plans)
            # The ledger rejected these, so a consent may have changed since they were planned.
            rejected = [plan for plan in open_plans if plan not in settled]
            replanned = await self._decider.replan(requester, rejected)
            settled |= zip(rejected, replanned, strict=True)
            outcomes = [
                settled[outcome] if isinstance(outcome, ReadPlan) else outcome
                for outcome in outcomes
            ]
        logged = [read for read in outcomes if isinstance(read, Permitted) and read.plan.basis]
        self._recent.remember(requester, owners, logged)
        return [unsettled() if isinstance(outcome, ReadPlan) else outcome for outcome in outcomes]

    def _repeat(
        self, requester: Requester, plans: Sequence[ReadPlan], *, is_continued: bool
    ) -> dict[ReadPlan, Permitted]:
        """Adds the reads in `plans` that repeat a recent on-chain access to the local log, and
        returns them. Reads whose key is missing are left out, because only an on-chain access
        triggers a key grant. For a search's later pages (`is_continued`), reads that a recent entry
        covers are not logged again. Blocking."""
        groups = self._recent.by_first_access(requester, plans)
        state = decoded(self._chain.state)
        at_ms = self._chain.next_block_ms()
        if not groups:
            return {}
        can_log_locally = self._local_log.has_room_for_repeats() and self._chain.may_send()
        if not can_log_locally:
            return {}
        actor = Actor(requester.principal, self._chain.member)
        covered: list[tuple[Logged, list[ReadPlan]]] = []
        for (first, _), group in groups.items():
            contents = repeatable(state, first.access, actor, claim_of(requester, group), at_ms)
            repeating = [
                plan for plan in group if AccessedContent(plan.category, plan.author) in contents
            ]
            covered.append((first, repeating))

        # One key lookup and one sync serve the whole request, however many patients it touches.
        keys = self._awaited_keys.at_hand(key_name(plan) for _, group in covered for plan in group)
        repeated: dict[ReadPlan, Permitted] = {}
        claims: list[AccessClaim] = []
        repeats: list[bytes] = []
        for first, group in covered:
            ready = [plan for plan in group if key_name(plan) in keys]
            due = self._recent.not_covered(requester, ready, first) if is_continued else ready
            for claim, _ in claims_of(requester, due):
                claims.append(claim)
                repeats.append(first.access)
            repeated |= {plan: Permitted(plan, first, keys[key_name(plan)]) for plan in ready}
        if claims and self._write_lines(claims, at_ms, repeats) is not None:
            return {}  # The reads are logged on the chain instead.
        return repeated

    async def _log_once(
        self, requester: Requester, plans: Sequence[ReadPlan]
    ) -> dict[ReadPlan, ReadPlan | Permitted | ReadError]:
        """Makes one attempt to log the reads in `plans`, locally if there is no quorum. Maps each
        to its outcome, but leaves out those that the ledger rejected."""
        claims = claims_of(requester, plans)
        if not self._chain.can_commit():
            return await self._defer(claims)
        try:
            outcomes = await self._access_logger.log([claim for claim, _ in claims])
        except NoQuorum:
            return await self._defer(claims)
        except Busy as busy:
            error = Unavailable(busy.code, busy.cause, busy.retry_after_s)
            return dict.fromkeys(plans, error)
        except InvalidMessage as invalid:
            cause = "the ledger does not accept access log entries from this organization's service"
            return dict.fromkeys(plans, Unavailable(invalid.code, cause))
        settled: dict[ReadPlan, ReadPlan | Permitted | ReadError] = {}
        for (_, covered), outcome in zip(claims, outcomes, strict=True):
            if not isinstance(outcome, Rejected):
                settled |= {plan: Permitted(plan, outcome) for plan in covered}
        return settled

    async def _defer(
        self, claims: Sequence[tuple[AccessClaim, Sequence[ReadPlan]]]
    ) -> dict[ReadPlan, ReadPlan | Permitted | ReadError]:
        """Writes reads to the local log while there is no quorum. `claims` pairs each access log
        entry with its reads. Maps each read to its outcome, which is an error if that kind of read
        needs a quorum or the gateway lacks the category key."""
        settled: dict[ReadPlan, ReadPlan | Permitted | ReadError] = {}
        lines: list[tuple[AccessClaim, Sequence[ReadPlan]]] = []
        for claim, plans in claims:
            # Research always needs a consent, and this node may have missed its revocation.
            is_deferrable = claim.basis in DEFERRABLE and claim.purpose != RESEARCH
            if is_deferrable and await self._has_keys(plans):
                lines.append((claim, plans))
            else:
                settled |= dict.fromkeys(plans, self._chain.unanswered("log the access"))
        if not lines:
            return settled
        error = await self._chain.in_thread(
            lambda: self._write_lines([claim for claim, _ in lines], self._chain.next_block_ms())
        )
        for _, plans in lines:
            settled |= {plan: error or Permitted(plan, None) for plan in plans}
        return settled

    async def _has_keys(self, plans: Sequence[ReadPlan]) -> bool:
        names = set(map(key_name, plans))
        return names == set(await self._chain.in_thread(lambda: self._awaited_keys.at_hand(names)))

    def _write_lines(
        self, claims: Sequence[AccessClaim], accessed_ms: int, repeats: Sequence[bytes] = ()
    ) -> Unavailable | None:
        # A later gateway wallet may have to send these IDs, so they do not have this one's tag.
        random = self._chain.random
        owner = gateway_owner(self._chain.member)
        actions = [
            action_of(claim, new_case_id(claim.patient, random(16), owner)) for claim in claims
        ]
        try:
            self._local_log.follow(self._committed_local_log())
            self._local_log.append(actions, accessed_ms, repeats)
        except LocalLogBroken as broken:
            return Unavailable(broken.code, f"the local access log was modified at {broken}")
        except LocalLogFull as full:
            return Unavailable(full.code, "the local access log is full")
        except OSError:
            return Unavailable("local_log.unwritable", "cannot write the local access log")
        return None

    def _committed_local_log(self) -> LocalLogEntry:
        """Returns how many local log lines this gateway has committed, and the last line's hash."""
        chain = self._chain
        return patient_queries.local_log(chain.state, chain.member, chain.siblings.number)


def unsettled() -> Unavailable:
    cause = "the patient's consents changed during the read; try again"
    return Unavailable("access.unsettled", cause)
