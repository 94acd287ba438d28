"""The endpoints of the inbox, which lists the writes that were not stored or need a check."""

from types import NoneType
from typing import Final, Literal

from chain.types import Milliseconds, PrincipalId
from client.endpoints import Endpoint, Listing, Operation
from client.redacted import Redacted
from client.supply.recall_records import MessageId

Format = Literal["hl7v2", "fhir", "epcis", "unknown"]
Content = Literal["kept", "expired", "erased", "missing"]
RESTORED: Final = "gateway.restored"
"""The code of the entry which says that the gateway has lost data. It stands for no write."""
STORED_CODES: Final = frozenset(
    {
        "hl7v2.details_changed",
        "hl7v2.kept_both",
        "hl7v2.not_applied",
        "hl7v2.other_family_name",
        "hl7v2.refutation_undone",
        "hl7v2.visit_resumed",
    }
)
"""The codes of entries whose message was stored, but needs a check. A retry leaves them open."""


class InboxEntry(Redacted, frozen=True):
    """A write that was not stored, or that was stored and needs a check. `code` says why.

    `sender` is the name of an HL7 v2 sender, or else the caller's principal ID. Only an entry whose
    `content` is `kept` can be opened or retried. Content is `missing` if it was never kept, or was
    lost with the gateway's database. `sender` and `code` may then be empty.
    """

    id: MessageId
    time_ms: Milliseconds
    sender: str
    code: str
    format: Format
    content: Content


class Details(Redacted, frozen=True):
    """What tells a person from others. A detail that is not stated is empty."""

    numbers: tuple[str, ...] = ()
    family: str = ""
    given: str = ""
    birth_date: str = ""
    sex: str = ""


class OpenedEntry(Redacted, frozen=True):
    """An entry with its content. `data` has the rejected bytes in Base64, and `text` has them
    decoded, or is null if they cannot be decoded.

    `error` explains the entry's code. `label` is an HL7 v2 control ID (MSH-10), or an HTTP
    request's method and URL. `patients` are the registered patients whom the write names, and
    `registered` has the stored details of each. `written` has those in an HL7 v2 message.
    """

    entry: InboxEntry
    label: str
    error: str
    patients: tuple[PrincipalId, ...]
    registered: tuple[Details, ...]
    written: tuple[Details, ...]
    text: str | None
    data: str


class Retry(Redacted, frozen=True):
    """A request to store an HL7 v2 message again. With `patient`, which must be one of the opened
    entry's `patients`, a clinician confirms that the message is about that person, even though its
    details differ. Such a message never changes the Patient."""

    patient: PrincipalId | None = None


class Retried(Redacted, frozen=True):
    """The outcome of a retry. If the entry `is_closed`, the whole message is stored. Otherwise,
    `code` says why it stays in the inbox. `warnings` has the codes of any warnings. If one of them
    is in `STORED_CODES`, a new entry asks for a check of the stored message."""

    is_closed: bool
    code: str
    warnings: tuple[str, ...]


class Dismissal(Redacted, frozen=True):
    """The ID of an entry that the inbox and recalls no longer list."""

    dismissed: MessageId


INBOX: Final = Listing("/v1/rejected-messages", InboxEntry)
INBOX_ENTRY: Final = Endpoint("/v1/rejected-messages/{id}", OpenedEntry)
DISMISS_ENTRY: Final = Operation("/v1/rejected-messages/{id}/dismiss", NoneType, Dismissal)
RETRY_ENTRY: Final = Operation("/v1/rejected-messages/{id}/retry", Retry, Retried)
