"""Tells the hospital's messaging system that something concerns the record of one of its patients,
so that it can send them a text or an email. A message says whom, and never what or by whom.

The address is the operator's, from node.toml; no client can name one, and redirects are not
followed. Nothing is queued: the chain is the queue, and the consumer's cursor the position in it.
"""

import asyncio
import base64
import logging
from collections.abc import Iterator
from http import HTTPStatus
from typing import Final

import aiohttp
import msgspec

from gateway.follower import FollowedBlock
from gateway.submitter import Submitter
from ledger import queries
from ledger.actions import Action
from ledger.governance.succession import acting_for
from ledger.ids import owner_of
from ledger.schema.care import ErasureAttest
from ledger.schema.consent import AccessLog
from ledger.schema.identity import PrincipalEntry
from ledger.state import StateReader, decoded
from node.api.routes.alerts import ALERTING, subject_of

_LOG: Final = logging.getLogger("medlock.gateway")
SIGNATURE: Final = "Medlock-Signature"
SIGNED_PREFIX: Final = b"medlock patient webhook\n"
RESPONSE_TIMEOUT_S: Final = 10.0
RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 300.0
AGE_MS_MAX: Final = 3 * 24 * 3_600_000
"""Older blocks are not reported: neither after a long outage, nor when the webhook is new."""


class PatientWebhook:
    """A `gateway.follower.BlockConsumer`. It waits for its receiver, so it needs a follower of its
    own."""

    name = "webhook"
    kinds = frozenset(ALERTING) - {ErasureAttest}

    def __init__(self, submitter: Submitter, url: str) -> None:
        self._submitter = submitter
        self._url = url
        self.problem: str | None = None
        """Why the last attempt failed; None if it succeeded."""

    def wants(self, block: FollowedBlock) -> bool:
        """True for a recent block in which something concerns a patient."""
        age_ms = self._submitter.clock.wall_ms() - block.timestamp_ms
        return bool(block.actions) and age_ms < AGE_MS_MAX

    async def consume(self, block: FollowedBlock) -> None:
        """Sends one message for the block, until it is accepted or the block is too old."""
        patients = await self._submitter.backend.in_thread(lambda: set(self._concerned(block)))
        body = msgspec.json.encode(
            {"height": block.height, "patients": sorted(each.hex() for each in patients)}
        )
        pause_s = RETRY_S_MIN
        while patients and self.wants(block):
            self.problem = await self._post(body)
            if self.problem is None:
                return
            _LOG.warning("gateway.patient_webhook at height %d: %s", block.height, self.problem)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_S_MAX)

    def _concerned(self, block: FollowedBlock) -> Iterator[bytes]:
        with self._submitter.backend.store.snapshot() as state:
            for each in block.actions:
                patient = owner_of(subject_of(each.action, block.timestamp_ms))
                entry = self._ours(state, patient)
                if entry and entry.kind == "patient" and not self._is_routine(state, each.action):
                    yield patient

    def _is_routine(self, state: StateReader, action: Action) -> bool:
        """True if the hospital reads what it wrote itself. The messaging system does so to find a
        phone number, which must not cause the next message."""
        return (
            isinstance(action, AccessLog)
            and action.basis == "author"
            and self._ours(state, action.actor) is not None
        )

    def _ours(self, state: StateReader, principal: bytes) -> PrincipalEntry | None:
        entry = queries.principal(state, principal)
        home = None if entry is None else acting_for(decoded(state), entry.organization)
        return entry if home == self._submitter.member else None

    async def _post(self, body: bytes) -> str | None:
        """None if the receiver has accepted `body`, else why not."""
        signature = self._submitter.wallet.signing_key.sign_raw(SIGNED_PREFIX + body)
        try:
            async with aiohttp.request(
                "POST",
                self._url,
                data=body,
                headers={
                    "Content-Type": "application/json",
                    SIGNATURE: base64.b64encode(signature).decode(),
                },
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=RESPONSE_TIMEOUT_S),
            ) as response:
                accepted = HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES
                return None if accepted else f"the receiver answered {response.status}"
        except TimeoutError:
            return f"no answer within {RESPONSE_TIMEOUT_S:g} s"
        except (aiohttp.ClientError, OSError, ValueError):
            return "no connection to the receiver, or it was lost"
