"""Captures an EPCIS event: authorizes it, checks that it is new, applies it and records it.

A *binding* event must be consistent with the state, and changes it. A *non-binding* event is only
recorded, but recalls still use it to find the reporting member's patients. Both get a sequential
event number. Event ids are scoped by organization and by whether the event is binding, so no member
can take another's id, and a non-binding event cannot block a binding one.
"""

from typing import Final, assert_never

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.records.scopes import check_fresh
from ledger.request import Request
from ledger.schema.goods import (
    EVENT,
    EVENT_COUNT,
    EVENT_NUMBER,
    EventEntry,
    NumberEntry,
    SupplyCapture,
)
from ledger.schema.record import CATEGORY
from ledger.supply.custody import claim_on
from ledger.supply.dispensings import indexes_of
from ledger.supply.events import (
    attaching,
    claims,
    commissioning,
    counting,
    delivering,
    finishing,
    gaps,
    implied,
    noting,
    observing,
    packing,
    receiving,
    shipping,
    transforming,
    undoing,
    vouching,
)
from ledger.supply.events.event_context import FUTURE_MS, EventContext
from ledger.supply.events.facts import facts_of
from ledger.supply.events.metering import metered
from ledger.supply.events.steps import is_count, is_given, is_packing, rule_of
from ledger.supply.histories import next_event
from ledger.supply.late import draws, handovers, refills, returns, reviewing, settling, wards
from ledger.supply.late.arranging import Late
from ledger.supply.late.relocating import note_corrections
from ledger.supply.naming import subjects_at
from ledger.supply.quality import inherited, recalls, stand_ins, suspects
from ledger.supply.quality.late_reports import (
    follow_packing,
    follow_report,
    note_unpacking,
    restore_holds,
)
from ledger.supply.quality.readings import measure
from ledger.supply.quality.spoiled import follow_held_contents, follow_products, pass_on_quarantines
from ledger.supply.quality.verdicts import (
    WriteOffs,
    apply_verdict,
    defer_holds,
    hold_lots,
    hold_unmatched,
    leaving_quarantine,
)

_ADDING: Final = ("commission", "pack")
"""Kinds of event that create items, add contents or attach devices. Their temperature readings are
applied after that change, so that the new goods and devices are taken into account."""
_REMOVING: Final = ("unpack", "detach")
"""Kinds of event that remove contents. Any quality hold that such an event reports is placed before
the removal, so that the contents inherit it."""
_LACKING: Final = (
    *("supply.unknown_item", "supply.final", "supply.not_custodian", "supply.not_receiver"),
    *("supply.in_transit", "supply.not_in_transit", "supply.not_enough", "supply.unit_differs"),
)
"""The rejections which say that the member does not have the goods."""


def capture(request: Request, action: SupplyCapture) -> None:
    """Records an EPCIS event and, unless it is record-only (non-binding), updates its goods."""
    if request.principal.kind == "device":
        action = replace(action, from_device=True)
    if action.from_device and (action.declares_error or is_count(action)):
        # Neither reports a problem, and both can take held goods off the books.
        raise Rejected("sender.wrong_kind", "step")
    with metered(request.state, action):
        _capture(request, action)


def _capture(request: Request, action: SupplyCapture) -> None:
    organization = request.member
    _check_content(request, action)
    number = next_event(request.state)
    rule = rule_of(action)
    context = EventContext(request, organization, action, rule, number)
    _check_new(context)
    _check_time(context)
    if action.vouched and action.binding and not action.declares_error:
        vouching.check_intake(context)
        claims.check_sold(context)
        if claims.contest(context):
            context = EventContext(
                request, organization, replace(action, binding=False), rule, number
            )
            _check_new(context)
    elif action.awaits_sale and rule.effect == "receive" and not action.declares_error:
        vouching.check_announced(context)
    write_offs, before = WriteOffs(context), request.state.snapshot()
    try:
        write_offs.suspend()
        reversed_event = apply_event(context)
        if context.refusal:
            raise context.refusal
    except Rejected as rejection:
        request.state.discard()  # A half-applied event leaves containers that cannot be read.
        raise _explained(context, rejection) from None
    if action.despite_hold and not (context.uses_up and context.is_held):
        raise Rejected("supply.not_held", "despite_hold")
    if action.disputes:
        observing.dispute(context)
    _record(context, reversed_event)
    gaps.index_gaps(context, reversed_event)
    was_late = context.is_late
    context.timeline.refresh()
    refills.rearrange(context)
    settling.settle(context)
    refills.recount_uses(context)
    refills.recount_doses(context, before)
    write_offs.restore()
    inherited.correct_holds(context, before)
    if context.is_late and not was_late:
        _record(context, reversed_event)
    reviewing.review(context, before)
    returns.conserve_holds(context, before)
    handovers.update_indexes(context)
    follow_held_contents(context, before)
    note_corrections(context)
    settling.note_contradictions(context)
    recalls.follow_again(request, context.supplied)
    if action.binding:
        suspects.hold_arrivals(context, before)


