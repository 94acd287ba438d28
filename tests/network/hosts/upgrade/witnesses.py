"""Clients that depend on a gateway's database. Each `check` fails if the gateway has forgotten
something, and raises OSError if it is unavailable."""

import itertools
import json
import re
import ssl
import subprocess
from collections.abc import Callable, Iterable
from contextlib import closing
from http.client import HTTPSConnection
from typing import Any
from urllib.parse import urlencode, urlsplit

from tests.gateway.http.apps import CHALLENGE, NAME, REDIRECT, VERIFIER, query_of
from tests.network.hosts.clients import TIMEOUT_S, Client, commissioning
from tests.network.hosts.consortium import PATIENCE_S, Host, patiently


class Search:
    """A search that must never return less than before, even while its index is rebuilt."""

    def __init__(self, search: Callable[[], Iterable[Any]], id_field: str) -> None:
        self._search, self._id_field = search, id_field
        self.found: set[str] = set()
        self.answers = 0

    def check(self) -> None:
        found = {each[self._id_field] for each in self._search()}
        assert found >= self.found, f"a search no longer finds {self.found - found}"
        self.found = found
        self.answers += 1


class CaptureJobs:
    """A member's EPCIS capture jobs. Only the manufacturer's succeed, but all must be kept."""

    def __init__(self, client: Client, tls: ssl.SSLContext) -> None:
        self._client, self._host, self._tls = client, client.host, tls
        self._numbers = itertools.count(1_000_000)
        self.markers: dict[str, str] = {}
        """The serial number that each job commissions, by the job's URL."""
        self._finished: dict[str, Any] = {}

    def submit(self) -> None:
        marker = f"mark-{next(self._numbers)}"
        headers = {"Content-Type": "application/json"} | _bearer(self._host.medlock("wallet token"))
        body = json.dumps(commissioning(marker))
        _, url = _send(self._host, self._tls, "/epcis/capture", headers, body)
        self.markers[url] = marker

    def check(self) -> None:
        for url in self.markers:
            job, _ = self._client._request(url, {})
            if job["running"]:
                raise OSError(f"{url} is still running")
            assert job["success"] == (self._host.member == "manufacturer"), job
            assert self._finished.setdefault(url, job) == job


class App:
    """The connected app of a newly activated patient."""

    def __init__(self, hospital: Client, tls: ssl.SSLContext) -> None:
        host = hospital.host
        self._host, self._tls = host, tls
        card = host.medlock(f"wallet new ./{host.member}.app --kind app --org {host.member} --json")
        enrolled = host.medlock(f"principal enroll - --timeout {PATIENCE_S}", card)
        self._id = re.findall(r"[0-9a-f]{32}", enrolled)[0]
        settings = f'[{self._id}]\nname = "{NAME}"\nredirect_uris = ["{REDIRECT}"]\n'
        (host.home / host.member / "apps.toml").write_text(settings)
        patient = {"resourceType": "Patient", "gender": "other"}
        self._patient = patiently(lambda: hospital.create(patient, "with-app"))[:32]
        self._connect(_activate(host, self._patient))

    def check(self) -> None:
        self._get_tokens(grant_type="refresh_token", refresh_token=self._tokens["refresh_token"])
        headers = _bearer(self._tokens["access_token"])
        patient, _ = _send(self._host, self._tls, f"/fhir/R4/Patient/{self._patient}", headers)
        assert json.loads(patient)["gender"] == "other"

    def _connect(self, wallet: str) -> None:
        host = self._host
        granted = host.medlock(f"consent grant {self._id} --purpose PATRQT --as {wallet} --json")
        query = {
            "response_type": "code",
            "client_id": self._id,
            "redirect_uri": REDIRECT,
            "scope": "launch/patient patient/*.rs offline_access",
            "state": "upgrade",
            "aud": f"{host.url}/fhir/R4",
            "code_challenge": CHALLENGE,
            "code_challenge_method": "S256",
        }
        _, page = _send(host, self._tls, f"/auth/authorize?{urlencode(query)}", {})
        approval, _ = Client(host, self._tls, wallet)._request(
            f"/v1/app-requests/{query_of(page)['request']}/approval",
            {},
            {"consent": json.loads(granted)["consent"]},
        )
        self._get_tokens(
            grant_type="authorization_code",
            code=query_of(approval["redirect"])["code"],
            code_verifier=VERIFIER,
            redirect_uri=REDIRECT,
        )

    def _get_tokens(self, **form: str) -> None:
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        body = urlencode(form | {"client_id": self._id})
        self._tokens = json.loads(_send(self._host, self._tls, "/auth/token", headers, body)[0])


def _activate(host: Host, patient: str) -> str:
    """Gives a patient their first keys, and returns the path of their wallet."""

    def start(arguments: str) -> subprocess.Popen[str]:
        command, pipe = host.as_user(f"exec medlock {arguments}"), subprocess.PIPE
        return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def last_word(process: subprocess.Popen[str], of: str) -> str:
        assert process.stderr is not None
        return next(line for line in process.stderr if of in line).split()[-1]

    wallet, doctor, officer = (
        f"./{host.member}-{each}.wallet" for each in ("patient", "doctor", "officer")
    )
    desk = start(f"patient activate {patient} --as {doctor} --api {host.url}")
    device = start(f"wallet cosign --yes '{last_word(desk, 'http')}' {wallet}")
    proposed, problem = desk.communicate(f"{last_word(device, 'fingerprint')}\n", PATIENCE_S)
    assert desk.returncode == 0, problem
    host.medlock(f"identity approve {proposed.split()[-1]} --as {officer}")
    device.communicate(timeout=PATIENCE_S)
    return wallet


def _bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


def _send(
    host: Host, tls: ssl.SSLContext, path: str, headers: dict[str, str], body: str | None = None
) -> tuple[bytes, str]:
    """Returns a response's body and Location header. It follows no redirect."""
    address = urlsplit(host.url).netloc
    with closing(HTTPSConnection(address, timeout=TIMEOUT_S, context=tls)) as connection:
        connection.request("GET" if body is None else "POST", path, body, headers)
        response = connection.getresponse()
        content = response.read()
    if response.status == 503:
        raise OSError(content)
    assert response.status < 400, f"{host.member}: {path}: {content!r}"
    return content, response.headers.get("Location", "")
