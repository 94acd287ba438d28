"""A client that acts with a wallet, with one call for each common task."""

import asyncio
import hmac
import math
import os
import re
import ssl
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import msgspec

from chain.errors import InvalidMessage, Kind
from chain.exact_json import canonical, parse
from chain.genesis import Genesis
from chain.lineage import Checkpoint
from chain.ownership import owned
from chain.receipt import Verified
from client import endpoints
from client.answers import add_answer, consenting_id
from client.api import Client, Submitted, http_session
from client.builder import Network, Provision, TransactionBuilder
from client.bundle import read_entries
from client.categories import GENERAL, category_tag, find_category
from client.consents import add_grant
from client.crypto.sealing import seeded
from client.errors import ApiError, CommitRejected, OutcomeUnknown, UsageError
from client.fhir_writing import Destination, Written, WrittenRecord, put_bundle, written
from client.finding import Found, find_patient
from client.genesis_file import load_genesis
from client.inbox import (
    DISMISS_ENTRY,
    INBOX,
    INBOX_ENTRY,
    RETRY_ENTRY,
    InboxEntry,
    OpenedEntry,
    Retried,
    Retry,
)
from client.labels import is_labeled
from client.logged_reading import KEY_GRANT_S, Content, read_by_gateway
from client.models.patients import ExplainedExemption, LinkStatus
from client.reading import RecordReader
from client.repeats import Write, resume
from client.supply.hidden_serials import ProductKeys
from client.supply.recalls import complete_recall, scope_of
from client.supply.scanned import scan
from client.transport import DOWNLOAD_BYTES_MAX, RetryPolicy, Transport
from client.verifier import NotVerified, verify_receipt
from client.wallets.wallet import Wallet
from client.writing import category_target
from ledger.ids import RANDOM_BYTES, new_record_id, owner_of
from ledger.schema.consent import ConsentRevoke
from ledger.schema.discovery import DiscoverySet
from ledger.schema.fields import Effect, Purpose
from ledger.schema.quality import RecallOpen
from ledger.schema.supply_fields import RECALLED_MAX, RecallClass

_LEFT_OUT: Final[Mapping[LinkStatus, str]] = {
    "governed": "staff list each ID separately",
    "waiting": "its merge or the patient's first keys are not final yet",
    "lapsed": "the card's keys were recovered, so that hospital must repeat the join",
    "other_card": "only the patient's other card covers it",
}
RACES_MAX: Final = 5
"""How often a patient's write starts over because another client has changed the category key."""
_JSON: Final = msgspec.json.Encoder(decimal_format="number")


@dataclass(frozen=True, slots=True)
class Granted:
    """A stored consent. For a denial, `exemptions` lists the access that remains possible.
    `transaction` and `height` are None if only its idempotency key identified the consent."""

    id: bytes
    transaction: bytes | None
    height: int | None
    exemptions: tuple[ExplainedExemption, ...]