def _explained(context: EventContext, rejection: Rejected) -> Rejected:
    """Returns the rejection to report for an event whose rule raised `rejection`."""
    action, is_lacking = context.action, rejection.code in _LACKING
    if context.refusal and not is_lacking:
        rejection = context.refusal
    lacking = dict(claims.conflicts(context)) if is_lacking else {}
    blamed = subjects_at(action, rejection.field) or lacking
    if any(it in lacking and claim_on(context.state, context.organization, it) for it in blamed):
        # The member has openly claimed these goods, so this is no evidence of fraud.
        return Rejected("supply.contested", rejection.field)
    if action.binding and _is_captured_elsewhere(context):
        # Partners forward the files that they receive. That is harmless, and must not be
        # recorded as evidence of fraud (`ledger.supply.queries.evidence`).
        return Rejected("supply.captured_by_another", "event")
    if action.declares_error and rejection.code == "supply.not_enough" and not action.may_wait:
        # A later event has taken the goods, which is no evidence of fraud either.
        return Rejected("supply.not_undoable", rejection.field)
    return rejection


def _check_content(request: Request, action: SupplyCapture) -> None:
    """Rejects an EPCIS event unless its document is encrypted with the organization's current key
    for the document's category."""
    content = action.content
    category = CATEGORY.get(request.state, request.author, content.category, request.author)
    if category is None:
        raise Rejected("category.not_open", "content.category")
    if category.epoch != content.epoch:
        raise Rejected("category.epoch_not_current", "content.epoch")
    author, now_ms = request.author, request.block.timestamp_ms
    try:
        check_fresh(request.state, author, content.category, author, content.epoch, now_ms)
    except Rejected as rejection:
        raise Rejected(rejection.code, f"content.{rejection.field}") from None


def _check_time(context: EventContext) -> None:
    action = context.action
    # A wrong clock on a ward must not hide a patient from recalls.
    may_be_misdated = not action.binding and (
        is_given(action)
        or is_packing(action)
        or context.rule.effect == "transform"
        or list(indexes_of(action))
    )
    if action.event_time_ms > context.now_ms + FUTURE_MS and not may_be_misdated:
        raise Rejected("supply.future_event", "event_time_ms")


def _check_new(context: EventContext) -> None:
    field = "event" if context.action.declaration is None else "declaration"
    if context.state.read(_number_key(context), EVENT_NUMBER) is not None:
        raise Rejected("supply.event_exists", field)


def _is_captured_elsewhere(context: EventContext) -> bool:
    """Returns True if another organization has already submitted an event with the same ID and
    content, which was applied to the state (as a binding event) and has not been reversed."""
    state, facts = context.state, facts_of(context.action)
    for _, found in state.scan(EVENT_NUMBER.prefix_for(_own_key(context.action)), EVENT_NUMBER):
        entry = EVENT.get(state, found.number)
        assert entry is not None, "an indexed event is missing from the state"
        if entry.binding and entry.error is None and entry.facts == facts:
            return True
    return False


def _number_key(context: EventContext) -> bytes:
    action = context.action
    return EVENT_NUMBER.key(_own_key(action), context.request.author, action.binding)


def _own_key(action: SupplyCapture) -> bytes:
    return action.event if action.declaration is None else action.declaration


def apply_event(context: EventContext) -> int | None:
    """Applies an EPCIS event to the state. Returns the number of the event it reverses, if any."""
    if context.action.declares_error:
        number = undoing.undo(context)
        context.settle()
        delivering.pass_on_holds(context)
        restore_holds(context)
        follow_products(context)
        return number
    if context.action.binding and is_count(context.action):
        counting.count(context)
    elif context.action.binding:
        _apply_binding(context)
    elif context.rule.effect == "transform":
        transforming.record(context)
    finishing.index_stated(context)
    return None


