"""A typed client for a node's HTTP API.

Responses are verified where possible: attachments against their hash, state values and receipts by
`client.verifier`, and record contents when they are opened. For all other responses, the caller has
to trust the node.
"""

import asyncio
import logging
import re
import ssl
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, Literal, Protocol, TypeAlias
from urllib.parse import parse_qs, quote, urlencode, urlsplit

import aiohttp
import msgspec
from msgspec.structs import replace

from chain.block import Header
from chain.certificate import Certificate
from chain.codec import Codec, Record
from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from chain.genesis import Genesis, Parameters
from chain.keys import SigningKey
from chain.lineage import Checkpoint, Lineage
from chain.ownership import attachment_hash, is_hash_of, untagged
from chain.transaction import BODY, SIGNED, SignedTransaction, by_hash
from chain.types import Hash
from client import endpoints
from client.builder import BuiltTransaction, Network, TransactionBuilder
from client.crypto.category import CategoryName
from client.endpoints import Endpoint, Listing, Operation
from client.errors import ApiError, CommitRejected, OutcomeUnknown, Tampered, UsageError
from client.genesis_file import MemberList
from client.models.blocks import TransactionStatus
from client.models.findings import (
    CHECK,
    EVENTS_ASKED_MAX,
    Check,
    CheckFinding,
    CheckResult,
    EventFindings,
)
from client.models.patients import ListedRecord
from client.models.supply import LotHolders
from client.models.supply_alerts import SupplyAlerts
from client.transport import (
    DOWNLOAD_BYTES_MAX,
    Body,
    Request,
    Response,
    RetryPolicy,
    Transport,
    unusable,
)
from client.verifier import NotVerified, verify_history, verify_state, verify_time, verify_tip
from client.wire import BEHIND_HEADER, CONTENT_TYPE, SUBMISSION, Submission
from ledger.codes import REJECTIONS
from ledger.ids import organization_owner
from ledger.schema.fields import Purpose
from ledger.schema.goods import SupplyCapture
from ledger.schema.identity import PARAMETERS, OrganizationEntry, PrincipalEntry

_LOG: Final = logging.getLogger("medlock.client")
INLINE_BYTES_MAX: Final = 262_144
"""The maximum total size of inline attachments. Above it, attachments are uploaded first."""
PAGE_SIZE: Final = 200
AHEAD_MS_MAX: Final = 7_200_000
"""How far block time may be ahead of the local clock before a node has to prove it. Two hours
safely covers the most common clock error, which is one hour."""
VALIDITY_MS: Final = 300_000
"""How long a transaction signed by `Client.commit` stays valid by default."""
UPLOAD_CHUNK_BYTES: Final = 1 << 18

Wait = Literal["none", "accepted", "committed"]
Argument: TypeAlias = bytes | str | int
"""A path or query argument. Bytes are sent as hex."""


class _Paginated(Protocol):
    @property
    def next(self) -> str | int | None: ...


class Submitted(TransactionStatus, frozen=True):
    """The outcome of a submission, with the receipt if the transaction is committed."""

    status: str = "committed"
    receipt: bytes | None = None


@dataclass(frozen=True, slots=True)
class ProvenValue:
    """A verified state value (None if the key is absent) as of the block with this `header`."""

    key: bytes
    value: bytes | None
    header: Header
    certificate: Certificate
    lineage: Lineage


class _Note(Record, frozen=True):
    text: str


