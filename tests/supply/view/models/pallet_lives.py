"""A hospital takes goods off a pallet without reporting it."""

from tests.gateway.epcis.http.stories import NESTED, PALLET

PACKED = {
    PALLET: {"#a": "case", "#b": "case", "#c": "pallet", "case": "pallet"},
    NESTED: {"#a": "case", "#b": "case", "#c": "tote", "#d": "pallet"}
    | {"case": "tote", "tote": "pallet"},
}
WARD = ("active", "dispensed")
# Each step has the statuses that it needs, and its result.
STEPS = {
    "H dispensing {}": (("active",), "dispensed"),
    "H administering {} @4711": ((*WARD, "decommissioned"), "administered"),
    "H destroying {}": (WARD, "destroyed"),
    "H decommissioning {} unknown": (WARD, "decommissioned"),
    "H receiving {} returned": (("dispensed", "decommissioned"), "active"),
    "H shipping {} >customer": (("active",), "exported"),
    "H receiving {} returned <customer": (("exported",), "active"),
    "H shipping {} >W": (("active",), "shipped"),
    "H void_shipping {} >W": (("shipped",), "active"),
    "W receiving {}": (("shipped",), "delivered"),
    "H packing bin {}": (("active",), "active"),
    "H unpacking {}": (("active",), "active"),
}


class World:
    """Where the goods really are. A packed item has the status of its outermost container."""

    def __init__(self, start: str) -> None:
        self.goods = tuple(PACKED[start])
        self.serials = [it for it in self.goods if it[0] == "#"]
        self.parents = dict(PACKED[start])
        self.statuses: dict[str, str] = {}
        self.used: set[str] = set()

    def around(self, item: str) -> list[str]:
        parent = self.parents.get(item)
        return [parent, *self.around(parent)] if parent else []

    def status(self, item: str) -> str:
        return self.statuses.get([item, *self.around(item)][-1], "active")

    def packs(self, item: str) -> set[str]:
        return {it for it in self.serials if item in (it, *self.around(it))}

    def steps(self) -> dict[str, tuple[str, str]]:
        """Returns the events that can happen next, each with its step and item."""
        items = [it for it in (*self.goods, "pallet", "bin") if self.packs(it)]
        return {
            step.format(item): (step, item)
            for step in STEPS
            for item in items
            if self._allows(step, item)
        }

    def _allows(self, step: str, item: str) -> bool:
        name, status = step.split()[1], self.status(item)
        is_pack, is_new = item in self.serials, not self.packs(item) & self.used
        fits = {
            "administering": is_pack,
            "decommissioning": is_pack,
            "destroying": is_pack or status == "active",
            "packing": is_new and item in self.goods and "bin" not in self.around(item),
            "receiving": step[0] == "H" or item not in self.parents,
            "shipping": is_new,
            "unpacking": not is_pack,
        }
        is_open = name != "packing" or self.status("bin") == "active"
        return status in STEPS[step][0] and fits.get(name, True) and is_open

    def apply(self, line: str) -> None:
        step, item = self.steps()[line]
        is_pick = self.status(item) == "active"
        # No one can reach into a case that is still on its pallet.
        for each in (item, *(self.around(item) if is_pick else ())):
            self.parents.pop(each, None)
            self.statuses[each] = "active"
        self.statuses[item] = STEPS[step][1]
        if "dispensing" in step:
            self.used |= self.packs(item)
        elif "unpacking" in step:
            for each in [it for it, parent in self.parents.items() if parent == item]:
                del self.parents[each]
        elif "packing" in step:
            self.parents[item] = "bin"
