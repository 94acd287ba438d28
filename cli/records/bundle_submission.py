"""Submits bundles of health records, for `record put` and the samples of a test network.

A transaction is saved to disk before it is sent (`client.intent`), and every submission first
finishes earlier unfinished ones of the same wallet: it looks up their transactions by id, and sends
them again under the same id or, if they have expired, with a later expiry.
"""

import os
import time
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from chain.transaction import BODY
from cli.connection import Endpoint
from cli.error_mapping import explain, refused
from cli.output import print_progress
from cli.records.category import GENERAL, find_category
from client.api import Client, Submitted
from client.builder import Network
from client.bundle import Bundle, read_bundle
from client.errors import ApiError
from client.fhir_json import canonical
from client.intent import Intent, IntentFile, intent_of
from client.reading import RecordReader
from client.submission import BundleSubmission, prepare_bundle, prepare_for_target
from client.wallets.encrypted_file import MODERATE
from client.wallets.wallet import Wallet, load_wallet, save_wallet, update_wallet
from client.writing import CategoryTarget, category_target, event_target
from ledger.codes import REJECTIONS
from node.operator.errors import CommitTimeout, Exit, InvalidArgument, OperatorError
from node.operator.keys import RANDOM_PASSPHRASE

EPOCH_CODES: Final = "category.epoch_"
"""Prefix of the codes for an epoch that somebody else has opened, or that a revocation requires."""
VALIDITY_MS: Final = 30 * 60 * 1_000
"""Half of what the default parameters allow, to tolerate clock differences."""
VALIDITY_MS_MAX: Final = 2 * VALIDITY_MS
"""All that the default parameters allow: what has more left was signed for a time that another node
was ahead by, or lied, and is sent with an earlier expiry."""
RENEWAL_MS: Final = 60 * 1_000
"""A transaction with less time left is signed again with a later expiry."""
REFUSALS: Final = frozenset(
    {
        HTTPStatus.BAD_REQUEST,
        HTTPStatus.UNAUTHORIZED,
        HTTPStatus.FORBIDDEN,
        HTTPStatus.CONFLICT,
        HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
        HTTPStatus.UNPROCESSABLE_ENTITY,
    }
)
"""Statuses after which the node has kept nothing of the transaction."""


def now_ms() -> int:
    """UTC milliseconds."""
    return time.time_ns() // 1_000_000


async def ledger_ms(api: Client) -> int:
    """The ledger's present time: the clock's, or the chain's if that is ahead."""
    return await api.signing_ms(now_ms())


async def validity_end_ms(api: Client) -> int:
    """The expiry for a transaction that is signed now for this node."""
    return await ledger_ms(api) + VALIDITY_MS


@dataclass(frozen=True, slots=True)
class Destination:
    """Patient and category of the records. Without `patient`, a pseudonym, the hospital's gateway
    recognises the patient; a new one gets a `demo_wallet` only on a test network."""

    patient: bytes | None = None
    category: str = GENERAL
    demo_wallet: bool = True


async def put_bundle(
    endpoint: Endpoint, raw: bytes, destination: Destination | None = None
) -> dict[str, Any]:
    """Submits the bundle in one transaction and waits for the commit. Returns what `record put`
    prints.

    A new patient has no keys, except on a test network. There their demo wallet is saved before
    anything is sent, because the keys exist nowhere else; it is deleted if the ledger rejects the
    transaction. The author's wallet is updated after the commit. An unfinished submission of the
    same bundle is finished instead of submitting it twice.
    """
    bundle, destination = read_bundle(raw), destination or Destination()
    async with endpoint.connect() as (api, _):
        submitter = await BundleSubmitter.open(endpoint, api)
        done = await submitter.finish_earlier(bundle.digest)
        if done is not None:
            return done
        for last in (False, True):
            try:
                return await submitter.put(bundle, destination)
            except OperatorError as error:
                # The author's node also opens an epoch after a revocation: whoever is second
                # writes under the other's.
                if last or EPOCH_CODES not in error.cause:
                    raise
    raise AssertionError("the second attempt returns or raises")


