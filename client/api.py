"""A node's `/v1` API, as typed calls.

Responses are verified where that is possible: attachments against their hash, state values and
receipts by `client.verifier`, contents when they are opened. For the rest, the node has to be
trusted.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from hashlib import sha256
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, Generic, Literal, TypeVar

import aiohttp
import msgspec

from chain.block import Header, Result
from chain.certificate import Certificate
from chain.codec import Codec
from chain.genesis import Genesis
from chain.keys import SigningKey
from chain.lineage import Lineage
from chain.state_proof import StateProof
from chain.transaction import SIGNED
from chain.types import MemberId, Milliseconds
from client.accesses import ListedAccess, listed_access
from client.errors import ApiError, Tampered
from client.responses import listed, parsed, part, shaped
from client.transport import Body, Request, Response, RetryPolicy, Transport, unusable
from client.verifier import NotVerified, verify_state
from client.wire import CONTENT_TYPE, SUBMISSION, Submission, from_base64url, from_hex
from ledger.access.decision import Decision
from ledger.access.patient_queries import Release
from ledger.schema.care import (
    AttestationEntry,
    CarePlanEntry,
    EmergencyEntry,
    ErasureEntry,
    GoalReportEntry,
    HoldEntry,
)
from ledger.schema.consent import (
    AppointmentEntry,
    ConsentEntry,
    RequestEntry,
)
from ledger.schema.fields import Purpose
from ledger.schema.identity import OrganizationEntry, PrincipalEntry
from ledger.schema.record import CategoryEntry, RecordEntry, ReleaseEntry

INLINE_BYTES_MAX: Final = 262_144
"""Attachments up to this total size are sent with their transaction (the default genesis
parameter)."""
PAGE_RECORDS: Final = 200
AHEAD_MS_MAX: Final = 7_200_000
"""How far ahead of the local clock a node's chain may claim to be: two hours, because most errors
of clocks are of one hour."""
UPLOAD_PIECE_BYTES: Final = 1 << 18

Wait = Literal["none", "accepted", "committed"]
E = TypeVar("E")


@dataclass(frozen=True, slots=True)
class Submitted:
    """The status of a transaction; the last four fields are None unless it is committed."""

    id: bytes
    status: str
    height: int | None = None
    index: int | None = None
    result: Result | None = None
    receipt: bytes | None = None


@dataclass(frozen=True, slots=True)
class ProvenValue:
    """A value of the state (None: no such key) after the block of `header`, which a quorum has
    certified."""

    key: bytes
    value: bytes | None
    header: Header
    certificate: Certificate


@dataclass(frozen=True, slots=True)
class ListedRecord:
    """A version of a record."""

    id: bytes
    entry: RecordEntry


@dataclass(frozen=True, slots=True)
class ListedCategory:
    """The current epoch of K(owner, category, author), and where it is sealed."""

    owner: bytes
    category: bytes
    author: bytes
    entry: CategoryEntry


@dataclass(frozen=True, slots=True)
class Listed(Generic[E]):
    """An entry on the chain with its id."""

    id: bytes
    entry: E


@dataclass(frozen=True, slots=True)
class ListedErasure:
    """An erasure, with the attestation of every member that stores data; None if it is
    outstanding."""

    id: bytes
    entry: ErasureEntry
    attestations: tuple[tuple[str, AttestationEntry | None], ...]


@dataclass(frozen=True, slots=True)
class ExplainedDecision:
    """The ledger's decision on an access at block time `at_ms`, with an explanation."""

    at_ms: int
    decision: Decision
    explanation: str


