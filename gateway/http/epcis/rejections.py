"""Keeps the invalid capture requests in the inbox that may say where goods went."""

import re
from typing import Final

from chain.charsets import UTF_8, codec_of
from chain.errors import MedlockError
from gateway.http.app_keys import RESOURCES
from gateway.http.epcis.context import INTAKE_HEADER, PATIENT_HEADER, RequestContext
from gateway.index.inbox import Content, Rejection

_USE: Final = re.compile(rb"dispensing|administering|retail_selling|transformationevent")
_CONTAINER: Final = re.compile(rb":sscc:|/00\\?/[0-9]{18}")
_SHIPPING: Final = re.compile(rb'shipping(?<!_shipping)\s*["<]')


async def note_invalid(context: RequestContext, raw: bytes, error: MedlockError) -> None:
    """Lists the request with the body `raw` if goods may have gone to a patient or customer, or
    into other goods. Raises the errors of `Chain.send`."""
    inbox = context.request.app[RESOURCES].inbox

    def describe() -> dict[bytes, Rejection]:
        rejection = _rejection(context, raw, error)
        # A suspended member cannot list anything, and must see why its requests fail.
        if rejection is None or not context.chain.may_send():
            return {}
        return {inbox.id_of(context.caller + raw): rejection}

    await inbox.add(await context.in_thread(describe))


def _rejection(context: RequestContext, raw: bytes, error: MedlockError) -> Rejection | None:
    request = context.request
    # The words are ASCII, so without its zeros, UTF-16 is like any other encoding.
    words = raw.replace(b"\0", b"").lower()
    is_sale = bool(_SHIPPING.search(words)) and request.headers.get(INTAKE_HEADER) != "true"
    is_implant = b"installing" in words and b"associationevent" not in words  # It may be a sensor.
    if not (is_sale or is_implant or PATIENT_HEADER in request.headers or _USE.search(words)):
        return None
    charset = codec_of(request.charset or UTF_8) or ""
    content = Content(raw, charset, error.cause, f"{request.method} {request.path}")
    rejection = Rejection("epcis", context.caller.hex(), "EPCIS request", error.code, content)
    return rejection._replace(hides_goods=bool(_CONTAINER.search(words)), may_have_sales=is_sale)
