"""Storage errors. `node.operator.errors` maps their codes to advice for operators.

Operating system errors (EIO, ENOSPC) propagate as `OSError` and stop the node.
"""

from chain.errors import Kind, MedlockError


class StoreProblem(MedlockError):  # noqa: N818 - names the condition
    """A problem with a store. `file`, if known, names the file or folder at fault, starting with
    the store's own folder, as in `data/000005.ldb`. Unlike `cause`, it is safe to publish."""

    kind = Kind.MISCONFIGURED
    is_private = True

    def __init__(self, code: str, cause: str, *, file: str = "") -> None:
        super().__init__(code, cause)
        self.file = file


class StoreDamaged(StoreProblem):
    """Data is missing or corrupt. The node must not vote with this store."""

    kind = Kind.CORRUPT

    @property
    def public_cause(self) -> str:
        """Describes the damage without a path on this machine."""
        place = f" in {self.file}" if self.file else ""
        return f"this node's store is damaged ({self.code}){place}"


class StoreBusy(StoreProblem):
    """This or another process already has the database open."""


class StoreMissing(StoreProblem):
    """The store does not exist."""

    kind = Kind.CORRUPT


class StoreExists(StoreProblem):
    """A store cannot be created because one already exists."""


class StoreTooNew(StoreProblem):
    """A newer version of Medlock wrote this store."""


class StoreTooOld(StoreProblem):
    """This version of Medlock no longer reads the store's format."""


class AttachmentMissing(Exception):  # noqa: N818 - reads better without the suffix
    """The attachment is not stored here."""


class AttachmentErased(Exception):  # noqa: N818 - reads better without the suffix
    """The attachment was permanently erased and cannot be stored again."""


class AttachmentMismatch(Exception):  # noqa: N818 - reads better without the suffix
    """The supplied content does not match its declared hash and size."""


class AttachmentDamaged(Exception):  # noqa: N818 - reads better without the suffix
    """The stored content no longer matches its hash. It was dropped and must be fetched again."""


class QuotaExceeded(Exception):  # noqa: N818 - reads better without the suffix
    """The quota for uncommitted attachments, or the uploader's share of it, is used up."""


class ObjectStoreProblem(MedlockError, AttachmentMissing):  # noqa: N818 - names the condition
    """The object store failed or must not be used. A reader may treat the attachment as one that
    has not arrived yet."""

    kind = Kind.UNAVAILABLE
    is_private = True
