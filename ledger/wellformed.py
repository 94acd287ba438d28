"""Stateless checks of actions, beyond the types of their fields."""

from collections.abc import Sequence
from typing import Final

from chain.card import check_card_content
from chain.errors import InvalidMessage
from chain.genesis import check_node
from chain.keys import check_encryption_key, check_public_key
from chain.text import check_text
from ledger.actions import Action
from ledger.ids import owner_of
from ledger.schema.care import EmergencyOpen, ErasureRequest
from ledger.schema.consent import AccessLog, AccessRequest, ConsentGrant, ProxyAppoint, ProxyKeys
from ledger.schema.consortium import (
    NodeAnnounce,
    OrganizationAdmit,
    OrganizationRemove,
    OrganizationRestore,
    ParametersChange,
    ProposalOpen,
)
from ledger.schema.discovery import DiscoveryAnswer, DiscoveryAsk
from ledger.schema.fields import BasisKind
from ledger.schema.goods import LotAmend, ProductRegister, SupplyCapture
from ledger.schema.identity import (
    KeyLease,
    KeyRotate,
    LeaseDelegate,
    OrganizationRekey,
    PrincipalEnroll,
)
from ledger.schema.person import PatientSeparate
from ledger.schema.quality import RecallAcknowledge, RecallOpen
from ledger.schema.record import RecordAmend, RecordPut
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from ledger.schema.stock import NoticePost
from ledger.supply.events.wellformed import check_capture, check_product, check_totals

_CITED_BYTES: Final = (32, 48)
"""The lengths of an emergency's id and of a consent's."""
CITING: Final[tuple[BasisKind, ...]] = ("consent", "emergency")
"""A logged read on one of these grounds must give the id of the consent or emergency behind it."""


def check_action(action: Action, field: str) -> None:  # noqa: C901, PLR0912, PLR0915 - one match
    """Raises `InvalidMessage` if `action` is malformed. `field` is its path in the error."""
    match action:
        case RecordPut() | RecordAmend():
            pass  # By far the most frequent actions, so they are matched first.
        case PrincipalEnroll():
            _check_keys(action, field)
            check_ordered(action.purposes, f"{field}.purposes")
        case KeyRotate() | PatientActivate() | RecoveryOpen():
            _check_keys(action, field)
        case ProxyAppoint():
            if action.keys is not None:
                _check_keys(action.keys, f"{field}.keys")
            check_ordered(action.permissions, f"{field}.permissions")
            check_ordered(action.categories, f"{field}.categories")
        case OrganizationRekey():
            check_encryption_key(action.encryption_key, f"{field}.encryption_key")
        case KeyLease():
            check_public_key(action.signing_key, f"{field}.signing_key")
        case LeaseDelegate():
            check_ordered(action.kinds, f"{field}.kinds")
        case ConsentGrant():
            _check_consent(action, field)
        case AccessRequest():
            check_ordered(action.purposes, f"{field}.purposes")
            check_ordered(action.categories, f"{field}.categories")
        case AccessLog():
            _check_access(action, field)
        case EmergencyOpen():
            check_ordered(action.categories, f"{field}.categories")
        case DiscoveryAsk():
            check_ordered(action.members, f"{field}.members")
        case DiscoveryAnswer():
            _check_hits(action, f"{field}.hits")
        case ErasureRequest():
            _check_erasure(action, field)
        case PatientSeparate():
            check_ordered(action.records, f"{field}.records")
            _check_owner(action.records, owner_of(action.change), field)
        case RecallOpen() | RecallAcknowledge():
            _check_quality(action, field)
        case NodeAnnounce():
            check_node(action.node, f"{field}.node")
        case ProposalOpen(subject=OrganizationAdmit(card=card) | OrganizationRestore(card=card)):
            check_card_content(card, f"{field}.subject.card")
        case ProposalOpen(subject=OrganizationRemove() as subject):
            _check_departure(subject, f"{field}.subject.loss")
        case ProposalOpen(subject=ParametersChange(values=values)):
            check_ordered([parameter.name for parameter in values], f"{field}.subject.values")
        case SupplyCapture():
            check_capture(action, field)
        case ProductRegister():
            check_product(action, field)
        case LotAmend():
            check_text(action.reason, f"{field}.reason")
        case NoticePost():
            check_text(action.text, f"{field}.text")
            check_totals(() if action.quantity is None else (action.quantity,), f"{field}.quantity")
        case _:
            pass


