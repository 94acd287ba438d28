"""Builds the transaction that puts a bundle.

The patient is new (register, open the general category, put) or known (put), or there is none (the
organization's own records, sealed to all members). Pure; the caller finds out which, submits the
transaction, and saves the wallets once it has succeeded.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from chain.codec import Record
from chain.errors import InvalidMessage
from chain.keys import EncryptionKey
from chain.types import PrincipalId, RecordId
from client.builder import BuiltTransaction, Network, TransactionBuilder
from client.bundle import Bundle
from client.crypto.category import CategoryKey, Recipient
from client.crypto.sealing import Random
from client.wallets.wallet import Wallet, card, new_wallet
from ledger.ids import OWNER_BYTES, organization_owner


class Organization(Protocol):
    """What is needed of a member: a `chain.genesis.Member`, an entry of the state, or a
    document."""

    @property
    def id(self) -> str: ...

    @property
    def encryption_key(self) -> EncryptionKey: ...


class WriteTarget(Protocol):
    """Whose records are put, and the key to seal them under (`client.writing`)."""

    @property
    def owner(self) -> bytes: ...

    def write_key(self, builder: TransactionBuilder) -> CategoryKey: ...


class PutRecord(Record, frozen=True):
    """A record that the transaction puts. `patient` is None for the organization's own."""

    id: RecordId
    patient: PrincipalId | None
    type: str


@dataclass(frozen=True, slots=True)
class BundleSubmission:
    """`wallet` is the author's, to be saved once the transaction has been committed successfully.

    `patient_wallet` is the demo wallet of a new patient, if one was asked for.
    """

    transaction: BuiltTransaction
    records: tuple[PutRecord, ...]
    wallet: Wallet
    patient_wallet: Wallet | None


def organization_recipient(member: Organization) -> Recipient:
    """An organization as a recipient of sealed keys."""
    return Recipient(organization_owner(member.id), member.encryption_key)


def prepare_bundle(  # noqa: PLR0913 - the last two are optional
    bundle: Bundle,
    wallet: Wallet,
    network: Network,
    members: Sequence[Organization],
    valid_until_ms: int,
    random: Random,
    *,
    demo_wallet: bool = False,
    own: WriteTarget | None = None,
) -> BundleSubmission:
    """The transaction that puts every resource of `bundle`, which has a new patient or none, signed
    by `wallet`.

    `members` are the consortium's, with their encryption keys. A new patient has no keys, unless a
    test network wants a `demo_wallet`. `own` is where the organization's own records go;
    without it the wallet's key is used. Raises `InvalidMessage` if the bundle refers to a patient
    whom it does not contain.
    """
    author = _author(wallet, members)
    builder = TransactionBuilder(network, wallet, random)
    created: Wallet | None = None
    if bundle.patient is not None and demo_wallet:
        created = new_wallet("patient", None, random)
        key = builder.register_patient(card(created), created.signing_key, author)
        created = created.with_category_key(key)
    elif bundle.patient is not None:
        key = builder.register_without_keys(random(OWNER_BYTES), author)
    elif bundle.subject is not None:
        raise InvalidMessage(
            "bundle.unknown_patient",
            bundle.resources[0].pointer,
            "about a patient who is not known; put the Patient resource first",
        )
    else:
        key = own.write_key(builder) if own else _organization_key(builder, wallet, members)
    patient = None if bundle.patient is None else key.name.owner
    records = tuple(
        PutRecord(builder.put(each.content, key), patient, each.type) for each in bundle.resources
    )
    return BundleSubmission(
        builder.sign(valid_until_ms), records, wallet.with_category_key(key), created
    )


def prepare_for_target(
    target: WriteTarget,
    bundle: Bundle,
    wallet: Wallet,
    network: Network,
    valid_until_ms: int,
    random: Random,
) -> BundleSubmission:
    """The transaction that puts every resource of `bundle` in `target`, signed by `wallet`."""
    builder = TransactionBuilder(network, wallet, random)
    key = target.write_key(builder)
    records = tuple(
        PutRecord(builder.put(each.content_for(target.owner), key), target.owner, each.type)
        for each in bundle.resources
    )
    return BundleSubmission(
        builder.sign(valid_until_ms), records, wallet.with_category_key(key), None
    )


def _author(wallet: Wallet, members: Sequence[Organization]) -> Recipient:
    member = next((each for each in members if each.id == wallet.organization), None)
    if member is None:
        raise InvalidMessage(
            "wallet.no_organization", "wallet", "putting bundles takes an organization's wallet"
        )
    return organization_recipient(member)


def _organization_key(
    builder: TransactionBuilder, wallet: Wallet, members: Sequence[Organization]
) -> CategoryKey:
    """The key under which the organization keeps records of its own, readable by all members."""
    kept = wallet.current_key(wallet.author)
    if kept is not None:
        return kept
    return builder.open_category(
        wallet.author, tuple(organization_recipient(each) for each in members)
    )