class WalletClient(Client):
    """A wallet's connection to one node, as returned by `connect`.

    If a write raises `OutcomeUnknown` or is canceled, the next call with the same arguments in this
    process completes that write. An `idempotency_key` extends this to other processes.
    """

    def __init__(self, transport: Transport, wallet: Wallet, network: Genesis | Network) -> None:
        """Creates a client. It can verify receipts only if `network` is a `Genesis`."""
        super().__init__(transport)
        self.wallet = wallet
        self._genesis = None
        if isinstance(network, Genesis):
            self._genesis = network
            network = Network(network.chain_id, network.hash)
        self.network: Network = network
        # Each write by a patient opens the next key epoch, so only one can succeed at a time.
        self._writing = asyncio.Lock()

    def builder(self) -> TransactionBuilder:
        """Returns an empty transaction from this wallet, to fill and pass to `commit`."""
        return TransactionBuilder(self.network, self.wallet, os.urandom)

    def reader(self) -> RecordReader:
        """Returns a reader for this wallet's keys."""
        return RecordReader(self, self.wallet, self.network.chain_id)

    async def commit(self, builder: TransactionBuilder) -> Submitted:
        """Commits like `Client.commit`. Raises `NotVerified` unless the receipt proves success."""
        done = await super().commit(builder)
        assert builder.built is not None, "a committed builder is signed"
        self._confirm(builder.built.id, done)
        for recipient in builder.built.left_out:
            self.report(
                f"{recipient.hex()} cannot decrypt this: their key on the ledger is unusable. "
                "Run the command again after they have replaced the key."
            )
        return done

    async def verify(self, transaction: bytes | None) -> Verified:
        """Fetches a transaction's receipt, and verifies it against the genesis file and checkpoint.

        Raises `NotVerified` unless it proves that this transaction was committed and succeeded.
        """
        if transaction is None:
            raise UsageError(
                "receipt.no_transaction",
                "the write's transaction is not known",
                "look up the transaction with your organization's service wallet",
            )
        _check_id(transaction, "transaction", "the `transaction` of a write's result")
        try:
            return self._verified(transaction, await self.receipt(transaction))
        except ApiError as error:
            if error.kind is not Kind.MISSING:
                raise
            fix = (
                "wait until the node has the block; if a gateway or someone else signed the "
                "transaction, use your organization's service wallet"
            )
            raise ApiError(error.code, error.cause, fix, status=error.status) from None

    async def register_patient(
        self, resource: Mapping[str, Any], *, idempotency_key: str | None = None
    ) -> Written:
        """Stores a FHIR Patient, whom the gateway registers unless it knows their patient number.
        The result's `patient` is their pseudonym."""
        patient = {"resourceType": "Patient", **resource}
        if patient["resourceType"] != "Patient" or self.wallet.organization is None:
            raise UsageError(
                "patient.cannot_register",
                "registering needs a Patient resource and the wallet of a clinician or a service",
                "use write_record for other records",
            )
        return await self.write_record(patient, idempotency_key=idempotency_key)

    async def find_patient(
        self,
        resource: Mapping[str, Any] | bytes,
        purpose: Purpose = "TREAT",
        members: Sequence[str] = (),
    ) -> Found:
        """Asks other hospitals whether they know the person in a FHIR Patient. Needs a clinician's
        wallet. Name one to three `members`, or none to ask all for the purpose ETREAT."""
        if not isinstance(resource, bytes):
            resource = _JSON.encode(_finite({"resourceType": "Patient", **resource}))
        return await find_patient(self._transport, parse(resource), purpose, members)

    async def set_findable(self, findable: bool, patient: bytes | None = None) -> Submitted:  # noqa: FBT001 - the name says what it is
        """Hides a patient from other hospitals' searches, or lets those find the patient again.

        A proxy or the staff of the patient's hospital must name the `patient`. Only the patient can
        unhide or, if they have no keys, that hospital's privacy officer.
        """
        _check_patient(patient)
        if not isinstance(findable, bool):
            raise UsageError("codec.wrong_type", "findable must be a bool", "pass True or False")
        builder = self.builder()
        builder.add(DiscoverySet(patient or self.wallet.principal, findable))
        return await self.commit(builder)

    async def write_record(
        self,
        resource: Mapping[str, Any] | bytes,
        *,
        patient: bytes | None = None,
        category: str | None = None,
        idempotency_key: str | None = None,
        demo_wallet: bool = True,
    ) -> Written:
        """Stores a FHIR resource or Bundle in one transaction.

        Staff and services write through their organization's gateway, which rejects a resource
        that is not about `patient`, if given. A patient's client encrypts the resources itself.
        `category` is a name or a hex ID, and a restricting security label overrides it.
        `demo_wallet` says whether a test network creates a wallet for a new patient.
        """
        _check_patient(patient)
        raw = resource if isinstance(resource, bytes) else _JSON.encode(_finite(resource))
        document = parse(raw)
        tag = None if category is None else category_tag(category)
        with self._resume(idempotency_key, "record", canonical(document), patient, tag) as write:
            if self.wallet.kind != "patient":
                destination = Destination(patient, tag, demo_wallet)
                return await put_bundle(self, raw, destination, write.key)
            if is_labeled(document, ()):
                tag = "restricted"
            owner = patient or self.wallet.principal
            async with self._writing:
                return await self._write_own(raw, owner, tag or GENERAL, write)

    async def read_record(
        self,
        record: bytes,
        purpose: Purpose = "TREAT",
        *,
        version: int | None = None,
        actor: bytes | None = None,
        wait_s: float = KEY_GRANT_S,
        bytes_max: int = DOWNLOAD_BYTES_MAX,
    ) -> Content:
        """Returns a version of a record, by default the current one.

        Unless the wallet's ID owns it, the read is logged first. `actor` is the clinician for
        whom a service reads. Raises `AccessDenied`, `ApiError` (`key.not_granted`) if the author
        grants no key within `wait_s` seconds, or `InvalidMessage` for a record above `bytes_max`.
        """
        _check_id(record, "record", "the `id` of write_record's result")
        if self.wallet.kind == "clinician":
            if actor not in {None, self.wallet.principal}:
                raise UsageError(
                    "access.other_actor",
                    "a clinician cannot read on behalf of someone else",
                    "omit the actor, or use that person's wallet",
                )
            content = await read_by_gateway(self, record, version, purpose, bytes_max)
            self.report(f"The access was logged by the gateway of {self.wallet.organization}.")
            return content
        reader = self.reader()
        listed = await reader.listed(record, version)
        opened = await reader.open_listed(
            listed, bytes_max, purpose=purpose, actor=actor, wait_s=wait_s
        )
        return Content(opened.content)

    async def person_items[T](
        self, listing: endpoints.Listing[T], patient: bytes
    ) -> list[tuple[bytes, T]]:
        """Returns (ID, item) pairs from `listing` for `patient` and their linked IDs: those that
        `patient` governs or, for a privacy officer, those of the officer's hospital. Other staff
        get none. Passes each linked ID that it omits to `report`."""
        found = [(patient, listed) async for listed in self.items(listing, patient)]
        is_staff = self.wallet.organization is not None
        is_officer = self.wallet.kind == "auditor"
        look_up = self.find if is_staff else self.get
        identity = await look_up(endpoints.IDENTITY, patient)
        if identity is None:
            return found  # An author may list its own records without knowing the patient.
        for link in identity.linked:
            is_overseen = is_officer and link.organization == self.wallet.organization
            is_governed = link.status == "governed" and not is_staff
            if is_overseen or is_governed:
                found += [(link.id, listed) async for listed in self.items(listing, link.id)]
            else:
                reason = _LEFT_OUT["governed" if is_staff else link.status]
                self.report(
                    f"The linked ID {link.id.hex()} of {link.organization} is not included: "
                    f"{reason}."
                )
        return found

    async def grant_consent(
        self,
        grantee: str | bytes,
        provision: Provision | None = None,
        *,
        patient: bytes | None = None,
        standing: bool = False,
        idempotency_key: str | None = None,
    ) -> Granted:
        """Permits or denies reading to an organization (by name) or a clinician (by ID).

        By default, the consent permits everything but research and restricted records until it is
        revoked. A proxy must name the `patient`. A `standing` consent also shares the current keys.
        """
        _check_patient(patient)
        owner = patient or self.wallet.principal
        terms = provision or Provision()
        name = grantee.hex() if isinstance(grantee, bytes) else grantee
        is_id = re.fullmatch(r"[0-9a-f]{32}", name)
        reader = bytes.fromhex(name) if is_id else await self.organization_id(name)
        with self._resume(idempotency_key, "consent", owner, reader, terms, standing) as write:
            builder = self.builder()
            builder.seed = self._digest(write.key, owner, reader, standing)
            consent = await add_grant(self, builder, owner, reader, terms, standing=standing)
            try:
                done = await self._commit_once(builder, write)
            except ApiError as error:
                if not error.is_refusal:
                    raise
                # The ledger also refuses a consent that an earlier call has stored.
                if not await self._exists(endpoints.CONSENT, consent):
                    raise
                done = None
            stored = await self.get(endpoints.CONSENT, consent)
        if stored.entry.revoked_ms is not None:
            raise ApiError(
                "consent.since_revoked",
                f"consent {consent.hex()} was stored, but has since been revoked",
                "to grant a new consent, call again; if you pass an idempotency key, use a new one",
                status=Kind.CONFLICT.status,
            )
        if done is None:
            return Granted(consent, None, None, stored.exemptions)
        return Granted(consent, done.id, done.height, stored.exemptions)

    async def revoke_consent(self, consent: bytes) -> Submitted:
        """Revokes a consent, starting with the next block. A transfer or a signed form ends under
        all of the person's merged IDs."""
        _check_id(consent, "consent", "the `id` of grant_consent's result")
        # If the node does not show the consent, the ledger's rejection says why.
        listed = await self._find(endpoints.CONSENT, consent)
        together = () if listed is None else listed.together
        with self._resume(None, "revocation", consent) as write:
            builder = self.builder()
            for revoked in (consent, *together):
                builder.add(ConsentRevoke(revoked))
            return await self._commit_once(builder, write)

    async def decide_request(self, request: bytes, effect: Effect) -> Submitted:
        """Permits an access request on its own terms, or denies it, as a patient or proxy. The
        answer replaces the asker's permissions for the requested purposes."""
        _check_id(request, "request", "the `id` of an item of endpoints.REQUESTS")
        listed = self.items(endpoints.REQUESTS, owner_of(request))
        entry = {asked.id: asked.entry async for asked in listed}.get(request)
        if entry is None:
            raise UsageError(
                "access.unknown", "no access request has this ID", "list endpoints.REQUESTS"
            )
        with self._resume(None, "answer", request, effect) as write:
            builder = self.builder()
            patient = await consenting_id(self, self.wallet.principal, owner_of(request))
            await add_answer(self, builder, request, entry, Provision(effect), patient=patient)
            return await self._commit_once(builder, write)

    async def open_recall(
        self,
        goods: Iterable[str],
        recall_class: RecallClass,
        *,
        outcomes: bool = True,
        idempotency_key: str | None = None,
    ) -> bytes:
        """Recalls up to 9,000 packs, lots or products, and returns the recall's ID.

        `goods` has barcodes or names such as `01/GTIN/10/LOT`. With `outcomes`, the recall includes
        the lots made from them. Repeating an `idempotency_key` adds to that key's recall.
        """
        keys = ProductKeys(self, self.wallet, self.network.chain_id)
        year = datetime.now(UTC).year
        scope = await scope_of(keys, [scan(code, year, "goods") for code in goods])
        with self._resume(idempotency_key, "recall", scope, recall_class, outcomes) as write:
            # The ID derives from the idempotency key, so a repeated call finds the same recall.
            random_part = self._digest(write.key, "recall")[:RANDOM_BYTES]
            recall = owned(random_part, self.wallet.principal)
            if not await self._exists(endpoints.RECALL, recall):
                builder = self.builder()
                builder.add(RecallOpen(recall, scope[:RECALLED_MAX], outcomes, recall_class, None))
                await self._commit_once(builder, write)
            await complete_recall(self, self.builder, recall, scope)
        return recall

    def inbox(self) -> AsyncIterator[InboxEntry]:
        """Yields the writes that were not stored here or need a check, newest first."""
        return self.items(INBOX)

    async def open_inbox_entry(self, entry: bytes) -> OpenedEntry:
        """Returns an entry with its content. The gateway logs this as a clinician's read."""
        _check_entry(entry)
        return await self.get(INBOX_ENTRY, entry)

    async def retry_inbox_entry(self, entry: bytes, *, patient: bytes | None = None) -> Retried:
        """Tries again to store an HL7 v2 message, and returns whether that closed its entry.

        With `patient`, a clinician confirms that the message is about that person.
        """
        _check_entry(entry)
        _check_patient(patient)
        return await self.post(RETRY_ENTRY, Retry(patient), entry)

    async def dismiss_inbox_entry(self, entry: bytes) -> None:
        """Removes an entry from the inbox, so that searches and recalls no longer warn of it."""
        _check_entry(entry)
        await self.post(DISMISS_ENTRY, None, entry)

    async def _write_own(self, raw: bytes, patient: bytes, category: str, write: Write) -> Written:
        """Stores records that the patient wrote, under the patient's own category key. Their IDs
        derive from the idempotency key, so the ledger accepts them only once."""
        resources = [resource for _, resource in read_entries(raw)]
        contents = [canonical(resource) for resource in resources]
        random = seeded(self._digest(write.key, category, contents))
        records = [
            WrittenRecord(
                new_record_id(patient, random(RANDOM_BYTES), self.wallet.author),
                patient,
                str(resource["resourceType"]),
            )
            for resource in resources
        ]
        chosen = await find_category(self, self.wallet, patient, category)
        target = await category_target(self, self.reader(), patient, chosen)
        for races in range(RACES_MAX + 1):
            builder = self.builder()
            key = target.write_key(builder)
            for record, content in zip(records, contents, strict=True):
                builder.put(content, key, record.id)
            try:
                await self._commit_once(builder, write)
                break
            except ApiError as error:
                if not error.is_refusal:
                    raise
                if await self._exists(endpoints.RECORD, records[0].id):
                    break  # An earlier attempt has stored them.
                used = target
                target = await category_target(self, self.reader(), patient, chosen)
                has_key_changed = target.current != used.current
                if not has_key_changed or races == RACES_MAX:
                    raise
        return await written(self, records)

    async def _commit_once(self, builder: TransactionBuilder, write: Write) -> Submitted:
        """Commits one attempt at `write`, of which the ledger accepts at most one, and returns the
        attempt that succeeded. Each is a new transaction, because earlier ones may have expired."""
        try:
            return await self.commit(builder)
        except CommitRejected as rejection:
            # The ledger may have rejected this attempt because an earlier one succeeded.
            failure: ApiError = rejection
            for earlier in write.transactions:
                try:
                    found = await self._final_outcome(earlier, rejection)
                except CommitRejected:
                    continue  # That attempt has expired.
                except OutcomeUnknown as error:
                    failure = error
                    continue
                if found.result is not None and found.result.ok:
                    self._confirm(earlier.id, found)
                    return found
            raise failure from None
        finally:
            if builder.built is not None and builder.copies_sent:
                write.transactions.append(builder.built.signed)

    async def _exists(self, endpoint: endpoints.Endpoint[Any], entry: bytes) -> bool:
        return await self._find(endpoint, entry) is not None

    async def _find[T](self, endpoint: endpoints.Endpoint[T], entry: bytes) -> T | None:
        """Returns an entry, or None if it is missing or the wallet may not see it."""
        try:
            return await self.get(endpoint, entry)
        except ApiError as error:
            if error.kind not in {Kind.MISSING, Kind.DENIED}:
                raise
            return None

    def _resume(self, key: object, *arguments: object) -> AbstractContextManager[Write]:
        if key is None:
            return resume(self._digest(None, *arguments), None)
        if not isinstance(key, str) or not re.fullmatch(r"[!-~]{1,255}", key):
            raise UsageError(
                "idempotency_key.malformed",
                "an idempotency key must be a string of 1 to 255 ASCII characters without spaces",
                "use a value such as str(uuid.uuid4())",
            )
        return resume(self._digest(key, *arguments), key)

    def _digest(self, *parts: object) -> bytes:
        """Returns a keyed hash, so that an ID on the chain cannot confirm a guess about `parts`.
        The key is the wallet's oldest one, which a key replacement keeps."""
        secret = msgspec.msgpack.encode(self.wallet.encryption_keys[-1])
        message = msgspec.msgpack.encode((self.network, parts))
        return hmac.digest(secret, message, "sha256")

    def _confirm(self, transaction: bytes, done: Submitted) -> None:
        if self._genesis is not None:
            self._verified(transaction, done.receipt or b"")

    def _verified(self, transaction: bytes, receipt: bytes) -> Verified:
        assert self._genesis is not None, "verifying a receipt requires the genesis file"
        verified = verify_receipt(receipt, self._genesis, checkpoint=self.load_checkpoint())
        if verified.transaction_id != transaction:
            raise NotVerified(
                "receipt.other_transaction",
                "the node returned the receipt of another transaction",
                "repeat the call through another node",
            )
        if not verified.result.ok:
            raise NotVerified(
                "receipt.rejected",
                f"the receipt proves that the transaction was rejected ({verified.result.code})",
                "do not rely on this transaction, because it has changed nothing",
            )
        return verified


