"""The web app on a static origin that no member runs, where every node is untrusted."""

from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlencode

import pytest
from playwright.sync_api import Page, Route, expect

from testnet.links import link
from tests.web.checks import check
from tests.web.harness import Consortium, Devices
from tests.web.patients import Patient, enroll_app, go, open_file, press, shows

LISTED = ("hospital-b", "hospital-a")
PASSPHRASE = "marmalade otter lantern"


@pytest.fixture(scope="module")
def consortium(
    tmp_path_factory: pytest.TempPathFactory, site: tuple[str, str]
) -> Iterator[Consortium]:
    origin, folder = site
    network = Consortium(tmp_path_factory.mktemp("static") / "testnet")
    network.make()
    for name in LISTED:
        config = network.path / name / "node.toml"
        settings = f'[api]\ncors_origins = ["{origin}"]\nweb_app_url = "{origin}/app/"'
        config.write_text(config.read_text().replace("[api]", settings))
    network.up()
    nodes = [f"--node={network.base(name)}" for name in LISTED]
    network.do(None, "web-app", f"{folder}/app", *nodes)
    yield network
    network.down()


@pytest.fixture
def app(site: tuple[str, str], consortium: Consortium, devices: Devices) -> str:
    devices.origins += [site[0], *map(consortium.base, LISTED)]
    return f"{site[0]}/app/"


@pytest.fixture
def patient(consortium: Consortium, devices: Devices) -> Patient:
    made = Patient(consortium, devices)
    devices.guard(consortium.wallet(made.name))
    return made


def sign_in(page: Page, patient: Patient) -> None:
    network = patient.consortium
    open_file(page, network.path / "wallets" / f"{patient.name}.wallet", network.passphrase)


def lie(**claims: object) -> Callable[[Route], None]:
    def answer(route: Route) -> None:
        response = route.fetch()
        route.fulfill(response=response, json=response.json() | claims)

    return answer


def requests_of(page: Page) -> list[str]:
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    return urls


@pytest.mark.guarantee("G26")
def test_invitation_leads_to_the_static_origin_and_no_file_comes_from_a_node(
    devices: Devices, consortium: Consortium, patient: Patient, app: str
) -> None:
    own, phone = patient.open("appoint"), devices.new()
    urls = requests_of(phone)
    press(own, "Show the code")
    invitation = str(own.locator(".step code").text_content())
    assert invitation.startswith(f"{app}#/account/join?")
    phone.goto(invitation)
    press(phone, "Create my key")
    press(own, "Yes, they are the same")
    phone.get_by_label("Choose a passphrase").fill(PASSPHRASE)
    phone.get_by_label("Type it again").fill(PASSPHRASE)
    press(phone, "I agree")
    press(phone, "Open the record")
    go(phone, "My record")
    shows(phone, "amoxicillin")
    phone.goto(app)
    expect(phone.get_by_label("Server")).to_have_value(consortium.base("hospital-a"))
    check(phone)
    assert all(url.startswith(app) for url in urls if "/app/" in url)


@pytest.mark.guarantee("G26")
def test_only_the_user_changes_the_node(
    devices: Devices, consortium: Consortium, patient: Patient, app: str
) -> None:
    phone, (first, chosen) = devices.new(), map(consortium.base, LISTED)
    phone.goto(app)
    with phone.expect_navigation():
        phone.get_by_label("Server").select_option(chosen)
    phone.goto(f"{app}#/account/join?node=https://thief.example&code={'0' * 32}")
    shows(phone, "does not belong to this network")
    urls = requests_of(phone)
    phone.goto(f"{app}?node={first}#/patient/appoint?node={first}")
    sign_in(phone, patient)
    phone.get_by_label("Your passphrase").fill(consortium.passphrase)
    press(phone, "Unlock")
    go(phone, "My record")
    shows(phone, "amoxicillin")
    assert not [url for url in urls if url.startswith(first)]


@pytest.mark.guarantee("G26")
@pytest.mark.gate
@pytest.mark.parametrize("claim", ["genesis_hash", "token_endpoint"])
def test_nothing_is_signed_for_another_network_or_node(
    devices: Devices, consortium: Consortium, app: str, claim: str
) -> None:
    lies = {
        "genesis_hash": "ab" * 32,
        "token_endpoint": f"{consortium.base('hospital-a')}/auth/token",
    }
    phone = devices.new()
    phone.route("**/v1/network", lie(**{claim: lies[claim]}))
    phone.goto(app)
    shows(phone, "does not belong to this network")
    expect(phone.get_by_label("Key file")).to_have_count(0)
    expect(phone.get_by_label("Server")).to_be_visible()


def test_node_cannot_enable_keys_in_links_or_redirect_to_a_provider(
    devices: Devices, consortium: Consortium, patient: Patient, app: str
) -> None:
    phone = devices.new()
    urls = requests_of(phone)
    phone.route("**/v1/network", lie(development=True))
    phone.goto(link(app.removesuffix("/app/"), consortium.wallet(patient.name), "patient/home"))
    shows(phone, "work on test networks only", "With a key file")
    assert not [url for url in urls if "/auth/" in url]


def test_policy_allows_only_the_listed_nodes(
    devices: Devices, consortium: Consortium, app: str
) -> None:
    context = devices.new().context.browser
    assert context is not None
    page = context.new_page()  # Not one of `devices`, which would report the violation.
    page.goto(app)
    refused: Any = page.evaluate(
        """(url) => new Promise((resolve) => {
            addEventListener("securitypolicyviolation", (event) => resolve(event.blockedURI));
            fetch(url, { mode: "no-cors" }).then(() => resolve(null), () => {});
        })""",
        devices.proxy().url,
    )
    page.close()
    assert refused == f"{devices.proxy().url}/"


@pytest.mark.guarantee("G30")
@pytest.mark.gate
def test_only_the_user_switches_to_an_apps_node_and_never_inside_a_frame(
    devices: Devices, consortium: Consortium, patient: Patient, app: str, site: tuple[str, str]
) -> None:
    node, back = consortium.base("hospital-a"), f"{site[0]}/"
    query = {
        "response_type": "code",
        "client_id": enroll_app(consortium, back),
        "redirect_uri": back,
        "scope": "patient/*.read",
        "state": "s",
        "aud": f"{node}/fhir/R4",
        "code_challenge": "A" * 43,
        "code_challenge_method": "S256",
    }
    phone = devices.new()
    phone.goto(f"{node}/auth/authorize?{urlencode(query)}")
    approval = phone.url
    assert approval.startswith(f"{app}#/patient/connect?")
    sign_in(phone, patient)
    shows(phone, "this device uses another one")
    check(phone)
    with phone.expect_navigation():
        press(phone, f"Switch to {node.removeprefix('http://')}")
    phone.get_by_label("Your passphrase").fill(consortium.passphrase)
    press(phone, "Unlock")
    shows(phone, "Entries of every kind", "your permission ends after an hour")
    press(phone, "Connect the app")
    phone.wait_for_url(lambda url: url.startswith(f"{back}?code="))

    # This host does not send `frame-ancestors`, so the page itself must refuse.
    phone.set_content(f'<iframe src="{approval}"></iframe>')
    framed = phone.frame_locator("iframe")
    expect(framed.get_by_role("main")).to_contain_text("Another website has embedded this page")
    expect(framed.locator("form")).to_have_count(0)