@dataclass(frozen=True, slots=True)
class _Outcomes:
    """What a node knows of an intent's attempts. `taken` took effect; `undecided` are those that
    may still commit, because the chain's own time has not passed them."""

    taken: Submitted | None
    undecided: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class BundleSubmitter:
    """Submits bundles of one wallet through one node. Supply captures are finished here, too."""

    endpoint: Endpoint
    api: Client
    path: Path
    network: Network

    @staticmethod
    async def open(endpoint: Endpoint, api: Client) -> "BundleSubmitter":
        status = await api.get_json("/v1/status")
        network = Network(status["chain_id"], bytes.fromhex(status["genesis_hash"]))
        return BundleSubmitter(endpoint, api, endpoint.unlocked.path, network)

    async def put(self, bundle: Bundle, destination: Destination) -> dict[str, Any]:
        """Submits `bundle` as a new transaction."""
        wallet = load_wallet(self.path, self.endpoint.unlocked.passphrase)
        valid_until_ms = await validity_end_ms(self.api)
        owner = await self._recognised(bundle, destination.patient)
        if owner is not None:
            place = await self._place(wallet, owner, destination.category)
            submission = prepare_for_target(
                place, bundle, wallet, self.network, valid_until_ms, os.urandom
            )
        elif destination.category != GENERAL:
            raise InvalidArgument(
                "the patient is not known",
                fix="submit the Patient resource first, or give --patient PSEUDONYM",
            )
        else:
            submission = prepare_bundle(
                bundle,
                wallet,
                self.network,
                await self.api.members(),
                valid_until_ms,
                os.urandom,
                own=await self._own_place(wallet) if bundle.patient is None else None,
                demo_wallet=destination.demo_wallet and self._is_testnet,
            )
        new_wallet_path = _demo_wallet_path(self.endpoint, submission)
        file = IntentFile.for_transaction(
            self.path, self.endpoint.unlocked.passphrase, submission.transaction.id
        )
        intent = intent_of(submission, bundle.digest, wallet, new_wallet_path)
        file.save(intent, os.urandom)
        _save_patient(self.endpoint, intent)
        return await self.finish(file, intent, sent_before=False)

    @property
    def _is_testnet(self) -> bool:
        """A test network's directory may lie around while --api names a node of another network."""
        testnet = self.endpoint.testnet
        return testnet is not None and testnet.genesis_hash == self.network.genesis_hash.hex()

    async def _recognised(self, bundle: Bundle, claimed: bytes | None) -> bytes | None:
        """The pseudonym of the bundle's patient; None for a new one, and where there is none.

        A node without a gateway recognises nobody.
        """
        who = bundle.identity()
        claimed = claimed or bundle.pseudonym
        if who is None or (claimed is not None and bundle.patient is None):
            return claimed
        try:
            return await self.api.recognize_patient(canonical(who), claimed)
        except ApiError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                raise InvalidArgument(
                    "only your organization's own node recognises its patients",
                    fix="name it with --node, or the patient with --patient PSEUDONYM",
                ) from None
            if error.code != "http.no_such_path":
                raise
            return claimed

    async def _place(self, wallet: Wallet, owner: bytes, category: str) -> CategoryTarget:
        """The category and key for records of a known patient."""
        reader = RecordReader(self.api, wallet, self.network.chain_id)
        chosen = await find_category(self.api, wallet, owner, category)
        return await category_target(self.api, reader, owner, chosen)

    async def _own_place(self, wallet: Wallet) -> CategoryTarget | None:
        """The category and key for the organization's own records, if the wallet has written
        any."""
        kept = wallet.current_key(wallet.author)
        if kept is None or wallet.organization is None:
            return None
        reader = RecordReader(self.api, wallet, self.network.chain_id)
        return await event_target(self.api, reader, kept.name.category, await self.api.members())

    async def finish_earlier(self, digest: bytes) -> dict[str, Any] | None:
        """Finishes earlier submissions. Returns the result of the one with this `digest`, if there
        was one."""
        done: dict[str, Any] | None = None
        for file in IntentFile.all_of(self.path, self.endpoint.unlocked.passphrase):
            intent = file.load()
            if intent is None:
                continue
            print_progress("finishing an earlier, unfinished command first")
            try:
                finished = await self.finish(file, intent, sent_before=True)
            except OperatorError as error:
                if file.exists:
                    raise
                print_progress(f"the earlier command failed ({error.cause})")
            else:
                done = finished if intent.digest == digest else done
        return done

    async def finish(
        self, file: IntentFile, intent: Intent, *, sent_before: bool
    ) -> dict[str, Any]:
        """Commits the intent and updates the author's wallet. Returns what `record put` prints.

        On errors, the intent is kept if its outcome is unknown, and deleted if it can no longer
        take effect.
        """
        taken = (await self._fates(intent)).taken if sent_before else None
        if taken is None:
            intent = await self._in_time(file, intent)
            taken = await self._submit(file, intent, sent_before=sent_before)
        _save_patient(self.endpoint, intent)
        update_wallet(self.path, self.endpoint.unlocked.passphrase, os.urandom, intent.applied_to)
        file.delete()
        return _printed(intent, taken)

    async def _in_time(self, file: IntentFile, intent: Intent) -> Intent:
        at_ms = await ledger_ms(self.api)

        def is_in_time(kept: Intent) -> bool:
            return at_ms + RENEWAL_MS < kept.valid_until_ms <= at_ms + VALIDITY_MS_MAX

        def renewed(kept: Intent) -> Intent:
            key = self.endpoint.unlocked.wallet.signing_key
            return kept.renewed(key, self.network.genesis_hash, at_ms + VALIDITY_MS)

        return intent if is_in_time(intent) else file.renew(os.urandom, is_in_time, renewed)

    async def _submit(self, file: IntentFile, intent: Intent, *, sent_before: bool) -> Submitted:
        """The attempt that took effect."""
        newest = intent.transactions[0].id
        try:
            submitted = await self.api.submit(intent.attempts[-1], intent.attachments)
        except ApiError as error:
            if error.status not in REFUSALS:
                if explain(error).exit_code != Exit.NO_QUORUM:
                    raise
                return await self._overtaken(intent, newest, sent_before=sent_before)
            known = error.code in REJECTIONS
            refusal = refused(error.code, error.field) if known else explain(error)
            # What was never sent before, and is refused at once, is nowhere.
            nowhere = newest if not sent_before and error.attempts == 1 else None
        else:
            if submitted.height is None or submitted.result is None:
                return await self._overtaken(intent, newest, sent_before=sent_before)
            if submitted.result.ok:
                return submitted
            refusal = refused(submitted.result.code, submitted.result.field)
            nowhere = newest
        fates = _Outcomes(None, ()) if nowhere and not sent_before else await self._fates(intent)
        if fates.taken is not None:
            return fates.taken
        if all(each == nowhere for each in fates.undecided):
            _give_up(file, intent)
        raise refusal

    async def _overtaken(self, intent: Intent, newest: bytes, *, sent_before: bool) -> Submitted:
        """An earlier attempt that took effect meanwhile: the newest, which names the same
        attachments, is in no block then, and nobody refuses it who has taken it."""
        taken = (await self._fates(intent)).taken if sent_before else None
        if taken is None:
            raise _not_yet(newest)
        return taken

    async def _fates(self, intent: Intent) -> _Outcomes:
        """Asks for the time of the chain first: what is not committed by then, and has expired by
        it, never will be."""
        chain_ms = await self.api.time_ms()
        undecided = []
        for signed in intent.transactions:
            found = await self.api.transaction(signed.id)
            if found.result is not None and found.result.ok:
                return _Outcomes(found, ())
            is_over = BODY.decode(signed.body).valid_until_ms <= chain_ms
            if found.result is None and not is_over:
                undecided.append(signed.id)
        return _Outcomes(None, tuple(undecided))