def _apply_binding(context: EventContext) -> None:
    effect = context.rule.effect
    suspects.hold_named(context)
    observing.skip_strays(context)
    noting.note_used(context)
    if effect not in _ADDING:
        measure(context)
    stand_ins.take_over(context)
    stand_ins.remember(context)
    hold_unmatched(context)
    vouching.take_container(context)
    draws.yield_to_unpacking(context)
    draws.yield_to_voiding(context)
    receiving.reopen_substitutes(context)
    wards.supply_return(context)
    delivering.expect_export(context)
    defer_holds(context)
    late = Late(context)
    late.arrange()
    implied.imply(context)
    inherited.free_picked(context)
    late.add_absent()
    if effect in _REMOVING:
        apply_verdict(context)
    _perform_unless_repeated(context, late)
    attaching.update_devices(context)
    context.skipped.clear()
    leaving = leaving_quarantine(context)
    context.settle()
    hold_lots(context, leaving)
    delivering.pass_on_holds(context)
    if effect in _ADDING:
        measure(context)
    if effect not in _REMOVING:
        apply_verdict(context)
    pass_on_quarantines(context)
    follow_report(context)
    follow_packing(context)
    note_unpacking(context)
    follow_products(context)


def _perform_unless_repeated(context: EventContext, late: Late) -> None:
    if not implied.is_repeat(context):
        with late.borrowing():
            _perform(context)
    elif context.rule.effect == "ship":
        # A late trip moves nothing, but its receiver had the goods.
        shipping.note_departures(context, (), ())
    elif context.verdict == "hold" and context.action.parent is not None:
        inherited.note_report(context, context.action.parent)


def _perform(context: EventContext) -> None:  # noqa: C901, PLR0912 - one visible match
    effect = context.rule.effect
    match effect:
        case "commission":
            commissioning.commission(context)
        case "pack":
            packing.link_packaging(context, 1, is_new=packing.pack(context))
        case "unpack":
            packing.unpack(context)
        case "ship":
            shipping.ship(context)
            # Goods that have already left must not be taken from the present stock, which may be
            # on hold. A shipping that brings a hold has to enter the delivery log first.
            for each in () if context.ships_held else context.action.quantities:
                receiving.complete_voidings(context, context.organization, each.item_class)
        case "receive":
            receiving.receive(context)
        case "accept":
            receiving.accept(context)
        case "void":
            receiving.void(context)
        case "finish":
            finishing.finish(context)
        case "use":
            finishing.use(context)
        case "transform":
            transforming.transform(context)
        case "detach":
            attaching.open_parent(context)
        case "observe":
            observing.observe(context)
        case _:
            assert_never(effect)


def _replaced_key(context: EventContext) -> bytes | None:
    """Returns the key of the recording that the event replaces, if the two have the same facts and
    no other event has replaced it."""
    action, state, author = context.action, context.state, context.request.author
    if not (action.replaces and action.binding) or action.declares_error:
        return None
    recorded, taken = (EVENT_NUMBER.get(state, action.replaces, author, it) for it in (False, True))
    entry = EVENT.get(state, recorded.number) if recorded else None
    if entry is None or (taken and taken.number != context.number):
        return None
    return action.replaces if entry.facts == facts_of(action) else None


def _record(context: EventContext, error: int | None) -> None:
    action, request, state = context.action, context.request, context.state
    entry = EventEntry(
        transaction=request.transaction_id,
        action_index=request.action_index,
        organization=context.organization,
        recorded_ms=context.now_ms,
        event=_own_key(action),
        kind=action.kind,
        action=action.action,
        step=action.step,
        disposition=action.disposition,
        conditions=action.conditions,
        binding=action.binding,
        event_time_ms=action.event_time_ms,
        parent=action.parent,
        receiver=action.receiver,
        shipment=context.shipment,
        min_mc=min((each.min_mc for each in action.readings), default=None),
        max_mc=max((each.max_mc for each in action.readings), default=None),
        tag=action.tag,
        declares_error=action.declares_error,
        error=error,
        facts=facts_of(action),
        before=context.before,
        content=action.content,
        holds_stock=bool(context.unmatched),
        vouched=action.vouched,
        despite_hold=action.despite_hold,
        late=context.is_late,
        excursion=context.excursion,
        only_devices=action.only_devices,
        reports_problem=context.verdict == "hold",
        stands_for=action.stands_for,
        whole=context.whole,
        from_device=action.from_device,
        replaces=_replaced_key(context),
    )
    number = NumberEntry(context.number)
    EVENT.put(state, context.number, entry=entry)
    state.write(_number_key(context), EVENT_NUMBER, number)
    if entry.replaces:
        EVENT_NUMBER.put(state, entry.replaces, request.author, True, entry=number)
    EVENT_COUNT.put(state, entry=number)
