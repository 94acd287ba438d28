"""Tests that webhooks can target only the hosts that the operator lists."""

import pytest

from chain.errors import InvalidMessage
from gateway.core.webhooks import check_target
from gateway.epcis.service.subscriptions import TERMS

HOSTS = ("erp.example.org", "10.0.0.7", "2001:db8::7", "127.0.0.1")


@pytest.mark.parametrize(
    "url",
    [
        "https://erp.example.org/hook",
        "https://ERP.example.org:8443/hook?x=1",
        "https://10.0.0.7/",
        "https://[2001:db8::7]/",
        "http://127.0.0.1:8080/",
    ],
)
def test_accepts_listed_hosts(url: str) -> None:
    check_target(url, HOSTS, TERMS)
    with pytest.raises(InvalidMessage):
        check_target(url, (), TERMS)


@pytest.mark.parametrize(
    "url",
    [
        # Without TLS.
        "http://erp.example.org/",
        "http://10.0.0.7/",
        # Unlisted hosts, including other notations for internal addresses.
        "https://example.org/",
        "https://erp.example.org.evil.example/",
        "https://erp.example.org./",
        "https://localhost/",
        "https://127.1/",
        "https://2130706433/",
        "https://0x7f.1/",
        "https://0177.0.0.1/",
        "https://169.254.169.254/latest/meta-data",
        "https://[::ffff:10.0.0.7]/",
        "https://[::1]/",
        "https://[fe80::1%25eth0]/",
        # Attempts to disguise the host.
        "https://erp.example.org@evil.example/",
        "https://evil.example\\@erp.example.org/",
        "https://erp.example.org:443@evil.example/",
        "https://user@erp.example.org/",
        "https://erp.example.org/#x",
        "https://erp.example.org:0/",
        "https://erp.example.org:99999/",
        "https:///hook",
        "https://[::1/",
        "javascript:alert(1)",
        "file:///etc/passwd",
        "https://erp.example.org/\r\nX: y",
        "https://\u212arp.example.org/",
        "https://erp.example.org/" + "x" * 3000,
        "",
    ],
)
def test_rejects_all_other_urls(url: str) -> None:
    with pytest.raises(InvalidMessage) as refused:
        check_target(url, HOSTS, TERMS)
    assert refused.value.code == "epcis.target"
    assert url not in str(refused.value) or not url
