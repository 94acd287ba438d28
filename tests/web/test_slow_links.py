"""The web app's requests last as long as they make progress. The page's clock is virtual."""

from tests.web.checks import loaded
from tests.web.harness import Devices

TRANSFER = """async ([isUpload, rate, carried]) => {
  const { request } = await import("/app/lib/node.js");
  const size = 1_000_000;
  let loaded = 0, step;
  self.XMLHttpRequest = class {
    upload = {}; status = 200;
    open() {} abort() { this.onabort(); } getAllResponseHeaders() { return ""; }
    send() { step = () => loaded < size ? this.upload.onprogress({ loaded }) : this.onload(); }
  };
  self.fetch = async (url, { signal }) => new Response(new ReadableStream({ start(body) {
    signal.onabort = () => body.error(signal.reason);
    if (url.endsWith("/slow"))
      step = () => loaded < size ? body.enqueue(new Uint8Array(10 * rate)) : body.close();
  }}));
  const timer = setInterval(() => (loaded += 10 * rate) <= carried && step(), 10_000);
  self.outcome = "waiting";
  request("/slow", isUpload ? { method: "POST", body: new Uint8Array(size) } : {})
    .then((response) => response.arrayBuffer()).then(() => "done", () => "failed")
    .then((outcome) => { self.outcome = outcome; clearInterval(timer); });
}"""
LARGE_POST = """async () => {
  const { request } = await import("/app/lib/node.js");
  const post = (size) => request("/v1/transactions", { method: "POST", body: "x".repeat(size) })
    .catch(({ status, code }) => [status, code]);
  return [await post(1), await post(40_000)];
}"""


def test_requests_end_only_without_progress(devices: Devices) -> None:
    page = devices.open(None)
    loaded(page)
    small, large = page.evaluate(LARGE_POST)
    assert (large, large[0]) == (small, 401)
    page.clock.install()
    cases = (4_000, 10**6, "done"), (1_000, 10**6, "failed"), (9_000, 500_000, "failed")
    for is_upload in (True, False):
        for rate, carried, outcome in cases:
            page.evaluate(TRANSFER, [is_upload, rate, carried])
            page.clock.run_for(270_000)
            assert page.evaluate("outcome") == outcome, (is_upload, rate)
