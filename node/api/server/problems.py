"""Error responses as RFC 9457 problem details, with a stable code, the field at fault, and a fix.

Responses never echo the request, and invalid input never causes a 5xx. An unexpected failure is a
500 with an incident ID. Its log entry has the code location but nothing from the request.
"""

import logging
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Middleware

from chain.errors import Kind, MedlockError
from ledger.codes import explanation_of
from node.backend import Busy
from node.health.condition import Reason
from storage.errors import AttachmentDamaged, AttachmentMissing, StoreDamaged

LOG: Final = logging.getLogger("medlock.api")
CONTENT_TYPE: Final = "application/problem+json"

_OWN_FAULTS: Final = ("database.", "local_log.", "storage.", "wallet.")
"""The prefixes of the error codes that always mean a fault of this node, not of the request."""
_OWN_FAULT_FIX: Final = (
    "the request is not at fault: ask this node's operator to run medlock status, and retry later "
    "or at another node"
)
_UNAVAILABLE: Final = frozenset({503, 504})


class Problem(MedlockError):  # noqa: N818 - names the condition
    """An HTTP error response. `detail` and `fix` must never contain text from the request."""

    def __init__(
        self,
        status: int,
        code: str,
        detail: str,
        *,
        field: str = "",
        fix: str = "",
        headers: Mapping[str, str] | None = None,
        extra: Mapping[str, Any] | None = None,
    ) -> None:
        self.kind = Kind.of(status)
        super().__init__(code, detail, fix, field)
        self.status = status
        self.headers = dict(headers or {})
        self.extra = dict(extra or {})

    def document(self) -> dict[str, Any]:
        """Returns the problem details (RFC 9457 §3.1), extended with `code`, `field` and `fix`."""
        return {
            "type": f"urn:medlock:problem:{self.code}",
            "title": HTTPStatus(self.status).phrase,
            "status": self.status,
            "code": self.code,
            "detail": self.cause,
            "field": self.field,
            "fix": self.fix,
            **self.extra,
        }

    def explained(self, explain: Explain) -> Problem:
        """Replaces this error's `cause` and `fix` texts with those that `explain` returns, given
        the status, code, detail and fix. Returns this error."""
        self.cause, self.fix = explain(self.status, self.code, self.cause, self.fix)
        return self

    def response(self) -> web.Response:
        return web.Response(
            status=self.status,
            body=msgspec.json.encode(self.document()),
            content_type=CONTENT_TYPE,
            headers=self.headers,
        )


SCHEMA: Final[dict[str, Any]] = {
    "type": "object",
    "title": "Problem",
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "code": {"type": "string"},
        "detail": {"type": "string"},
        "field": {"type": "string"},
        "fix": {"type": "string"},
        "error": {"type": "string", "description": "RFC 6749 §5.2; only from /auth/token"},
        "retry_after_s": {"type": "integer"},
        "reasons": {
            "type": "array",
            "description": "the reasons why the node is not ready; only from /readyz",
            "items": {
                "type": "object",
                "properties": {
                    "code": {"type": "string"},
                    "cause": {"type": "string"},
                    "fix": {"type": "string"},
                    "values": {"type": "object"},
                },
            },
        },
        "incident": {"type": "string"},
    },
    "required": ["type", "title", "status", "code", "detail", "field", "fix"],
}


def not_found(what: str, field: str) -> Problem:
    """Returns a 404 error. `what` is a kind of resource ("record"), never the requested ID."""
    return Problem(
        404,
        f"{what}.unknown",
        f"no such {what} on this node",
        field=field,
        fix="check the identifier, or retry when the node has caught up",
    )


def of(error: Exception) -> Problem:
    """Converts any exception to a `Problem`."""
    if isinstance(error, AttachmentMissing | AttachmentDamaged):
        cause = "this node is fetching the content again, or its object store is unavailable"
        error = Busy("attachment.missing", cause)
    match error:
        case Problem():
            return error
        case MedlockError(is_private=False):
            return _of_error(error)
        case StoreDamaged():
            # Not a 503, which would promise that a write has not taken effect.
            detail = f"{error.public_cause}; the ledger shows whether the request took effect"
            return Problem(500, "store.damaged", detail, fix=_OWN_FAULT_FIX)
        case web.HTTPException() | web.RequestPayloadError():
            return _of_http(error)
        case _:
            return _incident(error)


