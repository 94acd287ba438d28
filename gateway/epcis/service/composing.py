"""Validates the events in EPCIS documents and converts them to `supply.capture` actions.

This is CPU-intensive, so call it in a thread.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from chain.errors import InvalidMessage
from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey
from client.crypto.product_key import not_shared
from client.epcis.document import Document, parse_document
from client.epcis.events import Event
from client.epcis.facts import parties_named, products_named
from client.epcis.faults import Fault, InvalidDocument
from client.epcis.outsiders import addressed, as_intake
from client.epcis.planning import (
    PLAN_BYTES_MAX,
    CaptureOptions,
    PlannedEvent,
    PlanTooLarge,
    plan,
    recordings,
)
from client.event_capture import EVENTS_MAX as TRANSACTION_EVENTS_MAX
from client.event_capture import (
    NO_CONTENT,
    CapturedEvent,
    EventToCapture,
    add_event,
    readers_category,
    readers_of,
)
from client.wallets.key_replacement import without_pending_organization_keys
from gateway.core.chain import Chain
from gateway.epcis.problem import EpcisProblem
from gateway.epcis.service.jobs import EVENTS_MAX
from gateway.epcis.service.product_keys import ProductKeys
from gateway.records.writing import Destination
from ledger.ids import event_category
from ledger.rules import weight_of
from ledger.schema.goods import PRODUCT, EventContent, SupplyCapture
from ledger.schema.identity import ORGANIZATION_KEY
from ledger.schema.supply_fields import NAMES_MAX
from ledger.state import StateReader, decoded
from ledger.supply.queries.items import organization_at

_NO_KEY: Final = bytes(32)


class Composer:
    """Builds the `supply.capture` ledger actions for the events that the gateway captures."""

    def __init__(self, chain: Chain, products: ProductKeys) -> None:
        self._chain = chain
        self._products = products

    def read(
        self, raw: bytes, options: CaptureOptions, *, single: bool = False
    ) -> tuple[PlannedEvent, ...]:
        """Parses `raw` and returns its events (exactly one if `single`), ready for capture.

        Raises `EpcisProblem`: 400 with all validation errors, or 413 if the document is too large.
        """
        document = _parsed(raw)
        events = document.events
        if single and len(events) != 1:
            raise invalid((Fault("epcis.one_event", "", "expected exactly one event"),))
        if not events:
            raise invalid(
                (Fault("epcis.no_event", "/epcisBody/eventList", "expected at least one event"),)
            )
        wallet, state = self._chain.wallet, decoded(self._chain.state)
        hashes = (each.public.hash for each in wallet.organization_keys)
        entries = [ORGANIZATION_KEY.get(state, self._chain.member, each) for each in hashes]
        wallet = without_pending_organization_keys(wallet, entries)
        try:
            planned = plan(events, options, wallet)
            if options.intake:
                planned = as_intake(planned, raw, document.products, wallet)
            parties = partial(parties_of, self._chain.state)
            planned = addressed(planned, self._chain.member, parties)
        except InvalidDocument as error:
            raise invalid(error.faults) from None
        except PlanTooLarge:
            raise _too_large_together() from None
        if single and len(planned) > 1:
            raise _too_large(
                planned[0], "the event has too many items; use POST /capture, which splits it"
            )
        if len(planned) > EVENTS_MAX:
            raise too_many_events(EVENTS_MAX)
        return planned

    def check_fits(self, events: Sequence[PlannedEvent]) -> None:
        """Raises `EpcisProblem` if `events` do not fit in one transaction, or if they have serial
        numbers that must be hashed with a manufacturer's key that this organization lacks."""
        if len(events) > TRANSACTION_EVENTS_MAX:
            raise too_many_events(TRANSACTION_EVENTS_MAX)
        weights = [self._weight(each) for each in events]
        maximum = self._chain.parameters().transaction_weight_max
        for each, weight in zip(events, weights, strict=True):
            if weight > maximum:
                raise _too_large(each, "the event changes too much for one ledger transaction")
        if sum(weights) > maximum:
            raise _limit_exceeded(
                "epcis.too_heavy",
                f"the events could cause {sum(weights)} ledger writes, which exceeds "
                f"transaction_weight_max ({maximum})",
                fix="send fewer events, or use GS1-Capture-Error-Behaviour: proceed",
            )

    def _weight(self, event: PlannedEvent) -> int:
        try:
            return weight_of(self.action_of(event))
        except InvalidMessage as error:
            if error.code == "facts.too_many":
                raise _too_large(event, error.cause) from None
            # The job reports this error later, as it does ledger rejections.
            return 0

    def destination(self, event: PlannedEvent) -> Destination:
        """Returns the owner and record category that select the encryption key for `event`. Each
        set of members that may read events has its own category, and therefore its own key."""
        owner = self._chain.owner
        if event.visibility == "consortium":
            return Destination(owner, event_category())
        parsed = event.parsed()
        state = self._chain.state
        manufacturers = manufacturers_of(state, parsed)
        readers = readers_of(parsed, self._chain.member, parties_of(state, parsed), manufacturers)
        return Destination(owner, readers_category(event.visibility, readers), readers)

    def add(
        self,
        builder: TransactionBuilder,
        events: Sequence[tuple[PlannedEvent, CategoryKey]],
        corrected: Mapping[PlannedEvent, bytes],
    ) -> list[CapturedEvent]:
        """Adds a capture action to `builder` for each (event, encryption key) pair. `corrected`
        maps each error declaration to the ledger's hash of the event that it declares wrong. An
        invalid event raises `InvalidMessage` with a field path such as `actions[2].items`."""
        captured = []
        for index, (each, key) in enumerate(events):

            def facts(
                named: bytes, content: EventContent, each: PlannedEvent = each
            ) -> SupplyCapture:
                return self.facts(each, named, content)

            try:
                event = EventToCapture(each.id, each.document, facts, corrected.get(each))
                captured.append(add_event(builder, event, key))
            except InvalidMessage as error:
                field = f"actions[{index}].{error.field}"
                raise InvalidMessage(error.code, field, error.cause) from None
        return captured

    def action_of(self, event: PlannedEvent) -> SupplyCapture:
        """Returns the `supply.capture` action for `event`, with placeholders for the event's
        identifying hash and encrypted document. Use it to inspect the action, not to submit it."""
        return self.facts(event, _NO_KEY, NO_CONTENT)

    def facts(self, event: PlannedEvent, named: bytes, content: EventContent) -> SupplyCapture:
        """Returns the `supply.capture` action for `event`. `named` is the hash under which the
        ledger will store it, and `content` describes its encrypted document. Raises `EpcisProblem`
        (422) if this organization lacks the key needed to hash the event's serial numbers."""
        parsed = event.parsed()
        parties = parties_of(self._chain.state, parsed)
        hidden: dict[str, bytes] = {}
        for gtin, secret in self._products.hidden_in(parsed).items():
            if secret is None:
                raise _key_not_ours(event, gtin)
            hidden[gtin] = secret
        return event.action(parsed, named, content, parties, hidden)

    def recordings(self, event: PlannedEvent, code: str) -> tuple[PlannedEvent, ...]:
        """Returns the events to try in place of `event`, which the ledger rejected with the error
        `code`, so that recalls still find the goods or their use is blocked."""
        parties = parties_of(self._chain.state, event.parsed())
        return recordings(event, code, parties, self._chain.clock.wall_ms())