class Client:
    """One node. Calls raise `ApiError`; `Tampered` if an attachment does not match its hash."""

    def __init__(self, transport: Transport, *, inline_bytes_max: int = INLINE_BYTES_MAX) -> None:
        self._transport = transport
        self._inline_bytes_max = inline_bytes_max

    async def submit(
        self, raw: bytes, attachments: Sequence[bytes] = (), wait: Wait = "committed"
    ) -> Submitted:
        """Submits an encoded `SignedTransaction`; retries are safe, because its id stays the same.

        A transaction that the ledger rejected is committed too: see `result`. Attachments that
        together exceed the inline limit are uploaded first.
        """
        if sum(map(len, attachments)) > self._inline_bytes_max:
            for each in attachments:
                await self.put_attachment(each)
            attachments = ()
        body = SUBMISSION.encode(Submission(raw, tuple(attachments)))
        call = Request(
            "POST", "/v1/transactions", {"wait": wait}, body, {"Content-Type": CONTENT_TYPE}
        )
        try:
            answer = await self._transport.call(call)
        except ApiError as error:
            if error.code == "transaction.attachments_too_large" and attachments:
                # The consortium's limit is lower than the usual one.
                self._inline_bytes_max = sum(map(len, attachments)) - 1
                return await self.submit(raw, attachments, wait)
            return await self._earlier(raw, error)
        return _submitted(answer)

    async def receipt(self, transaction_id: bytes) -> bytes:
        """The canonical receipt."""
        answer = await self._get(f"/v1/receipts/{transaction_id.hex()}")
        return from_base64url(part(answer.document(), "receipt"), "receipt")

    async def transaction(self, transaction_id: bytes) -> Submitted:
        """The status of a transaction: committed, pending or unknown."""
        return _submitted(await self._get(f"/v1/transactions/{transaction_id.hex()}"))

    async def state(self, key: bytes, genesis: Genesis) -> ProvenValue:
        """The value under `key`, proven against `genesis`: a node cannot forge it.

        Raises `NotVerified` if the node's proof is not valid, or if there is none yet because no
        block is certified. The header tells how old the proven block is.
        """
        document = (await self._get(f"/v1/state/{key.hex()}", {"proof": "1"})).document()
        raw = part(document, "value")
        value = None if raw is None else parsed(lambda: from_base64url(raw, "value"))
        header = shaped(Header, part(document, "header"), "header")
        said = part(document, "certificate")
        if said is None:
            raise NotVerified(
                "state_proof.no_certificate",
                "the node shows no block that a quorum certified",
                "ask again once a block is committed; until then the genesis file says it all",
                "certificate",
            )
        certificate = shaped(Certificate, said, "certificate")
        verify_state(
            key=key,
            value=value,
            header=header,
            proof=shaped(StateProof, part(document, "proof"), "proof"),
            certificate=certificate,
            lineage=shaped(Lineage, part(document, "lineage"), "lineage"),
            genesis=genesis,
        )
        return ProvenValue(key, value, header, certificate)

    async def value(self, key: bytes, codec: Codec[E]) -> E | None:
        """The value under `key` according to this node, without a proof; None if there is none."""
        try:
            answer = await self._get(f"/v1/state/{key.hex()}")
        except ApiError as error:
            if error.code != "key.unknown":
                raise
            return None
        raw = part(answer.document(), "value")
        found: E = parsed(lambda: codec.decode(from_base64url(raw, "value")))
        return found

    async def put_attachment(self, raw: bytes) -> bytes:
        """Uploads an attachment; returns its hash."""
        digest = sha256(raw).digest()
        await self._put(digest, raw, len(raw))
        return digest

    async def put_attachment_file(self, path: Path, digest: bytes) -> None:
        """Uploads the file `path`, whose SHA-256 is `digest`, in bounded memory."""

        async def pieces() -> AsyncIterator[bytes]:
            with path.open("rb") as file:
                while piece := file.read(UPLOAD_PIECE_BYTES):
                    yield piece

        size = (await asyncio.to_thread(path.stat)).st_size
        await self._put(digest, pieces, size)

    async def attachment(self, digest: bytes) -> bytes:
        """A small attachment, checked against its hash."""
        answer = await self._get(f"/v1/attachments/{digest.hex()}")
        if sha256(answer.body).digest() != digest:
            raise _other_attachment()
        return answer.body

    async def attachment_pieces(self, digest: bytes) -> AsyncIterator[bytes]:
        """A large attachment in pieces; raises `Tampered` after the last one if the hash
        differs."""
        seen = sha256()
        async with self._transport.stream(f"/v1/attachments/{digest.hex()}") as pieces:
            async for piece in pieces:
                seen.update(piece)
                yield piece
        if seen.digest() != digest:
            raise _other_attachment()

    async def records_of(self, owner: bytes) -> AsyncIterator[ListedRecord]:
        """The current versions of all records of a patient (or of an organization), by id."""
        async for each in self.pages(f"/v1/patients/{owner.hex()}/records", "records"):
            yield _record(each)

    async def record(self, record: bytes) -> ListedRecord:
        """A record's current version."""
        return _record((await self._get(f"/v1/records/{record.hex()}")).document())

    async def content(self, record: bytes, version: int | None, purpose: Purpose) -> bytes:
        """The content of a record, which the gateway of the caller's organization opens for them
        after it has logged the access. For staff, whose wallets have no key of their
        organization."""
        query = {"purpose": purpose} | ({} if version is None else {"version": str(version)})
        return (await self._get(f"/v1/records/{record.hex()}/content", query)).body

    async def record_versions(self, record: bytes) -> tuple[ListedRecord, ...]:
        """All versions of a record, oldest first."""
        path = f"/v1/records/{record.hex()}/versions"
        return tuple(
            [
                ListedRecord(record, shaped(RecordEntry, each, "versions"))
                async for each in self.pages(path, "versions")
            ]
        )

    async def category(self, owner: bytes, category: bytes, author: bytes) -> ListedCategory:
        """The current epoch of one category key."""
        path = f"/v1/patients/{owner.hex()}/categories/{category.hex()}/{author.hex()}"
        return _category((await self._get(path)).document())

    async def epoch(
        self, owner: bytes, category: bytes, author: bytes, epoch: int
    ) -> ListedCategory:
        """An epoch of a category key, current or earlier."""
        path = f"/v1/patients/{owner.hex()}/categories/{category.hex()}/{author.hex()}"
        return _category((await self._get(path, {"epoch": str(epoch)})).document())

    async def categories_of(self, owner: bytes) -> AsyncIterator[ListedCategory]:
        """The current epochs of all category keys of an owner."""
        async for each in self.pages(f"/v1/patients/{owner.hex()}/categories", "categories"):
            yield _category(each)

    async def consents_of(self, patient: bytes) -> AsyncIterator[Listed[ConsentEntry]]:
        """A patient's consents, by grantee, including those that have ended."""
        async for each in self._about(patient, "consents"):
            yield listed_as(each, "consent", ConsentEntry, 48)

    async def exemptions_from(self, consent: bytes) -> tuple[str, ...]:
        """What a denial does not stop, in sentences."""
        document = (await self._get(f"/v1/consents/{consent.hex()}")).document()
        found = listed(part(document, "exemptions"))
        return tuple(str(part(each, "explanation")) for each in found)

    async def requests_of(self, patient: bytes) -> AsyncIterator[Listed[RequestEntry]]:
        """The requests for access to a patient's records, with the patient's answers."""
        async for each in self._about(patient, "requests"):
            yield listed_as(each, "request", RequestEntry)

    async def accesses_of(self, patient: bytes) -> AsyncIterator[ListedAccess]:
        """The logged accesses to a patient's records, oldest first."""
        async for each in self._about(patient, "accesses"):
            yield listed_access(each)

    async def releases_of(self, patient: bytes) -> AsyncIterator[Release]:
        """The releases of a patient's category keys."""
        async for each in self._about(patient, "releases"):
            yield _release(each)

    async def proxies_of(self, patient: bytes) -> AsyncIterator[Listed[AppointmentEntry]]:
        """The proxies whom a patient has appointed, including those whose time is over."""
        async for each in self._about(patient, "proxies"):
            yield listed_as(each, "appointment", AppointmentEntry, 16)

    async def emergencies_of(self, patient: bytes) -> AsyncIterator[Listed[EmergencyEntry]]:
        """The emergency accesses to a patient's records, with their reviews."""
        async for each in self._about(patient, "emergencies"):
            yield listed_as(each, "emergency", EmergencyEntry)

    async def care_plans_of(self, patient: bytes) -> AsyncIterator[Listed[CarePlanEntry]]:
        """The current versions of a patient's care plans, with the patient's answers."""
        async for each in self._about(patient, "careplans", "plans"):
            yield listed_as(each, "plan", CarePlanEntry)

    async def care_plan_versions(self, plan: bytes) -> tuple[CarePlanEntry, ...]:
        """All versions of a care plan, oldest first."""
        path = f"/v1/careplans/{plan.hex()}/versions"
        return tuple(
            [shaped(CarePlanEntry, each, "versions") async for each in self.pages(path, "versions")]
        )

    async def goal_reports_of(self, plan: bytes) -> AsyncIterator[Listed[GoalReportEntry]]:
        """The reports on a care plan's goals."""
        async for each in self.pages(f"/v1/careplans/{plan.hex()}/goals", "reports"):
            yield listed_as(each, "report", GoalReportEntry, 16)

    async def erasures_of(self, patient: bytes) -> AsyncIterator[ListedErasure]:
        """The erasures of a patient's records, and which members have attested them."""
        async for each in self._about(patient, "erasures"):
            found = listed_as(each, "erasure", ErasureEntry)
            owed = listed(part(each, "attestations"))
            yield ListedErasure(found.id, found.entry, tuple(map(_attestation, owed)))

    async def holds_of(self, patient: bytes) -> AsyncIterator[Listed[HoldEntry]]:
        """The legal holds on a patient's records, including released ones."""
        async for each in self._about(patient, "holds"):
            yield listed_as(each, "hold", HoldEntry)

    async def record_decision(
        self, record: bytes, actor: bytes, purpose: Purpose
    ) -> ExplainedDecision:
        """Whether `actor` may read `record` now, and why."""
        return await self._decision(f"/v1/records/{record.hex()}/decision", actor, purpose)

    async def category_decision(
        self, owner: bytes, category: bytes, author: bytes, actor: bytes, purpose: Purpose
    ) -> ExplainedDecision:
        """Whether `actor` may read a whole category of an author now, and why."""
        place = f"{owner.hex()}/categories/{category.hex()}/{author.hex()}"
        return await self._decision(f"/v1/patients/{place}/decision", actor, purpose)

    async def members(self) -> tuple[OrganizationEntry, ...]:
        """The present members with their public keys."""
        document = (await self._get("/v1/members")).document()
        return tuple(
            shaped(OrganizationEntry, each, f"members[{index}]")
            for index, each in enumerate(listed(part(document, "members")))
        )

    async def organizations(self) -> dict[str, str | None]:
        """The ids of members and former members, each with the member that has its duties now:
        itself, a successor, or nobody."""
        document = (await self._get("/v1/organizations")).document()
        found: dict[str, str | None] = {}
        for each in listed(part(document, "organizations")):
            acting = part(each, "acting")
            name = shaped(MemberId, part(each, "id"), "id")
            found[name] = None if acting is None else shaped(MemberId, acting, "acting")
        return found

    async def principal(self, principal: bytes) -> PrincipalEntry:
        """A principal with its public keys."""
        document = (await self._get(f"/v1/principals/{principal.hex()}")).document()
        entry: PrincipalEntry = shaped(PrincipalEntry, part(document, "principal"), "principal")
        return entry

    async def get_json(self, path: str, query: dict[str, str] | None = None) -> dict[str, Any]:
        """Any other JSON object of the API (for example "/v1/status")."""
        document = (await self._get(path, query)).document()
        if not isinstance(document, dict):
            raise unusable("the answer is no object")
        return document

    async def time_ms(self) -> int:
        """The time of the node's chain: that of its newest block (UTC milliseconds)."""
        said = part(await self.get_json("/v1/time"), "timestamp_ms")
        chain_ms: int = shaped(Milliseconds, said, "timestamp_ms")
        return chain_ms

    async def signing_ms(self, now_ms: int) -> int:
        """The time (UTC milliseconds) from which the validity of a transaction signed now counts:
        `now_ms`, or the time of the node's chain if that is ahead, as it is after the clocks of its
        members have been fast (ADR 0034).

        By `AHEAD_MS_MAX` at most, whatever the node says: otherwise a node could hold back a
        transaction that becomes valid later than its signer thinks, and submit it at a time of its
        choice.
        """
        return max(now_ms, min(await self.time_ms(), now_ms + AHEAD_MS_MAX))

    async def recognize_patient(self, patient: bytes, claimed: bytes | None) -> bytes | None:
        """The pseudonym of the person whom a Patient resource is about; None for somebody new. Only
        the gateway of the caller's own hospital knows; it refuses a `claimed` pseudonym that is
        somebody else's."""
        query = {} if claimed is None else {"patient": claimed.hex()}
        headers = {"Content-Type": "application/fhir+json"}
        call = Request("POST", "/v1/gateway/patients/recognize", query, patient, headers)
        found = part((await self._transport.call(call)).document(), "patient")
        return None if found is None else parsed(lambda: from_hex(found, 16, "patient"))

    async def post_json(self, path: str, question: Any = None) -> dict[str, Any]:
        """Sends a POST, with `question` as JSON if there is one; returns the JSON object of the
        response."""
        body = None if question is None else msgspec.json.encode(question)
        headers = {} if body is None else {"Content-Type": "application/json"}
        call = Request("POST", path, body=body, headers=headers)
        document = (await self._transport.call(call)).document()
        if not isinstance(document, dict):
            raise unusable("the answer is no object")
        return document

    async def _earlier(self, raw: bytes, error: ApiError) -> Submitted:
        """An earlier attempt, whose response was lost, may have been the successful one."""
        if error.code != "transaction.committed" and (
            error.attempts == 1 or not _is_refusal(error.status)
        ):
            raise error
        transaction_id = SIGNED.decode(raw).id
        found = await self.transaction(transaction_id)
        if found.status != "committed":
            raise error
        receipt = await self.receipt(transaction_id)
        return Submitted(found.id, found.status, found.height, found.index, found.result, receipt)

    async def _get(self, path: str, query: dict[str, str] | None = None) -> Response:
        return await self._transport.call(Request("GET", path, query or {}))

    async def _decision(self, path: str, actor: bytes, purpose: Purpose) -> ExplainedDecision:
        query = {"actor": actor.hex(), "purpose": purpose}
        document = (await self._get(path, query)).document()
        parts = {name: part(document, name) for name in Decision.__struct_fields__}
        at_ms, words = part(document, "at_ms"), part(document, "explanation")
        if not isinstance(at_ms, int) or not isinstance(words, str):
            raise unusable("a decision without its time or its explanation")
        return ExplainedDecision(at_ms, shaped(Decision, parts, "decision"), words)

    def _about(self, patient: bytes, what: str, name: str = "") -> AsyncIterator[Any]:
        return self.pages(f"/v1/patients/{patient.hex()}/{what}", name or what)

    async def pages(
        self, path: str, name: str, asked: dict[str, str] | None = None
    ) -> AsyncIterator[Any]:
        """The items `name` of the listing at `path`, from all of its pages."""
        query = {"limit": str(PAGE_RECORDS), **(asked or {})}
        seen: str | int | None = None
        while True:
            document = (await self._get(path, query)).document()
            for each in listed(part(document, name)):
                yield each
            following = part(document, "next")
            if following is None:
                return
            if not isinstance(following, str | int) or _goes_back(seen, following):
                raise unusable("the cursor of the next page does not advance")
            seen = following
            query["after"] = str(following)

    async def _put(self, digest: bytes, body: Body, size: int) -> None:
        """Declares the size, because the node reserves space before it reads the body."""
        await self._transport.call(
            Request(
                "PUT",
                f"/v1/attachments/{digest.hex()}",
                body=body,
                headers={
                    "Content-Type": "application/octet-stream",
                    "Content-Length": str(size),
                },
            )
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
    """Connects to the node at `base`; closes its connections at the end of the context."""
    async with aiohttp.ClientSession(
        timeout=aiohttp.ClientTimeout(total=None), cookie_jar=aiohttp.DummyCookieJar()
    ) as session:
        transport = Transport(base, session, identity, retry_policy, tls=tls)
        yield Client(transport, inline_bytes_max=inline_bytes_max)


def _is_refusal(status: int) -> bool:
    return HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR


def _submitted(answer: Response) -> Submitted:
    document = answer.document()
    transaction_id = parsed(lambda: from_hex(part(document, "id"), 32, "id"))
    status = document.get("status", "committed")
    if status != "committed":
        return Submitted(transaction_id, str(status))
    height, index = document.get("height"), document.get("index")
    if not isinstance(height, int) or not isinstance(index, int):
        raise unusable("a committed transaction without its height and index")
    receipt = document.get("receipt")
    return Submitted(
        transaction_id,
        "committed",
        height,
        index,
        shaped(Result, document.get("result"), "result"),
        None if receipt is None else parsed(lambda: from_base64url(receipt, "receipt")),
    )


def _record(document: Any) -> ListedRecord:
    record_id = parsed(lambda: from_hex(part(document, "id"), 32, "id"))
    return ListedRecord(record_id, shaped(RecordEntry, part(document, "record"), "record"))


def listed_as(document: Any, name: str, shape: type[E], id_bytes: int = 32) -> Listed[E]:
    """The id of an item of a listing, and its member `name`."""
    found = parsed(lambda: from_hex(part(document, "id"), id_bytes, "id"))
    return Listed(found, shaped(shape, part(document, name), name))


def _release(document: Any) -> Release:
    category, author, reader = parsed(
        lambda: [
            from_hex(part(document, name), 16, name) for name in ("category", "author", "reader")
        ]
    )
    epoch = part(document, "epoch")
    if not isinstance(epoch, int):
        raise unusable("a release without its epoch")
    entry = shaped(ReleaseEntry, part(document, "release"), "release")
    return Release(category, author, epoch, reader, entry)


def _attestation(document: Any) -> tuple[str, AttestationEntry | None]:
    raw = part(document, "attestation")
    entry = None if raw is None else shaped(AttestationEntry, raw, "attestation")
    return str(part(document, "organization")), entry


def _category(document: Any) -> ListedCategory:
    owner, category, author = parsed(
        lambda: [
            from_hex(part(document, name), 16, name) for name in ("owner", "category", "author")
        ]
    )
    entry = shaped(CategoryEntry, part(document, "entry"), "entry")
    return ListedCategory(owner, category, author, entry)


def _goes_back(seen: str | int | None, following: str | int) -> bool:
    """True if a cursor does not advance, which would make the listing endless."""
    if isinstance(seen, str) and isinstance(following, str):
        return following <= seen
    if isinstance(seen, int) and isinstance(following, int):
        return following <= seen
    return seen is not None


def _other_attachment() -> Tampered:
    return Tampered(
        "attachment.other_bytes",
        "the node returned an attachment whose hash is not the one on the chain",
        "ask another node",
    )
