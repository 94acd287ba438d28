"""Handles the requests that start, poll, download and cancel an export (Bulk Data 2.0)."""

import hmac
import re
from collections.abc import AsyncIterator, Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain, islice
from typing import Final

from aiohttp import web

from chain.exact_json import Value, canonical
from gateway.core.errors import ReadError
from gateway.fhir.identity import instant
from gateway.fhir.names import Resource
from gateway.fhir.outcome import FhirProblem, Issue, outcome, problem
from gateway.fhir.supported import SUPPORTED
from gateway.http.app_keys import EXPORTS
from gateway.http.fhir.binaries import stream_response
from gateway.http.fhir.context import RequestContext, check_purpose, http_date, resource_response
from gateway.http.fhir.inputs import inputs_of
from gateway.http.fhir.negotiation import PURPOSE_HEADER
from gateway.records.decrypting import Opened
from gateway.records.permissions import PAGE, Requester
from gateway.records.read_claims import Listed
from gateway.repository.export.job import DELETED, GROUPS, is_included, run_job
from gateway.repository.export.jobs import LIFETIME_MS, File, Job
from gateway.repository.export.research import Pseudonymizer
from gateway.repository.resources import to_response_resource
from ledger import queries
from ledger.access.decision import EMERGENCY_PURPOSE
from ledger.ids import owner_of
from ledger.schema.fields import RESEARCH
from ledger.state import decoded

NDJSON: Final = "application/fhir+ndjson"
JOBS: Final = "/$export-jobs"
ERRORS: Final = "errors"
_FORMATS: Final = (NDJSON, "application/fhir ndjson", "application/ndjson", "ndjson")
"""The accepted `_outputFormat` values. An unescaped `+` in a URL arrives as a space."""
_PSEUDONYM: Final = re.compile(r"Patient/([0-9a-f]{32})")
_RETRY: Final = {"Retry-After": "1"}


async def start(context: RequestContext) -> web.Response:
    """Handles `Patient/$export` and `Group/{id}/$export` by GET or POST."""
    requester, chain = _requester(context), context.store.chain
    group = context.call.arguments.get("id")
    if group is not None and group not in GROUPS:
        text, fix = "this Group cannot be exported", f"export Group/{' or Group/'.join(GROUPS)}"
        raise problem(404, "export.unknown_group", text, "http.id", fix=fix)
    inputs = await inputs_of(context, ("_outputFormat", "_since", "_type", "_typeFilter"))
    if inputs.values.get("_outputFormat", NDJSON) not in _FORMATS:
        text = f"only {NDJSON} is supported"
        raise problem(400, "export.format", text, "http._outputFormat", code="not-supported")
    secret = context.store.vault.derive_for_ids(b"research")
    job = Job(
        chain.random(16).hex(),
        requester,
        hmac.digest(secret, requester.principal, "sha256"),
        context.caller.base + context.request.raw_path.partition("/R4")[2],
        GROUPS if group is None else (group,),
        _types(context, inputs.values.get("_type")),
        inputs.instant("_since"),
        chain.clock.wall_ms() + LIFETIME_MS,
        queries.term_of(chain.state, requester.principal),
    )
    if "_typeFilter" in inputs.values:  # Not an error, because some clients always send one.
        text = "_typeFilter is not supported and was ignored"
        fix = "the export ignored _typeFilter, so filter the files yourself if you need to"
        place = ("http._typeFilter",)
        job.notices.append(
            Issue("not-supported", "export.type_filter", text, place, fix, "warning")
        )
    running = context.request.app[EXPORTS].job_of(requester.principal)
    if running is not None and not running.is_complete and running.term == job.term:
        text, fix = "this service's last export is still running", "wait for it, or DELETE it"
        issue = Issue("throttled", "export.running", text, ("http.request",), fix)
        raise FhirProblem(
            429, issue, headers={**_RETRY, "Content-Location": _url(context, running)}
        )
    context.request.app[EXPORTS].start(job, run_job(context.store, job))
    return web.Response(status=202, headers={"Content-Location": _url(context, job)})


