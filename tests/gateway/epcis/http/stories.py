"""A short notation for the events that the members of a `Market` capture."""

from typing import Any

from client.epcis.keys import check_digit
from testnet.goods import events, names
from tests.gateway.epcis.http.market import THIRD, B

SUPPLIER, CUSTOMER, IMPORT = (
    it + check_digit(it) for it in ("952987600001", "952987700001", "0952987600110")
)
PARTIES = {
    **{name: names.party(it) for name, it in zip("MHW", ("manufacturer", B, THIRD), strict=True)},
    "supplier": names.link(f"417/{SUPPLIER}"),
    "customer": names.link(f"417/{CUSTOMER}"),
}
CONTAINERS = {name: names.sscc(it) for it, name in enumerate(("case", "tote", "pallet"), 1)}
ALARM = {"type": "Temperature", "value": 30, "uom": "CEL", "exception": "ALARM_CONDITION"}
WRONG = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
FIELDS: dict[str, dict[str, Any]] = {
    "administering": {"bizStep": "https://example.org/administering"},
    "commissioning": {
        "action": "ADD",
        "ilmd": {"cbvmda:lotNumber": "L1", "cbvmda:itemExpirationDate": "2031-06-30"},
    },
    "alarm": {"sensorElementList": [{"sensorReport": [ALARM]}]},
    "DELETE": {"action": "DELETE"},
}


def event(line: str, gtin: str, at_ms: int) -> dict[str, Any]:
    """Returns the event for a line such as `H receiving 5 damaged <M`, where `<` marks the source
    and `>` the destination. `+` marks a persistent term, and `#ab` the packs `a` and `b`."""
    who, step, *words = line.split()
    found = events.receiving(B, [], at_ms) | {"bizStep": step, "epcList": []}
    found.pop("disposition", None)
    found |= FIELDS.get(step, {})
    for word in words:
        if word.isdigit():
            lot = names.link(names.lot(gtin, "L1"))
            found["quantityList"] = [{"epcClass": lot, "quantity": int(word)}]
        elif word[0] == "#":
            found["epcList"] += [names.link(names.pack(gtin, it)) for it in word[1:]]
        elif word in CONTAINERS:
            found["epcList"].append(names.link(CONTAINERS[word]))
        elif word in FIELDS:
            found |= FIELDS[word]
        elif word[0] in "<>":
            side = "source" if word[0] == "<" else "destination"
            found[f"{side}List"] = [{"type": "possessing_party", side: PARTIES[word[1:]]}]
        elif word[0] == "+":
            found.setdefault("persistentDisposition", {"set": []})["set"].append(word[1:])
        else:
            found["disposition"] = word
    if action := {"packing": "ADD", "unpacking": "DELETE"}.get(step):
        parent, *children = found.pop("epcList")
        found |= {"type": "AggregationEvent", "action": action, "parentID": parent}
        found |= {"childEPCs": children, "childQuantityList": found.pop("quantityList", [])}
    return found | {"eventID": f"urn:example:{who}:{at_ms}"}