Explain = Callable[[int, str, str, str], tuple[str, str]]
"""A function that takes an API error's status, code, detail and fix, and returns the detail and fix
to send."""
Respond = Callable[[Exception, Explain], web.StreamResponse]


def _explain(
    reasons: Callable[[], Sequence[Reason]], status: int, code: str, detail: str, fix: str
) -> tuple[str, str]:
    """Returns an error response's `detail` and `fix` texts, amended if the error may be due to the
    node not being ready, so that callers do not look for a mistake in their request.

    `reasons` returns why the node is not ready. This reveals nothing, because /readyz is public.
    """
    if status not in _UNAVAILABLE or code == "node.not_ready":
        return detail, fix
    if code.startswith(_OWN_FAULTS):
        return detail, _OWN_FAULT_FIX
    for reason in reasons():
        detail = f"{detail.removesuffix('.')}; this node is not ready: {reason.cause}"
        return detail, _OWN_FAULT_FIX if status == 503 else fix
    return detail, fix


def problem_middleware(
    handlers: Mapping[str, Respond], reasons: Callable[[], Sequence[Reason]]
) -> Middleware:
    """Returns middleware that turns every exception into an RFC 9457 response. `handlers` maps path
    prefixes to functions that produce another API's error format instead. `reasons` returns why the
    node is not ready."""
    explain = partial(_explain, reasons)

    @web.middleware
    async def middleware(
        request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        try:
            return await handler(request)
        except ConnectionError:
            raise
        except Exception as error:  # noqa: BLE001 - last resort for every request
            respond: Respond = _respond
            for path, formatter in handlers.items():
                if request.path == path or request.path.startswith(f"{path}/"):
                    respond = formatter
            response = respond(error, explain)
            if request.writer.output_size:
                # The response has already started, so the only correct way out is to abort it.
                raise ConnectionResetError("response aborted") from None
            return response

    return middleware


def _respond(error: Exception, explain: Explain) -> web.StreamResponse:
    return of(error).explained(explain).response()


def _of_error(error: MedlockError) -> Problem:
    rule, fix = explanation_of(error)
    problem = Problem(error.status, error.code, error.cause or rule, field=error.field, fix=fix)
    problem.kind = error.kind
    if wait_s := error.retry_after_s:
        problem.fix = fix or f"send the same request again in {wait_s} s"
        problem.headers["Retry-After"] = str(wait_s)
        problem.extra["retry_after_s"] = wait_s
    elif error.kind is Kind.INVALID:
        problem.fix = fix or "see the schema in /openapi.json"
    return problem


def _of_http(error: web.HTTPException | web.RequestPayloadError) -> Problem:
    if isinstance(error, web.RequestPayloadError):
        return Problem(
            400, "http.malformed_body", "the body's transfer encoding is invalid", field="body"
        )
    if isinstance(error, web.HTTPMethodNotAllowed):
        allowed = ", ".join(sorted(error.allowed_methods))
        return Problem(
            405,
            "http.method_not_allowed",
            "this path does not support the method",
            fix=f"use {allowed}",
            headers={"Allow": allowed},
        )
    if error.status == 404:
        return Problem(404, "http.no_such_path", "no such path", fix="see /openapi.json")
    if error.status == 413:
        return Problem(413, "http.body_too_large", "the body is too large", field="body")
    status = error.status if 400 <= error.status < 500 else 400
    return Problem(status, "http.bad_request", "the request is malformed")


def _incident(error: Exception) -> Problem:
    incident = secrets.token_hex(8)
    LOG.error(
        (
            "unexpected error while handling a request; this is a bug in Medlock, please report "
            "it with this log entry"
        ),
        exc_info=error,
        extra={"incident": incident},
    )
    return Problem(
        500,
        "node.unexpected",
        (
            "an unexpected error occurred in the node; the ledger shows whether the request took "
            "effect"
        ),
        fix="give the incident ID to the node's operator",
        extra={"incident": incident},
    )
