"""The API's types for running a gateway."""

from chain.codec import Record
from chain.types import Milliseconds, PrincipalId, RecordId
from ledger.schema.fields import ConsentId


class KeysDocument(Record, frozen=True):
    """The status of the gateway's keys: whether it has those that the ledger lists, and when the
    organization key was last replaced. `overlap` is true during the transition in which new data
    may still be sealed to the old organization key."""

    service: PrincipalId
    has_service_key: bool
    has_organization_key: bool
    replaced_ms: Milliseconds | None
    overlap_until_ms: Milliseconds | None
    overlap: bool


class StaffName(Record, frozen=True):
    """A staff member's name, from the node's `staff.toml` or the identity provider."""

    id: PrincipalId
    name: str


class StaffNameList(Record, frozen=True):
    names: tuple[StaffName, ...]


class StoredMessage(Record, frozen=True):
    """A message as `sender` sent it, in Base64, and the block time at which it was stored."""

    id: RecordId
    sender: str
    stored_ms: Milliseconds
    data: str


class StoredMessages(Record, frozen=True):
    """A page of messages in the order of their IDs. Pass `next` as `after` for the next page."""

    items: tuple[StoredMessage, ...]
    next: RecordId | None


class RejectedSource(Record, frozen=True):
    """A stored message that cannot be mapped now, and the error code that a sender would get."""

    id: RecordId
    code: str


class Remapped(Record, frozen=True):
    """The outcome of mapping a patient's messages again. `messages` were mapped, and `missing` ones
    are erased or were not kept. `changed` lists the records that were updated or created, and
    `skipped` those that the remaining messages do not fully explain. `left_out` counts the new
    resources that were not created because they could be outdated or duplicates."""

    messages: int
    missing: int
    changed: tuple[RecordId, ...]
    skipped: tuple[RecordId, ...]
    left_out: int
    rejected: tuple[RejectedSource, ...]


class ApproveApp(Record, frozen=True):
    """A request to approve an app. `consent` is the ID of the committed consent that the caller has
    granted to the app."""

    consent: ConsentId


class ApprovedApp(Record, frozen=True):
    """The URI that returns the browser to an approved app, with an OAuth authorization code. The
    browser must navigate there within a minute."""

    redirect: str