def parties_of(state: StateReader, event: Event) -> Mapping[str, str]:
    """Maps each GLN in `event` to the member that it is registered to. Omits unknown GLNs."""
    found = {gln: organization_at(state, gln) for gln in parties_named(event)}
    return {gln: member for gln, member in found.items() if member is not None}


def manufacturers_of(state: StateReader, event: Event) -> Mapping[str, str]:
    """Returns the registered manufacturer of each GTIN in `event`."""
    view = decoded(state)
    found = {gtin: PRODUCT.get(view, gtin) for gtin in products_named(event)}
    return {gtin: each.manufacturer for gtin, each in found.items() if each and each.manufacturer}


def _parsed(raw: bytes) -> Document:
    try:
        return parse_document(raw)
    except InvalidDocument as error:
        raise invalid(error.faults) from None


def _key_not_ours(event: PlannedEvent, gtin: str) -> EpcisProblem:
    error = not_shared(gtin)
    return EpcisProblem(
        422,
        "ValidationException",
        error.code,
        error.cause,
        field=event.pointer(),
        fix=error.fix,
    )


def invalid(faults: Sequence[Fault]) -> EpcisProblem:
    """Returns the 400 error that lists `faults`, the validation errors of a document to capture."""
    first = faults[0]
    return EpcisProblem(
        400,
        "ValidationException",
        first.code,
        first.cause,
        field=first.pointer,
        extra={
            "errors": [
                {"code": each.code, "field": each.pointer, "detail": each.cause} for each in faults
            ]
        },
    )


def _limit_exceeded(
    code: str, detail: str, fix: str, field: str = "/epcisBody/eventList"
) -> EpcisProblem:
    return EpcisProblem(413, "CaptureLimitExceededException", code, detail, field=field, fix=fix)


def _too_large(event: PlannedEvent, detail: str) -> EpcisProblem:
    return _limit_exceeded(
        "epcis.event_too_large",
        detail,
        field=event.pointer(),
        fix=f"split the event into several with at most {NAMES_MAX:,} individual items each",
    )


def _too_large_together() -> EpcisProblem:
    return _limit_exceeded(
        "epcis.events_too_large",
        f"the events exceed {PLAN_BYTES_MAX >> 20} MiB when each includes its @context",
        fix="send fewer events, or use a smaller @context",
    )


def too_many_events(maximum: int) -> EpcisProblem:
    """Returns the 413 error for a request with more than `maximum` events."""
    return _limit_exceeded(
        "epcis.too_many_events",
        f"the request has more than {maximum} events",
        fix="send fewer events, or use GS1-Capture-Error-Behaviour: proceed",
    )