def _types(context: RequestContext, named: str | None) -> frozenset[str]:
    if named is None:
        return frozenset(
            resource_type for resource_type in SUPPORTED if context.caller.may("r", resource_type)
        )
    types = frozenset(name.strip() for name in named.split(","))
    if not types <= SUPPORTED.keys():
        text, fix = "this gateway does not support one of the types", "see /fhir/R4/metadata"
        raise problem(400, "fhir.unknown_type", text, "http._type", code="not-supported", fix=fix)
    for resource_type in sorted(types):
        context.caller.require("r", resource_type, "http._type")
    return types


async def status(context: RequestContext) -> web.Response:
    """Returns an export job's progress, its failure or, once it is done, its list of files. The
    list has no resource counts, because a later revocation of consent would make them wrong."""
    job = _job(context)
    if not job.is_complete:
        return web.Response(status=202, headers={**_RETRY, "X-Progress": job.progress})
    if job.failure is not None:
        return resource_response(outcome(job.failure.issues), job.failure.status)
    url, errors = _url(context, job), job.omitted or job.notices
    manifest = {
        "transactionTime": instant(job.at_ms),
        "request": job.url,
        "requiresAccessToken": True,
        "output": [
            {"type": name, "url": f"{url}/{name}"} for name in sorted(job.files) if name != DELETED
        ],
        "deleted": [{"type": "Bundle", "url": f"{url}/{DELETED}"}] if DELETED in job.files else [],
        "error": [{"type": "OperationOutcome", "url": f"{url}/{ERRORS}"}] if errors else [],
    }
    return web.json_response(manifest, headers={"Expires": http_date(job.ends_ms)})


async def cancel(context: RequestContext) -> web.Response:
    context.request.app[EXPORTS].end(_job(context).requester.principal)
    return web.Response(status=202)


async def download(context: RequestContext) -> web.StreamResponse:
    """Streams one file of a finished job."""
    job, name = _job(context), context.call.arguments["file"]
    if not job.is_complete or job.failure or (name != ERRORS and name not in job.files):
        raise _unknown()
    for resource_type in {DELETED: sorted(job.types), ERRORS: []}.get(name, [name]):
        context.caller.require("r", resource_type, "http.file")
    files = _Files(context, job)
    chunks = files.errors() if name == ERRORS else files.resources(job.files[name])
    return await stream_response(context, {"Content-Type": NDJSON}, chunks)


def _service(context: RequestContext) -> bytes:
    if not context.caller.is_service:
        text, fix = "only services may export", "ask an administrator to enroll a service"
        raise problem(403, "export.not_service", text, "http.authorization", fix=fix)
    return context.caller.requester.principal


def _requester(context: RequestContext) -> Requester:
    """Returns who exports and why. Bulk Data clients send no purpose of use, so a service that has
    only one need not name it."""
    service = _service(context)
    entry = queries.principal(context.store.chain.state, service)
    assert entry is not None, "an authenticated principal is missing from the state"
    is_named = PURPOSE_HEADER in context.request.headers
    purposes = (context.caller.requester.purpose,) if is_named else entry.purposes
    if len(purposes) != 1 or EMERGENCY_PURPOSE in purposes:
        text = f"an export needs exactly one purpose of use, which cannot be {EMERGENCY_PURPOSE}"
        fix = f"name one of the service's purposes in the {PURPOSE_HEADER} header"
        raise problem(403, "export.purpose", text, f"http.{PURPOSE_HEADER.lower()}", fix=fix)
    requester = Requester(service, purposes[0], user=context.caller.requester.user)
    check_purpose(context.call, requester)
    return requester


def _job(context: RequestContext) -> Job:
    job = context.request.app[EXPORTS].job_of(_service(context))
    if job is None or job.id != context.call.arguments["id"]:
        raise _unknown()
    if not queries.is_active(context.store.chain.state, job.requester.principal, job.term):
        raise _unknown()
    return job


def _unknown() -> FhirProblem:
    text = "no such export or file; a job ends after a day, a restart, a block or a new export"
    return problem(404, "export.unknown", text, "http.id", fix="start a new export")


