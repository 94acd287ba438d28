"""Builds the transaction that stores a FHIR bundle.

The bundle is about a new patient (who is registered first), a known patient, or no patient (the
organization's own records, sealed to all members). The module does no I/O: the caller determines
the case, submits the transaction, and saves the wallets once it has succeeded.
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
    """The interface of any object that has a member's ID and public encryption key."""

    @property
    def id(self) -> str: ...

    @property
    def encryption_key(self) -> EncryptionKey: ...


class WriteTarget(Protocol):
    """Where to write new records: their owner, and a function that returns the category key."""

    @property
    def owner(self) -> bytes: ...

    def write_key(self, builder: TransactionBuilder) -> CategoryKey: ...


class PutRecord(Record, frozen=True):
    """A record that a transaction creates. `patient` is None for an organization's own records."""

    id: RecordId
    patient: PrincipalId | None
    type: str


@dataclass(frozen=True, slots=True)
class BundleSubmission:
    """A signed transaction that stores a bundle. Save `wallet`, which may have new keys, once the
    transaction has succeeded.

    `patient_wallet` is the demo wallet of a new patient, if one was requested.
    """

    transaction: BuiltTransaction
    records: tuple[PutRecord, ...]
    wallet: Wallet
    patient_wallet: Wallet | None


def organization_recipient(member: Organization) -> Recipient:
    """Returns an organization as a recipient of sealed keys."""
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
    """Builds and signs the transaction for a `bundle` with a new patient or no patient.

    A new patient is registered without keys unless `demo_wallet` is set. Records without a patient
    are encrypted with the key from `own`, or else with the organization's key in the wallet. Raises
    `InvalidMessage` if the bundle refers to a patient whom it does not contain.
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
            "the resource is about an unknown patient; put the Patient resource first",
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
    """Builds and signs the transaction that stores every resource of `bundle` under the owner and
    key of `target`.
    """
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
            "wallet.no_organization", "wallet", "storing a bundle requires an organization's wallet"
        )
    return organization_recipient(member)


def _organization_key(
    builder: TransactionBuilder, wallet: Wallet, members: Sequence[Organization]
) -> CategoryKey:
    """Returns the key for the organization's own records, which all members can read."""
    kept = wallet.current_key(wallet.author)
    if kept is not None:
        return kept
    return builder.open_category(
        wallet.author, tuple(organization_recipient(each) for each in members)
    )
