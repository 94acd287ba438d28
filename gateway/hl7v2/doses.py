"""Combines the RXA segments about one patient, vaccine and day into one Immunization.

A recall must find every lot that was given, so a dose stays until an RXA clearly corrects it. The
Immunization lists its RXAs in extensions, to tell which of them a later one is about.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from chain.exact_json import Value, canonical
from client.bundle import objects_at
from gateway.fhir.goods import as_used, goods_in, goods_used, is_placeholder
from gateway.fhir.names import EXTENSION, Resource, part

DOSE: Final = f"{EXTENSION}dose"
_GIVEN: Final = "completed"


class Dose(NamedTuple):
    """One RXA, with `""` for what it does not state. The lot `""` deletes the stored lots. `code`
    is a GTIN or barcode among the codes of its vaccine."""

    order: str
    action: str
    status: str
    lots: Sequence[str]
    goods: Sequence[Resource]
    code: str

    @property
    def is_given(self) -> bool:
        return self.action != "D" and self.status in ("", _GIVEN)

    @property
    def is_addition(self) -> bool:
        return self.is_given and self.action != "U"

    def includes(self, other: Dose) -> bool:
        has_code = not self.code or other.code in ("", self.code)  # Senders omit it at times.
        has_lots = has_code and set(other.lots) <= set(self.lots)
        return has_lots and set(map(canonical, other.goods)) <= set(map(canonical, self.goods))

    def repeats(self, doses: Sequence[Dose]) -> bool:
        ordered = (dose for dose in doses if self.order in ("", dose.order))
        # Without a lot, a new GTIN may be that of another product.
        alike = (dose for dose in ordered if self.lots or self.code in ("", dose.code))
        return any(dose.is_given and dose.includes(self) for dose in alike)


_ERASED: Final = Dose("erased", "", _GIVEN, ["erased"], [], "")
"""Stands for the doses of an erased Immunization, so that their corrections hit no other dose."""


def goods_code(concept: Value) -> str:
    """Returns the barcode, or else the GTIN, among the codes of a vaccine. It is `""` if none."""
    codings = (coding for _, coding in objects_at({"code": concept}, ("code.coding",)))
    codes = (
        str(coding.get("code")) for coding in codings if any(goods_in({"code": {"coding": coding}}))
    )
    return max(codes, key=len, default="")


def divide(
    sent: Sequence[Dose], stored: Sequence[Resource], *, has_erased: bool
) -> tuple[list[list[Dose]], bool]:
    """Divides the RXAs `sent` among the Immunizations that a merged patient has for one vaccine and
    day, as if those were one. Also returns whether an RXA may have meant a dose that stays."""
    if len(stored) == 1 and not has_erased:
        return [list(sent)], False
    known, is_unclear = list(map(_stored_doses, stored)), False
    shares: list[list[Dose]] = [[] for _ in stored]
    for new in sent:
        distinct = {repr(dose): dose for held in known for dose in held}
        doses = [*distinct.values(), *([_ERASED] if has_erased else ())]
        fits, applied = [] if new.is_addition else _corrected(doses, new, sent), new
        targets = [at for at, held in enumerate(known) if len(fits) == 1 and fits[0] in held]
        if not targets:
            targets = [next((at for at, held in enumerate(known) if new.repeats(held)), 0)]
            if not new.is_addition and any(dose.is_given for dose in doses):
                is_unclear, applied = True, new._replace(action="")
                targets = targets if new.is_given else []
        for at in targets:
            shares[at].append(applied)
            _add(known[at], applied, sent)
    return shares, is_unclear


def with_doses(changes: Resource, sent: Sequence[Dose], stored: Resource) -> tuple[Resource, bool]:
    """Returns the `changes` that the RXAs `sent` make to the Immunization `stored`, and whether one
    of them may have meant a dose that stays."""
    doses = _stored_doses(stored)
    is_unclear = False
    for dose in sent:
        is_unclear |= not _add(doses, dose, sent)
    is_given = any(dose.is_given for dose in doses)
    if is_given and not any(dose.is_given for dose in sent):
        changes = {name: change for name, change in changes.items() if name == "identifier"}
    after = _summary(doses, goods_code((stored | changes).get("vaccineCode")))
    if is_given and any(dose.status == "not-done" for dose in (*doses, *sent)):
        after["statusReason"] = None
    goods = after.pop("extension", goods_used(changes) or goods_used(stored))
    extensions = [*(goods if isinstance(goods, list) else ()), *map(_extension, doses)]
    return changes | after | {"extension": extensions}, is_unclear and is_given


def _add(doses: list[Dose], new: Dose, sent: Sequence[Dose]) -> bool:
    """Applies `new` to `doses`. Returns False if it is neither a new dose nor corrects one."""
    has_new_code = new.code not in ("", *(dose.code for dose in doses))
    says_nothing = not (new.status or new.lots or new.goods or has_new_code)
    if doses and new.action in ("", "U") and says_nothing:
        return True
    if new.is_addition:
        new = new._replace(action="", status=_GIVEN, lots=[*filter(None, new.lots)])
        if not new.repeats(doses):
            doses.append(new)
        return True
    fits = _corrected(doses, new, sent)
    if len(fits) == 1:
        doses.remove(old := fits[0])
        # A lot such as UNKNOWN corrects nothing, but a real one can look like that too.
        kept = old.lots if all(lot and is_placeholder(lot) for lot in new.lots) else ()
        new = Dose(
            old.order or new.order,
            new.action,
            new.status or old.status,
            [*dict.fromkeys((*kept, *new.lots))],
            new.goods or old.goods,
            new.code or old.code,
        )
    if (new := new._replace(lots=[*filter(None, new.lots)])) not in doses:
        doses.append(new)
    return len(fits) == 1 or not any(dose.is_given for dose in doses if dose is not new)


def _corrected(doses: list[Dose], new: Dose, sent: Sequence[Dose]) -> list[Dose]:
    """Returns the doses that `new`, which is an update, a deletion or not given, may be about."""
    ordered = [dose for dose in doses if new.order and dose.order == new.order]
    if not ordered and new.action not in ("U", "D"):
        return []
    live = [dose for dose in ordered or doses if dose.action != "D"]
    if new.order and not (ordered or new.is_given or new.lots or new.goods):
        # Nothing connects it to a lot that was given under another order number.
        live = [
            dose
            for dose in live
            if not (dose.order and dose.is_given and (dose.lots or dose.goods))
        ]
    fits = [dose for dose in live if dose.includes(new)]
    if not fits:  # Another lot is a correction, unless the message has more RXAs for that dose.
        is_alone = sum(dose.order == new.order or not ordered for dose in sent) == 1
        may_replace = is_alone and (new.is_given or (ordered and new.action in ("U", "D")))
        bare = [
            dose for dose in live if not (dose.lots or dose.goods) and dose.code in ("", new.code)
        ]
        fits = live if may_replace else bare
    alike = [dose for dose in fits if new.status in ("", dose.status or _GIVEN)]
    return alike if alike or (new.action == "D" and not ordered) else fits


def _summary(doses: Sequence[Dose], code: str) -> Resource:
    """Returns what `doses` say about an Immunization whose vaccine has this `goods_code`."""
    if given := [dose for dose in doses if dose.is_given]:
        lots = dict.fromkeys(lot for dose in given for lot in dose.lots)
        used = [extension for dose in given for extension in dose.goods]
        # The code is that of the latest RXA, and must not hide another dose's product.
        if {dose.code for dose in given} != {code}:
            stated = ((dose.code, lot, "") for dose in given for lot in dose.lots or [""])
            used += map(as_used, filter(any, stated))
        goods: list[Value] = [*{canonical(extension): extension for extension in used}.values()]
        return {"status": _GIVEN, "lotNumber": ", ".join(lots) or None, "extension": goods}
    return {
        "status": "not-done" if any(dose.action != "D" for dose in doses) else "entered-in-error"
    }


def _extension(dose: Dose) -> Resource:
    texts = [*zip(Dose._fields, dose[:3], strict=False), *(("lot", lot) for lot in dose.lots)]
    texts.append(("code", dose.code))
    parts: list[Value] = [part(name, valueString=text) for name, text in texts if text]
    return {"url": DOSE, "extension": [*parts, *dose.goods]}


def _stored_doses(stored: Resource) -> list[Dose]:
    """Returns the listed doses, unless a FHIR client has since said otherwise."""
    doses = []
    for _, extension in objects_at(stored, ("extension",)):
        if extension.get("url") == DOSE:
            parts = [
                (part["url"], part.get("valueString"))
                for _, part in objects_at(extension, ("extension",))
            ]
            names = ("order", "action", "status", "code")
            order, action, status, code = (str(dict(parts).get(name) or "") for name in names)
            lots = [str(text) for name, text in parts if name == "lot"]
            doses.append(Dose(order, action, status, lots, goods_used(extension), code))
    current = stored | {"extension": [*(goods := goods_used(stored))]}
    code = goods_code(stored.get("vaccineCode"))
    # A client that changes only the code leaves the doses their order numbers.
    for listed in (doses, [dose._replace(code=code) for dose in doses]):
        summary = _summary(listed, code)
        if not stored or (listed and all(current.get(name) == to for name, to in summary.items())):
            return listed
    lots = [*filter(None, str(stored.get("lotNumber") or "").split(", "))]
    if stored.get("status") != _GIVEN:
        action = "U" if stored.get("status") == "not-done" else "D"
        return [Dose("", action, "not-done" if action == "U" else "", lots, goods, code)]
    return [
        Dose("", "", _GIVEN, dose_lots, goods, code)
        for dose_lots in [[lot] for lot in lots] or [[]]
    ]
