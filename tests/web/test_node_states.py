"""What each interface of hospital A answers while its node is current, cut off or recovering.

After the snapshot that some states go back to, A has stopped a prescription, recorded an allergy
and captured an event, and the patient has given a consent.
"""

import json
import re
import shutil
import socket
import uuid
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import pytest
import requests
from playwright.sync_api import expect

import medlock
from node.operator.directory import Directory
from tests.network.harness import NODES, run
from tests.network.harness import medlock as medlock_command
from tests.support import zygote
from tests.support.waiting import TIMEOUT_S, until
from tests.web.harness import Consortium
from tests.web.patients import press

pytestmark = pytest.mark.long
A, OTHERS = NODES[0], NODES[1:]
CURRENT, WARNED, RETRY, REFUSED = "current", "current, with a warning", "retry", "refused"
UNKNOWN = "ab" * 32
EVENT_ID = "urn:uuid:7d2f3c1e-5b1a-4c57-9f0e-3a6d8e2b4c10"
ALLERGY_STATUS = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
GTIN = "09521141101018"


@dataclass
class Site:
    """The network, and what was written to it."""

    network: Consortium
    patient: object
    clinician: str
    prescription: str = ""
    allergy: bytes = b""
    consent: bytes = b""
    token: str = ""

    @property
    def folder(self) -> Path:
        return self.network.path / A

    def copy_of(self, name) -> Path:
        return self.network.path.with_name(name)

    def sign_in(self):
        self.token = self.network.local.token(A)

    def send(self, method, path, body=None):
        headers = {"Authorization": f"Bearer {self.token}"}
        url = self.network.base(A) + path
        return requests.request(method, url, json=body, headers=headers, timeout=TIMEOUT_S)

    def command(self, *arguments, user=A):
        options = ("--as", user, "--node", A, "--dir", self.network.path, "--timeout", "1.5")
        return run([str(zygote.program()), *map(str, (*arguments, *options))])

    def resource(self, kind, **elements):
        about = "patient" if kind == "AllergyIntolerance" else "subject"
        return {"resourceType": kind, about: {"reference": self.patient.reference}, **elements}


def observation(event_id):
    return {
        "@context": ["https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld"],
        "type": "ObjectEvent",
        "eventID": event_id,
        "eventTime": datetime.now(UTC).isoformat(timespec="milliseconds"),
        "eventTimeZoneOffset": "+00:00",
        "action": "OBSERVE",
        "bizStep": "cycle_counting",
        "epcList": [f"https://id.gs1.org/01/{GTIN}/21/1"],
    }


def replace_with(target, copy):
    if copy.is_dir():
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(copy, target, ignore=shutil.ignore_patterns("reserve"))
    else:
        shutil.copy(copy, target)


@pytest.fixture(scope="module")
def consortium(tmp_path_factory):
    network = Consortium(tmp_path_factory.mktemp("states") / "testnet")
    network.up()
    yield network
    network.down()


@pytest.fixture(scope="module")
def history(consortium):
    local = consortium.local
    site = Site(consortium, local.new_patient(), consortium.new_staff("clinician", A))
    site.sign_in()
    drug = {"intent": "order", "medicationCodeableConcept": {"text": "Warfarin"}}
    order = site.resource("MedicationRequest", status="active", **drug)
    order = site.send("POST", "/fhir/R4/MedicationRequest", order).json()
    site.prescription = f"/fhir/R4/MedicationRequest/{order['id']}"
    assert site.send("GET", "/epcis/events").ok
    local.wait_for_agreement()
    medlock_command("chain", "export", "-o", site.copy_of("export"), "--dir", site.folder)
    consortium.kill_and_wait(A)
    replace_with(site.copy_of("snapshot"), site.folder)

    local.restart(A)
    site.sign_in()
    assert site.send("PUT", site.prescription, order | {"status": "stopped"}).ok
    allergy = site.resource("AllergyIntolerance", code={"text": "Penicillin"})
    allergy["clinicalStatus"] = {"coding": [{"system": ALLERGY_STATUS, "code": "active"}]}
    site.allergy = local.client(A).write_record(allergy).id
    assert site.send("POST", "/epcis/events", observation(EVENT_ID)).ok
    assert EVENT_ID in site.send("GET", "/epcis/events").text
    site.consent = local.client(site.patient).grant_consent("hospital-b").id
    local.wait_for_agreement()
    consortium.kill_and_wait(*NODES)
    for name in NODES:
        replace_with(site.copy_of(f"latest-{name}"), consortium.path / name)
    return site


