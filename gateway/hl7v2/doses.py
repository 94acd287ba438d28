"""Combines the RXA segments about one patient, vaccine and day into one Immunization.

A recall must find every lot that was given, so a dose stays until an RXA clearly corrects it. The
Immunization lists its RXAs in extensions, to tell which of them a later one is about.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from client.bundle import objects_at
from client.fhir_json import Value, canonical
from gateway.fhir.goods import as_used, goods_in, goods_used, is_placeholder
from gateway.fhir.names import EXTENSION, Resource, part
from gateway.fhir.search.extract import VALUES_MAX

DOSE: Final = f"{EXTENSION}dose"
_GIVEN: Final = "completed"


class Dose(NamedTuple):
    """One RXA, with `""` for what it does not state. The lot `""` deletes the stored lots."""

    order: str
    action: str
    status: str
    lots: Sequence[str]
    goods: Sequence[Resource]
    gtin: str

    @property
    def is_given(self) -> bool:
        return self.action != "D" and self.status in ("", _GIVEN)

    @property
    def names_goods(self) -> bool:
        return bool(self.lots or self.goods or self.gtin)

    def has_order_of(self, other: "Dose") -> bool:
        return bool(self.order) and self.order == other.order

    def includes(self, other: "Dose") -> bool:
        has_lots = set(other.lots) <= set(self.lots) and other.gtin in ("", self.gtin)
        return has_lots and set(map(canonical, other.goods)) <= set(map(canonical, self.goods))


def goods_of_code(code: Value) -> tuple[list[Resource], str]:
    """Returns the `goods` and `gtin` of a dose whose vaccine has this `code`."""
    found = list(islice(goods_in({"vaccineCode": code}), VALUES_MAX + 1))
    if len(found) == 1 and not any(found[0][1:]):
        return [], found[0][0]
    return list(map(as_used, found)), ""


def divide(sent: Sequence[Dose], stored: Sequence[Resource]) -> tuple[list[list[Dose]], bool]:
    """Divides the RXAs `sent` among the Immunizations that a merged patient has for one vaccine and
    day. Also returns whether one of them may have meant a dose that stays."""
    known, is_unclear = list(map(_stored_doses, stored)), False
    shares: list[list[Dose]] = [[] for _ in stored]
    for new in sent:
        ordered = [at for at, doses in enumerate(known) if any(map(new.has_order_of, doses))]
        alike = [at for at, doses in enumerate(known) if any(it.includes(new) for it in doses)]
        if ordered or (len(alike) == 1 and (new.lots or new.goods)):
            for at in ordered or alike:
                shares[at].append(new)
        elif new.action not in ("U", "D"):
            shares[min(alike, default=0)].append(new)
        else:
            is_unclear = True
            if new.is_given:
                shares[min(alike, default=0)].append(new._replace(action=""))
    return shares, is_unclear


def with_doses(
    changes: Resource, sent: Sequence[Dose], stored: Resource, *, is_late: bool = False
) -> tuple[Resource, bool]:
    """Returns the `changes` that the RXAs `sent` make to the Immunization `stored`, and whether one
    of them may have meant a dose that stays. A late message can only add doses."""
    doses = _stored_doses(stored)
    if is_late:
        changes = {}
        sent = [it._replace(action="") for it in sent if it.is_given and it.names_goods]
        if not sent:
            return {}, False
        if stored.get("status") != _GIVEN:  # What overtook the message may have corrected it.
            doses, sent = [], [*sent, *doses]
    is_unclear = False
    for each in sent:
        is_unclear |= not _add(doses, each, sent)
    is_given = any(each.is_given for each in doses)
    if is_late and not is_given:
        return {}, False
    if is_given and not any(each.is_given for each in sent):
        changes = {name: each for name, each in changes.items() if name == "identifier"}
    after = _summary(doses, (stored | changes).get("vaccineCode"))
    if is_given and any(each.status == "not-done" for each in (*doses, *sent)):
        after["statusReason"] = None
    goods = after.pop("extension", goods_used(changes) or goods_used(stored))
    extensions = [*(goods if isinstance(goods, list) else ()), *map(_extension, doses)]
    return changes | after | {"extension": extensions}, is_unclear and is_given


def _add(doses: list[Dose], new: Dose, sent: Sequence[Dose]) -> bool:
    """Applies `new` to `doses`. Returns False if it is neither a new dose nor corrects one."""
    if doses and new.action in ("", "U") and not (new.status or new.lots or new.goods):
        return True
    if new.is_given and new.action != "U":
        new = new._replace(action="", status=_GIVEN, lots=[*filter(None, new.lots)])
        repeated = (it for it in doses if new.order in ("", it.order) and it.includes(new))
        if not any(it.is_given for it in repeated):
            doses.append(new)
        return True
    fits = _corrected(doses, new, sent)
    if len(fits) == 1:
        doses.remove(old := fits[0])
        # A lot such as UNKNOWN corrects nothing, but a real one can look like that too.
        kept = old.lots if all(it and is_placeholder(it) for it in new.lots) else ()
        new = Dose(
            old.order or new.order,
            new.action,
            new.status or old.status,
            [*dict.fromkeys((*kept, *new.lots))],
            new.goods or old.goods,
            new.gtin or old.gtin,
        )
    if (new := new._replace(lots=[*filter(None, new.lots)])) not in doses:
        doses.append(new)
    return len(fits) == 1 or not any(it.is_given for it in doses if it is not new)


def _corrected(doses: list[Dose], new: Dose, sent: Sequence[Dose]) -> list[Dose]:
    """Returns the doses that `new`, which is an update, a deletion or not given, may be about."""
    ordered = [it for it in doses if new.has_order_of(it)]
    if not ordered and new.action not in ("U", "D"):
        return []
    live = [it for it in ordered or doses if it.action != "D"]
    if new.order and not (ordered or new.is_given or new.lots or new.goods):
        # Nothing connects it to a lot that was given under another order number.
        live = [it for it in live if not (it.order and it.is_given and it.names_goods)]
    fits = [it for it in live if it.includes(new)]
    if not fits:  # Another lot is a correction, unless the message has more RXAs for that dose.
        is_alone = sum(it.order == new.order or not ordered for it in sent) == 1
        may_replace = is_alone and (new.is_given or (ordered and new.action in ("U", "D")))
        fits = [it for it in live if may_replace or not (it.lots or it.goods)]
    alike = [it for it in fits if new.status in ("", it.status or _GIVEN)]
    return alike if alike or (new.action == "D" and not ordered) else fits


def _summary(doses: Sequence[Dose], code: Value) -> Resource:
    """Returns what `doses` say about an Immunization whose vaccine has this `code`."""
    if given := [each for each in doses if each.is_given]:
        lots = dict.fromkeys(lot for each in given for lot in each.lots)
        used = [it for each in given for it in each.goods]
        # The code is that of the latest RXA, and must not hide another dose's product.
        if {each.gtin for each in given} != {goods_of_code(code)[1]}:
            stated = ((each.gtin, it, "") for each in given for it in each.lots or [""])
            used += map(as_used, filter(any, stated))
        goods: list[Value] = [*{canonical(it): it for it in used}.values()]
        return {"status": _GIVEN, "lotNumber": ", ".join(lots) or None, "extension": goods}
    return {"status": "not-done" if any(it.action != "D" for it in doses) else "entered-in-error"}


def _extension(dose: Dose) -> Resource:
    texts = [*zip(Dose._fields, dose[:3], strict=False), *(("lot", it) for it in dose.lots)]
    texts.append(("gtin", dose.gtin))
    parts: list[Value] = [part(name, valueString=text) for name, text in texts if text]
    return {"url": DOSE, "extension": [*parts, *dose.goods]}


def _stored_doses(stored: Resource) -> list[Dose]:
    """Returns the listed doses, unless a FHIR client has since said otherwise."""
    doses = []
    for _, each in objects_at(stored, ("extension",)):
        if each.get("url") == DOSE:
            parts = [
                (it["url"], it.get("valueString")) for _, it in objects_at(each, ("extension",))
            ]
            names = ("order", "action", "status", "gtin")
            order, action, status, gtin = (str(dict(parts).get(it) or "") for it in names)
            lots = [str(text) for name, text in parts if name == "lot"]
            doses.append(Dose(order, action, status, lots, goods_used(each), gtin))
    current = stored | {"extension": [*(goods := goods_used(stored))]}
    summary = _summary(doses, code := stored.get("vaccineCode"))
    if not stored or (doses and all(current.get(it) == to for it, to in summary.items())):
        return doses
    coded, gtin = goods_of_code(code)
    goods += coded
    lots = [*filter(None, str(stored.get("lotNumber") or "").split(", "))]
    if stored.get("status") != _GIVEN:
        action = "U" if stored.get("status") == "not-done" else "D"
        return [Dose("", action, "not-done" if action == "U" else "", lots, goods, gtin)]
    return [Dose("", "", _GIVEN, each, goods, gtin) for each in [[it] for it in lots] or [[]]]