class _Reference(Record, frozen=True):
    reference: Hash


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Client:
    """A connection to one node, as returned by `connect`.

    All calls raise `ApiError` if the node is unreachable or responds with an error.
    """

    def __init__(self, transport: Transport, *, inline_bytes_max: int = INLINE_BYTES_MAX) -> None:
        self._transport = transport
        self._inline_bytes_max = inline_bytes_max
        self._has_warned = False
        self.validity_ms = VALIDITY_MS
        self.load_checkpoint: Callable[[], Checkpoint | None] = lambda: None
        """Returns the checkpoint, if any, against which `signing_ms` verifies block time."""
        self.network: Network | None = None
        """The network for which transactions are signed, if the client knows it."""
        self.report: Callable[[str], None] = lambda _: None
        """Receives sentences for the user, such as where a read was logged."""

    async def get[T](self, endpoint: Endpoint[T], *path: Argument, **query: Argument | None) -> T:
        """Sends a GET request to `endpoint`, one of `client.endpoints`, and returns the decoded
        response.

        Positional arguments fill the placeholders in its path, and keyword arguments form the
        query. None values are omitted, and a name loses its trailing underscore (`from_`).
        """
        url = _url_of(endpoint, path)
        request = Request("GET", url, _query_of(query), has_proof=endpoint.has_proof)
        return decode(endpoint.response, (await self._transport.call(request)).document())

    async def post[B, R](
        self, operation: Operation[B, R], body: B, *path: Argument, **query: Argument | None
    ) -> R:
        """Posts `body` to `operation`, one of `client.endpoints`, and returns the decoded response.
        The other arguments work as in `get`."""
        url = _url_of(operation, path)
        response = await self.post_json(url, to_document(body), _query_of(query))
        return decode(operation.response, response)

    async def find[T](self, endpoint: Endpoint[T], *path: Argument) -> T | None:
        """Works like `get`, but returns None for an entry that the node does not know, even if the
        node may be behind. It is for lookups without which the caller can safely go on."""
        request = Request("GET", _url_of(endpoint, path), headers={BEHIND_HEADER: "true"})
        try:
            response = await self._transport.call(request)
        except ApiError as error:
            if error.status != HTTPStatus.NOT_FOUND or not error.code.endswith(".unknown"):
                raise
            return None
        return decode(endpoint.response, response.document())

    async def pages[P: _Paginated](
        self, endpoint: Endpoint[P], cursor: str, *path: Argument, **query: Argument | None
    ) -> AsyncIterator[P]:
        """Yields every page of `endpoint`. `cursor` names the query argument that picks a page."""
        previous: Any = query.pop(cursor, None)
        while True:
            page = await self.get(endpoint, *path, **query, **{cursor: previous})
            yield page
            following: Any = page.next
            if following is None:
                return
            # Without this check, a faulty node could repeat the same pages forever.
            if previous is not None and (
                type(previous) is not type(following) or following <= previous
            ):
                raise unusable("the node returned the pages of a list out of order")
            previous = following

    async def items[T](
        self, listing: Listing[T], *path: Argument, **query: Argument | None
    ) -> AsyncIterator[T]:
        """Yields every item of the paginated endpoint `listing`. Positional arguments fill the
        placeholders in its path, and keyword arguments form the query."""
        async for page in self.pages(listing, "after", *path, **{"limit": PAGE_SIZE, **query}):
            for item in page.items:
                yield item

    async def get_json(self, path: str, query: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Sends a GET request to any path and returns the JSON object of the response."""
        return _json_object(await self._get(path, query))

    async def post_json(
        self, path: str, body: Any = None, query: Mapping[str, str] | None = None
    ) -> dict[str, Any]:
        """Sends a POST request with an optional JSON body and returns the response's object."""
        raw = None if body is None else msgspec.json.encode(body)
        headers = {} if raw is None else {"Content-Type": "application/json"}
        request = Request("POST", path, query or {}, raw, headers)
        return _json_object(await self._transport.call(request))

    async def submit(
        self, raw: bytes, attachments: Sequence[bytes] = (), wait: Wait = "committed"
    ) -> Submitted:
        """Submits an encoded `SignedTransaction`. Retrying is safe, because its ID stays the same.

        A transaction can be committed and still be rejected by the ledger, so check the returned
        `result`. The call returns once the transaction is committed or, if `wait` is `accepted` or
        `none`, once the node has queued it. Large attachments are uploaded first.
        """
        if sum(map(len, attachments)) > self._inline_bytes_max:
            listed = by_hash(BODY.decode(SIGNED.decode(raw).body), attachments)
            for digest, content in listed.items():
                await self._put(digest, content, len(content))
            attachments = ()
        body = SUBMISSION.encode(Submission(raw, tuple(attachments)))
        headers = {"Content-Type": CONTENT_TYPE}
        request = Request("POST", "/v1/transactions", {"wait": wait}, body, headers, has_proof=True)
        try:
            response = await self._transport.call(request)
        except ApiError as error:
            if error.code == "transaction.attachments_too_large" and attachments:
                # This consortium's inline limit is lower than the default.
                self._inline_bytes_max = sum(map(len, attachments)) - 1
                return await self.submit(raw, attachments, wait)
            return await self._earlier_attempt(raw, error)
        return _submitted(response)

    async def commit(self, builder: TransactionBuilder) -> Submitted:
        """Signs and submits a transaction, and waits until it is committed.

        A builder is signed only once, so it takes effect at most once, however often and through
        whichever nodes it is committed. Raises `OutcomeUnknown` if it may still take effect,
        `CommitRejected` if it breaks a ledger rule or has expired, and `UsageError` if the
        builder is empty or has changed since its first commit.
        """
        built = await self._sign_once(builder)
        builder.copies_sent += 1  # Counted first, because the caller may cancel the request.
        try:
            outcome = await self.submit(built.raw, built.attachments)
        except ApiError as error:
            if not error.is_refusal:
                raise OutcomeUnknown(error, built.id) from None
            if builder.copies_sent == error.attempts == 1:
                builder.copies_sent = 0
                if error.code in REJECTIONS:
                    raise CommitRejected(error.code, error.cause, error.fix, error.field) from None
                raise
            outcome = await self._final_outcome(built.signed, error)
        if (result := outcome.result) is None:
            raise OutcomeUnknown(unusable("the response contains no result"), built.id)
        if not result.ok:
            rule = REJECTIONS.get(result.code)
            cause, fix = (rule.rule, rule.fix) if rule else ("the transaction was rejected", "")
            raise CommitRejected(result.code, cause, fix, result.field)
        return outcome

    async def _sign_once(self, builder: TransactionBuilder) -> BuiltTransaction:
        if not builder.size:
            raise UsageError("builder.empty", "the builder has no actions", "add an action first")
        at_ms = (
            0 if builder.built else await self.signing_ms(now_ms(), builder.network.genesis_hash)
        )
        return builder.sign_once(at_ms + self.validity_ms + builder.transfer_ms)

    async def _final_outcome(self, signed: SignedTransaction, refusal: ApiError) -> Submitted:
        """Returns the outcome of the transaction `signed`, after the node has refused a repeat.

        A node that is cut off judges by its own clock and an old state, while the others may have
        committed the transaction. Only a block from after the expiry makes its `refusal` final.
        """
        try:
            block_ms = await self.time_ms()
            found = await self.transaction(signed.id)
            if found.status == "committed":
                return replace(found, receipt=await self.receipt(signed.id))
        except ApiError as error:
            raise OutcomeUnknown(error, signed.id) from None
        if block_ms < BODY.decode(signed.body).valid_until_ms:
            raise OutcomeUnknown(refusal, signed.id) from None
        raise CommitRejected(
            "transaction.expired",
            "the transaction has expired without being committed",
            "add the actions to a new builder, and commit that",
        )

    async def receipt(self, transaction_id: bytes, checkpoint: Checkpoint | None = None) -> bytes:
        """Returns the encoded receipt of a committed transaction, without verifying it. With a
        `checkpoint`, the receipt omits the validator set changes that the checkpoint has, so it can
        be verified only with that checkpoint or a later one."""
        since = None if checkpoint is None else checkpoint.header.height
        return (await self.get(endpoints.RECEIPT, transaction_id, since=since)).receipt

    async def transaction(self, transaction_id: bytes) -> Submitted:
        """Returns the status of a transaction: `committed`, `pending` or `unknown`."""
        return _submitted(await self._get(f"/v1/transactions/{transaction_id.hex()}"))

    async def state(
        self, key: bytes, genesis: Genesis, checkpoint: Checkpoint | None = None
    ) -> ProvenValue:
        """Returns the value of a state key, verified against `genesis` and `checkpoint`. Without a
        checkpoint, former validators can forge the value by signing with their old keys. The block
        header in the result shows how recent the value is.

        Raises `NotVerified` if the proof is invalid or no block has been certified yet.
        """
        found = await self.get(endpoints.STATE, key, proof=1)
        if found.certificate is None:
            raise NotVerified(
                "state_proof.no_certificate",
                "the node cannot prove its state because no block has been committed yet",
                "retry after the first block; until then, the genesis file defines the whole state",
                "certificate",
            )
        if found.proof is None or found.lineage is None:
            raise unusable("the response contains no proof")
        verify_state(
            key=key,
            value=found.value,
            header=found.header,
            proof=found.proof,
            certificate=found.certificate,
            lineage=found.lineage,
            genesis=genesis,
            checkpoint=checkpoint,
        )
        await self._check_descent(found.header, checkpoint)
        return ProvenValue(key, found.value, found.header, found.certificate, found.lineage)

    async def _check_descent(self, header: Header, checkpoint: Checkpoint | None) -> None:
        """Raises `NotVerified` if `header` is later than `checkpoint` but on another chain."""
        if checkpoint is not None and checkpoint.header.height < (at := header.height):
            history = await self.get(endpoints.HISTORY, checkpoint.header.height, at=at)
            verify_history(history, header, checkpoint)

    async def member_list(self, genesis: Genesis, known: Checkpoint | None = None) -> MemberList:
        """Returns the current members, together with the node's latest block as a new checkpoint.

        Raises `NotVerified` unless that block follows from `genesis` and the `known` checkpoint.
        The members are not verified, so the caller has to trust the node for them.
        """
        tip = (await self.get(endpoints.TIME_PROOF)).checkpoint
        verify_tip(tip, genesis, known)
        await self._check_descent(tip.header, known)
        recoveries = () if known is None else known.recoveries
        checkpoint = Checkpoint(genesis.hash, tip.header, tip.certificate, tip.lineage, recoveries)
        return MemberList(checkpoint, await self.members())

    async def value[T](self, key: bytes, codec: Codec[T]) -> T | None:
        """Returns the value of the state `key`, decoded with `codec`, or None if it is absent.
        Trusts the node instead of verifying a proof."""
        try:
            raw = (await self.get(endpoints.STATE, key)).value
            return None if raw is None else codec.decode(raw)
        except InvalidMessage as error:
            raise _invalid_response(error) from None
        except ApiError as error:
            if error.code != "key.unknown":
                raise
            return None

    async def put_attachment(self, raw: bytes, sender: bytes) -> bytes:
        """Uploads an attachment for a transaction from `sender`, and returns its hash."""
        digest = attachment_hash(raw, sender)
        await self._put(digest, raw, len(raw))
        return digest

    async def put_attachment_file(self, path: Path, digest: bytes) -> None:
        """Uploads the file `path`, whose attachment hash is `digest`, in bounded memory."""

        async def chunks() -> AsyncIterator[bytes]:
            with path.open("rb") as file:
                while chunk := file.read(UPLOAD_CHUNK_BYTES):
                    yield chunk

        size = (await asyncio.to_thread(path.stat)).st_size
        await self._put(digest, chunks, size)

    async def attachment(
        self,
        digest: bytes,
        bytes_max: int | None = None,
        *,
        of: ListedRecord | CategoryName | bytes | None = None,
    ) -> bytes:
        """Downloads an attachment. Raises `Tampered` if it does not match its hash, and
        `InvalidMessage` if it exceeds `bytes_max`, which is 16 MiB by default.

        A patient or proxy must pass `of`: the record version or category key that the attachment
        holds or, for a note, the ID of the patient.
        """
        path = f"/v1/attachments/{digest.hex()}"
        body = await self._transport.download(path, _attachment_query(of), bytes_max)
        if not is_hash_of(digest, body):
            raise _hash_mismatch()
        return body

    async def attachment_chunks(
        self, digest: bytes, *, of: ListedRecord | None = None
    ) -> AsyncIterator[bytes]:
        """Streams a large attachment. Raises `Tampered` at the end if the hash does not match.
        A patient or proxy must pass the record version as `of`."""
        received = sha256()
        path = f"/v1/attachments/{digest.hex()}"
        async with self._transport.stream(path, _attachment_query(of)) as chunks:
            async for chunk in chunks:
                received.update(chunk)
                yield chunk
        if untagged(received.digest()) != untagged(digest):
            raise _hash_mismatch()

    async def members(self) -> tuple[OrganizationEntry, ...]:
        """Returns the current members with their public keys."""
        return (await self.get(endpoints.MEMBERS)).members

    async def organizations(self) -> dict[str, str | None]:
        """Maps each current or former member to the member that now acts for it: itself, its
        successor, or None if it left without one."""
        found = await self.get(endpoints.ORGANIZATIONS)
        return {organization.id: organization.acting for organization in found.organizations}

    async def organization_id(self, member: str, *, former_too: bool = False) -> bytes:
        """Returns the owner ID of `member`. Raises `UsageError` if it is unknown, or if it is a
        former member and `former_too` is false."""
        acting = await self.organizations()
        if member not in acting:
            cause = f"unknown organization {member!r}"
        elif acting[member] != member and not former_too:
            cause = f"{member} is a former member"
        else:
            return organization_owner(member)
        known = ", ".join(name for name, successor in acting.items() if name == successor)
        raise UsageError(
            "organization.unknown", f"{cause}; the members are {known}", "name one of the members"
        )

    async def principal(self, principal: bytes) -> PrincipalEntry:
        """Returns a principal's ledger entry with its public keys."""
        return (await self.get(endpoints.PRINCIPAL, principal)).principal

    async def parameters(self) -> Parameters:
        """Returns the consortium parameters that apply to the next block."""
        found = await self.value(PARAMETERS.key(), PARAMETERS)
        if found is None:
            raise unusable("the node's state has no parameters")
        return found

    async def time_ms(self) -> int:
        """Returns the timestamp of the node's latest block, in UTC milliseconds."""
        return (await self.get(endpoints.TIME)).timestamp_ms

    async def signing_ms(self, now_ms: int, genesis_hash: bytes | None = None) -> int:
        """Returns the time, in UTC milliseconds, from which to calculate a new transaction's
        expiry.

        This is the local time `now_ms`, or the latest block's time if that is later, which happens
        after the members' clocks have run fast (ADR 0034). A node could report a false time to
        obtain a transaction that it can submit much later. Beyond `AHEAD_MS_MAX`, it must therefore
        prove the time for `genesis_hash`, the network that the transaction is signed for, or this
        method raises `NotVerified`. Without `genesis_hash`, the result stops at that limit.
        """
        claimed_ms, limit_ms = await self.time_ms(), now_ms + AHEAD_MS_MAX
        if claimed_ms <= limit_ms or genesis_hash is None:
            return max(now_ms, min(claimed_ms, limit_ms))
        proof = await self.get(endpoints.TIME_PROOF)
        block_ms = verify_time(proof, genesis_hash, self.load_checkpoint())
        if block_ms > limit_ms and not self._has_warned:
            self._has_warned = True
            await self._warn_of_block_time(block_ms - now_ms)
        return max(now_ms, block_ms)

    async def _warn_of_block_time(self, ahead_ms: int) -> None:
        network = await self.get(endpoints.NETWORK)
        if ahead_ms - network.advanced_ms > AHEAD_MS_MAX:
            _LOG.warning(
                "Block time is %d hours ahead of this machine's clock. If the clock is right, no "
                "transaction, consent or emergency expires until then; see "
                "docs/reference/clocks.md.",
                round(ahead_ms / 3_600_000),
            )

    async def lot(self, epc: str) -> LotHolders:
        """Returns the members that have goods of the lot or product `epc`, with their quantities.
        Fetches all pages of the list."""
        pages = [page async for page in self.pages(endpoints.HOLDERS, "after", epc)]
        holders = tuple(holder for page in pages for holder in page.holders)
        return replace(pages[0], holders=holders, next=None)

    async def event_findings(
        self, numbers: Sequence[int], wait_s: float = 2.0
    ) -> list[EventFindings]:
        """Returns the present findings of the committed events with these `numbers`, in order.
        Waits up to `wait_s` for the node's view."""
        found: list[EventFindings] = []
        wait_ms = round(wait_s * 1_000)
        for start in range(0, len(numbers), EVENTS_ASKED_MAX):
            asked = numbers[start : start + EVENTS_ASKED_MAX]
            listed = " ".join(map(str, asked))
            answer = await self.get(endpoints.FINDINGS, events=listed, wait_ms=wait_ms)
            if [event.number for event in answer.events] != list(asked):
                raise unusable("the node returned the findings of other events")
            found += answer.events
            wait_ms = 0
        return found

    async def check_events(self, actions: Sequence[SupplyCapture]) -> Sequence[CheckFinding]:
        """Returns the findings that `actions` would get if they were captured now."""
        body = CHECK.encode(Check(tuple(actions)))
        headers = {"Content-Type": CONTENT_TYPE}
        request = Request("POST", endpoints.CHECK_PATH, {}, body, headers)
        result = decode(CheckResult, (await self._transport.call(request)).document())
        if any(finding.index >= len(actions) for finding in result.findings):
            raise unusable("the node returned a finding for an event that was not checked")
        return result.findings

    async def supply_alerts(
        self, from_height: int | None = None, organization: str | None = None
    ) -> SupplyAlerts:
        """Returns an organization's open supply chain alerts (by default the caller's), and all
        members' attempts since `from_height` (default: each one's latest of the last 30 days)."""
        read = partial(self.get, endpoints.SUPPLY_ALERTS, organization=organization)
        page = await read(from_=from_height)
        pages, attempts, after = [page], list(page.attempts), ""
        # A page that continues one of the two lists repeats the other.
        while page.next_alerts or page.next:
            if page.next_alerts:
                is_onward, after = page.next_alerts > after, page.next_alerts
            else:
                is_onward, from_height = (page.next or 0) > (from_height or 0), page.next
            if not is_onward:
                raise unusable("the node returned the pages of a list out of order")
            has_new_attempts = not page.next_alerts
            page = await read(from_=from_height, after=after or None)
            pages.append(page)
            if has_new_attempts:
                attempts += page.attempts
        return replace(
            page,
            alerts=tuple(dict.fromkeys(alert for part in pages for alert in part.alerts)),
            attempts=tuple(attempts),
            current=all(part.current for part in pages),
            from_height=pages[0].from_height,
            truncated=pages[0].truncated,
            product_names=dict(name for part in pages for name in part.product_names.items()),
        )

    async def content(
        self,
        record: bytes,
        version: int | None,
        purpose: Purpose,
        bytes_max: int = DOWNLOAD_BYTES_MAX,
    ) -> bytes:
        """Returns a record's content, which the caller's gateway decrypts after logging the access.
        Staff read this way because their wallets lack their organization's key. A record above
        `bytes_max` raises `InvalidMessage`."""
        query = {"purpose": purpose} | ({} if version is None else {"version": str(version)})
        path = f"/v1/records/{record.hex()}/content"
        return await self._transport.download(path, query, bytes_max)

    async def note_text(self, patient: bytes, digest: bytes) -> str:
        """Returns the text of the note with the hash `digest`, decrypted by the caller's gateway.
        Privacy officers read this way because their wallets lack their organization's key."""
        path = f"/v1/patients/{patient.hex()}/notes/{digest.hex()}"
        return decode(_Note, await self.get_json(path)).text

    async def patient_with_number(self, number: str) -> bytes:
        """Asks a privacy officer's gateway who has a record `number`, which it logs as an access.
        The number is posted, so that it stays out of the logs of proxies."""
        escaped = re.sub(r"[\\$,]", r"\\\g<0>", number)
        form = urlencode({"patient.identifier": escaped, "_count": 1}).encode()
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        request = Request("POST", "/fhir/R4/AuditEvent/_search", {}, form, headers)
        bundle = (await self._transport.call(request)).document()
        searched = parse_qs(urlsplit(bundle["link"][0]["url"]).query)
        return bytes.fromhex(searched["patient"][0])

    async def user_name(self, access: bytes) -> str | None:
        """Asks a privacy officer's gateway for the user for whom a service made an `access`."""
        fhir_id = b64encode(access, b"-.", padded=False).decode()
        event = await self.get_json(f"/fhir/R4/AuditEvent/{fhir_id}")
        return next((agent.get("name") for agent in event["agent"] if "altId" in agent), None)

    async def reference(self, record: bytes) -> bytes:
        """Asks the caller's gateway for the keyed hash by which other ledger entries, such as care
        plans, refer to `record` without revealing its ID. The gateway logs this as a read."""
        path = f"/v1/records/{record.hex()}/reference"
        return decode(_Reference, await self.get_json(path)).reference

    async def shipment_file(self, event_id: str) -> bytes:
        """Returns one of the caller's shipments as EPCIS 1.2 XML, from the caller's gateway."""
        path = f"/epcis/shipments/{quote(event_id, safe='')}"
        return await self._transport.download(path, {}, DOWNLOAD_BYTES_MAX)

    async def write_fhir(
        self, transaction: bytes, headers: Mapping[str, str], *, once: bool = True
    ) -> Any:
        """Posts a FHIR transaction Bundle to the caller's gateway, and returns the response Bundle.
        By default it is sent `once`, because a retry without an idempotency key could store its
        resources twice."""
        headers = {"Content-Type": "application/fhir+json", **headers}
        request = Request("POST", "/fhir/R4", {}, transaction, headers, once=once)
        return (await self._transport.call(request)).document()

    async def _earlier_attempt(self, raw: bytes, error: ApiError) -> Submitted:
        """Handles an `error` from submitting the transaction `raw`. Returns the transaction's
        result if an earlier attempt got it committed, and otherwise raises `error`."""
        is_client_error = HTTPStatus.BAD_REQUEST <= error.status < HTTPStatus.INTERNAL_SERVER_ERROR
        if error.code != "transaction.committed" and (error.attempts == 1 or not is_client_error):
            raise error
        found = await self.transaction(SIGNED.decode(raw).id)
        if found.status != "committed":
            raise error
        return replace(found, receipt=await self.receipt(SIGNED.decode(raw).id))

    async def _get(self, path: str, query: Mapping[str, str] | None = None) -> Response:
        return await self._transport.call(Request("GET", path, query or {}))

    async def _put(self, digest: bytes, body: Body, size: int) -> None:
        # The node needs the size up front, because it reserves space before reading the body.
        headers = {"Content-Type": "application/octet-stream", "Content-Length": str(size)}
        path = f"/v1/attachments/{digest.hex()}"
        await self._transport.call(Request("PUT", path, body=body, headers=headers))


def _query_of(arguments: Mapping[str, Argument | None]) -> dict[str, str]:
    return {
        name.rstrip("_"): _text(argument)
        for name, argument in arguments.items()
        if argument is not None
    }


def _url_of(endpoint: Endpoint[Any] | Operation[Any, Any], path: Sequence[Argument]) -> str:
    template = re.sub(r"\{\w+\}", "{}", endpoint.path)
    return template.format(*(quote(_text(part), safe="") for part in path))


def http_session() -> aiohttp.ClientSession:
    """Returns an HTTP session for a `Transport`, which applies its own time limits."""
    return aiohttp.ClientSession(
        timeout=aiohttp.ClientTimeout(total=None), cookie_jar=aiohttp.DummyCookieJar()
    )


@asynccontextmanager
async def connect(
    base: str,
    identity: tuple[bytes, SigningKey] | None = None,
    retry_policy: RetryPolicy | None = None,
    *,
    tls: ssl.SSLContext | None = None,
    inline_bytes_max: int = INLINE_BYTES_MAX,
) -> AsyncIterator[Client]:
    """Connects to the node at the URL `base`, for the duration of an `async with` block.

    `identity` is the principal ID and signing key to sign in with. Without it, only public routes
    are available. Attachments that total more than `inline_bytes_max` are uploaded separately.
    """
    async with http_session() as session:
        transport = Transport(base, session, identity, retry_policy, tls=tls)
        yield Client(transport, inline_bytes_max=inline_bytes_max)


def decode[T](response: type[T], json: Any) -> T:
    """Converts a node's JSON to the type `response`, ignoring fields that newer nodes add.

    Raises `ApiError` if the JSON does not match the type.
    """
    try:
        return from_document(response, json, ignore_unknown=True)
    except InvalidMessage as error:
        raise _invalid_response(error) from None


def _invalid_response(error: InvalidMessage) -> ApiError:
    return unusable(
        f"invalid response at {error.field or 'top level'}: {error.cause or error.code}"
    )


def _text(argument: Argument) -> str:
    return argument.hex() if isinstance(argument, bytes) else str(argument)


def _json_object(response: Response) -> dict[str, Any]:
    json = response.document()
    if not isinstance(json, dict):
        raise unusable("the response is not a JSON object")
    return json


def _submitted(response: Response) -> Submitted:
    found = decode(Submitted, response.document())
    if found.status == "committed" and None in (found.height, found.index, found.result):
        raise unusable("a committed transaction lacks its height, index or result")
    return found


def _attachment_query(of: ListedRecord | CategoryName | bytes | None) -> dict[str, str]:
    if isinstance(of, ListedRecord):
        return {"record": of.id.hex(), "version": str(of.entry.version)}
    if isinstance(of, CategoryName):
        return {"key": f"{(of.owner + of.category + of.author).hex()}{of.epoch:08x}"}
    return {} if of is None else {"patient": of.hex()}


def _hash_mismatch() -> Tampered:
    return Tampered(
        "attachment.other_bytes",
        "the node returned an attachment that does not match the hash on the chain",
        "fetch the attachment from another node",
    )
