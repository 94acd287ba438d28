"""Notifies the hospital's messaging system of activity on a patient's record, so that it can send
the patient a text or email. A notification names only the patient, never the action or actor.

The URL comes only from node.toml, and redirects are not followed. The chain itself serves as the
delivery queue, with the consumer's cursor as the position.
"""

import asyncio
import base64
import logging
from collections.abc import Iterator
from http import HTTPStatus
from typing import Final

import aiohttp
import msgspec

from chain.keys import without_suite
from client.outgoing import failure_cause, tls_context
from client.proxy import DIRECT, Proxy, ProxyFailed
from gateway.core.chain import Chain
from gateway.core.follower import FollowedBlock
from gateway.core.retry import backoff
from ledger import queries
from ledger.access.patient_queries import is_flagged
from ledger.actions import Action
from ledger.ids import owner_of
from ledger.schema.care import ErasureAttest
from ledger.schema.consent import AccessLog
from ledger.schema.identity import PrincipalEntry
from ledger.state import StateReader, decoded
from ledger.succession import acting_for
from node.api.routes.alerts import ALERTING, subjects_of

_LOG: Final = logging.getLogger("medlock.gateway")
SIGNATURE: Final = "Medlock-Signature"
SIGNED_PREFIX: Final = b"medlock patient webhook\n"
RESPONSE_TIMEOUT_S: Final = 10.0
RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 300.0
AGE_MS_MAX: Final = 3 * 24 * 3_600_000
"""Blocks older than this trigger no patient notification, which avoids a flood after an outage."""


class PatientWebhook:
    """A block consumer that notifies the hospital's webhook of accesses, consents and the like."""

    name = "webhook"
    kinds = frozenset(ALERTING) - {ErasureAttest}

    def __init__(self, chain: Chain, url: str, proxy: Proxy = DIRECT) -> None:
        self._chain = chain
        self._proxy = proxy
        self._url = url
        self.problem: str | None = None
        """The error from the last delivery attempt, or None if it succeeded."""

    def wants(self, block: FollowedBlock) -> bool:
        age_ms = self._chain.clock.wall_ms() - block.timestamp_ms
        return age_ms < AGE_MS_MAX

    async def consume(self, block: FollowedBlock) -> None:
        """Notifies the webhook of `block`, retrying until that succeeds or the block is too old."""
        patients = await self._chain.in_thread(lambda: set(self._affected_patients(block)))
        body = msgspec.json.encode(
            {"height": block.height, "patients": sorted(patient.hex() for patient in patients)}
        )
        pauses = backoff(RETRY_S_MIN, RETRY_S_MAX)
        siblings = self._chain.siblings
        while patients and self.wants(block) and siblings.furthest(self.name) < block.height:
            self.problem = await self._post(body)
            if self.problem is None:
                return
            _LOG.warning(
                "gateway.patient_webhook failed at height %d: %s", block.height, self.problem
            )
            await asyncio.sleep(next(pauses))

    def _affected_patients(self, block: FollowedBlock) -> Iterator[bytes]:
        with self._chain.snapshot() as state:
            for applied in block.actions:
                if self._is_routine(state, applied.action, block.timestamp_ms):
                    continue
                for patient in map(
                    owner_of, subjects_of(applied.action, block.timestamp_ms, state)
                ):
                    entry = self._own_principal(state, patient)
                    if entry and entry.kind == "patient":
                        yield patient

    def _is_routine(self, state: StateReader, action: Action, timestamp_ms: int) -> bool:
        """Returns whether `action` logs the hospital's read of its own record. That triggers no
        notification, because the notified system makes such a read to find a phone number."""
        return (
            isinstance(action, AccessLog)
            and action.basis == "author"
            and self._own_principal(state, action.actor) is not None
            and not is_flagged(state, action, timestamp_ms)
        )

    def _own_principal(self, state: StateReader, principal: bytes) -> PrincipalEntry | None:
        entry = queries.principal(state, principal)
        home = None if entry is None else acting_for(decoded(state), entry.organization)
        return entry if home == self._chain.member else None

    async def _post(self, body: bytes) -> str | None:
        """Posts `body` to the webhook. Returns None on success, or else an error message."""
        signature = without_suite(self._chain.wallet.signing_key.sign_raw(SIGNED_PREFIX + body))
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
                middlewares=(self._proxy.route,),
                ssl=tls_context(),
            ) as response:
                accepted = HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES
                return None if accepted else f"the receiver returned HTTP {response.status}"
        except ProxyFailed as error:
            return str(error)
        except TimeoutError:
            return f"the receiver did not respond within {RESPONSE_TIMEOUT_S:g} s"
        except (aiohttp.ClientError, OSError, ValueError) as error:
            return f"cannot reach the receiver: {failure_cause(error)}"
