"""Key custodians, who each hold one of two shares of a member's category keys (ADR 0067)."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, PrincipalId, Unsigned
from ledger.ids import emergency_summary, restricted_category
from ledger.schema.fields import Epoch
from ledger.schema.identity_change import Signer
from ledger.schema.record import SHARES, KeyGrant
from ledger.schema.table import SINGLETON, Table, binary, terminated, text, uint32

HEIRS_MAX: Final = 512
"""The maximum number of different handovers that a consortium can approve."""
Coverage: TypeAlias = Literal["summaries", "unrestricted"]
Pair = Annotated[tuple[MemberId, ...], Meta(max_length=SHARES)]


def covers(coverage: Coverage, patient: bytes, category: bytes) -> bool:
    """Returns True if custodians with this `coverage` get shares of a category's keys."""
    if coverage == "summaries":
        return category == emergency_summary(patient)
    return category != restricted_category(patient)


class Share(Record, frozen=True):
    """A share of a category key. `sealed_to` is the hash of its custodian's public key."""

    custodian: MemberId
    sealed_to: Hash
    commitment: Hash


class Split(Record, frozen=True):
    """Both shares of a category key, which are sealed to their custodians in `sealed`."""

    sealed: Hash
    shares: Annotated[tuple[Share, ...], Meta(min_length=SHARES, max_length=SHARES)]

    @property
    def custodians(self) -> tuple[str, ...]:
        return tuple(share.custodian for share in self.shares)

    def share_of(self, member: str) -> Share | None:
        return next((share for share in self.shares if share.custodian == member), None)


class CustodiansName(Record, frozen=True, tag="custodians.name"):
    """Names two other `members`, or none, as the key custodians of the sender's organization.

    `coverage` is `summaries` for emergency summaries, or `unrestricted` for all patient records
    that are not restricted. A new custodian or a wider coverage waits for `custodians.approve`.

    Sender: an administrator.
    """

    members: Pair
    coverage: Coverage


class CustodiansApprove(Record, frozen=True, tag="custodians.approve"):
    """Approves the organization's latest `custodians.name`, whose fields it must repeat.

    Sender: a privacy officer with a wallet.
    """

    members: Pair
    coverage: Coverage


class KeySplit(Record, frozen=True, tag="key.split"):
    """Gives the sender's custodians new shares of a category key, and erases its earlier shares.
    Without `split`, it only erases them.

    Sender: the gateway of `author`, or of its successor. Any gateway may erase shares that an
    approved handover would bring together.
    """

    patient: PrincipalId
    category: CategoryId
    author: PrincipalId
    epoch: Epoch
    split: Split | None


class ShareGrant(Record, frozen=True, tag="share.grant"):
    """Grants the sender's share of a category key, which has this `commitment`. `grant` is what
    `author` would have sent, but its attachment contains the share.

    Sender: the gateway of one of the key's custodians.
    """

    author: PrincipalId
    commitment: Hash
    grant: KeyGrant


CustodianAction: TypeAlias = CustodiansName | CustodiansApprove | KeySplit | ShareGrant


class CustodiansEntry(Record, frozen=True):
    """A member's key custodians. `members` is empty if it has dismissed them."""

    members: Pair
    coverage: Coverage


class NamingEntry(Record, frozen=True):
    """The `custodians` that an administrator has named, which a privacy officer must approve."""

    custodians: CustodiansEntry
    proposer: Signer


class PairEntry(Record, frozen=True):
    """The number of keys that are split between two custodians."""

    uses: Unsigned


class Heir(Record, frozen=True):
    """A `successor` that may have received the private keys of `member`."""

    member: MemberId
    successor: MemberId


class HeirsEntry(Record, frozen=True):
    """The approved handovers, including those that were never completed."""

    heirs: Annotated[tuple[Heir, ...], Meta(max_length=HEIRS_MAX)]


CUSTODIANS: Final = Table("custodians/", CustodiansEntry, text("member"))
"""The key custodians of each member that has ever named any."""
CUSTODIAN_NAMING: Final = Table("custodian-naming/", NamingEntry, text("member"))
"""Each member's latest naming of custodians, until it is approved."""
KEY_SPLIT: Final = Table(
    "key-split/", Split, binary("patient") + binary("category") + binary("author") + uint32("epoch")
)
"""The custodians' shares of each category key."""
CUSTODIAN_PAIR: Final = Table("custodian-pair/", PairEntry, terminated("first") + text("second"))
"""The pairs of custodians that have shares, each in alphabetical order."""
KEY_HEIRS: Final = Table("key-heirs", HeirsEntry, SINGLETON)
"""The members that may have other members' private keys."""