def _url(context: RequestContext, job: Job) -> str:
    return f"{context.caller.base}{JOBS}/{job.id}"


class _Files:
    def __init__(self, context: RequestContext, job: Job) -> None:
        self._context, self._job, self._store = context, job, context.store

    async def _lines(self, file: File) -> Iterator[Listed]:
        owners = await self._context.in_thread(lambda: sorted(file.owners, key=self._job.rank))
        return chain.from_iterable(map(file.lines, owners))

    async def resources(self, file: File) -> AsyncIterator[bytes]:
        """Yields the resources of an export file as NDJSON, except those whose export is no longer
        permitted. Raises an error if a record cannot be decrypted."""
        context, job, lines = self._context, self._job, await self._lines(file)
        waiting: list[Listed] = []
        while waiting := [*waiting, *islice(lines, PAGE - len(waiting))]:
            if not await context.store.chain.is_current():
                raise context.store.chain.unanswered("confirm the consents")
            count, outcomes = await self._store.reader.reopen(
                job.requester, waiting, partial(is_included, job)
            )
            _job(context)  # The job may have ended while the records were read.
            del waiting[:count]
            resources = ((line, self._resource(line, opened)) for line, opened in outcomes.items())
            yield await context.in_thread(partial(self._encode, resources))

    def _resource(self, line: Listed, opened: Opened | ReadError) -> Resource:
        if isinstance(opened, ReadError):
            raise opened
        resource = to_response_resource(self._store, opened)
        if opened.entry.version == line.version:
            return self._linked(resource, line.record)
        url = f"{resource['resourceType']}/{resource['id']}"
        entry: Value = {"request": {"method": "DELETE", "url": url}}
        return {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}

    def _linked(self, resource: Resource, record: bytes) -> Resource:
        """Returns `resource`, the content of `record`. A person can have several Patient resources,
        but the export's references use only one, so the others get a `seealso` link to it."""
        first = self._job.patients.get(owner_of(record), record)
        if resource["resourceType"] != "Patient" or first == record:
            return resource
        link: Value = {"other": {"reference": f"Patient/{first.hex()}"}, "type": "seealso"}
        links = resource.get("link")
        return {**resource, "link": [*(links if isinstance(links, list) else ()), link]}

    async def errors(self) -> AsyncIterator[bytes]:
        """Yields the export's error file: an OperationOutcome for each of the job's warnings, and
        for each record that had to be left out."""
        yield b"".join(canonical(outcome([notice])) + b"\n" for notice in self._job.notices)
        for issue, file in self._job.omitted.items():
            lines = await self._lines(file)
            while page := list(islice(lines, PAGE)):
                _job(self._context)
                texts = [f"record {line.record.hex()} was omitted: {issue.text}" for line in page]
                outcomes = [outcome([replace(issue, text=text)]) for text in texts]
                yield await self._context.in_thread(
                    partial(self._encode, zip(page, outcomes, strict=True))
                )

    def _encode(self, resources: Iterable[tuple[Listed, Resource]]) -> bytes:
        state, lines = decoded(self._context.store.chain.state), []
        for line, resource in resources:
            value = self._resolved(resource)
            if self._job.requester.purpose == RESEARCH:
                value = Pseudonymizer(self._job.key, state, owner_of(line.record)).apply(value)
            lines.append(canonical(value) + b"\n")
        return b"".join(lines)

    def _resolved(self, value: Value) -> Value:
        """Replaces each `Patient/PSEUDONYM` reference in `value` with one to the exported Patient
        resource, because only this gateway can resolve a pseudonym."""
        if isinstance(value, dict):
            return {name: self._resolved(member) for name, member in value.items()}
        if isinstance(value, list):
            return [self._resolved(element) for element in value]
        found = _PSEUDONYM.fullmatch(value) if isinstance(value, str) else None
        record = found and self._job.patients.get(bytes.fromhex(found[1]))
        return f"Patient/{record.hex()}" if record else value
