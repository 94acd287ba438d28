"""A test network with users and their browsers."""

import asyncio
import base64
import json
import shutil
import subprocess
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import quote_from_bytes

from playwright.sync_api import Browser, BrowserContext, Page, Playwright

from client.wallets.wallet import Wallet
from testnet.links import link
from tests.network.harness import Testnet
from tests.support import zygote
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S
from tests.web.proxy import Proxy

ROOT = Path(__file__).parents[2]
SAMPLES = ROOT / "configs" / "samples" / "patient"
CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium")
"""The headless shell is preferred, because the full browser takes a second to create each
context."""
NO_CHROMIUM = "Chromium is missing: apt-get install chromium-headless-shell"
REPORT_VIOLATIONS = """addEventListener("securitypolicyviolation", (event) =>
    reportError(new Error(`${event.violatedDirective} refused ${event.blockedURI}`)))"""


def wait[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine in another thread, because Playwright owns this thread's event loop."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, work).result()


def launch(playwright: Playwright, *flags: str) -> Browser:
    """Launches the system's Chromium."""
    return playwright.chromium.launch(
        executable_path=CHROMIUM, args=["--disable-gpu", "--disable-quic", *flags]
    )


class Consortium(Testnet):
    """A running test network. `program` is the `medlock` executable."""

    def __init__(self, path: Path, program: Path | None = None) -> None:
        super().__init__(path)
        self._program = program or zygote.program()

    @property
    def passphrase(self) -> str:
        """The passphrase of all demo wallets."""
        return (self.path / "wallets" / "passphrase").read_text("utf-8").strip()

    def do(self, who: str | None, *arguments: object, stdin: str = "") -> Any:
        """Runs a command with the demo wallet `who` and returns its JSON output."""
        done = subprocess.run(
            [
                self._program,
                *map(str, arguments),
                *(("--as", who) if who else ()),
                "--json",
                "--dir",
                self.path,
            ],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=2 * TIMEOUT_S,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def new_staff(self, kind: str, member: str) -> str:
        """Enrolls a principal and returns the name of its wallet."""
        name = f"{kind}-{random_bytes(4).hex()}"
        card = self.do(None, "wallet", "new", name, "--demo", "--kind", kind, "--org", member)
        self.do(f"{member}-administrator", "principal", "enroll", "-", stdin=json.dumps(card))
        return name

    def new_patient(self) -> str:
        """Registers a copy of the tutorial's patient at hospital A and returns the pseudonym.

        The patient has five records, an emergency summary and the wallet `patient-PSEUDONYM`.
        """
        first = json.loads((SAMPLES / "patient.json").read_bytes())["entry"][0]["resource"]
        number, another = first["identifier"][0]["value"], random_bytes(6).hex()
        file = self.path.parent / "bundle.json"
        for name, options in (
            ("patient", ()),
            ("emergency-summary", ("--category", "emergency-summary")),
        ):
            file.write_text(
                (SAMPLES / f"{name}.json").read_text("utf-8").replace(number, another), "utf-8"
            )
            put = self.do("hospital-a", "record", "put", file, *options)
        return str(put["records"][0]["id"][:32])


class Devices:
    """The browsers of one test.

    `faults` lists script errors, Content Security Policy violations, requests to hosts outside
    `origins`, and requests that contain any of `secrets`.
    """

    def __init__(self, browser: Browser, consortium: Consortium) -> None:
        self.secrets = [consortium.passphrase.encode()]
        self.origins: list[str] = []
        self._browser = browser
        self._consortium = consortium
        self._proxies: dict[str, Proxy] = {}
        self._contexts: list[BrowserContext] = []
        self._errors: list[str] = []
        self._urls: list[str] = []

    def proxy(self, node: str = "hospital-a") -> Proxy:
        if node not in self._proxies:
            self._proxies[node] = Proxy(self._consortium.base(node))
            self.origins.append(self._proxies[node].url)
        return self._proxies[node]

    def new(self, **options: Any) -> Page:
        """Returns an empty tab on a new device, created with the browser context `options`.

        Service workers are blocked by default, because their requests cannot be intercepted.
        """
        context = self._browser.new_context(
            **{"locale": "en-GB", "service_workers": "block"} | options
        )
        self._contexts.append(context)
        context.add_init_script(REPORT_VIOLATIONS)
        context.on(
            "weberror", lambda event: self._errors.append(event.error.stack or str(event.error))
        )
        context.on("request", lambda request: self._urls.append(request.url))
        return context.new_page()

    def url(self, who: str | None, page: str = "", node: str | None = None) -> str:
        """Returns a link to `page` for the demo wallet `who`, by default at its own node."""
        if who is None:
            return f"{self.proxy(node or 'hospital-a').url}/app/#/{page}"
        wallet = self._consortium.wallet(who)
        self.guard(wallet)
        return link(self.proxy(node or wallet.organization or "hospital-a").url, wallet, page)

    def open(
        self, who: str | None, page: str = "", node: str | None = None, **options: Any
    ) -> Page:
        """Opens `page` on a new device."""
        tab = self.new(**options)
        tab.goto(self.url(who, page, node))
        return tab

    def guard(self, wallet: Wallet) -> None:
        """Adds the wallet's private keys to `secrets`."""
        self.secrets += [wallet.signing_seed, *(key.secret for _, key in wallet.keyring())]

    def faults(self) -> list[str]:
        allowed = tuple(f"{scheme}{origin}/" for origin in self.origins for scheme in ("", "blob:"))
        sent = b"\n".join(each for proxy in self._proxies.values() for each in proxy.sent)
        return [
            *self._errors,
            *(f"requested {url}" for url in self._urls if not url.startswith(allowed)),
            *(
                f"sent {secret!r}"
                for secret in self.secrets
                if any(each in sent for each in encodings(secret))
            ),
        ]

    def close(self) -> None:
        # Pages poll, so a route's handler may be fetching while its device is closed. Playwright
        # would raise that error in whichever test calls it next.
        for page in (page for context in self._contexts for page in context.pages):
            page.unroute_all(behavior="ignoreErrors")
        for each in (*self._contexts, *self._proxies.values()):
            each.close()


def encodings(secret: bytes) -> set[bytes]:
    """Returns the encodings of `secret` that a request could contain, at any base64 offset."""
    quoted = quote_from_bytes(secret).encode()
    found = {secret, secret.hex().encode(), quoted, quoted.replace(b"%20", b"+")}
    for start in range(3):
        whole = secret[start : len(secret) - (len(secret) - start) % 3]
        if len(whole) >= 6:  # shorter strings can occur by coincidence
            found |= {base64.b64encode(whole), base64.urlsafe_b64encode(whole)}
    return found
