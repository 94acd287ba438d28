"""Response types about finding patients at other hospitals."""

from chain.codec import Record
from chain.types import MemberId, Milliseconds, PrincipalId, Unsigned
from ledger.schema.fields import ItemId, Purpose


class Findable(Record, frozen=True):
    """Whether other hospitals can find a patient. If not, says who hid them, and when."""

    findable: bool
    hidden_by: PrincipalId | None = None
    hidden_ms: Milliseconds | None = None


class DiscoveryMembers(Record, frozen=True):
    """The members that have turned on finding patients, and are not suspended."""

    members: tuple[MemberId, ...]


class ListedQuestion(Record, frozen=True):
    """A question that `clinician` asked `members`, without whom it was about. `missing` lists the
    members that have not answered, and `hits` counts the patients that the others named.
    If a service asked, `clinician` is that service, and `user` stands for its user."""

    id: ItemId
    asked_ms: Milliseconds
    organization: MemberId
    clinician: PrincipalId
    purpose: Purpose
    members: tuple[MemberId, ...]
    missing: tuple[MemberId, ...]
    hits: Unsigned
    user: PrincipalId | None = None