def _printed(intent: Intent, taken: Submitted) -> dict[str, Any]:
    done = {"transaction": taken.id.hex(), "height": taken.height}
    if intent.events:
        events = [{"id": each.id, "key": each.key.hex()} for each in intent.events]
        return {**done, "events": events}
    return {
        **done,
        "records": [
            {
                "id": each.id.hex(),
                "patient": each.patient.hex() if each.patient else None,
                "type": each.type,
            }
            for each in intent.records
        ],
    }


def _not_yet(transaction_id: bytes) -> OperatorError:
    return CommitTimeout(
        f"transaction {transaction_id.hex()} is not committed in time; it may still be",
        fix="medlock why-stalled says what is missing; then give the same command again, "
        "which goes on with this transaction",
    )


def _demo_wallet_path(endpoint: Endpoint, submission: BundleSubmission) -> Path | None:
    if submission.patient_wallet is None:
        return None
    assert endpoint.testnet is not None, "only test networks have demo wallets"
    return endpoint.testnet.wallets / f"patient-{submission.patient_wallet.principal.hex()}.wallet"


def _give_up(file: IntentFile, intent: Intent) -> None:
    """Deletes an intent that can no longer take effect, with the patient's wallet that was created
    for it."""
    if intent.place is not None:
        Path(intent.place).unlink(missing_ok=True)
    file.delete()


def _save_patient(endpoint: Endpoint, intent: Intent) -> None:
    """Saves a new patient's wallet, unless an earlier attempt has."""
    patient: Wallet | None = intent.patient
    if patient is None or intent.place is None or Path(intent.place).exists():
        return
    limits = RANDOM_PASSPHRASE if endpoint.unlocked.demo else MODERATE
    save_wallet(Path(intent.place), patient, endpoint.unlocked.passphrase, os.urandom, limits)