def _finite(value: object) -> object:
    """Returns a copy of a JSON value. Rejects NaN and infinity, which would be encoded as null."""
    match value:
        case Mapping():
            return {key: _finite(field) for key, field in value.items()}
        case list() | tuple():
            return list(map(_finite, value))
        case float() if not math.isfinite(value):
            raise InvalidMessage("json.malformed", "", "NaN and Infinity are not valid JSON")
    return value


@asynccontextmanager
async def connect(
    url: str,
    wallet: Wallet,
    genesis: Genesis | Path | str,
    *,
    timeout_s: float = 30.0,
    checkpoint: Checkpoint | None = None,
    tls: ssl.SSLContext | None = None,
) -> AsyncIterator[WalletClient]:
    """Connects to the node at `url` with `wallet`, for the duration of an `async with` block.

    `genesis` is the network's genesis file. Transactions are signed for that network, and receipts
    are verified against it and `checkpoint`. Each request is retried for `timeout_s` seconds.
    """
    trusted = genesis if isinstance(genesis, Genesis) else load_genesis(Path(genesis))
    identity = (wallet.principal, wallet.signing_key)
    retry = RetryPolicy(deadline_s=timeout_s)
    async with http_session() as session:
        transport = Transport(url, session, identity, retry, tls=tls)
        client = WalletClient(transport, wallet, trusted)
        client.load_checkpoint = lambda: checkpoint
        yield client


def _check_id(value: object, name: str, source: str) -> None:
    if not isinstance(value, bytes):
        raise UsageError(
            "codec.wrong_type",
            f"the {name} must be an ID in bytes, not {type(value).__name__}",
            f"pass {source}, or convert a hex ID with bytes.fromhex()",
        )


def _check_patient(patient: object) -> None:
    if patient is not None:
        _check_id(patient, "patient", "the patient's pseudonym")


def _check_entry(entry: object) -> None:
    _check_id(entry, "entry", "the `id` of an item of inbox()")
