"""The campaign's FHIR, HL7 v2 and EPCIS clients, which share no code with Medlock.

OSError means that a node is unavailable, which a fault excuses. Nothing excuses a
`WrongResponseError`.
"""

import json
import re
import socket
import ssl
from collections.abc import Iterator
from http.client import HTTPException
from threading import Lock
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urljoin
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from tests.network.hosts.consortium import MLLP_PORT, Host
from tests.network.transcript import ROOT

SAMPLES = ROOT / "configs" / "samples"
GLN = "9521141000014"
GTIN = "09521141101018"
TIMEOUT_S = 15
"""Shorter than many faults, so that a retry can overtake its first attempt."""
EMERGENCY_NOTICE = "search.emergency"
"""Every search in an emergency has this warning, so it excuses no gap in the emergency summary."""


class WrongResponseError(Exception):
    """A node rejected a valid request, failed on it or returned the wrong content."""


class NotFoundError(WrongResponseError):
    """A node does not have the requested resource."""


def commissioning(serial: str) -> Any:
    document = json.loads((SAMPLES / "supply" / "commissioning.json").read_bytes())
    (event,) = document["epcisBody"]["eventList"]
    event["epcList"] = [f"https://id.gs1.org/01/{GTIN}/21/{serial}"]
    return document


def codes_of(outcome: Any) -> set[str]:
    return {issue["details"]["coding"][0]["code"] for issue in outcome["issue"]}


class Client:
    """A principal who uses their organization's node."""

    def __init__(self, host: Host, tls: ssl.SSLContext, wallet: str = "service") -> None:
        self.host = host
        self.wallet = wallet
        self._tls = tls
        self._opener = build_opener(ProxyHandler({}), HTTPSHandler(context=tls))
        self._token: str | None = None
        self._signing_in = Lock()

    def status(self) -> Any:
        return self._request("/v1/status", {})[0]

    def create(self, resource: dict[str, Any], key: str) -> str:
        """Creates a resource with an idempotency key, and returns its ID."""
        headers = {"Idempotency-Key": key, "Prefer": "return=representation"}
        created, _ = self._request(f"/fhir/R4/{resource['resourceType']}", headers, resource)
        return str(created["id"])

    def update(self, resource: dict[str, Any]) -> Any:
        url = f"/fhir/R4/{resource['resourceType']}/{resource['id']}"
        return self._request(url, {"Prefer": "return=representation"}, resource, "PUT")[0]

    def read(self, reference: str, purpose: str) -> Any:
        return self._request(f"/fhir/R4/{reference}", {"Purpose-Of-Use": purpose})[0]

    def search(self, query: str, purpose: str | None = None) -> Iterator[Any]:
        """Yields the matches. Raises OSError if the node warns that some may be missing."""
        headers = {} if purpose is None else {"Purpose-Of-Use": purpose}
        url: str | None = f"/fhir/R4/{query}&_count=100"
        while url is not None:
            bundle, _ = self._request(url, headers)
            for entry in bundle.get("entry", []):
                resource = entry["resource"]
                if resource["resourceType"] != "OperationOutcome":
                    yield resource
                elif codes_of(resource) != {EMERGENCY_NOTICE}:
                    raise OSError(f"incomplete search: {entry}")
            url = next((each["url"] for each in bundle["link"] if each["relation"] == "next"), None)

    def commission(self, serial: str) -> None:
        self._request("/epcis/events", {}, commissioning(serial))

    def events(self, query: str = "perPage=100") -> Iterator[Any]:
        url: str | None = f"/epcis/events?{query}"
        while url is not None:
            document, url = self._request(url, {})
            yield from document["epcisBody"]["queryResults"]["resultsBody"]["eventList"]

    def admit(self, visit: str, patient: str = "70412") -> None:
        """Sends the sample admission over MLLP, with other visit and patient numbers."""
        message = (SAMPLES / "admission.hl7").read_text("utf-8").replace("\n", "\r")
        message = message.replace("70412", patient).replace("Lindqvist", f"Lindqvist{patient}")
        message = message.replace("MSG-1", visit).replace("V-9001", visit)
        with (
            socket.create_connection((self.host.name, MLLP_PORT), TIMEOUT_S) as plain,
            self._tls.wrap_socket(plain, server_hostname=self.host.name) as connection,
        ):
            connection.sendall(f"\x0b{message}\x1c\r".encode())
            answer = b""
            while not answer.endswith(b"\x1c\r"):
                if not (received := connection.recv(4096)):
                    raise OSError("closed without an ACK")
                answer += received
        if f"MSA|AA|{visit}\r".encode() not in answer:
            raise WrongResponseError(answer)

    def _request(
        self, url: str, headers: dict[str, str], body: object = None, method: str | None = None
    ) -> tuple[Any, str | None]:
        """Returns the response's JSON, and the URL in its Link header."""
        with self._signing_in:
            self._token = self._token or self.host.medlock(f"wallet token --as {self.wallet}")
        request = Request(
            urljoin(self.host.url, url),
            None if body is None else json.dumps(body).encode(),
            {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
            | headers,
            method=method,
        )
        try:
            with self._opener.open(request, timeout=TIMEOUT_S) as response:
                link = re.search(r'<(.+?)>; rel="next"', response.headers.get("Link", ""))
                return json.load(response), link[1] if link else None
        except HTTPError as error:
            if error.code == 401:
                self._token = None
            with error:
                problem = f"{error.code}: {error.read()!r}"
            if error.code in {401, 429, 502, 503, 504}:
                raise OSError(problem) from error
            if error.code == 404:
                raise NotFoundError(problem) from error
            raise WrongResponseError(problem) from error
        except HTTPException as error:
            raise OSError("incomplete response") from error