# The states. Each begins with stopped nodes that have the whole history.


def be_current(site):
    site.network.local.restart(*NODES)
    until(lambda: requests.get(f"{site.network.base(A)}/readyz", timeout=TIMEOUT_S).ok, "A")


def be_cut_off(site):
    be_current(site)
    site.network.kill_and_wait(*OTHERS)
    site.network.local.restart(A)  # A restart alone must not make it doubt its own records.


def restore_snapshot(site):
    replace_with(site.folder, site.copy_of("snapshot"))
    medlock_command("votes", "forget", "--dir", site.folder)
    site.network.local.restart(A)


def restore_only_the_chain(site):
    for part in ("data", "data-mark"):
        replace_with(site.folder / part, site.copy_of("snapshot") / part)
    site.network.local.restart(A)


def delete_the_chain(site):
    shutil.rmtree(site.folder / "data")
    site.network.local.restart(A)


RECOVERING = {
    "restored from a snapshot": restore_snapshot,
    "restored from an older chain": restore_only_the_chain,
    "resyncing from nothing": delete_the_chain,
}
STATES = {"current": be_current, "cut off": be_cut_off, **RECOVERING}


def enter(site, state):
    if running := [name for name in NODES if Directory(site.network.path / name).running()]:
        site.network.kill_and_wait(*running)
    for name in NODES:
        replace_with(site.network.path / name, site.copy_of(f"latest-{name}"))
    state(site)
    site.sign_in()


# The requests. Each returns one of the four outcomes, or else what it got.


def outcome_of(response, latest=""):
    if response.status_code == 503 and "Retry-After" in response.headers:
        return RETRY
    if response.status_code in {404, 422}:
        return REFUSED
    if not response.ok or latest not in response.text:
        return response.status_code, response.text
    return WARNED if response.headers.get("Medlock-Behind") == "true" else CURRENT


def over_http(method, path, latest="", body=lambda site: None):
    def ask(site, _):
        names = vars(site) | {"id": site.patient.id.hex(), "allergy": site.allergy.hex()}
        return outcome_of(site.send(method, path.format_map(names), body(site)), latest)

    return ask


def read_in_a_batch(site, _):
    entry = {"request": {"method": "GET", "url": f"Condition/{UNKNOWN}"}}
    bundle = {"resourceType": "Bundle", "type": "batch", "entry": [entry]}
    response = site.send("POST", "/fhir/R4", bundle)
    if not response.ok:
        return outcome_of(response)
    status = response.json()["entry"][0]["response"]["status"][:3]
    return {"404": REFUSED, "503": RETRY}.get(status, status)


def admit_by_hl7(site, _):
    number = uuid.uuid4().hex[:12]
    segments = (
        rf"MSH|^~\&|ADMISSIONS|HOSP|MEDLOCK||20250314093000||ADT^A04|{number}|P|2.5.1",
        f"PID|1||{number}^^^HOSP^MR||Lindqvist^Maja||19840522|F",
    )
    address = site.network.local.node(A).mllp_address
    with socket.create_connection(address, TIMEOUT_S) as connection:
        connection.sendall(b"\x0b" + "\r".join(segments).encode() + b"\x1c\r")
        answer = connection.recv(4_096)
    if b"MSA|AA|" in answer:
        return CURRENT
    return answer or RETRY


def by_client(call):
    def ask(site, _):
        try:
            call(site.network.local.client(site.patient, A, timeout_s=1.5), site)
        except medlock.CommitRejected:
            return REFUSED
        except medlock.ApiError as error:
            return RETRY if error.status in {0, 503, 504} else error
        return CURRENT

    return ask


def by_command(*arguments, latest="", as_patient=False):
    def ask(site, _):
        names = {"id": site.patient.id.hex(), "allergy": site.allergy.hex()}
        user = f"patient-{names['id']}" if as_patient else site.clinician
        done = site.command(*(word.format_map(names) for word in arguments), user=user)
        if done.exit_code:
            return {1: REFUSED, 4: RETRY, 6: RETRY}.get(done.exit_code, done.err)
        if latest not in done.out.decode():
            return done.out
        return WARNED if "may be out of date" in done.err else CURRENT

    return ask


