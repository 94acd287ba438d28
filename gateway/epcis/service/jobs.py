"""A capture job, as it is stored and as the API shows it (EPCIS 2.0 §12.6.1)."""

from typing import Annotated, Final, Literal

from msgspec import Meta
from msgspec.structs import replace

from chain.codec import Codec
from chain.types import Milliseconds, PrincipalId, Unsigned
from client.event_capture import Visibility
from client.fhir_json import Number, Value
from client.redacted import Redacted
from client.wallets.wallet import PRIVATE_KEYS_MAX
from gateway.epcis.model.documents import instant
from gateway.epcis.model.problem import EXCEPTION
from ledger.schema.supply_fields import DispenseTag

JOB_ID_BYTES: Final = 16
EVENTS_MAX: Final = 1_000
"""Events of one job."""
DOCUMENTS_BYTES_MAX: Final = 8 << 20
"""Of these events together, each with the contexts that apply to it."""
ERRORS_MAX: Final = 1_000
JOB_BYTES_MAX: Final = 12 << 20

Behaviour = Literal["rollback", "proceed"]
JobId = Annotated[bytes, Meta(min_length=JOB_ID_BYTES, max_length=JOB_ID_BYTES)]


class PendingEvent(Redacted, frozen=True):
    """An event of a job: `document` is its JSON with its context and its id; `index` is its
    position in what was sent; `tags` are for a dispense: those of the patient under each of the
    organization's keys, the newest first; `visibility` determines who can open it."""

    index: Unsigned
    id: str
    document: bytes
    tags: Annotated[tuple[DispenseTag, ...], Meta(max_length=PRIVATE_KEYS_MAX)] | None
    visibility: Visibility


class JobError(Redacted, frozen=True):
    """Why an event was not captured: `index` is its position in what was sent, None if the error
    concerns all events; `field` points into it; `fix` says what to do, if that is known."""

    exception: str
    code: str
    title: str
    detail: str
    status: Unsigned
    index: Unsigned | None
    field: str
    fix: str = ""

    def document(self) -> dict[str, Value]:
        """The problem document (RFC 7807)."""
        found: dict[str, Value] = {
            "type": f"{EXCEPTION}{self.exception}",
            "title": self.title,
            "status": Number(str(self.status)),
            "code": self.code,
            "detail": self.detail,
            "field": self.field,
            "fix": self.fix,
        }
        if self.index is not None:
            found["eventIndex"] = Number(str(self.index))
        return found


class Job(Redacted, frozen=True):
    """A capture job of `caller`. `to_do` are the events that are still to be captured, none once it
    is finished; `captured` counts those on the chain."""

    id: JobId
    caller: PrincipalId
    created_ms: Milliseconds
    finished_ms: Milliseconds | None
    behaviour: Behaviour
    to_do: Annotated[tuple[PendingEvent, ...], Meta(max_length=EVENTS_MAX)]
    captured: Unsigned
    errors: Annotated[tuple[JobError, ...], Meta(max_length=ERRORS_MAX)]

    @property
    def running(self) -> bool:
        """True until it is finished."""
        return self.finished_ms is None

    @property
    def size(self) -> int:
        """Bytes of the events that are still to be captured."""
        return sum(len(each.document) for each in self.to_do)

    def finished(self, at_ms: int, captured: int, errors: tuple[JobError, ...]) -> "Job":
        """The finished job."""
        return replace(self, finished_ms=at_ms, to_do=(), captured=captured, errors=errors)

    def document(self) -> dict[str, Value]:
        """The job as the standard defines it; `eventsCaptured` is our extension."""
        found: dict[str, Value] = {
            "captureID": self.id.hex(),
            "createdAt": instant(self.created_ms),
            "running": self.running,
            "success": not self.errors,
            "captureErrorBehaviour": self.behaviour,
            "errors": [each.document() for each in self.errors],
            "eventsCaptured": Number(str(self.captured)),
        }
        if self.finished_ms is not None:
            found["finishedAt"] = instant(self.finished_ms)
        return found


JOB: Final = Codec[Job](Job, name="capture_job", bytes_max=JOB_BYTES_MAX)
