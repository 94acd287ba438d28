"""Submits bundles of health records, for `record put` and a test network's samples.

A transaction is saved to disk before it is sent (`client.intent`), so a crash cannot lose keys or
duplicate records. Each submission first finishes the wallet's unfinished ones: it looks up their
transactions and resends them, with a later expiry if they have expired.
"""

import os
import time
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from chain.transaction import BODY
from cli.connection import Endpoint
from cli.error_mapping import explain, rejection_error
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
"""The prefix of the rejection codes that mean that a transaction used an outdated category key."""
VALIDITY_MS: Final = 30 * 60 * 1_000
"""How long a new transaction is valid: half the default maximum, to tolerate clock skew."""
VALIDITY_MS_MAX: Final = 2 * VALIDITY_MS
"""The longest that a transaction may be valid under the default parameters. A saved transaction
with more time left was dated by a wrong clock, so it is signed again with an earlier expiry."""
RENEWAL_MS: Final = 60 * 1_000
"""A saved transaction that expires sooner than this is signed again with a later expiry."""
DISCARDED_STATUSES: Final = frozenset(
    {
        HTTPStatus.BAD_REQUEST,
        HTTPStatus.UNAUTHORIZED,
        HTTPStatus.FORBIDDEN,
        HTTPStatus.CONFLICT,
        HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
        HTTPStatus.UNPROCESSABLE_ENTITY,
    }
)
"""HTTP statuses which guarantee that the node has discarded the transaction."""


def now_ms() -> int:
    return time.time_ns() // 1_000_000


async def ledger_ms(api: Client) -> int:
    """Returns the later of the local time and the latest block's time, in UTC milliseconds."""
    return await api.signing_ms(now_ms())


async def validity_end_ms(api: Client) -> int:
    """Returns the expiry for a transaction that is signed now."""
    return await ledger_ms(api) + VALIDITY_MS


@dataclass(frozen=True, slots=True)
class Destination:
    """The patient and category that new records are stored under.

    If `patient` is None, the hospital's gateway identifies the patient from the bundle.
    `demo_wallet` says whether to create a wallet for a new patient on a test network.
    """

    patient: bytes | None = None
    category: str = GENERAL
    demo_wallet: bool = True


