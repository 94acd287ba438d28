"""Works out which receipts and voidings of an unpacked amount get the holds of its shippings.

A quantity does not say which goods it means, so each member holds the most damaged goods that it
can have got. That depends only on the events and their times, not on their order of arrival. All
quantities are in millionths of the lot's unit.
"""

from collections import Counter
from collections.abc import Collection
from itertools import accumulate
from operator import add

from msgspec.structs import replace

from ledger.schema.goods import NEVER
from ledger.schema.stock import DeliveryLine
from ledger.supply.amounts import LOT_MILLIONTHS_MAX
from ledger.supply.holdings import parts_of


def takers_of(lines: list[DeliveryLine], receiver: str) -> dict[str, list[int]]:
    """Returns the indexes of the lines that can bring holds to each member's stock."""
    member = parts_of(receiver)[0]
    takers: dict[str, list[int]] = {member: []}
    for index, line in enumerate(lines):
        if line.kind in {"received", "implied"}:
            takers[member].append(index)
        elif line.kind == "voided" and line.sender is not None:
            takers.setdefault(line.sender, []).append(index)
    return takers


def with_shares(lines: list[DeliveryLine], receiver: str) -> list[DeliveryLine]:
    """Returns `lines` with the holds that their receipts and voidings get."""
    found = list(lines)
    for takers in takers_of(lines, receiver).values():
        for index, share in share_holds(lines, takers)[0].items():
            found[index] = replace(lines[index], held=share)
    return found


def last_gap(lines: list[DeliveryLine], receiver: str) -> int:
    """Returns the time of the last shipping whose goods had already arrived, or 0. Returns `NEVER`
    if too few goods are in transit for the holds that have yet to arrive."""
    takers = sorted(it for each in takers_of(lines, receiver).values() for it in each)
    underway = sum([it.count if it.is_shipping else -it.count for it in lines])
    found = [at for at, it in zip(oldest_first(lines)[1], lines, strict=True) if at != it.at_ms]
    return max(found, default=0) if share_holds(lines, takers)[1][None] <= underway else NEVER


def share_holds(
    lines: list[DeliveryLine], takers: Collection[int]
) -> tuple[Counter[int], Counter[str | None]]:
    """Returns the amount to hold for each of one member's `takers`, which are indexes of `lines`.
    Also returns how much more may be on its way from each sender, and from anyone (None)."""
    likely, times = oldest_first(lines)
    most, coming = _worst_case(lines, takers, times)
    # A hold belongs to its likely receipt, so that releasing an earlier delivery does not end it.
    shares = Counter({it: likely[it] for it in takers})
    for index in takers:
        shares[index] += max(min(most[index] - likely[index], most.total() - shares.total()), 0)
    return shares, coming


def oldest_first(lines: list[DeliveryLine]) -> tuple[Counter[int], list[int]]:
    """Returns the held goods that each line gets if no shipment overtakes another. Also returns the
    lines' times, with those that are dated too early moved to their shippings."""
    left = {index: it.count for index, it in enumerate(lines) if it.is_shipping}
    found, times = Counter[int](), [it.at_ms for it in lines]
    for index, line in enumerate(lines):
        wanted = 0 if line.is_shipping else line.count
        named = [it for it in left if line.sender and lines[it].sender in {None, line.sender}]
        for source in (*named, *left) if wanted else ():
            if part := min(wanted, left[source]):
                shipping = lines[source]
                found[index] += min(part, max(left[source] - shipping.count + shipping.held, 0))
                times[index] = max(times[index], shipping.at_ms)
                left[source] -= part
                wanted -= part
    return found, times


def shipping_times(lines: list[DeliveryLine], takers: Collection[int]) -> dict[int, int]:
    """Returns when the last holds that `takers` can have got were shipped, by the takers' times."""
    held, times = [it.at_ms for it in lines if it.is_shipping and it.held], oldest_first(lines)[1]
    return {
        lines[at].at_ms: max((it for it in held if it <= times[at]), default=min(held, default=0))
        for at in takers
    }


def _worst_case(
    lines: list[DeliveryLine], takers: Collection[int], times: list[int]
) -> tuple[Counter[int], Counter[str | None]]:
    """Returns the held goods that `takers` get if they take those first, and all other lines take
    them last. Also returns those that are left."""
    senders = dict.fromkeys([None, *(it.sender for it in lines)])
    # These have the most that can be on its way from each sender, and the total under None.
    held, free = Counter[str | None](), Counter[str | None]()
    found = Counter[int]()
    for index in sorted(range(len(lines)), key=lambda it: (times[it], not lines[it].is_shipping)):
        line = lines[index]
        if line.is_shipping:
            for sender in (None, line.sender) if line.sender else senders:
                held[sender] += line.held
                free[sender] += line.count - line.held
            continue
        part = min(line.count, held[line.sender])
        if index in takers:
            found[index] = part
        elif line.kind == "used":
            part = 0  # Otherwise, a backdated shipping could make its hold vanish.
        else:
            part = min(part, max(line.count - free[line.sender], 0))
        for amounts, taken in ((held, part), (free, line.count - part)):
            amounts.subtract({None: taken, line.sender: taken})
            for sender in senders:
                amounts[sender] = max(min(amounts[sender], amounts[None]), 0)
    return found, held


def voidable(lines: list[DeliveryLine], sender: str, at_ms: int) -> int:
    """Returns how much a sender can void at `at_ms`, so that every receipt can still have had a
    shipment that was on its way at its time."""
    lines = sorted(lines, key=lambda it: (it.at_ms, not it.is_shipping))
    changes = [it.count if it.is_shipping else -it.count for it in lines]
    own = [change * (it.sender == sender) for it, change in zip(lines, changes, strict=True)]
    voided = ((it.is_shipping or it.kind == "voided") and it.at_ms <= at_ms for it in lines)
    sent = [change * counts for change, counts in zip(own, voided, strict=True)]
    # A voiding cancels the latest shippings, so it needs no goods from before those.
    later = [sum(sent) - it for it in accumulate(sent, initial=0)]
    levels = map(min, accumulate(changes, initial=0), accumulate(own, initial=0))
    return max(min(map(add, levels, later)), 0)


def summarize(lines: list[DeliveryLine]) -> list[DeliveryLine]:
    """Returns up to two lines for what the oldest `lines` leave on its way."""
    count = held = 0
    for line in lines:
        sign = 1 if line.is_shipping else -1
        count += sign * line.count
        held += 0 if line.kind == "voided" else sign * line.held
    at_ms, size = lines[-1].at_ms, min(abs(count), LOT_MILLIONTHS_MAX)
    if count < 0:
        return [DeliveryLine(at_ms, "used", None, size)]
    held = min(max(held, 0), size)
    shippings = [it for it in lines if it.is_shipping]
    return [
        DeliveryLine(at_ms, "shipped", _sender([it for it in shippings if it.held]), held, held),
        DeliveryLine(at_ms, "shipped", _sender([it for it in shippings if it.count]), size - held),
    ]


def _sender(lines: list[DeliveryLine]) -> str | None:
    senders = {it.sender for it in lines}
    return senders.pop() if len(senders) == 1 else None
