"""The chunks of streams, whose text is whole wherever the writer has cut it."""

import codecs
import re

from ._messages import Payload

SPLIT_BYTES_MAX = 3
"""A character of UTF-8 has up to four bytes, so this many can be in earlier chunks."""

_CONTINUATION = re.compile(rb"[\x80-\xbf]{1,3}")
_UNFINISHED = re.compile(rb"([\xc2-\xdf]|[\xe0-\xef][\x80-\xbf]?|[\xf0-\xf4][\x80-\xbf]{0,2})\Z")
_WITHOUT_START = re.compile(rb"[\x80-\xbf]{0,2}")


class Chunk(Payload):
    """A part of a stream. `offset` counts the chunks before it."""

    __slots__ = ("_preceding", "offset")

    def __init__(self, data: bytes, offset: int) -> None:
        self.data = data
        self.offset = offset
        self._preceding = b""
        """The last bytes before this chunk, as far as they were still stored."""

    def text(self) -> str:
        """Returns the characters that end in this chunk, including one that began in an earlier chunk."""
        data = self.data
        if continuation := _CONTINUATION.match(data):
            if start := _UNFINISHED.search(self._preceding):
                data = start[0] + data
            elif self.offset and _WITHOUT_START.fullmatch(self._preceding):  # The character began in a gap.
                data = data[continuation.end() :]
        return codecs.utf_8_decode(data, "strict", False)[0]
