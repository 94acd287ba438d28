"""A subscription as it is stored, and its conversion from and to a FHIR resource (R4 §2.46)."""

import hmac
import re
from collections.abc import Collection
from typing import Any, Final

from msgspec.structs import replace

from chain.codec import Codec
from chain.errors import InvalidMessage
from chain.types import Milliseconds, PrincipalId, Unsigned
from client.redacted import Redacted
from gateway.core.webhooks import DeliveryError, Terms, check_target
from gateway.fhir.identity import instant, to_milliseconds
from gateway.fhir.names import Resource
from gateway.fhir.outcome import FhirProblem, problem
from gateway.fhir.validation import validate
from gateway.repository.context import Context
from gateway.repository.subscriptions.criteria import check_criteria, with_mark
from ledger import queries

NAMESPACE: Final = "fhir_subscriptions"
CONSENTS_NAMESPACE: Final = "fhir_consent_subscriptions"
"""The subscriptions to consents are kept apart, where 0.1.0rc2 does not look after a rollback."""
SINCE_HEADER: Final = "Medlock-Since"
TEXT_CHARACTERS_MAX: Final = 2_048
HEADERS_MAX: Final = 16
TERMS: Final = Terms(
    setting="subscription_hosts",
    field="endpoint",
    target="subscription.target",
    refused="subscription.receiver_",
    slow="subscription.receiver_slow",
    unreachable="subscription.receiver_unreachable",
)
_MODIFIERS: Final = frozenset({"implicitRules", "modifierExtension"})
"""The elements that can change a resource's meaning. Other unused ones are ignored."""
_HEADER: Final = re.compile(r"([A-Za-z0-9_-]{1,128}): *([!-~][ -~]{0,4095})")
_OWN_HEADERS: Final = re.compile(
    r"host|connection|content-(length|encoding)|transfer-encoding|expect|upgrade|medlock-.*",
    re.IGNORECASE,
)
"""The headers that decide where a request goes and ends, and Medlock's own."""


class FhirSubscription(Redacted, frozen=True):
    """A subscription of the service `caller`, which ends with that service's `term`.

    `patients` are those whom the criteria name. Blocks up to the time `examined_ms` are done.
    Unlike a height, that stays true if the network loses blocks. `pending_ms` is the earliest
    `lastUpdated` of the matches that the receiver has not acknowledged, or None.
    """

    id: bytes
    caller: PrincipalId
    term: Unsigned
    base: str
    reason: str
    criteria: str
    patients: tuple[PrincipalId, ...]
    endpoint: str
    headers: tuple[tuple[str, str], ...]
    end_ms: Milliseconds | None
    examined_ms: Milliseconds
    pending_ms: Milliseconds | None


STORED: Final = Codec[FhirSubscription](FhirSubscription, name="subscription", bytes_max=1 << 17)


def from_resource(context: Context, resource: Resource, hosts: Collection[str]) -> FhirSubscription:
    """Returns the new subscription that the caller asks for, or raises `FhirProblem`. Blocking."""
    if invalid := validate(resource):
        raise invalid
    sent: dict[str, Any] = resource
    chain, caller = context.store.chain, context.requester.principal
    if not _MODIFIERS.isdisjoint(sent):
        raise _unsupported("no modifierExtension or implicitRules", "")
    if sent["status"] not in {"requested", "active"}:
        raise _unsupported("requested or active", ".status")
    for name in ("reason", "criteria"):
        if len(sent[name]) > TEXT_CHARACTERS_MAX:
            raise _unsupported(f"at most {TEXT_CHARACTERS_MAX} characters", f".{name}")
    end_ms = to_milliseconds(sent.get("end", ""))
    if "end" in sent and (end_ms is None or end_ms <= chain.clock.wall_ms()):
        raise _unsupported("a time in the future", ".end")
    criteria = with_mark(sent["criteria"])
    return FhirSubscription(
        id=_new_id(context),
        caller=caller,
        term=queries.term_of(chain.state, caller),
        base=context.caller.base,
        reason=sent["reason"],
        criteria=criteria,
        patients=check_criteria(context, criteria),
        endpoint=_endpoint(sent["channel"], hosts),
        headers=_headers(sent["channel"].get("header", ())),
        end_ms=end_ms,
        examined_ms=chain.tip().timestamp_ms,
        pending_ms=None,
    )


def is_repeat(sent: FhirSubscription, earlier: FhirSubscription) -> bool:
    """Returns whether both subscriptions were asked for with the same resource."""
    return replace(sent, examined_ms=earlier.examined_ms, pending_ms=earlier.pending_ms) == earlier


def _new_id(context: Context) -> bytes:
    """Returns the same ID for each request of one caller with one idempotency key."""
    key = context.caller.idempotency_key
    if key is None:
        return context.store.chain.random(16)
    secret = context.store.vault.derive_for_ids(b"subscribe")
    named = ascii((context.requester.principal.hex(), key)).encode()
    return hmac.digest(secret, named, "sha256")[:16]


def _endpoint(channel: dict[str, Any], hosts: Collection[str]) -> str:
    if channel.get("type") != "rest-hook" or channel.keys() & {"payload", *_MODIFIERS}:
        raise _unsupported("a rest-hook with an endpoint and headers, and no payload", ".channel")
    endpoint: str = channel.get("endpoint", "")
    try:
        check_target(endpoint, hosts, TERMS)
    except InvalidMessage as error:
        raise problem(422, error.code, error.cause, "Subscription.channel.endpoint") from None
    return endpoint


def _headers(lines: Collection[str]) -> tuple[tuple[str, str], ...]:
    if len(lines) > HEADERS_MAX:
        raise _unsupported(f"at most {HEADERS_MAX} headers", ".channel.header")
    headers = []
    for line in lines:
        found = _HEADER.fullmatch(line)
        if found is None or _OWN_HEADERS.fullmatch(found[1]):
            expected = "Name: value in ASCII, and no header that the gateway sets"
            raise _unsupported(expected, ".channel.header")
        headers.append((found[1], found[2]))
    return tuple(headers)


def _unsupported(expected: str, path: str) -> FhirProblem:
    text, fix = f"expected {expected}", "see docs/reference/fhir-subscriptions.md"
    return problem(422, "subscription.unsupported", text, f"Subscription{path}", fix=fix)


def to_resource(subscription: FhirSubscription, error: DeliveryError | None) -> Resource:
    """Returns the Subscription resource, without the headers, which are usually credentials."""
    resource: Resource = {
        "resourceType": "Subscription",
        "id": subscription.id.hex(),
        "status": "active",
        "reason": subscription.reason,
        "criteria": subscription.criteria,
        "channel": {"type": "rest-hook", "endpoint": subscription.endpoint},
    }
    if subscription.end_ms is not None:
        resource["end"] = instant(subscription.end_ms)
    if error is not None:
        resource["status"] = "error"
        resource["error"] = f"failing since {instant(error.since_ms)}: {error.fault.detail}"
    return resource
