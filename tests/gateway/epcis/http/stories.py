"""A short notation for the events that the members of a `Market` capture."""

from collections.abc import AsyncIterator
from typing import Any

from supply.epcis.keys import check_digit
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import PRODUCT, THIRD, B, Market

SUPPLIER, CUSTOMER, IMPORT = (
    it + check_digit(it) for it in ("952987600001", "952987700001", "0952987600110")
)
SITE = "952114499999" + check_digit("952114499999")
"""A GLN that the hospital can register."""
PARTIES = {
    **{name: names.party(it) for name, it in zip("MHW", ("manufacturer", B, THIRD), strict=True)},
    "supplier": names.link(f"417/{SUPPLIER}"),
    "site": names.link(f"417/{SITE}"),
    "customer": names.link(f"417/{CUSTOMER}"),
}
CONTAINERS = {name: names.sscc(it) for it, name in enumerate(("case", "tote", "pallet"), 1)}
CONTAINERS |= {"bin": names.sscc(1, B), "wrap": names.sscc(1, THIRD)}
PALLET = (
    "M commissioning #abc, M packing case #ab, M packing pallet case #c, M shipping pallet >H, "
    "H receiving pallet"
)
NESTED = (
    "M commissioning #abcd, M packing case #ab, M packing tote case #c, M packing pallet tote #d, "
    "M shipping pallet >H, H receiving pallet"
)
SKEWED = (
    "M commissioning #abc case fast; M packing case #ab; M packing pallet case #c, "
    "M shipping pallet >H, H receiving pallet"
)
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


def event(line: str, gtin: str, at_ms: int, lot: str = "L1") -> dict[str, Any]:
    """Returns the event for a line such as `H receiving 5 damaged <M`, where `<` marks the source
    and `>` the destination. `+` marks a persistent term, and `#ab` the packs `a` and `b`.
    `fast` marks a clock that is five seconds ahead."""
    who, step, *words = line.replace(" fast", "").split()
    at_ms += 5_000 * line.endswith(" fast")
    found = events.receiving(B, [], at_ms) | {"bizStep": step, "epcList": []}
    found.pop("disposition", None)
    found |= FIELDS.get(step, {})
    if step == "commissioning":
        found["ilmd"] = found["ilmd"] | {"cbvmda:lotNumber": lot}
    for word in words:
        if word.isdigit():
            name = names.link(names.lot(gtin, lot))
            found["quantityList"] = [{"epcClass": name, "quantity": int(word)}]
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


async def play(market: Market, story: str, gtin: str = "", lot: str = "L1") -> AsyncIterator[str]:
    """Captures the documents in `story`, and yields the code of each rejection. `;` joins the
    events of one document. `announces` is a supplier's file, `buys` adds its receipt, and
    `undo` declares the document with that position an error."""
    gtin, sent = gtin or (IMPORT if story.split()[1] == "buys" else PRODUCT), list[Any]()
    if gtin == PRODUCT:
        await market.register(PRODUCT)
    for text in story.split(", "):
        who, step, amount, *cases = text.split()
        client, headers = {"M": market.a, "H": market.b, "W": market.third}[who], {}
        lines = text.split("; ")
        if step in {"dispensing", "administering"}:
            headers = {"Medlock-Patient": "4711"}
        if step in {"buys", "announces"}:
            lines = [f"{who} commissioning {it}" for it in (*cases, amount)]
            lines.append(f"{who} shipping {amount} <supplier >{who}")
            headers = {"Medlock-Intake": "true"}
        await market.pass_time(900)
        now_ms = int(market.harness.clock.now_s * 1_000) - 60_000
        listed = [
            event(it, gtin, now_ms + at, lot) for at, it in enumerate(lines) if step != "undo"
        ]
        if step == "undo":
            listed, headers = [it | WRONG for it in sent[int(amount)][0]], sent[int(amount)][1]
        sent.append((listed, headers))
        receipt = [event(f"{who} receiving {amount} <supplier", gtin, now_ms + 9, lot)]
        for each, its in (sent[-1], *([(receipt, {})] if step == "buys" else ())):
            reply = await client.post("/capture", document(*each), headers=its)
            assert reply.status == 202, reply.body
            for error in (await client.finished(reply.headers["Location"]))["errors"]:
                yield error["code"]


async def play_in_order(
    market: Market,
    story: str,
    order: tuple[int, ...],
    gap_ms: int = 900_000,
    gtin: str = PRODUCT,
    refusal: str = "",
) -> None:
    """Captures past events in an `order` of arrival. `@name` marks a patient, and a dispensing
    without one goes to a ward. A dose may be answered with the error code `refusal`."""
    await market.pass_time(7_200)
    start_ms, lines = int(market.harness.clock.now_s * 1_000) - 7_000_000, story.split(", ")
    for at in order:
        _, is_undone, undone = lines[at].partition(" undo ")
        position = int(undone or at)
        line, _, patient = lines[position].partition(" @")
        headers = {"Medlock-No-Patient": "true"} if "dispensing" in line else {}
        client = {"M": market.a, "H": market.b, "W": market.third}[line[0]]
        sent = event(line, gtin, start_ms + position * gap_ms) | (WRONG if is_undone else {})
        headers = {"Medlock-Patient": patient} if patient else headers
        reply = await client.post("/events", document(sent), headers=headers)
        assert reply.status < 300 or (patient and reply.document["code"] == refusal), reply.body
    await market.pass_grace_period()