def in_browser(page, latest):
    def ask(site, devices):
        with devices.new() as tab:
            with tab.expect_response("**/readyz") as readiness:
                tab.goto(devices.url(f"patient-{site.patient.id.hex()}", page))
            main = tab.get_by_role("main")
            shown = main.get_by_text(latest).first
            refusal = main.get_by_text("Try again").first
            expect(shown.or_(refusal).first).to_be_visible()
            if not shown.is_visible():
                return RETRY
            if readiness.value.ok:
                return CURRENT
            expect(tab.get_by_text("may be out of date")).to_be_visible()
            return WARNED

    return ask


def wait_briefly(route):
    route.continue_(url=re.sub(r"timeout_ms=\d+", "timeout_ms=5000", route.request.url))


def permit_in_browser(site, devices):
    with devices.new() as tab:
        tab.route("**/v1/transactions?*", wait_briefly)
        tab.goto(devices.url(f"patient-{site.patient.id.hex()}", "patient/permissions"))
        main = tab.get_by_role("main")
        give, failure = (
            main.get_by_role("button", name="Give permission"),
            main.get_by_role("alert"),
        )
        expect(give.or_(failure)).to_be_visible()
        if give.is_visible():
            give.click()
            tab.get_by_label("Who may read?").select_option("wholesaler")
            press(tab, "Allow")
        success = main.get_by_text("Wholesaler now has your permission")
        unconfirmed = main.get_by_text("has not been confirmed yet")
        expect(success.or_(failure).or_(unconfirmed)).to_be_visible()
        if unconfirmed.is_visible():
            return RETRY
        if success.is_visible():
            return CURRENT
        advice = failure.inner_text()
        return RETRY if re.search("Try again (in|later)|may still take effect", advice) else advice


def new_condition(site):
    return site.resource("Condition", code={"text": "Asthma"})


def new_event(_):
    return observation(uuid.uuid4().urn)


REQUESTS = {
    ("FHIR", "read"): over_http("GET", "{prescription}", "stopped"),
    ("FHIR", "search"): over_http("GET", "/fhir/R4/MedicationRequest?patient={id}", "stopped"),
    ("FHIR", "write"): over_http("POST", "/fhir/R4/Condition", body=new_condition),
    ("FHIR", "unknown"): over_http("GET", f"/fhir/R4/Condition/{UNKNOWN}"),
    ("FHIR batch", "unknown"): read_in_a_batch,
    ("HL7 v2", "write"): admit_by_hl7,
    ("EPCIS", "read"): over_http("GET", f"/epcis/events/{EVENT_ID}", EVENT_ID),
    ("EPCIS", "search"): over_http("GET", "/epcis/events", EVENT_ID),
    ("EPCIS", "write"): over_http("POST", "/epcis/events", body=new_event),
    ("EPCIS", "unknown"): over_http("GET", "/epcis/events/urn:example:unknown"),
    ("/v1", "read"): over_http("GET", "/v1/records/{allergy}"),
    ("/v1", "search"): over_http("GET", "/v1/patients/{id}/consents", "grantee"),
    ("/v1", "write"): by_client(lambda client, site: client.grant_consent("pharmacy")),
    ("/v1", "unknown"): over_http("GET", f"/v1/records/{UNKNOWN}"),
    ("command", "read"): by_command("record", "get", "{allergy}", latest="Penicillin"),
    ("command", "search"): by_command("consent", "list", latest="hospital-b", as_patient=True),
    ("command", "write"): by_command("consent", "grant", "regulator", as_patient=True),
    ("command", "unknown"): by_command("record", "get", UNKNOWN),
    ("web app", "read"): in_browser("patient/record", "Penicillin"),
    ("web app", "search"): in_browser("patient/permissions", "Hospital B"),
    ("web app", "write"): permit_in_browser,
}
EXPECTED = {
    "current": {"read": CURRENT, "search": CURRENT, "write": CURRENT, "unknown": REFUSED},
    "cut off": {"read": WARNED, "search": WARNED, "write": RETRY, "unknown": RETRY},
}
"""A recovering node asks every caller to retry."""


@pytest.mark.parametrize("state", STATES)
def test_answers(history, state, devices):
    enter(history, STATES[state])
    outcomes = {request: ask(history, devices) for request, ask in REQUESTS.items()}
    expected = EXPECTED.get(state, {})
    assert outcomes == {request: expected.get(request[1], RETRY) for request in REQUESTS}


