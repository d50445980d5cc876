"""The exceptions of failed calls."""

from __future__ import annotations

from collections.abc import Sequence

from ._types import Point


class Error(Exception):
    """A failed request. `code` is the API's error code, such as `bad_request` or `unavailable`.

    `outcome_unknown` means that the daemon may have made the requested change all the same.
    """

    def __init__(
        self, message: str, code: str = "unavailable", outcome_unknown: bool = False
    ) -> None:
        super().__init__(message)
        self.code = code
        self.outcome_unknown = outcome_unknown


class PushError(Error):
    """A failed push.

    The points in `unsent` were not published, and any of those in `uncertain` may have been. All
    other points were published.
    """

    def __init__(
        self,
        message: str,
        code: str = "unavailable",
        uncertain: Sequence[Point] = (),
        unsent: Sequence[Point] = (),
    ) -> None:
        super().__init__(message, code, outcome_unknown=bool(uncertain))
        self.uncertain = list(uncertain)
        self.unsent = list(unsent)
