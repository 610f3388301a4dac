"""The due times of jobs. A time without a zone is the local time of this program, whereas a node would assume UTC."""

import contextlib
import os
import re
import time
import zoneinfo
from datetime import UTC, datetime

from .errors import InvalidError

_ENDS_WITH_OFFSET = re.compile(r"(Z|[+-]\d\d:\d\d)$")


def due_time(at: datetime | str | None, zone: str | None) -> str | None:
    """Encodes a time. A naive one is in the `zone` that the caller has chosen, or else in the local zone."""
    if at is None or isinstance(at, str):
        return at
    if not isinstance(at, datetime):
        raise InvalidError(f"`at` takes a datetime or a text, not {at!r}; for a delay, use `after`")
    if zone and at.tzinfo is None:
        if not at.fold:
            return at.isoformat()
        # Text without an offset cannot tell the node that the repetition of an hour is meant.
        try:
            at = at.replace(tzinfo=zoneinfo.ZoneInfo(zone))
        except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError) as error:
            raise InvalidError(f"`at` has fold=1, but Python does not know the zone {zone!r}: set tzinfo") from error
    # `astimezone` can be an hour early for a local time that the clocks skip.
    return datetime.fromtimestamp(at.timestamp(), UTC).isoformat()


def default_zone(at: datetime | str | None, cron: str | None) -> str | None:
    """Returns the name of the local zone, if the node may need it to read these options."""
    is_instant = not isinstance(at, str) or _ENDS_WITH_OFFSET.search(at)
    if cron is None and is_instant:
        return None
    # UTC has many names, and a schedule that is declared with another name would count as changed.
    if time.timezone == time.altzone == 0:
        return "UTC"
    name = (os.environ.get("TZ") or "/etc/localtime").removeprefix(":")
    name = (os.path.realpath(name) if name.startswith("/") else name).rpartition("zoneinfo/")[2]
    # A container may have its host's zone mounted over the file of UTC.
    if not name.endswith("UTC"):
        with contextlib.suppress(zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            return zoneinfo.ZoneInfo(name).key
    raise InvalidError("the local time zone has no name: give one, such as zone='Europe/Berlin'")
