"""Fills a network through an installed release, and collects the answers that must last."""

import json
import os
import subprocess
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from typing import Any, Final
from urllib.error import HTTPError
from urllib.parse import urljoin

from medlock import LocalNetwork
from testnet.processes import environment
from tests.support.randomness import random_bytes, rng
from tests.upgrade.saved_feed import CONTINUED, HOSPITAL, send

Answers = dict[str, dict[str, Any]]
FHIR: Final = "/fhir/R4"
FHIR_JSON: Final = "application/fhir+json"
OTHER: Final = "hospital-b"
NODES: Final = (HOSPITAL, OTHER, "manufacturer", "wholesaler")
LISTS: Final = ("records", "consents", "accesses", "erasures", "emergencies", "proxies")
IMPORTED: Final = 3_000
TIMEOUT_S: Final = 600
_TOKEN_S: Final = 120
_OPENER: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Release:
    """The command in the environment `venv`, and the API of the network in `folder`/network."""

    def __init__(self, venv: Path, folder: Path) -> None:
        self.program = venv / "bin/medlock"
        self.folder = folder
        self.network = LocalNetwork(path=folder / "network")
        self.environment = environment(os.environ)
        self.environment.pop("PYTHONPATH", None)  # It could put the checkout before the wheel.
        self.environment["MEDLOCK_DIR"] = str(self.network.path)
        self.environment["MEDLOCK_TESTNET"] = str(self.network.path)
        self.tokens: dict[tuple[str, str], tuple[str, float]] = {}

    def attempt(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.program, *map(str, arguments)],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def run(self, *arguments: object) -> str:
        result = self.attempt(*arguments)
        assert result.returncode == 0, f"{result.args}\n{result.stdout}{result.stderr}"
        return result.stdout

    def json(self, *arguments: object) -> Any:
        return json.loads(self.run(*arguments, "--json"))

    def token(self, user: str, node: str) -> str:
        token, expires_s = self.tokens.get((user, node), ("", 0.0))
        if expires_s <= time.monotonic():
            token = self.run("wallet", "token", "--as", user, "--node", node).strip()
            self.tokens[user, node] = (token, time.monotonic() + _TOKEN_S)
        return token

    def request(
        self, method: str, path: str, body: Any = None, user: str = HOSPITAL, **headers: str
    ) -> tuple[int, bytes]:
        """Returns the status and body of a response. Users without a node ask the hospital's."""
        node = user if user in NODES else HOSPITAL
        headers["Authorization"] = f"Bearer {self.token(user, node)}"
        return self.send(node, method, path, body, headers)

    def send(
        self, node: str, method: str, path: str, body: Any, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        headers["Content-Type"] = "application/pdf"
        if isinstance(body, dict):
            headers["Content-Type"] = "application/json"
            body = json.dumps(body).encode()
        url = urljoin(self.network.node(node).api_url, path)
        request = urllib.request.Request(url, body, headers, method=method)
        try:
            with _OPENER.open(request, timeout=TIMEOUT_S) as response:
                return response.status, response.read()
        except HTTPError as error:
            with error:
                return error.code, error.read()

    def call(self, method: str, path: str, body: Any = None, user: str = HOSPITAL) -> Any:
        status, content = self.request(method, path, body, user)
        assert status < 300, f"{method} {path} as {user}: {status} {content!r}"
        return json.loads(content or b"null")

    def put(self, resource: dict[str, Any]) -> str:
        """Stores a resource under its client-assigned ID, and returns its ledger ID."""
        self.call("PUT", address(resource), resource)
        found = self.call("GET", f"{FHIR}/{resource['resourceType']}?_id={resource['id']}")
        return found["entry"][0]["resource"]["id"]

    def items(self, path: str, user: str) -> list[Any]:
        page = self.call("GET", path, user=user)
        items = page["items"]
        while page["next"]:
            page = self.call("GET", f"{path}?after={page['next']}", user=user)
            items += page["items"]
        return items


def address(resource: dict[str, Any]) -> str:
    return f"{FHIR}/{resource['resourceType']}/{resource['id']}"


def patient(name: str) -> dict[str, Any]:
    """`name` is the ID and the record number. The other details agree, as a merge requires."""
    number = {"system": "urn:example:hospital-a:mrn", "value": name}
    details = {"identifier": [number], "name": [{"family": "Müller"}], "birthDate": "1970-05-17"}
    return {"resourceType": "Patient", "id": name, **details}


def observation(name: str, owner: str, value: int = 0) -> dict[str, Any]:
    return {
        "resourceType": "Observation",
        "id": name,
        "status": "final",
        "code": {"text": "Größe"},
        "subject": {"reference": f"Patient/{owner}"},
        "effectiveDateTime": "2025-03-01T08:00:00+01:00",
        "valueInteger": value,
    }


def wallet(record: str) -> str:
    """Returns the wallet of a record's patient, whose pseudonym starts the record's ID."""
    return f"patient-{record[:32]}"


ERASED: Final = (observation("erased", "Permits"), patient("Gone"), observation("gone", "Gone"))


def fill(old: Release) -> list[str]:
    """Adds to the samples, which have a proxy. Returns the paths of records to read singly."""
    with ThreadPoolExecutor() as pool:
        supply = pool.submit(old.run, "testnet", "demo", "supply")
        paths = _write_charts(old)
    supply.result()
    return paths


def _write_charts(old: Release) -> list[str]:
    names = ("Permits", "Revokes", "Denies", "Duplicate", "Gone")
    patients = {name: old.put(patient(name)) for name in names}
    records = {name: old.put(observation(name.lower(), name)) for name in names}
    # The merge comes early, so that its waiting period passes during the other writes.
    pair = (patients["Duplicate"][:32], "--into", patients["Revokes"][:32])
    merge = old.json("patient", "merge", *pair, "--as", "demo-doctor")
    old.run("identity", "approve", merge["change"], "--as", "demo-privacy-officer")
    for value in (1, 2):
        old.put(observation("permits", "Permits", value))
    labels = {"meta": {"security": [{"code": "R"}]}}
    records["restricted"] = old.put(observation("restricted", "Permits") | labels)
    records["deleted"] = old.put(observation("deleted", "Permits"))
    old.call("DELETE", f"{FHIR}/Observation/{records['deleted']}")
    records["erased"] = old.put(ERASED[0])
    context = {"X-Security-Context": f"Patient/{patients['Permits']}", "Accept": FHIR_JSON}
    document = random_bytes(20 * 2**20)
    status, created = old.request("POST", f"{FHIR}/Binary", document, **context)
    assert status == 201, created
    for message in CONTINUED.before_the_upgrade():
        assert send(old.network, message) == "AA", message
    _import(old)
    # A named query is not on the chain, so only a backup can bring it back.
    old.call("POST", "/epcis/queries", {"name": "kept", "query": {"EQ_bizStep": ["receiving"]}})

    old.run("consent", "grant", OTHER, "--as", wallet(patients["Permits"]))
    old.run("consent", "grant", OTHER, "--deny", "--as", wallet(patients["Denies"]))
    granted = old.json("consent", "grant", OTHER, "--as", wallet(patients["Revokes"]))
    old.run("consent", "revoke", granted["consent"], "--as", wallet(patients["Revokes"]))
    reason = old.folder / "reason.txt"
    reason.write_text("Unconscious.")
    emergency = ("--patient", patients["Denies"][:32], "--note-file", reason)
    old.run("emergency", "open", *emergency, "--as", "demo-emergency-doctor")
    _erase(old, wallet(patients["Permits"]), "--record", records["erased"])
    _erase(old, wallet(patients["Gone"]))
    identity = ("GET", f"/v1/patients/{pair[0]}/identity", None, wallet(pair[0]))
    old.network.wait_until(lambda: old.call(*identity)["linked"], TIMEOUT_S)
    paths = [f"{FHIR}/Observation/{record}" for record in records.values()]
    paths.append(f"{FHIR}/Observation/permits/_history/1")
    paths.append(f"{FHIR}/Binary/{json.loads(created)['id']}")
    return paths


def _import(old: Release) -> None:
    names = [f"Imported{number}" for number in range(3)]
    resources = [patient(name) for name in names]
    for number in range(IMPORTED):
        resources.append(observation(f"imported{number}", rng.choice(names), rng.randrange(200)))
    export = old.folder / "export.ndjson"
    export.write_text("\n".join(map(json.dumps, resources)))
    old.run("fhir", "import", export, "--source", "earlier", "--as", HOSPITAL)


def _erase(old: Release, user: str, *options: str) -> None:
    erasure = old.json("erasure", "request", *options, "--as", user)["erasure"]
    old.run("erasure", "approve", erasure, "--as", f"{HOSPITAL}-administrator")
    status = ("erasure", "status", erasure, "--as", user)
    old.network.wait_until(lambda: "4 of 4" in old.run(*status), TIMEOUT_S)


def ask(release: Release, paths: list[str]) -> Answers:
    """Returns collections of answers, each by a key that an upgrade keeps."""
    answers: Answers = {name: {} for name in ("reads", "events", "stock", "merges", *LISTS)}
    for user in (HOSPITAL, OTHER):
        for path in paths:
            status, content = release.request("GET", path, user=user)
            # The wording of an error may change.
            digest = sha256(content).hexdigest() if status == 200 else None
            answers["reads"][f"{user} {path}"] = [status, digest]
    answers["versions"] = _versions(release, HOSPITAL) | _versions(release, OTHER)
    for node in NODES:
        found = release.call("GET", "/epcis/events?perPage=1000", user=node)
        for event in found["epcisBody"]["queryResults"]["resultsBody"]["eventList"]:
            answers["events"][f"{node} {event['eventID']}"] = event
        for row in release.call("GET", "/v1/stock", user=node)["rows"]:
            # A row's other figures depend on the time of day.
            amounts = [row["usable"], row["held"], row["on_the_way"]]
            answers["stock"][f"{node} {row['id']} {row['unit']}"] = amounts
    answers["recalls"] = {row["id"]: row for row in release.items("/v1/recalls", HOSPITAL)}
    answers["queries"] = {"kept": release.call("GET", "/epcis/queries/kept")}
    # The reads above are logged, so the logs come last.
    release.run("testnet", "wait")
    _ask_patients(release, answers)
    return answers


def _ask_patients(release: Release, answers: Answers) -> None:
    for file in sorted(release.network.path.glob("wallets/patient-*.wallet")):
        owner = file.stem.removeprefix("patient-")
        for name in LISTS:
            for item in release.items(f"/v1/patients/{owner}/{name}", file.stem):
                answers[name][f"{owner} {item['id']}"] = item
        identity = release.call("GET", f"/v1/patients/{owner}/identity", user=file.stem)
        if identity["linked"]:
            answers["merges"][owner] = identity
    # A name is the hash of a note that the gateway seals anew after a restart, not part of the log.
    people = [access["reader"] for access in answers["accesses"].values()]
    people += [record["writer"] for record in answers["records"].values()]
    for person in filter(None, people):
        person["name"] = person["name"] is not None


def _versions(release: Release, member: str) -> dict[str, Any]:
    """Returns the content of every version in a member's FHIR history. A deletion has none."""
    versions = {}
    url = f"{FHIR}/_history?_count=100"
    while url:
        page = release.call("GET", url, user=member)
        for entry in page.get("entry", []):
            if "fullUrl" not in entry:
                # The changelog announces this warning.
                assert "search.incomplete" in json.dumps(entry), entry
                continue
            version = entry["response"]["etag"]
            versions[f"{member} {entry['fullUrl']} {version}"] = entry.get("resource")
        links = {link["relation"]: link["url"] for link in page["link"]}
        url = links.get("next")
    return versions
