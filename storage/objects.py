"""A prefix of an S3-compatible bucket that stores one object per attachment, named by its hash.

Every method blocks, and raises `ObjectStoreProblem` if the object store fails. This module needs
the `s3` extra, so import it only if an object store is configured.
"""

import logging
import os
import re
import ssl
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from io import BytesIO
from typing import Any, Final
from urllib.parse import urlsplit

import urllib3
from minio import Minio
from minio.error import S3Error
from urllib3.exceptions import MaxRetryError, ResponseError

from storage.errors import AttachmentDamaged, AttachmentErased, ObjectStoreProblem

TIMEOUT_S: Final = 8.0
"""The base timeout of an object store request. Time to transfer the content is added to it."""
BYTES_PER_S_MIN: Final = 1 << 20
MARKER: Final = "medlock-owner"
"""The name of the S3 object that records which node may store attachments under its prefix."""
_PROBE: Final = "medlock-probe"
_ETAG_FORMS: Final = ('"{}"', "{}")
"""HTTP quotes the ETag in `If-Match`, but Ceph and DigitalOcean Spaces match only a bare one."""
_RETRIES: Final = urllib3.Retry(
    status=3,
    status_forcelist=(500, 502, 503, 504),
    allowed_methods=("GET",),
    backoff_factor=0.1,
    respect_retry_after_header=False,
    connect=0,
    read=0,
    other=0,
    redirect=False,
)
"""S3 sheds single requests under load, and expects a retry. A timeout is not retried, because a
reader waits. Nor are uploads and deletions, which the next round repeats."""
_DENIED: Final = {"AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch", "NoSuchBucket"}
_ABSENT: Final = {
    "NoSuchKey",
    "InvalidRange",
    "ObjectLockConfigurationNotFoundError",
    "NotImplemented",
}

# urllib3 logs URLs, and the URL of an upload contains the access key and a signature.
logging.getLogger("urllib3").setLevel(logging.CRITICAL)


@dataclass(frozen=True, slots=True, repr=False)
class Route:
    """How requests reach an object store: through the URL `proxy`, if it is given, with
    USER:PASSWORD in `proxy_credentials`. `failure_cause` explains a connection's error."""

    tls: ssl.SSLContext
    failure_cause: Callable[[BaseException], str]
    proxy: str | None = None
    proxy_credentials: str | None = None


