"""Lists invalid capture requests as rejected messages, so that recalls can point to them. Their
bodies may not even parse, so they are searched as text."""

import re
from contextlib import suppress
from typing import Final

from chain.errors import InvalidMessage
from client.epcis.identifiers import Identifier, Kind, parse_identifier
from gateway.fhir.search.extract import recall_tokens
from gateway.fhir.search.parameters import MATCH_ANY
from gateway.http.app_keys import RESOURCES
from gateway.http.epcis.context import INTAKE_HEADER, PATIENT_HEADER, RequestContext
from gateway.index.rejected_messages import DROPPED_JOB, Note
from ledger.supply.lookups import organization_at

_READ_MAX: Final = 1 << 20
_NAMES_MAX: Final = 1_000
"""These limit the work and the chain's space for one request. With more, it matches any recall."""
_USES: Final = ("dispensing", "administering", "retail_selling", "transformationevent")
_GOODS: Final = "epc|epcList|childEPCs|inputEPCList|epcClass|parentID"


async def note_invalid(context: RequestContext, raw: bytes) -> None:
    """Notes the request with the body `raw` if goods may have gone to a patient or customer, or
    into other goods. Raises the errors of `Chain.send`."""
    if not (terms := await context.in_thread(lambda: _terms(context, raw))):
        return
    # A suspended member cannot note anything, and must see why its requests fail.
    if await context.in_thread(context.chain.may_send):
        rejected = context.request.app[RESOURCES].rejected
        digest = await context.in_thread(lambda: rejected.hash_of(context.caller + raw))
        await rejected.add({digest: Note(context.caller.hex(), "EPCIS request", terms)})


def _terms(context: RequestContext, raw: bytes) -> set[tuple[str, str]]:
    # Identifiers are ASCII, so without its zeros, UTF-16 is like any other encoding.
    text = raw.replace(b"\0", b"").replace(rb"\/", b"/").decode("latin-1")
    lower, headers, state = text.lower(), context.request.headers, context.chain.state
    if re.search(r'shipping(?<!_shipping)\s*["<]', lower) and headers.get(INTAKE_HEADER) != "true":
        buyers = (_identifier(it).gln for it in _values(text, "destination"))
        if not all(it and organization_at(state, it) for it in buyers):
            # Every list of customers warns, so every recall must show the ID to dismiss.
            return {*MATCH_ANY, DROPPED_JOB}
    is_implant = "installing" in lower and "associationevent" not in lower  # It may be a sensor.
    if not (PATIENT_HEADER in headers or is_implant or any(it in lower for it in _USES)):
        return set()
    # A pack's lot is left open, as is a lot that may have an XML entity.
    found = map(_identifier, _values(text, _GOODS))
    goods = {(it.gtin, "" if it.serial or "&" in it.lot else it.lot, "") for it in found}
    terms = {(name, it) for name, each in recall_tokens(goods).items() for _, it in each}
    return terms if all(gtin for gtin, _, _ in goods) else terms.union(MATCH_ANY)


def _values(text: str, names: str) -> set[str]:
    """Returns the texts in the JSON fields or XML elements with these `names`. It includes `""` if
    there are none, or too many to read."""
    in_json = rf'"(?:{names})"\s*+:\s*+("[^"]*|\[(?:"[^"]*"?|[^]"]+)*+)'
    in_xml = rf"<(?:\w++:)?(?:{names})(?<!List|EPCs)\b[^<>]*+>([^<]*)"
    start = text[:_READ_MAX]
    found = {it for each in re.findall(in_json, start) for it in re.findall('"([^"]*)"?', each)}
    found.update(it.strip() for it in re.findall(in_xml, start))
    return found if 0 < len(found) <= _NAMES_MAX and len(text) <= _READ_MAX else {""}


def _identifier(text: str) -> Identifier:
    """Parses an identifier. Of a link with an invalid lot or serial number, it reads the GTIN."""
    for each in (text, *re.findall("/(01/[0-9]{14})/", text)[:1]):
        with suppress(InvalidMessage):
            return parse_identifier(each)
    return Identifier(Kind.URI, text)
