"""Splits the bytes from a node into messages and other lines. It does no I/O."""

from collections.abc import Callable

LINE_BYTES_MAX = 1 << 20
"""A node's longest line is its greeting, which takes a few KiB."""

MessageHandler = Callable[[bytes, bytes, bytes, bytes, bytes], None]
"""Takes the id of the subscription, the topic, the reply topic, the payload and the block of headers."""


class Parser:
    def __init__(self, on_message: MessageHandler, on_line: Callable[[bytes], None]) -> None:
        self._on_message = on_message
        self._on_line = on_line
        self._parts: list[bytes] = []
        """The beginning of an incomplete operation. The parts are joined once, so a long message takes linear time."""
        self._missing = 0
        """How many more bytes that operation needs, as far as that is known."""

    def feed(self, data: bytes) -> None:
        """Calls the handlers for all operations that are complete. Raises `ValueError` if the bytes are malformed."""
        if self._parts:
            self._parts.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return
            data = b"".join(self._parts)
            self._parts = []
        start = 0
        while (line_end := data.find(b"\r\n", start)) >= 0:
            line = data[start:line_end]
            body = line_end + 2
            match line.split(b" "):
                case [b"MSG", subject, sid, size]:
                    reply, payload = b"", body
                case [b"HMSG", subject, sid, header_size, size]:
                    reply, payload = b"", body + int(header_size)
                case [b"MSG", subject, sid, reply, size]:
                    payload = body
                case [b"HMSG", subject, sid, reply, header_size, size]:
                    payload = body + int(header_size)
                case _:
                    self._on_line(line)
                    start = body
                    continue
            end = body + int(size)
            if not body <= payload <= end:
                raise ValueError(f"the sizes in {line[:80]!r} are not valid")
            if end + 2 > len(data):
                return self._keep(data[start:], missing=end + 2 - len(data))
            self._on_message(sid, subject, reply, data[payload:end], data[body:payload])
            start = end + 2
        if len(data) - start > LINE_BYTES_MAX:
            raise ValueError(f"a line is longer than {LINE_BYTES_MAX} bytes")
        if start < len(data):
            self._keep(data[start:], missing=1)

    def _keep(self, beginning: bytes, missing: int) -> None:
        self._parts = [beginning]
        self._missing = missing