def _check_keys(
    action: PrincipalEnroll | KeyRotate | ProxyKeys | PatientActivate | RecoveryOpen,
    field: str,
) -> None:
    if action.signing_key is None and action.encryption_key is None:
        raise InvalidMessage("key.nothing_new", f"{field}.signing_key", "no new key is given")
    if action.signing_key is not None:
        check_public_key(action.signing_key, f"{field}.signing_key")
    if action.encryption_key is not None:
        check_encryption_key(action.encryption_key, f"{field}.encryption_key")


def check_ordered[Ordered: (bytes, str)](values: Sequence[Ordered], field: str) -> None:
    """Requires distinct values in ascending order, so that a set has exactly one encoding."""
    if list(values) != sorted(set(values)):
        raise InvalidMessage("action.not_in_order", field, "the list must be sorted and distinct")


def _check_departure(subject: OrganizationRemove, field: str) -> None:
    check_text(subject.loss, field)
    # A loss has exactly one cause: there is no successor, or the successor gets only some keys.
    causes = (subject.successor is None) + bool(subject.lost_keys)
    if causes != bool(subject.loss):
        cause = "name a successor or describe what is lost; give both only together with lost keys"
        raise InvalidMessage("organization.unclear_succession", field, cause)


def _check_consent(action: ConsentGrant, field: str) -> None:
    check_ordered(action.purposes, f"{field}.purposes")
    check_ordered(action.categories, f"{field}.categories")
    period = action.data_period
    if period is not None and period.end_ms <= period.start_ms:
        raise InvalidMessage("action.empty_period", f"{field}.data_period", "the period is empty")


def _check_access(action: AccessLog, field: str) -> None:
    check_ordered(action.records, f"{field}.records")
    wholly = action.category is not None and action.author is not None
    partly = action.category is not None or action.author is not None
    if action.basis == "lookup":
        is_clear = not (partly or action.records or action.deferred or action.user)
    else:
        is_clear = wholly != bool(action.records) and partly == wholly
    if not is_clear:
        raise InvalidMessage(
            "access.unclear_target",
            f"{field}.records",
            "specify either records, or a category and its author; a lookup has neither",
        )
    _check_owner(action.records, owner_of(action.access), field)
    if len(action.cited or b"") not in (_CITED_BYTES if action.basis in CITING else (0,)):
        raise InvalidMessage(
            "access.unclear_basis",
            f"{field}.cited",
            "an access based on a consent or an emergency must give its id; others must give none",
        )


def _check_owner(records: Sequence[bytes], patient: bytes, field: str) -> None:
    if any(owner_of(record) != patient for record in records):
        raise InvalidMessage(
            "access.foreign_record", f"{field}.records", "the record belongs to another patient"
        )


def _check_hits(action: DiscoveryAnswer, field: str) -> None:
    check_ordered([hit.patient for hit in action.hits], field)
    if len(action.hits) > 1 and any(hit.grade != "possible" for hit in action.hits):
        raise InvalidMessage("discovery.unclear_grades", field, "several hits are only possible")


def _check_erasure(action: ErasureRequest, field: str) -> None:
    check_ordered(action.records, f"{field}.records")
    if action.records and action.category is not None:
        raise InvalidMessage(
            "erasure.unclear_scope",
            f"{field}.records",
            "specify either a category or records, but not both",
        )


def _check_quality(action: RecallOpen | RecallAcknowledge, field: str) -> None:
    match action:
        case RecallOpen():
            check_ordered(action.scope, f"{field}.scope")
        case RecallAcknowledge():
            check_totals(action.held, f"{field}.held")
            check_totals(action.dispensed, f"{field}.dispensed")
            if action.notified > action.resolved:
                raise InvalidMessage(
                    "recall.unclear_counts",
                    f"{field}.notified",
                    "more patients are counted as notified than as identified",
                )