async def put_bundle(
    endpoint: Endpoint, raw: bytes, destination: Destination | None = None
) -> dict[str, Any]:
    """Commits a FHIR bundle in one transaction, and returns the JSON output of `record put`.

    If an earlier submission of the same bundle was interrupted, it is completed instead. The
    author's wallet is updated after the commit. On a test network, a new patient gets a demo
    wallet, which is saved before sending and deleted if the ledger rejects the transaction.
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
                # After a revocation, the author's node also opens a new epoch. If it was first,
                # retry under its epoch.
                if last or EPOCH_CODES not in error.cause:
                    raise
    raise AssertionError("unreachable: the second attempt must return or raise")


@dataclass(frozen=True, slots=True)
class _Outcomes:
    """The status of a saved transaction, which may have been signed again with a later expiry.
    `taken` is the copy that succeeded, if any. `undecided` has the IDs of those that are neither
    committed nor expired."""

    taken: Submitted | None
    undecided: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class BundleSubmitter:
    """Submits FHIR bundles for one wallet, and resumes interrupted bundles and EPCIS captures."""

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
        wallet = load_wallet(self.path, self.endpoint.unlocked.passphrase)
        valid_until_ms = await validity_end_ms(self.api)
        owner = await self._recognize(bundle, destination.patient)
        if owner is not None:
            place = await self._target(wallet, owner, destination.category)
            submission = prepare_for_target(
                place, bundle, wallet, self.network, valid_until_ms, os.urandom
            )
        elif destination.category != GENERAL:
            raise InvalidArgument(
                "unknown patient",
                fix="submit the Patient resource first, or pass --patient PSEUDONYM",
            )
        else:
            submission = prepare_bundle(
                bundle,
                wallet,
                self.network,
                await self.api.members(),
                valid_until_ms,
                os.urandom,
                own=await self._own_target(wallet) if bundle.patient is None else None,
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
        """Whether the node belongs to the test network; `--api` may point to another network."""
        testnet = self.endpoint.testnet
        return testnet is not None and testnet.genesis_hash == self.network.genesis_hash.hex()

    async def _recognize(self, bundle: Bundle, claimed: bytes | None) -> bytes | None:
        """Returns the pseudonym of the bundle's patient, or None if there is no known patient.

        The node's gateway looks the patient up. Without one, only a supplied pseudonym is used.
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
                    "only your organization's own node can identify its patients",
                    fix="select that node with --node, or pass --patient PSEUDONYM",
                ) from None
            if error.code != "http.no_such_path":
                raise
            return claimed

    async def _target(self, wallet: Wallet, owner: bytes, category: str) -> CategoryTarget:
        """Returns the category and key for a known patient's records."""
        reader = RecordReader(self.api, wallet, self.network.chain_id)
        chosen = await find_category(self.api, wallet, owner, category)
        return await category_target(self.api, reader, owner, chosen)

    async def _own_target(self, wallet: Wallet) -> CategoryTarget | None:
        """Returns the category and key for the organization's own records, if it has any."""
        kept = wallet.current_key(wallet.author)
        if kept is None or wallet.organization is None:
            return None
        reader = RecordReader(self.api, wallet, self.network.chain_id)
        return await event_target(self.api, reader, kept.name.category, await self.api.members())

    async def finish_earlier(self, digest: bytes) -> dict[str, Any] | None:
        """Completes the wallet's interrupted submissions. If one of them was for the input with the
        hash `digest`, returns its output.
        """
        done: dict[str, Any] | None = None
        for file in IntentFile.all_of(self.path, self.endpoint.unlocked.passphrase):
            intent = file.load()
            if intent is None:
                continue
            print_progress("first completing a transaction that an earlier command left unfinished")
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
        """Commits a saved transaction, updates the wallet, and returns the command's output.

        After an error, `file` is kept if the transaction may still be committed, and deleted
        otherwise.
        """
        taken = (await self._outcomes(intent)).taken if sent_before else None
        if taken is None:
            intent = await self._renew_if_needed(file, intent)
            taken = await self._submit(file, intent, sent_before=sent_before)
        _save_patient(self.endpoint, intent)
        update_wallet(self.path, self.endpoint.unlocked.passphrase, os.urandom, intent.applied_to)
        file.delete()
        return _output(intent, taken)

    async def _renew_if_needed(self, file: IntentFile, intent: Intent) -> Intent:
        at_ms = await ledger_ms(self.api)

        def is_valid(kept: Intent) -> bool:
            return at_ms + RENEWAL_MS < kept.valid_until_ms <= at_ms + VALIDITY_MS_MAX

        def renewed(kept: Intent) -> Intent:
            key = self.endpoint.unlocked.wallet.signing_key
            return kept.renewed(key, self.network.genesis_hash, at_ms + VALIDITY_MS)

        return intent if is_valid(intent) else file.renew(os.urandom, is_valid, renewed)

    async def _submit(self, file: IntentFile, intent: Intent, *, sent_before: bool) -> Submitted:
        """Sends the newest signed copy of the transaction. Returns the copy that succeeded."""
        newest = intent.transactions[0].id
        try:
            submitted = await self.api.submit(intent.attempts[-1], intent.attachments)
        except ApiError as error:
            if error.status not in DISCARDED_STATUSES:
                if explain(error).exit_code != Exit.NO_QUORUM:
                    raise
                return await self._after_timeout(intent, newest, sent_before=sent_before)
            known = error.code in REJECTIONS
            failure = rejection_error(error.code, error.field) if known else explain(error)
            # A transaction that is rejected on its very first send cannot be in any mempool.
            discarded = newest if not sent_before and error.attempts == 1 else None
        else:
            if submitted.height is None or submitted.result is None:
                return await self._after_timeout(intent, newest, sent_before=sent_before)
            if submitted.result.ok:
                return submitted
            failure = rejection_error(submitted.result.code, submitted.result.field)
            discarded = newest
        outcomes = (
            _Outcomes(None, ()) if discarded and not sent_before else await self._outcomes(intent)
        )
        if outcomes.taken is not None:
            return outcomes.taken
        if all(each == discarded for each in outcomes.undecided):
            _abandon(file, intent)
        raise failure

    async def _after_timeout(
        self, intent: Intent, newest: bytes, *, sent_before: bool
    ) -> Submitted:
        """After a timeout, returns an earlier copy of the transaction that has been committed.

        Such a copy explains the timeout: the newest one cannot commit the same attachments again.
        If there is none, raises `CommitTimeout`.
        """
        taken = (await self._outcomes(intent)).taken if sent_before else None
        if taken is None:
            raise _commit_timeout(newest)
        return taken

    async def _outcomes(self, intent: Intent) -> _Outcomes:
        """Fetches the status of each signed copy of the transaction. The chain's time is read
        first, so a copy that is found both expired and uncommitted can never be committed."""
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


def _output(intent: Intent, taken: Submitted) -> dict[str, Any]:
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


def _commit_timeout(transaction_id: bytes) -> OperatorError:
    return CommitTimeout(
        f"timed out waiting for transaction {transaction_id.hex()}; it may still be committed",
        fix=(
            "run medlock why-stalled to see what is missing, then run the same command again to "
            "resume this transaction"
        ),
    )


def _demo_wallet_path(endpoint: Endpoint, submission: BundleSubmission) -> Path | None:
    if submission.patient_wallet is None:
        return None
    assert endpoint.testnet is not None, "only a test network can have demo wallets"
    return endpoint.testnet.wallets / f"patient-{submission.patient_wallet.principal.hex()}.wallet"


def _abandon(file: IntentFile, intent: Intent) -> None:
    """Deletes a failed transaction's saved file and any patient wallet created for it."""
    if intent.place is not None:
        Path(intent.place).unlink(missing_ok=True)
    file.delete()


def _save_patient(endpoint: Endpoint, intent: Intent) -> None:
    """Saves a new patient's wallet, unless an earlier attempt already did."""
    patient: Wallet | None = intent.patient
    if patient is None or intent.place is None or Path(intent.place).exists():
        return
    limits = RANDOM_PASSPHRASE if endpoint.unlocked.demo else MODERATE
    save_wallet(Path(intent.place), patient, endpoint.unlocked.passphrase, os.urandom, limits)