class ObjectStore:
    """The objects below `url`, which has the form https://HOST/BUCKET/PREFIX. It is thread-safe."""

    def __init__(
        self, url: str, access_key: str, secret_key: str, owner: str, route: Route
    ) -> None:
        """Creates the client without contacting the object store. `owner` is this node's name in
        the marker object, which records the one node that may use the S3 prefix."""
        self.url, parts = url, urlsplit(url)
        self._bucket, _, self._prefix = f"{parts.path[1:]}/".partition("/")
        self._owner = owner.encode()
        self._failure_cause = route.failure_cause
        pool: dict[str, Any] = {"timeout": TIMEOUT_S, "retries": _RETRIES, "maxsize": 8}
        if route.proxy is None:
            self._http = urllib3.PoolManager(ssl_context=route.tls, **pool)
            self._route = ""
        else:
            self._http = urllib3.ProxyManager(
                route.proxy,
                proxy_headers=urllib3.make_headers(proxy_basic_auth=route.proxy_credentials),
                proxy_ssl_context=route.tls,
                ssl_context=route.tls,
                **pool,
            )
            self._route = f" through the proxy {route.proxy}"
        is_secure = parts.scheme == "https"
        self._client = Minio(
            parts.netloc, access_key, secret_key, secure=is_secure, http_client=self._http
        )
        self._etag_form: str | None = None
        self.is_usable = False
        """Whether the latest `check` passed, and no read has failed since."""

    def check(self, *, may_claim: bool = False) -> None:
        """Checks that the S3 bucket retains no copies of deleted objects, and that the configured
        S3 prefix belongs to this node. With `may_claim`, a prefix without an owner becomes this
        node's."""
        try:
            self._check_bucket()
            owner = self._get(MARKER, 0, 1_024)
            if not owner and may_claim:
                self.check_conditions()
                with self._translated():
                    marker = BytesIO(self._owner), len(self._owner)
                    self._client.put_object(self._bucket, self._prefix + MARKER, *marker)
                owner = self._get(MARKER, 0, 1_024)
        except ObjectStoreProblem:
            self.is_usable = False
            raise
        self.is_usable = owner == self._owner
        if not owner:
            raise ObjectStoreProblem("objects.left", f"the S3 prefix has no {MARKER} object")
        if owner != self._owner:
            raise ObjectStoreProblem("objects.taken", "another node uses the prefix")

    def check_conditions(self) -> str:
        """Checks that an upload with `If-Match` succeeds only if the object exists and has that
        ETag. Returns the header's format. The answer is kept, because the check writes objects."""
        if self._etag_form is None:
            try:
                form = self._find_etag_form()
                # A name that an earlier check has left behind could hide that the store ignores
                # the header for a missing object.
                for name in (_PROBE, f"{_PROBE}-{os.urandom(8).hex()}"):
                    if self._replaces(name, form.format(32 * "0")):
                        self._remove(name)
                        what = "the object store ignores the header If-Match of an upload"
                        raise ObjectStoreProblem("objects.unconditional", what)
            finally:
                self._remove(_PROBE)
            self._etag_form = form
        return self._etag_form

    def read(self, digest: bytes, start: int, size: int) -> bytes:
        """Returns up to `size` unverified bytes of an attachment from offset `start`, or empty
        bytes if the object store lacks it. After a failure, reads fail at once until `check`
        passes, so that threads do not all wait for timeouts."""
        if not self.is_usable:
            raise ObjectStoreProblem("objects.failing", "the object store is unavailable")
        try:
            return self._get(digest.hex(), start, size) if size else b""
        except ObjectStoreProblem:
            self.is_usable = False
            raise

    def write(self, digest: bytes, size: int, chunks: Iterable[bytes]) -> None:
        """Uploads an attachment of `size` bytes as one object.

        An upload that timed out can still complete later, and bring back content that was deleted
        meanwhile. To prevent this, a placeholder object is written first, and the upload is
        conditional on that placeholder still existing.
        """
        form = self.check_conditions()
        # The placeholder is random, so that a delayed one cannot satisfy an earlier upload.
        name = digest.hex()
        self._put(name, 16, [os.urandom(16)], {"If-None-Match": "*"}, 200, 412)
        self._put(name, size, chunks, {"If-Match": form.format(self._etag_of(name))}, 200)

    def delete(self, digest: bytes) -> None:
        """Deletes an object if it exists, and checks that it is gone."""
        self._remove(digest.hex())
        if self._get(digest.hex(), 0, 1):
            raise ObjectStoreProblem("objects.failing", "the object store kept a deleted object")

    def listing(self, start: bytes = b"") -> Iterator[tuple[bytes, int]]:
        """Yields the hash and size of each object whose hash begins with `start`, in the order of
        the hashes."""
        with self._translated():
            for stored in self._client.list_objects(self._bucket, self._prefix + start.hex()):
                name = str(stored.object_name).removeprefix(self._prefix)
                if re.fullmatch("[0-9a-f]{64}", name):
                    yield bytes.fromhex(name), stored.size or 0

    def close(self) -> None:
        self._http.clear()

    def _find_etag_form(self) -> str:
        self._put(_PROBE, 1, [b"0"], {}, 200)
        etag = self._etag_of(_PROBE)
        for form in _ETAG_FORMS:
            if self._replaces(_PROBE, form.format(etag)):
                return form
        what = "the object store rejects every upload with the header If-Match"
        raise ObjectStoreProblem("objects.unconditional", what)

    def _replaces(self, name: str, condition: str) -> bool:
        """Returns whether the object store accepts an upload with `condition` as its `If-Match`."""
        return self._put(name, 1, [b"0"], {"If-Match": condition}, 200, 404, 412, 501) == 200

    def _etag_of(self, name: str) -> str:
        """Returns the bare ETag of an object that exists."""
        with self._translated():
            listed, *_ = self._client.list_objects(self._bucket, self._prefix + name)
        return str(listed.etag)

    def _remove(self, name: str) -> None:
        with self._translated():
            self._client.remove_object(self._bucket, self._prefix + name)

    def _put(
        self, name: str, size: int, chunks: Iterable[bytes], headers: dict[str, str], *expected: int
    ) -> int:
        """Uploads the object `name` and returns the HTTP status. Raises `ObjectStoreProblem` unless
        the status is among the trailing `*expected` arguments."""
        # The client would use a multipart upload, whose parts survive a crash and an erasure.
        with self._translated():
            response = self._http.request(
                "PUT",
                self._client.presigned_put_object(self._bucket, self._prefix + name),
                body=chunks,
                headers={"Content-Length": str(size), **headers},
                timeout=TIMEOUT_S + size / (16 * BYTES_PER_S_MIN),
            )
        if response.status not in expected:
            what = f"the object store rejected an upload with HTTP status {response.status}"
            raise ObjectStoreProblem("objects.failing", what)
        return response.status

    def _check_bucket(self) -> None:
        has_lock = False
        with self._translated(absent_ok=True):
            has_lock = bool(self._client.get_object_lock_config(self._bucket))
        if has_lock:
            raise ObjectStoreProblem("objects.retained", "the bucket has object lock")
        with self._translated(absent_ok=True):
            # Suspended versioning still keeps the versions from before the suspension.
            if self._client.get_bucket_versioning(self._bucket).status in {"Enabled", "Suspended"}:
                raise ObjectStoreProblem("objects.retained", "the bucket has versioning")

    def _get(self, name: str, start: int, size: int) -> bytes:
        content = bytearray()
        deadline_s = time.monotonic() + TIMEOUT_S + size / BYTES_PER_S_MIN
        with (
            self._translated(absent_ok=True),
            self._client.get_object(self._bucket, self._prefix + name, start, size) as response,
        ):
            while len(content) < size and (part := response.read1(size - len(content))):
                content += part
                if time.monotonic() > deadline_s:
                    raise TimeoutError
        return bytes(content)

    @contextmanager
    def _translated(self, *, absent_ok: bool = False) -> Iterator[None]:
        """Turns the S3 client's errors into `ObjectStoreProblem`, without their messages, which can
        contain the access key. With `absent_ok`, the error for a missing object or bucket setting
        is suppressed."""
        try:
            yield
        except ObjectStoreProblem, AttachmentDamaged, AttachmentErased:
            raise
        except S3Error as error:
            if not (absent_ok and error.code in _ABSENT):
                code = "objects.denied" if error.code in _DENIED else "objects.failing"
                name = re.sub("[^A-Za-z]", "", str(error.code))[:40]
                raise ObjectStoreProblem(code, f"the object store responded with {name}") from None
        except MaxRetryError as error:
            # A `ResponseError` has only the status, but other reasons can quote the URL.
            reason = error.reason
            why = reason if isinstance(reason, ResponseError) else self._failure_cause(error)
            if refusal := re.search(r"Tunnel connection failed: (\d{3})", str(reason)):
                why = f"refused with HTTP {refusal[1]}"
            what = f"a request to the object store failed{self._route}: {why}"
            raise ObjectStoreProblem("objects.failing", what) from None
        except Exception as error:  # noqa: BLE001 - a malformed response can cause any exception
            what = f"a request to the object store failed{self._route} ({type(error).__name__})"
            raise ObjectStoreProblem("objects.failing", what) from None