@pytest.mark.parametrize("state", RECOVERING)
def test_a_node_goes_from_refusing_straight_to_the_latest_answers(history, state):
    site = history
    enter(site, RECOVERING[state])
    site.network.local.restart(A)
    site.sign_in()
    assert site.send("GET", site.prescription).json()["issue"][0]["code"] == "transient"
    site.network.local._start(OTHERS)
    reads = [("FHIR", "read"), ("FHIR", "search"), ("EPCIS", "search"), ("/v1", "search")]

    def is_current():
        outcomes = [REQUESTS[read](site, None) for read in reads]
        assert set(outcomes) <= {RETRY, WARNED, CURRENT}
        return set(outcomes) == {CURRENT}

    until(is_current, "current answers")
    until(lambda: not (site.folder / "recovering").exists(), "the end of the recovery")


def test_a_revocation_at_a_node_that_lacks_the_consent_is_not_rejected(history):
    site, local = history, history.network.local
    enter(site, be_current)
    local.partition(A)
    consent = local.client(site.patient, "hospital-b").grant_consent("pharmacy").id
    patient = f"patient-{site.patient.id.hex()}"
    refused = site.command("consent", "revoke", consent.hex(), "--json", user=patient)
    assert "node.behind" in refused.out.decode() + refused.err
    assert refused.exit_code in {4, 6}
    local.heal()
    assert local.client(site.patient, A).revoke_consent(consent).result.ok


def test_an_older_database_alone_gives_no_old_list_without_a_warning(history):
    def restore_only_the_database(site):
        for path in (site.folder / "gateway").glob("gateway.db*"):
            path.unlink()
        for path in (site.copy_of("snapshot") / "gateway").glob("gateway.db*"):
            shutil.copy(path, site.folder / "gateway")
        site.network.local.restart(A)

    enter(history, restore_only_the_database)
    for read in (("FHIR", "read"), ("FHIR", "search")):
        assert REQUESTS[read](history, None) in {RETRY, WARNED}, read
    assert outcome_of(history.send("GET", "/epcis/events")) in {RETRY, WARNED}


def test_a_rejection_is_not_final_before_a_silent_link_is_noticed(history):
    site, local = history, history.network.local
    enter(site, be_current)
    client = local.client(site.patient, A, timeout_s=7)
    client.revoke_consent(site.consent)
    with pytest.raises(medlock.CommitRejected):
        client.revoke_consent(site.consent)
    site.network.pause(*OTHERS)
    with pytest.raises(medlock.ApiError) as raised:
        client.revoke_consent(site.consent)
    assert not raised.value.is_refusal


def test_an_imported_chain_is_not_served_until_a_quorum_has_confirmed_it(history):
    def import_an_old_chain(site):
        replace_with(site.folder, site.copy_of("snapshot"))
        shutil.rmtree(site.folder / "data")
        medlock_command("chain", "import", site.copy_of("export"), "--dir", site.folder)
        site.network.local.restart(A)

    enter(history, import_an_old_chain)
    assert REQUESTS["FHIR", "read"](history, None) == RETRY


def test_three_restored_nodes_serve_nothing_until_their_operators_accept_the_loss(history):
    restored = NODES[:3]

    def restore_three(site):
        for name in restored:
            medlock_command("votes", "forget", "--dir", site.network.path / name)
        site.network.local._start(restored)
        until(lambda: site.command("status", "--json").out.count(b'"caught_up": true'), "a quorum")

    enter(history, restore_three)
    assert REQUESTS["FHIR", "read"](history, None) == RETRY
    history.network.kill_and_wait(*restored)
    for name in restored:
        decision = ("--operator", "Ada", "--reason", "the fourth copy is lost", "--yes")
        medlock_command("votes", "accept-loss", *decision, "--dir", history.network.path / name)
    history.network.local.restart(*restored)
    history.sign_in()
    assert REQUESTS["FHIR", "write"](history, None) == CURRENT


def test_a_cut_off_node_still_scans_a_product_that_nobody_has_registered(history):
    enter(history, be_cut_off)
    scan = history.command("supply", "verify", f"(01){GTIN}(21)1", "--json")
    verdict = json.loads(scan.out)
    assert (verdict["dispensable"], verdict["current"]) == (False, False)
