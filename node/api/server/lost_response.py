"""A fault of development nodes: the next write succeeds, but its client gets no answer."""

import logging
from typing import Final

_LOG: Final = logging.getLogger("medlock.api")
WRITES: Final = frozenset(
    (
        *("submitTransaction", "captureEvent", "captureEvents", "postBundle", "createBinary"),
        *("createResource", "updateResource", "patchResource", "deleteResource"),
        *("updateResourceByCondition", "patchResourceByCondition", "deleteResourceByCondition"),
        *("mergePatients", "joinPatients", "separatePatients"),
    )
)
"""The operations whose response can be lost. The method does not tell, because sign-ins and some
searches also use POST."""


class LostResponse:
    """Remembers whether a response is to be lost. Only a development route sets `is_pending`."""

    def __init__(self) -> None:
        self.is_pending = False

    def take(self, operation: str) -> bool:
        """Returns whether to withhold the response to a successful write, which ends the fault."""
        if not self.is_pending:
            return False
        self.is_pending = False
        _LOG.info("lost the response to %s on purpose", operation)
        return True


LOST_RESPONSE: Final = LostResponse()
"""The fault of this process's node, which its HTTP and MLLP servers share."""
